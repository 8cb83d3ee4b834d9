//! A cluster of one node.

use switchboard_engine::command::SetNode;
use switchboard_engine::{Command, GroupId};
use tokio::time::Instant;

use super::{check_shard_count, make_only_voter, propose, wait_until_leader};
use crate::error::BootstrapError;
use crate::limits::ONLY_VOTER_WAIT_MAX;
use crate::node::Node;

impl Node {
    /// Creates a cluster that has `shards` shards and consists of this node alone.
    ///
    /// Waits until the node leads every group and has applied all entries in the log. If the
    /// cluster exists already, the call only waits.
    pub async fn bootstrap_single_node(&self, shards: u32) -> Result<(), BootstrapError> {
        check_shard_count(shards)?;
        let deadline = Instant::now() + ONLY_VOTER_WAIT_MAX;
        let (meta, node_id) = (self.meta(), self.node_id());
        make_only_voter(meta, node_id).await?;
        wait_until_leader(meta, node_id, deadline).await?;
        // The number of shards is recorded before the groups of the shards are created.
        self.init_cluster(shards, self.formats().newest, || self.random_bytes()).await?;
        self.record_own_node().await?;
        self.record_placement(shards, &[node_id]).await?;
        self.create_shards(shards, deadline).await?;
        self.update_shard_table();
        Ok(())
    }

    /// Records this node's address and disk in the meta group if they are new or have changed.
    async fn record_own_node(&self) -> Result<(), BootstrapError> {
        let own = self.node_info();
        if self.known_nodes().contains(&own) {
            return Ok(());
        }
        let set = SetNode { node_id: own.node_id, address: own.address, disk_id: own.disk_id };
        propose(self.meta(), vec![Command::SetNode(set)]).await
    }

    /// Creates all groups concurrently, so that they share the syncs of the log.
    async fn create_shards(&self, shards: u32, deadline: Instant) -> Result<(), BootstrapError> {
        if self.meta().shard().meta(|meta| meta.cells().is_some()) {
            for group in self.groups().iter().filter(|it| it.shard().applied().is_some()) {
                // Fails if the group is dropped meanwhile.
                let _ = wait_until_leader(group, self.node_id(), deadline).await;
            }
            return Ok(());
        }
        let is_pending = |id| self.meta().shard().meta(|meta| meta.is_pending_successor(id));
        let created =
            (1..=shards).filter(|id| !is_pending(*id)).map(|id| self.create_lone_shard(id, 0));
        futures::future::try_join_all(created).await.map(drop)
    }

    /// Creates a shard whose only replica is on this node, unless it exists.
    pub(crate) async fn create_lone_shard(
        &self,
        id: GroupId,
        generation: u8,
    ) -> Result<(), BootstrapError> {
        let group = self.ensure_group(id).await?;
        make_only_voter(&group, self.node_id()).await?;
        wait_until_leader(&group, self.node_id(), Instant::now() + ONLY_VOTER_WAIT_MAX).await?;
        self.init_shard(&group, generation).await
    }
}
