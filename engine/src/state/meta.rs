//! The state of the meta group: the cluster, its nodes, its gateway and chat processes, and the
//! placement of replicas.

mod api_keys;
mod apply;
mod cells;
mod encode;
mod gateways;
mod moves;
mod nodes;
mod placement;
mod split;

use std::collections::BTreeMap;

use crate::{CellGateways, CellId, CellMap, FormatFeature, KeyRouting, command::ApiKeyId};

pub use api_keys::ApiKeyInfo;
pub(crate) use encode::{decode_meta, encode_meta};
pub use gateways::GatewayInfo;
pub use nodes::NodeInfo;
pub use placement::{ActiveMove, NodeRole, Placement};
pub use split::ShardSplit;

/// The format of a cluster before any command raises it. It is also assumed when an encoded state
/// has no format field, so the value must never change.
pub(crate) const FORMAT_FIRST: u32 = 1;

/// The identity and the size of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterInfo {
    /// A random id.
    pub cluster_id: [u8; 16],
    /// Number of shards, a power of two.
    pub shards: u32,
}

/// The state of the meta group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetaState {
    pub(crate) cluster: Option<ClusterInfo>,
    pub(crate) version: u64,
    pub(crate) nodes: BTreeMap<u64, NodeInfo>,
    pub(crate) gateways: BTreeMap<u32, GatewayInfo>,
    pub(crate) gateway_id_last: u32,
    pub(crate) format: u32,
    pub(crate) placement: Placement,
    pub(crate) api_keys: BTreeMap<ApiKeyId, ApiKeyInfo>,
    /// How often the number of shards has doubled.
    pub(crate) doublings: u8,
    pub(crate) has_default_shards: bool,
    pub(crate) key_routing: KeyRouting,
    pub(crate) split: Option<ShardSplit>,
    pub(crate) cells: Option<CellMap>,
    pub(crate) other_gateways: BTreeMap<CellId, CellGateways>,
}

impl Default for MetaState {
    fn default() -> Self {
        Self {
            cluster: None,
            version: 0,
            nodes: BTreeMap::new(),
            gateways: BTreeMap::new(),
            gateway_id_last: 0,
            format: FORMAT_FIRST,
            placement: Placement::default(),
            api_keys: BTreeMap::new(),
            doublings: 0,
            has_default_shards: false,
            key_routing: KeyRouting::WholeKey,
            split: None,
            cells: None,
            other_gateways: BTreeMap::new(),
        }
    }
}

impl MetaState {
    /// `None` before the cluster is created.
    pub fn cluster(&self) -> Option<ClusterInfo> {
        self.cluster
    }

    /// Number of shards; 0 before the cluster is created.
    pub fn shards(&self) -> u32 {
        self.cluster.map_or(0, |cluster| cluster.shards)
    }

    /// Position of the last command that changed this state; 0 if there was none.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The active format of the cluster. Every member can read it.
    pub fn format(&self) -> u32 {
        self.format
    }

    /// Whether [`Self::format`] has a feature.
    #[must_use]
    pub fn supports(&self, feature: FormatFeature) -> bool {
        feature.is_in(self.format())
    }

    /// The replicas of each shard, their moves, and the roles of the nodes.
    pub fn placement(&self) -> &Placement {
        &self.placement
    }

    /// All nodes, by id.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeInfo> {
        self.nodes.values()
    }

    /// All gateway and chat processes by id, including ended ones.
    pub fn gateways(&self) -> impl Iterator<Item = &GatewayInfo> {
        self.gateways.values()
    }

    /// The gateway or chat process with this id.
    pub fn gateway(&self, gateway_id: u32) -> Option<&GatewayInfo> {
        self.gateways.get(&gateway_id)
    }

    /// Resets the values that are not valid after a restore into another cluster. Gateway and chat
    /// processes keep their ids, but all their incarnations have ended. All nodes are removed.
    pub(crate) fn reset_after_restore(&mut self, cluster_id: [u8; 16], version: u64) {
        let Some(cluster) = &mut self.cluster else { return };
        cluster.cluster_id = cluster_id;
        self.version = version;
        self.nodes.clear();
        self.split = None;
        self.placement = Placement::default();
        self.reset_cell_after_restore();
        self.gateways.values_mut().for_each(|gateway| gateway.live = false);
    }
}

#[cfg(test)]
mod tests;
