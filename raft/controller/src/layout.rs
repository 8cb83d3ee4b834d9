//! The placement as it will be after some moves, and which node can take a further replica.

use std::collections::{BTreeMap, BTreeSet};

use switchboard_engine::internal::ReplicaMove;
use switchboard_raft::NodeId;

use crate::{
    error::PlacementError,
    planted_bugs,
    scale::LoadScale,
    view::{NodeFault, PlacementShard, PlacementView, Resource, ResourceBytes, Shortage},
};

/// A new replica must leave one in this many bytes of each resource free.
const HEADROOM_DIVISOR: u64 = 20;

/// A zone goes by the lowest id of its nodes, because numbers are faster to compare than names.
pub(crate) type ZoneId = NodeId;

/// A member with its replicas.
#[derive(Clone, Copy, Default)]
pub(crate) struct NodeLoad {
    pub(crate) id: NodeId,
    pub(crate) zone: ZoneId,
    pub(crate) keeps_replicas: bool,
    pub(crate) is_sound: bool,
    pub(crate) replicas: usize,
    weight: f64,
    capacity: f64,
    counted_bytes: u64,
    /// Includes the replicas that are leaving, because others may arrive first.
    bytes: ResourceBytes,
}

impl NodeLoad {
    /// See [`LoadScale`].
    pub(crate) fn load(&self) -> f64 {
        self.weight / self.capacity
    }

    pub(crate) fn load_with(&self, further_weight: f64) -> f64 {
        (self.weight + further_weight) / self.capacity
    }
}

/// How the number of a shard's zones changes if one of its replicas goes to another node.
pub(crate) struct ZoneGain {
    staying: Vec<ZoneId>,
    /// The gain if the replica leaves, and adds no zone.
    without_new_zone: isize,
}

impl ZoneGain {
    pub(crate) fn with(&self, target: ZoneId) -> isize {
        self.without_new_zone + isize::from(!self.staying.contains(&target))
    }

    fn max(&self) -> isize {
        self.without_new_zone + 1
    }
}

#[derive(Clone)]
pub(crate) struct ReplicaLayout<'a> {
    view: &'a PlacementView,
    scale: LoadScale,
    replicas: BTreeMap<u32, Vec<NodeId>>,
    /// Sorted by id.
    nodes: Vec<NodeLoad>,
    /// The number of zones with a node that is meant to have replicas.
    zone_count: usize,
}

/// The nodes of a shard after a move.
pub(crate) fn apply_move(nodes: &[NodeId], moved: ReplicaMove) -> Vec<NodeId> {
    let staying = nodes.iter().copied().filter(|node| *node != moved.from);
    staying.chain((moved.to != 0).then_some(moved.to)).collect()
}

/// The members, without their replicas.
fn list_nodes(view: &PlacementView, scale: &LoadScale) -> Vec<NodeLoad> {
    let mut zones = BTreeMap::new();
    let mut nodes = Vec::new();
    for (&id, node) in &view.nodes {
        nodes.push(NodeLoad {
            id,
            zone: if node.zone.is_empty() { id } else { *zones.entry(&node.zone).or_insert(id) },
            keeps_replicas: node.keeps_replicas(),
            is_sound: node.fault.is_none(),
            capacity: scale.capacity(id),
            ..NodeLoad::default()
        });
    }
    nodes
}

impl<'a> ReplicaLayout<'a> {
    /// A recorded move counts as done, unless it is being undone or its target has failed.
    pub(crate) fn new(view: &'a PlacementView) -> Self {
        let scale = LoadScale::new(view);
        let nodes = list_nodes(view, &scale);
        let zones = nodes.iter().filter(|node| node.keeps_replicas).map(|node| node.zone);
        let zone_count = BTreeSet::from_iter(zones).len();
        let mut layout = Self { view, scale, replicas: BTreeMap::new(), nodes, zone_count };
        for (shard, placed) in &view.shards {
            layout.replicas.insert(*shard, placed.replicas.clone());
            for node in &placed.replicas {
                layout.add_replica(placed, *node);
            }
        }
        for moving in view.moves() {
            let to = moving.replica.to;
            if !moving.aborting && (to == 0 || view.is_sound(to)) {
                layout.add_move(moving.replica);
            }
        }
        layout
    }

