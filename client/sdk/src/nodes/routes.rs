//! Routes a user's requests to a node, using the shard map.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use switchboard_api::{
    shard_of,
    v1::{CellRoute, ShardMapResponse},
};
use switchboard_engine::internal::planted::PlantedBug;
use tokio::time::Instant;

use super::NodeClient;
use crate::{lane::Lane, observed_health::Reachability};

/// A client keeps asking the first node, whichever leads or fails.
const FIRST_NODE_ONLY: PlantedBug = PlantedBug("first-node-only");

/// A snapshot of the shard map, replaced as a whole when the map changes.
///
/// Every node forwards requests that belong to another node. So a wrong or unknown leader costs one
/// hop, but causes no error.
pub(crate) struct ShardRoutes {
    /// For each shard, the index of its leader in `nodes`. One entry while no shard map is known.
    leaders: Vec<usize>,
    /// The nodes of the shard map, then the seeds that are not among them. Never empty.
    nodes: Vec<Arc<NodeClient>>,
    /// The index of the first node that the map names as a leader, or 0 if it names none.
    first_leader: usize,
    other_cells: Vec<OtherCell>,
    /// For each shard, the index of its owner in `other_cells`. Empty in a single cluster.
    owners: Vec<Option<usize>>,
}

impl ShardRoutes {
    /// Creates the routes that are used until the first shard map arrives.
    pub(crate) fn without_shard_map(seeds: Vec<Arc<NodeClient>>) -> Self {
        Self {
            leaders: vec![0],
            nodes: seeds,
            first_leader: 0,
            other_cells: Vec::new(),
            owners: Vec::new(),
        }
    }

    /// Builds routes from a shard map. `node_at` returns the client for an address, creating the
    /// client if necessary. Seeds for which `is_skipped` is true are used only if there is no other node.
    pub(crate) fn new(
        map: &ShardMapResponse,
        seeds: &[Arc<NodeClient>],
        is_skipped: impl Fn(&str) -> bool,
        mut node_at: impl FnMut(&str) -> Option<Arc<NodeClient>>,
    ) -> Self {
        let mut nodes: Vec<Arc<NodeClient>> = Vec::new();
        let mut index_by_id: Vec<(u64, usize)> = Vec::new();
        for info in &map.nodes {
            // Clients cannot connect to 0.0.0.0. If a node advertises this address, clients reach
            // it through a seed address instead.
            let address = info.address.parse::<SocketAddr>();
            if address.is_ok_and(|address| address.ip().is_unspecified()) {
                continue;
            }
            if let Some(node) = node_at(&info.address) {
                index_by_id.push((info.node_id, nodes.len()));
                nodes.push(node);
            }
        }
        for seed in seeds.iter().filter(|seed| !is_skipped(seed.health.address())) {
            if !nodes.iter().any(|node| node.health.address() == seed.health.address()) {
                nodes.push(seed.clone());
            }
        }
        if nodes.is_empty() {
            nodes = seeds.to_vec();
        }
        let shards = map.shards.max(1);
        let mut leaders: Vec<usize> =
            (0..shards as usize).map(|shard| shard % nodes.len().max(1)).collect();
        for info in &map.placement {
            let leader = index_by_id.iter().find(|(id, _)| *id == info.leader_node_id);
            if let Some((_, index)) = leader
                && let Some(entry) = leaders.get_mut(info.shard as usize)
            {
                *entry = *index;
            }
        }
        let leads = |id: &u64| map.placement.iter().any(|info| info.leader_node_id == *id);
        let first_leader = index_by_id.iter().find(|(id, _)| leads(id)).map_or(0, |(_, at)| *at);
        Self { leaders, first_leader, ..Self::without_shard_map(nodes) }
    }

