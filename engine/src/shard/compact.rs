//! Compacting a shard: a checkpoint after which no body file has a deleted record.
//!
//! An ordinary checkpoint rewrites only files that the checkpoint before it found half empty, and
//! needs a new entry. A compaction counts the records in use first, and may replace the newest
//! checkpoint by one at the same entry.

use std::sync::atomic::Ordering;

use super::{CheckpointError, Shard};
use crate::{budget::Urgency, limits::USER_BUCKETS, planted, storage::body_files::BodyFileUsage};

/// Maximum number of checkpoints in one compaction of a shard. A full disk needs several.
const COMPACTION_PASSES_MAX: usize = 16;

impl Shard {
    /// Removes all that was deleted before this call from the shard's checkpoint and body files.
    /// Returns false if the disk has too little space to finish. Blocks the calling thread.
    ///
    /// # Errors
    /// As for [`Self::checkpoint`].
    pub fn compact(&self) -> Result<bool, CheckpointError> {
        // An import into an empty shard holds the lock for its whole transfer.
        if self.applied().is_none() {
            return Ok(true);
        }
        let _job = self.begin_job(Urgency::Normal);
        let mut first_new_file = None;
        for pass in 0..COMPACTION_PASSES_MAX {
            let Some(_guard) = self.lock_checkpoints_unless_empty() else { return Ok(true) };
            self.check_not_being_removed()?;
            let Some(applied) = self.applied() else { return Ok(true) };
            let first_new_file = *first_new_file.get_or_insert(self.body_files.next_number());
            let has_dead = |file, _, dead_bytes| {
                file < first_new_file && dead_bytes > 0 && !planted::DEAD_BODIES_STAY.is_planted()
            };
            let sizes = self.body_files.read_plain_sizes()?;
            let usage = self.count_body_records();
            let (files, is_all) = usage.choose_to_rewrite(&sizes, self.room_to_rewrite(), has_dead);
            let is_saved = self.checkpoint_meta().is_some_and(|newest| newest.at >= applied)
                && !self.checkpoint_files.has_unadopted();
            if files.is_empty() && (is_saved || pass > 0) {
                if is_saved {
                    // An earlier call may have failed after its checkpoint was durable.
                    self.remove_replaced_files(applied.index)?;
                    self.purge_log_if_configured(applied)?;
                }
                return Ok(is_all);
            }
            self.take_checkpoint(files, &sizes)?;
            if is_all {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn count_body_records(&self) -> BodyFileUsage {
        let snapshot = self.snapshot();
        let mut usage = BodyFileUsage::default();
        for bucket in 0..USER_BUCKETS {
            snapshot.visit(bucket, |_, user| usage.add_user(user, snapshot.header.log_time_ms));
        }
        for record in snapshot.values.take_records() {
            if let Some(location) = record.location() {
                usage.add_value(location, record.data_len());
            }
        }
        usage
    }

    /// How many bytes a checkpoint may copy from body files. It leaves a quarter of the space to
    /// the log, which grows meanwhile.
    pub(super) fn room_to_rewrite(&self) -> u64 {
        self.log.space().free_bytes.saturating_sub(self.estimate_checkpoint_bytes()) / 4 * 3
    }

    /// The free space to keep for the next checkpoint; 0 while one is written. Without that space,
    /// deletes could not free any.
    #[must_use]
    pub fn checkpoint_reserve_bytes(&self) -> u64 {
        if self.checkpoint_lock.is_locked() { 0 } else { self.estimate_checkpoint_bytes() }
    }

    fn estimate_checkpoint_bytes(&self) -> u64 {
        self.checkpoint_file_bytes() + self.log.retained_bytes(self.group).min(self.live_bytes())
    }

    /// The bytes of message bodies and published keys. A body counts once, however many devices wait
    /// for it.
    #[must_use]
    pub fn body_bytes(&self) -> u64 {
        self.state.load().body_bytes()
    }

    /// An estimate of the disk space that the shard's data needs. It includes [`Self::body_bytes`].
    #[must_use]
    pub fn live_bytes(&self) -> u64 {
        self.state.load().stored_bytes()
    }

    /// An estimate of what a compaction would free outside the log.
    pub(crate) fn dead_bytes(&self) -> u64 {
        let saved_bytes = self.checkpoint_live_bytes.load(Ordering::Relaxed);
        saved_bytes.saturating_sub(self.live_bytes()) + self.dead_body_bytes.load(Ordering::Relaxed)
    }
}
