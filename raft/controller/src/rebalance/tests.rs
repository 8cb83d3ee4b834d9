use std::collections::BTreeSet;

use switchboard_engine::internal::{MoveStep, fs::sim::Random};
use switchboard_raft::NodeMemoryLimit;

use super::*;
use crate::{
    checks::plan_drain,
    decision::decide,
    layout::apply_move,
    limits::FAR_FULLNESS,
    test_views::{LOST_SECONDS, moved},
    view::ResourceBytes,
};

mod backlogs;

const MIB: u64 = 1 << 20;

/// A shard that has only values.
fn values(bytes: u64) -> ResourceBytes {
    ResourceBytes { values: bytes, memory: bytes, disk: 0 }
}

/// Nodes with ids from 1, each with its limit in MiB and a letter of `zones`, if it has one left. Nodes
/// 1 to 3 have all shards.
fn sized_cluster(node_mib: &[u64], zones: &str, shard_mib: &[u64]) -> PlacementView {
    let mut view = PlacementView::default();
    let mut zones = zones.chars().map(String::from);
    for (node, mib) in (1..).zip(node_mib) {
        view.add_node(node, zones.next().unwrap_or_default(), NodeMemoryLimit::fixed(mib * MIB));
    }
    for (shard, mib) in (0..).zip(shard_mib) {
        view.add_shard(shard, vec![1, 2, 3], values(mib * MIB));
    }
    view
}

fn configure_limit(view: &mut PlacementView, mib: u64) {
    for node in view.nodes.values_mut() {
        let limit = NodeMemoryLimit { bytes_max: mib * MIB, ..node.memory_limit.unwrap() };
        node.limits = ResourceBytes { disk: node.limits.disk, ..ResourceBytes::limits_of(limit) };
        node.memory_limit = Some(limit);
    }
}

fn make_move(view: &mut PlacementView, moved: ReplicaMove) {
    let shard = view.shard(moved.shard);
    shard.replicas = apply_move(&shard.replicas, moved);
}

/// Plans a rebalance, and makes its moves.
fn rebalance(view: &mut PlacementView) -> RebalancePlan {
    let plan = plan_rebalance(view.clone(), false);
    for moved in plan.rounds.concat() {
        make_move(view, moved);
    }
    plan
}

fn count_replicas(view: &PlacementView) -> Vec<usize> {
    view.nodes.keys().map(|node| view.shards_on(*node).count()).collect()
}

fn list_used_mib(view: &PlacementView) -> Vec<u64> {
    let sum = |node: &NodeId| view.shards_on(*node).map(|(_, it)| it.size.values / MIB).sum();
    view.nodes.keys().map(sum).collect()
}

/// Six nodes in three zones. The odd ones have a shard with a large customer.
fn skewed_cluster() -> PlacementView {
    let mut view = sized_cluster(&[85; 6], "aabbcc", &[63, 7, 7, 7, 7, 7, 7, 7]);
    for (shard, placed) in &mut view.shards {
        placed.replicas = if shard % 2 == 0 { vec![1, 3, 5] } else { vec![2, 4, 6] };
    }
    view
}

#[test]
fn a_small_node_takes_no_room_away() {
    let plan = rebalance(&mut sized_cluster(&[1280, 1280, 1280, 42], "", &[0; 8]));
    assert!(plan.rounds.is_empty() && plan.obstacles.is_empty() && plan.split.is_none());
    let expected = [
        "the room in memory stays at 1.2 GiB",
        "nodes 1, 2 and 3 limit the room: the smallest of them has memory for 1.2 GiB of data",
        "a replica on node 4 would add no room, so none goes there",
    ];
    assert_eq!(plan.remarks, expected);
}

#[test]
fn an_empty_cluster_is_spread_by_the_sizes_of_its_nodes() {
    let mut view = sized_cluster(&[400, 400, 400, 200, 100], "", &[0; 20]);
    let plan = rebalance(&mut view);
    assert_eq!(count_replicas(&view), [16, 16, 16, 8, 4]);
    assert_eq!(plan.rounds.concat().len(), 12);
    assert_eq!(plan.remarks[0], "the room in memory rises from 400.0 MiB to 500.0 MiB");
}

#[test]
fn the_nodes_of_a_large_shard_are_relieved_but_only_on_request() {
    let mut view = skewed_cluster();
    assert_eq!(list_used_mib(&view), [84, 28, 84, 28, 84, 28]);
    assert_eq!(decide(&view).new_moves, []);
    let plan = rebalance(&mut view);
    assert_eq!(list_used_mib(&view), [63, 49, 63, 49, 63, 49]);
    assert_eq!(plan.rounds.concat().len(), 9);
    assert_eq!(plan.remarks[0], "the room in memory rises from 113.3 MiB to 151.1 MiB");
    assert!(plan.remarks[1].starts_with("shard 0 limits the room: it has 63.0 MiB"));
}