    /// Chooses another node than `source` for the shards whose leader the map does not name. The
    /// source of such a map may be the one that is cut off.
    pub(crate) fn avoid_for_unknown_leaders(
        &mut self,
        map: &ShardMapResponse,
        source: &NodeClient,
    ) {
        for info in map.placement.iter().filter(|info| info.leader_node_id == 0) {
            if let Some(index) = self.leaders.get_mut(info.shard as usize)
                && self.nodes[*index].health.address() == source.health.address()
            {
                *index = (*index + 1) % self.nodes.len();
            }
        }
    }

    pub(crate) fn add_cell(&mut self, cell: OtherCell) {
        self.owners.resize(self.leaders.len(), None);
        for shard in &cell.route.shards {
            if let Some(owner) = self.owners.get_mut(*shard as usize) {
                *owner = Some(self.other_cells.len());
            }
        }
        self.other_cells.push(cell);
    }

    pub(crate) fn nodes(&self) -> &[Arc<NodeClient>] {
        &self.nodes
    }

    pub(crate) fn has_other_cells(&self) -> bool {
        !self.other_cells.is_empty()
    }

    pub(crate) fn other_cell_of(&self, user: &[u8]) -> Option<&OtherCell> {
        self.owner(user).map(|index| &self.other_cells[index])
    }

    pub(crate) fn lane_of(&self, user: &[u8]) -> Lane {
        self.other_cell_of(user).map_or(Lane::HOME, |cell| cell.lane)
    }

    fn owner(&self, user: &[u8]) -> Option<usize> {
        if self.owners.is_empty() {
            return None;
        }
        self.owners[shard_of(user, self.owners.len() as u32) as usize]
    }

    /// Whether there is only one node, so that all requests go there.
    pub(crate) fn is_single(&self) -> bool {
        self.nodes.len() == 1
    }

    pub(crate) fn has_several_shards(&self) -> bool {
        self.leaders.len() > 1
    }

    /// Whether all requests go to one node, and in one lane.
    pub(crate) fn has_one_destination(&self) -> bool {
        self.is_single() && !self.has_other_cells()
    }

    /// Returns the leader of the user's shard, or another node if the leader is avoided. Each
    /// increment of `attempt` starts the search one node further on.
    pub(crate) fn for_user(&self, user: &[u8], attempt: usize) -> &Arc<NodeClient> {
        match self.other_cell_of(user) {
            Some(cell) => cell.node(attempt),
            None => self.first_available(self.leader(user), attempt),
        }
    }

    /// Like [`Self::for_user`]. `None` unless this cell has such a shard.
    pub(crate) fn for_own_shard(&self, shard: u32) -> Option<&Arc<NodeClient>> {
        let is_own = self.owners.get(shard as usize).is_none_or(Option::is_none);
        if !is_own {
            return None;
        }
        let leader = self.leaders.get(shard as usize)?;
        Some(self.first_available(*leader, 0))
    }

    /// Picks a node for a request that is not routed by user.
    pub(crate) fn any(&self, attempt: usize) -> &Arc<NodeClient> {
        self.first_available(0, attempt)
    }

    /// Like [`Self::any`], but begins with a node that leads a shard. A node that has lost its disk
    /// is still in the map and answers, but knows nothing of the cluster.
    pub(crate) fn any_member(&self, attempt: usize) -> &Arc<NodeClient> {
        self.first_available(self.first_leader, attempt)
    }

    /// Returns the other nodes in the lane of `node`. Avoided nodes come last.
    pub(crate) fn others(&self, node: &Arc<NodeClient>) -> Vec<&Arc<NodeClient>> {
        let nodes = self.nodes_of_lane(node.lane);
        let mut others: Vec<_> = nodes.iter().filter(|other| !Arc::ptr_eq(other, node)).collect();
        others.sort_by_cached_key(|other| other.health.reachability());
        others
    }

    /// True if a node of `lane` has dropped its calls since `time`, and another node can take them.
    pub(crate) fn has_failed_over(&self, lane: Lane, time: Instant) -> bool {
        let nodes = self.nodes_of_lane(lane);
        nodes.iter().any(|node| node.health.has_dropped_calls_since(time))
            && nodes.iter().any(|node| !node.health.is_avoided())
    }

