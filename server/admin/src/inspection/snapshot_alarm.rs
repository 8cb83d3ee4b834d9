//! The text of the alarm `snapshot`: which replica stays behind, what it needs, and what to do.
//!
//! No remedy deletes the replica's files. It may be a voter, whose entries a majority relies on.

use switchboard_node::Replicas;
use switchboard_raft::{SnapshotObstacle, SnapshotProblem};

/// Describes the largest of the snapshots that do not get through. Its remedy mostly helps all.
pub(super) fn explain_snapshot_problems(replicas: &Replicas) -> Option<String> {
    let problems = replicas.raft().list_snapshot_problems();
    let largest = problems.iter().max_by_key(|problem| problem.snapshot_bytes)?;
    let shard = replicas.read_meta(|meta| meta.shard_groups().find(|(_, id)| *id == largest.group));
    let text = explain(largest, shard.map(|(shard, _)| shard), replicas.node_id());
    Some(match problems.len() {
        1 => text,
        count => format!("{count} snapshots do not get through. For example, {text}"),
    })
}

/// `shard` is `None` for the meta group.
fn explain(problem: &SnapshotProblem, shard: Option<u32>, own_node: u64) -> String {
    let size = to_mib(problem.snapshot_bytes);
    let (node, cause) = match problem.obstacle {
        SnapshotObstacle::NoRoom { lacking_bytes } => {
            let lacking = to_mib(lacking_bytes);
            let cause = format!(
                "needs {size} MiB of disk space beyond the reserve. Free {lacking} MiB or enlarge \
                 the volume"
            );
            (own_node, cause)
        }
        SnapshotObstacle::FailedWrite => {
            let cause = format!(
                "needs {size} MiB of disk space, and a write has failed. Free space, enlarge the \
                 volume or raise the quota"
            );
            (own_node, cause)
        }
        SnapshotObstacle::Stall { node, sent_bytes } => {
            let cause = format!(
                "has stalled at {} of {size} MiB. Check the disk of node {node}, its quota and the \
                 network. The logs of both nodes have the error",
                to_mib(sent_bytes)
            );
            (node, cause)
        }
    };
    let group = shard.map_or_else(|| "the meta group".to_owned(), |it| format!("shard {it}"));
    let way_out = shard.map_or_else(String::new, |shard| {
        format!(
            " Or move it to another node with `switchboard shard move {shard} --from {node} --to NODE`."
        )
    });
    format!(
        "node {node} cannot catch up with {group}: its snapshot {cause}. The replica then goes on by \
         itself.{way_out} Do not delete its data, and stop no other node"
    )
}

fn to_mib(bytes: u64) -> u64 {
    bytes.div_ceil(1 << 20)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn explain_at_node_1(obstacle: SnapshotObstacle, shard: Option<u32>) -> String {
        explain(&SnapshotProblem { group: 5, snapshot_bytes: 100 << 20, obstacle }, shard, 1)
    }

    #[test]
    fn a_refusal_names_the_bytes_and_remedies_that_lose_nothing() {
        let obstacle = SnapshotObstacle::NoRoom { lacking_bytes: (30 << 20) + 1 };
        assert_eq!(
            explain_at_node_1(obstacle, Some(4)),
            "node 1 cannot catch up with shard 4: its snapshot needs 100 MiB of disk space beyond the \
             reserve. Free 31 MiB or enlarge the volume. The replica then goes on by itself. Or move \
             it to another node with `switchboard shard move 4 --from 1 --to NODE`. Do not delete \
             its data, and stop no other node"
        );
    }

    #[test]
    fn a_stall_names_the_receiver() {
        let text =
            explain_at_node_1(SnapshotObstacle::Stall { node: 3, sent_bytes: 7 << 20 }, None);
        let start =
            "node 3 cannot catch up with the meta group: its snapshot has stalled at 7 of 100";
        assert!(text.starts_with(start) && !text.contains("shard move"), "{text}");
    }
}
