//! The progress of the replicas that catch up with a leader on this node.

use switchboard_api::v1::{CatchUpStatus, catch_up_status::Phase};
use switchboard_node::Replicas;
use switchboard_raft::{CatchUpPhase, CatchUpProgress};

pub(super) fn list_catch_ups(replicas: &Replicas) -> Vec<CatchUpStatus> {
    let mut list = Vec::from_iter(replicas.meta().catch_ups().iter().map(|it| describe(None, it)));
    for (shard, replica) in replicas.local_shards() {
        if !replicas.shares_replica(shard, &replica) {
            list.extend(replica.catch_ups().iter().map(|it| describe(Some(shard), it)));
        }
    }
    list
}

fn describe(shard: Option<u32>, progress: &CatchUpProgress) -> CatchUpStatus {
    let phase = match progress.phase {
        CatchUpPhase::Export => Phase::Export,
        CatchUpPhase::Transfer => Phase::Transfer,
        CatchUpPhase::Install => Phase::Install,
        _ => Phase::Log,
    };
    CatchUpStatus {
        shard,
        node_id: progress.node,
        phase: phase.into(),
        snapshot_bytes: progress.snapshot_bytes,
        sent_bytes: progress.sent_bytes,
        entries_behind: progress.entries_behind,
    }
}
