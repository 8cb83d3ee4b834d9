//! Places the replicas of a cluster that has none yet, by the rules of a rebalance.

use std::collections::BTreeMap;

use switchboard_raft::{NodeId, NodeMemoryLimit};

use crate::{
    layout::ReplicaLayout,
    limits::REPLICAS_PER_SHARD,
    meta_voters::choose_first_voters,
    planner::plan_rounds,
    view::{PlacementView, ResourceBytes, Weighing},
};

pub struct FirstPlacement {
    /// The nodes of each shard.
    pub replicas: BTreeMap<u32, Vec<NodeId>>,
    pub meta_voters: Vec<NodeId>,
}

/// `zones` has each node with its zone, which is empty if unknown. `memory_bytes` has each shard with the
/// memory of all its data. The nodes do not run yet, so they count as equal, and as barely large enough.
pub fn plan_first_placement(
    zones: &BTreeMap<NodeId, String>,
    memory_bytes: &BTreeMap<u32, u64>,
) -> FirstPlacement {
    let mut view = PlacementView { weighing: Weighing::ForMemory, ..PlacementView::default() };
    for (id, zone) in zones {
        view.add_node(*id, zone.clone(), NodeMemoryLimit::fixed(u64::MAX));
    }
    for (shard, bytes) in memory_bytes {
        view.add_shard(*shard, Vec::new(), ResourceBytes { memory: *bytes, ..Default::default() });
    }

    let mut layout = ReplicaLayout::new(&view);
    let mut shards = Vec::from_iter(memory_bytes.keys().copied());
    layout.sort_heaviest_first(&mut shards);
    for shard in shards {
        for _ in 0..REPLICAS_PER_SHARD {
            if let Ok(copy) = layout.choose_target(shard, 0, false) {
                layout.add_move(copy);
            }
        }
    }
    let mut placed = view.clone();
    for (shard, placement) in &mut placed.shards {
        placement.replicas = layout.nodes_of(*shard).to_vec();
    }
    placed.intent.is_rebalancing = true;
    let (_, balanced) = plan_rounds(&placed);
    FirstPlacement {
        meta_voters: Vec::from_iter(choose_first_voters(&balanced)),
        replicas: balanced.shards.into_iter().map(|(shard, it)| (shard, it.replicas)).collect(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn place(zones: &[&str], shards: u32) -> FirstPlacement {
        let zones = (1..).zip(zones.iter().map(|zone| (*zone).to_owned())).collect();
        plan_first_placement(&zones, &(0..shards).map(|shard| (shard, 0)).collect())
    }

    fn count_replicas(placement: &FirstPlacement, node: NodeId) -> usize {
        placement.replicas.values().filter(|nodes| nodes.contains(&node)).count()
    }

    #[test]
    fn each_shard_gets_up_to_three_copies_and_each_node_its_share() {
        for nodes in 1..=7 {
            let placement = place(&vec![""; nodes], 16);
            let copies = nodes.min(REPLICAS_PER_SHARD);
            assert!(placement.replicas.values().all(|it| it.len() == copies));
            for node in 1..=nodes as NodeId {
                let share = count_replicas(&placement, node);
                assert!([16 * copies / nodes, (16 * copies).div_ceil(nodes)].contains(&share));
            }
        }
    }

    #[test]
    fn a_large_shard_gets_nodes_of_its_own() {
        let zones = (1..=6).map(|node| (node, String::new())).collect();
        let mut memory_bytes = BTreeMap::from_iter((0..8).map(|shard| (shard, 5 << 20)));
        memory_bytes.insert(5, 60 << 20);
        let placement = plan_first_placement(&zones, &memory_bytes);
        assert!(placement.replicas[&5].iter().all(|node| count_replicas(&placement, *node) == 1));
    }

    #[test]
    fn copies_and_votes_are_spread_over_the_zones() {
        let zones = ["a", "a", "a", "b", "b", "c"];
        let count_zones = |nodes: &[NodeId]| {
            BTreeSet::from_iter(nodes.iter().map(|node| zones[*node as usize - 1])).len()
        };
        let placement = place(&zones, 8);
        assert!(placement.replicas.values().all(|nodes| count_zones(nodes) == 3));
        assert_eq!(placement.meta_voters, [1, 2, 4, 5, 6]);
    }
}
