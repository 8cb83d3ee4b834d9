//! Conversions between the types of the core and JavaScript values.

use js_sys::{Array, Object, Reflect, Uint8Array};
use switchboard_core::{
    messenger::{
        Action, Change, LocalMessage, MessageBody, MessageKey, MessageState, MessengerEvent,
    },
    protocol::Disconnect,
};
use uuid::Uuid;
use wasm_bindgen::prelude::{JsError, JsValue, wasm_bindgen};

/// Marks a user id that is not UTF-8. The rest of the text has its bytes in hexadecimal.
const BYTES_MARK: char = '\u{FFFD}';

#[wasm_bindgen(typescript_custom_section)]
const TYPES: &str = r#"
/** What the database has to do, in this order and in one transaction. */
export type Change =
  | { kind: "putRecord"; name: string; value: Uint8Array }
  | { kind: "deleteRecord"; name: string }
  | { kind: "addMessage"; message: StoredRow }
  | { kind: "addHistory"; position: number; message: StoredRow }
  | { kind: "refuse"; key: string; reason: string }
  | { kind: "raiseState"; key: string; state: number }
  | { kind: "loadSent"; requestId: Uint8Array; key: string }
  | { kind: "loadHistory"; device: number; skip: number };

/** A message as the database stores it. */
export interface StoredRow {
  /** The id and the sender. */
  key: string;
  /** The other user of the conversation. */
  conversation: string;
  state: number;
  content: Uint8Array;
}

/** Why a connection has ended. */
export interface ConnectionEnd {
  reason: string;
  isReplaced: boolean;
  isFatal: boolean;
  isTokenRefused: boolean;
  retryAfterMs: number;
}
"#;

pub(crate) fn new_object(fields: &[(&str, JsValue)]) -> JsValue {
    let object = Object::new();
    for (name, value) in fields {
        // Setting a field of a new object cannot fail.
        let _ = Reflect::set(&object, &JsValue::from_str(name), value);
    }
    object.into()
}

/// Converts a user id to text, even if it is not UTF-8. Different ids give different texts.
pub(crate) fn user_to_text(user: &[u8]) -> String {
    match str::from_utf8(user) {
        Ok(text) if !text.starts_with(BYTES_MARK) => text.to_owned(),
        _ => {
            let digits = user.iter().map(|byte| format!("{byte:02x}"));
            std::iter::once(BYTES_MARK.to_string()).chain(digits).collect()
        }
    }
}

/// The opposite of [`user_to_text`].
pub(crate) fn user_from_text(text: &str) -> Vec<u8> {
    let from_digits = |digits: &str| -> Option<Vec<u8>> {
        let pairs = (0..digits.len()).step_by(2);
        pairs.map(|at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok()).collect()
    };
    let bytes = text.strip_prefix(BYTES_MARK).and_then(from_digits);
    bytes.unwrap_or_else(|| text.as_bytes().to_vec())
}

pub(crate) fn id_to_text(id: [u8; 16]) -> String {
    Uuid::from_bytes(id).to_string()
}

pub(crate) fn id_from_text(text: &str) -> Result<[u8; 16], JsError> {
    let id = Uuid::parse_str(text);
    id.map(Uuid::into_bytes).map_err(|_| JsError::new(&format!("not a message id: {text}")))
}

fn key_to_text(key: &MessageKey) -> String {
    format!("{}/{}", id_to_text(key.message_id), user_to_text(&key.from_user))
}

fn message_to_row(message: &LocalMessage) -> JsValue {
    new_object(&[
        ("key", key_to_text(&message.key).into()),
        ("conversation", user_to_text(&message.conversation).into()),
        ("state", (message.state as u8).into()),
        ("content", Uint8Array::from(&message.encode()[..]).into()),
    ])
}

