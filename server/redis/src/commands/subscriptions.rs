//! `PUBLISH`, `SUBSCRIBE` and `UNSUBSCRIBE`, for channels, patterns and sharded channels, and `PUBSUB`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use switchboard_api::v1::{CountSubscriptionsRequest, count_subscriptions_request::Kind};
use switchboard_node::{ValueCallError, limits::CHANNEL_LIST_BYTES_MAX};

use crate::{
    RespError, RespReply, key_events,
    keyspace::Keyspace,
    limits::{HOLD_MAX, RESP_CHANNEL_BYTES_MAX, RESP_NAME_BYTES_MAX, RESP_SUBSCRIPTIONS_MAX},
    notices::{Notice, NoticeKind},
    plan::{CommandPlan, PlannedWork},
    replies::{quote, unknown_subcommand},
    results::RespResult,
    server::channels::{NameKind, Subscriber},
    session::RespSession,
    step::call::{CallTarget, DataCommand, DataHandler, KeyArguments, StepCall},
};

const ANY_NAME: Bytes = Bytes::from_static(b"*");
const TOO_MANY_CHANNELS: RespError =
    RespError::fixed("ERR the list of channels is too large: the limit is 4 MiB");

fn check_name(kind: NameKind, name: &[u8]) -> RespResult<()> {
    let (what, bytes_max) = match kind {
        NameKind::Pattern => ("pattern", RESP_NAME_BYTES_MAX),
        NameKind::Channel | NameKind::ShardChannel => ("channel", RESP_CHANNEL_BYTES_MAX),
    };
    let limit = || RespError::new(format!("ERR a {what} has at most {bytes_max} bytes"));
    if name.len() <= bytes_max { Ok(()) } else { Err(limit()) }
}

/// Fails until this node belongs to a cluster. A member that has lost its disk knows no other node, so
/// it would miss their subscribers.
fn check_cluster(plan: &CommandPlan) -> RespResult<()> {
    let checked = plan.server.store.replicas.check_initialized();
    checked.map_err(|status| ValueCallError::from(status).into())
}

fn confirm(command: &'static str, name: Option<Bytes>, subscriptions: usize) -> RespReply {
    let count = RespReply::Integer(subscriptions as i64);
    RespReply::Push(vec![RespReply::text(command), RespReply::Bulk(name), count])
}

/// `arguments` are the channel and the message.
fn build_publication(kind: NoticeKind, arguments: &[Bytes]) -> RespResult<Notice> {
    check_name(NameKind::Channel, &arguments[0])?;
    Ok(Notice { kind, subject: arguments[0].clone(), text: arguments[1].clone() })
}

pub(super) fn publish(
    plan: &mut CommandPlan,
    kind: NoticeKind,
    arguments: &[Bytes],
) -> RespResult<()> {
    check_cluster(plan)?;
    plan.push(PlannedWork::Publication(build_publication(kind, arguments)?))
}

/// A `PUBLISH` as a part of a transaction's step.
pub(super) fn build_publish_call(publication: &Notice, database: u8) -> StepCall {
    let (name, handler): (_, DataHandler) = if publication.kind == NoticeKind::ShardPublication {
        ("spublish", |keyspace, words| {
            publish_from_script(keyspace, NoticeKind::ShardPublication, words)
        })
    } else {
        ("publish", |keyspace, words| publish_from_script(keyspace, NoticeKind::Publication, words))
    };
    // Like a write, it must not run twice.
    let command = DataCommand { name, keys: KeyArguments::NoKey, may_write: true, handler };
    let arguments = vec![publication.subject.clone(), publication.text.clone()];
    StepCall { target: CallTarget::Command(command, arguments.into()), database, is_resp3: false }
}

/// The message leaves after the commit, so its receivers are unknown.
pub(super) fn publish_from_script(
    keyspace: &mut Keyspace<'_>,
    kind: NoticeKind,
    arguments: &[Bytes],
) -> RespResult {
    keyspace.publish(build_publication(kind, arguments)?)?;
    Ok(RespReply::Integer(0))
}

