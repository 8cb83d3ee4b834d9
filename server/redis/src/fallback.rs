//! Runs the steps that no executor can take, on the client's node. Only one key is atomic here.
//!
//! That concerns steps across shards, steps that are too large for one entry, and leaders without an
//! executor, such as one inside a program. A step is divided if it allows that, and
//! its parts get another chance at the executors. A write within one shard or hash tag does not allow
//! it: such a step runs on a draft if it uses one key, and is otherwise refused.

mod draft;
mod memory;
mod plain;

use std::{future::poll_fn, sync::Arc};

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use switchboard_engine::{
    Expiry,
    internal::{KeyRouting, ValueKey, ValueOperation, WriteValue},
};
use switchboard_node::{KeyPlacement, StoreNode, ValueCallError};
use switchboard_process::budget::{BudgetFull, Charge, ClientAccount};
use tokio::time::Instant;

use crate::{
    RespError, RespReply,
    limits::{HOLD_MAX, RESP_BUFFER_BYTES},
    pipeline::{CommandPipeline, FallbackAnswer},
    replies::{ReplyWriter, encode_error, encode_reply, split_array, take_line},
    results::{CONTENDED, RespResult, build_copy, check_value_len, check_write, is_applied},
    server::{RespServer, StepOrder},
    step::{
        RespStep, Transaction,
        call::{CallTarget, DataCommand, KeyArguments, StepCall},
    },
};

/// A marker, the number of items, and the end of the line.
const ARRAY_HEAD_BYTES_MAX: usize = 16;

/// Joins only equal keys.
const KEY_BY_KEY: KeyPlacement =
    KeyPlacement { shards: 0, routing: KeyRouting::WholeKey, has_large_steps: false };

/// Without an `account`, the replies take no room: the caller has to bound them.
pub(crate) fn open_pipeline(
    server: Arc<RespServer>,
    order: StepOrder,
    account: Option<&Arc<ClientAccount>>,
) -> CommandPipeline {
    CommandPipeline::new(server, order, run_first, account)
}

/// Runs steps in a pipeline of their own.
pub(crate) async fn run_steps(
    server: &Arc<RespServer>,
    order: StepOrder,
    mut steps: impl Iterator<Item = RespStep>,
    mut on_reply: impl FnMut(Bytes),
) {
    let mut pipeline = open_pipeline(server.clone(), order, None);
    loop {
        while pipeline.has_room()
            && let Some(step) = steps.next()
        {
            pipeline.push_step(step);
        }
        let Some(reply) = poll_fn(|context| pipeline.poll_reply(context)).await else { return };
        on_reply(reply);
    }
}

pub(crate) async fn run_step(server: &Arc<RespServer>, step: RespStep) -> Bytes {
    let mut reply = Bytes::new();
    run_steps(server, server.order, std::iter::once(step), |only| reply = only).await;
    reply
}

fn run_first(
    server: Arc<RespServer>,
    order: StepOrder,
    steps: Vec<Arc<RespStep>>,
    may_wait: bool,
) -> BoxFuture<'static, FallbackAnswer> {
    Box::pin(async move {
        let replies = plain::run_first(&server, order, &steps).await;
        if !replies.is_empty() {
            return FallbackAnswer::Replies(replies);
        }
        if let RespStep::Single(call) = &*steps[0]
            && let CallTarget::Command(command, keys) = &call.target
            && command.keys == KeyArguments::Listed
            && !KEY_BY_KEY.can_join(call.keys())
            && command.check(keys).is_ok()
        {
            return read_key_by_key(&server, divide_call(call, *command, keys), may_wait).await;
        }
        FallbackAnswer::Replies(vec![
            run_one(&server, &steps[0]).await.unwrap_or_else(encode_error),
        ])
    })
}

async fn run_one(server: &Arc<RespServer>, step: &Arc<RespStep>) -> RespResult<Bytes> {
    let placement = server.store.values.key_placement();
    match &**step {
        RespStep::Transaction(transaction)
            if transaction.watched.is_empty()
                && transaction.calls.iter().any(|call| call.to_publication().is_some()) =>
        {
            Ok(run_then_publish(server, transaction).await)
        }
        _ if must_be_atomic(step, placement) => draft::run(server, step).await,
        RespStep::Single(
            call @ StepCall { target: CallTarget::Command(command, arguments), .. },
        ) if call.is_divisible() && !KEY_BY_KEY.can_join(call.keys()) => {
            command.check(arguments)?;
            memory::check_room(&server.store.values, step).await?;
            server.totals.count_divided_step();
            if command.keys == KeyArguments::Two {
                let reply = rename(&server.store, step.list_names(), command.name).await?;
                return Ok(encode_reply(&reply, call.is_resp3));
            }
            Ok(run_key_by_key(server, call, *command, arguments).await)
        }
        RespStep::Transaction(transaction) if transaction.watched.is_empty() => {
            let placement = if placement.can_join(step.keys()) { KEY_BY_KEY } else { placement };
            let parts = Vec::from_iter(
                transaction.calls.chunk_by(|one, next| are_joined(one, next, placement)),
            );
            if matches!(parts[..], [[_, _, ..]]) {
                return draft::run(server, step).await;
            }
            memory::check_room(&server.store.values, step).await?;
            Ok(run_parts(server, transaction, parts).await)
        }
        _ => draft::run(server, step).await,
    }
}