pub(crate) fn change_to_js(change: &Change) -> JsValue {
    match change {
        Change::PutRecord(record) => new_object(&[
            ("kind", "putRecord".into()),
            ("name", record.name.as_str().into()),
            ("value", Uint8Array::from(&record.value[..]).into()),
        ]),
        Change::DeleteRecord { name } => {
            new_object(&[("kind", "deleteRecord".into()), ("name", name.as_str().into())])
        }
        Change::AddMessage(message) => {
            new_object(&[("kind", "addMessage".into()), ("message", message_to_row(message))])
        }
        Change::AddHistory { position, message } => new_object(&[
            ("kind", "addHistory".into()),
            ("position", (*position as f64).into()),
            ("message", message_to_row(message)),
        ]),
        Change::Refuse { message, reason } => new_object(&[
            ("kind", "refuse".into()),
            ("key", key_to_text(message).into()),
            ("reason", reason.as_str().into()),
        ]),
        Change::RaiseState { message, state } => new_object(&[
            ("kind", "raiseState".into()),
            ("key", key_to_text(message).into()),
            ("state", (*state as u8).into()),
        ]),
    }
}

/// Converts `LoadSent` or `LoadHistory` to a database request. Returns `None` for other actions.
pub(crate) fn to_load_request(action: &Action, own_user: &[u8]) -> Option<JsValue> {
    match action {
        Action::LoadSent { request_id, message_id } => {
            let key = MessageKey { from_user: own_user.to_vec(), message_id: *message_id };
            Some(new_object(&[
                ("kind", "loadSent".into()),
                ("requestId", Uint8Array::from(&request_id[..]).into()),
                ("key", key_to_text(&key).into()),
            ]))
        }
        Action::LoadHistory { for_device, messages_sent } => Some(new_object(&[
            ("kind", "loadHistory".into()),
            ("device", (*for_device).into()),
            ("skip", (*messages_sent as f64).into()),
        ])),
        _ => None,
    }
}

/// The public name of a state.
fn state_name(state: MessageState) -> &'static str {
    match state {
        MessageState::Waiting => "waiting",
        MessageState::Sent => "sent",
        MessageState::Delivered => "delivered",
        MessageState::Read => "read",
        MessageState::Refused => "failed",
        MessageState::Missing | MessageState::Unsupported => "unreadable",
        MessageState::Unread => "unread",
        MessageState::Shown | MessageState::ReadReported => "shown",
    }
}

fn message_to_js(message: &LocalMessage) -> JsValue {
    let (name, body): (_, JsValue) = match &message.body {
        MessageBody::Text(text) => ("text", text.as_str().into()),
        MessageBody::Data(data) | MessageBody::Unreadable(data) => {
            ("data", Uint8Array::from(&data[..]).into())
        }
    };
    let refusal = message.refusal.as_deref().map_or(JsValue::UNDEFINED, JsValue::from_str);
    new_object(&[
        ("id", id_to_text(message.key.message_id).into()),
        ("from", user_to_text(&message.key.from_user).into()),
        ("fromDevice", message.from_device.into()),
        ("conversation", user_to_text(&message.conversation).into()),
        ("writtenAt", (message.written_at_ms as f64).into()),
        ("encrypted", message.is_encrypted.into()),
        ("state", state_name(message.state).into()),
        ("refusal", refusal),
        (name, body),
    ])
}

/// Decodes a message of the database for the application. `undefined` if it is damaged.
#[wasm_bindgen(js_name = decodeMessage, unchecked_return_type = "any")]
#[must_use]
pub fn decode_message(content: &[u8], state: u8) -> JsValue {
    let state = MessageState::from_number(state);
    let decoded = state.and_then(|state| LocalMessage::decode(content, state));
    decoded.map_or(JsValue::UNDEFINED, |decoded| message_to_js(&decoded))
}

/// Adds the reason for a refusal to an encoded message. Returns `undefined` if the message is
/// damaged.
#[wasm_bindgen(js_name = withRefusal)]
#[must_use]
pub fn with_refusal(content: &[u8], reason: String) -> Option<Vec<u8>> {
    let message = LocalMessage::decode(content, MessageState::Refused)?;
    Some(LocalMessage { refusal: Some(reason), ..message }.encode())
}

