//! Takes a checkpoint of a group, and purges the group's log. A leader keeps the log that followers
//! need to catch up.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use openraft::RaftMetrics;
use openraft::async_runtime::WatchReceiver;
use switchboard_engine::internal::log::{Record, SpaceLevel};
use switchboard_engine::{CheckpointError, LogId, internal::HandOverPhase};
use tokio::time::{Instant, sleep};

use super::Group;
use crate::limits::CHECKPOINT_NOTE_WAIT_MAX;
use crate::openraft::catch_ups::{FollowerSample, LogSample};
use crate::openraft::convert::to_engine;
use crate::openraft::snapshot::{SnapshotProblem, delete_files};
use crate::openraft::types::TypeConfig;
use crate::{planted_bugs, tasks};

/// Checkpoints.
impl Group {
    /// Takes a checkpoint now and purges the log up to it. If other nodes have replicas, purges the
    /// log only up to the previous checkpoint.
    ///
    /// Returns false if this failed. The error is logged, and the group continues.
    pub async fn checkpoint(self: &Arc<Self>) -> bool {
        take_checkpoint_and_purge(self, false).await.is_some()
    }

    /// The snapshots of this leader that get no further.
    pub(crate) fn list_stalled_snapshots(&self) -> Vec<SnapshotProblem> {
        self.catch_ups.list_stalls(self.id)
    }

    /// Makes new replicas start from a snapshot, if they would otherwise replay more than
    /// `replay_bytes_max` of log. A snapshot is sent at a bounded rate and installed off the event
    /// loop, and lacks the messages that were acknowledged. If this fails, they get the log.
    pub async fn limit_replay(self: &Arc<Self>, replay_bytes_max: u64) {
        let log = self.log();
        let id = self.id();
        let state = log.group_state(id);
        if state.purged.is_some() || log.retained_bytes(id) <= replay_bytes_max {
            return;
        }
        if last_checkpoint(self).is_none() {
            self.checkpoint().await;
        }
        // openraft sends a snapshot if any entry is missing. The others stay for lagging followers.
        if let Some(at) = last_checkpoint(self) {
            purge_log(self, at, state.first.and_then(|first| log.log_id_at(id, first))).await;
        }
    }
}

pub(crate) fn last_checkpoint(group: &Group) -> Option<LogId> {
    group.shard().checkpoint_meta().map(|checkpoint| checkpoint.at)
}

/// How much of the log was purged after a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PurgeExtent {
    /// Everything that the new checkpoint contains.
    ThisCheckpoint,
    /// Everything that the previous checkpoint contains.
    PreviousCheckpoint,
}

/// Takes a checkpoint and purges the log. Returns `None` if this failed.
///
/// The log is purged up to the previous checkpoint, so that a slightly lagging replica can catch up
/// from the log without a snapshot. If `purge_all` is set, or no other node has a replica, the log
/// is purged up to the new checkpoint.
pub(crate) fn take_checkpoint_and_purge(
    group: &Arc<Group>,
    purge_all: bool,
) -> BoxFuture<'_, Option<PurgeExtent>> {
    take_checkpoint_and_purge_upto(group, purge_all, u64::MAX)
}

/// Like [`take_checkpoint_and_purge`], but keeps the entries after `index_max`.
pub(crate) fn take_checkpoint_and_purge_upto(
    group: &Arc<Group>,
    purge_all: bool,
    index_max: u64,
) -> BoxFuture<'_, Option<PurgeExtent>> {
    Box::pin(async move {
        let previous = last_checkpoint(group);
        let shard = group.shard().clone();
        let started = Instant::now();
        if planted_bugs::PURGE_BEFORE_CHECKPOINT.is_planted()
            && let Some(upto) = shard.applied()
        {
            group.log().append(vec![Record::Purge { group: group.id(), upto }], Box::new(|_| {}));
            sleep(Duration::from_millis(20)).await;
        }
        let at = match tasks::run_blocking(move || shard.checkpoint()).await {
            Ok(Ok(at)) => at,
            Ok(Err(CheckpointError::Ended)) => return None,
            Ok(Err(error)) => {
                tracing::warn!(group = group.id(), %error, "checkpoint failed and will be retried");
                return None;
            }
            Err(error) => {
                tracing::error!(group = group.id(), %error, "checkpoint panicked");
                return None;
            }
        };
        tracing::info!(group = group.id(), %at, elapsed = ?started.elapsed(), "checkpoint");
        let purge_all = purge_all || rank_replica(group).count == 1;
        let mut upto = if purge_all { Some(at) } else { previous };
        if upto.is_some_and(|upto| upto.index > index_max) {
            upto = group.log().log_id_at(group.id(), index_max);
        }
        purge_log(group, at, upto).await?;
        Some(if purge_all { PurgeExtent::ThisCheckpoint } else { PurgeExtent::PreviousCheckpoint })
    })
}

