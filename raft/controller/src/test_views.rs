//! Views for tests.

use std::time::Duration;

use switchboard_engine::internal::{ActiveMove, MoveStep, ReplicaMove};
use switchboard_raft::NodeId;

use crate::{
    limits::REPLACE_AFTER,
    view::{NodeFault, PlacementNode, PlacementShard, PlacementView},
};

pub(crate) const LOST_SECONDS: u64 = REPLACE_AFTER.as_secs();

/// Sound nodes with ids from 1, one for each of `zones`. All shards have the same replicas.
pub(crate) fn cluster(zones: &[&str], shards: u32, replicas: &[NodeId]) -> PlacementView {
    let node = |zone: &&str| PlacementNode { zone: (*zone).to_owned(), ..Default::default() };
    let shard = PlacementShard { replicas: replicas.to_vec(), ..Default::default() };
    PlacementView {
        nodes: (1..).zip(zones.iter().map(node)).collect(),
        shards: (0..shards).map(|number| (number, shard.clone())).collect(),
        ..Default::default()
    }
}

pub(crate) fn moved(shard: u32, from: NodeId, to: NodeId) -> ReplicaMove {
    ReplicaMove { shard, from, to }
}

impl PlacementView {
    pub(crate) fn node(&mut self, id: NodeId) -> &mut PlacementNode {
        self.nodes.get_mut(&id).unwrap()
    }

    pub(crate) fn shard(&mut self, shard: u32) -> &mut PlacementShard {
        self.shards.get_mut(&shard).unwrap()
    }

    /// The node has been almost full for longer than the controller waits.
    pub(crate) fn fill(&mut self, id: NodeId) {
        self.node(id).fault = Some(NodeFault::DiskFull);
        self.node(id).sheds_replica = true;
    }

    pub(crate) fn silence(&mut self, id: NodeId, seconds: u64) {
        self.silence_by(NodeFault::Silent, id, seconds);
    }

    pub(crate) fn silence_by(&mut self, fault: NodeFault, id: NodeId, seconds: u64) {
        let node = self.node(id);
        node.fault = Some(fault);
        node.silent_for = Duration::from_secs(seconds);
        node.faulty_for = node.silent_for;
        self.mark_lost_nodes(REPLACE_AFTER);
    }

    pub(crate) fn begin(&mut self, replica: ReplicaMove, step: MoveStep) -> &mut ActiveMove {
        self.shard(replica.shard).moving.insert(ActiveMove {
            id: 1,
            replica,
            step,
            aborting: false,
            begun_at_ms: 0,
            stepped_at_ms: 0,
            stalled: String::new(),
        })
    }
}
