//! Opens a shard, and removes the files of a replica that has left this node. Opening has these
//! steps:
//!
//! 1. Load the newest checkpoint and check that its body files are there, or begin with an empty
//!    state.
//! 2. Remove files that this checkpoint does not refer to.
//! 3. Apply the committed log entries after the checkpoint.

use std::{
    io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::{Mutex, RwLock};

use super::{CheckpointError, CurrentSessionIndex, Shard, ShardOpenError, ShardOptions};
use crate::{
    CheckpointMeta, GroupId, LogId,
    fs::{Files, ReadOnlyFiles},
    limits::REPLAY_READ_BYTES,
    log::{GroupState, Log},
    planted,
    state::{GroupHeader, ReplicatedState},
    storage::{
        body_files::{self, BodyFileUsage, BodyFiles},
        checkpoint::{self, CheckpointFiles},
        id_files::{self, IdFiles},
        remove_files,
    },
};

impl Shard {
    /// Loads the newest checkpoint and applies the committed log entries after it. Blocks the
    /// calling thread.
    ///
    /// # Errors
    /// See [`ShardOpenError`]. If a file is damaged, the error names the file and the offset.
    /// Damaged files are not repaired.
    pub fn open(
        log: Log,
        files: Arc<dyn Files>,
        data_dir: &Path,
        group: GroupId,
        options: ShardOptions,
    ) -> Result<Self, ShardOpenError> {
        let directory = |source| ShardOpenError::Directory { dir: data_dir.to_owned(), source };
        let checkpoint_files =
            CheckpointFiles::open(files.clone(), data_dir, group).map_err(directory)?;
        let id_files = IdFiles::open(files.clone(), data_dir, group).map_err(directory)?;
        let body_files = BodyFiles::open(files, data_dir, group)?;

        let newest = checkpoint_files.list_log_indexes().map_err(directory)?.last().copied();
        let logged_checkpoint = log.group_state(group).checkpoint;
        if let Some(at) =
            logged_checkpoint.filter(|at| newest.is_none_or(|newest| newest < at.index))
        {
            let dir = data_dir.join("checkpoints");
            return Err(ShardOpenError::CheckpointMissing { group, at, dir });
        }
        let (state, body_file_usage) = match newest {
            None => (ReplicatedState::new(GroupHeader::new(group)), BodyFileUsage::default()),
            Some(index) => checkpoint_files.load(index, &id_files).map_err(|error| {
                let path = checkpoint_files.path(index);
                ShardOpenError::Checkpoint { path, source: error.into() }
            })?,
        };
        let body_file_sizes = body_files.check_complete(&body_file_usage)?;
        let header = state.header();
        let checkpoint_at = newest.and(header.applied);
        let checkpoint_meta =
            checkpoint_at.map(|at| CheckpointMeta { at, membership: header.membership });
        let file_bytes = newest.map_or(Ok(0), |index| checkpoint_files.size(index));

        let shard = Self {
            group,
            budget: log.budget().clone(),
            log,
            options,
            checkpoint_live_bytes: state.stored_bytes().into(),
            dead_body_bytes: body_file_usage.dead_bytes(&body_file_sizes).into(),
            session_index: CurrentSessionIndex::new(Arc::clone(state.session_index())),
            state: Arc::new(state).into(),
            body_files,
            id_files,
            body_file_usage: Mutex::new(body_file_usage),
            checkpoint_files,
            apply_lock: Mutex::new(None),
            checkpoint_lock: Mutex::new(()),
            imports: 0.into(),
            lost_bodies: Default::default(),
            is_being_removed: AtomicBool::new(false),
            checkpoint_meta: RwLock::new(checkpoint_meta),
            checkpoint_file_bytes: file_bytes.map_err(directory)?.into(),
        };
        shard.remove_leftover_files(newest).map_err(directory)?;
        let committed = shard.log.group_state(group).committed;
        shard.state().values.replay(|| shard.replay_log(committed))?;
        Ok(shard)
    }

    /// Like [`Self::open`], but changes no file, and applies all entries of the log. The commit mark is
    /// saved late, so acknowledged entries may lie beyond it. The last ones may never have been
    /// committed, so the shard must not serve.
    ///
    /// # Errors
    /// See [`ShardOpenError`].
    pub fn open_with_whole_log(
        log: Log,
        files: Arc<dyn Files>,
        data_dir: &Path,
        group: GroupId,
    ) -> Result<Self, ShardOpenError> {
        let files = Arc::new(ReadOnlyFiles(files));
        let shard = Self::open(log, files, data_dir, group, ShardOptions::default())?;
        let last = shard.log.group_state(group).last;
        shard.state().values.replay(|| shard.replay_log(last))?;
        Ok(shard)
    }

    /// Removes the files that an unfinished checkpoint or an interrupted removal has left behind.
    fn remove_leftover_files(&self, newest: Option<u64>) -> io::Result<()> {
        // A killed process may have renamed the newest checkpoint without syncing the directory. A
        // power cut could still undo the rename, so the older checkpoint and its files must stay
        // until the rename is durable.
        if newest.is_some() && !planted::EARLY_REMOVAL.is_planted() {
            self.checkpoint_files.sync_dir()?;
        }
        self.checkpoint_files.remove_below(newest.unwrap_or(0), &self.budget)?;
        self.id_files.remove_unused(&self.budget)?;
        self.body_files
            .remove_unused(&self.body_file_usage.lock(), &self.budget)
            .map_err(io::Error::other)
    }

    fn replay_log(&self, upto: Option<LogId>) -> Result<(), ShardOpenError> {
        let log_state = self.log.group_state(self.group);
        let Some(committed) = upto else { return Ok(()) };
        let Some(mut next) = self.first_entry_to_replay(&log_state)? else { return Ok(()) };
        let end = committed.index.saturating_add(1);
        while next < end {
            let entries = self.log.read(self.group, next..end, REPLAY_READ_BYTES)?;
            if entries.is_empty() {
                let group = self.group;
                return Err(ShardOpenError::Missing { group, needed: next, committed });
            }
            for (at, payload) in entries {
                self.apply(at, &payload)?;
                next = at.index.saturating_add(1);
            }
        }
        Ok(())
    }

    /// The index of the first entry after the checkpoint. `None` if the log has no entries.
    fn first_entry_to_replay(&self, log_state: &GroupState) -> Result<Option<u64>, ShardOpenError> {
        let Some(first) = log_state.first else { return Ok(None) };
        let applied = self.applied();
        if applied.is_none() && log_state.purged.is_none() {
            return Ok(Some(first));
        }
        let needed = applied.map_or(0, |at| at.index.saturating_add(1));
        if first > needed {
            return Err(ShardOpenError::Gap { group: self.group, needed, first });
        }
        Ok(Some(needed))
    }
}

impl Shard {
    /// Waits for a running checkpoint or import, and refuses later checkpoints and imports. Call it
    /// before the group is dropped from the log: a checkpoint record after the drop would belong to
    /// the next replica of the group on this node. Blocks the calling thread.
    pub fn begin_removal(&self) {
        let _guard = self.checkpoint_lock.lock();
        self.is_being_removed.store(true, Ordering::Release);
    }

    /// Like [`Self::begin_removal`], but lets a running checkpoint fail instead of waiting for it.
    /// Call it before a shutdown, because the checkpoint of a large shard takes minutes.
    pub fn cancel_checkpoints(&self) {
        self.is_being_removed.store(true, Ordering::Release);
    }

    /// True after [`Self::begin_removal`] or [`Self::cancel_checkpoints`].
    #[must_use]
    pub fn is_closing(&self) -> bool {
        self.is_being_removed.load(Ordering::Acquire)
    }

    /// Fails once `begin_removal` has been called. The caller must hold `checkpoint_lock`.
    pub(super) fn check_not_being_removed(&self) -> Result<(), CheckpointError> {
        if self.is_closing() { Err(CheckpointError::Ended) } else { Ok(()) }
    }

    /// Like [`Self::remove_files`], for a shard that is still open. Their space, and later the shard's
    /// memory, are freed within the budget.
    ///
    /// # Errors
    ///
    /// The system's error for the first file that cannot be removed.
    pub fn remove_own_files(&self) -> io::Result<()> {
        self.state().values.free_within(&self.budget);
        self.body_files
            .remove_unused(&BodyFileUsage::default(), &self.budget)
            .map_err(io::Error::other)?;
        self.id_files.set_in_use(Vec::new());
        self.id_files.remove_unused(&self.budget)?;
        self.checkpoint_files.remove_temporary();
        self.checkpoint_files.remove_below(u64::MAX, &self.budget)
    }

    /// Removes all checkpoints, body files and id files of a group. First drop the group from the
    /// log, durably: while the log contains the group, opening it needs these files.
    ///
    /// If a crash interrupts the removal, call this function again before the group returns to this
    /// node.
    ///
    /// # Errors
    /// The system's error for the first file that cannot be removed.
    pub fn remove_files(files: &Arc<dyn Files>, data_dir: &Path, group: GroupId) -> io::Result<()> {
        for (kind, suffix) in [("bodies", body_files::SUFFIX), ("ids", id_files::SUFFIX)] {
            let dir = data_dir.join(kind).join(group.to_string());
            remove_files(&**files, &dir, |name| name.ends_with(suffix))?;
        }
        checkpoint::remove_all(&**files, data_dir, group)
    }
}