/// True for a write within one shard or hash tag. A step that only deletes may still run in parts:
/// libraries clear caches that way, with any number of keys.
fn must_be_atomic(step: &RespStep, placement: KeyPlacement) -> bool {
    let calls = step.calls();
    // A script without keys may use a key of any shard.
    let has_unknown_keys =
        placement.shards > 1 && calls.iter().any(|it| it.keys().next().is_none());
    placement.has_large_steps
        && step.may_write()
        && !calls.iter().all(StepCall::is_deletion)
        && !has_unknown_keys
        && placement.can_join(step.keys())
}

/// A publication neither divides its transaction, nor leaves before the writes.
async fn run_then_publish(server: &Arc<RespServer>, whole: &Transaction) -> Bytes {
    let mut calls = whole.calls.clone();
    calls.retain(|call| call.to_publication().is_none());
    let count = calls.len();
    let step = RespStep::Transaction(Transaction { calls, watched: Vec::new(), ..*whole });
    let reply = run_step(server, step).await;
    if reply.starts_with(b"-") {
        return reply;
    }
    let mut items = split_array(reply, count);
    let mut array = ArrayBuilder::new(server, whole.calls.len());
    for call in &whole.calls {
        match call.to_publication() {
            Some(publication) => array.push(&server.answer_publish(&publication).await),
            None => array.push(&items.next().unwrap_or_default()),
        }
    }
    array.finish()
}

fn are_joined(one: &StepCall, next: &StepCall, placement: KeyPlacement) -> bool {
    // A script without keys may use any key.
    let have_keys = one.keys().next().is_some() && next.keys().next().is_some();
    have_keys && one.database == next.database && placement.can_join(one.keys().chain(next.keys()))
}

/// Each part of the transaction is atomic, and they keep their order.
async fn run_parts(
    server: &Arc<RespServer>,
    whole: &Transaction,
    parts: Vec<&[StepCall]>,
) -> Bytes {
    if parts.len() > 1 {
        server.totals.count_divided_step();
    }
    let steps = (0..parts.len()).map(|index| match parts[index] {
        [call] => RespStep::Single(call.clone()),
        calls => RespStep::Transaction(Transaction {
            calls: calls.to_vec(),
            watched: Vec::new(),
            ..*whole
        }),
    });
    let mut array = ArrayBuilder::new(server, whole.calls.len());
    let mut unanswered = parts.iter();
    let add = |reply: Bytes| match unanswered.next().map_or(1, |part| part.len()) {
        1 => array.push(&reply),
        count => split_array(reply, count).for_each(|item| array.push(&item)),
    };
    run_steps(server, server.order, steps, add).await;
    array.finish()
}

/// Returns a step for each key.
fn divide_call<'a>(
    call: &'a StepCall,
    command: DataCommand,
    arguments: &'a [Bytes],
) -> impl ExactSizeIterator<Item = RespStep> + 'a {
    let words_per_key = command.keys.words_per_key();
    (0..arguments.len()).step_by(words_per_key).map(move |start| {
        let target = CallTarget::Command(command, arguments[start..][..words_per_key].into());
        RespStep::Single(StepCall { target, ..*call })
    })
}

/// The read has no effect, so it is refused as a whole if an item has no room.
async fn read_key_by_key(
    server: &Arc<RespServer>,
    steps: impl ExactSizeIterator<Item = RespStep>,
    may_wait: bool,
) -> FallbackAnswer {
    server.totals.count_divided_step();
    let mut array = ArrayBuilder { gives_way: may_wait, ..ArrayBuilder::new(server, steps.len()) };
    let add = |reply| split_array(reply, 1).for_each(|item| array.push(&item));
    run_steps(server, StepOrder::Key, steps, add).await;
    let wanted_bytes = array.wanted_bytes;
    let bytes_max = server.reply_bytes_max();
    let reply = if !array.has_left_out {
        array.finish()
    } else if wanted_bytes > bytes_max {
        encode_error(RespError::new(format!(
            "ERR the reply is too large: it has {wanted_bytes} bytes, and this node's memory allows \
             {bytes_max}. Ask for fewer keys at once"
        )))
    } else if may_wait {
        return FallbackAnswer::LacksRoom(wanted_bytes + ARRAY_HEAD_BYTES_MAX);
    } else {
        encode_error(RespError::new(format!("TRYAGAIN {BudgetFull}")))
    };
    FallbackAnswer::Replies(vec![reply])
}