pub(crate) fn event_to_js(event: &MessengerEvent) -> Option<JsValue> {
    let user_field = |user: &[u8]| ("user", JsValue::from(user_to_text(user)));
    let device_array = |devices: &[u16]| {
        let devices: Array = devices.iter().map(|device| JsValue::from(*device)).collect();
        ("devices", JsValue::from(devices))
    };
    let (kind, fields) = match event {
        MessengerEvent::State { message_id, state, .. } => {
            let id = ("id", id_to_text(*message_id).into());
            ("state", vec![id, ("state", state_name(*state).into())])
        }
        MessengerEvent::NotSent { message_id, reason, .. } => {
            let id = ("id", id_to_text(*message_id).into());
            ("notSent", vec![id, ("reason", reason.as_str().into())])
        }
        MessengerEvent::WaitingForKeys { user } => ("waitingForKeys", vec![user_field(user)]),
        MessengerEvent::DevicesAdded { user, devices } => {
            ("devicesAdded", vec![user_field(user), device_array(devices)])
        }
        MessengerEvent::DevicesRemoved { user, devices } => {
            ("devicesRemoved", vec![user_field(user), device_array(devices)])
        }
        MessengerEvent::KeyChanged { user } => ("keyChanged", vec![user_field(user)]),
        MessengerEvent::InvalidKeys { user, reason } => {
            ("invalidKeys", vec![user_field(user), ("reason", reason.as_str().into())])
        }
        MessengerEvent::Unreadable { from_user, reason } => {
            ("unreadable", vec![user_field(from_user), ("reason", reason.as_str().into())])
        }
        MessengerEvent::Forged { from_user } => ("forged", vec![user_field(from_user)]),
        MessengerEvent::UpdateNeeded { from_user } => ("updateNeeded", vec![user_field(from_user)]),
        MessengerEvent::NotLinked { code, .. } => {
            ("notLinked", vec![("code", code.as_str().into())])
        }
        MessengerEvent::Typing { user, is_typing } => {
            ("typing", vec![user_field(user), ("typing", (*is_typing).into())])
        }
        MessengerEvent::Presence { user, is_present } => {
            ("presence", vec![user_field(user), ("present", (*is_present).into())])
        }
        MessengerEvent::ReadOnOtherDevice { conversation, message_ids } => {
            let ids: Array = message_ids.iter().map(|id| JsValue::from(id_to_text(*id))).collect();
            ("shown", vec![user_field(conversation), ("ids", ids.into())])
        }
        MessengerEvent::Linked => ("linked", Vec::new()),
        MessengerEvent::Removed => ("removed", Vec::new()),
        MessengerEvent::History { device, messages, total, .. } => {
            let messages = ("messages", (*messages as f64).into());
            let total = ("total", (*total as f64).into());
            ("history", vec![("device", (*device).into()), messages, total])
        }
        MessengerEvent::WrongClock { ahead_ms } => {
            ("wrongClock", vec![("aheadMs", (*ahead_ms as f64).into())])
        }
        // `MessengerEvent::Message`: `ts/device.ts` reports each message that it has added to the
        // database.
        _ => return None,
    };
    Some(new_object(&[&[("type", kind.into())], &fields[..]].concat()))
}

pub(crate) fn disconnect_to_js(end: &Disconnect) -> JsValue {
    use switchboard_api::device::v1::error::Code;
    let is_token_refused = matches!(end.code, Some(Code::Unauthenticated | Code::ExpiredToken));
    new_object(&[
        ("reason", end.reason.as_str().into()),
        ("isReplaced", end.is_replaced.into()),
        ("isFatal", end.is_fatal.into()),
        ("isTokenRefused", is_token_refused.into()),
        ("retryAfterMs", (end.retry_after.as_millis() as f64).into()),
    ])
}
