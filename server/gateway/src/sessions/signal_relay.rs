//! Passes signals to the connected devices of their recipients. Nothing is stored or repeated.
//!
//! ```text
//! connections ─▶ queue ─▶ Locate, Check ─┬─▶ a connection of this gateway
//!                                        └─▶ a queue for each other gateway ─▶ its DeliveryService
//! ```
//! There is one task per destination gateway, so an unresponsive gateway does not delay the signals
//! for the others. Likewise, each cell has its own first queue and look-ups.
//!
//! Rejected alternatives:
//! - Messages with a short ttl. Each signal would cost a replicated write, an acknowledgement, a
//!   receipt, and a sync on both devices.
//! - Presence from the store's sessions. The servers would have to store contacts and their
//!   consent.
//! - Signals through chat processes. They would take one more hop, and share queues with messages.

use std::{collections::HashMap, sync::Arc, time::Duration};

use bytes::Bytes;
use switchboard_api::{
    device::v1::{SendSignal, Signal},
    v1::{
        DeliverRequest, DeviceRef, GatewayInfo, ItemStatus, Read, SessionInfo,
        check_access_request, deliver_request, register_request::Kind,
    },
};
use switchboard_sdk::{Client, Lease, PerLane, internal::ClientInternals as _};
use tokio::{
    sync::{mpsc, watch},
    time::timeout,
};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::peer_gateway::{PeerGateway, gateway_of};
use crate::{connection::ConnectionTable, limits::SIGNALS_BATCH_MAX, metrics::GatewayMetrics};

/// Maximum number of signals that wait for the look-up of their recipients, over all connections.
const SIGNALS_QUEUED_MAX: usize = 8_192;

/// Maximum number of signals queued for each other gateway.
const SIGNALS_PER_GATEWAY_MAX: usize = 2_048;

/// Timeout of the look-up of recipients.
const SIGNAL_LOCATE_TIMEOUT: Duration = Duration::from_secs(2);

/// A signal whose recipient has not been located yet.
struct QueuedSignal {
    from: DeviceRef,
    to_user: Bytes,
    body: Bytes,
}

/// Queues signals for the task that passes them on.
pub(crate) struct SignalRelay {
    client: Client,
    queues: PerLane<mpsc::Sender<QueuedSignal>>,
    metrics: Arc<GatewayMetrics>,
}

impl SignalRelay {
    pub(crate) fn start(
        client: &Client,
        lease: watch::Receiver<Lease>,
        connections: Arc<ConnectionTable>,
        metrics: Arc<GatewayMetrics>,
        stop: CancellationToken,
    ) -> Self {
        let locating = client.clone();
        let counting = metrics.clone();
        let queues = PerLane::new(move |_| {
            let (queue, signals) = mpsc::channel(SIGNALS_QUEUED_MAX);
            let router = SignalRouter {
                client: locating.clone(),
                lease: lease.clone(),
                connections: connections.clone(),
                metrics: counting.clone(),
                peers: HashMap::new(),
            };
            let tasks = locating.background_tasks().until(&stop);
            tasks.start_borrowing("signals", (router, signals), |(router, signals)| {
                Box::pin(router.run(signals))
            });
            queue
        });
        Self { client: client.clone(), queues, metrics }
    }

    /// Queues a signal of a device. Drops it if the queue is full.
    pub(crate) fn submit(&self, from: DeviceRef, signal: &SendSignal) {
        // A slice would keep the whole read buffer in memory while the signal waits.
        let to_user = Bytes::copy_from_slice(&signal.to_user);
        let body = Bytes::copy_from_slice(&signal.body);
        let queue = self.queues.get(self.client.lane_of(&to_user));
        if queue.try_send(QueuedSignal { from, to_user, body }).is_err() {
            self.metrics.signals_dropped.increment(1);
        }
    }
}

/// The task that locates recipients.
struct SignalRouter {
    client: Client,
    lease: watch::Receiver<Lease>,
    connections: Arc<ConnectionTable>,
    metrics: Arc<GatewayMetrics>,
    /// The queues for other gateways, by address. Dropping a queue ends its task.
    peers: HashMap<String, mpsc::Sender<deliver_request::Signal>>,
}

impl SignalRouter {
    async fn run(&mut self, signals: &mut mpsc::Receiver<QueuedSignal>) {
        let mut gateway_changes = self.client.watch_gateways(Kind::Gateway);
        let mut gateways = gateway_changes.borrow_and_update().clone();
        let mut batch = Vec::new();
        while signals.recv_many(&mut batch, SIGNALS_BATCH_MAX).await > 0 {
            if gateway_changes.has_changed().unwrap_or(false) {
                gateways = gateway_changes.borrow_and_update().clone();
                self.peers.retain(|address, _| gateways.iter().any(|it| it.address == *address));
            }
            self.route_batch(&batch, &gateways).await;
            batch.clear();
        }
    }

