//! Raises a cluster whose format is no longer served, to the format of the release before.
//!
//! Unlike `cluster upgrade`, the rise does not wait for silent nodes: a cluster that has lost one must
//! serve again. The handshake keeps out each node that cannot read the format. Any node may ask for the
//! rise, which is one entry of the meta group. So a crash leaves it done or undone.
//!
//! The oldest format is also that of an unfinished founding, which its founder ends in the newest format.

use std::{sync::Arc, time::Duration};

use switchboard_engine::internal::{FORMAT_OLDEST, FORMAT_OLDEST_SERVED, META_GROUP};
use switchboard_node::Replicas;
use tokio::time::sleep;
use tonic::Status;

use crate::{
    bootstrap::UNFINISHED_INIT_FILE,
    cluster::{read_points::ReadPoints, upgrade::Upgrades},
    limits,
};

/// How long a founder has to raise the format, after all shards have their voters.
const FOUNDER_HEAD_START: Duration = Duration::from_secs(2);
/// The same, if this node has seen the founding. A founder of 0.8.0 never raises the format beside a
/// newer node.
const FOUNDER_WAIT_MAX: Duration = Duration::from_secs(30);

pub(crate) struct FormatRise {
    replicas: Arc<Replicas>,
    read_points: Arc<ReadPoints>,
    upgrades: Arc<Upgrades>,
    /// A node that has started empty meets the oldest format only in a founding.
    has_started_empty: bool,
}

impl FormatRise {
    /// Call it before the node takes the calls of its peers.
    pub(crate) fn new(
        replicas: &Arc<Replicas>,
        read_points: &Arc<ReadPoints>,
        upgrades: &Arc<Upgrades>,
    ) -> Arc<Self> {
        let has_entries = replicas.raft().log().group_state(META_GROUP).last.is_some();
        Arc::new(Self {
            replicas: replicas.clone(),
            read_points: read_points.clone(),
            upgrades: upgrades.clone(),
            has_started_empty: !has_entries && replicas.shard_count().is_none(),
        })
    }

    /// Returns when the cluster has a format that is served.
    pub(crate) async fn run(self: Arc<Self>) {
        if !self.replicas.raft().formats().reads(FORMAT_OLDEST_SERVED) {
            return;
        }
        while self.replicas.check_serving().is_err() {
            if let Err(status) = self.try_rise().await {
                tracing::debug!(reason = status.message(), "format not raised yet");
            }
            sleep(limits::READ_POINT_PAUSE).await;
        }
    }

    async fn try_rise(&self) -> Result<(), Status> {
        let has_oldest_format = || self.replicas.active_format() == FORMAT_OLDEST;
        if has_oldest_format() && self.has_started_empty {
            if !self.is_founded() {
                return Ok(());
            }
            sleep(FOUNDER_WAIT_MAX).await;
            if !has_oldest_format() {
                return Ok(());
            }
        }
        // After a restart, this node may not have applied the entry that has raised the format.
        self.read_points.catch_up_with_leader(self.replicas.meta()).await?;
        if has_oldest_format() {
            if !self.is_founded() {
                return Ok(());
            }
            if self.replicas.raft().known_nodes().len() > 1 {
                sleep(FOUNDER_HEAD_START).await;
            }
        }
        // A leader of the release before also accepts older nodes, which the rise would stop.
        if self.replicas.is_rising() && self.replicas.reaches_meta_majority() {
            self.upgrades.request_raise(FORMAT_OLDEST_SERVED).await?;
        }
        Ok(())
    }

    /// A founding gives each shard one voter, and then all others at once.
    fn is_founded(&self) -> bool {
        let node = self.replicas.raft();
        let all_nodes = Vec::from_iter(node.known_nodes().iter().map(|it| it.node_id));
        let has_voters = |shard: u32| {
            let placed =
                self.replicas.read_meta(|it| it.placement().replicas(shard).map(Vec::from));
            let placed = placed.as_ref().unwrap_or(&all_nodes);
            let replica = self.replicas.shard_replica(shard);
            let voters = replica.map_or(0, |it| it.status().voters.len());
            !placed.contains(&node.node_id()) || voters >= placed.len().min(2)
        };
        UNFINISHED_INIT_FILE.exists(node).is_ok_and(|exists| !exists)
            && !all_nodes.is_empty()
            && self.replicas.shard_count().is_some_and(|count| (0..count).all(has_voters))
    }
}
