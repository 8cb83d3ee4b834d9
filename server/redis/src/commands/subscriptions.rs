//! `PUBLISH`, `SUBSCRIBE` and `UNSUBSCRIBE`, for channels and for patterns.

use bytes::Bytes;

use crate::{
    RespError, RespReply,
    execution::plan::{CommandPlan, RespStep},
    key_events,
    limits::{RESP_CHANNEL_BYTES_MAX, RESP_SUBSCRIPTIONS_MAX, VALUE_HOLD_MAX},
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
    plan.push(RespStep::Publish(channel.clone(), message.clone()))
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
    let RespSession { subscriber, pipeline, client, stop, .. } = session;
    let (plan, id) = (&mut pipeline.plan, client.id);
    let create = || Box::new(Subscriber::new(id, plan.server.channels.clone(), stop.clone()));
    let subscriber = subscriber.get_or_insert_with(create);
    for name in names {
        subscriber.add(kind, name);
        let reply = confirm(command, Some(name.clone()), subscriber.count());
        if subscriber.key_events.is_some() || !key_events::may_match(kind, name) {
            plan.reply(reply)?;
            continue;
        }
        // Once the client has its reply, it gets the event of each removal.
        let has_started =
            subscriber.key_events.insert(key_events::follow(&plan.server)).has_started.clone();
        plan.push(RespStep::Run(Box::pin(async move {
            let _ = tokio::time::timeout(VALUE_HOLD_MAX, has_started.cancelled()).await;
            Ok(reply)
        })))?;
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
    let RespSession { subscriber, pipeline, .. } = session;
    let count =
        |subscriber: &Option<Box<Subscriber>>| subscriber.as_ref().map_or(0, |it| it.count());
    let names = match (names, &*subscriber) {
        ([], Some(subscriber)) => subscriber.list(kind),
        _ => names.to_vec(),
    };
    if names.is_empty() {
        return pipeline.plan.reply(confirm(command, None, count(subscriber)));
    }
    for name in names {
        subscriber.iter_mut().for_each(|it| it.remove(kind, &name));
        pipeline.plan.reply(confirm(command, Some(name), count(subscriber)))?;
    }
    subscriber.take_if(|it| it.count() == 0);
    Ok(())
}
