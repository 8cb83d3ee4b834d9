//! Takes checkpoints, so that the log can be purged.
//!
//! ```text
//!  choose a group ─▶ Shard::checkpoint ─▶ openraft notes a snapshot ─▶ openraft purges ─▶ LogStore
//!        ▲            (blocking thread)                                                      │
//!        └──────────────────────── the log recycles its oldest segments ◀────────────────────┘
//! ```
//! One task takes one checkpoint at a time, so that checkpoints do not compete with appends for the
//! disk. A failed checkpoint, on a full disk for example, is logged and retried later. The group
//! continues in any case.
//!
//! A group is checkpointed when it has written `group_bytes` since its last checkpoint, or the size
//! of that checkpoint if that is more. So the cost per write does not grow with the group. If the
//! node's whole log reaches `log_bytes`, a group with entries in the oldest segment is checkpointed
//! too. Without this rule, a quiet group would keep that segment and all later ones on disk for a
//! long time. While disk space is short, both bounds are divided by eight, because purges of the
//! log free space.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use openraft::RaftMetrics;
use openraft::async_runtime::WatchReceiver;
use switchboard_engine::log::{Record, SpaceLevel};
use switchboard_engine::{GroupId, LogId};
use tokio::time::{Instant, MissedTickBehavior, sleep};
use tokio_util::sync::CancellationToken;

use crate::blocking;
use crate::group::Group;
use crate::limits::{CHECKPOINT_INTERVAL, CHECKPOINT_NOTE_WAIT_MAX};
use crate::openraft::convert::to_engine;
use crate::openraft::types::TypeConfig;
use crate::planted_bugs;

/// While disk space is short, the thresholds in `CheckpointPolicy` are divided by this number.
const LOW_SPACE_DIVISOR: u64 = 8;

/// The log sizes that trigger a checkpoint.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CheckpointPolicy {
    /// Bytes that one group may write between checkpoints.
    pub(crate) group_bytes: u64,
    /// When the whole log reaches this size, a group with entries in the oldest segment is
    /// checkpointed.
    pub(crate) log_bytes: u64,
}

impl CheckpointPolicy {
    fn for_space(self, level: SpaceLevel) -> Self {
        match level {
            SpaceLevel::Ample => self,
            SpaceLevel::Reserve | SpaceLevel::Full => Self {
                group_bytes: self.group_bytes / LOW_SPACE_DIVISOR,
                log_bytes: self.log_bytes / LOW_SPACE_DIVISOR,
            },
        }
    }
}

/// A group that has applied entries since its last checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct CheckpointCandidate {
    group: GroupId,
    /// Bytes of log that the group has written since its last checkpoint.
    written_bytes: u64,
    /// The size of the last checkpoint, or 0 while disk space is short.
    last_checkpoint_bytes: u64,
    /// Whether the group has an entry in the oldest segment.
    pins_oldest_segment: bool,
}

/// The group to checkpoint, and why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CheckpointChoice {
    /// The group has written at least `group_bytes` since its last checkpoint.
    Written(GroupId),
    /// The node's log has at least `log_bytes`, and the group has entries in the oldest segment.
    /// The group's log is purged up to the new checkpoint.
    HasOldestSegment(GroupId),
}

impl CheckpointChoice {
    fn group(self) -> GroupId {
        match self {
            Self::Written(group) | Self::HasOldestSegment(group) => group,
        }
    }
}

/// Chooses the group that has written most since its last checkpoint, if that is at least
/// `group_bytes`. Otherwise, if the whole log has at least `log_bytes`, chooses a group with
/// entries in the oldest segment.
fn choose_candidate(
    policy: CheckpointPolicy,
    log_bytes: u64,
    candidates: &[CheckpointCandidate],
) -> Option<CheckpointChoice> {
    let beyond_bound = candidates
        .iter()
        .filter(|group| group.written_bytes >= policy.group_bytes.max(group.last_checkpoint_bytes));
    if let Some(most) = beyond_bound.max_by_key(|group| group.written_bytes) {
        return Some(CheckpointChoice::Written(most.group));
    }
    let is_too_long = log_bytes >= policy.log_bytes;
    let in_oldest = candidates.iter().filter(|group| is_too_long && group.pins_oldest_segment);
    let most = in_oldest.max_by_key(|group| group.written_bytes)?;
    Some(CheckpointChoice::HasOldestSegment(most.group))
}

