//! Plans which replicas should move. The plan is a pure function of the placement and the nodes.
//!
//! The goals, in this order: draining nodes have no replicas; the replicas of a shard are in as
//! many zones as possible; all nodes have the same number of replicas. Only moves that improve one
//! of these goals are planned. So a balanced cluster gets no moves, and planning terminates. A plan
//! moves at most one replica of a shard. Later plans move the others.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use switchboard_engine::{MetaState, NodeInfo, NodeState, ReplicaMove};
use switchboard_raft::NodeId;

use crate::limits::REPLICAS_PER_SHARD;

/// A node that can have replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PlacementNode {
    pub(super) node_id: NodeId,
    /// Nodes in one zone may fail together. A node without a zone name counts as a separate zone.
    pub(super) zone: String,
    /// False for draining nodes.
    pub(super) keeps_replicas: bool,
    /// Whether the node can take no more replicas. It keeps those that it has.
    pub(super) refuses_replicas: bool,
}

impl PlacementNode {
    fn takes_replicas(&self) -> bool {
        self.keeps_replicas && !self.refuses_replicas
    }
}

/// A shard and its replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PlacementShard {
    pub(super) shard: u32,
    pub(super) replicas: Vec<NodeId>,
    /// The current move, which the planner regards as done. The shard gets no other move.
    pub(super) moving: Option<ReplicaMove>,
}

/// Builds the planner's input from the recorded placement. Nodes in `without_room` take no
/// replicas.
pub(super) fn collect_input(
    meta: &MetaState,
    without_room: &BTreeSet<NodeId>,
) -> (Vec<PlacementNode>, Vec<PlacementShard>) {
    let placement = meta.placement();
    let node = |node: &NodeInfo| {
        let (node_id, role) = (node.node_id, placement.role(node.node_id));
        let keeps_replicas = role.state == NodeState::Active;
        // After a disk loss, a node takes no new replicas until its old ones are restored.
        let refuses_replicas = without_room.contains(&node_id) || placement.is_returning(node_id);
        PlacementNode { node_id, zone: role.zone, keeps_replicas, refuses_replicas }
    };
    let shard = |shard: u32| {
        let replicas = placement.replicas(shard).filter(|nodes| !nodes.is_empty())?.to_vec();
        let moving = placement.move_of(shard).map(|moving| moving.replica);
        Some(PlacementShard { shard, replicas, moving })
    };
    (meta.nodes().map(node).collect(), (0..meta.shards()).filter_map(shard).collect())
}

/// Plans the moves that balance the cluster.
pub(super) fn plan(nodes: &[PlacementNode], shards: &[PlacementShard]) -> Vec<ReplicaMove> {
    let mut layout = ReplicaLayout::new(nodes, shards);
    layout.move_from_draining_nodes();
    layout.spread_over_zones();
    layout.balance_counts();
    layout.moves
}

/// Plans all moves until nothing is left to do, in rounds. A round has at most one move for each
/// shard, and missing replicas come first. Also returns the placement at the end.
pub(super) fn plan_rounds(
    nodes: &[PlacementNode],
    shards: &[PlacementShard],
) -> (Vec<Vec<ReplicaMove>>, Vec<PlacementShard>) {
    let mut shards = shards.to_vec();
    let mut rounds = Vec::new();
    loop {
        let missing = plan_missing_replicas(nodes, &shards);
        let moves = if missing.is_empty() { plan(nodes, &shards) } else { missing };
        if moves.is_empty() && shards.iter().all(|shard| shard.moving.is_none()) {
            return (rounds, shards);
        }
        let mut layout = ReplicaLayout::new(nodes, &shards);
        for ReplicaMove { shard, from, to } in &moves {
            layout.add_move(*shard, *from, *to);
        }
        let settle = |(shard, replicas)| PlacementShard { shard, replicas, moving: None };
        shards = layout.replicas.into_iter().map(settle).collect();
        rounds.push(moves);
    }
}

