//! Takes checkpoints, so that the log can be purged. Compactions run between them.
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
//! A group is checkpointed when it has written [enough](CheckpointPolicy::bytes_between) since its
//! last checkpoint. That amount differs between the replicas of a group, so a majority is rarely
//! busy with checkpoints at the same time.
//!
//! If the node's whole log reaches `log_bytes`, a group with entries in the oldest segment is
//! checkpointed too. Without this rule, a quiet group would keep that segment and all later ones on
//! disk for a long time. While disk space is short, both bounds are divided by eight, because
//! purges of the log free space. A group waits while it keeps its log for an
//! [absent replica](super::absences), for a snapshot or for a copy.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use switchboard_engine::{
    GroupId, LogId,
    internal::{
        CompactionSchedule, META_GROUP, MetaState,
        limits::UPKEEP_INTERVAL,
        log::{Log, LogStats, SpaceLevel},
    },
};
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use super::absences::Absences;
use crate::{
    group::{
        Group,
        checkpoint::{
            PurgeExtent, ReplicaRank, compact_and_purge, last_checkpoint, must_keep_log,
            rank_replica, review_catch_ups, take_checkpoint_and_purge_upto,
        },
    },
    health::HealthBoard,
    limits::CHECKPOINT_INTERVAL,
    local_node::GroupTable,
    openraft::snapshot::SnapshotRoom,
    tasks,
};

/// A group waits for this much log for each byte of its last checkpoint, if the log has room.
const LOG_BYTES_PER_CHECKPOINT_BYTE: u64 = 8;
/// The log between two checkpoints grows to at most this many times `CHECKPOINT_BYTES`, unless
/// the checkpoint itself is larger.
const CHECKPOINT_STRETCH_MAX: u64 = 4;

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

    /// The bytes that one of `shards` groups writes between two checkpoints.
    ///
    /// A checkpoint encodes the whole state, so the log between two should be several times its
    /// size. A start replays that log, and a replica keeps two such spans, so it is capped. It is
    /// never less than the last checkpoint, so the cost of a write does not grow with the state.
    fn bytes_between(self, last_checkpoint_bytes: u64, shards: usize) -> u64 {
        let share_of_log = self.log_bytes / 4 / shards.max(1) as u64;
        let stretched_max =
            share_of_log.min(self.group_bytes.saturating_mul(CHECKPOINT_STRETCH_MAX));
        let stretched = stretched_max.min(LOG_BYTES_PER_CHECKPOINT_BYTE * last_checkpoint_bytes);
        self.group_bytes.max(stretched).max(last_checkpoint_bytes)
    }
}

/// A group with applied entries in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct CheckpointCandidate {
    group: GroupId,
    /// Bytes on disk that the group has written to the log since its last checkpoint.
    written_bytes: u64,
    /// The group is due for a checkpoint when it has written this much.
    due_bytes: u64,
    /// Whether the group has an entry in the oldest segment.
    pins_oldest_segment: bool,
    /// Another replica needs the entries after this index.
    purge_index_max: u64,
}

/// The group to checkpoint, and why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CheckpointChoice {
    /// The group has written its `due_bytes` since its last checkpoint.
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

/// Chooses the group that has written most since its last checkpoint, among those that are
/// due. Otherwise, if the whole log has at least `log_bytes`, chooses a group with
/// entries in the oldest segment.
fn choose_candidate(
    policy: CheckpointPolicy,
    log_bytes: u64,
    candidates: &[CheckpointCandidate],
) -> Option<CheckpointChoice> {
    let beyond_bound = candidates.iter().filter(|group| group.written_bytes >= group.due_bytes);
    if let Some(most) = beyond_bound.max_by_key(|group| group.written_bytes) {
        return Some(CheckpointChoice::Written(most.group));
    }
    let is_too_long = log_bytes >= policy.log_bytes;
    let in_oldest = candidates.iter().filter(|group| is_too_long && group.pins_oldest_segment);
    let most = in_oldest.max_by_key(|group| group.written_bytes)?;
    Some(CheckpointChoice::HasOldestSegment(most.group))
}

/// The part of `span` after which a replica is due. Of three, each has a seventh less than the one
/// before it.
fn shorten_span(span: u64, replica: ReplicaRank) -> u64 {
    span - span / (7 * replica.count) * 3 * replica.rank
}

pub(crate) struct Checkpointer {
    policy: CheckpointPolicy,
    groups: Arc<GroupTable>,
    health: Arc<HealthBoard>,
    absences: Absences,
    /// The last index that each group may purge for the sake of other replicas, as of the last turn.
    purge_bounds: BTreeMap<GroupId, u64>,
    /// For each group, the log bytes that were kept after its last checkpoint because other
    /// replicas may need them.
    unpurged_bytes: HashMap<GroupId, u64>,
}

