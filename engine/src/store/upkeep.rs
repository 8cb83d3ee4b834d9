//! What an embedded store does without being called. Once a second it frees expired data, checks
//! its files, and defragments, compacts and trims if that is due.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;

use super::{
    Options, StoreError,
    committer::{Committer, ExpiryBacklog},
    compaction_mark::CompactionMark,
    file_watch::FileWatch,
    session_listeners::plan_release,
};
use crate::{
    budget::{Urgency, exclude_wait, is_job_yielding, pause_if_due},
    fs::Files,
    limits::{FREQUENT_WRITE_INTERVAL, HOLE_BYTES_MIN, UPKEEP_INTERVAL, WATCH_EXPIRY_INTERVAL},
    os::{MemorySample, monotonic_time},
    shard::{CheckpointError, CompactionSchedule, Shard},
    time::Clock,
};

pub(super) struct StoreUpkeep {
    shard: Arc<Shard>,
    committer: Arc<Committer>,
    pub(super) file_watch: FileWatch,
    /// Held during a round and during a compaction.
    schedule: Mutex<CompactionSchedule>,
    files: Arc<dyn Files>,
    dir: PathBuf,
    clock: Arc<dyn Clock>,
}

impl StoreUpkeep {
    pub(super) fn new(
        shard: Arc<Shard>,
        committer: Arc<Committer>,
        dir: &Path,
        options: &Options,
    ) -> Self {
        let schedule = CompactionSchedule::new(options.clock.clone(), options.checkpoint_bytes);
        let file_watch =
            FileWatch::new(committer.log.clone(), shard.clone(), committer.mode, dir, options);
        Self {
            shard,
            committer,
            file_watch,
            schedule: Mutex::new(schedule),
            files: options.files.clone(),
            dir: dir.to_owned(),
            clock: options.clock.clone(),
        }
    }

    pub(super) fn run_round(&self, is_stopping: impl Fn() -> bool) {
        let mut schedule = self.schedule.lock();
        let committer = &self.committer;
        if self.shard.is_poisoned() {
            return committer.listeners.close_all();
        }
        committer.log.budget().refresh_load();
        self.check_surroundings();
        self.release_abandoned_sessions();
        self.free_expired(&is_stopping);
        self.forget_ids_if_full();
        self.defragment_if_due(&is_stopping);
        committer.checkpointer.update_reserve();
        if schedule.is_due(&committer.log, std::slice::from_ref(&self.shard)) {
            let compacted = self.compact_once();
            schedule.finish(matches!(compacted, Ok(true)));
            committer.checkpointer.note_result(compacted.err());
        }
        committer.request_space_check();
        committer.note_memory_use();
        committer.memory.finish_round();
    }

    fn check_surroundings(&self) {
        Shard::bound_copies([&*self.shard], self.sample_memory());
        self.file_watch.run_round();
    }

    /// Ignores a failed commit. This process hides those sessions anyway.
    fn release_abandoned_sessions(&self) {
        let claims = self.committer.listeners.take_abandoned_claims();
        // The tick returns after the claims, which may still be queued.
        if !claims.is_empty() && self.committer.tick_if_room().is_ok() {
            let plan = |(device, connection_id)| plan_release(&self.shard, device, connection_id);
            let _ = self.committer.commit(claims.into_iter().filter_map(plan).collect());
        }
    }

    /// Only an entry forgets old message ids, and a full store may get none. Ignores a failed tick.
    fn forget_ids_if_full(&self) {
        if !self.committer.memory_limit.is_ample() && self.shard.memory().message_ids > 0 {
            let _ = self.committer.tick_if_room();
        }
    }

    fn sample_memory(&self) -> MemorySample {
        let sample = self.committer.memory_limit.follow_machine(self.shard.memory());
        self.committer.log.fit_cache_to(sample.machine_bytes);
        sample
    }

