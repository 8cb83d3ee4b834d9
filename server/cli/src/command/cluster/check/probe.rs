//! Asks each node to measure its disk and its connections to the other nodes.

use std::time::Duration;

use serde::Serialize;
use switchboard_api::v1::{
    ProbeRequest, ProbeResponse, cluster_service_client::ClusterServiceClient, probe_response,
};
use switchboard_output::CommandError;
use switchboard_sdk::{Client, Credentials};
use tokio::time::timeout;

use crate::command::store_client::channel;

/// Timeout for probing one node: enough for 100 syncs of half a second each.
const PROBE_TIMEOUT: Duration = Duration::from_secs(60);

/// The measurements of one node.
#[derive(Debug, Default, Serialize)]
pub(super) struct ProbedNode {
    pub(super) node_id: u64,
    pub(super) address: String,
    /// Why the node was not measured; empty if it was.
    pub(super) fault: String,
    /// The time to write and sync 4 KiB.
    pub(super) sync_ms: Option<ProbeQuantiles>,
    pub(super) peers: Vec<ProbedPeer>,
}

/// The connection from one node to another.
#[derive(Debug, Default, Serialize)]
pub(super) struct ProbedPeer {
    pub(super) node_id: u64,
    /// `None` if there was no answer.
    pub(super) round_trip_ms: Option<ProbeQuantiles>,
    pub(super) clock_ahead_ms: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub(super) struct ProbeQuantiles {
    pub(super) p50: f64,
    pub(super) p99: f64,
    pub(super) max: f64,
}

impl ProbeQuantiles {
    /// Computes the quantiles of `samples_us`. Returns `None` if there are no samples.
    fn new(samples_us: &[u32]) -> Option<ProbeQuantiles> {
        let mut sorted = samples_us.to_vec();
        sorted.sort_unstable();
        let at = |share: f64| {
            let index =
                ((sorted.len() as f64 * share) as usize).min(sorted.len().saturating_sub(1));
            sorted.get(index).map(|us| f64::from(*us) / 1e3)
        };
        Some(ProbeQuantiles { p50: at(0.5)?, p99: at(0.99)?, max: at(1.0)? })
    }
}

/// Probes all nodes, one after the other: nodes that share a disk would disturb each other.
pub(super) async fn probe_nodes(client: &Client) -> Result<Vec<ProbedNode>, CommandError> {
    let nodes = client.list_nodes().await?;
    let mut probed = Vec::new();
    for info in nodes.into_iter().filter_map(|node| node.node) {
        let node_id = info.node_id;
        let address = info.address;
        probed.push(match probe(&address, client.credentials()).await {
            Ok(response) => ProbedNode::new(address, response),
            Err(fault) => ProbedNode { node_id, address, fault, ..ProbedNode::default() },
        });
    }
    Ok(probed)
}

async fn probe(address: &str, credentials: &Credentials) -> Result<ProbeResponse, String> {
    let probe = async {
        let channel =
            channel(address, credentials).await.map_err(|error| error.message().to_owned())?;
        let response = ClusterServiceClient::new(channel).probe(ProbeRequest::default()).await;
        response.map(tonic::Response::into_inner).map_err(|status| status.message().to_owned())
    };
    let response = timeout(PROBE_TIMEOUT, probe).await;
    response.unwrap_or_else(|_| Err(format!("no answer within {} s", PROBE_TIMEOUT.as_secs())))
}

impl ProbedNode {
    fn new(address: String, response: ProbeResponse) -> ProbedNode {
        let peer = |peer: probe_response::Peer| ProbedPeer {
            node_id: peer.node_id,
            round_trip_ms: ProbeQuantiles::new(&peer.round_trip_us),
            clock_ahead_ms: peer.clock_ahead_ms,
        };
        ProbedNode {
            node_id: response.node_id,
            address,
            fault: String::new(),
            sync_ms: ProbeQuantiles::new(&response.sync_us),
            peers: response.peers.into_iter().map(peer).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_in_milliseconds() {
        let quantiles = |p50, p99, max| Some(ProbeQuantiles { p50, p99, max });
        let us: Vec<u32> = (1..=100).rev().map(|ms| ms * 1_000).collect();
        assert_eq!(ProbeQuantiles::new(&us), quantiles(51.0, 100.0, 100.0));
        assert_eq!(ProbeQuantiles::new(&[7]), quantiles(0.007, 0.007, 0.007));
        assert_eq!(ProbeQuantiles::new(&[]), None);
    }
}