    /// True if `node` is unreachable, and another node of its lane answers.
    pub(crate) fn has_substitute_for(&self, node: &NodeClient) -> bool {
        let nodes = self.nodes_of_lane(node.lane);
        node.health.is_unreachable() && nodes.iter().any(|other| !other.health.is_avoided())
    }

    fn nodes_of_lane(&self, lane: Lane) -> &[Arc<NodeClient>] {
        let cell = self.other_cells.iter().find(|cell| cell.lane == lane);
        cell.map_or(&self.nodes, |cell| &cell.nodes)
    }

    /// Returns a function that finds the node for a user. The health of each node is read only
    /// once, so that all items of a user go to the same node.
    pub(crate) fn by_user<'a>(&'a self, attempt: usize) -> impl Fn(&[u8]) -> &'a Arc<NodeClient> {
        let node_by_leader: Vec<_> =
            (0..self.nodes.len()).map(|leader| self.first_available(leader, attempt)).collect();
        let node_by_cell: Vec<_> = self.other_cells.iter().map(|cell| cell.node(attempt)).collect();
        move |user| match self.owner(user) {
            Some(cell) => node_by_cell[cell],
            None => node_by_leader[self.leader(user)],
        }
    }

    fn leader(&self, user: &[u8]) -> usize {
        let shard = shard_of(user, self.leaders.len() as u32) as usize;
        self.leaders.get(shard).copied().unwrap_or(0)
    }

    /// The search begins at position `first + attempt`.
    fn first_available(&self, first: usize, attempt: usize) -> &Arc<NodeClient> {
        let nodes = if FIRST_NODE_ONLY.is_planted() { &self.nodes[..1] } else { &self.nodes };
        &nodes[find_healthiest(nodes, first + attempt)]
    }
}

/// Returns the position of the first node that is not avoided, counted from `start`. If all are
/// avoided, a node that answers is better than an unreachable one.
fn find_healthiest(nodes: &[Arc<NodeClient>], start: usize) -> usize {
    let mut best_position = start % nodes.len();
    let mut best_reachability = Reachability::Unreachable;
    for offset in 0..nodes.len() {
        let position = (start + offset) % nodes.len();
        let reachability = nodes[position].health.reachability();
        if reachability == Reachability::Available {
            return position;
        }
        if reachability < best_reachability {
            best_position = position;
            best_reachability = reachability;
        }
    }
    best_position
}

/// The nodes through which a client reaches another cell.
pub(crate) struct OtherCell {
    pub(crate) route: Arc<CellRoute>,
    pub(crate) lane: Lane,
    /// The nodes of the client's own cluster, with connections for this lane alone. Never empty.
    pub(crate) nodes: Vec<Arc<NodeClient>>,
    /// The position of the node in use. Any node forwards, so the lane stays with one until it fails.
    pub(crate) current: Arc<AtomicUsize>,
}

impl OtherCell {
    fn node(&self, attempt: usize) -> &Arc<NodeClient> {
        let current = self.current.load(Ordering::Relaxed);
        let found = find_healthiest(&self.nodes, current);
        if found != current {
            // An attempt that has moved on from an avoided node needs no further step.
            self.current.store(found, Ordering::Relaxed);
            return &self.nodes[found];
        }
        &self.nodes[find_healthiest(&self.nodes, current + attempt)]
    }
}

#[cfg(test)]
pub(crate) mod test_routes {
    use switchboard_api::v1::{NodeInfo, ShardInfo};
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::{
        alarms::Alarms, cluster_guard::ClusterGuard, observed_health::ObservedHealth,
        options::ClientOptions,
    };

    pub(crate) fn node(address: &str) -> Arc<NodeClient> {
        let health = ObservedHealth::new(address.to_owned(), Arc::default());
        let stop = CancellationToken::new();
        let options = ClientOptions::default();
        let guard = ClusterGuard::new(&[address.to_owned()], &options, &Alarms::default());
        Arc::new(NodeClient::new(health, Lane::HOME, &options, &guard, &stop).unwrap())
    }

