//! One group on one disk: its state in memory, its message bodies, its checkpoints.
//!
//! ```text
//!   apply ──▶ ReplicatedState ◀── locate, fetch, stat                 one writer, many readers
//!               │ snapshot
//!   checkpoint ─┴─▶ body files ─▶ id file ─▶ checkpoint file ─▶ checkpoint record in the log
//! ```
//! A shard is opened from its newest checkpoint and the committed log entries after it. A message
//! body is read from the log until a checkpoint has copied it to a body file. A reader pins the
//! body's location under the user's bucket lock, and then reads the body. So a checkpoint never
//! removes a body that is being read.
//!
//! Invariants:
//! - `purged ≤ checkpoint ≤ applied`.
//! - The log records a checkpoint only after the checkpoint file, the files it refers to and their
//!   directories are durable.
//! - The log may be purged up to a checkpoint only after [`Shard::checkpoint`] has returned. Until
//!   then, the state in memory may still read bodies from the log.
//!
//! The location of a body in the log is a log index and an offset in that entry. A file offset
//! would be unknown when a follower applies an entry that is not yet on its own disk.

mod change_queue;
mod checkpoint;
mod client_reads;
mod compact;
mod compaction_schedule;
mod current_session_index;
mod damage;
mod error;
mod export;
mod fetch;
mod import;
mod lease_table;
mod mapped_tail;
mod mapped_writes;
mod messaging;
mod notice_leases;
mod notices;
mod poison;
mod snapshot_writer;
mod values;

use std::{
    io,
    path::Path,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard, RwLock};

use self::{
    current_session_index::CurrentSessionIndex, damage::LostBodies, mapped_writes::MappedWriter,
    notice_leases::NoticeLeases,
};
use crate::{
    budget::{BackgroundBudget, JobGuard, Urgency, is_job_urgent},
    command::{Command, HandOverCommand, Reply, Rules, ShardRange},
    format::FormatFeature,
    fs::{Files, ReadOnlyFiles},
    limits::{REPLAY_READ_BYTES, TRIM_RECORDS_MAX},
    log::{EntryPayload, GroupId, GroupState, Log, LogId, META_GROUP},
    planted,
    state::{
        ApplyError, GroupHeader, HandOver, MemoryLevels, MetaState, ReplicatedState, ShardStats,
        StateMemory, StateSnapshot,
    },
    storage::{
        body_files::{self, BodyFileUsage, BodyFiles},
        checkpoint::{CheckpointFiles, CheckpointMeta, remove_all as remove_checkpoints},
        id_files::{self, IdFiles},
        remove_files,
    },
};

pub use change_queue::{ChangeQueue, ChangeQueueOptions, SharedChangeLimit};
pub use compaction_schedule::CompactionSchedule;
pub use error::{
    CheckpointError, CheckpointLoadError, ExportError, FetchError, ImportError, ShardOpenError,
};
pub(crate) use fetch::PageBounds;
pub use fetch::{Page, PublishedKeys, StoredMessage};
pub use import::{ExportHeader, Restoration};
pub(crate) use mapped_tail::MappedTail;
pub use notice_leases::{LeasedNotices, NoExpiryRule, TakeRequest};
pub use notices::{ExpiryRuleStatus, NoticePage};

/// The users or values that one step of a trim visits at full load.
const TRIM_PIECE_RECORDS: u16 = 256;
/// The users or values that one step of a trim visits without clients.
const HURRIED_TRIM_PIECE_RECORDS: u16 = 4_096;

/// Options of [`Shard::open`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardOptions {
    /// Whether each checkpoint purges the log entries that it covers. With Raft, leave this off:
    /// the replication layer purges the log, because a slow follower may still need the entries.
    /// Default false.
    pub purge_after_checkpoint: bool,
}

/// The state, message bodies and checkpoints of one group. Share it in an `Arc`.
pub struct Shard {
    group: GroupId,
    log: Log,
    /// The budget of `log`. It is kept here because each read uses it.
    budget: Arc<BackgroundBudget>,
    options: ShardOptions,
    /// An import replaces the state.
    state: ArcSwap<ReplicatedState>,
    /// Session look-ups read this index, so they do not have to load `state`.
    session_index: CurrentSessionIndex,
    body_files: BodyFiles,
    id_files: IdFiles,
    /// How much of each body file the newest checkpoint uses. Only the holder of `checkpoint_lock`
    /// changes it.
    body_file_usage: Mutex<BodyFileUsage>,
    checkpoint_files: CheckpointFiles,
    /// Held while an entry is applied and while a snapshot begins. It guards the mapped tail, if there
    /// is one.
    apply_lock: Mutex<Option<MappedWriter>>,
    /// Held by a checkpoint, an import or an export, so that only one of them runs.
    checkpoint_lock: Mutex<()>,
    /// The snapshots of the running exports. No other lock is taken under this one.
    exports: Mutex<Vec<Weak<StateSnapshot>>>,
    /// What a checkpoint may keep of changed users. See [`Self::bound_copies`].
    copied_bytes_max: AtomicU64,
    /// If true, checkpoints and imports are refused.
    is_being_removed: AtomicBool,
    /// True after a panic during a change. The state may then have a part of an entry.
    is_poisoned: AtomicBool,
    imports: AtomicU64,
    checkpoint_meta: RwLock<Option<CheckpointMeta>>,
    checkpoint_file_bytes: AtomicU64,
    /// [`Self::live_bytes`] as of the newest checkpoint.
    checkpoint_live_bytes: AtomicU64,
    /// The bytes in body files that the newest checkpoint does not use.
    dead_body_bytes: AtomicU64,
    lost_bodies: LostBodies,
    notice_leases: NoticeLeases,
    /// See [`Self::mark_full_namespaces`]. The lock is held for one access.
    full_namespaces: Mutex<Vec<Bytes>>,
}

