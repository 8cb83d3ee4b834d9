//! Plans for shards that hold more than values.

use super::*;
use crate::{checks::check_room, room::measure_room_bytes};

/// Gives each shard this much memory of messages, in MiB, in place of those that it had.
fn set_messages(view: &mut PlacementView, mib: &[u64]) {
    for (shard, mib) in view.shards.values_mut().zip(mib) {
        shard.size.memory = shard.size.values + mib * MIB;
    }
}

fn sum_mib(view: &PlacementView, resource: Resource) -> Vec<u64> {
    let sum = |node| view.shards_on(node).map(|(_, it)| it.size.get(resource) / MIB).sum();
    view.nodes.keys().copied().map(sum).collect()
}

/// 16 shards, of which the first has all values.
fn cluster_with_one_tag(node_mib: &[u64], tag_mib: u64) -> PlacementView {
    let mut shard_mib = [0; 16];
    shard_mib[0] = tag_mib;
    sized_cluster(node_mib, "", &shard_mib)
}

/// Six nodes with ample memory. The first two of eight shards have most bodies, and share their nodes.
fn cluster_with_bodies(disk_mib: u64) -> PlacementView {
    let mut view = sized_cluster(&[4_000; 6], "", &[0; 8]);
    for (shard, placed) in &mut view.shards {
        placed.size.disk = if *shard < 2 { 300 * MIB } else { 10 * MIB };
        placed.replicas = if *shard < 4 { vec![1, 2, 3] } else { vec![4, 5, 6] };
    }
    for node in view.nodes.values_mut() {
        node.limits.disk = disk_mib * MIB;
    }
    view
}

#[test]
fn far_from_the_limits_replicas_are_spread_by_the_sizes_of_the_nodes() {
    for (node_mib, expected) in [
        ([84; 6], [8; 6]),
        ([4_000; 6], [8; 6]),
        ([2_000, 2_000, 2_000, 4_000, 1_000, 1_000], [8, 8, 8, 16, 4, 4]),
    ] {
        let mut view = cluster_with_one_tag(&node_mib, 20);
        rebalance(&mut view);
        assert_eq!(count_replicas(&view), expected);
        assert!(rebalance(&mut view).rounds.is_empty());
    }
}

#[test]
fn a_plan_that_spreads_the_load_says_how_much_room_a_later_one_gives() {
    let plan = rebalance(&mut cluster_with_one_tag(&[2_000; 6], 20));
    assert_eq!(plan.remarks[0], "the room in memory rises from 2.0 GiB to 2.5 GiB");
    assert!(plan.remarks[2].ends_with("raises the room to about 3.4 GiB"), "{:?}", plan.remarks);
}

#[test]
fn a_setting_that_all_nodes_share_does_not_keep_replicas_from_spreading() {
    let mut view = cluster_with_one_tag(&[40_000; 6], 400);
    configure_limit(&mut view, 500);
    rebalance(&mut view);
    assert_eq!(count_replicas(&view), [8; 6]);
}

#[test]
fn a_node_with_a_lower_setting_counts_as_smaller() {
    let mut view = sized_cluster(&[1_200; 4], "", &[0; 16]);
    view.add_node(
        4,
        String::new(),
        NodeMemoryLimit { bytes_max: 240 * MIB, default_bytes: 1_200 * MIB },
    );
    rebalance(&mut view);
    assert_eq!(count_replicas(&view), [15, 15, 15, 3]);
}

#[test]
fn equal_nodes_get_equal_shares_of_a_backlog_beside_one_tag() {
    for (node_mib, replicas) in [(70, 3..=5), (4_000, 4..=4)] {
        let mut view = sized_cluster(&[node_mib; 6], "", &[8, 0, 0, 0, 0, 0, 0, 0]);
        set_messages(&mut view, &[7; 8]);
        rebalance(&mut view);
        assert!(count_replicas(&view).iter().all(|count| replicas.contains(count)));
        assert!(sum_mib(&view, Resource::Memory).iter().all(|mib| *mib <= 36));
    }
}

#[test]
fn spreading_by_size_separates_heavy_shards() {
    let mut view = sized_cluster(&[4_000; 6], "", &[0; 16]);
    set_messages(&mut view, &[200, 200]);
    rebalance(&mut view);
    assert_eq!(count_replicas(&view), [8; 6]);
    assert_eq!(sum_mib(&view, Resource::Memory), [200; 6]);
}

#[test]
fn nodes_that_are_full_of_messages_are_relieved() {
    let mut view = skewed_cluster();
    for shard in view.shards.values_mut() {
        shard.size.values = 0;
    }
    let plan = rebalance(&mut view);
    assert_eq!(sum_mib(&view, Resource::Memory), [63, 49, 63, 49, 63, 49]);
    assert_eq!(plan.remarks[0], "the room in memory rises from 113.3 MiB to 151.1 MiB");
}