/// Plans a further replica for each shard that has fewer than the nodes allow.
fn plan_missing_replicas(nodes: &[PlacementNode], shards: &[PlacementShard]) -> Vec<ReplicaMove> {
    let mut layout = ReplicaLayout::new(nodes, shards);
    let wanted = nodes.iter().filter(|node| node.keeps_replicas).count().min(REPLICAS_PER_SHARD);
    for shard in layout.movable_shards() {
        if layout.replicas.get(&shard).map_or(0, Vec::len) < wanted {
            layout.move_to_best_node(shard, 0);
        }
    }
    layout.moves
}

/// Plans only the moves that empty the draining nodes. [`plan`] begins with the same moves.
pub(super) fn plan_drains(nodes: &[PlacementNode], shards: &[PlacementShard]) -> Vec<ReplicaMove> {
    let mut layout = ReplicaLayout::new(nodes, shards);
    layout.move_from_draining_nodes();
    layout.moves
}

/// Returns the shards that cannot be fully moved off draining nodes, because too few other nodes
/// can take a replica.
pub(super) fn stuck_shards(nodes: &[PlacementNode], shards: &[PlacementShard]) -> Vec<u32> {
    let stays = |id: &NodeId| nodes.iter().any(|node| node.node_id == *id && node.keeps_replicas);
    let is_stuck = |shard: &&PlacementShard| {
        let leaving = shard.replicas.iter().filter(|node| !stays(node)).count();
        let is_free = |node: &&PlacementNode| {
            node.takes_replicas() && !shard.replicas.contains(&node.node_id)
        };
        leaving > nodes.iter().filter(is_free).count()
    };
    shards.iter().filter(is_stuck).map(|shard| shard.shard).collect()
}

/// The placement as it will be after the planned moves.
struct ReplicaLayout {
    nodes: BTreeMap<NodeId, PlacementNode>,
    replicas: BTreeMap<u32, Vec<NodeId>>,
    replica_counts: BTreeMap<NodeId, usize>,
    /// Shards that already have a running or planned move.
    moving: BTreeSet<u32>,
    moves: Vec<ReplicaMove>,
}

impl ReplicaLayout {
    fn new(nodes: &[PlacementNode], shards: &[PlacementShard]) -> Self {
        let mut layout = Self {
            nodes: nodes.iter().map(|node| (node.node_id, node.clone())).collect(),
            replicas: BTreeMap::new(),
            replica_counts: nodes.iter().map(|node| (node.node_id, 0)).collect(),
            moving: BTreeSet::new(),
            moves: Vec::new(),
        };
        for PlacementShard { shard, replicas, moving } in shards {
            let mut replicas = replicas.clone();
            if let Some(ReplicaMove { from, to, .. }) = moving {
                replicas.retain(|node| node != from);
                replicas.extend((*to != 0).then_some(*to));
                layout.moving.insert(*shard);
            }
            for node in &replicas {
                *layout.replica_counts.entry(*node).or_default() += 1;
            }
            layout.replicas.insert(*shard, replicas);
        }
        layout
    }

    fn replica_count(&self, node: NodeId) -> usize {
        self.replica_counts.get(&node).copied().unwrap_or(0)
    }