impl std::fmt::Debug for Shard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shard").field("group", &self.group).finish_non_exhaustive()
    }
}

/// The state of a shard as of one entry, from [`Shard::begin_state_hash`].
pub struct PendingStateHash {
    snapshot: StateSnapshot,
    budget: Arc<BackgroundBudget>,
}

impl std::fmt::Debug for PendingStateHash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PendingStateHash")
    }
}

impl PendingStateHash {
    /// Returns what [`Shard::state_hash`] would have returned. Blocks the calling thread.
    #[must_use]
    pub fn finish(self) -> (LogId, u128) {
        let _job = self.budget.begin_job(Urgency::Normal, 0);
        (self.snapshot.header.applied.unwrap_or_default(), self.snapshot.hash())
    }
}

impl Shard {
    fn state(&self) -> Arc<ReplicatedState> {
        self.state.load_full()
    }

    /// Applies a committed entry and returns one reply for each of its commands, in order.
    ///
    /// # Errors
    /// See [`ApplyError`]. After an error, the state is unchanged.
    pub fn apply(&self, at: LogId, payload: &EntryPayload) -> Result<Vec<Reply>, ApplyError> {
        let _guard = self.apply_lock.lock();
        let replies = self.poison_on_panic(|| self.state.load().apply(at, payload))?;
        // Ticks and the steps of a hand-over get only a status.
        let commands = replies.iter().filter(|reply| !matches!(reply, Reply::Done(_))).count();
        if let EntryPayload::Commands(entry) = payload
            && self.group != META_GROUP
            && commands > 0
        {
            self.budget.note_client_entry(commands, entry.len());
        }
        Ok(replies)
    }

    /// Makes the work of this thread a job on the shard's data; see [`BackgroundBudget::begin_job`].
    pub fn begin_job(&self, urgency: Urgency) -> JobGuard {
        self.budget.begin_job(urgency, self.live_bytes())
    }

    /// The group of this shard.
    #[must_use]
    pub fn group(&self) -> GroupId {
        self.group
    }

    /// The last applied entry.
    #[must_use]
    pub fn applied(&self) -> Option<LogId> {
        self.state.load().applied()
    }

    /// The last applied membership, and the log id that set it.
    #[must_use]
    pub fn membership(&self) -> Option<(LogId, Bytes)> {
        self.state().header().membership
    }

    /// Log time: the highest timestamp of an applied entry, in milliseconds.
    #[must_use]
    pub fn log_time_ms(&self) -> u64 {
        self.state.load().log_time_ms()
    }

    /// Converts between log time and Unix time. They are equal until a date is corrected.
    #[must_use]
    pub fn calendar(&self) -> crate::time::Calendar {
        self.state.load().calendar()
    }

    /// Whether [`Command::Init`] has been applied.
    #[must_use]
    pub fn is_initialized(&self) -> bool {
        self.state().header().is_initialized
    }

    /// The current limits.
    #[must_use]
    pub fn rules(&self) -> Rules {
        self.state().rules()
    }

    /// The shard's active format, raised by [`Command::RaiseFormat`].
    #[must_use]
    pub fn format(&self) -> u32 {
        self.state.load().format()
    }

    /// Whether [`Self::format`] has a feature.
    #[must_use]
    pub fn supports(&self, feature: FormatFeature) -> bool {
        feature.is_in(self.format())
    }

    /// Reads the meta state, which is empty in all groups except the meta group.
    pub fn meta<R>(&self, read: impl FnOnce(&MetaState) -> R) -> R {
        let meta = self.state().meta();
        read(&meta)
    }

    /// Totals of users, sessions and messages.
    #[must_use]
    pub fn stats(&self) -> ShardStats {
        self.state().stats()
    }

    /// The memory of the state, by kind of data. Visits no record.
    #[must_use]
    pub fn memory(&self) -> StateMemory {
        self.state.load().memory()
    }

