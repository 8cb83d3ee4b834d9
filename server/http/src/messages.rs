//! `POST /v1/messages`: sends a message as the system or for a user.

use std::sync::Arc;

use aws_lc_rs::digest;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::json;
use switchboard_api::{
    SYSTEM_USER, back_end_copy, silent_message, text_id,
    v1::{
        self, DeviceRef, EnqueueRequest, ItemStatus, RouteRequest, enqueue_request,
        enqueue_response, message::Kind, route_request, route_response,
    },
    validate::{self, ValidationError},
};
use switchboard_engine::internal::MessageDeadline;
use switchboard_messaging::Messaging;
use switchboard_process::traces::{TraceSpan, TraceStep, TracedItem};
use uuid::Uuid;

use crate::{
    ApiResult, HttpApi,
    limits::REQUEST_ID_BYTES_MAX,
    problem::ProblemDetails,
    request::{ApiRequest, required_bytes, text_or_base64, with_whole_numbers},
    users::read_device_list,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SendMessage {
    to: Option<String>,
    to_base64: Option<String>,
    from: Option<String>,
    from_base64: Option<String>,
    text: Option<String>,
    body_base64: Option<String>,
    id: Option<String>,
    #[serde(default, deserialize_with = "with_whole_numbers")]
    ttl_ms: Option<u64>,
    #[serde(default, deserialize_with = "with_whole_numbers")]
    ack_within_ms: Option<u64>,
    note: Option<String>,
    note_base64: Option<String>,
}

/// What the store says about a message that it has accepted.
struct AcceptedMessage {
    is_duplicate: bool,
    /// `None` if the store had the message already, or if a chat process of release 0.8.0 has stored it.
    expires_at_ms: Option<u64>,
}

pub(crate) async fn send(api: Arc<HttpApi>, request: ApiRequest) -> ApiResult {
    let fields: SendMessage = request.json()?;
    let note = text_or_base64("note", fields.note, "note_base64", fields.note_base64)?;
    let deadline = check_deadline(fields.ack_within_ms, note)?;
    let SendMessage { to, to_base64, from, from_base64, text, body_base64, id, ttl_ms, .. } =
        fields;
    let ttl_ms = ttl_ms.unwrap_or_default();
    let to = required_bytes("to", to, "to_base64", to_base64)?;
    let from = text_or_base64("from", from, "from_base64", from_base64)?
        .unwrap_or(Bytes::from_static(SYSTEM_USER));
    let body = required_bytes("text", text, "body_base64", body_base64)?;
    let given_uuid = id.as_deref().and_then(|id| Uuid::parse_str(id).ok());
    let message_id = given_uuid.map_or_else(|| derive_message_id(id, &to), Ok)?;
    let message = route_request::Send {
        id: 1,
        from: Some(DeviceRef { user: from.clone(), device: 1 }),
        to: Some(DeviceRef { user: to.clone(), device: 0 }),
        message_id: Bytes::copy_from_slice(message_id.as_bytes()),
        ttl_ms,
        body,
        to_own_devices: false,
        device_list_version: None,
        receipt_to: None,
    };
    validate::route_send(&message).map_err(|fault| ProblemDetails::invalid(&fault))?;
    let recipient = [to];
    let store_message = async {
        match deadline {
            Some(deadline) => send_with_deadline(&api.store, message.clone(), deadline).await,
            None => send_through_chat(&api.store, message.clone()).await,
        }
    };
    let (accepted, located) = tokio::join!(
        store_message,
        api.store.locator.locate_users(&recipient, v1::Read::Lease, crate::users::PATIENCE)
    );
    let is_online = located.iter().any(|user| !user.sessions.is_empty());
    let AcceptedMessage { is_duplicate, expires_at_ms } = accepted?;
    let mut answer = json!({
        "id": message_id.to_string(),
        "stored": true,
        "duplicate": is_duplicate,
        "online": is_online,
    });
    if let Some(expires_at_ms) = expires_at_ms {
        answer["expires_at_ms"] = expires_at_ms.into();
    }
    if let Some(is_copied) = copy_to_sender(&api, message).await {
        answer["copied"] = is_copied.into();
    }
    Ok(answer)
}

fn check_deadline(
    ack_within_ms: Option<u64>,
    note: Option<Bytes>,
) -> Result<Option<MessageDeadline>, ProblemDetails> {
    let Some(ack_within_ms) = ack_within_ms else {
        let fault = ValidationError::NoteWithoutDeadline;
        return if note.is_some() { Err(ProblemDetails::invalid(&fault)) } else { Ok(None) };
    };
    let note = note.unwrap_or_default();
    validate::deadline(ack_within_ms, &note).map_err(|fault| ProblemDetails::invalid(&fault))?;
    Ok(Some(MessageDeadline { ack_within_ms, note }))
}

/// Lets the sender's linked devices show a stored message. Returns whether they have got the copy,
/// or `None` if there are no such devices. A failure does not fail the request, because the caller
/// would send the message again.
async fn copy_to_sender(api: &HttpApi, message: route_request::Send) -> Option<bool> {
    let from = message.from.as_ref()?.user.clone();
    let to = &message.to.as_ref()?.user;
    if from == SYSTEM_USER || from == to {
        return None;
    }
    let Ok(list) = read_device_list(&api.store, &from).await else { return Some(false) };
    let id = digest::digest(&digest::SHA256, &[&message.message_id[..], to].concat());
    let copy = route_request::Send {
        device_list_version: Some(list.device_list?.version),
        message_id: silent_message::id(*id.as_ref().first_chunk()?).to_vec().into(),
        body: back_end_copy::encode(&message.message_id, to, &message.body).into(),
        to: Some(DeviceRef { user: from, device: 0 }),
        ..message
    };
    Some(validate::route_send(&copy).is_ok() && send_through_chat(&api.store, copy).await.is_ok())
}

/// Derives a message id from the caller's `id`, or generates one if `id` is `None`.
fn derive_message_id(id: Option<String>, to: &[u8]) -> Result<Uuid, ProblemDetails> {
    let Some(id) = id else { return Ok(Uuid::now_v7()) };
    let field = "id";
    let length = id.len();
    let min = 1;
    let max = REQUEST_ID_BYTES_MAX;
    if !(min..=max).contains(&length) {
        let fault = ValidationError::TextLength { field, length, min, max };
        return Err(ProblemDetails::invalid(&fault));
    }
    Ok(Uuid::from_bytes(text_id::derive_message_id(&id, to)))
}

/// A chat process pushes a message to connected devices, and wakes up the others.
///
/// Sends a message through one of the chat processes, or through a second one if the first
/// fails. If both fail or none is live, enqueues the message directly. Connected devices then
/// get the message when their gateway next checks their mailboxes.
async fn send_through_chat(
    store: &std::sync::Arc<Messaging>,
    message: route_request::Send,
) -> Result<AcceptedMessage, ProblemDetails> {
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
    let request = EnqueueRequest { items: vec![build_item(message)] };
    let response = store.answer_by_leaders(request, crate::users::PATIENCE).await?;
    check_result(&convert_result(response.results.first()), is_repeated)
}

/// Enqueues the message directly, and then tells a chat process about it. Chat takes no deadline, so that
/// no device of a gateway can set one.
async fn send_with_deadline(
    store: &Messaging,
    message: route_request::Send,
    MessageDeadline { ack_within_ms, note }: MessageDeadline,
) -> Result<AcceptedMessage, ProblemDetails> {
    let kind = Kind::ContentWithDeadline.into();
    let item = enqueue_request::Item { kind, ack_within_ms, note, ..build_item(message) };
    let enqueue = |request| store.answer_by_leaders(request, crate::users::PATIENCE);
    let response = store.chats.announce(EnqueueRequest { items: vec![item] }, enqueue).await?;
    let result = response.results.first();
    if let Some((reason, detail)) = result.and_then(|it| it.explain_deadline_refusal()) {
        return Err(ProblemDetails::refused_deadline(reason, detail));
    }
    check_result(&convert_result(result), false)
}

fn build_item(message: route_request::Send) -> enqueue_request::Item {
    let route_request::Send { from, to, message_id, ttl_ms, body, .. } = message;
    enqueue_request::Item {
        is_from_user: from.as_ref().is_some_and(|it| it.user != SYSTEM_USER),
        to,
        message_id,
        from,
        ttl_ms,
        body,
        device_list_version: message.device_list_version,
        ..enqueue_request::Item::default()
    }
}

/// Returns the result that a chat process would have given.
fn convert_result(result: Option<&enqueue_response::Result>) -> route_response::Result {
    let Some(&enqueue_response::Result { status, expires_at_ms, is_memory_full, .. }) = result
    else {
        let status = ItemStatus::Unavailable.into();
        return route_response::Result { status, ..Default::default() };
    };
    route_response::Result { status, expires_at_ms, is_memory_full, ..Default::default() }
}

/// If the message was sent twice, the first attempt may have stored it, so it is no duplicate.
fn check_result(
    result: &route_response::Result,
    is_repeated: bool,
) -> Result<AcceptedMessage, ProblemDetails> {
    match result.status() {
        ItemStatus::Ok => {
            let expires_at_ms = Some(result.expires_at_ms).filter(|at_ms| *at_ms > 0);
            Ok(AcceptedMessage { is_duplicate: false, expires_at_ms })
        }
        // The store knows the expiry only while a mailbox has the message, which would reveal a block.
        ItemStatus::Duplicate => {
            Ok(AcceptedMessage { is_duplicate: !is_repeated, expires_at_ms: None })
        }
        _ if result.is_memory_full => Err(switchboard_node::errors::memory_full().into()),
        refused => {
            let problem = ProblemDetails::from_item_status(refused);
            let wait = std::time::Duration::from_millis(result.retry_after_ms);
            Err(if wait.is_zero() { problem } else { problem.retry_after(wait) })
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn the_same_id_gives_the_same_message_id_for_the_same_recipient() {
        let id = |text: &str, to: &str| {
            derive_message_id(Some(text.to_owned()), to.as_bytes()).unwrap().to_string()
        };
        assert_eq!(id("order 4711", "bob"), id("order 4711", "bob"));
        assert_ne!(id("order 4711", "bob"), id("order 4712", "bob"));
        assert_ne!(id("order 4711", "bob"), id("order 4711", "carol"));
        assert_ne!(id("1x", "bob"), id("x", "bob1"));
        assert_eq!(id("order 4711", "bob"), "1ba1c568-fe53-8714-8c89-38ce0b4929c5");
        let new_id = || derive_message_id(None, b"bob").unwrap();
        assert_ne!(new_id(), new_id());
        for text in ["", &"x".repeat(REQUEST_ID_BYTES_MAX + 1)] {
            let invalid = derive_message_id(Some(text.to_owned()), b"bob");
            assert!(invalid.is_err(), "{}", text.len());
        }
    }
}
