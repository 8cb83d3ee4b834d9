//! Moves of replicas, as commands show them.

mod follow;
mod progress;

use std::collections::BTreeMap;

use comfy_table::Table;
use serde::{Deserialize, Serialize};
use switchboard_api::{limits::SHARDS_DEFAULT, v1};
use switchboard_output::format::{format_bytes, format_node};
use switchboard_output::{row, table};
use switchboard_process::telemetry;
use switchboard_sdk::Client;

pub(super) use self::follow::{EndedMoves, PlacementGoal, ask_patiently, join_ids};
pub(super) use self::progress::{MoveProgress, shard_bytes};

/// A replica that moves between nodes. If `from` is 0, the shard gets an additional replica. If
/// `to` is 0, the shard loses a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PlannedMove {
    pub(super) shard: u32,
    pub(super) from: u64,
    pub(super) to: u64,
}

/// The progress of a move. Field names are JSON keys.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct MoveStatus {
    #[serde(flatten)]
    pub(super) replica: PlannedMove,
    pub(super) step: &'static str,
    /// Why the move makes no progress; empty if it does.
    pub(super) stalled: String,
    pub(super) begun_at_ms: u64,
    pub(super) matched_index: u64,
    pub(super) last_index: u64,
    pub(super) snapshot_bytes: u64,
}

impl From<v1::ReplicaMove> for PlannedMove {
    fn from(replica: v1::ReplicaMove) -> PlannedMove {
        PlannedMove { shard: replica.shard, from: replica.from_node_id, to: replica.to_node_id }
    }
}

impl From<PlannedMove> for v1::ReplicaMove {
    fn from(planned: PlannedMove) -> v1::ReplicaMove {
        v1::ReplicaMove { shard: planned.shard, from_node_id: planned.from, to_node_id: planned.to }
    }
}

impl From<&v1::MoveInfo> for PlannedMove {
    fn from(info: &v1::MoveInfo) -> PlannedMove {
        info.replica.unwrap_or_default().into()
    }
}

impl From<&v1::MoveInfo> for MoveStatus {
    fn from(info: &v1::MoveInfo) -> MoveStatus {
        MoveStatus {
            replica: info.into(),
            step: step_name(info),
            stalled: info.stalled.clone(),
            begun_at_ms: info.begun_at_ms,
            matched_index: info.matched_index,
            last_index: info.last_index,
            snapshot_bytes: info.snapshot_bytes,
        }
    }
}

impl std::fmt::Display for PlannedMove {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "shard {}: {}", self.shard, self.format_nodes())
    }
}

impl PlannedMove {
    /// Formats the source and destination nodes, such as `1 -> 4`.
    pub(super) fn format_nodes(self) -> String {
        format!("{} -> {}", format_node(self.from), format_node(self.to))
    }

    /// Whether `replicas`, the shard's current nodes, show that this move is complete.
    fn is_done(self, replicas: &[u64]) -> bool {
        (self.to == 0 || replicas.contains(&self.to)) && !replicas.contains(&self.from)
    }
}

/// A table of moves with the size of each, and the bytes that all of them copy.
pub(super) fn build_move_table(
    moves: &[PlannedMove],
    shard_bytes: &BTreeMap<u32, u64>,
) -> (Table, u64) {
    let mut table = table(["shard", "from node", "to node", "size"]);
    let mut total = 0;
    for PlannedMove { shard, from, to } in moves {
        let bytes = if *to == 0 { 0 } else { shard_bytes.get(shard).copied().unwrap_or(0) };
        table.add_row(row![shard, format_node(*from), format_node(*to), format_bytes(bytes)]);
        total += bytes;
    }
    (table, total)
}

/// The number of replicas that the placement assigns to a node.
pub(super) fn count_replicas(node_id: u64, placement: &[v1::ShardInfo]) -> usize {
    placement.iter().filter(|shard| shard.replica_node_ids.contains(&node_id)).count()
}

/// Says on standard error what the controller cannot do. The request itself has succeeded.
pub(super) async fn print_obstacles(client: &Client) {
    for obstacle in client.placement_progress().await.unwrap_or_default().obstacles {
        telemetry::print(&format!("warning: {obstacle}"));
    }
}

/// Returns the name of a move's current step.
pub(super) fn step_name(info: &v1::MoveInfo) -> &'static str {
    if info.aborting {
        return "being undone";
    }
    match info.step() {
        v1::MoveStep::MoveWaiting => "waiting",
        v1::MoveStep::MoveCatchingUp => "catching up",
        v1::MoveStep::MoveChanging => "changing voters",
        v1::MoveStep::MoveHandingOver => "handing over",
        v1::MoveStep::MoveRemoving => "removing",
    }
}

/// The shard that answers for `named`. A cluster with the default number of shards accepts the
/// numbers up to 15, although it has only `count`.
fn containing_shard(named: u32, count: u32) -> u32 {
    if named < count { named } else { named.saturating_mul(count) / SHARDS_DEFAULT }
}

/// Says on standard error which shards have answered for those that the cluster does not have.
pub(super) async fn name_containing_shards(client: &Client, named: &[u32]) {
    let Ok(map) = client.shard_map().await else { return };
    for named in named.iter().filter(|named| **named >= map.shards) {
        let shard = containing_shard(*named, map.shards);
        telemetry::print(&format!(
            "shard {named} is a part of shard {shard}, which answers for it"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_is_done_when_the_new_replica_exists_and_the_old_one_does_not() {
        let planned = PlannedMove { shard: 3, from: 1, to: 4 };
        assert!(planned.is_done(&[2, 3, 4]));
        assert!(!planned.is_done(&[1, 2, 3, 4]));
        assert!(!planned.is_done(&[1, 2, 3]));
        assert!(PlannedMove { from: 0, ..planned }.is_done(&[1, 2, 4]), "an additional replica");
        assert!(PlannedMove { to: 0, ..planned }.is_done(&[2, 3]), "one replica less");
        assert_eq!(planned.to_string(), "shard 3: 1 -> 4");
        assert_eq!(PlannedMove { to: 0, ..planned }.format_nodes(), "1 -> none");
    }
}