    fn defragment_if_due(&self, is_stopping: impl Fn() -> bool) {
        let hole_bytes = self.shard.value_hole_bytes();
        if hole_bytes < HOLE_BYTES_MIN {
            return;
        }
        let memory = self.sample_memory();
        if !memory.is_defragmentation_due(hole_bytes) {
            return;
        }
        let budget = self.committer.log.budget();
        let _hurry = memory.is_almost_full().then(|| budget.hurry());
        let _job = budget.begin_job(Urgency::Normal, u64::MAX);
        let mut checked_at = monotonic_time();
        let mut cursor = 0;
        while !is_stopping()
            && let Some(next) = self.shard.defragment_values(cursor)
        {
            cursor = next;
            pause_if_due();
            if is_check_due(&mut checked_at) {
                self.check_surroundings();
                self.free_expired(&is_stopping);
            }
        }
    }

    /// Compacts on the calling thread if deleted data may have waited for too long. The program may end
    /// before any round finds a compaction due. A failure does not keep the store from opening.
    pub(super) fn compact_if_overdue(&self) {
        let now = self.mark_now();
        let is_overdue = match CompactionMark::read(&*self.files, &self.dir) {
            Some(last) => {
                let has_changed = last.index != now.index || self.committer.has_expired_data();
                has_changed && last.is_old(now.unix_ms)
            }
            None => true,
        };
        if !is_overdue {
            return;
        }
        let _hurry = self.committer.log.budget().hurry();
        if let Err(error) = self.compact() {
            self.committer.checkpointer.note_result(Some(error));
        }
    }

    /// Notes that the files of a new store have no deleted data.
    pub(super) fn mark_as_compacted(&self) {
        self.write_mark(self.mark_now());
    }

    fn mark_now(&self) -> CompactionMark {
        let index = self.shard.applied().map_or(0, |applied| applied.index);
        CompactionMark { unix_ms: self.clock.unix_ms(), index }
    }

    /// Ignores a failure, which only costs a compaction at the next opening.
    fn write_mark(&self, mark: CompactionMark) {
        let _ = mark.write(&*self.files, &self.dir);
    }

    /// Returns whether the compaction is complete.
    pub(super) fn compact(&self) -> Result<bool, CheckpointError> {
        let _guard = self.schedule.lock();
        let repaired = self.file_watch.repair();
        self.free_all_expired();
        // On a full disk, the log can be renewed only after its entries are purged.
        let is_complete = self.compact_once()? || self.compact_once()?;
        self.committer.checkpointer.note_result(None);
        repaired.or_else(|_| self.file_watch.repair())?;
        Ok(is_complete)
    }

    /// Ignores a failed tick. The writes of the callers then fail too, and report the error.
    fn free_expired(&self, is_stopping: impl Fn() -> bool) {
        if self.committer.has_expiry_backlog() {
            let _ = self.free_backlog(is_stopping);
        } else {
            let _ = self.committer.tick_if_due(ExpiryBacklog::Leave);
        }
    }

    /// Frees all expired data. Unlike a round, this waits for slow watchers.
    #[expect(clippy::disallowed_methods, reason = "the pause is the purpose")]
    fn free_all_expired(&self) {
        while self.committer.has_expiry_backlog() && self.free_backlog(|| false).is_ok() {
            if self.committer.log.budget().is_expiry_held() {
                std::thread::sleep(WATCH_EXPIRY_INTERVAL);
            }
        }
        let _ = self.committer.tick_if_due(ExpiryBacklog::Leave);
        // A tick is due only once a second, and the last entry may have left expired data.
        if self.committer.has_expired_data() {
            let _ = self.committer.tick_if_room();
        }
    }

    fn free_backlog(&self, is_stopping: impl Fn() -> bool) -> Result<(), StoreError> {
        // Expiry keeps no entries in the log, so a growing log is no reason to hurry.
        let _job = self.committer.log.budget().begin_job(Urgency::Normal, u64::MAX);
        let mut checked_at = monotonic_time();
        let mut pause = Duration::ZERO;
        while self.committer.has_expiry_backlog() {
            if is_stopping() || self.committer.log.budget().is_expiry_held() {
                return Ok(());
            }
            if is_check_due(&mut checked_at) {
                self.check_surroundings();
            }
            if self.do_writers_free_during(pause) {
                pause = FREQUENT_WRITE_INTERVAL + self.committer.disk_wait();
            } else {
                pause = Duration::ZERO;
                self.committer.free_expiry_piece()?;
            }
        }
        // The rest is too small for a backlog, and would wait for the next round.
        self.committer.tick_if_room().map(drop)
    }

