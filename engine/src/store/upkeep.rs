//! What an embedded store does without being called. Once a second it frees expired data, checks
//! its files, and compacts if that is due.

use std::{path::Path, sync::Arc, time::Duration};

use parking_lot::Mutex;

use super::{Options, committer::Committer, file_watch::FileWatch, memory_limit::ValueMemoryLimit};
use crate::{
    CheckpointError, CompactionSchedule, MachineMemory, Shard,
    budget::{Urgency, exclude_wait, is_job_yielding, pause_if_due},
    limits::{FREQUENT_WRITE_INTERVAL, UPKEEP_INTERVAL},
    os::monotonic_time,
};

#[derive(Debug)]
pub(super) struct StoreUpkeep {
    shard: Arc<Shard>,
    committer: Arc<Committer>,
    pub(super) file_watch: FileWatch,
    pub(super) memory_limit: ValueMemoryLimit,
    /// Held during a round and during a compaction.
    schedule: Mutex<CompactionSchedule>,
}

impl StoreUpkeep {
    pub(super) fn new(
        shard: Arc<Shard>,
        committer: Arc<Committer>,
        dir: &Path,
        options: &Options,
    ) -> Self {
        let schedule = CompactionSchedule::new(options.clock.clone(), options.checkpoint_bytes);
        let memory_limit = ValueMemoryLimit::new(MachineMemory::find(Path::new("/")));
        let file_watch =
            FileWatch::new(committer.log.clone(), shard.clone(), committer.mode, dir, options);
        Self { shard, committer, file_watch, memory_limit, schedule: Mutex::new(schedule) }
    }

    pub(super) fn run_round(&self, is_stopping: impl Fn() -> bool) {
        let mut schedule = self.schedule.lock();
        let committer = &self.committer;
        self.check_surroundings();
        self.free_expired(is_stopping);
        committer.checkpointer.update_reserve();
        if schedule.is_due(&committer.log, std::slice::from_ref(&self.shard)) {
            let compacted = self.compact_once();
            schedule.finish(matches!(compacted, Ok(true)));
            committer.checkpointer.note_result(compacted.err());
        }
        committer.request_space_check();
    }

    fn check_surroundings(&self) {
        self.memory_limit.follow_machine();
        self.file_watch.run_round();
    }

    /// Returns whether the compaction is complete.
    pub(super) fn compact(&self) -> Result<bool, CheckpointError> {
        let _guard = self.schedule.lock();
        let repaired = self.file_watch.repair();
        self.free_expired(|| false);
        // On a full disk, the log can be renewed only after its entries are purged.
        let is_complete = self.compact_once()? || self.compact_once()?;
        self.committer.checkpointer.note_result(None);
        repaired.or_else(|_| self.file_watch.repair())?;
        Ok(is_complete)
    }

    /// One tick frees a bounded number of values. If a tick fails, so do the callers' writes, and
    /// they get the error.
    fn free_expired(&self, is_stopping: impl Fn() -> bool) {
        // Expiry keeps no entries in the log, so a growing log is no reason to hurry.
        let _job = self.committer.log.budget().begin_job(Urgency::Normal, u64::MAX);
        let mut checked_at = monotonic_time();
        let mut pause = Duration::ZERO;
        while !is_stopping() {
            // This loop can take minutes while it yields to clients, so it repeats the checks.
            if is_job_yielding() && monotonic_time() >= checked_at + UPKEEP_INTERVAL {
                self.check_surroundings();
                checked_at = monotonic_time();
            }
            if self.do_writers_free_during(pause) {
                pause = FREQUENT_WRITE_INTERVAL;
                continue;
            }
            pause = Duration::ZERO;
            let live_bytes = self.shard.live_bytes();
            let has_failed = self.committer.free_some_expired().is_err();
            if has_failed || self.shard.live_bytes() >= live_bytes {
                return;
            }
        }
    }

    /// Waits for the budget, and then for `pause`. Returns true if this job yields to clients and
    /// their writes have freed data meanwhile. A tick would then only delay these writes.
    #[expect(clippy::disallowed_methods, reason = "the pause is the purpose")]
    fn do_writers_free_during(&self, pause: Duration) -> bool {
        let live_bytes = self.shard.live_bytes();
        pause_if_due();
        exclude_wait(|| std::thread::sleep(pause));
        is_job_yielding() && self.shard.live_bytes() < live_bytes
    }

    fn compact_once(&self) -> Result<bool, CheckpointError> {
        let Committer { log, checkpointer, .. } = &*self.committer;
        // With mapped durability, the log's queue may still have data that is deleted by now.
        let is_renewing = self.committer.sync().is_ok() && log.begin_renewal();
        let compacted = self.shard.compact();
        checkpointer.update_reserve();
        Ok(compacted? && is_renewing && self.shard.wipe_mapped_tail() && log.finish_renewal())
    }
}
