use std::time::Duration;

use super::*;
use crate::{
    limits::REPLACE_AFTER,
    test_views::{LOST_SECONDS, cluster, moved},
};

const WAIT: MoveAction = MoveAction::Wait(4, NodeFault::Silent);
const UNDO: MoveAction = MoveAction::Undo(4, NodeFault::Silent);

fn first_action(view: &PlacementView) -> MoveAction {
    decide(view).actions[0].1
}

#[test]
fn a_silent_node_is_replaced_after_the_delay_unless_that_is_zero() {
    let mut view = cluster(&[""; 4], 1, &[1, 2, 3]);
    view.silence(3, LOST_SECONDS - 1);
    assert_eq!(decide(&view).new_moves, []);
    view.silence(3, LOST_SECONDS);
    assert_eq!(decide(&view).new_moves, [moved(0, 3, 4)]);
    view.mark_lost_nodes(Duration::ZERO);
    assert_eq!(decide(&view).new_moves, []);
}

#[test]
fn many_silent_nodes_are_an_alarm_until_an_operator_drains_one() {
    let mut view = cluster(&[""; 5], 2, &[1, 2, 4]);
    view.shard(1).replicas = vec![1, 2, 5];
    view.silence(4, LOST_SECONDS);
    view.silence(5, LOST_SECONDS - 1);
    let decision = decide(&view);
    assert_eq!(decision.new_moves, []);
    assert!(decision.obstacles[0].starts_with("nodes 4 and 5 are silent together"));
    view.node(5).is_draining = true;
    view.mark_lost_nodes(REPLACE_AFTER);
    assert_eq!(decide(&view).new_moves, [moved(0, 4, 3), moved(1, 5, 3)]);
}

#[test]
fn a_sound_shard_is_mended_beside_a_lost_one() {
    let mut view = cluster(&[""; 5], 2, &[1, 2, 4]);
    view.shard(1).replicas = vec![1, 4, 5];
    view.node(4).fault = Some(NodeFault::Returning);
    view.silence(5, 1);
    assert_eq!(decide(&view).new_moves, [], "node 5 may be restarting");
    view.silence(5, 60);
    let decision = decide(&view);
    assert_eq!(decision.new_moves, [moved(0, 4, 3)]);
    assert!(decision.obstacles[0].contains("shard 1 from node 4: no majority"));
}

#[test]
fn a_missing_copy_comes_before_zones_and_moves_on_when_its_zone_is_back() {
    let mut view = cluster(&["a", "b", "c", "a"], 1, &[1, 2, 3]);
    view.silence(3, LOST_SECONDS);
    let decision = decide(&view);
    assert_eq!(decision.new_moves, [moved(0, 3, 4)]);

    let mut view = cluster(&["a", "b", "c", "a"], 1, &[1, 2, 4]);
    assert_eq!(decide(&view).new_moves, [], "an operator may have chosen this placement");
    view.intent = decision.intent;
    assert_eq!(decide(&view).new_moves, [moved(0, 4, 3)]);
    view.shard(0).replicas = vec![1, 2, 3];
    assert_eq!(decide(&view).intent, PlacementIntent::default());
}

#[test]
fn a_move_waits_for_its_target_only_while_that_does_no_harm() {
    let stalled = |step, seconds| {
        let mut view = cluster(&[""; 5], 1, &[1, 2, 3]);
        view.begin(moved(0, 1, 4), step);
        view.silence(4, seconds);
        view
    };
    assert_eq!(first_action(&stalled(MoveStep::Changing, 1)), WAIT);
    assert_eq!(first_action(&stalled(MoveStep::Changing, 60)), UNDO);
    assert_eq!(first_action(&stalled(MoveStep::CatchingUp, 60)), WAIT);
    assert_eq!(first_action(&stalled(MoveStep::CatchingUp, LOST_SECONDS)), UNDO);
    for drained in [1, 2, 4] {
        let mut view = stalled(MoveStep::CatchingUp, 60);
        view.node(drained).is_draining = true;
        assert_eq!(first_action(&view), UNDO);
    }
}