#[test]
fn a_rebalance_keeps_the_moves_with_which_an_operator_has_made_room() {
    let mut view = skewed_cluster();
    for shard in [2, 4, 6] {
        view.shard(shard).replicas = vec![2, 4, 6];
    }
    assert!(rebalance(&mut view).rounds.is_empty());
}

#[test]
fn small_shards_do_not_move_for_a_small_difference_between_large_ones() {
    let mut view = sized_cluster(&[4_000; 6], "", &[1_000, 980, 0, 0, 0, 0, 0, 0]);
    for shard in [1, 3, 5, 7] {
        view.shard(shard).replicas = vec![4, 5, 6];
    }
    assert!(rebalance(&mut view).rounds.is_empty());
}

#[test]
fn moves_in_progress_count_before_their_nodes_report_them() {
    let mut view = sized_cluster(&[400, 400, 400, 200, 100], "", &[5; 20]);
    let plan = plan_rebalance(view.clone(), false);
    assert_eq!(plan.rounds.len(), 1);
    for moved in &plan.rounds[0] {
        view.begin(*moved, MoveStep::CatchingUp);
    }
    let later = plan_rebalance(view, false);
    assert_eq!(later.rounds.concat(), []);
    assert_eq!(later.room, plan.room);
}

#[test]
fn equal_nodes_with_similar_shards_get_the_plan_that_counts_replicas() {
    let mut random = Random::new(1);
    for (zones, setting_mib) in [("", None), ("abcabca", None), ("", Some(20_000))] {
        let node_mib = Vec::from_iter((0..7).map(|_| 4_000 + random.below(20)));
        let shard_mib = Vec::from_iter((0..32).map(|_| 100 + random.below(6)));
        let mut view = sized_cluster(&node_mib, zones, &shard_mib);
        if let Some(mib) = setting_mib {
            configure_limit(&mut view, mib);
        }
        let counting = PlacementView { weighing: Weighing::ByCount, ..view.clone() };
        assert_eq!(plan_rebalance(view, false).rounds, plan_rebalance(counting, false).rounds);
    }
}

#[test]
fn zones_come_before_room() {
    let mut view = sized_cluster(&[1000, 1000, 1000, 100], "aabc", &[0; 4]);
    let plan = rebalance(&mut view);
    assert_eq!(count_replicas(&view), [2, 2, 4, 4]);
    assert_eq!(plan.remarks[0], "warning: the room in memory falls from 1000.0 MiB to 100.0 MiB");
}

#[test]
fn a_loss_of_room_that_rounding_would_hide_is_a_warning() {
    let change = crate::RoomChange { bytes_before: 1_175 << 20, bytes_after: 1_080 << 20 };
    assert_eq!(change.to_string(), "warning: the room in memory falls by 95.0 MiB to 1.1 GiB");
}

#[test]
fn the_zone_that_needs_a_node_is_named() {
    let plan = rebalance(&mut sized_cluster(&[100; 5], "abcab", &[0; 8]));
    assert_eq!(plan.remarks[0], "the room in memory stays at 100.0 MiB");
    assert!(plan.remarks[1].starts_with("zone `c` limits the room"), "{:?}", plan.remarks);
    assert_eq!(plan.split, None);
    let plan = rebalance(&mut sized_cluster(&[100; 4], "abca", &[0; 8]));
    assert!(plan.remarks[1].starts_with("zones `b` and `c` limit the room"), "{:?}", plan.remarks);
    let plan = rebalance(&mut sized_cluster(&[100; 5], "abcde", &[0; 8]));
    assert_eq!(plan.remarks[0], "the room in memory rises from 100.0 MiB to 160.0 MiB");
}

#[test]
fn a_setting_that_limits_the_room_is_named() {
    let mut view = sized_cluster(&[1000; 6], "", &[0; 2]);
    configure_limit(&mut view, 500);
    let plan = rebalance(&mut view);
    assert_eq!(plan.remarks[0], "the room in memory stays at 500.0 MiB");
    assert!(plan.remarks[1].contains("`limits.value_memory_bytes_max` limits the room"));
}

#[test]
fn a_node_keeps_the_replicas_that_raise_its_configured_limit() {
    let mut view = skewed_cluster();
    configure_limit(&mut view, 200);
    assert!(rebalance(&mut view).rounds.is_empty());
}

