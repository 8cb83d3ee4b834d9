//! Finds the moves of one round that even out one kind of load.
//!
//! The search is greedy. It takes the pair of nodes with the widest gap in load between which a replica
//! can move. The target must end with clearly less load than the source had.
//!
//! No kind of load undoes the moves of another, because all obey one rule: a node gets fuller than
//! "far from its limits" only to relieve a node that was clearly fuller still. So planning terminates.

use switchboard_engine::internal::ReplicaMove;
use switchboard_raft::NodeId;

use crate::{
    layout::{ReplicaLayout, ZoneGain},
    node_load::NodeLoad,
    scale::LoadKind,
    view::ResourceBytes,
};

/// A target is clearly emptier if it stays below its source by this share of the source's load. Half of
/// the source's average replica is enough too. Without a margin, growing shards would move back and forth.
const LOAD_MARGIN: f64 = 0.05;
/// A move for the sake of numbers compares about this many of a node's replicas, from heavy to light.
const COMPARED_REPLICAS_MAX: usize = 16;

struct MovableReplica {
    shard: u32,
    weight: ResourceBytes,
    zone_gain: ZoneGain,
}

/// A node, as the source of moves.
struct MoveSource {
    /// The heaviest first.
    replicas: Vec<MovableReplica>,
    /// For each node, true once it has proved unable to take any of these replicas.
    is_ruled_out: Vec<bool>,
    /// No move from this node has a wider gap. Gaps shrink as the targets fill, so only the source with
    /// the highest bound has to be searched again.
    gap_max: f64,
}

/// Addresses nodes by their index in [`ReplicaLayout::nodes`].
pub(crate) struct Balancer {
    kind: LoadKind,
    sources: Vec<MoveSource>,
    /// The nodes that can take replicas, each with its load after a further average one. The emptiest
    /// comes first.
    targets: Vec<(f64, usize)>,
    average_weight: ResourceBytes,
    far_fullness: f64,
    /// No move may take a node beyond this share of a limit.
    used_share_max: f64,
    is_forced: bool,
}

impl Balancer {
    /// `replicas` are the shards and the nodes of those that may move.
    pub(crate) fn new(
        layout: &ReplicaLayout<'_>,
        kind: LoadKind,
        replicas: &[(u32, NodeId)],
        is_forced: bool,
    ) -> Self {
        let nodes = layout.nodes();
        let mut sources = Vec::from_iter(nodes.iter().map(|node| MoveSource {
            replicas: Vec::new(),
            is_ruled_out: vec![false; nodes.len()],
            gap_max: node.load(kind),
        }));
        for &(shard, node) in replicas {
            let Some(index) = layout.index_of(node) else { continue };
            let weight = layout.weight(shard);
            let zone_gain = layout.zone_gain(shard, node);
            sources[index].replicas.push(MovableReplica { shard, weight, zone_gain });
        }
        let measure = |replica: &MovableReplica| match kind {
            LoadKind::Replicas => layout.scale.bulk(replica.weight),
            LoadKind::ShareOf(resource) => replica.weight.get(resource) as f64,
        };
        for source in &mut sources {
            source.replicas.sort_by(|a, b| measure(b).total_cmp(&measure(a)));
        }
        let far_fullness = layout.scale.far_fullness;
        let mut balancer = Self {
            kind,
            sources,
            targets: Vec::new(),
            average_weight: layout.average_weight(),
            far_fullness,
            used_share_max: layout.used_share_max().max(far_fullness),
            is_forced,
        };
        for (index, node) in nodes.iter().enumerate() {
            balancer.insert_target(index, node);
        }
        balancer
    }

    fn insert_target(&mut self, index: usize, node: &NodeLoad) {
        if node.keeps_replicas && node.is_sound {
            let target = (node.with(self.average_weight).load(self.kind), index);
            let place = self.targets.partition_point(|other| *other < target);
            self.targets.insert(place, target);
        }
    }

    /// Takes note of a move that `layout` has just got.
    pub(crate) fn record_move(&mut self, layout: &ReplicaLayout<'_>, moved: ReplicaMove) {
        for node in layout.nodes_of(moved.shard).iter().chain([&moved.from]) {
            let Some(index) = layout.index_of(*node) else { continue };
            let replicas = &mut self.sources[index].replicas;
            if let Some(place) = replicas.iter().position(|it| it.shard == moved.shard) {
                replicas.remove(place);
            }
        }
        for index in [moved.from, moved.to].into_iter().filter_map(|node| layout.index_of(node)) {
            let node = &layout.nodes()[index];
            if let Some(place) = self.targets.iter().position(|(_, other)| *other == index) {
                self.targets.remove(place);
            }
            self.insert_target(index, node);
            self.sources[index].gap_max = node.load(self.kind);
        }
    }

    pub(crate) fn find_move(&mut self, layout: &ReplicaLayout<'_>) -> Option<ReplicaMove> {
        let mut latest = None;
        loop {
            let from = self.choose_source()?;
            if let Some((searched, moved)) = latest
                && searched == from
            {
                return Some(moved);
            }
            let found = self.search_source(layout, from);
            self.sources[from].gap_max = found.map_or(f64::NEG_INFINITY, |(gap, _)| gap);
            latest = found.map(|(_, moved)| (from, moved));
        }
    }

