//! A cluster of several nodes: one node creates it alone, and then adds the others.
//!
//! ```text
//!  alone:  meta group with one voter ─▶ InitCluster ─▶ SetNode for every node, with its disk
//!  then:   meta group: learners ─▶ voters
//!          shard groups, concurrently: one voter ─▶ learners ─▶ voters
//! ```
//! The meta group thus records every node's disk id before any other node may vote. The id later
//! reveals a node that returns with a different disk.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::BoxFuture;
use switchboard_engine::command::SetNode;
use switchboard_engine::{Command, FORMAT_OLDEST, NodeInfo, group_of_shard};
use tokio::time::{Instant, sleep, timeout_at};

use super::{Bootstrap, check_shard_count, make_only_voter, propose, wait_until_leader};
use crate::NodeId;
use crate::error::{BootstrapError, ClusterBootstrapError, MembershipError};
use crate::group::Group;
use crate::limits::{BOOTSTRAP_WAIT_MAX, MEMBERSHIP_RETRY_PAUSE};

impl Bootstrap {
    /// Creates the meta group on this node alone, and records all `nodes` in it.
    pub(crate) fn create_cluster<'a>(
        &'a self,
        cluster_id: [u8; 16],
        shards: u32,
        nodes: &'a [NodeInfo],
    ) -> BoxFuture<'a, Result<(), ClusterBootstrapError>> {
        Box::pin(async move {
            check_shard_count(shards)?;
            let deadline = Instant::now() + BOOTSTRAP_WAIT_MAX;
            self.become_only_voter(self.groups.meta(), deadline).await?;
            // The other nodes may run an older release, so the cluster starts with the oldest
            // format.
            self.init_cluster(shards, FORMAT_OLDEST, &|| Ok(cluster_id)).await?;
            let known = self.groups.known_nodes();
            for NodeInfo { node_id, address, disk_id } in
                nodes.iter().filter(|n| !known.contains(n))
            {
                let set =
                    SetNode { node_id: *node_id, address: address.clone(), disk_id: *disk_id };
                propose(self.groups.meta(), vec![Command::SetNode(set)]).await?;
            }
            // Use all nodes that the meta group knows, not only `nodes`: a shard without a recorded
            // placement has a replica on each of them.
            let node_ids: Vec<NodeId> =
                self.groups.known_nodes().iter().map(|node| node.node_id).collect();
            self.record_placement(shards, &node_ids).await?;
            let found = self.groups.read_meta(|meta| meta.cluster()).map(|found| found.cluster_id);
            if found == Some(cluster_id) { Ok(()) } else { Err(ClusterBootstrapError::NoCluster) }
        })
    }

    /// Gives the meta group and each shard their voters, and creates the missing shards.
    pub(crate) fn add_members(&self) -> BoxFuture<'_, Result<(), ClusterBootstrapError>> {
        Box::pin(async move {
            let deadline = Instant::now() + BOOTSTRAP_WAIT_MAX;
            let voters: BTreeSet<NodeId> =
                self.groups.known_nodes().iter().map(|node| node.node_id).collect();
            let shards = self.groups.shard_count().ok_or(ClusterBootstrapError::NoCluster)?;
            make_voters(self.groups.meta(), &voters, deadline).await?;
            if self
                .groups
                .read_meta(|meta| meta.original_shards() < shards || meta.cells().is_some())
            {
                // Only a complete cluster can have been split, or be a cell.
                return Ok(());
            }
            let created = (0..shards).filter_map(|shard| {
                let voters = self.settled_replicas(shard)?;
                Some(async move { self.create_shard(shard, &voters, deadline).await })
            });
            futures::future::try_join_all(created).await?;
            self.groups.update_shard_table();
            Ok(self.local.end_import().await.map_err(BootstrapError::Open)?)
        })
    }

    /// Gives further voters to a shard that this node leads alone. They must have empty replicas.
    pub(crate) async fn add_voters(
        &self,
        group: &Group,
        voters: &BTreeSet<NodeId>,
    ) -> Result<(), ClusterBootstrapError> {
        make_voters(group, voters, Instant::now() + BOOTSTRAP_WAIT_MAX).await
    }

    /// The nodes with a replica of a shard, if this node is one of them and no replica is being
    /// moved.
    fn settled_replicas(&self, shard: u32) -> Option<BTreeSet<NodeId>> {
        self.groups.read_meta(|meta| {
            let placement = meta.placement();
            let nodes: BTreeSet<NodeId> = placement.replicas(shard)?.iter().copied().collect();
            let is_settled = placement.move_of(shard).is_none();
            (is_settled && nodes.contains(&self.local.id())).then_some(nodes)
        })
    }

    async fn create_shard(
        &self,
        shard: u32,
        voters: &BTreeSet<NodeId>,
        deadline: Instant,
    ) -> Result<(), ClusterBootstrapError> {
        let opened = self.opener.ensure(&self.groups, group_of_shard(shard)).await;
        let group = opened.map_err(BootstrapError::Open)?;
        if !has_voters(&group, voters).await {
            self.become_only_voter(&group, deadline).await?;
            self.init_shard(&group, 0).await?;
        }
        make_voters(&group, voters, deadline).await
    }

    /// Makes this node the only voter of a group without voters, and waits until it leads. Does
    /// nothing if the group has other voters.
    async fn become_only_voter(
        &self,
        group: &Arc<Group>,
        deadline: Instant,
    ) -> Result<(), BootstrapError> {
        let voters = group.voters().await.unwrap_or_default();
        if !voters.is_empty() && voters != [self.local.id()] {
            return Ok(());
        }
        make_only_voter(group, self.local.id()).await?;
        wait_until_leader(group, self.local.id(), deadline).await
    }
}

async fn has_voters(group: &Group, voters: &BTreeSet<NodeId>) -> bool {
    let found = group.voters().await.unwrap_or_default();
    found.into_iter().collect::<BTreeSet<_>>() == *voters && !group.is_changing_voters().await
}

/// Makes `voters` the voters of a group.
///
/// They become learners first, so that no majority depends on a node that does not respond yet.
/// Temporary errors are retried: another change in progress, a new leader, or a replica that has
/// not caught up.
async fn make_voters(
    group: &Group,
    voters: &BTreeSet<NodeId>,
    deadline: Instant,
) -> Result<(), ClusterBootstrapError> {
    let change = async || {
        for node in voters {
            group.add_learner(*node).await?;
        }
        group.change_voters(voters).await
    };
    let changed = async {
        while !has_voters(group, voters).await {
            match change().await {
                Err(error @ (MembershipError::Refused { .. } | MembershipError::Stopped)) => {
                    return Err(ClusterBootstrapError::Membership { group: group.id(), error });
                }
                Err(_) => sleep(MEMBERSHIP_RETRY_PAUSE).await,
                Ok(()) => return Ok(()),
            }
        }
        Ok(())
    };
    let in_time = timeout_at(deadline, changed).await;
    in_time.unwrap_or(Err(ClusterBootstrapError::Timeout { group: group.id() }))
}
