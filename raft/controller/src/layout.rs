//! The placement as it will be after some moves, and which node can take a further replica.

use std::collections::{BTreeMap, BTreeSet};

use switchboard_engine::internal::ReplicaMove;
use switchboard_raft::NodeId;

use crate::{
    error::PlacementError,
    node_load::{LoadRank, NodeLoad, ZoneId},
    planted_bugs,
    scale::LoadScale,
    view::{NodeFault, PlacementShard, PlacementView, Resource, ResourceBytes, Shortage},
};

/// A new replica must leave one in this many bytes of each resource free.
const HEADROOM_DIVISOR: u64 = 20;

/// The real sizes of a node's replicas. Its [`NodeLoad`] has their weights.
#[derive(Clone, Copy, Default)]
struct NodeUsage {
    counted: ResourceBytes,
    /// Includes the replicas that are leaving, because others may arrive first.
    peak: ResourceBytes,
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
    pub(crate) scale: LoadScale,
    replicas: BTreeMap<u32, Vec<NodeId>>,
    /// Sorted by id.
    nodes: Vec<NodeLoad>,
    /// In the order of `nodes`.
    usages: Vec<NodeUsage>,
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
            size: scale.size(id),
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
        let usages = vec![NodeUsage::default(); nodes.len()];
        let mut layout = Self { view, scale, replicas: BTreeMap::new(), nodes, usages, zone_count };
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
        self.nodes[index] = self.nodes[index].with(self.scale.weight(shard));
        let usage = &mut self.usages[index];
        usage.counted = usage.counted.plus(shard.counted_size());
        usage.peak = usage.peak.plus(shard.size);
    }

    fn remove_replica(&mut self, shard: &PlacementShard, node: NodeId) {
        let Some(index) = self.index_of(node) else { return };
        self.nodes[index] = self.nodes[index].without(self.scale.weight(shard));
        let usage = &mut self.usages[index];
        usage.counted = usage.counted.minus(shard.counted_size());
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

    pub(crate) fn weight(&self, shard: u32) -> ResourceBytes {
        self.view.shards.get(&shard).map(|it| self.scale.weight(it)).unwrap_or_default()
    }

    pub(crate) fn average_weight(&self) -> ResourceBytes {
        let weights = self.view.shards.values().map(|it| self.scale.weight(it));
        weights.fold(ResourceBytes::default(), ResourceBytes::plus).divide(self.view.shards.len())
    }

    /// Keeps the order of shards that weigh the same.
    pub(crate) fn sort_heaviest_first(&self, shards: &mut [u32]) {
        let bulk = |shard: &u32| self.scale.bulk(self.weight(*shard));
        shards.sort_by(|a, b| bulk(b).total_cmp(&bulk(a)));
    }

    /// `None` for a node that is no member.
    pub(crate) fn rank(&self, node: NodeId) -> Option<LoadRank> {
        self.node(node).map(|it| it.rank(self.scale.far_fullness))
    }

    /// True if a node that keeps its replicas is near one of its limits.
    pub(crate) fn is_near_limit(&self) -> bool {
        let mut keeping = self.nodes.iter().filter(|node| node.keeps_replicas);
        keeping.any(|node| node.fullness() > self.scale.near_fullness)
    }

    /// The highest share of a limit that a node really uses.
    pub(crate) fn used_share_max(&self) -> f64 {
        let mut share_max = 0.0_f64;
        for (node, usage) in self.nodes.iter().zip(&self.usages) {
            if node.keeps_replicas {
                let limits = self.scale.limits_with(node.id, node.replicas);
                share_max = share_max.max(usage.counted.highest_share_of(limits));
            }
        }
        share_max
    }

    /// The highest share of a limit that one of two nodes really uses after a move. That can be the
    /// source, because a configured limit may shrink with the number of replicas.
    pub(crate) fn used_share_after(&self, moved: ReplicaMove) -> f64 {
        let size = self.view.shards.get(&moved.shard).map(PlacementShard::counted_size);
        let size = size.unwrap_or_default();
        let of_source = self.index_of(moved.from).map_or(0.0, |index| {
            let replicas = self.nodes[index].replicas.saturating_sub(1);
            let limits = self.scale.limits_with(moved.from, replicas);
            self.usages[index].counted.minus(size).highest_share_of(limits)
        });
        let of_target = self.index_of(moved.to).map_or(0.0, |index| {
            let limits = self.scale.limits_with(moved.to, self.nodes[index].replicas + 1);
            self.usages[index].counted.plus(size).highest_share_of(limits)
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
    /// then to the node that ends with the lowest [`LoadRank`].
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
        let mut best_rank = None;
        for node in self.nodes.iter().filter(|node| node.keeps_replicas) {
            let rank = node.with(weight).rank(self.scale.far_fullness);
            let is_emptier = best_rank.is_none_or(|best| rank < best);
            if best_gain == gain_max && !is_emptier {
                continue;
            }
            let gain = zone_gain.with(node.zone);
            let is_better = gain > best_gain || (gain == best_gain && is_emptier);
            if is_better && !holders.contains(&node.id) && accepts(node) {
                best = Some(ReplicaMove { shard, from, to: node.id });
                best_gain = gain;
                best_rank = Some(rank);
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

    /// Finds the best move of a replica that gives its shard a further zone.
    pub(crate) fn choose_new_zone(
        &self,
        shard: u32,
        from: NodeId,
        is_forced: bool,
    ) -> Option<ReplicaMove> {
        let gains_zone = |moved: &ReplicaMove| self.count_gained_zones(*moved) > 0;
        let fit = self.choose_target(shard, from, false).ok().filter(gains_zone);
        if fit.is_some() || !is_forced {
            return fit;
        }
        self.find_best_move(shard, from, |node| node.is_sound).filter(gains_zone)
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
            let limits = self.limits(node);
            Resource::ALL
                .into_iter()
                .all(|it| self.check_room(shard, node, it, size, limits).is_none())
        };
        self.find_best_move(shard, from, |node| node.is_sound && has_room(node.id))
    }

    /// A replica needs its size once more: for a compaction, or for a snapshot beside its old files.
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
        let check = |resource| self.check_room(shard, node, resource, size, self.limits(node));
        Resource::ALL.into_iter().filter_map(check).find(is_worse_than_now)
    }

    /// The disk space that a node lacks for the copy that it makes of its own replica during a split.
    pub(crate) fn find_split_shortage(&self, shard: u32, node: NodeId) -> Option<Shortage> {
        self.check_room(shard, node, Resource::Disk, self.size_on_arrival(shard), self.limits(node))
    }

    fn check_room(
        &self,
        shard: u32,
        node: NodeId,
        resource: Resource,
        size: ResourceBytes,
        limits: ResourceBytes,
    ) -> Option<Shortage> {
        let limit_bytes = Some(limits.get(resource)).filter(|limit| *limit > 0)?;
        let used_after = self.used(node, resource).saturating_add(size.get(resource));
        let needed_bytes = used_after.saturating_add(limit_bytes / HEADROOM_DIVISOR);
        let shortage = Shortage { node, shard, resource, needed_bytes, limit_bytes };
        (needed_bytes > limit_bytes).then_some(shortage)
    }

    fn limits(&self, node: NodeId) -> ResourceBytes {
        self.view.nodes.get(&node).map(|it| it.limits).unwrap_or_default()
    }

    fn used(&self, node: NodeId, resource: Resource) -> u64 {
        self.index_of(node).map_or(0, |index| self.usages[index].peak.get(resource))
    }

    fn room(&self, node: NodeId, resource: Resource) -> Option<i128> {
        let limit = Some(self.limits(node).get(resource)).filter(|limit| *limit > 0)?;
        Some(i128::from(limit) - i128::from(self.used(node, resource)))
    }
}
