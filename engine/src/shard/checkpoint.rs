//! Taking a checkpoint.
//!
//! 1. Write new body files, a new id file and the checkpoint file, all from one snapshot.
//! 2. Record the checkpoint in the log.
//! 3. Point the state in memory to the new body files.
//! 4. Remove the files that only the previous checkpoint used. Purge the log if
//!    `purge_after_checkpoint` is set.

use std::{collections::BTreeSet, sync::atomic::Ordering, time::Duration};

use parking_lot::MutexGuard;

use super::{
    CheckpointError, Shard,
    snapshot_writer::{SnapshotWriter, WrittenUsers},
};
use crate::{
    budget::{Urgency, is_job_urgent, pause_if_due},
    limits::{BODY_FILE_SMALL_BYTES, BODY_FILES_SMALL_MAX},
    log::{LogId, Record},
    planted,
    state::StateSnapshot,
    storage::{
        body_files::BodyFileSizes,
        checkpoint::{CheckpointMeta, write_dedup_index, write_user_count},
        id_files::IdFile,
        state_sections::{ACCESS, MARKS, PRIMARY_LOGINS, REVOCATIONS, write_header, write_meta},
    },
};

/// How often a checkpoint that waits for its turn looks whether an import has emptied the shard.
const IMPORT_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A durable checkpoint that the state in memory does not refer to yet.
pub(super) struct WrittenCheckpoint {
    users: WrittenUsers,
    id_files: Vec<IdFile>,
}

impl Shard {
    /// Makes the state durable outside the log. Returns the last log entry in the checkpoint.
    /// Blocks the calling thread. Other threads can apply entries and read meanwhile.
    ///
    /// # Errors
    /// See [`CheckpointError`]. After an error, the newest durable checkpoint remains valid, and a
    /// later checkpoint removes leftover files.
    pub fn checkpoint(&self) -> Result<LogId, CheckpointError> {
        let _guard = self.lock_checkpoints_unless_empty().ok_or(CheckpointError::Empty)?;
        self.check_not_being_removed()?;
        let at = self.applied().ok_or(CheckpointError::Empty)?;
        if let Some(newest) = self.checkpoint_meta().filter(|newest| newest.at >= at) {
            // An earlier call may have failed after its checkpoint was durable.
            self.purge_log_if_configured(newest.at)?;
            return Ok(newest.at);
        }
        let sizes = self.body_files.read_plain_sizes()?;
        self.take_checkpoint(self.find_body_files_to_rewrite(&sizes), &sizes)
    }

    /// True while a checkpoint keeps too many copies of changed users or values. Further entries should
    /// then wait. The checkpoint frees the copies without their help.
    #[must_use]
    pub fn is_checkpoint_outrun(&self) -> bool {
        StateSnapshot::is_any_outrun(&self.state.load())
    }