/// Compacts the group's files, and purges its log up to `last`. Returns whether both are complete.
pub(crate) fn compact_and_purge(group: &Group, last: Option<LogId>) -> BoxFuture<'_, bool> {
    Box::pin(async move {
        if must_keep_log(group) {
            return false;
        }
        let shard = group.shard().clone();
        let is_compacted = match tasks::run_or_panic(move || shard.compact()).await {
            Ok(is_compacted) => is_compacted,
            Err(CheckpointError::Ended) => return false,
            Err(error) => {
                tracing::warn!(group = group.id(), %error, "compaction failed and will be retried");
                false
            }
        };
        // The files of failed transfers may hold data that was deleted since.
        delete_files(group.catch_ups.take_unsent_files()).await;
        let Some(at) = last_checkpoint(group) else { return is_compacted };
        purge_log(group, at, last.min(Some(at))).await.is_some() && is_compacted
    })
}

/// The place of a replica among those of its group, by node id. `rank < count`.
#[derive(Clone, Copy)]
pub(crate) struct ReplicaRank {
    pub(crate) rank: u64,
    pub(crate) count: u64,
}

pub(crate) fn rank_replica(group: &Group) -> ReplicaRank {
    let metrics = group.raft().metrics();
    let config = metrics.borrow_watched().membership_config.clone();
    let others = || config.membership().nodes().filter(|(node, _)| **node != group.node_id());
    let rank = others().filter(|(node, _)| **node < group.node_id()).count() as u64;
    ReplicaRank { rank, count: 1 + others().count() as u64 }
}

/// Reports the checkpoint at `at` to openraft as a snapshot, and asks openraft to purge the log.
/// Waits until both steps are done. Returns `None` unless all entries up to `upto` are purged.
fn purge_log(group: &Group, at: LogId, upto: Option<LogId>) -> BoxFuture<'_, Option<()>> {
    Box::pin(async move {
        let raft = group.raft();
        raft.trigger().snapshot().await.ok()?;
        let is_noted = |metrics: &RaftMetrics<TypeConfig>| {
            metrics.snapshot.as_ref().map(to_engine) >= Some(at)
        };
        raft.wait_until("checkpoint noted", CHECKPOINT_NOTE_WAIT_MAX, &is_noted).await.ok()?;
        let Some(wanted) = upto else { return Some(()) };
        let upto = purge_bound(group).unwrap_or(upto)?.min(wanted);
        raft.trigger().purge_log(upto.index).await.ok()?;
        // A leader delays the purge while it sends these entries to a follower.
        let is_purged = |metrics: &RaftMetrics<TypeConfig>| {
            metrics.purged.as_ref().map(to_engine) >= Some(upto)
        };
        raft.wait_until("log purged", CHECKPOINT_NOTE_WAIT_MAX, &is_purged).await.ok()?;
        (upto == wanted).then_some(())
    })
}

/// Decides for which followers the log is kept further. `log_bytes_max` is the usual limit of the
/// node's log.
pub(crate) async fn review_catch_ups(group: &Group, log_bytes_max: u64) {
    if group.catch_ups.is_empty() {
        return;
    }
    let status = group.status();
    let stats = group.log.stats();
    // Beyond its limit, the log takes at most half of the space before the reserve.
    let has_room = match stats.bytes_total.saturating_sub(log_bytes_max) {
        0 => stats.space.level == SpaceLevel::Ample,
        excess_bytes => stats.space.has_room_for(excess_bytes),
    };
    let log = LogSample {
        last: group.log.group_state(group.id).last,
        excess_bytes: status.log_bytes.saturating_sub(log_bytes_max),
        has_room,
    };
    let sample = |node| {
        let (_, matched) = status.replication.iter().find(|(member, _)| *member == node)?;
        Some(FollowerSample { matched: *matched, is_reachable: group.transport.can_reach(node) })
    };
    let was_stalled = !group.list_stalled_snapshots().is_empty();
    delete_files(group.catch_ups.review(log, sample)).await;
    if !was_stalled {
        for SnapshotProblem { group, snapshot_bytes, obstacle } in group.list_stalled_snapshots() {
            tracing::warn!(group, snapshot_bytes, ?obstacle, "snapshot has stalled");
        }
    }
}

/// Whether a checkpoint would be in vain, because not even the last one may be purged.
pub(crate) fn must_keep_log(group: &Group) -> bool {
    let checkpoint = group.shard.checkpoint_meta().map(|it| it.at);
    purge_bound(group).is_some_and(|bound| bound.is_none() || bound < checkpoint)
}

/// The last entry that may be purged. `None` if there is no bound, and `Some(None)` if no entry may.
fn purge_bound(group: &Group) -> Option<Option<LogId>> {
    match group.hand_over_phase() {
        // Copies on any node may still have to read the log up to a seal.
        Some(HandOverPhase::Copying | HandOverPhase::Sealed) => Some(None),
        _ => group.catch_ups.purge_bound(),
    }
}