    /// Four shards on two nodes: node 7 leads the even shards, node 9 the odd ones.
    pub(crate) fn two_node_routes(seed: &Arc<NodeClient>) -> ShardRoutes {
        let info = |node_id, address: &str| NodeInfo { node_id, address: address.into() };
        let map = ShardMapResponse {
            placement_version: 1,
            shards: 4,
            nodes: vec![info(7, "127.0.0.1:7"), info(9, "127.0.0.1:9")],
            placement: (0..4)
                .map(|shard| ShardInfo {
                    shard,
                    leader_node_id: if shard % 2 == 0 { 7 } else { 9 },
                    replica_node_ids: vec![7, 9],
                })
                .collect(),
            ..ShardMapResponse::default()
        };
        ShardRoutes::new(&map, std::slice::from_ref(seed), |_| false, |address| Some(node(address)))
    }
}

#[cfg(test)]
mod tests {
    use switchboard_api::v1::NodeInfo;

    use super::{
        test_routes::{node, two_node_routes},
        *,
    };
    use crate::observed_health::broken_connection;

    #[tokio::test]
    async fn a_slow_node_is_preferred_to_an_unreachable_leader() {
        let routes = two_node_routes(&node("127.0.0.1:7"));
        let leader = routes.for_user(b"alice", 0);
        let other = routes.others(leader)[0];
        let failed_at = Instant::now();
        leader.health.note_failure(&broken_connection());
        assert!(routes.has_failed_over(Lane::HOME, failed_at));
        other.health.avoid();
        assert!(!routes.has_failed_over(Lane::HOME, failed_at));
        for attempt in 0..2 {
            assert!(Arc::ptr_eq(routes.for_user(b"alice", attempt), other));
        }
    }

    #[tokio::test]
    async fn a_stream_leaves_an_unreachable_node_only_for_one_that_answers() {
        let routes = two_node_routes(&node("127.0.0.1:7"));
        let source = routes.any(0);
        source.health.avoid();
        assert!(!routes.has_substitute_for(source), "a slow node keeps its stream");
        source.health.note_failure(&broken_connection());
        assert!(routes.has_substitute_for(source));
        routes.others(source)[0].health.avoid();
        assert!(!routes.has_substitute_for(source));
    }

    #[tokio::test]
    async fn a_leader_that_is_avoided_is_replaced_by_any_other() {
        let routes = two_node_routes(&node("127.0.0.1:1"));
        assert_eq!(routes.others(routes.any(0)).len(), 2);
        let user = b"alice";
        let leader = routes.for_user(user, 0).clone();
        leader.health.avoid();
        let other = routes.for_user(user, 0).clone();
        assert_ne!(other.health.address(), leader.health.address());
        for node in routes.others(&leader) {
            node.health.avoid();
        }
        assert!(
            Arc::ptr_eq(routes.for_user(user, 0), &leader),
            "if all nodes are avoided, the leader is used"
        );
    }

    #[tokio::test]
    async fn without_a_map_all_goes_to_a_seed() {
        let routes = ShardRoutes::without_shard_map(vec![node("127.0.0.1:1")]);
        assert!(routes.is_single());
        assert_eq!(routes.for_user(b"bob", 3).health.address(), "127.0.0.1:1");
    }

    #[tokio::test]
    async fn a_node_that_advertises_all_interfaces_is_reached_through_its_seed() {
        let info = NodeInfo { node_id: 1, address: "0.0.0.0:7400".to_owned() };
        let map = ShardMapResponse { shards: 1, nodes: vec![info], ..ShardMapResponse::default() };
        let seed = node("10.0.0.1:7400");
        let routes =
            ShardRoutes::new(&map, &[seed], |_| false, |address| panic!("connects to {address}"));
        assert!(routes.is_single());
        assert_eq!(routes.for_user(b"bob", 0).health.address(), "10.0.0.1:7400");
    }
}