pub(crate) struct Checkpointer<F> {
    policy: CheckpointPolicy,
    groups: F,
    /// For each group, the log bytes that were kept after its last checkpoint because other
    /// replicas may need them.
    unpurged_bytes: HashMap<GroupId, u64>,
}

impl<F: Fn() -> Vec<Arc<Group>>> Checkpointer<F> {
    pub(crate) fn new(policy: CheckpointPolicy, groups: F) -> Self {
        Self { policy, groups, unpurged_bytes: HashMap::new() }
    }

    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let mut interval = tokio::time::interval(CHECKPOINT_INTERVAL);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                _ = interval.tick() => {}
            }
            if let Some((group, choice, written_bytes)) = self.choose_group() {
                let purge_all = matches!(choice, CheckpointChoice::HasOldestSegment(_));
                let unpurged_bytes = match take_checkpoint_and_purge(&group, purge_all).await {
                    Some(PurgeExtent::ThisCheckpoint) => 0,
                    Some(PurgeExtent::PreviousCheckpoint) => written_bytes,
                    // A failed checkpoint is retried at the next interval.
                    None => continue,
                };
                self.unpurged_bytes.insert(group.id(), unpurged_bytes);
                // Look again soon, because other groups may exceed their bounds too.
                interval.reset_after(CHECKPOINT_INTERVAL / 10);
            }
        }
    }

    fn choose_group(&mut self) -> Option<(Arc<Group>, CheckpointChoice, u64)> {
        let groups = (self.groups)();
        groups.iter().for_each(|group| group.drop_unsent_snapshots());
        let log = groups.first()?.log().clone();
        let stats = log.stats();
        let oldest = stats.oldest.map_or_else(Vec::new, |oldest| oldest.groups);
        let mut candidates = Vec::with_capacity(groups.len());
        for group in &groups {
            let retained = log.retained_bytes(group.id());
            // A later checkpoint or an installed snapshot may have purged these bytes since.
            let unpurged = self.unpurged_bytes.entry(group.id()).or_default();
            *unpurged = retained.min(*unpurged);
            // Without newer entries, a checkpoint would free nothing.
            if group.shard().applied() > last_checkpoint(group) && !group.must_keep_log() {
                candidates.push(CheckpointCandidate {
                    group: group.id(),
                    written_bytes: retained - *unpurged,
                    last_checkpoint_bytes: match stats.space.level {
                        SpaceLevel::Ample => group.shard().checkpoint_file_bytes(),
                        SpaceLevel::Reserve | SpaceLevel::Full => 0,
                    },
                    pins_oldest_segment: oldest.contains(&group.id()),
                });
            }
        }
        let policy = self.policy.for_space(stats.space.level);
        let choice = choose_candidate(policy, stats.bytes_total, &candidates)?;
        let chosen = candidates.iter().find(|candidate| candidate.group == choice.group())?;
        let group = groups.into_iter().find(|group| group.id() == choice.group())?;
        Some((group, choice, chosen.written_bytes))
    }
}

