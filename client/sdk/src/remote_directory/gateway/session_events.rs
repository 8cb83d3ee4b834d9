//! Passes the events of a gateway's sessions on to its connections, and makes up for lost events.

use std::sync::Arc;

use futures::{StreamExt as _, stream};
use switchboard_api::v1::{GatewayEvent, gateway_event::Kind};
use switchboard_engine::{
    DirectoryError,
    internal::directory_backend::{ConnectionSignal, GatewayBackend as _, SessionChange},
};
use switchboard_wire::{decode_message, decode_session};

use super::RemoteGateway;

/// Sessions that a gateway of the directory looks up at a time, after a gap in a stream of events.
const SESSION_CHECKS_IN_FLIGHT_MAX: usize = 1_024;

/// Makes the connections of the users that the gap `concerns` fetch, and checks their sessions.
pub(super) async fn close_gap(gateway: &RemoteGateway, concerns: impl Fn(&[u8]) -> bool) {
    let checks = stream::iter(gateway.table.note_gap(concerns));
    let check = |signal| check_session(gateway, signal);
    checks.for_each_concurrent(SESSION_CHECKS_IN_FLIGHT_MAX, check).await;
}

async fn check_session(gateway: &RemoteGateway, signal: Arc<ConnectionSignal>) {
    let Some(own) = signal.session() else { return };
    loop {
        match gateway.store.repeat(|| gateway.store.try_locate(&own.device.user)).await {
            Ok(current) => {
                signal.compare(current.iter().map(|it| (&it.session.device, it.session.epoch)));
                return;
            }
            Err(DirectoryError::Unavailable { .. }) => {}
            Err(error) => return tracing::debug!(%error, "session not checked"),
        }
    }
}

pub(super) fn pass_on(gateway: &RemoteGateway, event: GatewayEvent) {
    let change = match event.kind() {
        Kind::Started => return,
        Kind::Message => SessionChange::Message { seq: event.seq },
        Kind::Replaced => SessionChange::Replaced,
        Kind::Revoked => SessionChange::Revoked,
        Kind::Released => SessionChange::Released,
    };
    let Some(session) = event.session else { return };
    let signal = gateway.table.get(session.connection_id);
    if let Some(signal) = &signal {
        match event.message {
            Some(message) => signal.push(&gateway.table, session.epoch, decode_message(message)),
            None => signal.note(session.epoch, change),
        }
    }
    let needs_release = match change {
        // The caller of the revocation waits for the release, which confirms the end of the connection.
        SessionChange::Revoked => true,
        // A claim has arrived after its connection was given up.
        SessionChange::Message { .. } => signal.is_none(),
        SessionChange::Replaced | SessionChange::Released => false,
    };
    if needs_release {
        drop(gateway.release(decode_session(session)));
    }
}
