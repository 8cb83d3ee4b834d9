use switchboard_engine::internal::{MoveStep, fs::sim::Random};

use super::*;
use crate::{
    checks::{check_room, check_split, check_zones, plan_drain},
    rebalance::plan_rebalance,
    test_views::{cluster, moved},
    view::{NodeFault, ResourceBytes},
};

const MIB: u64 = 1 << 20;

/// Returns the view after a rebalance, and the number of its moves.
fn balance(view: &PlacementView) -> (PlacementView, usize) {
    let mut view = view.clone();
    view.intent.is_rebalancing = true;
    let (rounds, end) = plan_rounds(&view);
    (end, rounds.concat().len())
}

fn count_replicas(view: &PlacementView) -> Vec<usize> {
    view.nodes.keys().map(|node| view.shards_on(*node).count()).collect()
}

fn drain(view: &PlacementView, node: NodeId) -> Result<Vec<ReplicaMove>, &'static str> {
    plan_drain(view.clone(), &[node].into(), false).map_err(|error| error.reason())
}

#[test]
fn a_balanced_cluster_gets_no_moves() {
    assert_eq!(balance(&cluster(&[""; 3], 16, &[1, 2, 3])).1, 0);
}

#[test]
fn new_nodes_get_their_share_on_request_and_with_the_fewest_moves() {
    let view = cluster(&[""; 5], 16, &[1, 2, 3]);
    assert_eq!(plan_round(&view).moves, []);
    let (after, moves) = balance(&view);
    let mut counts = count_replicas(&after);
    assert_eq!(moves, counts[3] + counts[4]);
    counts.sort_unstable();
    assert_eq!(counts, [9, 9, 10, 10, 10]);
}

#[test]
fn shards_with_one_replica_get_as_many_as_the_nodes_allow_in_other_zones() {
    let grow = |zones| count_replicas(&balance(&cluster(zones, 4, &[1])).0);
    assert_eq!(grow(&["a"]), [4]);
    assert_eq!(grow(&["a", "a"]), [4, 4]);
    assert_eq!(grow(&["a", "a", "b", "c"]), [2, 2, 4, 4]);
}

#[test]
fn draining_nodes_are_emptied() {
    let mut view = cluster(&[""; 4], 8, &[1, 2, 3]);
    assert_eq!(drain(&view, 1), Ok((0..8).map(|shard| moved(shard, 1, 4)).collect()));
    view.node(4).is_draining = true;
    assert_eq!(drain(&view, 1), Err("NOWHERE_TO_GO"));
}

#[test]
fn a_failed_node_keeps_its_replicas_and_gets_no_more() {
    for fault in [NodeFault::DiskFull, NodeFault::Sick("disk stalled"), NodeFault::Silent] {
        let mut view = cluster(&[""; 5], 8, &[1, 2, 3]);
        view.node(4).fault = Some(fault);
        assert_eq!(count_replicas(&balance(&view).0), [6, 6, 6, 0, 6]);
        assert!(drain(&view, 1).unwrap().iter().all(|it| it.to == 5));
        let obstacles = plan_rebalance(view, false).obstacles;
        assert!(obstacles[0].starts_with(&fault.describe(4)), "{obstacles:?}");

        let mut view = cluster(&[""; 4], 1, &[2, 3, 4]);
        view.node(4).fault = Some(fault);
        let plan = plan_rebalance(view, false);
        assert!(plan.rounds.is_empty() && plan.obstacles.is_empty());
    }
}

#[test]
fn a_rebalance_moves_no_sound_replica_beside_a_dead_one() {
    let mut view = cluster(&[""; 4], 4, &[1, 2, 3]);
    view.silence(3, 1);
    assert_eq!(count_replicas(&balance(&view).0), [4, 4, 2, 2]);
}

