//! Plans which replicas move, as a pure function of the view.
//!
//! The goals, in this order: no copy is missing; draining nodes are empty; full nodes have room; no copy is
//! surplus; the replicas of a shard are in as many zones as possible; no node is nearer to a limit than it
//! must be; each node has replicas by its size. Each move improves one goal and harms no earlier one, so
//! planning terminates. A round has at most one move for each shard.

#[cfg(test)]
mod tests;

use std::{
    cmp::{Ordering, Reverse},
    collections::{BTreeMap, BTreeSet},
};

use switchboard_engine::internal::ReplicaMove;
use switchboard_raft::NodeId;

use crate::{
    balancer::Balancer,
    error::PlacementError,
    layout::ReplicaLayout,
    limits::REPLICAS_PER_SHARD,
    list_ids,
    scale::LoadKind,
    view::{NodeFault, PlacementNode, PlacementView, Resource},
};

/// The moves that can begin together.
#[derive(Default)]
pub(crate) struct MoveRound {
    pub(crate) moves: Vec<ReplicaMove>,
    /// The shards that these moves leave without a zone, or with a majority in one, for lack of a better node.
    pub(crate) shards_to_spread: Vec<u32>,
    /// Why replicas cannot leave a draining or lost node, once for each node and kind of cause.
    pub(crate) obstacles: Vec<PlacementError>,
}

pub(crate) fn plan_round(view: &PlacementView) -> MoveRound {
    let idle = view.shards.iter().filter(|(_, shard)| shard.moving.is_none());
    let mut planner = RoundPlanner {
        view,
        layout: ReplicaLayout::new(view),
        unplanned: idle.map(|(shard, _)| *shard).collect(),
        is_forced: view.intent.is_rebalancing && view.intent.is_rebalance_forced,
        round: MoveRound::default(),
    };
    // A rebalance goes round by round, so it makes the moves that the operator has seen.
    let is_round_over = view.moves().all(|moving| !moving.stalled.is_empty());
    let is_rebalancing = view.intent.is_rebalancing && is_round_over;

    planner.empty_nodes(|node| node.fault.is_some());
    planner.add_missing_copies(is_rebalancing);
    let is_balancing = is_rebalancing && planner.round.moves.is_empty();
    planner.empty_nodes(|node| node.fault.is_none());
    planner.relieve_full_nodes();
    if is_balancing {
        planner.remove_surplus_copies();
    }
    planner
        .spread_over_zones(|shard| is_balancing || view.intent.shards_to_spread.contains(&shard));
    if is_balancing {
        planner.balance_loads();
    }
    planner.round
}

/// Plans all rounds until nothing is left to do. Also returns the view at the end.
pub(crate) fn plan_rounds(view: &PlacementView) -> (Vec<Vec<ReplicaMove>>, PlacementView) {
    let mut view = view.clone();
    // Only its next report shows whether a full node has to give up more.
    for node in view.nodes.values_mut() {
        node.sheds_replica = false;
    }
    let mut rounds = Vec::new();
    loop {
        let moves = plan_round(&view).moves;
        if moves.is_empty() && view.moves().next().is_none() {
            return (rounds, view);
        }
        view = finish_moves(&view, &moves);
        rounds.push(moves);
    }
}

/// The view after the recorded moves and these further ones.
fn finish_moves(view: &PlacementView, moves: &[ReplicaMove]) -> PlacementView {
    let mut layout = ReplicaLayout::new(view);
    for moved in moves {
        layout.add_move(*moved);
    }
    let mut after = view.clone();
    for (shard, placed) in &mut after.shards {
        placed.replicas = layout.nodes_of(*shard).to_vec();
        placed.moving = None;
    }
    after
}

struct RoundPlanner<'a> {
    view: &'a PlacementView,
    layout: ReplicaLayout<'a>,
    /// The shards without a recorded or planned move.
    unplanned: BTreeSet<u32>,
    /// True during a rebalance that ignores the room and the zones of targets.
    is_forced: bool,
    round: MoveRound,
}

