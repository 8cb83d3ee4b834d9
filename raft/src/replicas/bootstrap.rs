//! Creates a cluster: on one node, or on [several nodes](cluster).
//!
//! Every step first checks whether it is done already. So if a crash or an unreachable node
//! interrupts a call, the call can be repeated on the same node. It then continues where it
//! stopped.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::BoxFuture;
use openraft::RaftMetrics;
use openraft::errors::RaftError;
use switchboard_engine::command::{Init, InitCluster, RaiseFormat, SetNode, SetPlacement};
use switchboard_engine::owner::STORE_GROUP;
use switchboard_engine::{Command, GroupId};
use tokio::time::Instant;

use crate::NodeId;
use crate::error::BootstrapError;
use crate::group::Group;
use crate::limits::{ONLY_VOTER_WAIT_MAX, SHARDS_MAX};
use crate::local_node::{GroupOpener, GroupTable, LocalNode};
use crate::openraft::types::TypeConfig;

mod cluster;

/// Creates the groups of a new cluster, and their first entries.
pub(crate) struct Bootstrap {
    local: Arc<LocalNode>,
    groups: Arc<GroupTable>,
    opener: Arc<GroupOpener>,
}

impl Bootstrap {
    pub(crate) fn new(
        local: Arc<LocalNode>,
        groups: Arc<GroupTable>,
        opener: Arc<GroupOpener>,
    ) -> Self {
        Self { local, groups, opener }
    }

    /// Creates a cluster of this node alone, and waits until the node leads every group.
    pub(crate) fn create_single_node(
        &self,
        shards: u32,
    ) -> BoxFuture<'_, Result<(), BootstrapError>> {
        Box::pin(async move {
            check_shard_count(shards)?;
            let deadline = Instant::now() + ONLY_VOTER_WAIT_MAX;
            let meta = self.groups.meta();
            let node_id = self.local.id();
            make_only_voter(meta, node_id).await?;
            wait_until_leader(meta, node_id, deadline).await?;
            // The number of shards is recorded before the groups of the shards are created.
            self.init_cluster(shards, self.local.options().formats.newest, &|| self.random_bytes())
                .await?;
            self.record_own_node().await?;
            self.record_placement(shards, &[node_id]).await?;
            self.create_shards(shards, deadline).await?;
            self.groups.update_shard_table();
            Ok(self.local.end_import().await?)
        })
    }

    /// Records this node's address and disk in the meta group if they are new or have changed.
    async fn record_own_node(&self) -> Result<(), BootstrapError> {
        let own = self.local.info();
        if self.groups.known_nodes().contains(&own) {
            return Ok(());
        }
        let set = SetNode { node_id: own.node_id, address: own.address, disk_id: own.disk_id };
        propose(self.groups.meta(), vec![Command::SetNode(set)]).await
    }

    /// Creates all groups concurrently, so that they share the syncs of the log.
    async fn create_shards(&self, shards: u32, deadline: Instant) -> Result<(), BootstrapError> {
        if self.groups.read_meta(|meta| meta.cells().is_some()) {
            for group in self.groups.all().iter().filter(|it| it.shard().applied().is_some()) {
                // Fails if the group is dropped meanwhile.
                let _ = wait_until_leader(group, self.local.id(), deadline).await;
            }
            return Ok(());
        }
        let is_pending = |id| self.groups.read_meta(|meta| meta.is_pending_successor(id));
        let created =
            (1..=shards).filter(|id| !is_pending(*id)).map(|id| self.create_lone_shard(id));
        futures::future::try_join_all(created).await.map(drop)
    }

    /// Creates a shard whose only replica is on this node, unless it exists.
    fn create_lone_shard(&self, id: GroupId) -> BoxFuture<'_, Result<(), BootstrapError>> {
        Box::pin(async move {
            let group = self.opener.ensure(&self.groups, id).await?;
            make_only_voter(&group, self.local.id()).await?;
            self.init_lone_shard(&group, 0).await
        })
    }

    /// Initializes a shard whose only voter is this node, unless it is initialized already.
    pub(crate) async fn init_lone_shard(
        &self,
        group: &Arc<Group>,
        generation: u8,
    ) -> Result<(), BootstrapError> {
        wait_until_leader(group, self.local.id(), Instant::now() + ONLY_VOTER_WAIT_MAX).await?;
        self.init_shard(group, generation).await
    }

    pub(crate) fn random_bytes(&self) -> Result<[u8; 16], BootstrapError> {
        let mut bytes = [0; 16];
        self.local.options().files.fill_random(&mut bytes).map_err(BootstrapError::Random)?;
        Ok(bytes)
    }

    /// Records the cluster's id and number of shards in the meta group, unless they are recorded
    /// already. A new cluster starts with data format `format`.
    async fn init_cluster(
        &self,
        shards: u32,
        format: u32,
        cluster_id: &(dyn Fn() -> Result<[u8; 16], BootstrapError> + Sync),
    ) -> Result<(), BootstrapError> {
        let imported = self.local.import_id().and_then(|_| self.groups.get(STORE_GROUP));
        match self.groups.shard_count() {
            Some(found) if found != shards => {
                Err(BootstrapError::OtherShardCount { requested: shards, found })
            }
            Some(_) => Ok(()),
            None if imported.is_some() && shards != 1 => {
                Err(BootstrapError::OtherShardCount { requested: shards, found: 1 })
            }
            None => {
                // As after a restore, the meta group has the generation of the shards.
                let generation =
                    imported.map_or(0, |group| group.shard().last_position().generation());
                let command = InitCluster { cluster_id: cluster_id()?, shards, generation };
                let raise_format = Command::RaiseFormat(RaiseFormat { to: format });
                propose(self.groups.meta(), vec![Command::InitCluster(command), raise_format]).await
            }
        }
    }

    /// Initializes the state of a shard, unless it is initialized already.
    async fn init_shard(&self, group: &Arc<Group>, generation: u8) -> Result<(), BootstrapError> {
        if group.shard().is_initialized() {
            return Ok(());
        }
        let rules = self.local.options().rules;
        let init = Init { generation, dedup_key: self.random_bytes()?, rules };
        propose(group, vec![Command::Init(init)]).await
    }

    /// Records a placement on `nodes` for each shard that has none.
    async fn record_placement(&self, shards: u32, nodes: &[NodeId]) -> Result<(), BootstrapError> {
        let meta = self.groups.meta();
        let is_unplaced =
            |shard: &u32| meta.shard().meta(|meta| meta.placement().replicas(*shard).is_none());
        let place = |shard| Command::SetPlacement(SetPlacement { shard, replicas: nodes.to_vec() });
        let commands: Vec<Command> = (0..shards).filter(is_unplaced).map(place).collect();
        if commands.is_empty() { Ok(()) } else { propose(meta, commands).await }
    }
}