#[test]
fn a_node_gets_only_the_replicas_for_which_it_has_room() {
    let none = ResourceBytes::default();
    for (limits, figures) in [
        (ResourceBytes { values: 40 * MIB, ..none }, "62 MiB of memory for values"),
        (ResourceBytes { memory: 40 * MIB, ..none }, "62 MiB of memory, and its limit is 40 MiB"),
        (ResourceBytes { disk: 80 * MIB, ..none }, "94 MiB of disk space"),
    ] {
        let mut view = cluster(&[""; 4], 4, &[1, 2, 3]);
        let size = ResourceBytes { values: 30 * MIB, memory: 30 * MIB, disk: 30 * MIB };
        for shard in view.shards.values_mut() {
            shard.size = size;
        }
        view.node(4).limits = limits;
        let plan = plan_rebalance(view.clone(), false);
        assert_eq!(plan.rounds.concat().len(), 1);
        assert!(plan.obstacles[0].contains(figures), "{:?}", plan.obstacles);
        assert_eq!(drain(&view, 1), Err("NO_ROOM"));
        assert!(check_room(&view, &[moved(0, 1, 4)]).is_ok());
        assert!(check_room(&view, &[moved(0, 1, 4), moved(1, 1, 4)]).is_err());
        assert_eq!(plan_drain(view.clone(), &[1].into(), true).unwrap().len(), 4);
        assert_eq!(plan_rebalance(view, true).rounds.concat().len(), 3);
    }
}

#[test]
fn a_forced_drain_still_prefers_a_node_with_room() {
    let mut view = cluster(&[""; 5], 1, &[1, 2, 3]);
    view.shard(0).size.disk = 100;
    view.node(4).limits.disk = 50;
    assert_eq!(plan_drain(view, &[1].into(), true).unwrap(), [moved(0, 1, 5)]);
}

#[test]
fn a_full_node_can_be_replaced_by_an_equal_one_but_not_split() {
    let mut view = cluster(&[""; 4], 1, &[1, 2, 3]);
    let limits = ResourceBytes { values: 100, memory: 100, disk: 0 };
    for node in view.nodes.values_mut() {
        node.limits = limits;
        node.machine_bytes = 150;
    }
    assert!(check_split(&view, 2).is_ok());
    view.shard(0).size = ResourceBytes { values: 100, memory: 100, disk: 100 };
    assert_eq!(drain(&view, 1), Ok(vec![moved(0, 1, 4)]));
    assert_eq!(check_split(&view, 2).unwrap_err().reason(), "NO_ROOM");
}

#[test]
fn a_split_is_refused_if_its_new_shards_would_fill_one_node_with_message_ids() {
    let mut view = cluster(&[""; 3], 1, &[1, 2, 3]);
    view.node(2).machine_bytes = 256 * MIB;
    view.shard(0).size.memory = 32 * MIB;
    view.shard(0).undivided_bytes = 12 * MIB;
    assert!(check_split(&view, 4).is_ok());
    let error = check_split(&view, 16).unwrap_err();
    assert_eq!(error.reason(), "NO_ROOM");
    assert!(error.to_string().starts_with("on node 2, the split needs 235 MiB"), "{error}");
}

#[test]
fn a_split_needs_disk_space_for_the_copy_and_for_its_snapshot() {
    let mut view = cluster(&[""; 3], 1, &[1, 2, 3]);
    view.shard(0).size.disk = 100;
    view.node(1).limits.disk = 250;
    assert_eq!(check_split(&view, 2).unwrap_err().reason(), "NO_ROOM");
    view.node(1).limits.disk = 350;
    assert!(check_split(&view, 2).is_ok());
}

#[test]
fn replicas_are_spread_over_zones() {
    let (after, _) = balance(&cluster(&["a", "a", "b", "c"], 4, &[1, 2, 3]));
    assert!(after.shards.values().all(|shard| after.majority_zone(&shard.replicas).is_none()));
}

#[test]
fn a_zone_gets_no_majority_that_can_be_avoided() {
    let mut view = cluster(&["a", "b", "c", "a", "c"], 1, &[1, 2, 3]);
    assert_eq!(drain(&view, 3), Ok(vec![moved(0, 3, 5)]));
    assert!(check_zones(&view, &[moved(0, 3, 4)]).is_err());
    view.silence(5, 1);
    assert_eq!(drain(&view, 3), Err("ZONE_MAJORITY"));
    assert_eq!(plan_drain(view.clone(), &[3].into(), true).unwrap(), [moved(0, 3, 4)]);
    view.nodes.remove(&5);
    assert_eq!(drain(&view, 3), Ok(vec![moved(0, 3, 4)]));
}

