//! Creates a cluster: on [one node](single_node), or on [several nodes](cluster).
//!
//! Every step first checks whether it is done already. So if a crash or an unreachable node
//! interrupts a call, the call can be repeated on the same node. It then continues where it
//! stopped.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::FutureExt;
use openraft::errors::RaftError;
use switchboard_engine::Command;
use switchboard_engine::command::{Init, InitCluster, RaiseFormat, SetPlacement};
use tokio::time::Instant;

use crate::NodeId;
use crate::error::BootstrapError;
use crate::group::Group;
use crate::limits::SHARDS_MAX;
use crate::node::Node;

mod cluster;
mod single_node;

impl Node {
    /// Returns random bytes. They come from the node's `Files` implementation, so they are
    /// deterministic in a simulation.
    pub fn random_bytes(&self) -> Result<[u8; 16], BootstrapError> {
        let mut bytes = [0; 16];
        self.options().files.fill_random(&mut bytes).map_err(BootstrapError::Random)?;
        Ok(bytes)
    }

    /// Records the cluster's id and number of shards in the meta group, unless they are recorded
    /// already. A new cluster starts with data format `format`.
    async fn init_cluster(
        &self,
        shards: u32,
        format: u32,
        cluster_id: impl FnOnce() -> Result<[u8; 16], BootstrapError>,
    ) -> Result<(), BootstrapError> {
        match self.shard_count() {
            Some(found) if found != shards => {
                Err(BootstrapError::OtherShardCount { requested: shards, found })
            }
            Some(_) => Ok(()),
            None => {
                let command = InitCluster { cluster_id: cluster_id()?, shards, generation: 0 };
                let raise_format = Command::RaiseFormat(RaiseFormat { to: format });
                propose(self.meta(), vec![Command::InitCluster(command), raise_format]).await
            }
        }
    }

    /// Initializes the state of a shard, unless it is initialized already.
    async fn init_shard(&self, group: &Arc<Group>, generation: u8) -> Result<(), BootstrapError> {
        if group.shard().is_initialized() {
            return Ok(());
        }
        let rules = self.options().rules;
        let init = Init { generation, dedup_key: self.random_bytes()?, rules };
        propose(group, vec![Command::Init(init)]).await
    }

    /// Records a placement on `nodes` for each shard that has none.
    async fn record_placement(&self, shards: u32, nodes: &[NodeId]) -> Result<(), BootstrapError> {
        let meta = self.meta();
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
    let ready = group
        .raft()
        .wait(Some(timeout))
        .metrics(
            |metrics| {
                // Once an entry of the leader's own term is applied, all earlier entries are
                // applied too.
                let applied_term = metrics.last_applied.map(|at| at.leader_id.term);
                metrics.current_leader == Some(node_id)
                    && applied_term == Some(metrics.current_term)
            },
            "the only voter leads",
        )
        .boxed()
        .await;
    ready.map(drop).map_err(|error| not_ready_error(group, &error))
}

async fn propose(group: &Group, commands: Vec<Command>) -> Result<(), BootstrapError> {
    let replies = group.propose(commands).map_err(|error| not_ready_error(group, &error))?;
    replies.await.map(drop).map_err(|error| not_ready_error(group, &error))
}

fn not_ready_error(group: &Group, error: &dyn std::error::Error) -> BootstrapError {
    BootstrapError::NotReady { group: group.id(), reason: error.to_string() }
}
