use switchboard_api::v1::ReplacementStatus;

use super::*;
use crate::view::{MoveView, ReplicaLag};

/// Also checks that the manual has the section of each item.
fn problems(view: &ClusterView) -> Vec<String> {
    let describe = |item: ClusterProblem| {
        let (page, anchor) = item.manual.split_once('#').unwrap();
        let page = format!("{}/../../{page}", env!("CARGO_MANIFEST_DIR"));
        let text = std::fs::read_to_string(page).unwrap().to_lowercase();
        assert!(text.contains(&format!("# {}\n", anchor.replace('-', " "))), "{}", item.manual);
        format!("{:?}: {}", item.severity, item.problem)
    };
    find_problems(view).into_iter().map(describe).collect()
}

fn raise(name: &str, refuses_clients: bool) -> AlarmView {
    AlarmView { text: "text".to_owned(), name: name.to_owned(), refuses_clients }
}

#[test]
fn a_healthy_cluster_needs_no_attention() {
    assert_eq!(problems(&ClusterView::for_test(3)), [""; 0]);
    let unjoined = problems(&ClusterView::default());
    assert_eq!(unjoined, ["Critical: This node does not belong to a cluster yet"]);
}

#[test]
fn own_gateways_need_no_chat_process() {
    let mut view = ClusterView { chats: Vec::new(), ..ClusterView::for_test(3) };
    view.gateways[0].address = NO_ADDRESS.to_owned();
    assert_eq!(problems(&view), [""; 0]);
    view.gateways.push(Default::default());
    assert_eq!(problems(&view), ["Critical: No chat process is registered"]);
}

#[test]
fn gateways_are_missed_only_where_a_messenger_has_run() {
    let mut view = ClusterView { gateways: Vec::new(), ..ClusterView::for_test(3) };
    assert_eq!(problems(&view), ["Critical: No gateway is registered"]);
    view.chats.clear();
    assert_eq!(problems(&view), ["Warning: No gateway is registered"]);
    view.store.has_messenger = false;
    assert_eq!(problems(&view), [""; 0]);
}

#[test]
fn missing_copies_are_made_by_a_rebalance() {
    let mut view = ClusterView::for_test(3);
    view.nodes[0].alarms.push(raise(alarm::COPIES, false));
    assert_eq!(problems(&view), ["Warning: Copies are missing"]);
    assert_eq!(find_problems(&view)[0].action, Some(RemedyAction::Rebalance));
}

#[test]
fn an_election_differs_from_a_lost_majority() {
    let mut view = ClusterView::for_test(3);
    view.lose_node(1);
    let electing = [
        "Critical: No leader for shards 0 and 3",
        "Warning: The meta group has no leader",
        "Warning: Node 1 does not answer",
    ];
    assert_eq!(problems(&view), electing);
    view.lose_node(3);
    let stopped = [
        "Critical: No majority for shards 0, 1, 2 and 3",
        "Critical: The meta group has no leader",
    ];
    assert_eq!(problems(&view)[..2], stopped);
    assert!(
        find_problems(&view)[..2].iter().all(|item| item.remedy.contains("Start nodes 1 and 3."))
    );
}

#[test]
fn a_removed_node_reports_its_removal_and_no_loss_of_the_members() {
    let mut view = ClusterView::for_test(3);
    view.lose_node(2);
    view.lose_node(3);
    view.nodes[0].report.is_removed = true;
    assert_eq!(problems(&view), ["Critical: Node 1 was removed from its cluster"]);
}

#[test]
fn the_most_urgent_comes_first() {
    let mut view = ClusterView::for_test(3);
    view.nodes.iter_mut().for_each(|node| node.report.format_newest = 1);
    view.nodes[0].returning = true;
    view.shards[1].replicas[0].lag = Some(LAG_ATTENTION_ENTRIES - 1);
    view.shards[1].replicas[1].lag = Some(LAG_ATTENTION_ENTRIES);
    view.nodes[2].disk_almost_full = true;
    let stalled = |shard| MoveView { shard, stalled: Some("why".to_owned()), ..Default::default() };
    view.moves = vec![stalled(1), MoveView::default(), stalled(2)];
    view.gateways[0].name = "edge".to_owned();
    view.gateways[0].alarms.push(raise(alarm::ADVERTISE, false));
    view.chats.clear();
    let expected = [
        "Critical: The disk of node 3 is almost full",
        "Critical: No chat process is registered",
        "Warning: Node 1 has lost its disk and is getting its replicas back",
        "Warning: Node 2 is up to 1000 entries behind",
        "Warning: Moving shards 1 and 2 has stalled: why",
        "Warning: Gateway edge has an alarm",
        "Notice: All nodes can read a newer storage format",
    ];
    assert_eq!(problems(&view), expected);
}

