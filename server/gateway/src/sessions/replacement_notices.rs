//! Tells other gateways that one of their devices has connected here, so that they close its old
//! connection soon. A lost notice does no harm: the old session is fenced.
//!
//! Each gateway has its own queue and task, so one that does not answer delays no other.

use std::collections::HashMap;

use switchboard_api::v1::{
    DeliverRequest, GatewayInfo, SessionInfo, deliver_request::Replaced, register_request::Kind,
};
use switchboard_process::tasks::spawn;
use switchboard_sdk::Client;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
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
    pub(crate) fn start(client: &Client, stop: CancellationToken) -> Self {
        let (queue, mut notices) = mpsc::channel(NOTICES_QUEUED_MAX);
        let mut gateways = client.watch_gateways(Kind::Gateway);
        let credentials = client.credentials().clone();
        spawn(async move {
            let send_notices = async {
                let mut peers: HashMap<String, mpsc::Sender<Replaced>> = HashMap::new();
                let mut batch = Vec::new();
                while notices.recv_many(&mut batch, NOTICES_BATCH_MAX).await > 0 {
                    let has_changed = gateways.has_changed().unwrap_or(false);
                    let gateways = gateways.borrow_and_update().clone();
                    if has_changed {
                        peers.retain(|address, _| gateways.iter().any(|it| it.address == *address));
                    }
                    let by_address = group_by_address(&gateways, std::mem::take(&mut batch));
                    for (address, replaced) in by_address {
                        let queue = peers.entry(address).or_insert_with_key(|address| {
                            start_sender(PeerGateway::new(address.clone(), credentials.clone()))
                        });
                        for notice in replaced {
                            if queue.try_send(notice).is_err() {
                                GatewayMetrics::count_dropped("notice", 1);
                            }
                        }
                    }
                }
            };
            let _ = stop.run_until_cancelled(send_notices).await;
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

/// Sends notices to another gateway until the returned queue is dropped.
fn start_sender(mut peer: PeerGateway) -> mpsc::Sender<Replaced> {
    let (queue, mut notices) = mpsc::channel(NOTICES_QUEUED_MAX);
    spawn(async move {
        let mut batch = Vec::new();
        while notices.recv_many(&mut batch, NOTICES_BATCH_MAX).await > 0 {
            let replaced = std::mem::take(&mut batch);
            let request = DeliverRequest { id: 1, replaced, ..DeliverRequest::default() };
            if let Err(status) = peer.send(request).await {
                debug!(%status, "notice of replaced sessions failed");
            }
        }
    });
    queue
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