#[test]
fn the_copy_for_a_readmitted_node_that_dies_goes_elsewhere_if_it_can() {
    let mut view = cluster(&[""; 4], 1, &[1, 2]);
    let spare = view.nodes.remove(&3).unwrap();
    view.begin(moved(0, 0, 4), MoveStep::CatchingUp);
    view.silence(4, LOST_SECONDS);
    view.intent.is_rebalancing = true;
    assert_eq!(first_action(&view), WAIT);
    assert!(decide(&view).obstacles[0].starts_with("shard 0 cannot move: node 4 does not answer"));
    view.intent.is_rebalancing = false;
    view.nodes.insert(3, spare);
    assert_eq!(first_action(&view), UNDO);
    view.shard(0).moving = None;
    assert_eq!(decide(&view).new_moves, [moved(0, 0, 3)]);
}

#[test]
fn a_missing_copy_comes_before_a_drain() {
    let mut view = cluster(&[""; 4], 1, &[1, 2]);
    view.node(1).is_draining = true;
    view.silence(4, 60);
    assert_eq!(decide(&view).new_moves, [moved(0, 0, 3)]);
}

#[test]
fn a_surplus_copy_stays_if_another_one_fails_before_its_removal() {
    let mut view = cluster(&[""; 4], 1, &[1, 2, 3, 4]);
    view.begin(moved(0, 1, 0), MoveStep::Waiting);
    assert_eq!(first_action(&view), MoveAction::Advance);
    view.silence(4, 1);
    assert_eq!(first_action(&view), UNDO);
}

#[test]
fn a_moving_shard_without_a_majority_is_an_obstacle() {
    let mut view = cluster(&[""; 5], 1, &[1, 2, 3]);
    view.begin(moved(0, 1, 4), MoveStep::CatchingUp);
    view.silence(2, 60);
    view.silence(3, 60);
    assert!(decide(&view).obstacles[0].starts_with("shard 0 cannot move: no majority"));
}

#[test]
fn the_weakest_shard_goes_first_and_stalled_moves_delay_no_others() {
    let mut view = cluster(&[""; 5], 10, &[1, 2, 3]);
    for shard in 0..10 {
        view.begin(moved(shard, 1, 4), MoveStep::Waiting);
    }
    assert_eq!(decide(&view).actions.len(), MOVES_AT_ONCE_MAX);
    view.begin(moved(0, 1, 4), MoveStep::CatchingUp).stalled = "no progress".to_owned();
    view.begin(moved(1, 1, 4), MoveStep::Changing);
    view.begin(moved(2, 1, 4), MoveStep::Waiting).stalled = "no progress".to_owned();
    view.shard(9).replicas = vec![1, 2, 5];
    view.silence(5, 1);
    let shards = decide(&view).actions.into_iter().map(|(moving, _)| moving.replica.shard);
    assert_eq!(Vec::from_iter(shards), [0, 1, 9, 3, 4]);
}

#[test]
fn a_rebalance_outlasts_a_split_and_a_restart_and_then_ends() {
    let mut view = cluster(&[""; 4], 2, &[1, 2, 3]);
    view.intent.is_rebalancing = true;
    for shard in view.shards.values_mut() {
        shard.is_pinned = true;
    }
    let decision = decide(&view);
    assert!(decision.new_moves.is_empty() && decision.intent.is_rebalancing);
    view.silence(4, 59);
    assert!(decide(&view).intent.is_rebalancing);
    view.silence(4, 60);
    assert!(!decide(&view).intent.is_rebalancing);
}

#[test]
fn a_lost_copy_that_waits_for_a_split_is_an_obstacle() {
    let mut view = cluster(&[""; 4], 1, &[1, 2, 3]);
    view.shard(0).is_pinned = true;
    view.silence(3, LOST_SECONDS);
    let decision = decide(&view);
    assert!(decision.new_moves.is_empty() && decision.obstacles[0].contains("split"));
}

