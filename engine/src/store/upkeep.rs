//! What an embedded store does without being called. Once a second it frees expired data, checks
//! its files, and compacts if that is due.

use std::{path::Path, sync::Arc};

use parking_lot::Mutex;

use super::{Options, committer::Committer, file_watch::FileWatch, memory_limit::ValueMemoryLimit};
use crate::{
    CheckpointError, CompactionSchedule, MachineMemory, Shard,
    budget::{Urgency, exclude_wait, is_job_yielding, pause_if_due},
    limits::FREQUENT_WRITE_INTERVAL,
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
        let (mut schedule, committer) = (self.schedule.lock(), &self.committer);
        self.memory_limit.follow_machine();
        self.file_watch.run_round();
        self.free_expired(is_stopping);
        committer.checkpointer.update_reserve();
        if schedule.is_due(&committer.log, std::slice::from_ref(&self.shard)) {
            let compacted = self.compact_once();
            schedule.finish(matches!(compacted, Ok(true)));
            committer.checkpointer.note_result(compacted.err());
        }
        committer.request_space_check();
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
        let _job = self.shard.begin_job(Urgency::Normal);
        loop {
            self.pause_while_writers_free();
            let live_bytes = self.shard.live_bytes();
            let has_failed = self.committer.free_some_expired().is_err();
            if has_failed || self.shard.live_bytes() >= live_bytes || is_stopping() {
                return;
            }
        }
    }

    /// Each write frees some expired values too. Ticks between frequent writes would only delay them.
    #[expect(clippy::disallowed_methods, reason = "the pause is the purpose")]
    fn pause_while_writers_free(&self) {
        let mut live_bytes = self.shard.live_bytes();
        pause_if_due();
        while is_job_yielding() && self.shard.live_bytes() < live_bytes {
            live_bytes = self.shard.live_bytes();
            exclude_wait(|| std::thread::sleep(FREQUENT_WRITE_INTERVAL));
        }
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
