//! Converts between the fields of lines and the types of the engine.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use switchboard_engine::{
    ALL_DEVICES, DeviceId, MessageKind, Session,
    directory::{DeviceSession, DeviceStatus, MissedDeadline},
    internal::{
        DeadlineData, StoredMessage,
        directory_backend::{device_session, device_status, missed_deadline},
    },
};
use uuid::Uuid;

pub(super) fn field<T: DeserializeOwned>(line: &Value, name: &str) -> T {
    T::deserialize(&line[name]).unwrap_or_else(|error| panic!("`{name}` of {line}: {error}"))
}

pub(super) fn encode_name(user: &[u8]) -> Value {
    match str::from_utf8(user) {
        Ok(name) => name.into(),
        Err(_) => json!({"base64": BASE64_STANDARD.encode(user)}),
    }
}

pub(super) fn encode_number(device: u16) -> Value {
    if device == ALL_DEVICES { Value::Null } else { device.into() }
}

/// Reads a string, or the field `base64` of an object.
pub(super) fn read_bytes(value: &Value) -> Bytes {
    match value {
        Value::String(text) => text.clone().into(),
        object => BASE64_STANDARD.decode(field::<String>(object, "base64")).unwrap().into(),
    }
}

pub(super) fn read_message(line: &Value) -> StoredMessage {
    StoredMessage {
        seq: field::<String>(line, "seq").parse().unwrap(),
        message_id: Uuid::parse_str(&field::<String>(line, "id")).unwrap().into_bytes(),
        from: DeviceId::new(read_bytes(&line["from"]), field(line, "from_device")),
        enqueued_at_ms: field(line, "sent_at_ms"),
        expires_at_ms: field(line, "expires_at_ms"),
        prev_seq: 0,
        kind: MessageKind::Content,
        body: read_bytes(line.get("text").unwrap_or(line)),
    }
}

pub(super) fn read_notice(fields: &Value) -> MissedDeadline {
    let note = fields.get("note").cloned().unwrap_or(json!({"base64": fields["note_base64"]}));
    let data = DeadlineData {
        message_id: Uuid::parse_str(&field::<String>(fields, "id")).unwrap().into_bytes(),
        from: DeviceId::new(read_bytes(&fields["from"]), field(fields, "from_device")),
        note: read_bytes(&note),
    };
    let receipt = field::<String>(fields, "receipt").parse().unwrap();
    missed_deadline(read_bytes(&fields["user"]), data, field(fields, "expired_at_ms"), receipt)
}

pub(super) fn create_session(device: DeviceId, epoch: u64) -> Session {
    Session { device, epoch, gateway_id: 0, incarnation: 0, connection_id: 0, connected_at_ms: 0 }
}

pub(super) fn read_sessions(user: &Bytes, line: &Value) -> Vec<DeviceSession> {
    let read = |fields: &Value| {
        let mut session = create_session(DeviceId::new(user.clone(), field(fields, "device")), 0);
        session.connected_at_ms = field(fields, "connected_at_ms");
        device_session(session, field::<String>(fields, "gateway").into())
    };
    field::<Vec<Value>>(line, "sessions").iter().map(read).collect()
}

pub(super) fn read_status(user: &Bytes, fields: &Value) -> DeviceStatus {
    device_status(
        DeviceId::new(user.clone(), field(fields, "device")),
        field(fields, "is_connected"),
        fields["last_seen_ms"].as_u64().unwrap_or(0),
        field(fields, "waiting_messages"),
    )
}
