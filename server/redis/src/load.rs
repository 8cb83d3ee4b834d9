//! Tells the node's [`LoadMonitor`](switchboard_node::LoadMonitor) about the commands of a client.

use bytes::Bytes;
use switchboard_node::{RequestSource, RequestTarget, SampledItems};

use crate::{
    commands, keyspace::NAMESPACES, pipeline::SlowWork, server::stats::ReplyOrigin,
    session::RespSession,
};

/// These only enclose the requests of a transaction. Counting them would halve the share of its keys.
const TRANSACTION_BRACKETS: [&[u8]; 3] = [b"multi", b"exec", b"discard"];

/// The sample is drawn among all words, so that only a sampled command has to be searched for keys.
/// Each key is a request. The name stands for a command that has no key.
#[inline]
pub(crate) fn sample_command(session: &RespSession, words: &[Bytes]) {
    if let Some(sampled) = session.server().store.load.draw(words.len()) {
        count_sample(session, words, sampled);
    }
}

#[cold]
fn count_sample(session: &RespSession, words: &[Bytes], sampled: SampledItems) {
    if TRANSACTION_BRACKETS.iter().any(|name| words[0].eq_ignore_ascii_case(name)) {
        return;
    }
    let keys = commands::locate_keys(words);
    let mut targets = Vec::new();
    for position in sampled.positions() {
        if keys.contains(position) && session.is_logged_in() {
            targets.push(name_target(session.plan.database, &words[position]));
        } else if position == 0 && (keys.is_empty() || !session.is_logged_in()) {
            targets.push(RequestTarget::default());
        }
    }
    if !targets.is_empty() {
        session.server().store.load.count(sampled, &describe_source(session), &targets);
    }
}

#[cold]
pub(crate) fn record_slow_call(session: &RespSession, origin: &ReplyOrigin, work: &SlowWork) {
    let Some(command) = origin.command.filter(|_| origin.is_logged_in) else { return };
    let mut calls = work.step.iter().flat_map(|step| step.calls());
    let of_step = calls.find_map(|call| Some(name_target(call.database, call.keys().next()?)));
    let of_task = origin.task_key.as_ref().map(|(database, key)| name_target(*database, key));
    let target = of_step.or(of_task).unwrap_or_default().to_message();
    let load = &session.server().store.load;
    let name = commands::name_of(command);
    load.record_slow_call(name, work.duration, &describe_source(session), target);
}

fn name_target(database: u8, key: &[u8]) -> RequestTarget<'_> {
    let namespace = NAMESPACES[usize::from(database)].as_bytes();
    RequestTarget { user: &[], namespace, key: Some(key) }
}

fn describe_source(session: &RespSession) -> RequestSource {
    let name = session.client.name().or_else(|| session.api_key_name()).unwrap_or_default();
    RequestSource { interface: "redis", address: Some(session.client.address), name }
}
