//! `MULTI`, `EXEC`, `DISCARD`, `WATCH` and `UNWATCH`.
//!
//! `EXEC` plans the queued commands. Each run of neighbouring steps on one key becomes atomic, so a
//! transaction over several keys keeps its order.

use std::collections::VecDeque;

use bytes::Bytes;
use switchboard_engine::ValueKey;
use switchboard_node::DataSelection;

use crate::{
    RespError, RespReply,
    execution::plan::{AtomicSteps, RespStep, WatchedState},
    results::RespResult,
    session::{QueuedCommands, RespSession, WatchedKeys},
};

const WATCH_OF_SEVERAL_KEYS: RespError = RespError::fixed(
    "CROSSSLOT WATCH and its transaction can use only one key in Switchboard: nothing was executed",
);

pub(super) fn begin(session: &mut RespSession) -> RespResult<()> {
    if session.transaction.is_some() {
        return Err(RespError::new("ERR MULTI calls can not be nested"));
    }
    session.transaction = Some(QueuedCommands::default());
    session.plan().reply(RespReply::OK)
}

pub(super) fn discard(session: &mut RespSession) -> RespResult<()> {
    session.transaction.take().ok_or(RespError::new("ERR DISCARD without MULTI"))?;
    unwatch(session)
}

pub(super) fn unwatch(session: &mut RespSession) -> RespResult<()> {
    session.watched = WatchedKeys::None;
    session.plan().reply(RespReply::OK)
}

pub(super) fn watch(session: &mut RespSession, keys: &[Bytes]) -> RespResult<()> {
    if session.transaction.is_some() {
        return Err(RespError::new("ERR WATCH inside MULTI is not allowed"));
    }
    // A client that ignores a refusal must not get a transaction that nothing guards.
    let before = std::mem::replace(&mut session.watched, WatchedKeys::Refused);
    let key = session.plan().key(&keys[0])?;
    match before {
        _ if keys.iter().any(|other| *other != key.key()) => Err(WATCH_OF_SEVERAL_KEYS),
        WatchedKeys::None => {
            let state = WatchedState::default();
            session.watched = WatchedKeys::One(key.clone(), state.clone());
            session.plan().push(RespStep::Read(
                key,
                DataSelection::Nothing,
                Box::new(move |value| {
                    state.get_or_init(|| {
                        value.map_or((0, None), |it| (it.version, it.expires_at_ms))
                    });
                    Ok(RespReply::OK)
                }),
            ))
        }
        WatchedKeys::One(ref watched, _) if *watched == key => {
            session.watched = before;
            session.plan().reply(RespReply::OK)
        }
        _ => Err(WATCH_OF_SEVERAL_KEYS),
    }
}

/// `plan` adds the steps of one queued command.
pub(super) fn execute(
    session: &mut RespSession,
    plan: fn(&mut RespSession, &[Bytes]),
) -> RespResult<()> {
    let queued = session.transaction.take().ok_or(RespError::new("ERR EXEC without MULTI"))?;
    let watched = std::mem::take(&mut session.watched);
    if queued.has_error {
        return Err(RespError::new("EXECABORT Transaction discarded because of previous errors."));
    }
    let start = session.plan().steps.len();
    session.plan().push(RespStep::ArrayHead(queued.commands.len()))?;
    queued.commands.iter().for_each(|words| plan(session, words));
    let planned = &mut session.plan().steps;
    let steps = Vec::from(planned.split_off(start));
    let keys = || steps.iter().filter_map(RespStep::key);
    let has_only = |key: &ValueKey| {
        !steps.iter().any(RespStep::has_several_keys) && keys().all(|it| it == key)
    };
    let (key, watched) = match (watched, keys().next().cloned()) {
        (WatchedKeys::One(key, state), _) if has_only(&key) => (key, Some(state)),
        (WatchedKeys::None, Some(key)) if keys().count() > 1 && has_only(&key) => (key, None),
        (WatchedKeys::None, _) => {
            join_neighbours(steps, planned);
            return Ok(());
        }
        _ => return Err(WATCH_OF_SEVERAL_KEYS),
    };
    let whole = AtomicSteps { key: Some(key), steps, watched, is_one_reply: true };
    session.plan().push(RespStep::Atomic(Box::new(whole)))
}

fn join_neighbours(steps: Vec<RespStep>, planned: &mut VecDeque<RespStep>) {
    let (mut run, mut key) = (Vec::new(), None);
    for step in steps {
        // A script without keys may use any key.
        let stands_alone = step.has_several_keys()
            || matches!(&step, RespStep::Script(it) if it.first_key.is_none());
        if stands_alone || step.key().is_some_and(|next| key.as_ref() != Some(next)) {
            end_run(std::mem::take(&mut run), key, planned);
            key = step.key().cloned();
        }
        if key.is_some() { run.push(step) } else { planned.push_back(step) }
    }
    end_run(run, key, planned);
}

fn end_run(steps: Vec<RespStep>, key: Option<ValueKey>, planned: &mut VecDeque<RespStep>) {
    // A single step is atomic anyway, and can share a batch with others.
    if steps.iter().filter_map(RespStep::key).count() <= 1 {
        return planned.extend(steps);
    }
    let run = AtomicSteps { key, steps, watched: None, is_one_reply: false };
    planned.push_back(RespStep::Atomic(Box::new(run)));
}
