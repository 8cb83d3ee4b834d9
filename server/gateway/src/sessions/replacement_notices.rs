//! Tells other gateways that one of their devices has connected here, so that they close its old
//! connection soon. A lost notice does no harm: the old session is fenced.
//!
//! Each gateway has its own queue and task, so one that does not answer delays no other.

use std::collections::HashMap;

use switchboard_api::v1::{
    DeliverRequest, GatewayInfo, SessionInfo, deliver_request::Replaced, register_request::Kind,
};
use switchboard_process::tasks::BackgroundTasks;
use switchboard_sdk::{Client, internal::ClientInternals as _};
use tokio::sync::mpsc;
use tracing::debug;

use super::peer_gateway::{PeerGateway, gateway_of};
use crate::{limits::NOTICES_BATCH_MAX, metrics::GatewayMetrics};

/// Maximum number of queued notices about replaced sessions. Further notices are dropped, because
/// fencing works without them.
const NOTICES_QUEUED_MAX: usize = 8_192;

/// A session that was replaced. `is_successor_gone` is true if the newer connection has ended too.
struct ReplacementNotice {
    session: SessionInfo,
    is_successor_gone: bool,
}

/// Queues notices for the task that sends them.
pub(crate) struct ReplacementNotifier {
    queue: mpsc::Sender<ReplacementNotice>,
}

impl ReplacementNotifier {
    pub(crate) fn start(client: &Client, tasks: &BackgroundTasks) -> Self {
        let (queue, notices) = mpsc::channel(NOTICES_QUEUED_MAX);
        tasks.start_borrowing("notices", (client.clone(), notices), |(client, notices)| {
            Box::pin(route_notices(client, notices))
        });
        Self { queue }
    }

    /// Notifies the gateway of a replaced session. Drops the notice if the queue is full.
    pub(crate) fn notify(&self, session: SessionInfo, is_successor_gone: bool) {
        if self.queue.try_send(ReplacementNotice { session, is_successor_gone }).is_err() {
            GatewayMetrics::count_dropped("notice", 1);
        }
    }
}

/// Passes each notice to the queue of its gateway.
async fn route_notices(client: &Client, notices: &mut mpsc::Receiver<ReplacementNotice>) {
    let mut gateways = client.watch_gateways(Kind::Gateway);
    let mut peers: HashMap<String, mpsc::Sender<Replaced>> = HashMap::new();
    let mut batch = Vec::new();
    while notices.recv_many(&mut batch, NOTICES_BATCH_MAX).await > 0 {
        let has_changed = gateways.has_changed().unwrap_or(false);
        let gateways = gateways.borrow_and_update().clone();
        if has_changed {
            peers.retain(|address, _| gateways.iter().any(|it| it.address == *address));
        }
        for (address, replaced) in group_by_address(&gateways, std::mem::take(&mut batch)) {
            let queue = peers.entry(address).or_insert_with_key(|it| start_sender(client, it));
            for notice in replaced {
                if queue.try_send(notice).is_err() {
                    GatewayMetrics::count_dropped("notice", 1);
                }
            }
        }
    }
}

/// Sends notices to another gateway until the returned queue is dropped.
fn start_sender(client: &Client, address: &str) -> mpsc::Sender<Replaced> {
    let (queue, notices) = mpsc::channel(NOTICES_QUEUED_MAX);
    let peer = PeerGateway::new(address.to_owned(), client.credentials().clone());
    client.background_tasks().start_borrowing(
        "peer_notices",
        (peer, notices),
        |(peer, notices)| Box::pin(send_notices(peer, notices)),
    );
    queue
}

async fn send_notices(peer: &mut PeerGateway, notices: &mut mpsc::Receiver<Replaced>) {
    let mut batch = Vec::new();
    while notices.recv_many(&mut batch, NOTICES_BATCH_MAX).await > 0 {
        let replaced = std::mem::take(&mut batch);
        let request = DeliverRequest { id: 1, replaced, ..DeliverRequest::default() };
        if let Err(status) = peer.send(request).await {
            debug!(%status, "notice of replaced sessions failed");
        }
    }
}

/// Groups notices by the address of the gateway that holds the session. Drops the notices for ended
/// incarnations, because their connections are closed.
fn group_by_address(
    gateways: &[GatewayInfo],
    notices: Vec<ReplacementNotice>,
) -> HashMap<String, Vec<Replaced>> {
    let mut by_address: HashMap<String, Vec<Replaced>> = HashMap::new();
    for ReplacementNotice { session, is_successor_gone } in notices {
        if let Some(gateway) = gateway_of(gateways, &session) {
            by_address.entry(gateway.address.clone()).or_default().push(Replaced {
                device: session.device,
                connection_id: session.connection_id,
                epoch: session.epoch,
                gone: is_successor_gone,
            });
        }
    }
    by_address
}