#[test]
fn a_surplus_copy_goes_but_never_one_of_three_sound_ones() {
    let mut view = cluster(&["a", "b", "b", "c"], 1, &[1, 2, 3, 4]);
    assert_eq!(count_replicas(&balance(&view).0), [1, 1, 0, 1]);
    assert_eq!(drain(&view, 2), Ok(vec![moved(0, 2, 0)]));
    view.silence(1, 1);
    assert_eq!(count_replicas(&balance(&view).0), [0, 1, 1, 1]);
    assert_eq!(drain(&view, 2), Err("NOWHERE_TO_GO"));
}

#[test]
fn current_moves_count_as_done() {
    let mut view = cluster(&[""; 4], 4, &[1, 2, 3]);
    for replica in plan_rebalance(view.clone(), false).rounds.concat() {
        view.begin(replica, MoveStep::Waiting);
    }
    let (after, moves) = balance(&view);
    assert_eq!((count_replicas(&after), moves), (vec![3; 4], 0));
}

#[test]
fn a_split_is_advised_only_if_a_sound_node_would_stay_empty() {
    for (nodes, shards, factor) in [(3, 1, None), (5, 1, Some(8)), (6, 2, None), (7, 2, Some(4))] {
        let view = cluster(&vec![""; nodes], shards, &[1, 2, 3]);
        assert_eq!(plan_rebalance(view, false).split.map(|it| it.factor), factor);
    }
    let mut view = cluster(&[""; 4], 1, &[1, 2, 3]);
    view.silence(1, 1);
    assert_eq!(plan_rebalance(view, false).split, None);
}

fn random_cluster(random: &mut Random) -> PlacementView {
    let count = 1 + random.below(7);
    let zone_count = 1 + random.below(4);
    let zones = (0..count).map(|_| ["", "a", "b", "c"][random.below(zone_count) as usize]);
    let zones = Vec::from_iter(zones);
    let mut view = cluster(&zones, random.below(20) as u32, &[]);
    for node in view.nodes.values_mut() {
        node.is_draining = random.one_in(5);
        node.fault =
            [NodeFault::Silent, NodeFault::DiskFull].get(random.below(12) as usize).copied();
        node.limits.values = random.below(200);
    }
    for shard in view.shards.values_mut() {
        shard.size.values = random.below(10);
        shard.replicas.clear();
        for node in 1..=count {
            if shard.replicas.len() < 4 && random.one_in(2) {
                shard.replicas.push(node);
            }
        }
        if shard.replicas.is_empty() {
            shard.replicas.push(1 + random.below(count));
        }
    }
    view.intent.is_rebalancing = true;
    view
}

#[test]
fn plans_of_random_clusters_end_and_weaken_no_shard() {
    let mut random = Random::new(1);
    for _ in 0..300 {
        let mut view = random_cluster(&mut random);
        let (rounds, _) = plan_rounds(&view);
        for round in rounds {
            let after = finish_moves(&view, &round);
            for ReplicaMove { shard, from, to } in round {
                let nodes = &view.shards[&shard].replicas;
                assert!(from == 0 || nodes.contains(&from));
                assert!(!nodes.contains(&to));
                assert!(to == 0 || (view.is_sound(to) && view.keeps_replicas(to)));
                let sound_min = view.count_sound(nodes).min(REPLICAS_PER_SHARD);
                assert!(view.count_sound(&after.shards[&shard].replicas) >= sound_min);
            }
            view = after;
        }
        let mut holders = view.shards.values().flat_map(|shard| &shard.replicas);
        let are_drains_done = holders.all(|node| view.keeps_replicas(*node));
        assert_eq!(are_drains_done, plan_round(&view).obstacles.is_empty());
    }
}