    /// Whether a command may enter the log while the memory is at these levels.
    #[must_use]
    #[inline]
    pub fn admits(&self, command: &Command, levels: MemoryLevels) -> bool {
        levels.is_ample() || self.state.load().admits(command, levels)
    }

    /// Messages that expired before they were acknowledged, as counted by this process. Receipts
    /// are included.
    #[must_use]
    pub fn expired_messages(&self) -> u64 {
        self.state().expired_messages()
    }

    /// A lower bound on the log time at which the next message, value or revocation expires. Once that
    /// time has passed, the leader proposes `Tick` commands to remove it.
    #[must_use]
    pub fn next_due_ms(&self) -> Option<u64> {
        self.state().next_expiry_ms()
    }

    /// The last applied entry, and a hash of the state at that entry. The hash leaves out locations
    /// on disk, so replicas have the same hash at the same log id.
    #[must_use]
    pub fn state_hash(&self) -> (LogId, u128) {
        self.begin_state_hash().finish()
    }

    /// Fixes the state to be hashed, and returns at once. Further entries can be applied meanwhile.
    #[must_use]
    pub fn begin_state_hash(&self) -> PendingStateHash {
        PendingStateHash { snapshot: self.snapshot(), budget: self.budget.clone() }
    }

    /// Describes the newest durable checkpoint.
    #[must_use]
    pub fn checkpoint_meta(&self) -> Option<CheckpointMeta> {
        self.checkpoint_meta.read().clone()
    }

    /// While urgent work waits for `checkpoint_lock`, its holder does not pause.
    fn lock_checkpoints(&self) -> MutexGuard<'_, ()> {
        let _hurry = is_job_urgent().then(|| self.budget.hurry());
        self.checkpoint_lock.lock()
    }

    fn snapshot(&self) -> StateSnapshot {
        let _guard = self.lock_between_entries();
        StateSnapshot::new(&self.state())
    }
}

impl Shard {
    /// The users whom the shard serves, or [`ShardRange::ALL`] if it was never split. A split can
    /// happen at any time, so check the range *after* a read.
    #[must_use]
    pub fn range(&self) -> ShardRange {
        self.state.load().range()
    }

    /// Whether the shard has given a part of `range` to a successor.
    #[must_use]
    pub fn has_handed_over(&self, range: ShardRange) -> bool {
        let state = self.state.load();
        // During an import, the range is empty without a hand-over.
        state.applied().is_some() && !state.range().covers(range)
    }

    /// Whether dropping the shard would lose users, values, rules, notices, access lists, reports or
    /// revocations.
    #[must_use]
    pub fn has_data(&self) -> bool {
        self.stats().users + self.value_stats().values > 0
            || self.has_expiry_rules()
            || self.state.load().has_rules_of_users()
    }

    /// The hand-over that the shard takes part in.
    #[must_use]
    pub fn hand_over(&self) -> Option<HandOver> {
        self.state.load().hand_over()
    }

    /// The [`Self::state_hash`] that an exact copy of this shard has in the group `successor`.
    #[must_use]
    pub fn state_hash_for(&self, successor: GroupId) -> (LogId, u128) {
        let mut pending = self.begin_state_hash();
        pending.snapshot.header.group = successor;
        pending.finish()
    }

    /// The next step of the trim of hand-over `id`, and how many pieces of the budget it counts for.
    #[must_use]
    pub fn plan_trim(&self, id: u64) -> (HandOverCommand, u32) {
        if !self.state.load().has_small_trims() {
            return (
                HandOverCommand::Trim(id),
                TRIM_RECORDS_MAX as u32 / u32::from(TRIM_PIECE_RECORDS),
            );
        }
        let min = TRIM_PIECE_RECORDS.into();
        let max = HURRIED_TRIM_PIECE_RECORDS.into();
        let records = self.budget.choose_piece(Urgency::Normal, min, max);
        (HandOverCommand::TrimPiece(id, records as u16), 1)
    }
}

impl Shard {
    /// Opens a shard in three steps. Blocks the calling thread.
    ///
    /// 1. Loads the newest checkpoint and checks that its body files are there, or begins with an
    ///    empty state.
    /// 2. Removes the files that this checkpoint does not refer to.
    /// 3. Applies the committed log entries after the checkpoint.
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
            exports: Mutex::default(),
            copied_bytes_max: AtomicU64::new(u64::MAX),
            imports: 0.into(),
            notice_leases: NoticeLeases::default(),
            full_namespaces: Mutex::default(),
            lost_bodies: Default::default(),
            is_being_removed: AtomicBool::new(false),
            is_poisoned: AtomicBool::new(false),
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
    fn check_not_being_removed(&self) -> Result<(), CheckpointError> {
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
        remove_checkpoints(&**files, data_dir, group)
    }
}