    fn keeps_replicas(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.keeps_replicas)
    }

    /// The number of zones that these nodes are in.
    fn count_zones(&self, nodes: impl Iterator<Item = NodeId>) -> usize {
        let zone = |node: NodeId| {
            let zone = self.nodes.get(&node).map_or("", |node| node.zone.as_str());
            (zone, if zone.is_empty() { node } else { 0 })
        };
        nodes.map(zone).collect::<BTreeSet<_>>().len()
    }

    fn zone_count_after(&self, shard: u32, from: NodeId, to: NodeId) -> usize {
        let replicas = self.replicas.get(&shard).into_iter().flatten().copied();
        self.count_zones(replicas.filter(|node| *node != from).chain([to]))
    }

    fn zone_count(&self, shard: u32) -> usize {
        self.count_zones(self.replicas.get(&shard).into_iter().flatten().copied())
    }

    /// The nodes that can take a replica of a shard.
    fn possible_targets(&self, shard: u32) -> Vec<NodeId> {
        let has_replica =
            |node: &NodeId| self.replicas.get(&shard).is_some_and(|all| all.contains(node));
        let nodes = self.nodes.values().filter(|node| node.takes_replicas());
        nodes.map(|node| node.node_id).filter(|node| !has_replica(node)).collect()
    }

    fn add_move(&mut self, shard: u32, from: NodeId, to: NodeId) {
        if let Some(replicas) = self.replicas.get_mut(&shard) {
            replicas.retain(|node| *node != from);
            replicas.push(to);
        }
        if let Some(count) = self.replica_counts.get_mut(&from) {
            *count = count.saturating_sub(1);
        }
        *self.replica_counts.entry(to).or_default() += 1;
        self.moving.insert(shard);
        self.moves.push(ReplicaMove { shard, from, to });
    }

    /// Returns the shards that have no running or planned move yet.
    fn movable_shards(&self) -> Vec<u32> {
        self.replicas.keys().copied().filter(|shard| !self.moving.contains(shard)).collect()
    }

    fn move_from_draining_nodes(&mut self) {
        for shard in self.movable_shards() {
            let mut replicas = self.replicas.get(&shard).into_iter().flatten().copied();
            let Some(from) = replicas.find(|node| !self.keeps_replicas(*node)) else { continue };
            self.move_to_best_node(shard, from);
        }
    }

    /// Plans a move to the emptiest of the nodes that give the shard most zones, if there is one.
    /// With `from` 0, the shard gets an additional replica.
    fn move_to_best_node(&mut self, shard: u32, from: NodeId) {
        let best = self.possible_targets(shard).into_iter().max_by_key(|to| {
            let emptiest = std::cmp::Reverse((self.replica_count(*to), *to));
            (self.zone_count_after(shard, from, *to), emptiest)
        });
        if let Some(to) = best {
            self.add_move(shard, from, to);
        }
    }

    fn spread_over_zones(&mut self) {
        for shard in self.movable_shards() {
            let replicas = self.replicas.get(&shard).cloned().unwrap_or_default();
            let targets = self.possible_targets(shard);
            let pairs = replicas.iter().flat_map(|from| targets.iter().map(move |to| (*from, *to)));
            let best = pairs.max_by_key(|(from, to)| {
                let emptiest = std::cmp::Reverse(self.replica_count(*to));
                (self.zone_count_after(shard, *from, *to), (self.replica_count(*from), emptiest))
            });
            if let Some((from, to)) = best
                && self.zone_count_after(shard, from, to) > self.zone_count(shard)
            {
                self.add_move(shard, from, to);
            }
        }
    }

    /// Plans moves that even out the replica counts of the nodes. The loop terminates, because each
    /// move reduces the sum of the squared replica counts.
    fn balance_counts(&mut self) {
        while let Some((shard, from, to)) = self.find_balancing_move() {
            self.add_move(shard, from, to);
        }
    }

    /// Finds a move between the nodes whose replica counts differ most. The move must not leave the
    /// shard in fewer zones.
    fn find_balancing_move(&self) -> Option<(u32, NodeId, NodeId)> {
        let ids = |is_selected: fn(&PlacementNode) -> bool| -> Vec<NodeId> {
            self.nodes.values().filter(|node| is_selected(node)).map(|node| node.node_id).collect()
        };
        let (sources, targets) =
            (ids(|node| node.keeps_replicas), ids(PlacementNode::takes_replicas));
        let pairs = sources.iter().flat_map(|from| targets.iter().map(move |to| (*from, *to)));
        let difference = |(from, to): &(NodeId, NodeId)| {
            self.replica_count(*from).saturating_sub(self.replica_count(*to))
        };
        let mut pairs: Vec<_> = pairs.filter(|pair| difference(pair) > 1).collect();
        pairs.sort_by_key(|pair| std::cmp::Reverse(difference(pair)));
        let movable = self.movable_shards();
        pairs.into_iter().find_map(|(from, to)| {
            let can_move = |shard: &&u32| {
                let replicas = self.replicas.get(shard).into_iter().flatten();
                let (mut has_from, mut has_to) = (false, false);
                for node in replicas {
                    has_from |= *node == from;
                    has_to |= *node == to;
                }
                has_from
                    && !has_to
                    && self.zone_count_after(**shard, from, to) >= self.zone_count(**shard)
            };
            movable.iter().find(can_move).map(|shard| (*shard, from, to))
        })
    }
}
