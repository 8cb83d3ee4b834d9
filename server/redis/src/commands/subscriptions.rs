//! `PUBLISH`, `SUBSCRIBE` and `UNSUBSCRIBE`, for channels and for patterns.

use bytes::Bytes;

use crate::{
    RespError, RespReply, key_events,
    keyspace::Keyspace,
    limits::{RESP_CHANNEL_BYTES_MAX, RESP_SUBSCRIPTIONS_MAX, VALUE_HOLD_MAX},
    plan::CommandPlan,
    results::RespResult,
    server::channels::{NameKind, Subscriber},
    session::RespSession,
};

fn check_name(name: &Bytes) -> RespResult<()> {
    let limit = || format!("ERR a channel or a pattern has at most {RESP_CHANNEL_BYTES_MAX} bytes");
    if name.len() <= RESP_CHANNEL_BYTES_MAX { Ok(()) } else { Err(RespError::new(limit())) }
}

fn confirm(command: &'static str, name: Option<Bytes>, subscriptions: usize) -> RespReply {
    let count = RespReply::Integer(subscriptions as i64);
    RespReply::Push(vec![RespReply::text(command), RespReply::Bulk(name), count])
}

pub(super) fn publish(plan: &mut CommandPlan, channel: &Bytes, message: &Bytes) -> RespResult<()> {
    check_name(channel)?;
    let server = plan.server.clone();
    let channel = channel.clone();
    let message = message.clone();
    plan.run(Box::pin(async move {
        Ok(RespReply::Integer(server.publish(channel, message).await as i64))
    }))
}

/// The message leaves after the commit, so its receivers are unknown.
pub(super) fn publish_from_script(keyspace: &mut Keyspace<'_>, arguments: &[Bytes]) -> RespResult {
    check_name(&arguments[0])?;
    keyspace.publish(arguments[0].clone(), arguments[1].clone())?;
    Ok(RespReply::Integer(0))
}

pub(super) fn subscribe(
    session: &mut RespSession,
    command: &'static str,
    kind: NameKind,
    names: &[Bytes],
) -> RespResult<()> {
    names.iter().try_for_each(check_name)?;
    if session.subscriber.as_ref().map_or(0, |it| it.count()) + names.len() > RESP_SUBSCRIPTIONS_MAX
    {
        let limit = format!("ERR a connection has at most {RESP_SUBSCRIPTIONS_MAX} subscriptions");
        return Err(RespError::new(limit));
    }
    let RespSession { subscriber, plan, client, stop, .. } = session;

    let create =
        || Box::new(Subscriber::new(client.id, plan.server.channels.clone(), stop.clone()));
    let subscriber = subscriber.get_or_insert_with(create);
    for name in names {
        subscriber.add(kind, name);
        let reply = confirm(command, Some(name.clone()), subscriber.count());
        if subscriber.key_events.is_some() || !key_events::may_match(kind, name) {
            plan.reply(&reply)?;
            continue;
        }
        // Once the client has its reply, it gets the event of each removal.
        let has_started =
            subscriber.key_events.insert(key_events::follow(&plan.server)).has_started.clone();
        plan.run(Box::pin(async move {
            let _ = tokio::time::timeout(VALUE_HOLD_MAX, has_started.cancelled()).await;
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
    let count =
        |subscriber: &Option<Box<Subscriber>>| subscriber.as_ref().map_or(0, |it| it.count());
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