    async fn route_batch(&mut self, batch: &[QueuedSignal], gateways: &[GatewayInfo]) {
        let users: Vec<Bytes> = batch.iter().map(|signal| signal.to_user.clone()).collect();
        let located = timeout(SIGNAL_LOCATE_TIMEOUT, self.client.locate(users, Read::Local)).await;
        let Ok(Ok(located)) = located else {
            return self.metrics.signals_dropped.increment(batch.len() as u64);
        };
        let failed = located.results.iter().filter(|it| it.status() != ItemStatus::Ok).count();
        self.metrics.signals_dropped.increment(failed as u64);
        let located = batch.iter().zip(located.results);
        let located: Vec<_> = located.filter(|(_, it)| !it.sessions.is_empty()).collect();
        let check = |(signal, _): &(&QueuedSignal, _)| check_access_request::Item {
            user: signal.to_user.clone(),
            sender: signal.from.user.clone(),
        };
        let statuses = self.check_access(located.iter().map(check).collect()).await;
        for ((signal, result), status) in located.into_iter().zip(statuses) {
            let sessions = result.sessions.iter();
            match status {
                ItemStatus::Ok => sessions
                    .filter(|session| session.device.as_ref() != Some(&signal.from))
                    .for_each(|session| self.route(signal, session, gateways)),
                ItemStatus::NotAllowed => {}
                _ => self.metrics.signals_dropped.increment(1),
            }
        }
    }

    async fn check_access(&self, items: Vec<check_access_request::Item>) -> Vec<ItemStatus> {
        let count = items.len();
        if count == 0 {
            return Vec::new();
        }
        match timeout(SIGNAL_LOCATE_TIMEOUT, self.client.check_access(items)).await {
            Ok(Ok(results)) => results.iter().map(|result| result.status()).collect(),
            _ => vec![ItemStatus::Unavailable; count],
        }
    }

    fn route(&mut self, signal: &QueuedSignal, session: &SessionInfo, gateways: &[GatewayInfo]) {
        let signal = deliver_request::Signal {
            device: session.device.clone(),
            connection_id: session.connection_id,
            epoch: session.epoch,
            from: Some(signal.from.clone()),
            body: signal.body.clone(),
        };
        let lease = *self.lease.borrow();
        if (session.gateway_id, session.incarnation) == (lease.gateway_id, lease.incarnation) {
            return deliver_signal(&self.connections, &self.metrics, signal);
        }
        let Some(gateway) = gateway_of(gateways, session) else {
            return self.metrics.signals_dropped.increment(1);
        };
        let queue = self.peers.entry(gateway.address.clone()).or_insert_with(|| {
            let (queue, signals) = mpsc::channel(SIGNALS_PER_GATEWAY_MAX);
            let peer = PeerGateway::new(gateway.address.clone(), self.client.credentials().clone());
            let tasks = self.client.background_tasks();
            let state = (peer, signals, self.metrics.clone());
            tasks.start_borrowing("peer_signals", state, |(peer, signals, metrics)| {
                Box::pin(forward_signals(peer, signals, metrics))
            });
            queue
        });
        if queue.try_send(signal).is_err() {
            self.metrics.signals_dropped.increment(1);
        }
    }
}

/// Sends signals to another gateway until their queue is dropped.
async fn forward_signals(
    peer: &mut PeerGateway,
    queue: &mut mpsc::Receiver<deliver_request::Signal>,
    metrics: &GatewayMetrics,
) {
    let mut batch = Vec::new();
    while queue.recv_many(&mut batch, SIGNALS_BATCH_MAX).await > 0 {
        let count = batch.len();
        let signals = std::mem::take(&mut batch);
        let request = DeliverRequest { id: 1, signals, ..DeliverRequest::default() };
        if let Err(status) = peer.send(request).await {
            metrics.signals_dropped.increment(count as u64);
            debug!(count, %status, "signals for another gateway were dropped");
        }
    }
}

/// Hands a signal to its connection, if the session is current and the device wants signals.
pub(super) fn deliver_signal(
    connections: &ConnectionTable,
    metrics: &GatewayMetrics,
    signal: deliver_request::Signal,
) {
    let deliver_request::Signal { device, connection_id, epoch, from, body } = signal;
    let Some(connection) = connections.get(connection_id) else { return };
    let is_recipient = connection.epoch() == epoch
        && connection.accepts_signals()
        && device.is_some_and(|device| connection.is_for(&device));
    if is_recipient && !connection.queue_signal(Signal { from, body }) {
        metrics.signals_dropped.increment(1);
    }
}
