//! Conversions between the protobuf types of the API and the types of the engine.

use bytes::Bytes;
use switchboard_api::v1::{
    self, DeviceRef, SessionInfo, claim_response, message, register_request,
};
use switchboard_engine::{
    MessageKind, Session,
    internal::{AccessStatus, GatewayKind, StoredMessage, TabRefusal},
};
use switchboard_wire::encode_device;

pub(crate) fn session_info(session: Session) -> SessionInfo {
    SessionInfo {
        device: Some(encode_device(session.device)),
        gateway_id: session.gateway_id,
        incarnation: session.incarnation,
        connection_id: session.connection_id,
        epoch: session.epoch,
        connected_at_ms: session.connected_at_ms,
    }
}

pub(crate) fn message(stored: StoredMessage, franking_tag: Bytes, is_muted: bool) -> v1::Message {
    let kind = match stored.kind {
        MessageKind::Content => message::Kind::Content,
        MessageKind::Receipt => message::Kind::Receipt,
    };
    v1::Message {
        message_id: Bytes::copy_from_slice(&stored.message_id),
        from: Some(encode_device(stored.from)),
        seq: stored.seq,
        enqueued_at_ms: stored.enqueued_at_ms,
        expires_at_ms: stored.expires_at_ms,
        kind: kind.into(),
        body: stored.body,
        prev_seq: stored.prev_seq,
        franking_tag,
        is_muted,
    }
}

pub(crate) fn tab_refusal(refusal: TabRefusal) -> claim_response::TabRefusal {
    match refusal {
        TabRefusal::NumberTaken => claim_response::TabRefusal::NumberTaken,
        TabRefusal::UserHasKeys => claim_response::TabRefusal::UserHasKeys,
        TabRefusal::TooManyDevices => claim_response::TabRefusal::TooManyDevices,
        TabRefusal::NotResumable => claim_response::TabRefusal::NotResumable,
    }
}

pub(crate) fn budgets(status: &AccessStatus) -> v1::charge_response::Result {
    v1::charge_response::Result {
        status: v1::ItemStatus::Ok.into(),
        debts_ns: status.debts_ns.into(),
        budget_factor: status.budget_factor,
    }
}

pub(crate) fn gateway_kind(kind: register_request::Kind) -> GatewayKind {
    match kind {
        register_request::Kind::Gateway => GatewayKind::Gateway,
        register_request::Kind::Chat => GatewayKind::Chat,
    }
}

/// The inverse of [`gateway_kind`].
pub(crate) fn process_kind(kind: GatewayKind) -> register_request::Kind {
    match kind {
        GatewayKind::Gateway => register_request::Kind::Gateway,
        GatewayKind::Chat => register_request::Kind::Chat,
    }
}

/// The user of a device; empty for a missing device, which validation refuses.
pub(crate) fn user_of(device: &Option<DeviceRef>) -> &[u8] {
    device.as_ref().map_or(&[], |device| &device.user)
}
