//! Follows the lease of a gateway, and passes the events of its sessions on to its connections.

use std::{convert::Infallible, sync::Arc, time::Duration};

use futures::{StreamExt as _, stream};
use switchboard_api::v1::{GatewayEvent, WatchGatewayEventsRequest, gateway_event::Kind};
use switchboard_engine::{
    DirectoryError, Session,
    directory::{
        ConnectionEnd,
        backend::{ConnectionSignal, ConnectionTable, GatewayBackend as _, SessionChange},
    },
};
use switchboard_transport::{for_each_response, open_stream};
use switchboard_wire::{decode_session, encode_device};
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout_at},
};
use tonic::{Status, Streaming};

use super::{Incarnation, RemoteGateway};
use crate::{Lease, Registration, nodes::NodeClient, session_calls::ClaimId};

/// Sessions that a gateway of the directory looks up at a time, after a gap in its events.
const SESSION_CHECKS_IN_FLIGHT_MAX: usize = 1_024;
/// How often a gateway of the directory reads all mailboxes and sessions, while it gets no events.
const SESSION_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Closes the gateway when the task ends, also with its runtime.
struct GatewayCloser {
    table: Arc<ConnectionTable>,
    incarnation: watch::Sender<Option<Incarnation>>,
}

impl Drop for GatewayCloser {
    fn drop(&mut self) {
        self.incarnation.send_replace(None);
        self.table.close();
    }
}

/// The task ends when the gateway is closed and has deregistered, or when the client stops.
pub(super) fn start(
    gateway: RemoteGateway,
    registration: Registration,
    incarnation: watch::Sender<Option<Incarnation>>,
) {
    let closer = GatewayCloser { table: gateway.table.clone(), incarnation };
    let core = gateway.store.client.core().clone();
    let _entered = core.runtime.enter();
    core.options.tasks.tracked_by(&core.gateway_tasks).start_borrowing(
        "gateway_events",
        (gateway, Some(registration), closer),
        |(gateway, registration, closer)| Box::pin(run(gateway, registration, &closer.incarnation)),
    );
}

async fn run(
    gateway: &RemoteGateway,
    registration: &mut Option<Registration>,
    published: &watch::Sender<Option<Incarnation>>,
) {
    let Some(lease) = registration.as_ref().map(Registration::lease) else { return };
    tokio::select! {
        biased;
        () = gateway.store.client.core().stopped() => return,
        () = gateway.table.wait_until_closed() => {}
        () = follow_lease(gateway, lease, published) => return,
    }
    published.send_replace(None);
    if let Some(registration) = registration.take() {
        registration.deregister().await;
    }
}

async fn follow_lease(
    gateway: &RemoteGateway,
    mut lease: watch::Receiver<Lease>,
    published: &watch::Sender<Option<Incarnation>>,
) {
    loop {
        // If this task starts again after a panic, the gateway is already registered.
        let known = *published.borrow();
        let incarnation = match known {
            Some(incarnation) => incarnation,
            None => match lease.wait_for(Lease::is_held).await {
                Ok(held) => (held.gateway_id, held.incarnation),
                Err(_) => return,
            },
        };
        published.send_replace(Some(incarnation));
        let has_ended =
            |it: &Lease| !it.is_held() || (it.gateway_id, it.incarnation) != incarnation;
        tokio::select! {
            _ = lease.wait_for(has_ended) => {}
            () = keep_following_events(gateway, incarnation) => {}
        }
        // In this order, no claim of the old incarnation belongs to a connection that stays open.
        published.send_replace(None);
        gateway.table.end_all(ConnectionEnd::LeaseLost);
    }
}

/// Does not return.
async fn keep_following_events(gateway: &RemoteGateway, incarnation: Incarnation) {
    loop {
        let (node, events) = tokio::select! {
            opened = open_events(gateway, incarnation) => opened,
            never = poll_sessions(gateway) => match never {},
        };
        let status = follow_events(gateway, events).await;
        node.health.note_failure(&status);
        tracing::debug!(%status, "watch of gateway events ended");
        sleep(gateway.store.client.core().backoff().next()).await;
    }
}