    pub(crate) fn add_move(&mut self, moved: ReplicaMove) {
        self.replicas.insert(moved.shard, self.nodes_after(moved));
        let Some(shard) = self.view.shards.get(&moved.shard) else { return };
        self.remove_replica(shard, moved.from);
        self.add_replica(shard, moved.to);
    }

    fn add_replica(&mut self, shard: &PlacementShard, node: NodeId) {
        let Some(index) = self.index_of(node) else { return };
        let node = &mut self.nodes[index];
        node.replicas += 1;
        node.weight += self.scale.weight(shard);
        node.counted_bytes = node.counted_bytes.saturating_add(shard.counted_bytes());
        node.bytes = node.bytes.combine(shard.size, u64::saturating_add);
    }

    fn remove_replica(&mut self, shard: &PlacementShard, node: NodeId) {
        let Some(index) = self.index_of(node) else { return };
        let node = &mut self.nodes[index];
        node.replicas = node.replicas.saturating_sub(1);
        node.weight -= self.scale.weight(shard);
        node.counted_bytes = node.counted_bytes.saturating_sub(shard.counted_bytes());
    }

    pub(crate) fn nodes(&self) -> &[NodeLoad] {
        &self.nodes
    }

    /// The place of a member in [`Self::nodes`].
    pub(crate) fn index_of(&self, node: NodeId) -> Option<usize> {
        self.nodes.binary_search_by_key(&node, |it| it.id).ok()
    }

    fn node(&self, id: NodeId) -> Option<&NodeLoad> {
        self.index_of(id).map(|index| &self.nodes[index])
    }

    fn size(&self, shard: u32) -> ResourceBytes {
        self.view.shards.get(&shard).map(|it| it.size).unwrap_or_default()
    }