impl Checkpointer {
    pub(crate) fn new(
        policy: CheckpointPolicy,
        groups: Arc<GroupTable>,
        health: Arc<HealthBoard>,
    ) -> Self {
        Self {
            policy,
            groups,
            health,
            absences: Absences::default(),
            purge_bounds: BTreeMap::new(),
            unpurged_bytes: HashMap::new(),
        }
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
                review_catch_ups(&group, self.policy.log_bytes).await;
            }
            compactor.schedule.set_log_needed(!self.purge_bounds.is_empty());
            if compactor.step().await {
                interval.reset_after(CHECKPOINT_INTERVAL / 10);
            }
            if let Some((group, choice, chosen)) = self.choose_group() {
                let purge_all = matches!(choice, CheckpointChoice::HasOldestSegment(_));
                let purge =
                    take_checkpoint_and_purge_upto(&group, purge_all, chosen.purge_index_max);
                let unpurged_bytes = match purge.await {
                    Some(PurgeExtent::ThisCheckpoint) => 0,
                    Some(PurgeExtent::PreviousCheckpoint) => chosen.written_bytes,
                    // A failed checkpoint is retried at the next interval.
                    None => continue,
                };
                self.unpurged_bytes.insert(group.id(), unpurged_bytes);
                // Look again soon, because other groups may exceed their bounds too.
                interval.reset_after(CHECKPOINT_INTERVAL / 10);
            }
        }
    }

    fn update_purge_bounds(&mut self, groups: &[Arc<Group>], log: &LogStats) {
        self.absences.sample(groups, &self.health.view());
        let excess_bytes = log.bytes_total.saturating_sub(self.policy.log_bytes);
        self.purge_bounds = self.absences.find_purge_bounds(groups, excess_bytes, log.space);
    }

    fn choose_group(&mut self) -> Option<(Arc<Group>, CheckpointChoice, CheckpointCandidate)> {
        let groups = self.groups.all();
        let log = groups.first()?.log().clone();
        let stats = log.stats();
        self.update_purge_bounds(&groups, &stats);
        let oldest = stats.oldest.map_or_else(Vec::new, |oldest| oldest.groups);
        let policy = self.policy.for_space(stats.space.level);
        let shards = groups.iter().filter(|group| group.id() != META_GROUP).count();
        let mut candidates = Vec::with_capacity(groups.len());
        for group in &groups {
            let retained = log.retained_bytes(group.id());
            // A later checkpoint or an installed snapshot may have purged these bytes since.
            let unpurged = self.unpurged_bytes.entry(group.id()).or_default();
            *unpurged = retained.min(*unpurged);
            // Without newer entries, only a purge of what was kept for other replicas frees space.
            let checkpoint = last_checkpoint(group);
            let applied = group.shard().applied();
            let can_free = applied > checkpoint || log.group_state(group.id()).purged < checkpoint;
            // An import empties the shard, and would hold up this task until it ends.
            let is_importing = applied.is_none();
            let purge_index_max = self.purge_bounds.get(&group.id()).copied().unwrap_or(u64::MAX);
            let is_kept = checkpoint.is_some_and(|at| at.index > purge_index_max);
            if can_free && !is_importing && !is_kept && !must_keep_log(group) {
                let last_checkpoint_bytes = match stats.space.level {
                    SpaceLevel::Ample => group.shard().checkpoint_file_bytes(),
                    SpaceLevel::Reserve | SpaceLevel::Full => 0,
                };
                let span = policy.bytes_between(last_checkpoint_bytes, shards);
                candidates.push(CheckpointCandidate {
                    group: group.id(),
                    written_bytes: retained - *unpurged,
                    due_bytes: shorten_span(span, rank_replica(group)),
                    pins_oldest_segment: oldest.contains(&group.id()),
                    purge_index_max,
                });
            }
        }
        let choice = choose_candidate(policy, stats.bytes_total, &candidates)?;
        let chosen = candidates.iter().find(|candidate| candidate.group == choice.group())?;
        let group = groups.into_iter().find(|group| group.id() == choice.group())?;
        Some((group, choice, *chosen))
    }
}

/// Compacts all groups of a node when the engine's [`CompactionSchedule`] says so.
///
/// The checkpointer calls the compactor between its own checkpoints. A call compacts one group, so a
/// long compaction does not let the log outgrow its bound.
pub(crate) struct Compactor {
    log: Log,
    groups: Arc<GroupTable>,
    snapshot_room: Arc<SnapshotRoom>,
    schedule: CompactionSchedule,
    next_round: Instant,
    running: Option<RunningCompaction>,
}

