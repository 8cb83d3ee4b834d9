//! Restores a backup as a cluster of several nodes: checks the nodes, and chooses their replicas.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Read},
    net::SocketAddr,
    path::{Path, PathBuf},
};

use switchboard_api::v1;
use switchboard_controller::plan_first_placement;
use switchboard_engine::internal::{
    AddApiKey, ApiKeyInfo, MetaState, NodeInfo,
    fs::RealFiles,
    limits::{ADDRESS_BYTES_MAX, API_KEYS_MAX, NODES_MAX, ZONE_BYTES_MAX},
};
use switchboard_node::Membership;
use switchboard_raft::{
    BackupContents, ClusterLayout, NodeId, RestoreError, RestoredCluster, RestoredNode, check_empty,
};
use switchboard_service::is_host_port;

use crate::{
    cluster::api_keys::parse_new_key,
    zones::{SimilarZone, check_zone},
};

/// Why the nodes of a restore cannot be a cluster.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidPeers {
    #[error("{count} nodes are given, and a cluster has 1 to {NODES_MAX}")]
    Count { count: usize },
    #[error("node id {node_id} is too high: must be at most {}", u32::MAX)]
    Id { node_id: NodeId },
    #[error("two nodes have the id {node_id}")]
    SameId { node_id: NodeId },
    #[error("two nodes have the address {address}")]
    SameAddress { address: String },
    #[error(
        "invalid address `{address}`: must be the HOST:PORT at which other nodes reach the node"
    )]
    Address { address: String },
    #[error("node {node_id} has a zone, but is not among the peers")]
    ZoneWithoutNode { node_id: NodeId },
    #[error("node {node_id} has two zones")]
    TwoZones { node_id: NodeId },
    #[error("the zone of node {node_id} is longer than {ZONE_BYTES_MAX} bytes")]
    LongZone { node_id: NodeId },
    #[error(transparent)]
    SimilarZone(#[from] SimilarZone),
}

/// A restore whose nodes have been checked.
#[derive(Debug)]
pub struct ClusterRestore {
    addresses: BTreeMap<NodeId, String>,
    zones: BTreeMap<NodeId, String>,
    api_keys: Vec<v1::CreateApiKeyRequest>,
    out: PathBuf,
}

impl ClusterRestore {
    /// A node that `zones` leaves out keeps the zone that its id has in the backup. Each node gets the
    /// directory `node-ID` in `out`.
    pub fn new(
        peers: &[v1::NodeInfo],
        zones: &[(NodeId, String)],
        out: &Path,
    ) -> Result<Self, InvalidPeers> {
        let addresses = check_addresses(peers)?;
        let mut zones_by_node = BTreeMap::new();
        for (node_id, zone) in zones.iter().cloned() {
            if !addresses.contains_key(&node_id) {
                return Err(InvalidPeers::ZoneWithoutNode { node_id });
            }
            if zone.len() > ZONE_BYTES_MAX {
                return Err(InvalidPeers::LongZone { node_id });
            }
            if zones_by_node.insert(node_id, zone).is_some() {
                return Err(InvalidPeers::TwoZones { node_id });
            }
        }
        check_new_zones(&zones_by_node, Vec::new())?;
        Ok(Self { addresses, zones: zones_by_node, api_keys: Vec::new(), out: out.to_owned() })
    }

    /// Gives the restored cluster those of the `api_keys` that the backup lacks. Each must have its hash.
    #[must_use]
    pub fn with_api_keys(self, api_keys: Vec<v1::CreateApiKeyRequest>) -> Self {
        Self { api_keys, ..self }
    }

    /// Verifies the backup, and writes the directories. Blocks the calling thread.
    ///
    /// `open` returns a reader at the start of the backup. It is called for the verification, and once
    /// for each copy of the shards.
    pub fn run(
        &self,
        open: &mut dyn FnMut() -> io::Result<Box<dyn Read>>,
        generation: Option<u8>,
    ) -> Result<(RestoredCluster, BackupContents, ClusterLayout), RestoreError> {
        // The verification may take long.
        for node_id in self.addresses.keys() {
            check_empty(&self.data_dir(*node_id))?;
        }
        let mut input =
            open().map_err(|source| RestoreError::Directory { path: self.out.clone(), source })?;
        let contents = BackupContents::read(&mut input, |_| {})?;
        let meta = contents.meta.as_ref().ok_or(RestoreError::NotCluster)?;
        let layout =
            self.plan_layout(meta, &contents).map_err(|reason| RestoreError::Layout { reason })?;
        let restored =
            switchboard_raft::restore_cluster(open, &contents, &layout, generation, save_members)?;
        Ok((restored, contents, layout))
    }

    fn data_dir(&self, node_id: NodeId) -> PathBuf {
        self.out.join(format!("node-{node_id}"))
    }