pub(super) fn subscribe(
    session: &mut RespSession,
    command: &'static str,
    kind: NameKind,
    names: &[Bytes],
) -> RespResult<()> {
    names.iter().try_for_each(|name| check_name(kind, name))?;
    if session.subscriber.as_ref().map_or(0, |it| it.count()) + names.len() > RESP_SUBSCRIPTIONS_MAX
    {
        let limit = format!("ERR a connection has at most {RESP_SUBSCRIPTIONS_MAX} subscriptions");
        return Err(RespError::new(limit));
    }
    let RespSession { subscriber: slot, plan, client, stop, .. } = session;
    let create = || {
        let name_charge = plan.server.name_room.open_charge();
        Box::new(Subscriber::new(client, plan.server.channels.clone(), name_charge, stop.clone()))
    };
    let subscriber = slot.get_or_insert_with(create);
    if let Err(error) = subscriber.reserve(kind, names) {
        slot.take_if(|it| it.count() == 0);
        return Err(error);
    }
    for name in names {
        subscriber.add(kind, name);
        let reply = confirm(command, Some(name.clone()), subscriber.count_like(kind));
        if subscriber.key_events.is_some() || !key_events::may_match(kind, name) {
            plan.reply(&reply)?;
            continue;
        }
        // Once the client has its reply, it gets the event of each removal.
        let has_started =
            subscriber.key_events.insert(key_events::follow(&plan.server)).has_started.clone();
        let close_connection = subscriber.close_connection();
        plan.run(Box::pin(async move {
            if tokio::time::timeout(HOLD_MAX, has_started.cancelled()).await.is_err() {
                close_connection.cancel();
            }
            Ok(reply)
        }))?;
    }
    Ok(())
}

/// Without names, it ends all subscriptions of that kind.
pub(super) fn unsubscribe(
    session: &mut RespSession,
    command: &'static str,
    kind: NameKind,
    names: &[Bytes],
) -> RespResult<()> {
    let RespSession { subscriber, plan, .. } = session;
    let count = |subscriber: &Option<Box<Subscriber>>| {
        subscriber.as_ref().map_or(0, |it| it.count_like(kind))
    };
    let names = match (names, &*subscriber) {
        ([], Some(subscriber)) => subscriber.list(kind),
        _ => names.to_vec(),
    };
    if names.is_empty() {
        return plan.reply(&confirm(command, None, count(subscriber)));
    }
    for name in names {
        subscriber.iter_mut().for_each(|it| it.remove(kind, &name));
        plan.reply(&confirm(command, Some(name), count(subscriber)))?;
    }
    subscriber.take_if(|it| it.count() == 0);
    Ok(())
}

/// `PUBSUB`, for the subscribers of all nodes.
pub(super) fn inspect(plan: &mut CommandPlan, arguments: &[Bytes]) -> RespResult<()> {
    let subcommand = quote(&arguments[0]).to_ascii_lowercase();
    let kind = if subcommand.starts_with("shard") { Kind::ShardChannel } else { Kind::Channel };
    match (&subcommand[..], &arguments[1..]) {
        ("numsub" | "shardnumsub", names) => count_subscribers(plan, kind, names.to_vec()),
        ("channels" | "shardchannels", pattern @ ([] | [_])) => {
            let pattern = pattern.first().cloned().unwrap_or(ANY_NAME);
            check_name(NameKind::Pattern, &pattern)?;
            ask_all_nodes(plan, kind, Vec::new(), pattern, |counts| {
                RespReply::Array(counts.into_keys().map(RespReply::text).collect())
            })
        }
        ("numpat", []) => ask_all_nodes(plan, Kind::Pattern, Vec::new(), ANY_NAME, |counts| {
            RespReply::Integer(counts.len() as i64)
        }),
        (name @ ("channels" | "shardchannels" | "numpat"), _) => {
            Err(RespError::argument_count(&format!("pubsub|{name}")))
        }
        (name, _) => {
            Err(unknown_subcommand(name, "CHANNELS, NUMPAT, NUMSUB, SHARDCHANNELS or SHARDNUMSUB"))
        }
    }
}

fn count_subscribers(plan: &mut CommandPlan, kind: Kind, names: Vec<Bytes>) -> RespResult<()> {
    if names.is_empty() {
        return plan.reply(&RespReply::Array(Vec::new()));
    }
    if names.iter().map(|name| size_of_val(name) + name.len()).sum::<usize>()
        > CHANNEL_LIST_BYTES_MAX
    {
        return Err(TOO_MANY_CHANNELS);
    }
    let distinct = Vec::from_iter(BTreeSet::from_iter(names.iter().cloned()));
    ask_all_nodes(plan, kind, distinct, Bytes::new(), move |counts| {
        let describe = |name: Bytes| {
            let count = counts.get(&name).copied().unwrap_or(0);
            [RespReply::text(name), RespReply::Integer(count.cast_signed())]
        };
        RespReply::Array(names.into_iter().flat_map(describe).collect())
    })
}

/// `build_reply` gets the number of subscribers for each name that has any.
fn ask_all_nodes(
    plan: &mut CommandPlan,
    kind: Kind,
    names: Vec<Bytes>,
    pattern: Bytes,
    build_reply: impl FnOnce(BTreeMap<Bytes, u64>) -> RespReply + Send + 'static,
) -> RespResult<()> {
    check_cluster(plan)?;
    let request = CountSubscriptionsRequest { kind: kind.into(), names, pattern };
    let store = plan.server.store.clone();
    plan.run(Box::pin(async move {
        let counts = store.client_news.count_everywhere(&request).await;
        counts.finish().map(build_reply).ok_or(TOO_MANY_CHANNELS)
    }))
}
