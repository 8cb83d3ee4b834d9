//! `MULTI`, `EXEC`, `DISCARD`, `WATCH` and `UNWATCH`.
//!
//! The commands of a transaction that use keys become one step, together with its publications. The
//! others run on this node after it.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;
use switchboard_engine::internal::{ValueKey, steps::NOT_ABSENT};
use switchboard_node::DataSelection;
use switchboard_process::budget::Charge;

use super::{subscriptions::build_publish_call, would_divide_transaction};
use crate::{
    RespError, RespReply,
    fallback::{ArrayBuilder, run_step},
    limits::{RESP_KEYS_PER_READ_MAX, RESP_WATCHED_KEYS_MAX},
    plan::PlannedWork,
    replies::{encode_error, split_array, take_line},
    results::{DATABASE_IN_TRANSACTION, RespResult, WHOLE_DATABASE, refuse_several_keys},
    server::RespServer,
    session::{QueuedCommands, RespSession, WatchedKeys, WatchedStamps},
    step::{
        RespStep, Transaction, ValueStamp,
        call::{CallTarget, DataCommand, StepCall},
    },
};

pub(super) fn begin(session: &mut RespSession) -> RespResult<()> {
    if session.transaction.is_some() {
        return Err(RespError::new("ERR MULTI calls can not be nested"));
    }
    session.transaction = Some(QueuedCommands::default());
    session.plan.reply(&RespReply::OK)
}

pub(super) fn discard(session: &mut RespSession) -> RespResult<()> {
    session.transaction.take().ok_or(RespError::new("ERR DISCARD without MULTI"))?;
    unwatch(session)
}

pub(super) fn unwatch(session: &mut RespSession) -> RespResult<()> {
    session.watched = None;
    session.plan.reply(&RespReply::OK)
}

pub(super) fn watch(session: &mut RespSession, keys: &[Bytes]) -> RespResult<()> {
    if session.transaction.is_some() {
        return Err(RespError::new("ERR WATCH inside MULTI is not allowed"));
    }
    session.plan.origin.task_key = Some((session.plan.database, keys[0].clone()));
    let keys: RespResult<Vec<ValueKey>> = keys.iter().map(|key| session.plan.key(key)).collect();
    let watched = session.watched.get_or_insert_with(|| Arc::new(Mutex::new(Ok(None)))).clone();
    let server = session.plan.server.clone();
    let database = session.plan.database;
    session.plan.run(Box::pin(async move {
        let before = take_stamps(&watched);
        let after = async { add_stamps(&server, database, before?, keys?).await }.await;
        let reply = after.as_ref().map(|_| RespReply::OK).map_err(Clone::clone);
        // A client that ignores a refusal must not get a transaction that nothing guards.
        *watched.lock() = after.map(Some);
        reply
    }))
}

fn take_stamps(watched: &WatchedKeys) -> RespResult<Option<WatchedStamps>> {
    std::mem::replace(&mut watched.lock(), Ok(None))
}

async fn add_stamps(
    server: &Arc<RespServer>,
    database: u8,
    earlier: Option<WatchedStamps>,
    mut keys: Vec<ValueKey>,
) -> RespResult<WatchedStamps> {
    let mut watched = earlier.unwrap_or_else(|| WatchedStamps {
        by_key: BTreeMap::new(),
        name_charge: server.name_room.open_charge(),
    });
    let stamps = &mut watched.by_key;
    keys.sort_unstable();
    keys.dedup();
    keys.retain(|key| !stamps.contains_key(key));
    if stamps.len() + keys.len() > RESP_WATCHED_KEYS_MAX {
        return Err(RespError::new(format!(
            "ERR a connection can watch at most {RESP_WATCHED_KEYS_MAX} keys"
        )));
    }
    server.hold_during_rise().await?;
    let values = &server.store.values;
    let placement = values.key_placement();
    if !placement.can_join(stamps.keys().take(1).chain(&keys).map(ValueKey::key)) {
        return Err(refuse_several_keys(placement));
    }
    watched.name_charge.try_add(keys.iter().map(ValueKey::key))?;
    for keys in keys.chunks(RESP_KEYS_PER_READ_MAX) {
        for (value, key) in
            values.get_values(keys, &DataSelection::Nothing).await.into_iter().zip(keys)
        {
            let mut stamp = ValueStamp::of(value?.as_ref());
            if stamp.version == 0 {
                stamp.absence_mark = mark_absence(server, database, key).await;
            }
            stamps.insert(key.clone(), stamp);
        }
    }
    Ok(watched)
}

async fn mark_absence(server: &Arc<RespServer>, database: u8, key: &ValueKey) -> u64 {
    let target = CallTarget::Command(
        DataCommand::MARK_ABSENCE,
        smallvec::smallvec![Bytes::copy_from_slice(key.key())],
    );
    let mut reply =
        run_step(server, RespStep::Single(StepCall { target, database, is_resp3: false })).await;
    match take_line(&mut reply) {
        (b':', mark) => mark.cast_unsigned(),
        // The transaction will not run.
        _ => NOT_ABSENT,
    }
}

