//! Devices, sessions, messages and policies.

use bytes::Bytes;
use switchboard_api::v1::{self, DeviceRef, SessionInfo, message};
use switchboard_engine::{
    DeviceId, MessageKind, Session,
    internal::{AccessPolicy, StoredMessage},
};

/// A missing device or an invalid number becomes device 0, which the engine refuses.
#[must_use]
pub fn decode_device(device: Option<DeviceRef>) -> DeviceId {
    let DeviceRef { user, device } = device.unwrap_or_default();
    DeviceId { user, device: u16::try_from(device).unwrap_or(0) }
}

#[must_use]
pub fn encode_device(device: DeviceId) -> DeviceRef {
    DeviceRef { user: device.user, device: u32::from(device.device) }
}

#[must_use]
pub fn decode_session(session: SessionInfo) -> Session {
    let SessionInfo { device, gateway_id, incarnation, connection_id, epoch, connected_at_ms } =
        session;
    let device = decode_device(device);
    Session { device, gateway_id, incarnation, connection_id, epoch, connected_at_ms }
}

/// An unknown kind counts as content.
#[must_use]
pub fn decode_message_kind(kind: i32) -> MessageKind {
    match message::Kind::try_from(kind) {
        Ok(message::Kind::Receipt) => MessageKind::Receipt,
        Ok(message::Kind::Content | message::Kind::ContentWithDeadline) | Err(_) => {
            MessageKind::Content
        }
    }
}

/// The body is copied, so that a message does not keep its whole page in memory.
#[must_use]
pub fn decode_message(message: v1::Message) -> StoredMessage {
    let DeviceId { user, device } = decode_device(message.from);
    StoredMessage {
        message_id: message.message_id.first_chunk().copied().unwrap_or_default(),
        from: DeviceId::new(Bytes::copy_from_slice(&user), device),
        seq: message.seq,
        prev_seq: message.prev_seq,
        enqueued_at_ms: message.enqueued_at_ms,
        expires_at_ms: message.expires_at_ms,
        kind: decode_message_kind(message.kind),
        body: Bytes::copy_from_slice(&message.body),
    }
}

#[must_use]
pub fn encode_policy(policy: AccessPolicy) -> v1::AccessPolicy {
    match policy {
        AccessPolicy::Everybody => v1::AccessPolicy::Everybody,
        AccessPolicy::AllowedOnly => v1::AccessPolicy::AllowedOnly,
        _ => v1::AccessPolicy::ClusterDefault,
    }
}
