//! Requests for one sample. They are sent together, so that a slow answer does not delay the
//! others.

use std::time::Duration;

use switchboard_api::v1::register_request::Kind;
use switchboard_api::v1::{self, list_nodes_response};
use switchboard_output::CommandError;
use switchboard_sdk::{Client, Error};
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

/// Timeout for listing the nodes. The node that receives the request waits about 3 s for the other
/// nodes.
pub(super) const NODES_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for the requests that the meta group answers. It is short, so that nodes are still shown
/// while the meta group has no leader.
const META_TIMEOUT: Duration = Duration::from_secs(1);

/// The response or error of each request for one sample.
#[derive(Debug, Clone)]
pub(super) struct PollResult {
    /// The time at which the responses arrived, measured from the first poll.
    pub(super) at: Duration,
    pub(super) cluster: Result<ClusterState, String>,
    pub(super) gateways: Result<Vec<v1::GatewayInfo>, String>,
    pub(super) moves: Result<Vec<v1::MoveInfo>, String>,
}

/// What nodes report, and where replicas are placed.
#[derive(Debug, Clone, Default)]
pub(super) struct ClusterState {
    pub(super) nodes: Vec<list_nodes_response::Node>,
    pub(super) placement: Vec<v1::ShardInfo>,
}

pub(super) async fn poll(client: &Client, first_poll: Instant) -> PollResult {
    let cluster = async {
        let (nodes, map) = tokio::try_join!(client.list_nodes(), client.shard_map())
            .map_err(|error| CommandError::from(error).message().to_owned())?;
        Ok(ClusterState { nodes, placement: map.placement })
    };
    let gateways = with_meta_timeout(async {
        let mut processes = client.list_gateways(Kind::Gateway, false).await?;
        processes.extend(client.list_gateways(Kind::Chat, false).await?);
        Ok(processes)
    });
    let moves = with_meta_timeout(client.list_moves());
    let (cluster, gateways, moves) = tokio::join!(cluster, gateways, moves);
    PollResult { at: first_poll.elapsed(), cluster, gateways, moves }
}

/// Polls at an interval until the receiver is dropped.
pub(super) async fn poll_repeatedly(
    client: Client,
    every: Duration,
    results: mpsc::Sender<PollResult>,
) {
    let first_poll = Instant::now();
    let mut timer = interval(every);
    timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        timer.tick().await;
        if results.send(poll(&client, first_poll).await).await.is_err() {
            return;
        }
    }
}

async fn with_meta_timeout<T>(answer: impl Future<Output = Result<T, Error>>) -> Result<T, String> {
    match timeout(META_TIMEOUT, answer).await {
        Ok(answer) => answer.map_err(|error| CommandError::from(error).message().to_owned()),
        Err(_) => Err(format!("no answer within {} s", META_TIMEOUT.as_secs())),
    }
}
