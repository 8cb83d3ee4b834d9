//! Compacts all groups of a node when the engine's [`CompactionSchedule`] says so.
//!
//! The checkpointer calls it between its own checkpoints. It compacts one group a call, so a long
//! compaction does not let the log outgrow its bound.

use std::sync::Arc;

use switchboard_engine::limits::UPKEEP_INTERVAL;
use switchboard_engine::log::Log;
use switchboard_engine::{CompactionSchedule, FormatFeature, GroupId, LogId};
use tokio::time::Instant;

use crate::group::checkpoint::compact_and_purge;
use crate::local_node::GroupTable;
use crate::tasks;

pub(crate) struct Compactor {
    log: Log,
    groups: Arc<GroupTable>,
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
    pub(crate) fn new(log: Log, groups: Arc<GroupTable>, schedule: CompactionSchedule) -> Self {
        Self { log, groups, schedule, next_round: Instant::now(), running: None }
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

/// Marks the newest segment, once the cluster's format has that file. Blocks the calling thread.
pub(crate) fn mark_newest_segment(log: &Log, groups: &GroupTable) {
    if groups.meta().shard().meta(|meta| meta.supports(FormatFeature::NewestMark))
        && let Err(error) = log.mark_newest_segment()
    {
        tracing::warn!(%error, "newest segment is not marked yet");
    }
}
