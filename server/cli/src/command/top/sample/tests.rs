//! Tests which replica's values are counted, which node is shown as leader, and which values an
//! unresponsive node keeps.

use super::super::test_cluster::{TestNode, no_answer, poll_result};
use super::*;

#[test]
fn each_shard_is_counted_once_as_its_leader_reports_it() {
    let nodes = [
        TestNode::new(1).applied(100),
        TestNode::new(2).applied(90),
        TestNode::new(3).applied(110),
    ];
    let sample = ClusterSample::new(poll_result(1, &nodes));
    let totals = &sample.totals;
    assert_eq!((totals.sessions, totals.messages), (20, 200), "not those of nodes 2 and 3");
    assert_eq!((totals.message_bytes, totals.connections), (200 * 256, Some(1_234)));
    assert_eq!((totals.nodes_up, totals.shards_with_leader, totals.moves), (3, 2, Some(1)));
    assert_eq!(sample.shards[0].lag, 20, "from the last committed to the slowest applied entry");
    assert_eq!((sample.nodes[0].leads, sample.nodes[1].leads), (2, 0));
    assert_eq!((sample.nodes[0].messages_led, sample.nodes[2].messages_led), (200, 0));
    assert_eq!(sample.nodes[2].replicas, 2);
}

#[test]
fn without_a_leader_the_replica_that_has_applied_most_counts() {
    let nodes =
        [TestNode::new(1).silent(), TestNode::new(2).applied(90), TestNode::new(3).applied(70)];
    let sample = ClusterSample::new(poll_result(1, &nodes));
    assert_eq!((sample.totals.shards_with_leader, sample.totals.messages), (0, 180));
    assert_eq!((sample.shards[1].reporting_node, sample.shards[1].replicas_reachable), (2, 2));
    let alarms = sample.totals.alarms.join("\n");
    assert!(alarms.contains("Node 1 does not answer"), "{alarms}");
    assert!(alarms.contains("No leader for shards 0 and 1"), "{alarms}");
}

#[test]
fn a_leader_without_a_majority_does_not_count_as_one() {
    let nodes =
        [TestNode::new(1).applied(90), TestNode::new(2).silent(), TestNode::new(3).silent()];
    let sample = ClusterSample::new(poll_result(1, &nodes));
    assert_eq!((sample.totals.shards_with_leader, sample.nodes[0].leads), (0, 0));
}

#[test]
fn the_leader_of_the_newest_term_counts() {
    let nodes = [
        TestNode::new(1).applied(100).led_by(1, 4),
        TestNode::new(2).applied(90).led_by(2, 5),
        TestNode::new(3).applied(90).led_by(2, 5),
    ];
    let sample = ClusterSample::new(poll_result(1, &nodes));
    assert_eq!((sample.shards[0].leader, sample.shards[0].term), (2, 5));
}

#[test]
fn a_silent_node_keeps_its_last_figures_and_is_not_counted() {
    let first = ClusterSample::new(poll_result(1, &[TestNode::new(1).applied(100)]));
    let silent = first.next(poll_result(2, &[TestNode::new(1).silent()]));
    assert_eq!((silent.nodes[0].reachable, silent.nodes[0].log_bytes), (false, Some(64 << 20)));
    let never_answered = ClusterSample::new(poll_result(2, &[TestNode::new(1).silent()]));
    assert_eq!((never_answered.nodes[0].replicas, never_answered.nodes[0].log_bytes), (2, None));
    assert_eq!(silent.nodes[0].at, Duration::from_secs(1));
    assert_eq!((silent.shards[0].leader, silent.shards[0].messages), (0, 100));
    assert_eq!((silent.totals.messages, silent.totals.nodes_up), (0, 0));
    assert!(silent.totals.alarms.join("\n").contains("shard 1: no replica answers"));
}

#[test]
fn a_store_that_does_not_answer_changes_no_figure() {
    let first = ClusterSample::new(poll_result(1, &[TestNode::new(1).applied(100)]));
    let silent = first.next(no_answer(2)).next(no_answer(3));
    assert_eq!(silent.totals.messages, 200);
    assert_eq!((silent.nodes.len(), silent.shards.len()), (1, 2));
    assert!(silent.faults.store.is_some() && silent.gateways.is_some());
    let never_answered = ClusterSample::new(no_answer(1));
    assert_eq!((never_answered.totals.connections, never_answered.totals.moves), (None, None));
    let answered = silent.next(poll_result(4, &[TestNode::new(1).applied(100)]));
    assert!(answered.faults.store.is_none() && answered.faults.moves.is_none());
}