    /// Does not wait for an import that has emptied the shard. That import may itself wait for disk
    /// space, which only the caller's work on other shards can free.
    pub(super) fn lock_checkpoints_unless_empty(&self) -> Option<MutexGuard<'_, ()>> {
        let _hurry = is_job_urgent().then(|| self.budget.hurry());
        loop {
            let guard = self.checkpoint_lock.try_lock_for(IMPORT_CHECK_INTERVAL);
            if guard.is_some() || self.applied().is_none() {
                return guard;
            }
        }
    }

    /// The caller must hold `checkpoint_lock`.
    pub(super) fn take_checkpoint(
        &self,
        body_files_to_rewrite: BTreeSet<u32>,
        sizes: &BodyFileSizes,
    ) -> Result<LogId, CheckpointError> {
        let _job = self.begin_job(Urgency::Normal);
        // The checkpoint now uses the space that was reserved for it.
        self.log.reserve_for_checkpoint(0);
        let (snapshot, live_bytes) = {
            let _guard = self.lock_between_entries();
            // The entry that held the lock may have poisoned the shard.
            self.check_not_being_removed()?;
            (StateSnapshot::new(&self.state()), self.live_bytes())
        };
        snapshot.slow_writers_beyond(self.copied_bytes_max.load(Ordering::Relaxed));
        let at = snapshot.header.applied.ok_or(CheckpointError::Empty)?;
        if planted::EARLY_PURGE.is_planted() {
            self.purge_log_if_configured(at)?;
        }
        let written = self.write_checkpoint(&snapshot, at, body_files_to_rewrite, false);
        let mut written = written.inspect_err(|error| {
            if let CheckpointError::Message(error) = error {
                self.note_failed_read(error);
            }
            self.remove_failed_checkpoint();
        })?;
        let membership = snapshot.header.membership.clone();
        drop(snapshot);

        let state = self.state();
        // The loop consumes `relocations`, so that their memory is freed bucket by bucket.
        for relocations in std::mem::take(&mut written.users.relocations) {
            relocations.apply_to(&state);
            pause_if_due();
        }
        for (copied, location) in &written.users.moved_values {
            state.values.table.lock().relocate(copied, *location);
            pause_if_due();
        }
        *self.checkpoint_meta.write() = Some(CheckpointMeta { at, membership });
        self.checkpoint_live_bytes.store(live_bytes, Ordering::Relaxed);
        let dead_bytes = written.users.body_file_usage.dead_bytes(sizes);
        self.dead_body_bytes.store(dead_bytes, Ordering::Relaxed);
        self.adopt_checkpoint_files(at.index, written)?;
        self.purge_log_if_configured(at)?;
        Ok(at)
    }

    /// The size of the newest checkpoint, without its body files. It is an estimate of how much the
    /// next checkpoint will write.
    #[must_use]
    pub fn checkpoint_file_bytes(&self) -> u64 {
        self.checkpoint_file_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn purge_log_if_configured(&self, upto: LogId) -> Result<(), CheckpointError> {
        let purged = self.log.group_state(self.group).purged;
        if self.options.purge_after_checkpoint && purged < Some(upto) {
            self.log.append_wait(vec![Record::Purge { group: self.group, upto }])?;
        }
        Ok(())
    }

    /// Writes a snapshot with all files that it refers to and records the checkpoint in the log.
    /// Everything is durable when this returns. `is_imported` means that the snapshot was imported
    /// and does not continue the previous checkpoint. Then no id file of the previous checkpoint is
    /// reused.
    pub(super) fn write_checkpoint(
        &self,
        snapshot: &StateSnapshot,
        at: LogId,
        body_files_to_rewrite: BTreeSet<u32>,
        is_imported: bool,
    ) -> Result<WrittenCheckpoint, CheckpointError> {
        // As soon as the file has its final name, a restart loads it and continues with the log. So
        // flush the log first. A follower applies entries before it has synced them, so its disk
        // may still hold older, replaced entries at the same indexes.
        self.log.flush()?;
        let written = self.checkpoint_files.write(at.index, |sections| {
            write_header(sections, &snapshot.header)?;
            write_user_count(sections, snapshot.users)?;
            let writer = SnapshotWriter::new(self, snapshot, body_files_to_rewrite);
            let users = writer.write_users(sections)?;
            let id_files = self.id_files.write(&snapshot.dedup, is_imported)?;
            write_dedup_index(sections, &snapshot.dedup, &id_files)?;
            snapshot.revocations.encode(|part| sections.write(REVOCATIONS, part))?;
            snapshot.access.encode(|part| sections.write(ACCESS, part))?;
            snapshot.encode_marks(|part| sections.write(MARKS, part))?;
            snapshot.primary_logins.encode(|part| sections.write(PRIMARY_LOGINS, part))?;
            write_meta(sections, &snapshot.meta)?;
            Ok::<_, CheckpointError>(WrittenCheckpoint { users, id_files })
        })?;
        self.log.append_wait(vec![Record::Checkpoint { group: self.group, at }])?;
        Ok(written)
    }

    /// Removes the files of a failed checkpoint or import, to free their space. Errors are ignored,
    /// because the next checkpoint removes the files as well.
    ///
    /// If the failed checkpoint already has its final name, the next start may load it. So in that
    /// case this function removes nothing until a later checkpoint succeeds.
    pub(super) fn remove_failed_checkpoint(&self) {
        self.remove_failed_state_files();
        if !self.checkpoint_files.has_unadopted() {
            let _ = self.body_files.remove_unused(&self.body_file_usage.lock(), &self.budget);
        }
    }

    /// Like [`Self::remove_failed_checkpoint`], but keeps the body files for a further attempt.
    pub(super) fn remove_failed_state_files(&self) {
        if !self.checkpoint_files.has_unadopted() {
            self.checkpoint_files.remove_temporary();
            let _ = self.id_files.remove_unused(&self.budget);
        }
    }

    /// Returns the body files that are less than half in use. Also returns the small files if there
    /// are too many of them. The previous checkpoint counted the usage, and usage can only
    /// decrease.
    fn find_body_files_to_rewrite(&self, sizes: &BodyFileSizes) -> BTreeSet<u32> {
        let small_count = sizes.values().filter(|size| **size < BODY_FILE_SMALL_BYTES).count();
        let should_rewrite = |file, used_bytes: u64, _| {
            let size = sizes.get(&file).copied().unwrap_or(0);
            let is_one_of_many_small =
                small_count > BODY_FILES_SMALL_MAX && size < BODY_FILE_SMALL_BYTES;
            // A file with a lost body would make each checkpoint fail.
            (is_one_of_many_small || used_bytes.saturating_mul(2) < size)
                && !self.lost_bodies.contains(&self.body_files.path(file))
        };
        let room_bytes = self.room_to_rewrite();
        self.body_file_usage.lock().choose_to_rewrite(sizes, room_bytes, should_rewrite).0
    }

    /// Marks the files of a new, durable checkpoint as in use, and removes the group's other
    /// checkpoints, id files and body files.
    pub(super) fn adopt_checkpoint_files(
        &self,
        index: u64,
        written: WrittenCheckpoint,
    ) -> Result<(), CheckpointError> {
        // `id_files` and `body_file_usage` are both updated before any file is removed. If a
        // removal fails, a later call must not remove files that this checkpoint uses.
        self.id_files.set_in_use(written.id_files);
        *self.body_file_usage.lock() = written.users.body_file_usage;
        self.checkpoint_files.note_adoption();
        self.forget_unused_damage();
        self.remove_replaced_files(index)
    }

    /// Removes the files that the adopted checkpoint at `index` does not need.
    pub(super) fn remove_replaced_files(&self, index: u64) -> Result<(), CheckpointError> {
        self.checkpoint_file_bytes.store(self.checkpoint_files.size(index)?, Ordering::Relaxed);
        self.checkpoint_files.remove_below(index, &self.budget)?;
        self.id_files.remove_unused(&self.budget)?;
        Ok(self.body_files.remove_unused(&self.body_file_usage.lock(), &self.budget)?)
    }
}