#[test]
fn disks_that_are_full_of_bodies_are_relieved_and_have_their_own_room() {
    assert!(rebalance(&mut cluster_with_bodies(10_000)).rounds.is_empty());

    let mut view = cluster_with_bodies(1_000);
    let plan = rebalance(&mut view);
    assert!(sum_mib(&view, Resource::Disk).iter().all(|mib| (320..=340).contains(mib)));
    assert_eq!(count_replicas(&view), [4; 6]);
    let expected = "the room on disk rises from 1.0 GiB to 2.0 GiB, and the disk of node 1 fills";
    assert!(plan.remarks[2].starts_with(expected), "{:?}", plan.remarks);
    assert!(rebalance(&mut view).rounds.is_empty());
}

#[test]
fn a_backlog_that_comes_and_goes_moves_nothing() {
    for node_mib in [[1_000; 6], [1_000, 1_000, 1_000, 2_000, 500, 500]] {
        let mut view = cluster_with_one_tag(&node_mib, 20);
        rebalance(&mut view);
        let mut random = Random::new(1);
        for mib_max in [0, 10, 50, 1, 40, 0] {
            set_messages(&mut view, &[(); 16].map(|()| random.below(mib_max + 1)));
            assert_eq!(rebalance(&mut view).rounds.concat(), [], "up to {mib_max} MiB");
        }
    }
}

#[test]
fn a_shard_that_swings_around_half_of_a_node_moves_its_neighbours_only_once() {
    let mut view = sized_cluster(&[1_000; 6], "", &[10; 8]);
    rebalance(&mut view);
    set_messages(&mut view, &[550]);
    assert!(!rebalance(&mut view).rounds.is_empty());
    for mib in [350, 550, 480, 520] {
        set_messages(&mut view, &[mib]);
        assert_eq!(rebalance(&mut view).rounds.concat(), [], "{mib} MiB");
    }
}

#[test]
fn drains_and_replacements_avoid_a_node_that_messages_or_bodies_fill() {
    let messages = ResourceBytes { memory: 600 * MIB, ..Default::default() };
    let bodies = ResourceBytes { disk: 600 * MIB, ..Default::default() };
    for backlog in [messages, bodies] {
        let mut view = sized_cluster(&[1_000; 5], "", &[10]);
        for node in view.nodes.values_mut() {
            node.limits.disk = 1_000 * MIB;
        }
        // Node 4 has fewer replicas than node 5.
        view.add_shard(1, vec![2, 3, 4], backlog);
        view.add_shard(2, vec![2, 3, 5], values(MIB));
        view.add_shard(3, vec![2, 3, 5], values(MIB));
        assert_eq!(plan_drain(view.clone(), &[1].into(), false).unwrap(), [moved(0, 1, 5)]);
        view.silence(1, LOST_SECONDS);
        assert_eq!(decide(&view).new_moves, [moved(0, 1, 5)]);
    }
}

#[test]
fn a_node_gets_no_replica_whose_messages_exceed_its_limit() {
    let mut view = sized_cluster(&[1_000, 1_000, 1_000, 100], "", &[0]);
    set_messages(&mut view, &[120]);
    let refusal = check_room(&view, &[moved(0, 1, 4)]).unwrap_err().to_string();
    assert!(refusal.contains("125 MiB of memory, and its limit is 100 MiB"), "{refusal}");
}

#[test]
fn a_setting_limits_the_room_only_by_the_share_of_the_values() {
    for (value_mib, message_mib, room_mib) in [(0, 50, 1_000), (10, 30, 400), (10, 0, 100)] {
        let mut view = sized_cluster(&[1_000; 3], "", &[value_mib; 2]);
        configure_limit(&mut view, 100);
        set_messages(&mut view, &[message_mib; 2]);
        assert_eq!(measure_room_bytes(&view), Some(room_mib * MIB));
        assert_eq!(rebalance(&mut view).room.unwrap().bytes_before, room_mib * MIB);
    }
}

#[test]
fn a_zone_without_room_for_a_backlog_is_named_although_another_node_has_room() {
    let mut view = sized_cluster(&[1_000, 1_000, 1_000, 1_000, 100], "aabbc", &[0]);
    set_messages(&mut view, &[120]);
    let plan = rebalance(&mut view);
    assert!(plan.obstacles[0].contains("node 5 would need"), "{:?}", plan.obstacles);
    assert!(plan_rebalance(view, true).rounds.concat().iter().any(|moved| moved.to == 5));
}
