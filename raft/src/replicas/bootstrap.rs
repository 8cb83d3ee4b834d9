//! Creates a cluster: on one node, or on several nodes.
//!
//! Every step first checks whether it is done already. So if a crash or an unreachable node
//! interrupts a call, the call can be repeated on the same node. It then continues where it
//! stopped.
//!
//! With several nodes, one node creates the cluster alone, and then adds the others.
//!
//! ```text
//!  alone:  meta group with one voter ─▶ InitCluster ─▶ SetNode for every node, with its disk
//!  then:   meta group: learners ─▶ voters
//!          shard groups, concurrently: one voter ─▶ learners ─▶ voters
//! ```
//! The meta group thus records every node's disk id before any other node may vote. The id later
//! reveals a node that returns with a different disk.

use std::{collections::BTreeSet, sync::Arc};

use futures::future::BoxFuture;
use openraft::{RaftMetrics, errors::RaftError};
use switchboard_engine::{
    GroupId,
    internal::{
        Command, FORMAT_OLDEST, Init, InitCluster, NodeInfo, RaiseFormat, SetNode, SetPlacement,
        group_of_shard, owner::STORE_GROUP,
    },
};
use tokio::time::{Instant, sleep, timeout_at};

use crate::{
    NodeId,
    error::{BootstrapError, ClusterBootstrapError, MembershipError},
    group::Group,
    limits::{BOOTSTRAP_WAIT_MAX, MEMBERSHIP_RETRY_PAUSE, ONLY_VOTER_WAIT_MAX, SHARDS_MAX},
    local_node::{GroupOpener, GroupTable, LocalNode},
    openraft::types::TypeConfig,
};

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
            // In the oldest format, no node serves clients. The founding ends by raising it.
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
