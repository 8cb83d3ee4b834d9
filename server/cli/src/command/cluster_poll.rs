//! The requests for one view of a cluster. They are sent together, so that a slow answer does not delay
//! the others.

use std::time::Duration;

use switchboard_api::v1::register_request::Kind;
use switchboard_api::v1::{self, list_nodes_response};
use switchboard_output::CommandError;
use switchboard_sdk::{Client, Error};
use switchboard_store::view::{ClusterReports, ClusterView};
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

/// Timeout for listing the nodes. The node that receives the request waits about 3 s for the other
/// nodes.
pub(super) const NODES_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for the requests that the meta group answers. It is short, so that nodes are still shown
/// while the meta group has no leader.
const META_TIMEOUT: Duration = Duration::from_secs(1);
/// The same for a command that asks only once, and should miss no alarm.
const SINGLE_META_TIMEOUT: Duration = Duration::from_secs(3);

/// The response or error of each request for one sample.
#[derive(Debug, Clone)]
pub(super) struct PollResult {
    /// The time at which the responses arrived, measured from the first poll.
    pub(super) at: Duration,
    pub(super) cluster: Result<ClusterState, String>,
    pub(super) gateways: Result<Vec<v1::GatewayInfo>, String>,
    pub(super) moves: Result<Vec<v1::MoveInfo>, String>,
    /// `None` unless it was asked for, because it has secrets.
    pub(super) load: Option<Result<v1::LoadReport, String>>,
}

/// What nodes report, and where replicas are placed.
#[derive(Debug, Clone, Default)]
pub(super) struct ClusterState {
    pub(super) nodes: Vec<list_nodes_response::Node>,
    pub(super) placement: Vec<v1::ShardInfo>,
    pub(super) split: v1::SplitProgress,
}

impl ClusterState {
    /// Does not ask for the progress of a split, which needs the meta group.
    pub(super) async fn fetch(client: &Client) -> Result<Self, Error> {
        let (nodes, map) = tokio::try_join!(client.list_nodes(), client.shard_map())?;
        let split = v1::SplitProgress { shards: map.shards, ..Default::default() };
        Ok(Self { nodes, placement: map.placement, split })
    }

    /// `processes` is `None` if they are unknown.
    pub(super) fn into_view(
        self,
        processes: Option<Vec<v1::GatewayInfo>>,
        moves: Vec<v1::MoveInfo>,
    ) -> ClusterView {
        let Self { nodes, placement, split } = self;
        let are_processes_current = processes.is_some();
        let processes = processes.unwrap_or_default();
        ClusterView::new(&ClusterReports {
            nodes,
            placement,
            moves,
            split,
            processes,
            are_processes_current,
        })
    }
}

impl PollResult {
    /// Fails if the nodes could not be listed.
    pub(super) fn to_view(&self) -> Result<ClusterView, String> {
        let moves = self.moves.clone().unwrap_or_default();
        Ok(self.cluster.clone()?.into_view(self.gateways.clone().ok(), moves))
    }
}

pub(super) async fn poll_once(client: &Client) -> PollResult {
    poll(client, Instant::now(), SINGLE_META_TIMEOUT).await
}

async fn poll(client: &Client, first_poll: Instant, meta_timeout: Duration) -> PollResult {
    let gateways = with_timeout(meta_timeout, async {
        let mut processes = client.list_gateways(Kind::Gateway, false).await?;
        processes.extend(client.list_gateways(Kind::Chat, false).await?);
        Ok(processes)
    });
    let moves = with_timeout(meta_timeout, client.list_moves());
    let split = with_timeout(meta_timeout, client.split_progress());
    let (cluster, gateways, moves, split) =
        tokio::join!(ClusterState::fetch(client), gateways, moves, split);
    let mut cluster = cluster.map_err(|error| CommandError::from(error).message().to_owned());
    if let Ok(cluster) = &mut cluster
        && let Ok(split) = split
    {
        cluster.split = split;
    }
    PollResult { at: first_poll.elapsed(), cluster, gateways, moves, load: None }
}

pub(super) async fn poll_once_with_load(client: &Client) -> PollResult {
    add_load(client, poll_once(client)).await
}

async fn add_load(client: &Client, poll: impl Future<Output = PollResult>) -> PollResult {
    let (result, load) = tokio::join!(poll, with_timeout(NODES_TIMEOUT, client.read_load()));
    PollResult { load: Some(load), ..result }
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
        let result = add_load(&client, poll(&client, first_poll, META_TIMEOUT)).await;
        if results.send(result).await.is_err() {
            return;
        }
    }
}

async fn with_timeout<T>(
    limit: Duration,
    answer: impl Future<Output = Result<T, Error>>,
) -> Result<T, String> {
    match timeout(limit, answer).await {
        Ok(answer) => answer.map_err(|error| CommandError::from(error).message().to_owned()),
        Err(_) => Err(format!("no answer within {} s", limit.as_secs())),
    }
}