pub(super) fn execute(session: &mut RespSession) -> RespResult<()> {
    let queued = session.transaction.take().ok_or(RespError::new("ERR EXEC without MULTI"))?;
    let watched = session.watched.take();
    if queued.has_error {
        return Err(RespError::new("EXECABORT Transaction discarded because of previous errors."));
    }
    // Planning already carries out some commands, such as `SELECT`, so the refusal comes first.
    if watched.is_none()
        && would_divide_transaction(&queued.ids)
        && session.server().store.values.key_placement().has_large_steps
    {
        return Err(DATABASE_IN_TRANSACTION);
    }
    let is_resp3 = session.plan.is_resp3;
    session.plan.origin.queued = queued.ids;
    for (action, mut arguments) in queued.commands {
        action.plan(session, &mut arguments);
    }
    let plan = &mut session.plan;
    add_publications_to_step(&plan.server, &mut plan.work, plan.database);
    let is_one_step = plan.work.iter().all(|work| matches!(work, PlannedWork::Step(_)));
    if is_one_step && watched.is_none() && !plan.work.is_empty() {
        let calls = plan.work.drain(..).filter_map(|work| match work {
            PlannedWork::Step(RespStep::Single(call)) => Some(call),
            _ => None,
        });
        let transaction = Transaction { calls: calls.collect(), watched: Vec::new(), is_resp3 };
        return plan.push(PlannedWork::Step(RespStep::Transaction(transaction)));
    }
    plan.origin.task_key = find_first_key(&plan.work);
    let task = run_mixed(plan.server.clone(), std::mem::take(&mut plan.work), watched, is_resp3);
    let charge = Charge::new(&session.client.account, queued.bytes);
    plan.push(PlannedWork::Task(Box::pin(async move {
        let _charge = charge;
        task.await.unwrap_or_else(encode_error)
    })))
}

fn find_first_key(work: &[PlannedWork]) -> Option<(u8, Bytes)> {
    work.iter().find_map(|work| match work {
        PlannedWork::Step(RespStep::Single(call)) => {
            Some((call.database, call.key_words().next()?.clone()))
        }
        _ => None,
    })
}

/// Publications stay apart if there is no step, or if they would make it too large to be atomic.
fn add_publications_to_step(server: &RespServer, work: &mut [PlannedWork], database: u8) {
    let publications = work.iter().enumerate().filter_map(|(index, work)| match work {
        PlannedWork::Publication(it) => Some((index, build_publish_call(it, database))),
        _ => None,
    });
    let publications = Vec::from_iter(publications);
    if publications.is_empty() {
        return;
    }
    let mut whole = join_calls(work, Vec::new(), false);
    let has_step = !whole.calls.is_empty();
    whole.calls.extend(publications.iter().map(|(_, call)| call.clone()));
    let placement = server.store.values.key_placement();
    if has_step && RespStep::Transaction(whole).fits_one_entry(placement) {
        for (index, call) in publications {
            work[index] = PlannedWork::Step(RespStep::Single(call));
        }
    }
}

/// Before format 11, a command on a whole database, such as `KEYS`, divides the transaction into a step
/// before it and one after it.
async fn run_mixed(
    server: Arc<RespServer>,
    mut work: Vec<PlannedWork>,
    watched: Option<WatchedKeys>,
    is_resp3: bool,
) -> RespResult<Bytes> {
    let stamps = watched.as_ref().map_or(Ok(None), take_stamps)?;
    let mut watched = stamps.map_or_else(Vec::new, |stamps| Vec::from_iter(stamps.by_key));
    let is_divided = work.iter().any(uses_database);
    if is_divided && !watched.is_empty() {
        return Err(WHOLE_DATABASE);
    }
    if is_divided && work.len() > 1 {
        server.totals.count_divided_step();
    }
    let mut array = ArrayBuilder::new(&server, work.len());
    let mut rest = &mut work[..];
    loop {
        let len = rest.iter().position(uses_database).map_or(rest.len(), |last| last + 1);
        let part = rest.split_off_mut(..len).unwrap_or_default();
        let transaction = join_calls(part, std::mem::take(&mut watched), is_resp3);
        let count = transaction.calls.len();
        let mut reply = Bytes::new();
        if count > 0 || !transaction.watched.is_empty() {
            reply = run_step(&server, RespStep::Transaction(transaction)).await;
            let has_run = reply.starts_with(b"*") && !reply.starts_with(b"*-1");
            if !has_run && !is_divided {
                return Ok(reply);
            }
        }
        let mut items = split_array(reply, count);
        for work in part {
            match work {
                PlannedWork::Step(_) => array.push(&items.next().unwrap_or_default()),
                PlannedWork::Publication(it) => array.push(&server.answer_publish(it).await),
                PlannedWork::Reply(reply) => array.push(reply),
                PlannedWork::Task(task) | PlannedWork::DatabaseTask(task) => {
                    array.push(&task.await)
                }
            }
        }
        if rest.is_empty() {
            return Ok(array.finish());
        }
    }
}

fn uses_database(work: &PlannedWork) -> bool {
    matches!(work, PlannedWork::DatabaseTask(_))
}

fn join_calls(
    work: &[PlannedWork],
    watched: Vec<(ValueKey, ValueStamp)>,
    is_resp3: bool,
) -> Transaction {
    let calls = work.iter().flat_map(|work| match work {
        PlannedWork::Step(step) => step.calls(),
        _ => &[],
    });
    Transaction { calls: calls.cloned().collect(), watched, is_resp3 }
}