#[test]
fn a_split_is_advised_if_it_gives_clearly_more_room() {
    let advise = |node_mib: &[u64], shard_mib: &[u64]| {
        let split = rebalance(&mut sized_cluster(node_mib, "", shard_mib)).split?;
        Some((split.factor, split.room_bytes? / MIB))
    };
    assert_eq!(advise(&[300; 4], &[0; 2]), Some((2, 400)));
    assert_eq!(advise(&[300; 4], &[0; 4]), None);
    assert_eq!(advise(&[300; 6], &[200, 2, 2, 2]), Some((2, 583)));
    assert_eq!(advise(&[300, 300, 300, 10], &[0]), None);
}

#[test]
fn a_small_disk_only_forbids_a_relief() {
    let mut view = skewed_cluster();
    for shard in view.shards.values_mut() {
        shard.size.disk = shard.size.values;
    }
    for node in view.nodes.values_mut() {
        node.limits.disk = 1000 * MIB;
    }
    view.node(2).limits.disk = 40 * MIB;
    let plan = rebalance(&mut view);
    assert_eq!(list_used_mib(&view), [84, 28, 63, 49, 63, 49]);
    assert_eq!(plan.obstacles, [""; 0]);
    assert!(plan.remarks[2].contains("node 2 would need 44 MiB of disk"), "{:?}", plan.remarks);
}

#[test]
fn drains_and_replacements_choose_the_node_that_ends_emptiest() {
    let mut view = sized_cluster(&[400, 400, 400, 100, 300], "", &[0; 8]);
    let count_targets = |moves: Vec<ReplicaMove>| {
        [4, 5].map(|node| moves.iter().filter(|moved| moved.to == node).count())
    };
    assert_eq!(count_targets(plan_drain(view.clone(), &[1].into(), false).unwrap()), [2, 6]);
    view.silence(1, LOST_SECONDS);
    view.node(1).memory_limit = None;
    assert_eq!(count_targets(decide(&view).new_moves), [2, 6]);
    assert_eq!(plan_rebalance(view, false).room, None, "node 1 has not told its limit");
}

#[test]
fn a_drain_places_the_largest_shard_first() {
    let view = sized_cluster(&[400; 5], "", &[10, 10, 20]);
    let moves = plan_drain(view, &[1].into(), false).unwrap();
    assert_eq!(moves, [moved(2, 1, 4), moved(0, 1, 5), moved(1, 1, 5)]);
}

#[test]
fn nodes_that_are_drained_together_give_each_other_no_replica() {
    let mut view = sized_cluster(&[1000; 8], "", &[0; 16]);
    rebalance(&mut view);
    let together = plan_drain(view.clone(), &BTreeSet::from_iter(4..=8), false).unwrap();
    assert_eq!(together.len(), 30);
    assert!(together.iter().all(|moved| moved.to <= 3));
    let too_many = plan_drain(view.clone(), &BTreeSet::from_iter(3..=8), false);
    assert_eq!(too_many.unwrap_err().reason(), "NOWHERE_TO_GO");

    let mut one_by_one = 0;
    for node in 4..=8 {
        for moved in plan_drain(view.clone(), &[node].into(), false).unwrap() {
            make_move(&mut view, moved);
            one_by_one += 1;
        }
        view.nodes.remove(&node);
    }
    assert!(one_by_one > 40, "{one_by_one}");
}

/// Up to 8 nodes of mixed sizes and zones. Each shard has three replicas on random nodes.
fn random_cluster(random: &mut Random) -> PlacementView {
    let node_count = 3 + random.below(6);
    let zone_count = random.below(5);
    let size_count = 1 + random.below(5);
    let mut view = PlacementView::default();
    for node in 1..=node_count {
        let zone =
            if zone_count == 0 { String::new() } else { random.below(zone_count).to_string() };
        let mib = (2_000 >> random.below(size_count)) + random.below(5);
        view.add_node(node, zone, NodeMemoryLimit::fixed(mib * MIB));
    }
    let skew = [1, 1, 4, 40][random.below(4) as usize];
    let shard_count = 1 << random.below(6);
    let unit = (MIB << random.below(9)).div_ceil(shard_count).max(MIB);
    let has_messages = random.one_in(2);
    for shard in 0..shard_count as u32 {
        let mut replicas = BTreeSet::new();
        while replicas.len() < REPLICAS_PER_SHARD {
            replicas.insert(1 + random.below(node_count));
        }
        let factor = if random.one_in(4) { 1 + random.below(skew) } else { 1 };
        let mut size = values(factor * (4 * unit + random.below(unit)));
        if has_messages {
            size.values = random.below(size.memory);
            size.disk = size.memory * random.below(20);
        }
        view.add_shard(shard, Vec::from_iter(replicas), size);
    }
    for node in view.nodes.values_mut() {
        node.limits.disk = (40_000 >> random.below(size_count)) * MIB;
    }
    if random.one_in(5) {
        configure_limit(&mut view, 500 << random.below(4));
    }
    view
}