    /// Fails with the reason why the backup does not take the zones or the keys.
    fn plan_layout(
        &self,
        meta: &MetaState,
        contents: &BackupContents,
    ) -> Result<ClusterLayout, String> {
        let mut nodes = Vec::new();
        for (&node_id, address) in &self.addresses {
            let given_zone = self.zones.get(&node_id).cloned();
            nodes.push(RestoredNode {
                node_id,
                address: address.clone(),
                zone: given_zone.unwrap_or_else(|| meta.placement().role(node_id).zone),
                data_dir: self.data_dir(node_id),
            });
        }
        let inheriting = nodes.iter().filter(|node| !self.zones.contains_key(&node.node_id));
        let inherited_zones = inheriting.map(|node| node.zone.clone()).collect();
        check_new_zones(&self.zones, inherited_zones).map_err(|error| error.to_string())?;
        let zones = nodes.iter().map(|node| (node.node_id, node.zone.clone())).collect();
        let own_shards = meta.shard_groups().filter(|(shard, _)| {
            meta.cells().is_none_or(|map| map.shards[*shard as usize].cell == map.own)
        });
        let groups = BTreeMap::from_iter(own_shards);
        let measure = |group| contents.sizes.get(group).map_or(0, |size| size.memory_bytes);
        let memory_bytes = groups.iter().map(|(shard, group)| (*shard, measure(group))).collect();
        let placement = plan_first_placement(&zones, &memory_bytes);
        let by_group = placement.replicas.into_iter().map(|(shard, nodes)| (groups[&shard], nodes));
        Ok(ClusterLayout {
            nodes,
            meta_voters: placement.meta_voters,
            replicas: by_group.collect(),
            added_api_keys: self.list_missing_keys(meta)?,
        })
    }

    /// Lists each key once. Fails with the reason why the backup cannot take the keys.
    fn list_missing_keys(&self, meta: &MetaState) -> Result<Vec<AddApiKey>, String> {
        let mut ids = BTreeSet::from_iter(meta.api_keys().map(ApiKeyInfo::id));
        let mut missing = Vec::new();
        for request in &self.api_keys {
            let key = parse_new_key(request).map_err(|status| status.message().to_owned())?;
            if ids.insert(ApiKeyInfo::id_of(&key.sha256)) {
                missing.push(key);
            }
        }
        let remedy = "restore with --peers, and create keys afterwards";
        if ids.len() > API_KEYS_MAX {
            return Err(format!("the cluster would have over {API_KEYS_MAX} API keys: {remedy}"));
        }
        Ok(missing)
    }
}

/// Checks the `new` zones against the `known` ones, and against each other.
fn check_new_zones(
    new: &BTreeMap<NodeId, String>,
    mut known: Vec<String>,
) -> Result<(), SimilarZone> {
    for zone in new.values() {
        check_zone(zone, &known)?;
        known.push(zone.clone());
    }
    Ok(())
}

fn check_addresses(peers: &[v1::NodeInfo]) -> Result<BTreeMap<NodeId, String>, InvalidPeers> {
    if !(1..=NODES_MAX).contains(&peers.len()) {
        return Err(InvalidPeers::Count { count: peers.len() });
    }
    let mut addresses = BTreeMap::new();
    let mut taken = BTreeSet::new();
    for v1::NodeInfo { node_id, address } in peers.iter().cloned() {
        if u32::try_from(node_id).is_err() {
            return Err(InvalidPeers::Id { node_id });
        }
        if !can_be_called(&address) {
            return Err(InvalidPeers::Address { address });
        }
        if !taken.insert(normalize_address(&address)) {
            return Err(InvalidPeers::SameAddress { address });
        }
        if addresses.insert(node_id, address).is_some() {
            return Err(InvalidPeers::SameId { node_id });
        }
    }
    Ok(addresses)
}

fn can_be_called(address: &str) -> bool {
    let is_wildcard = address.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_unspecified());
    is_host_port(address)
        && address.len() <= ADDRESS_BYTES_MAX
        && !is_wildcard
        && normalize_address(address).1 != 0
}

/// Returns the host in lower case, and the port as a number. An invalid port gives 0.
fn normalize_address(address: &str) -> (String, u16) {
    let (host, port) = address.rsplit_once(':').unwrap_or_default();
    (host.to_ascii_lowercase(), port.parse().unwrap_or(0))
}

/// A cluster of one node has no list of members.
fn save_members(dir: &Path, cluster_id: [u8; 16], members: &[NodeInfo]) -> io::Result<()> {
    if members.len() == 1 {
        return Ok(());
    }
    let membership = Membership { cluster_id, as_of: 0, members: members.to_vec() };
    membership.save(&RealFiles, dir).map_err(io::Error::other)
}
