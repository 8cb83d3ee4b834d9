//! Finds the moves of one round that take load from full nodes to emptier ones.
//!
//! The search is greedy. It takes the pair of nodes with the widest gap in load between which a replica
//! can move. The target must end clearly emptier than the source was, so each move lowers the higher of
//! two loads, and planning terminates.

use switchboard_engine::internal::ReplicaMove;
use switchboard_raft::NodeId;

use crate::layout::{NodeLoad, ReplicaLayout, ZoneGain};

/// A target is clearly emptier if it stays below its source by this share of the source's load. Half of
/// the source's average replica is enough too. Without a margin, growing shards would move back and forth.
const LOAD_MARGIN: f64 = 0.05;

struct MovableReplica {
    shard: u32,
    weight: f64,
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
    sources: Vec<MoveSource>,
    /// The nodes that can take replicas, each with its load after a further average one. The emptiest
    /// comes first.
    targets: Vec<(f64, usize)>,
    average_weight: f64,
    /// The fullness of the fullest node before this round. No move may exceed it.
    fullness_max: f64,
    is_forced: bool,
}

impl Balancer {
    /// `replicas` are the shards and the nodes of those that may move.
    pub(crate) fn new(
        layout: &ReplicaLayout<'_>,
        replicas: &[(u32, NodeId)],
        is_forced: bool,
    ) -> Self {
        let nodes = layout.nodes();
        let mut sources = Vec::from_iter(nodes.iter().map(|node| MoveSource {
            replicas: Vec::new(),
            is_ruled_out: vec![false; nodes.len()],
            gap_max: node.load(),
        }));
        for &(shard, node) in replicas {
            let Some(index) = layout.index_of(node) else { continue };
            let weight = layout.weight(shard);
            let zone_gain = layout.zone_gain(shard, node);
            sources[index].replicas.push(MovableReplica { shard, weight, zone_gain });
        }
        for source in &mut sources {
            source.replicas.sort_by(|a, b| b.weight.total_cmp(&a.weight));
        }
        let mut balancer = Self {
            sources,
            targets: Vec::new(),
            average_weight: layout.average_weight(),
            fullness_max: layout.fullness_max(),
            is_forced,
        };
        for (index, node) in nodes.iter().enumerate() {
            balancer.insert_target(index, node);
        }
        balancer
    }

    fn insert_target(&mut self, index: usize, node: &NodeLoad) {
        if node.keeps_replicas && node.is_sound {
            let target = (node.load_with(self.average_weight), index);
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
            self.sources[index].gap_max = node.load();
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
        let load_max = source.load() * (1.0 - LOAD_MARGIN.min(0.5 / source.replicas as f64));
        for &(target_load, to) in &self.targets {
            let target = &nodes[to];
            if target.load_with(lightest) > load_max || self.sources[from].is_ruled_out[to] {
                continue;
            }
            let replicas = &self.sources[from].replicas;
            match self.choose_replica(layout, replicas, source, target, load_max) {
                Some(moved) => return Some((source.load() - target_load, moved)),
                None => self.sources[from].is_ruled_out[to] = true,
            }
        }
        None
    }

    /// Chooses the replica after whose move the fuller of the two nodes is emptiest.
    fn choose_replica(
        &self,
        layout: &ReplicaLayout<'_>,
        replicas: &[MovableReplica],
        source: &NodeLoad,
        target: &NodeLoad,
        load_max: f64,
    ) -> Option<ReplicaMove> {
        let mut best = None;
        let mut best_peak = f64::INFINITY;
        for replica in replicas {
            let source_load = source.load_with(-replica.weight);
            if source_load >= best_peak {
                // The remaining replicas are no heavier, so they would leave the source as full.
                break;
            }
            let target_load = target.load_with(replica.weight);
            if target_load > load_max
                || target_load >= best_peak
                || replica.zone_gain.with(target.zone) < 0
            {
                continue;
            }
            let moved = ReplicaMove { shard: replica.shard, from: source.id, to: target.id };
            if self.is_allowed(layout, moved) {
                best = Some(moved);
                best_peak = source_load.max(target_load);
            }
        }
        best
    }

    fn is_allowed(&self, layout: &ReplicaLayout<'_>, moved: ReplicaMove) -> bool {
        !layout.nodes_of(moved.shard).contains(&moved.to)
            && (self.is_forced || layout.find_shortage(moved.shard, moved.to).is_none())
            && layout.fullness_after(moved) <= self.fullness_max
    }
}