#[test]
fn an_empty_node_is_to_be_filled_or_removed_once_nothing_moves() {
    let mut view = ClusterView::for_test(5);
    view.nodes[4].draining = true;
    assert_eq!(problems(&view), ["Notice: Node 4 has no replicas", "Notice: Node 5 is drained"]);
    assert_eq!(find_problems(&view)[0].action, Some(RemedyAction::Rebalance));
    view.moves.push(MoveView::default());
    assert_eq!(problems(&view), [""; 0]);
}

#[test]
fn no_split_is_advised_for_a_spare_node() {
    let mut view = ClusterView::for_test(4);
    view.shards.truncate(1);
    let advises_split =
        |view: &ClusterView| find_problems(view).iter().any(|it| it.remedy.contains("split"));
    assert!(!advises_split(&view));
    view.lose_node(2);
    assert!(!advises_split(&view));
}

#[test]
fn a_long_list_is_cut_short() {
    assert_eq!(list_ids("node", 1..2), "node 1");
    assert_eq!(list_ids("shard", 0..8), "shards 0, 1, 2, 3, 4, 5, 6 and 7");
    assert_eq!(list_ids("shard", 0..4096), "shards 0, 1, 2, 3, 4, 5, 6 and 4089 more");
}

#[test]
fn a_check_fails_if_clients_are_refused_a_node_is_lost_or_a_replica_is_wrong() {
    let fails = |view: &ClusterView| find_problems(view).iter().any(|it| it.is_failure);
    for (name, refuses, expected) in [
        ("memory", false, false),
        ("memory", true, true),
        ("certificate", false, false),
        ("certificate", true, true),
        ("link_cut", false, false),
        ("damaged", false, true),
        ("replicas_differ", false, true),
    ] {
        let mut view = ClusterView::for_test(3);
        view.nodes[1].alarms.push(raise(name, refuses));
        assert_eq!(fails(&view), expected, "{name}");
        assert_eq!(find_problems(&view)[0].line, "node 2: text");
    }
    let mut view = ClusterView::for_test(3);
    view.gateways[0].alarms.push(raise(alarm::CERTIFICATE, true));
    assert!(fails(&view));
    let mut view = ClusterView::for_test(4);
    view.lose_node(4);
    assert!(fails(&view));
}

#[test]
fn a_zone_with_most_replicas_is_a_warning_if_there_are_three_zones() {
    let list_problems = |zones: [&str; 4]| {
        let mut view = ClusterView::for_test(4);
        view.nodes.iter_mut().zip(zones).for_each(|(node, zone)| node.zone = zone.to_owned());
        let problems = find_problems(&view).into_iter().map(|item| item.problem);
        Vec::from_iter(problems.filter(|problem| problem.contains("zone")))
    };
    let expected = "The loss of zone a would stop shards 0, 1, 2 and 3";
    assert_eq!(list_problems(["a", "a", "b", "c"]), [expected]);
    assert_eq!(list_problems(["a", "a", "b", "b"]), [""; 0]);
    assert_eq!(list_problems(["a", "b", "c", "a"]), [""; 0]);
}

fn advice_for_node_3(view: &ClusterView) -> String {
    problems(view);
    let mut items = find_problems(view).into_iter();
    items.find(|item| item.problem == "Node 3 does not answer").unwrap().remedy
}

#[test]
fn the_entry_of_a_dead_node_says_what_becomes_of_its_copies() {
    let mut view = ClusterView::for_test(5);
    view.lose_node(3);
    for (due_in_ms, obstacle, expected) in [
        (839_500, "", "will be replaced in 14 min"),
        (4_200, "", "will be replaced in 5 s"),
        (0, "", "are being replaced"),
        (4_200, "no node has room", "will not be replaced, because no node has room."),
    ] {
        let replacement =
            ReplacementStatus { node_id: 3, due_in_ms, obstacle: obstacle.to_owned() };
        view.nodes[0].report.replacements = vec![replacement];
        assert!(advice_for_node_3(&view).contains(expected), "{}", advice_for_node_3(&view));
    }
    for shard in &mut view.shards {
        shard.replicas[2] = ReplicaLag { node: 4, lag: Some(0) };
    }
    let advice = advice_for_node_3(&view);
    assert!(advice.contains("have been replaced") && !advice.contains("drain"), "{advice}");
}

#[test]
fn without_a_majority_the_advice_is_a_backup_and_no_drain() {
    // With five nodes, only the shards lack their majority.
    for nodes in [3, 5] {
        let mut view = ClusterView::for_test(nodes);
        view.lose_node(2);
        view.lose_node(3);
        assert!(advice_for_node_3(&view).contains("backup create --from"));
        assert!(find_problems(&view).iter().all(|item| !item.line.contains("drain")));
    }
}