fn check_shard_count(shards: u32) -> Result<(), BootstrapError> {
    let is_valid = shards.is_power_of_two() && shards <= SHARDS_MAX;
    if is_valid { Ok(()) } else { Err(BootstrapError::ShardCount { shards }) }
}

/// Makes this node the only voter of a group without voters.
async fn make_only_voter(group: &Group, node_id: NodeId) -> Result<(), BootstrapError> {
    let voters = group.voters().await.map_err(|error| not_ready_error(group, &error))?;
    if voters == [node_id] {
        return Ok(());
    }
    if !voters.is_empty() {
        return Err(BootstrapError::OtherVoters { node_id, voters });
    }
    match group.initialize(BTreeSet::from([node_id])).await {
        Ok(()) => Ok(()),
        // The log has a vote or entries, but no membership, so this is the data of another cluster.
        // A first start that crashes leaves either a membership or an empty log.
        Err(RaftError::APIError(error)) => Err(not_ready_error(group, &error)),
        Err(RaftError::Fatal(error)) => Err(not_ready_error(group, &error)),
    }
}

/// Waits until this node leads the group and has applied everything that was committed before.
async fn wait_until_leader(
    group: &Group,
    node_id: NodeId,
    deadline: Instant,
) -> Result<(), BootstrapError> {
    let timeout = deadline.saturating_duration_since(Instant::now());
    // Once an entry of the leader's own term is applied, all earlier entries are applied too.
    let is_ready = |metrics: &RaftMetrics<TypeConfig>| {
        let applied_term = metrics.last_applied.map(|at| at.leader_id.term);
        metrics.current_leader == Some(node_id) && applied_term == Some(metrics.current_term)
    };
    let ready = group.raft().wait_until("the only voter leads", timeout, &is_ready).await;
    ready.map_err(|error| not_ready_error(group, &error))
}

async fn propose(group: &Group, commands: Vec<Command>) -> Result<(), BootstrapError> {
    let replies = group.propose(commands).map_err(|error| not_ready_error(group, &error))?;
    replies.await.map(drop).map_err(|error| not_ready_error(group, &error))
}

fn not_ready_error(group: &Group, error: &dyn std::error::Error) -> BootstrapError {
    BootstrapError::NotReady { group: group.id(), reason: error.to_string() }
}
