use tonic_types::StatusExt as _;

use super::*;
use switchboard_admin::view::MoveView;

fn refusal_reason(planned: Result<ActionPlan, Status>) -> String {
    planned.unwrap_err().get_error_details().error_info().unwrap().reason.clone()
}

fn successors(view: &ClusterView, node: NodeId, only: Option<u32>) -> Vec<(u32, NodeId)> {
    let transfers = plan_step_down(view, node, only).unwrap().transfers;
    transfers.iter().map(|transfer| (transfer.shard, transfer.to)).collect()
}

#[test]
fn a_step_down_spreads_the_shards_over_the_replicas_that_can_lead() {
    let mut view = ClusterView::for_test(4);
    assert_eq!(successors(&view, 1, None), [(0, 2), (3, 3)]);
    assert_eq!(successors(&view, 1, Some(3)), [(3, 2)]);
    assert_eq!(refusal_reason(plan_step_down(&view, 4, None)), "NOTHING_TO_DO");
    assert_eq!(refusal_reason(plan_step_down(&view, 1, Some(1))), "NOTHING_TO_DO");
    view.shards[0].replicas[1].lag = Some(limits::LAG_ATTENTION_ENTRIES);
    assert_eq!(successors(&view, 1, None), [(0, 3), (3, 2)]);
    view.nodes[2].disk_almost_full = true;
    assert_eq!(refusal_reason(plan_step_down(&view, 1, None)), "NO_SUCCESSOR");
}

#[test]
fn plans_that_do_different_things_have_different_ids() {
    let mut view = ClusterView::for_test(3);
    let id = |view: &ClusterView| plan_step_down(view, 1, None).unwrap().id();
    let before = id(&view);
    view.shards[0].messages += 1;
    assert_eq!(id(&view), before);
    view.lose_node(2);
    assert_ne!(id(&view), before);
}

#[test]
fn the_plan_of_a_move_names_its_risks() {
    let mut view = ClusterView::for_test(4);
    for (node, zone) in view.nodes.iter_mut().zip(["a", "b", "c", "a"]) {
        node.zone = zone.to_owned();
    }
    let risks = |view: &ClusterView, from| {
        plan_move(view, ReplicaMove { shard: 0, from, to: 4 }).unwrap().notes[1..].join(" ")
    };
    assert_eq!(risks(&view, 1), "");
    assert!(risks(&view, 2).contains("same zone"));
    view.lose_node(4);
    assert_eq!(risks(&view, 1), "Node 4 does not answer, so the move will stall.");
}

#[test]
fn a_move_is_aborted_only_before_its_voters_change() {
    let mut view = ClusterView::for_test(4);
    assert_eq!(refusal_reason(plan_abort(&view, 0)), "NO_MOVE");
    view.moves.push(MoveView::default());
    assert_eq!(refusal_reason(plan_abort(&view, 0)), "TOO_LATE");
    let second = ReplicaMove { shard: 0, from: 1, to: 4 };
    assert_eq!(refusal_reason(plan_move(&view, second)), "MOVE_UNDER_WAY");
    view.moves[0].abortable = true;
    assert_eq!(plan_abort(&view, 0).unwrap().summary, "Abort the move of shard 0");
}
