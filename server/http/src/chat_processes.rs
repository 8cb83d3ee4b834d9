//! Sends messages through a chat process, which pushes them to connected devices and wakes up the
//! others.

use switchboard_api::v1::{
    EnqueueRequest, ItemStatus, RouteRequest, enqueue_request, enqueue_response, message::Kind,
    route_request, route_response,
};
use switchboard_messaging::Messaging;
use switchboard_process::traces::{TraceSpan, TraceStep, TracedItem};
use tonic::Status;

use crate::problem::ProblemDetails;

/// Sends a message through one of the chat processes, or through a second one if the first
/// fails. If both fail or none is live, enqueues the message directly. Connected devices then
/// get the message when their gateway next checks their mailboxes. Returns OK or DUPLICATE.
pub(crate) async fn send_through_chat(
    store: &std::sync::Arc<Messaging>,
    message: route_request::Send,
) -> Result<ItemStatus, ProblemDetails> {
    let traced = TracedItem::for_message(&message.message_id);
    let span = traced.map(|item| TraceSpan::begin(TraceStep::Post, item));
    let mut is_repeated = false;
    for address in store.chats.choose_addresses() {
        let request = RouteRequest { sends: vec![message.clone()], ..RouteRequest::default() };
        match store.chats.route(&address, request).await {
            Ok(Some(result)) => {
                if let Some(span) = span {
                    span.end(result.status().as_str_name());
                }
                return check_result(&result, is_repeated);
            }
            failure => {
                tracing::debug!(address, ?failure, "chat process has not answered");
                is_repeated = true;
            }
        }
    }
    let stored = enqueue(store, message).await?.map_or(ItemStatus::Unavailable, |it| it.status());
    let result = route_response::Result { status: stored.into(), ..Default::default() };
    check_result(&result, is_repeated)
}

/// Whether a message that was answered DUPLICATE waits in a mailbox of its recipient.
pub(crate) async fn is_waiting(
    store: &std::sync::Arc<Messaging>,
    duplicate: route_request::Send,
) -> Result<bool, Status> {
    let result = enqueue(store, duplicate).await?.unwrap_or_default();
    Ok(result.stored.iter().any(|stored| stored.seq != 0))
}

async fn enqueue(
    store: &std::sync::Arc<Messaging>,
    message: route_request::Send,
) -> Result<Option<enqueue_response::Result>, Status> {
    let route_request::Send { from, to, message_id, ttl_ms, body, .. } = message;
    let kind = Kind::Content.into();
    let item = enqueue_request::Item {
        is_from_user: from.as_ref().is_some_and(|it| it.user != switchboard_api::SYSTEM_USER),
        to,
        message_id,
        from,
        ttl_ms,
        kind,
        body,
        device_list_version: message.device_list_version,
    };
    let stored = store
        .answer_by_leaders(EnqueueRequest { items: vec![item] }, crate::users::PATIENCE)
        .await?;
    Ok(stored.results.into_iter().next())
}

/// Returns OK or DUPLICATE, or the reason why the message was refused. If the message was sent
/// twice, the first attempt may have stored it, so DUPLICATE becomes OK.
fn check_result(
    result: &route_response::Result,
    is_repeated: bool,
) -> Result<ItemStatus, ProblemDetails> {
    match result.status() {
        ItemStatus::Duplicate if is_repeated => Ok(ItemStatus::Ok),
        durable @ (ItemStatus::Ok | ItemStatus::Duplicate) => Ok(durable),
        refused => {
            let problem = ProblemDetails::from_item_status(refused);
            let wait = std::time::Duration::from_millis(result.retry_after_ms);
            Err(if wait.is_zero() { problem } else { problem.retry_after(wait) })
        }
    }
}
