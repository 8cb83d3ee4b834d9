//! Watches of the live gateway and chat processes.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use switchboard_api::v1::{GatewayInfo, WatchGatewaysRequest, register_request::Kind};
use switchboard_transport::open_stream;
use tokio::{sync::watch, time::sleep};
use tonic::Status;
use tracing::debug;

use crate::{core::ClientCore, nodes::NodeClient};

type GatewayList = Arc<Vec<GatewayInfo>>;

/// One stream for each kind of process, opened at the first watch and shared by all receivers.
pub(crate) struct GatewayWatches {
    core: Arc<ClientCore>,
    /// Locked while the first watch of a kind starts, so that only one stream is opened.
    watches: Mutex<Vec<(Kind, watch::Receiver<GatewayList>)>>,
}

impl GatewayWatches {
    pub(crate) fn new(core: Arc<ClientCore>) -> Self {
        Self { core, watches: Mutex::new(Vec::new()) }
    }

    pub(crate) fn watch(&self, kind: Kind) -> watch::Receiver<GatewayList> {
        let mut watches = self.watches.lock();
        if let Some((_, receiver)) = watches.iter().find(|(known, _)| *known == kind) {
            return receiver.clone();
        }
        let (sender, receiver) = watch::channel(GatewayList::default());
        let core = self.core.clone();
        tokio::spawn(async move {
            let stop = core.stop.clone();
            let _ = stop.run_until_cancelled(keep_watching(&core, kind, &sender)).await;
        });
        watches.push((kind, receiver.clone()));
        receiver
    }
}

async fn keep_watching(core: &ClientCore, kind: Kind, sender: &watch::Sender<GatewayList>) {
    let mut backoff = core.backoff();
    for attempt in 0.. {
        let node = core.routes().any(attempt).clone();
        match watch_node(core, &node, kind, sender).await {
            Ok(received) if received => backoff.reset(),
            Ok(_) => {}
            Err(status) => {
                debug!(node = node.health.address(), ?kind, %status, "gateway watch ended");
            }
        }
        sleep(backoff.next()).await;
    }
}

/// Watches until the stream ends. Returns whether a list was received. Between streams the last
/// list stays valid.
async fn watch_node(
    core: &ClientCore,
    node: &NodeClient,
    kind: Kind,
    sender: &watch::Sender<GatewayList>,
) -> Result<bool, Status> {
    let mut client = node.gateways();
    let opening = client.watch(WatchGatewaysRequest { kind: kind.into(), accepts_changes: true });
    let mut stream = open_stream(core.options.stall_timeout, opening).await?;
    let (mut received, mut live) = (false, BTreeMap::new());
    while let Some(response) = stream.message().await? {
        received = true;
        live.retain(|id, _| response.is_change && !response.ended_ids.contains(id));
        live.extend(response.gateways.into_iter().map(|it| (it.gateway_id, it)));
        sender.send_replace(Arc::new(live.values().cloned().collect()));
    }
    Ok(received)
}
