//! The replicas of one node, and how they load it. `scale` explains the terms.

use switchboard_raft::NodeId;

use crate::{
    scale::LoadKind,
    view::{ResourceBytes, divide_by_limit},
};

/// A zone goes by the lowest id of its nodes, because numbers are faster to compare than names.
pub(crate) type ZoneId = NodeId;

/// A member with its replicas.
#[derive(Clone, Copy, Default)]
pub(crate) struct NodeLoad {
    pub(crate) id: NodeId,
    pub(crate) zone: ZoneId,
    pub(crate) keeps_replicas: bool,
    pub(crate) is_sound: bool,
    pub(crate) size: f64,
    pub(crate) capacity: ResourceBytes,
    pub(crate) replicas: usize,
    pub(crate) weight: ResourceBytes,
}

/// Orders nodes from the emptiest to the fullest. The first field that differs decides.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(crate) struct LoadRank {
    /// The same for all nodes that are far from their limits.
    pressure: f64,
    replica_load: f64,
    fullness: f64,
}

impl NodeLoad {
    /// The node after it has got a replica.
    pub(crate) fn with(&self, weight: ResourceBytes) -> Self {
        Self { replicas: self.replicas + 1, weight: self.weight.plus(weight), ..*self }
    }

    /// The node after a replica has left it.
    pub(crate) fn without(&self, weight: ResourceBytes) -> Self {
        let replicas = self.replicas.saturating_sub(1);
        Self { replicas, weight: self.weight.minus(weight), ..*self }
    }

    pub(crate) fn load(&self, kind: LoadKind) -> f64 {
        match kind {
            LoadKind::Replicas => self.replicas as f64 / self.size,
            LoadKind::ShareOf(it) => divide_by_limit(self.weight.get(it), self.capacity.get(it)),
        }
    }

    pub(crate) fn fullness(&self) -> f64 {
        self.weight.highest_share_of(self.capacity)
    }

    /// How heavy the node's replicas are on average, in a unit that all nodes share.
    pub(crate) fn density(&self) -> f64 {
        self.weight.divide(self.replicas).highest_share_of(self.capacity) * self.size
    }

    pub(crate) fn rank(&self, far_fullness: f64) -> LoadRank {
        let fullness = self.fullness();
        let replica_load = self.load(LoadKind::Replicas);
        LoadRank { pressure: fullness.max(far_fullness), replica_load, fullness }
    }
}
