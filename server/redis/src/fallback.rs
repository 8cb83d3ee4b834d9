//! Runs the steps that no executor can take, on the client's node. Only one key is atomic here.
//!
//! That concerns steps across shards, steps that are too large for one entry, and leaders without an
//! executor: before `cluster upgrade`, and inside a program. A step is divided if it allows that, and
//! its parts get another chance at the executors.

pub(crate) mod array;
mod draft;
mod memory;
mod plain;
mod rename;

use std::{future::poll_fn, sync::Arc};

use bytes::Bytes;
use futures::future::BoxFuture;
use switchboard_engine::KeyRouting;
use switchboard_node::{KeyPlacement, ValueCallError};

use self::array::ArrayBuilder;
use crate::{
    RespReply,
    pipeline::CommandPipeline,
    replies::{encode_error, encode_reply, split_array, take_line},
    results::RespResult,
    server::{RespServer, StepOrder},
    step::{
        RespStep, Transaction,
        call::{CallTarget, DataCommand, KeyArguments, StepCall},
    },
};

/// Joins only equal keys.
const KEY_BY_KEY: KeyPlacement =
    KeyPlacement { shards: 0, routing: KeyRouting::WholeKey, has_executors: false };

pub(crate) fn open_pipeline(server: Arc<RespServer>, order: StepOrder) -> CommandPipeline {
    CommandPipeline::new(server, order, run_first)
}

/// Runs steps in a pipeline of their own.
pub(crate) async fn run_steps(
    server: &Arc<RespServer>,
    order: StepOrder,
    mut steps: impl Iterator<Item = RespStep>,
    mut on_reply: impl FnMut(Bytes),
) {
    let mut pipeline = open_pipeline(server.clone(), order);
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
) -> BoxFuture<'static, Vec<Bytes>> {
    Box::pin(async move {
        let replies = plain::run_first(&server, order, &steps).await;
        if !replies.is_empty() {
            return replies;
        }
        vec![run_one(&server, &steps[0]).await.unwrap_or_else(encode_error)]
    })
}

async fn run_one(server: &Arc<RespServer>, step: &Arc<RespStep>) -> RespResult<Bytes> {
    match &**step {
        RespStep::Single(
            call @ StepCall { target: CallTarget::Command(command, arguments), .. },
        ) if call.is_divisible() && !KEY_BY_KEY.can_join(call.keys()) => {
            command.check(arguments)?;
            memory::check_room(&server.store.values, step).await?;
            server.totals.count_divided_step();
            if command.keys == KeyArguments::Two {
                let reply = rename::rename(&server.store, step.list_names(), command.name).await?;
                return Ok(encode_reply(&reply, call.is_resp3));
            }
            Ok(run_key_by_key(server, call, *command, arguments).await)
        }
        RespStep::Transaction(transaction) if transaction.watched.is_empty() => {
            if transaction.calls.iter().any(|call| call.to_publication().is_some()) {
                return Ok(run_then_publish(server, transaction).await);
            }
            let placement = server.store.values.key_placement();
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

async fn run_key_by_key(
    server: &Arc<RespServer>,
    call: &StepCall,
    command: DataCommand,
    arguments: &[Bytes],
) -> Bytes {
    let words_per_key = command.keys.words_per_key();
    let steps = (0..arguments.len()).step_by(words_per_key).map(|start| {
        let target = CallTarget::Command(command, arguments[start..][..words_per_key].into());
        RespStep::Single(StepCall { target, ..*call })
    });
    if command.keys == KeyArguments::Listed {
        let mut array = ArrayBuilder::new(server, arguments.len());
        let add = |reply| split_array(reply, 1).for_each(|item| array.push(&item));
        run_steps(server, StepOrder::Key, steps, add).await;
        return array.finish_read();
    }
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