fn last_checkpoint(group: &Group) -> Option<LogId> {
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
pub(crate) async fn take_checkpoint_and_purge(
    group: &Arc<Group>,
    purge_all: bool,
) -> Option<PurgeExtent> {
    let previous = last_checkpoint(group);
    let shard = group.shard().clone();
    let started = Instant::now();
    if planted_bugs::PURGE_BEFORE_CHECKPOINT.is_planted()
        && let Some(upto) = shard.applied()
    {
        group.log().append(vec![Record::Purge { group: group.id(), upto }], Box::new(|_| {}));
        sleep(Duration::from_millis(20)).await;
    }
    let at = match blocking::run(move || shard.checkpoint()).await {
        Ok(Ok(at)) => at,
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
    let purge_all = purge_all || !has_other_replicas(group);
    purge_log(group, at, if purge_all { Some(at) } else { previous }).await?;
    Some(if purge_all { PurgeExtent::ThisCheckpoint } else { PurgeExtent::PreviousCheckpoint })
}

impl Group {
    /// Takes a checkpoint now and purges the log up to it. If other nodes have replicas, purges the
    /// log only up to the previous checkpoint.
    ///
    /// Returns false if this failed. The error is logged, and the group continues.
    pub async fn checkpoint(self: &Arc<Self>) -> bool {
        take_checkpoint_and_purge(self, false).await.is_some()
    }

    /// Makes new replicas start from a snapshot, if they would otherwise replay more than
    /// `replay_bytes_max` of log. A snapshot is sent at a bounded rate and installed off the event
    /// loop, and lacks the messages that were acknowledged. If this fails, they get the log.
    pub async fn limit_replay(self: &Arc<Self>, replay_bytes_max: u64) {
        let (log, id) = (self.log(), self.id());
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

fn has_other_replicas(group: &Group) -> bool {
    let metrics = group.raft().metrics();
    metrics.borrow_watched().membership_config.membership().nodes().count() > 1
}

/// Reports the checkpoint at `at` to openraft as a snapshot, and asks openraft to purge the log.
/// Waits until both steps are done.
async fn purge_log(group: &Group, at: LogId, upto: Option<LogId>) -> Option<()> {
    let raft = group.raft();
    raft.trigger().snapshot().boxed().await.ok()?;
    let is_noted =
        |metrics: &RaftMetrics<TypeConfig>| metrics.snapshot.as_ref().map(to_engine) >= Some(at);
    raft.wait(Some(CHECKPOINT_NOTE_WAIT_MAX))
        .metrics(is_noted, "checkpoint noted")
        .boxed()
        .await
        .ok()?;
    let Some(upto) = upto else { return Some(()) };
    if group.must_keep_log() {
        return None;
    }
    raft.trigger().purge_log(upto.index).boxed().await.ok()?;
    // A leader delays the purge while it sends these entries to a follower.
    let is_purged =
        |metrics: &RaftMetrics<TypeConfig>| metrics.purged.as_ref().map(to_engine) >= Some(upto);
    raft.wait(Some(CHECKPOINT_NOTE_WAIT_MAX))
        .metrics(is_purged, "log purged")
        .boxed()
        .await
        .ok()?;
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLICY: CheckpointPolicy = CheckpointPolicy { group_bytes: 100, log_bytes: 1_000 };

    fn candidate(
        group: GroupId,
        written_bytes: u64,
        pins_oldest_segment: bool,
    ) -> CheckpointCandidate {
        CheckpointCandidate { group, written_bytes, last_checkpoint_bytes: 0, pins_oldest_segment }
    }

    #[test]
    fn no_group_is_chosen_within_the_bounds() {
        let candidates = [candidate(0, 99, true), candidate(1, 0, false)];
        assert_eq!(choose_candidate(POLICY, 999, &candidates), None);
    }

    #[test]
    fn a_large_group_is_checkpointed_less_often() {
        let large = |written| {
            [CheckpointCandidate { last_checkpoint_bytes: 800, ..candidate(0, written, true) }]
        };
        assert_eq!(choose_candidate(POLICY, 999, &large(799)), None);
        assert_eq!(choose_candidate(POLICY, 999, &large(800)), Some(CheckpointChoice::Written(0)));
        assert!(choose_candidate(POLICY, 1_000, &large(1)).is_some(), "the log's limit holds");
    }

    #[test]
    fn the_group_that_wrote_most_comes_first() {
        let candidates =
            [candidate(0, 1, true), candidate(1, 100, false), candidate(2, 300, false)];
        assert_eq!(
            choose_candidate(POLICY, 5_000, &candidates),
            Some(CheckpointChoice::Written(2))
        );
    }

    #[test]
    fn checkpoints_come_sooner_while_space_is_short() {
        let candidates = [candidate(0, 13, false), candidate(1, 2, true)];
        let choice =
            |level, log_bytes| choose_candidate(POLICY.for_space(level), log_bytes, &candidates);
        assert_eq!(choice(SpaceLevel::Ample, 900), None);
        assert_eq!(choice(SpaceLevel::Reserve, 10), Some(CheckpointChoice::Written(0)));
        let small = [candidate(0, 11, false), candidate(1, 2, true)];
        let policy = POLICY.for_space(SpaceLevel::Full);
        assert_eq!(
            choose_candidate(policy, 900, &small),
            Some(CheckpointChoice::HasOldestSegment(1))
        );
    }

    #[test]
    fn a_small_group_with_the_oldest_segment_of_a_long_log_is_chosen() {
        let candidates = [candidate(0, 1, true), candidate(1, 99, false)];
        assert_eq!(choose_candidate(POLICY, 999, &candidates), None);
        assert_eq!(
            choose_candidate(POLICY, 1_000, &candidates),
            Some(CheckpointChoice::HasOldestSegment(0))
        );
    }
}