    pub(crate) fn nodes_of(&self, shard: u32) -> &[NodeId] {
        self.replicas.get(&shard).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn nodes_after(&self, moved: ReplicaMove) -> Vec<NodeId> {
        apply_move(self.nodes_of(moved.shard), moved)
    }

    pub(crate) fn weight(&self, shard: u32) -> f64 {
        self.view.shards.get(&shard).map_or(0.0, |it| self.scale.weight(it))
    }

    pub(crate) fn average_weight(&self) -> f64 {
        let total: f64 = self.view.shards.values().map(|it| self.scale.weight(it)).sum();
        total / self.view.shards.len().max(1) as f64
    }

    /// Keeps the order of shards that weigh the same.
    pub(crate) fn sort_heaviest_first(&self, shards: &mut [u32]) {
        shards.sort_by(|a, b| self.weight(*b).total_cmp(&self.weight(*a)));
    }

    pub(crate) fn load(&self, node: NodeId) -> f64 {
        self.node(node).map_or(0.0, NodeLoad::load)
    }

    /// The share of its limit that the fullest node uses.
    pub(crate) fn fullness_max(&self) -> f64 {
        let keeping = self.nodes.iter().filter(|node| node.keeps_replicas);
        let shares = keeping.map(|it| self.scale.fullness(it.id, it.replicas, it.counted_bytes));
        shares.fold(0.0, f64::max)
    }

    /// The share of its limit that the fuller of two nodes uses after a move. That can be the source,
    /// because a configured limit may shrink with the number of replicas.
    pub(crate) fn fullness_after(&self, moved: ReplicaMove) -> f64 {
        let bytes = self.view.shards.get(&moved.shard).map_or(0, PlacementShard::counted_bytes);
        let of_source = self.node(moved.from).map_or(0.0, |it| {
            let counted_bytes = it.counted_bytes.saturating_sub(bytes);
            self.scale.fullness(it.id, it.replicas.saturating_sub(1), counted_bytes)
        });
        let of_target = self.node(moved.to).map_or(0.0, |it| {
            self.scale.fullness(it.id, it.replicas + 1, it.counted_bytes.saturating_add(bytes))
        });
        of_source.max(of_target)
    }

    fn zone_of(&self, node: NodeId) -> ZoneId {
        self.node(node).map_or(node, |it| it.zone)
    }

    /// With `from` 0, the replica is a further one.
    pub(crate) fn zone_gain(&self, shard: u32, from: NodeId) -> ZoneGain {
        let mut staying = Vec::new();
        let mut leaving = None;
        for &node in self.nodes_of(shard) {
            if node == from {
                leaving = Some(self.zone_of(node));
            } else {
                staying.push(self.zone_of(node));
            }
        }
        let loses_zone = leaving.is_some_and(|zone| !staying.contains(&zone));
        ZoneGain { staying, without_new_zone: -isize::from(loses_zone) }
    }

    /// By how many zones a move spreads its shard further. Negative if it leaves fewer.
    pub(crate) fn count_gained_zones(&self, moved: ReplicaMove) -> isize {
        let gain = self.zone_gain(moved.shard, moved.from);
        if moved.to == 0 { gain.without_new_zone } else { gain.with(self.zone_of(moved.to)) }
    }

    /// False if each replica of a shard has its own zone, or each zone has a replica.
    pub(crate) fn may_gain_zone(&self, shard: u32) -> bool {
        let nodes = self.nodes_of(shard);
        let mut zones = Vec::from_iter(nodes.iter().map(|node| self.zone_of(*node)));
        zones.sort_unstable();
        zones.dedup();
        let is_leaving = |node: &NodeId| !self.view.keeps_replicas(*node);
        zones.len() < nodes.len() && (zones.len() < self.zone_count || nodes.iter().any(is_leaving))
    }

    /// The best move of one replica to an accepted node that is meant to have replicas: by zones, and
    /// then to the node that ends emptiest.
    fn find_best_move(
        &self,
        shard: u32,
        from: NodeId,
        accepts: impl Fn(&NodeLoad) -> bool,
    ) -> Option<ReplicaMove> {
        let zone_gain = self.zone_gain(shard, from);
        let gain_max = zone_gain.max();
        let weight = self.weight(shard);
        let holders = self.nodes_of(shard);
        let mut best = None;
        let mut best_gain = isize::MIN;
        let mut best_load = f64::INFINITY;
        for node in &self.nodes {
            let load = node.load_with(weight);
            if !node.keeps_replicas || (best_gain == gain_max && load >= best_load) {
                continue;
            }
            let gain = zone_gain.with(node.zone);
            let is_better = gain > best_gain || (gain == best_gain && load < best_load);
            if is_better && !holders.contains(&node.id) && accepts(node) {
                best = Some(ReplicaMove { shard, from, to: node.id });
                best_gain = gain;
                best_load = load;
            }
        }
        best
    }

    /// Finds the best sound node that has room for a replica. With `from` 0, the replica is a further one.
    pub(crate) fn choose_target(
        &self,
        shard: u32,
        from: NodeId,
        is_forced: bool,
    ) -> Result<ReplicaMove, PlacementError> {
        let is_sound = |node: &NodeLoad| {
            let is_sick = || matches!(self.view.fault(node.id), Some(NodeFault::Sick(_)));
            node.is_sound || (is_sick() && planted_bugs::SICK_TARGET.is_planted())
        };
        let best = self.find_best_move(shard, from, is_sound).ok_or(PlacementError::NoTarget)?;
        let Some(shortage) = self.find_shortage(shard, best.to) else { return Ok(best) };
        let is_fit =
            |node: &NodeLoad| is_sound(node) && self.find_shortage(shard, node.id).is_none();
        match self.find_best_move(shard, from, is_fit) {
            Some(moved) => Ok(moved),
            None if is_forced => Ok(best),
            None => Err(PlacementError::NoRoom(shortage)),
        }
    }

    /// Finds the best sound node that keeps its headroom with the replica of `from`. Unlike
    /// [`Self::choose_target`], it never accepts a node for being no fuller than the present ones.
    pub(crate) fn choose_target_with_headroom(
        &self,
        shard: u32,
        from: NodeId,
    ) -> Option<ReplicaMove> {
        let size = self.size_on_arrival(shard);
        let has_room = |node| {
            Resource::ALL.into_iter().all(|it| self.check_room(shard, node, it, size).is_none())
        };
        self.find_best_move(shard, from, |node| node.is_sound && has_room(node.id))
    }

    /// The snapshot stays on the disk until it is imported.
    fn size_on_arrival(&self, shard: u32) -> ResourceBytes {
        let size = self.size(shard);
        ResourceBytes { disk: size.disk.saturating_mul(2), ..size }
    }

    /// Whether a move leaves its shard in fewer zones, or adds a copy to a zone that has one.
    pub(crate) fn misses_zone(&self, moved: ReplicaMove) -> bool {
        self.count_gained_zones(moved) < isize::from(moved.from == 0)
    }

    /// The zone that gets most replicas of a shard through this move.
    pub(crate) fn find_new_majority_zone(&self, moved: ReplicaMove) -> Option<&'a str> {
        let had_none = self.view.majority_zone(self.nodes_of(moved.shard)).is_none();
        if had_none { self.view.majority_zone(&self.nodes_after(moved)) } else { None }
    }

