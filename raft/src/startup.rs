//! Opens a node and starts its background tasks.
//!
//! A node opens the groups that have data on its disk. In a new data directory, this is only the
//! meta group, without members. The node then waits until the cluster is
//! [bootstrapped](crate::replicas::bootstrap), or until the leader of an existing cluster contacts
//! it.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::{FutureExt, StreamExt, TryFutureExt, TryStreamExt, stream};
use switchboard_engine::META_GROUP;
use switchboard_engine::log::Log;

use crate::NodeId;
use crate::background::checkpointer::{CheckpointPolicy, Checkpointer};
use crate::background::failure_watch::find_unreadable_format;
use crate::background::{clock_exchange, disk_space, failure_watch, heartbeats, ticker};
use crate::blocking;
use crate::cells;
use crate::error::NodeOpenError;
use crate::group::Group;
use crate::hand_over;
use crate::node::Node;
use crate::node::group_opener::GroupOpener;
use crate::node::options::NodeOptions;
use crate::openraft::snapshot::SnapshotDir;
use crate::propose::admission::DiskAdmission;
use crate::replicas::{disk_replacement, leadership, placement};
use crate::restore::is_restore_unfinished;
use crate::time::clocks::ClusterClocks;

impl Node {
    /// Opens the log and every group in it, and starts them.
    ///
    /// Log and checkpoints are read on threads that may block.
    pub async fn open(options: NodeOptions) -> Result<Self, NodeOpenError> {
        options.check()?;
        if is_restore_unfinished(&options.data_dir) {
            return Err(NodeOpenError::RestoreUnfinished);
        }
        let (log, snapshots) = open_files(&options).await?;
        let clocks = Arc::new(ClusterClocks::new(options.clock.clone()));
        let admission = Arc::new(DiskAdmission::default());
        let role_changes = tokio::sync::watch::Sender::default();
        let opener = GroupOpener { options, log, snapshots, admission, clocks, role_changes };
        let meta = opener.open_or_create(META_GROUP, true).await?;
        let formats = opener.options.formats;
        if let Some(active) = find_unreadable_format(&meta, formats) {
            // Stop before the node serves data that it cannot read.
            meta.shutdown().await;
            return Err(NodeOpenError::Format { active, formats });
        }
        // Loading is CPU-bound, so load one group per CPU at a time.
        let groups: BTreeMap<_, _> = stream::iter(opener.stored_groups())
            .map(|id| opener.open(id).map_ok(move |group| (id, group)))
            .buffer_unordered(blocking::parallelism())
            .try_collect()
            .await?;
        let node = Self::new(opener, meta, groups);
        for group in node.groups() {
            elect_if_only_voter(&group, node.node_id()).await;
        }
        clock_exchange::update_peers(&node.opener().clocks, node.node_id(), &node.groups()).await;
        node.start_tasks();
        Ok(node)
    }

    fn start_tasks(&self) {
        let GroupOpener { options, log, admission, clocks, .. } = self.opener();
        let policy = CheckpointPolicy {
            group_bytes: options.checkpoint_bytes,
            log_bytes: options.log_bytes_max,
        };
        // With a strong handle in a task, the node would never be dropped.
        let node = self.downgrade();
        let groups = {
            let node = node.clone();
            move || node.upgrade().map_or_else(Vec::new, |node| node.groups())
        };
        let stop = self.stop_token();
        let checkpointer = Checkpointer::new(policy, groups.clone());
        self.set_tasks(vec![
            tokio::spawn(heartbeats::run(groups.clone(), stop.clone())),
            tokio::spawn(ticker::run(groups.clone(), stop.clone())),
            tokio::spawn(leadership::balance_leaders(
                options.node_id,
                groups.clone(),
                stop.clone(),
            )),
            tokio::spawn(disk_replacement::run(node.clone(), stop.clone())),
            tokio::spawn(hand_over::copy_shards(node.clone(), stop.clone())),
            tokio::spawn(hand_over::lead_steps(node.clone(), stop.clone())),
            tokio::spawn(cells::exchange::run(node.clone(), stop.clone())),
            tokio::spawn(placement::follow_placement(node, stop.clone())),
            tokio::spawn(checkpointer.run(stop.clone())),
            tokio::spawn(disk_space::run(log.clone(), admission.clone(), stop.clone())),
            tokio::spawn(clock_exchange::run(
                clocks.clone(),
                options.transport.clone(),
                options.node_id,
                groups.clone(),
                self.watch_roles(),
                stop.clone(),
            )),
            tokio::spawn(failure_watch::run(
                log.clone(),
                groups,
                options.formats,
                self.failure_sender().clone(),
                stop.clone(),
            )),
        ]);
    }
}

async fn open_files(options: &NodeOptions) -> Result<(Log, SnapshotDir), NodeOpenError> {
    let options = options.clone();
    blocking::run_or_panic(move || {
        let log = Log::open(options.files.clone(), &options.data_dir, options.log)?;
        if let Some(bytes) = log.stats().cut_at_open {
            tracing::warn!(
                bytes,
                "newest log segment was truncated outside of this program; the data after that \
                 point is lost"
            );
        }
        let snapshots = SnapshotDir::open(options.files, &options.data_dir)
            .map_err(NodeOpenError::Snapshots)?;
        Ok((log, snapshots))
    })
    .await
}

/// Elects this node at once if it is the only voter. No other node can lead, so there is no
/// election timeout to wait for.
async fn elect_if_only_voter(group: &Group, node_id: NodeId) {
    let elected = match group.voters().await {
        Ok(voters) if voters == [node_id] => group.raft().trigger().elect(false).boxed().await,
        other => other.map(drop),
    };
    if let Err(error) = elected {
        tracing::error!(group = group.id(), %error, "group cannot elect its only voter");
    }
}