    /// Waits for the budget, and then for `pause`. Returns true if this job yields to clients and they
    /// have written meanwhile. Each write frees a part of the backlog, and a tick would only delay them.
    #[expect(clippy::disallowed_methods, reason = "the pause is the purpose")]
    fn do_writers_free_during(&self, pause: Duration) -> bool {
        let applied = self.shard.applied();
        pause_if_due();
        exclude_wait(|| std::thread::sleep(pause));
        is_job_yielding() && self.shard.applied() != applied
    }

    fn compact_once(&self) -> Result<bool, CheckpointError> {
        let Committer { log, checkpointer, .. } = &*self.committer;
        let began = self.mark_now();
        // With mapped durability, the log's queue may still have data that is deleted by now.
        let is_renewing = self.committer.sync().is_ok() && log.begin_renewal();
        let compacted = self.shard.compact();
        checkpointer.update_reserve();
        let is_complete =
            compacted? && is_renewing && self.shard.wipe_mapped_tail() && log.finish_renewal();
        if is_complete {
            self.write_mark(began);
        }
        Ok(is_complete)
    }
}

/// True if a job should repeat the checks of a round. It can take minutes while it yields to clients.
fn is_check_due(checked_at: &mut Duration) -> bool {
    let now = monotonic_time();
    let is_due = now >= *checked_at + UPKEEP_INTERVAL && is_job_yielding();
    if is_due {
        *checked_at = now;
    }
    is_due
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::{
        fs::sim::SimFiles,
        log::WriterMode,
        store::{Batch, Store},
        time::ManualClock,
        value::ValueChange,
    };

    const LIFETIME: Duration = Duration::from_secs(60);

    /// A store without threads, in which `count` counters have just expired, and after them a session.
    fn open_with_backlog(count: u32) -> Store {
        let clock = Arc::new(ManualClock::at_unix_ms(1_700_000_000_000));
        let files = Arc::new(SimFiles::new(1));
        let mut options = Options { clock: clock.clone(), files, ..Options::default() };
        options.log.writer = WriterMode::Stepped;
        options.log.segment_bytes = 4 << 20;
        options.log.reserve_bytes = 0;
        let store = Store::open("/store", options).unwrap();
        // The values of a batch are freed together, so a piece must consist of whole batches.
        for counters in Vec::from_iter(0..count).chunks(128) {
            let mut batch = Batch::new();
            for counter in counters {
                batch.put(counter.to_be_bytes(), "1", LIFETIME);
            }
            store.values().apply(&batch).unwrap();
        }
        store.put("session", "ann", LIFETIME + Duration::from_millis(1)).unwrap();
        clock.advance(2 * LIFETIME);
        store
    }

    #[test]
    fn one_round_with_few_syncs_reports_an_expiry_behind_many_others() {
        // The last hundred are left after the full pieces.
        let store = open_with_backlog(10 * 2_048 + 100);
        let watch = store.values().watch("session").unwrap();
        let first_index = store.shard.next_log_id().index;
        store.step_upkeep();
        assert_eq!(store.value_stats().values, 0);
        assert_eq!(store.shard.next_log_id().index - first_index, 11);
        let (change, _) = watch.wait(Duration::ZERO).unwrap().unwrap();
        assert_eq!(change, ValueChange::Expired);
    }

    #[test]
    fn a_round_frees_the_whole_backlog_while_writes_add_more_bytes_than_it_frees() {
        let store = open_with_backlog(10_000);
        let written = Cell::new(0_u64);
        store.upkeep.run_round(|| {
            store.put(written.get().to_be_bytes(), vec![0; 500_000], LIFETIME).unwrap();
            written.set(written.get() + 1);
            false
        });
        assert!(written.get() > 1);
        assert_eq!(store.value_stats().values, written.get());
    }
}
