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
//! log free space. A group that keeps its log for a follower or for a copy waits.

use std::collections::HashMap;
use std::sync::Arc;

use switchboard_engine::GroupId;
use switchboard_engine::log::SpaceLevel;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use super::compactor::Compactor;
use crate::group::Group;
use crate::group::checkpoint::{PurgeExtent, last_checkpoint, take_checkpoint_and_purge};
use crate::limits::CHECKPOINT_INTERVAL;
use crate::local_node::GroupTable;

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

/// A group with applied entries in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct CheckpointCandidate {
    group: GroupId,
    /// Bytes on disk that the group has written to the log since its last checkpoint.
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

pub(crate) struct Checkpointer {
    policy: CheckpointPolicy,
    groups: Arc<GroupTable>,
    /// For each group, the log bytes that were kept after its last checkpoint because other
    /// replicas may need them.
    unpurged_bytes: HashMap<GroupId, u64>,
}

impl Checkpointer {
    pub(crate) fn new(policy: CheckpointPolicy, groups: Arc<GroupTable>) -> Self {
        Self { policy, groups, unpurged_bytes: HashMap::new() }
    }

    pub(crate) async fn run(mut self, mut compactor: Compactor, stop: CancellationToken) {
        let mut interval = tokio::time::interval(CHECKPOINT_INTERVAL);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                _ = interval.tick() => {}
            }
            for group in self.groups.all() {
                group.review_catch_ups(self.policy.log_bytes).await;
            }
            if compactor.step().await {
                interval.reset_after(CHECKPOINT_INTERVAL / 10);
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
        let groups = self.groups.all();
        let log = groups.first()?.log().clone();
        let stats = log.stats();
        let oldest = stats.oldest.map_or_else(Vec::new, |oldest| oldest.groups);
        let mut candidates = Vec::with_capacity(groups.len());
        for group in &groups {
            let retained = log.retained_bytes(group.id());
            // A later checkpoint or an installed snapshot may have purged these bytes since.
            let unpurged = self.unpurged_bytes.entry(group.id()).or_default();
            *unpurged = retained.min(*unpurged);
            // Without newer entries, only a purge of what was kept for other replicas frees space.
            let checkpoint = last_checkpoint(group);
            let can_free = group.shard().applied() > checkpoint
                || log.group_state(group.id()).purged < checkpoint;
            if can_free && !group.must_keep_log() {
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