    /// The first of the sources that may have the widest gap.
    fn choose_source(&self) -> Option<usize> {
        let mut best = None;
        let mut gap_max = f64::NEG_INFINITY;
        for (index, source) in self.sources.iter().enumerate() {
            if source.gap_max > gap_max {
                best = Some(index);
                gap_max = source.gap_max;
            }
        }
        best
    }

    /// Finds the move to the emptiest target that can take a replica. Also returns the gap.
    fn search_source(
        &mut self,
        layout: &ReplicaLayout<'_>,
        from: usize,
    ) -> Option<(f64, ReplicaMove)> {
        let nodes = layout.nodes();
        let source = &nodes[from];
        let lightest = self.sources[from].replicas.last()?.weight;
        let source_load = source.load(self.kind);
        if self.kind != LoadKind::Replicas && source_load <= self.far_fullness {
            return None;
        }
        let load_max = subtract_margin(source_load, source);
        for &(target_load, to) in &self.targets {
            let target = &nodes[to];
            if self.sources[from].is_ruled_out[to]
                || target.with(lightest).load(self.kind) > load_max
            {
                continue;
            }
            let replicas = &self.sources[from].replicas;
            let chosen = match self.kind {
                LoadKind::Replicas => self.choose_for_numbers(layout, replicas, source, target),
                LoadKind::ShareOf(_) => self.choose_for_relief(layout, replicas, source, target),
            };
            match chosen {
                Some(moved) => return Some((source_load - target_load, moved)),
                None => self.sources[from].is_ruled_out[to] = true,
            }
        }
        None
    }

    /// Chooses the replica after whose move the higher load of the two nodes is lowest.
    fn choose_for_relief(
        &self,
        layout: &ReplicaLayout<'_>,
        replicas: &[MovableReplica],
        source: &NodeLoad,
        target: &NodeLoad,
    ) -> Option<ReplicaMove> {
        let load_max = subtract_margin(source.load(self.kind), source);
        let mut best = None;
        let mut best_peak = f64::INFINITY;
        for replica in replicas {
            let source_load = source.without(replica.weight).load(self.kind);
            if source_load >= best_peak {
                // The remaining replicas are no heavier, so they would leave the source as full.
                break;
            }
            let target_load = target.with(replica.weight).load(self.kind);
            if target_load <= load_max
                && target_load < best_peak
                && let Some(moved) = self.check_move(layout, replica, source, target)
            {
                best = Some(moved);
                best_peak = source_load.max(target_load);
            }
        }
        best
    }

    /// Any replica evens out the numbers. Chooses one that also mixes heavy and light shards, so that
    /// the nodes fill at the same pace.
    fn choose_for_numbers(
        &self,
        layout: &ReplicaLayout<'_>,
        replicas: &[MovableReplica],
        source: &NodeLoad,
        target: &NodeLoad,
    ) -> Option<ReplicaMove> {
        let check = |replica| self.check_move(layout, replica, source, target);
        let mut best = None;
        let mut best_peak = f64::INFINITY;
        for similar in replicas.chunks(replicas.len().div_ceil(COMPARED_REPLICAS_MAX)) {
            let weight = similar[0].weight;
            let peak = source.without(weight).density().max(target.with(weight).density());
            if peak < best_peak
                && let Some(moved) = similar.iter().find_map(check)
            {
                best = Some(moved);
                best_peak = peak;
            }
        }
        best
    }

    fn check_move(
        &self,
        layout: &ReplicaLayout<'_>,
        replica: &MovableReplica,
        source: &NodeLoad,
        target: &NodeLoad,
    ) -> Option<ReplicaMove> {
        let moved = ReplicaMove { shard: replica.shard, from: source.id, to: target.id };
        let is_allowed = replica.zone_gain.with(target.zone) >= 0
            && !layout.nodes_of(moved.shard).contains(&moved.to)
            && self.respects_fullness(replica.weight, source, target)
            && (self.is_forced || layout.find_shortage(moved.shard, moved.to).is_none())
            && layout.used_share_after(moved) <= self.used_share_max;
        is_allowed.then_some(moved)
    }

    /// The rule that all kinds of load obey.
    fn respects_fullness(
        &self,
        weight: ResourceBytes,
        source: &NodeLoad,
        target: &NodeLoad,
    ) -> bool {
        let target_fullness = target.with(weight).fullness();
        let is_relief = source.without(weight).fullness() < source.fullness()
            && target_fullness <= subtract_margin(source.fullness(), source);
        let is_harmless = target_fullness <= target.fullness().max(self.far_fullness);
        is_relief || (is_harmless && self.kind == LoadKind::Replicas)
    }
}

/// The highest load that is clearly below `load` of `source`.
fn subtract_margin(load: f64, source: &NodeLoad) -> f64 {
    load * (1.0 - LOAD_MARGIN.min(0.5 / source.replicas as f64))
}