#[test]
fn a_hung_disk_counts_as_silence() {
    let mut view = cluster(&[""; 5], 1, &[1, 2, 3]);
    view.silence_by(NodeFault::DiskStalled, 3, LOST_SECONDS - 1);
    assert_eq!(decide(&view).new_moves, []);
    view.silence_by(NodeFault::DiskStalled, 3, LOST_SECONDS);
    assert_eq!(decide(&view).new_moves, [moved(0, 3, 4)]);
    view.silence_by(NodeFault::DiskStalled, 2, 60);
    let decision = decide(&view);
    assert!(decision.new_moves.is_empty() && decision.obstacles[0].contains("silent together"));
}

#[test]
fn a_full_node_gives_up_its_largest_replica_that_fits_and_only_one() {
    let mut view = cluster(&[""; 4], 3, &[1, 2, 3]);
    for (shard, bytes) in [(0, 10), (1, 40), (2, 48)] {
        view.shard(shard).size.disk = bytes;
    }
    for node in view.nodes.values_mut() {
        node.limits.disk = 100;
    }
    view.fill(3);
    // Node 4 would have more room than node 3 with shard 2 as well, but not its headroom.
    assert_eq!(decide(&view).new_moves, [moved(1, 3, 4)]);
    view.begin(moved(1, 3, 4), MoveStep::CatchingUp);
    assert_eq!(decide(&view).new_moves, []);
    let mut without_target = view.clone();
    without_target.silence(4, 60);
    assert_eq!(first_action(&without_target), UNDO);
    view.shard(1).moving = None;
    view.node(4).limits.disk = 20;
    assert_eq!(decide(&view).new_moves, []);
}

#[test]
fn a_full_node_takes_neither_the_shard_nor_the_room_that_a_silent_one_needs() {
    let mut view = cluster(&[""; 6], 2, &[1, 2, 3]);
    view.shard(1).replicas = vec![1, 2, 4];
    for shard in view.shards.values_mut() {
        shard.size.disk = 40;
    }
    for (node, bytes) in [(3, 50), (4, 50), (5, 100), (6, 1)] {
        view.node(node).limits.disk = bytes;
    }
    view.fill(3);
    assert_eq!(decide(&view).new_moves, [moved(0, 3, 5)]);
    view.silence(4, 60);
    assert_eq!(decide(&view).new_moves, []);
    view.silence(4, LOST_SECONDS);
    assert_eq!(decide(&view).new_moves, [moved(1, 4, 5)]);

    let mut view = cluster(&[""; 5], 1, &[1, 2, 4]);
    view.fill(1);
    view.silence(4, 60);
    assert_eq!(decide(&view).new_moves, []);
    view.begin(moved(0, 1, 3), MoveStep::CatchingUp);
    view.silence(4, LOST_SECONDS);
    assert_eq!(first_action(&view), UNDO);
}

#[test]
fn the_moves_of_full_nodes_take_no_turn_from_a_replacement() {
    let mut view = cluster(&[""; 9], 5, &[1, 2, 3]);
    for (shard, full) in (0..4).zip(4..) {
        view.shard(shard).replicas = vec![1, 2, full];
        view.fill(full);
        view.begin(moved(shard, full, 9), MoveStep::CatchingUp);
    }
    view.silence(3, LOST_SECONDS);
    assert_eq!(decide(&view).new_moves, [moved(4, 3, 8)]);
    view.begin(moved(4, 3, 8), MoveStep::Waiting);
    assert_eq!(decide(&view).actions.len(), 5);
}

#[test]
fn one_of_two_zones_gets_back_the_copy_that_it_has_lost() {
    let zones = ["home", "home", "home", "remote"];
    let mut view = cluster(&zones, 1, &[1, 2, 4]);
    view.silence(4, LOST_SECONDS);
    let decision = decide(&view);
    assert_eq!(decision.new_moves, [moved(0, 4, 3)]);

    let mut view = cluster(&zones, 1, &[1, 2, 3]);
    view.intent = decision.intent;
    assert_eq!(decide(&view).new_moves, [moved(0, 3, 4)]);
}