/// Tries one node after the other.
async fn open_events(
    gateway: &RemoteGateway,
    (gateway_id, incarnation): Incarnation,
) -> (Arc<NodeClient>, Streaming<GatewayEvent>) {
    let core = gateway.store.client.core();
    let mut backoff = core.backoff();
    let mut failures = 0;
    loop {
        let node = core.routes().any_member(failures).clone();
        let request = WatchGatewayEventsRequest { gateway_id, incarnation, shards: Vec::new() };
        let mut service = node.gateway_events();
        match open_stream(core.attempt_timeout(), service.watch(request)).await {
            Ok(events) => return (node, events),
            Err(status) => {
                node.health.note_failure(&status);
                tracing::debug!(node = node.health.address(), %status, "no events");
            }
        }
        failures += 1;
        sleep(backoff.next()).await;
    }
}

/// Polls the available shards while no stream can be opened. A stream needs all shards, and a node
/// that has room for it.
async fn poll_sessions(gateway: &RemoteGateway) -> Infallible {
    sleep(SESSION_POLL_INTERVAL).await;
    let name = &**gateway.table.name();
    tracing::warn!(gateway = name, "no node gives this gateway its events, so messages are late");
    loop {
        let next_at = Instant::now() + SESSION_POLL_INTERVAL;
        let _ = timeout_at(next_at, close_gap(gateway)).await;
        sleep_until(next_at).await;
    }
}

/// The node has subscribed before it answers, and skips no event. So only earlier events are missing.
async fn follow_events(gateway: &RemoteGateway, events: Streaming<GatewayEvent>) -> Status {
    let catch_up = async {
        close_gap(gateway).await;
        std::future::pending().await
    };
    tokio::select! {
        biased;
        status = for_each_response(events, |event| pass_on(gateway, event)) => status,
        never = catch_up => never,
    }
}

async fn close_gap(gateway: &RemoteGateway) {
    let checks = stream::iter(gateway.table.note_gap());
    let check = |signal| check_session(gateway, signal);
    checks.for_each_concurrent(SESSION_CHECKS_IN_FLIGHT_MAX, check).await;
}

async fn check_session(gateway: &RemoteGateway, signal: Arc<ConnectionSignal>) {
    let Some(own) = signal.session() else { return };
    loop {
        match gateway.store.repeat(|| gateway.store.try_locate(&own.device.user)).await {
            Ok(current) => {
                signal.compare(current.iter().map(|it| (&it.session.device, it.session.epoch)));
                return release_late_claim(gateway, &signal);
            }
            Err(DirectoryError::Unavailable { .. }) => {}
            Err(error) => return tracing::debug!(%error, "session not checked"),
        }
    }
}

/// Before store format 10, a slow attempt of a claim can arrive after its repeat, and so replace its own
/// connection.
fn release_late_claim(gateway: &RemoteGateway, signal: &ConnectionSignal) {
    if signal.end_reason() == Some(ConnectionEnd::Replaced)
        && let Some(Session { device, gateway_id, incarnation, connection_id, .. }) =
            signal.session()
    {
        let calls = gateway.store.calls_for(&device.user);
        let claim =
            ClaimId { device: encode_device(device), gateway_id, incarnation, connection_id };
        gateway.store.spawn(async move { calls.release_unknown_session(&claim).await });
    }
}

fn pass_on(gateway: &RemoteGateway, event: GatewayEvent) {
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
        signal.note(session.epoch, change);
    }
    let needs_release = match change {
        // The caller of the revocation waits for the release, which confirms the end of the connection.
        SessionChange::Revoked => true,
        // A claim has arrived after its connection was given up.
        SessionChange::Message { .. } => signal.is_none(),
        SessionChange::Replaced | SessionChange::Released => false,
    };
    if change == SessionChange::Replaced
        && let Some(signal) = signal
    {
        release_late_claim(gateway, &signal);
    }
    if needs_release {
        drop(gateway.release(decode_session(session)));
    }
}