    /// Refuses a move that gives one zone a majority, if a move to another member would not. Missing
    /// copies come first, so only the move of a sound replica is refused.
    pub(crate) fn check_zones(&self, moved: ReplicaMove) -> Result<(), PlacementError> {
        let ReplicaMove { shard, from, .. } = moved;
        let Some(zone) = self.find_new_majority_zone(moved) else { return Ok(()) };
        if !self.view.is_sound(from) {
            return Ok(());
        }
        let avoids_majority = |node: &NodeLoad| {
            self.find_new_majority_zone(ReplicaMove { to: node.id, ..moved }).is_none()
        };
        match self.find_best_move(shard, from, avoids_majority) {
            Some(other) => {
                Err(PlacementError::ZoneMajority { shard, zone: zone.to_owned(), better: other.to })
            }
            None => Ok(()),
        }
    }

    /// What a node lacks for a new replica. A node is good enough if it is left with as much room as one
    /// of the shard's present nodes has. So a full node can be replaced by an equal one.
    pub(crate) fn find_shortage(&self, shard: u32, node: NodeId) -> Option<Shortage> {
        if planted_bugs::TARGET_WITHOUT_ROOM.is_planted() {
            return None;
        }
        let size = self.size_on_arrival(shard);
        let is_worse_than_now = |&Shortage { resource, .. }: &Shortage| {
            let room_after =
                self.room(node, resource).unwrap_or(0) - i128::from(size.get(resource));
            let mut rooms = self.nodes_of(shard).iter().filter_map(|it| self.room(*it, resource));
            rooms.all(|room| room_after < room)
        };
        let resources = Resource::ALL.into_iter();
        resources.filter_map(|it| self.check_room(shard, node, it, size)).find(is_worse_than_now)
    }

    /// What a node lacks for the copy that it makes of its own replica during a split.
    pub(crate) fn find_split_shortage(&self, shard: u32, node: NodeId) -> Option<Shortage> {
        let size = self.size_on_arrival(shard);
        let mut resources = [Resource::Memory, Resource::Disk].into_iter();
        resources.find_map(|it| self.check_room(shard, node, it, size))
    }

    fn check_room(
        &self,
        shard: u32,
        node: NodeId,
        resource: Resource,
        size: ResourceBytes,
    ) -> Option<Shortage> {
        let limit_bytes = self.limit(node, resource)?;
        let used_after = self.used(node, resource).saturating_add(size.get(resource));
        let needed_bytes = used_after.saturating_add(limit_bytes / HEADROOM_DIVISOR);
        let shortage = Shortage { node, shard, resource, needed_bytes, limit_bytes };
        (needed_bytes > limit_bytes).then_some(shortage)
    }

    fn limit(&self, node: NodeId, resource: Resource) -> Option<u64> {
        Some(self.view.nodes.get(&node)?.limits.get(resource)).filter(|limit| *limit > 0)
    }

    fn used(&self, node: NodeId, resource: Resource) -> u64 {
        self.node(node).map_or(0, |it| it.bytes.get(resource))
    }

    fn room(&self, node: NodeId, resource: Resource) -> Option<i128> {
        Some(i128::from(self.limit(node, resource)?) - i128::from(self.used(node, resource)))
    }
}