struct RunningCompaction {
    /// The groups that are left, each with its last entry from before the renewal of the log. Later
    /// entries stay for followers that lag.
    groups: Vec<(GroupId, Option<LogId>)>,
    /// False once a step has failed.
    is_complete: bool,
}

impl Compactor {
    pub(crate) fn new(
        log: Log,
        groups: Arc<GroupTable>,
        snapshot_room: Arc<SnapshotRoom>,
        schedule: CompactionSchedule,
    ) -> Self {
        Self { log, groups, snapshot_room, schedule, next_round: Instant::now(), running: None }
    }

    /// Takes the next step. Returns whether a compaction is running.
    pub(crate) async fn step(&mut self) -> bool {
        let Some(running) = &mut self.running else {
            if Instant::now() >= self.next_round {
                self.next_round = Instant::now() + UPKEEP_INTERVAL;
                self.run_round().await;
            }
            return self.running.is_some();
        };
        if let Some((id, last)) = running.groups.pop() {
            if let Some(group) = self.groups.get(id) {
                running.is_complete &= compact_and_purge(&group, last).await;
            }
            return true;
        }
        let log = self.log.clone();
        let is_complete =
            running.is_complete && tasks::run_or_panic(move || log.finish_renewal()).await;
        tracing::info!(is_complete, "compaction");
        self.schedule.finish(is_complete);
        self.running = None;
        false
    }

    async fn run_round(&mut self) {
        let log = self.log.clone();
        let groups = self.groups.clone();
        tasks::run_or_panic(move || {
            log.check_files();
            mark_newest_segment(&log, &groups);
        })
        .await;
        let groups = self.groups.all();
        let shards: Vec<_> = groups.iter().map(|group| group.shard().clone()).collect();
        // Checkpoints are written one at a time.
        let largest = shards.iter().map(|shard| shard.checkpoint_reserve_bytes()).max();
        self.log.reserve_for_checkpoint(largest.unwrap_or(0));
        self.schedule.set_lacking_bytes(self.snapshot_room.find_lacking_bytes());
        if !self.schedule.is_due(&self.log, &shards) {
            return;
        }
        let log = self.log.clone();
        let is_complete = tasks::run_or_panic(move || log.begin_renewal()).await;
        let with_last = |id| (id, self.log.group_state(id).last);
        let groups = groups.iter().map(|group| with_last(group.id())).collect();
        self.running = Some(RunningCompaction { groups, is_complete });
    }
}

/// Marks the newest segment. Until the cluster has risen, a release that lacks this file may still take
/// the directory back. Blocks the calling thread.
pub(crate) fn mark_newest_segment(log: &Log, groups: &GroupTable) {
    if groups.read_meta(MetaState::has_served_format)
        && let Err(error) = log.mark_newest_segment()
    {
        tracing::warn!(%error, "newest segment is not marked yet");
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
        let due_bytes = POLICY.group_bytes;
        CheckpointCandidate {
            group,
            written_bytes,
            due_bytes,
            pins_oldest_segment,
            purge_index_max: u64::MAX,
        }
    }

    #[test]
    fn no_group_is_chosen_within_the_bounds() {
        let candidates = [candidate(0, 99, true), candidate(1, 0, false)];
        assert_eq!(choose_candidate(POLICY, 999, &candidates), None);
    }

    #[test]
    fn a_checkpoint_follows_eight_times_its_size_in_log_while_a_start_stays_short() {
        let policy = CheckpointPolicy { group_bytes: 64, log_bytes: 1_024 };
        let spans = |shards| [0, 20, 100, 800].map(|last| policy.bytes_between(last, shards));
        assert_eq!(spans(1), [64, 160, 256, 800]);
        assert_eq!(spans(16), [64, 64, 100, 800]);
    }

    #[test]
    fn the_limit_of_the_log_holds_for_a_large_group() {
        let large = [CheckpointCandidate { due_bytes: 800, ..candidate(0, 799, true) }];
        assert_eq!(choose_candidate(POLICY, 999, &large), None);
        assert!(choose_candidate(POLICY, 1_000, &large).is_some());
    }

    #[test]
    fn replicas_that_begin_together_take_their_checkpoints_at_different_times() {
        let spans = [0, 1, 2].map(|rank| shorten_span(210, ReplicaRank { rank, count: 3 }));
        assert_eq!(spans, [210, 180, 150]);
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
        let span = |level| POLICY.for_space(level).bytes_between(0, 1);
        assert_eq!([span(SpaceLevel::Ample), span(SpaceLevel::Reserve)], [100, 12]);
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