impl RoundPlanner<'_> {
    fn add_move(&mut self, moved: ReplicaMove) {
        if self.layout.misses_zone(moved) || self.layout.find_new_majority_zone(moved).is_some() {
            self.round.shards_to_spread.push(moved.shard);
        }
        self.layout.add_move(moved);
        self.unplanned.remove(&moved.shard);
        self.round.moves.push(moved);
    }

    /// Those of the selected shards that can begin a move.
    fn list_movable_shards(&self, is_selected: impl Fn(u32) -> bool) -> Vec<u32> {
        let has_majority = |shard| self.view.has_majority(self.layout.nodes_of(shard));
        self.unplanned.iter().copied().filter(|it| is_selected(*it) && has_majority(*it)).collect()
    }

    /// The replicas that may move for the sake of zones or balance. While a shard has a failed replica,
    /// its sound ones stay.
    fn list_sources(&self, shard: u32) -> Vec<NodeId> {
        let nodes = self.layout.nodes_of(shard);
        let failed = Vec::from_iter(nodes.iter().copied().filter(|it| !self.view.is_sound(*it)));
        if failed.is_empty() { nodes.to_vec() } else { failed }
    }

    /// Empties those of the draining and lost nodes that are selected.
    fn empty_nodes(&mut self, is_selected: fn(&PlacementNode) -> bool) {
        for (id, node) in &self.view.nodes {
            if !node.keeps_replicas() && is_selected(node) {
                self.empty_node(*id);
            }
        }
    }

    fn empty_node(&mut self, node: NodeId) {
        let mut shards = Vec::from_iter(self.view.shards_on(node).map(|(shard, _)| *shard));
        shards.retain(|shard| self.unplanned.contains(shard));
        // The light shards then fill the gaps that the heavy ones leave.
        self.layout.sort_heaviest_first(&mut shards);
        let mut stuck = BTreeMap::new();
        for shard in shards {
            match self.plan_departure(shard, node) {
                Ok(moved) => self.add_move(moved),
                Err(cause) => {
                    let (_, shards) = stuck.entry(cause.reason()).or_insert((cause, Vec::new()));
                    shards.push(shard);
                }
            }
        }
        for (cause, mut shards) in stuck.into_values() {
            shards.sort_unstable();
            let shards = list_ids("shard", shards.iter());
            let cause = Box::new(cause);
            self.round.obstacles.push(PlacementError::CannotLeave { node, shards, cause });
        }
    }

    fn plan_departure(&self, shard: u32, from: NodeId) -> Result<ReplicaMove, PlacementError> {
        if !self.view.has_majority(self.layout.nodes_of(shard)) {
            return Err(PlacementError::NoMajority);
        }
        let removal = ReplicaMove { shard, from, to: 0 };
        let is_surplus = self.is_surplus(removal);
        if is_surplus && self.layout.check_zones(removal).is_ok() {
            return Ok(removal);
        }
        let is_forced = self.is_forced || self.view.intent.forced_drains.contains(&from);
        let moved = match self.layout.choose_target(shard, from, is_forced) {
            Err(_) if is_surplus => removal,
            chosen => chosen?,
        };
        if !is_forced {
            self.layout.check_zones(moved)?;
        }
        Ok(moved)
    }

    fn is_surplus(&self, removal: ReplicaMove) -> bool {
        self.view.is_surplus(removal.from, &self.layout.nodes_after(removal))
    }

    /// A cluster that has grown gets its copies only on request. But while a node gives up its replicas, a
    /// shard may lack its third copy because the move to a failed target was undone.
    fn add_missing_copies(&mut self, is_requested: bool) {
        let nodes = || self.view.nodes.keys().copied();
        let wanted =
            nodes().filter(|it| self.view.keeps_replicas(*it)).count().min(REPLICAS_PER_SHARD);
        if !is_requested && !nodes().any(|node| self.view.gives_up_replicas(node)) {
            return;
        }
        let copies_min = if is_requested { 1 } else { REPLICAS_PER_SHARD - 1 };
        let lacks_copy = |shard| (copies_min..wanted).contains(&self.layout.nodes_of(shard).len());
        let mut shards = self.list_movable_shards(lacks_copy);
        self.layout.sort_heaviest_first(&mut shards);
        for shard in shards {
            if let Ok(moved) = self.layout.choose_target(shard, 0, self.is_forced) {
                self.add_move(moved);
            }
        }
    }

    /// Takes one replica from each node that sheds one, unless another is still leaving it.
    fn relieve_full_nodes(&mut self) {
        for (id, node) in &self.view.nodes {
            let is_busy = || self.view.moves().any(|moving| moving.replica.from == *id);
            if node.sheds_replica
                && node.keeps_replicas()
                && !is_busy()
                && let Some(moved) = self.plan_relief(*id)
            {
                self.add_move(moved);
            }
        }
    }

    /// Chooses the largest replica that fits elsewhere. A shard has one move at a time, so one with a
    /// silent replica is left alone.
    fn plan_relief(&self, node: NodeId) -> Option<ReplicaMove> {
        let layout = self.reserve_room_for_silent_nodes();
        let is_silent = |other: &NodeId| self.view.fault(*other).is_some_and(NodeFault::is_silence);
        let mut shards = Vec::from_iter(self.view.shards_on(node));
        shards.retain(|(shard, placed)| {
            self.unplanned.contains(shard)
                && !placed.is_pinned
                && self.view.has_majority(&placed.replicas)
                && !placed.replicas.iter().any(is_silent)
        });
        shards.sort_by_key(|(_, placed)| Reverse(placed.size.disk));
        shards.into_iter().find_map(|(shard, _)| layout.choose_target_with_headroom(*shard, node))
    }

    /// The layout once the nodes that are silent now have been replaced.
    fn reserve_room_for_silent_nodes(&self) -> ReplicaLayout<'_> {
        let mut layout = self.layout.clone();
        for (id, _) in self.view.nodes.iter().filter(|(_, node)| node.is_silent()) {
            for (shard, _) in self.view.shards_on(*id) {
                if layout.nodes_of(*shard).contains(id)
                    && let Ok(moved) = layout.choose_target(*shard, *id, false)
                {
                    layout.add_move(moved);
                }
            }
        }
        layout
    }

    /// Prefers the move that gives most zones, and then the one from the fullest node.
    fn choose_best(&self, moves: impl Iterator<Item = ReplicaMove>) -> Option<ReplicaMove> {
        moves.max_by(|a, b| {
            let by_zones =
                self.layout.count_gained_zones(*a).cmp(&self.layout.count_gained_zones(*b));
            let by_load = self.layout.rank(a.from).partial_cmp(&self.layout.rank(b.from));
            by_zones.then(by_load.unwrap_or(Ordering::Equal))
        })
    }

    fn remove_surplus_copies(&mut self) {
        let has_many_copies = |shard| self.layout.nodes_of(shard).len() > REPLICAS_PER_SHARD;
        for shard in self.list_movable_shards(has_many_copies) {
            let sources = self.list_sources(shard).into_iter();
            let removals = sources.map(|from| ReplicaMove { shard, from, to: 0 });
            if let Some(removal) = self.choose_best(removals.filter(|it| self.is_surplus(*it))) {
                self.add_move(removal);
            }
        }
    }

    fn spread_over_zones(&mut self, is_selected: impl Fn(u32) -> bool) {
        let mut shards = self
            .list_movable_shards(|shard| is_selected(shard) && self.layout.may_gain_zone(shard));
        self.layout.sort_heaviest_first(&mut shards);
        for shard in shards {
            let find_move = |from| self.layout.choose_new_zone(shard, from, self.is_forced);
            let best = self.choose_best(self.list_sources(shard).into_iter().filter_map(find_move));
            if let Some(moved) = best {
                self.add_move(moved);
            }
        }
    }

    fn balance_loads(&mut self) {
        let planned_count = self.round.moves.len();
        if self.layout.is_near_limit() {
            // Values come last, because they are a part of the memory.
            for resource in [Resource::Memory, Resource::Disk, Resource::Values] {
                if !self.layout.scale.is_even(resource) {
                    self.balance_load(LoadKind::ShareOf(resource));
                }
            }
        }
        // A relief may need further rounds, and they could undo moves for the sake of numbers.
        if self.round.moves.len() == planned_count {
            self.balance_load(LoadKind::Replicas);
        }
    }

    fn balance_load(&mut self, kind: LoadKind) {
        let mut replicas = Vec::new();
        for shard in self.list_movable_shards(|_| true) {
            let sources = self.list_sources(shard).into_iter();
            let keeping = sources.filter(|node| self.view.keeps_replicas(*node));
            replicas.extend(keeping.map(|node| (shard, node)));
        }
        let mut balancer = Balancer::new(&self.layout, kind, &replicas, self.is_forced);
        while let Some(moved) = balancer.find_move(&self.layout) {
            self.add_move(moved);
            balancer.record_move(&self.layout, moved);
        }
    }
}
