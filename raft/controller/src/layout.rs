//! The placement as it will be after some moves, and which node can take a further replica.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use switchboard_engine::ReplicaMove;
use switchboard_raft::NodeId;

use crate::{
    error::PlacementError,
    planted_bugs,
    view::{NodeFault, PlacementView, Resource, ResourceBytes, Shortage},
};

/// A new replica must leave one in this many bytes of each resource free.
const HEADROOM_DIVISOR: u64 = 20;

#[derive(Clone, Copy, Default)]
struct NodeLoad {
    replicas: usize,
    /// Includes the replicas that are leaving, because others may arrive first.
    bytes: ResourceBytes,
}

#[derive(Clone)]
pub(crate) struct ReplicaLayout<'a> {
    view: &'a PlacementView,
    replicas: BTreeMap<u32, Vec<NodeId>>,
    loads: BTreeMap<NodeId, NodeLoad>,
}

/// The nodes of a shard after a move.
pub(crate) fn apply_move(nodes: &[NodeId], moved: ReplicaMove) -> Vec<NodeId> {
    let staying = nodes.iter().copied().filter(|node| *node != moved.from);
    staying.chain((moved.to != 0).then_some(moved.to)).collect()
}

impl<'a> ReplicaLayout<'a> {
    /// A recorded move counts as done, unless it is being undone or its target has failed.
    pub(crate) fn new(view: &'a PlacementView) -> Self {
        let mut layout = Self { view, replicas: BTreeMap::new(), loads: BTreeMap::new() };
        for (shard, placed) in &view.shards {
            layout.replicas.insert(*shard, placed.replicas.clone());
            for node in &placed.replicas {
                layout.add_load(*shard, *node);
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
        if let Some(load) = self.loads.get_mut(&moved.from) {
            load.replicas = load.replicas.saturating_sub(1);
        }
        if moved.to != 0 {
            self.add_load(moved.shard, moved.to);
        }
    }

    fn add_load(&mut self, shard: u32, node: NodeId) {
        let size = self.size(shard);
        let load = self.loads.entry(node).or_default();
        load.replicas += 1;
        load.bytes = load.bytes.combine(size, u64::saturating_add);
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

    pub(crate) fn replica_count(&self, node: NodeId) -> usize {
        self.loads.get(&node).map_or(0, |load| load.replicas)
    }

    /// By how many zones a move spreads its shard further. Negative if it leaves fewer.
    pub(crate) fn count_gained_zones(&self, moved: ReplicaMove) -> isize {
        self.count_zones(&self.nodes_after(moved)) - self.count_zones(self.nodes_of(moved.shard))
    }

    fn count_zones(&self, nodes: &[NodeId]) -> isize {
        let zones = nodes.iter().map(|node| self.view.zone(*node));
        let (unnamed, named): (Vec<_>, Vec<_>) = zones.partition(|zone| zone.is_empty());
        (unnamed.len() + BTreeSet::from_iter(named).len()).cast_signed()
    }

    /// The moves of one replica to each node that is meant to have replicas, the best first: by zones,
    /// then the emptiest node.
    fn rank_moves(&self, shard: u32, from: NodeId) -> Vec<ReplicaMove> {
        let nodes = self.view.nodes.keys().copied().filter(|node| self.view.keeps_replicas(*node));
        let free = nodes.filter(|node| !self.nodes_of(shard).contains(node));
        let mut moves = Vec::from_iter(free.map(|to| ReplicaMove { shard, from, to }));
        moves.sort_by_cached_key(|it| {
            (Reverse(self.count_gained_zones(*it)), self.replica_count(it.to))
        });
        moves
    }

    /// Finds the best sound node that has room for a replica. With `from` 0, the replica is a further one.
    pub(crate) fn choose_target(
        &self,
        shard: u32,
        from: NodeId,
        is_forced: bool,
    ) -> Result<ReplicaMove, PlacementError> {
        let is_sound = |node| match self.view.fault(node) {
            Some(NodeFault::Sick(_)) => planted_bugs::SICK_TARGET.is_planted(),
            fault => fault.is_none(),
        };
        let mut best_without_room = None;
        for moved in self.rank_moves(shard, from).into_iter().filter(|it| is_sound(it.to)) {
            match self.find_shortage(shard, moved.to) {
                Some(shortage) => best_without_room = best_without_room.or(Some((moved, shortage))),
                None => return Ok(moved),
            }
        }
        let (moved, shortage) = best_without_room.ok_or(PlacementError::NoTarget)?;
        if is_forced { Ok(moved) } else { Err(PlacementError::NoRoom(shortage)) }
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
        let mut moves = self.rank_moves(shard, from).into_iter();
        moves.find(|moved| self.view.is_sound(moved.to) && has_room(moved.to))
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
        let mut others = self.rank_moves(shard, from).into_iter();
        match others.find(|other| self.find_new_majority_zone(*other).is_none()) {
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
        let is_worse_than_now = |resource: &Resource| {
            let room_after =
                self.room(node, *resource).unwrap_or(0) - i128::from(size.get(*resource));
            let mut rooms = self.nodes_of(shard).iter().filter_map(|it| self.room(*it, *resource));
            rooms.all(|room| room_after < room)
        };
        let resources = Resource::ALL.into_iter();
        resources.filter(is_worse_than_now).find_map(|it| self.check_room(shard, node, it, size))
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
        self.loads.get(&node).map_or(0, |load| load.bytes.get(resource))
    }

    fn room(&self, node: NodeId, resource: Resource) -> Option<i128> {
        Some(i128::from(self.limit(node, resource)?) - i128::from(self.used(node, resource)))
    }
}
