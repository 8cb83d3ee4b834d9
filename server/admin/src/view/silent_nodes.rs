//! The advice for a node that does not answer, which depends on what has become of its copies.

use switchboard_api::v1::ReplacementStatus;

use super::{
    cluster::{ClusterView, is_majority},
    node::NodeView,
};

/// Returns the remedy, and the section of the manual that has the details.
pub(super) fn advise_on_silent_node(view: &ClusterView, node: &NodeView) -> (String, &'static str) {
    let id = node.node;
    if lacks_majority(view, node) {
        let remedy = "Start it again. If too few nodes can return for a majority, stop the others, \
                      save their data with `switchboard backup create --from DIR FILE`, and restore \
                      that backup.";
        return (remedy.to_owned(), "store-failures.md#two-of-three-nodes-are-down");
    }
    if node.returning {
        let remedy = "Keep it running. It answers again once it is readmitted with its new disk.";
        return (remedy.to_owned(), "store-failures.md#a-node-has-lost-its-disk");
    }
    let remove = format!("`switchboard node remove {id}`");
    let drain = format!("drain this one, and run {remove}");
    let remedy = match find_replacement(view, node) {
        _ if view.replicas_on(id).next().is_none() => {
            format!("Any copies that it had have been replaced. Start it again, or run {remove}.")
        }
        Some(ReplacementStatus { obstacle, .. }) if !obstacle.is_empty() => format!(
            "Start it again. Its copies will not be replaced, because {obstacle}. If it cannot \
             return, add a node unless one is spare, {drain}."
        ),
        Some(ReplacementStatus { due_in_ms: 0, .. }) => {
            format!("Its copies are being replaced. Start it again, or run {remove} afterwards.")
        }
        Some(ReplacementStatus { due_in_ms, .. }) => format!(
            "Start it again. Otherwise its copies will be replaced in {}. If it cannot return, {drain}.",
            format_wait(*due_in_ms)
        ),
        // The meta group elects its leader, or that runs release 0.6.0.
        None => {
            format!("Start it again. If it cannot return, add a node unless one is spare, {drain}.")
        }
    };
    (remedy, "store-failures.md#a-node-has-died")
}

/// A drain needs a majority of the meta group, and of each shard on the node.
fn lacks_majority(view: &ClusterView, node: &NodeView) -> bool {
    let voters = view.nodes.iter().filter(|it| it.meta_voter);
    let mut stopped = view.shards.iter().filter(|shard| !shard.has_majority());
    !is_majority(voters.map(|voter| voter.reachable))
        || stopped.any(|shard| shard.replicas.iter().any(|replica| replica.node == node.node))
}

fn find_replacement<'a>(view: &'a ClusterView, node: &NodeView) -> Option<&'a ReplacementStatus> {
    let leader = view.node(view.meta_leader?)?;
    leader.report.replacements.iter().find(|replacement| replacement.node_id == node.node)
}

fn format_wait(ms: u64) -> String {
    match ms.div_ceil(1_000) {
        seconds @ ..120 => format!("{seconds} s"),
        seconds => format!("{} min", seconds.div_ceil(60)),
    }
}