fn count_zones(view: &PlacementView, shard: u32) -> usize {
    let nodes = &view.shards[&shard].replicas;
    let named = BTreeSet::from_iter(nodes.iter().map(|node| view.zone(*node)));
    if named.contains("") { nodes.len() } else { named.len() }
}

/// The highest share of a limit that a node uses. Beyond their machines, equal nodes with similar
/// shards are as full as chance makes them, so their machines count.
fn measure_fullest(view: &PlacementView) -> f64 {
    let counts_replicas = LoadScale::new(view).counts_replicas();
    let mut fullest = 0.0_f64;
    for (id, node) in &view.nodes {
        let sizes = Vec::from_iter(view.shards_on(*id).map(|(_, shard)| shard.size));
        let replicas = if counts_replicas { 0 } else { sizes.len() };
        let memory = node.memory_limit.unwrap().state_bytes_for(replicas, view.shards.len());
        let used = sizes.into_iter().fold(ResourceBytes::default(), ResourceBytes::plus);
        let limits = ResourceBytes { values: 0, memory, disk: node.limits.disk };
        fullest = fullest.max(used.highest_share_of(limits));
    }
    fullest
}

#[test]
fn no_plan_breaks_a_zone_rule_or_takes_a_node_nearer_to_a_limit_and_the_next_one_is_empty() {
    let mut relieved_count = 0;
    for seed in 0..600 {
        let mut view = random_cluster(&mut Random::new(seed));
        view.intent.is_rebalancing = true;
        let (rounds, _) = plan_rounds(&view);
        let fullest_before = measure_fullest(&view);
        let mut fullest_max = fullest_before.max(FAR_FULLNESS);
        for moved in rounds.concat() {
            let zones_before = count_zones(&view, moved.shard);
            make_move(&mut view, moved);
            let zones = count_zones(&view, moved.shard);
            assert!(zones >= zones_before, "seed {seed}: {moved:?}");
            assert_eq!(BTreeSet::from_iter(&view.shards[&moved.shard].replicas).len(), 3);
            if zones > zones_before {
                // Zones come first.
                fullest_max = fullest_max.max(measure_fullest(&view));
            }
            assert!(measure_fullest(&view) <= fullest_max, "seed {seed}: {moved:?}");
        }
        relieved_count += usize::from(measure_fullest(&view) < fullest_before);

        let next = plan_rebalance(view.clone(), false);
        assert_eq!(next.rounds.concat(), [], "seed {seed}");
        let all_zones = BTreeSet::from_iter(view.nodes.values().map(|node| &node.zone)).len();
        let is_spread = |shard: &u32| count_zones(&view, *shard) >= all_zones.min(3);
        let is_explained = !next.obstacles.is_empty();
        assert!(view.shards.keys().all(is_spread) || is_explained, "seed {seed}");
    }
    assert!(relieved_count > 200, "{relieved_count}");
}

/// Takes the controller's decisions until the rebalance ends. During each round, each shard grows by up
/// to a tenth. Returns the number of moves, and the room at the end in MiB.
fn rebalance_while_shards_grow(seed: u64, weighing: Weighing) -> (usize, u64) {
    let mut random = Random::new(seed);
    let shard_mib = (0..64).map(|_| if random.one_in(8) { 2 + random.below(60) } else { 4 });
    let node_mib = [400, 400, 400, 800, 800, 200, 100, 50];
    let mut view = sized_cluster(&node_mib, "", &Vec::from_iter(shard_mib));
    view.weighing = weighing;
    // The plan by count would stop at full nodes.
    view.intent.is_rebalance_forced = true;
    view.intent.is_rebalancing = true;
    let mut move_count = 0;
    for _ in 0..12 {
        let decision = decide(&view);
        if !decision.intent.is_rebalancing {
            return (move_count, measure_room(&view).unwrap().bytes / MIB);
        }
        move_count += decision.new_moves.len();
        for moved in decision.new_moves {
            make_move(&mut view, moved);
        }
        for shard in view.shards.values_mut() {
            shard.size.values += random.below(shard.size.values / 10);
        }
    }
    panic!("seed {seed}: the rebalance does not end");
}

#[test]
fn a_rebalance_of_many_shards_ends_while_they_grow() {
    for seed in 0..20 {
        let (moves, room_mib) = rebalance_while_shards_grow(seed, Weighing::AsReported);
        let (counted_moves, counted_room_mib) =
            rebalance_while_shards_grow(seed, Weighing::ByCount);
        println!(
            "seed {seed}: {moves} moves give {room_mib} MiB; by count, {counted_moves} moves give \
             {counted_room_mib} MiB"
        );
        assert!(moves <= counted_moves * 5 / 4 && room_mib > 2 * counted_room_mib, "seed {seed}");
    }
}