async fn run_key_by_key(
    server: &Arc<RespServer>,
    call: &StepCall,
    command: DataCommand,
    arguments: &[Bytes],
) -> Bytes {
    let steps = divide_call(call, command, arguments);
    let mut sum = 0;
    let mut first_error = None;
    let add = |mut reply: Bytes| {
        if reply.starts_with(b"-") {
            first_error.get_or_insert(reply);
        } else {
            sum += take_line(&mut reply).1;
        }
    };
    run_steps(server, StepOrder::Key, steps, add).await;
    match first_error {
        // Other keys may have been written, so the client must not simply repeat the command.
        Some(error) if command.may_write && error.starts_with(b"-TRYAGAIN") => {
            encode_error(ValueCallError::OutcomeUnknown.into())
        }
        Some(error) => error,
        None if command.keys == KeyArguments::Pairs => encode_reply(&RespReply::OK, false),
        None => encode_reply(&RespReply::Integer(sum), false),
    }
}

/// Joins the replies to the parts of a command into an array, within the budget of all clients.
pub(crate) struct ArrayBuilder<'a> {
    server: &'a RespServer,
    bytes: BytesMut,
    charge: Charge,
    /// The size with the items that were left out.
    wanted_bytes: usize,
    has_left_out: bool,
    /// True for a read that can wait for room. It leaves some to those that have waited already.
    gives_way: bool,
}

impl<'a> ArrayBuilder<'a> {
    pub(crate) fn new(server: &'a RespServer, len: usize) -> Self {
        let mut bytes = BytesMut::new();
        ReplyWriter::resp2(&mut bytes).put_array_head(len);
        let charge = Charge::new(&server.shared_account, 0);
        Self { server, bytes, charge, wanted_bytes: 0, has_left_out: false, gives_way: false }
    }

    /// An error stands for an item that has no room. Its command has run nevertheless.
    pub(crate) fn push(&mut self, item: &[u8]) {
        self.wanted_bytes += item.len();
        if self.has_room_for(item) {
            self.bytes.extend_from_slice(item);
        } else {
            self.has_left_out = true;
            ReplyWriter::resp2(&mut self.bytes).put(&RespReply::Error(RespError::REPLY_TOO_LARGE));
        }
        self.charge.set_bytes(self.bytes.len());
    }

    fn has_room_for(&self, item: &[u8]) -> bool {
        let is_short = item.len() <= RespError::REPLY_TOO_LARGE.text().len();
        if is_short || self.wanted_bytes <= RESP_BUFFER_BYTES {
            return true;
        }
        let budget = &self.server.store.budget;
        !self.has_left_out
            && (!self.gives_way || budget.has_backlog_room())
            && self.wanted_bytes <= self.server.reply_bytes_max()
            && budget.has_room_for(item.len())
    }

    pub(crate) fn finish(self) -> Bytes {
        self.bytes.freeze()
    }
}

/// `RENAME` and `RENAMENX` for keys that cannot be atomic together.
async fn rename(store: &Arc<StoreNode>, keys: Vec<ValueKey>, command: &str) -> RespResult {
    let [from, to] = keys.try_into().map_err(|_| RespError::SYNTAX)?;
    let replaces = command == "rename";
    let is_moved = move_value(store, from, to, replaces).await?;
    Ok(if replaces { RespReply::OK } else { RespReply::Integer(is_moved.into()) })
}

/// With `Some(0)`, the value must not exist.
fn expect_version(mut write: WriteValue, version: Option<u64>) -> WriteValue {
    write.if_version = version;
    write
}

/// Writes the new key, and then deletes the old one if it is unchanged. So a value is never lost.
///
/// If another client has removed the old key in between, a copy that only this call has written is taken
/// back. Any other copy stays, and the call succeeds: it may be that client's result too.
async fn move_value(
    store: &Arc<StoreNode>,
    from: ValueKey,
    to: ValueKey,
    replaces: bool,
) -> RespResult<bool> {
    let write = async |write| check_write(store.values.write_value(write).await);
    let delete =
        |key: &ValueKey| WriteValue::new(key.clone(), ValueOperation::DeleteRenamed, Expiry::Never);
    let deadline = Instant::now() + HOLD_MAX;
    // The version of the call's own copy, 0 before it has one, or `None` once it has replaced a value.
    let mut own_version = Some(0);
    let error = loop {
        let value = match store.values.get_value(&from).await? {
            Some(value) => value,
            None if own_version.is_none() => return Ok(true),
            None => break RespError::new("ERR no such key"),
        };
        if let Err(error) = check_value_len(value.data.len()) {
            break error;
        }
        let expiry = match (value.expires_at_ms, store.replicas.is_cell()) {
            (None, _) => Expiry::Never,
            (Some(at_ms), false) => Expiry::AtMs(at_ms),
            // The clock of another cell may be wrong.
            (_, true) => Expiry::AfterMs(value.ttl_ms),
        };
        let version = value.version;
        let put = WriteValue::new(to.clone(), build_copy(value)?, expiry);
        let copied = write(expect_version(put.clone(), own_version)).await?;
        own_version = own_version.and(is_applied(copied).then_some(copied.version));
        if !is_applied(copied) && (!replaces || !is_applied(write(put).await?)) {
            return Ok(false);
        }
        if is_applied(write(expect_version(delete(&from), Some(version))).await?) {
            return Ok(true);
        }
        if Instant::now() >= deadline {
            break CONTENDED;
        }
    };
    if let Some(version @ 1..) = own_version {
        write(expect_version(delete(&to), Some(version))).await?;
    }
    Err(error)
}
