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

mod access;
mod change_queue;
mod checkpoint;
mod compact;
mod current_session_index;
mod damage;
mod error;
mod expiry;
mod export;
mod fetch;
mod import;
mod mapped_tail;
mod mapped_writes;
mod open;
mod sessions;
mod snapshot_writer;
mod values;

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64},
};

use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard, RwLock};

use self::{
    current_session_index::CurrentSessionIndex, damage::LostBodies, mapped_writes::MappedWriter,
};
use crate::{
    ApplyError, CheckpointMeta, CompactUserPresence, DeviceId, EntryPayload, FormatFeature,
    GroupId, HandOver, HandOverCommand, LogId, META_GROUP, MailboxStat, MetaState,
    PublishedKeyStatus, Reply, RevokedSessions, Rules, SessionRecord, ShardRange, ShardStats,
    UserPresence,
    budget::{BackgroundBudget, JobGuard, Urgency, is_job_urgent},
    limits::{HURRIED_TRIM_PIECE_RECORDS, TRIM_PIECE_RECORDS, TRIM_RECORDS_MAX},
    log::Log,
    state::{DeviceSessions, ReplicatedState, StateSnapshot},
    storage::{
        body_files::{BodyFileUsage, BodyFiles},
        checkpoint::CheckpointFiles,
        id_files::IdFiles,
    },
};

pub use change_queue::{ChangeQueue, ChangeQueueOptions, SharedChangeLimit};
pub use error::{
    CheckpointError, CheckpointLoadError, ExportError, FetchError, ImportError, ShardOpenError,
};
pub use fetch::{Page, PublishedKeys, StoredMessage};
pub use import::{ExportHeader, Restoration};
pub(crate) use mapped_tail::MappedTail;

/// Options of [`Shard::open`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct ShardOptions {
    /// Whether each checkpoint purges the log entries that it covers. With Raft, leave this off:
    /// the replication layer purges the log, because a slow follower may still need the entries.
    /// Default false.
    pub purge_after_checkpoint: bool,
}

/// The state, message bodies and checkpoints of one group. Share it in an `Arc`.
#[doc(hidden)]
pub struct Shard {
    group: GroupId,
    log: Log,
    /// That of `log`. Each read uses it.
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
    /// If true, checkpoints and imports are refused.
    is_being_removed: AtomicBool,
    imports: AtomicU64,
    checkpoint_meta: RwLock<Option<CheckpointMeta>>,
    checkpoint_file_bytes: AtomicU64,
    /// [`Self::live_bytes`] as of the newest checkpoint.
    checkpoint_live_bytes: AtomicU64,
    /// The bytes in body files that the newest checkpoint does not use.
    dead_body_bytes: AtomicU64,
    lost_bodies: LostBodies,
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
        let replies = self.state.load().apply(at, payload)?;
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
    pub fn calendar(&self) -> crate::Calendar {
        self.state.load().calendar()
    }

    /// Whether [`Command::Init`](crate::Command::Init) has been applied.
    #[must_use]
    pub fn is_initialized(&self) -> bool {
        self.state().header().is_initialized
    }

    /// The current limits.
    #[must_use]
    pub fn rules(&self) -> Rules {
        self.state().rules()
    }

    /// The shard's active format, raised by [`Command::RaiseFormat`](crate::Command).
    #[must_use]
    pub fn format(&self) -> u32 {
        self.state.load().format()
    }

    /// Whether [`Self::format`] has a feature.
    #[must_use]
    pub fn supports(&self, feature: FormatFeature) -> bool {
        feature.is_in(self.format())
    }

    /// Returns the sessions that still exist although their login tokens have been revoked. `after`
    /// is 0, or the value of `settled` from an earlier result. The caller closes the connections
    /// and releases the sessions.
    #[must_use]
    pub fn revoked_sessions(&self, after: u64) -> RevokedSessions {
        self.state().logins().revoked_sessions(after)
    }

    /// Number of revocations of the last 30 days.
    #[must_use]
    pub fn revocation_count(&self) -> usize {
        self.state().revocation_count()
    }

    /// Number of remembered revocations of one user's logins.
    #[must_use]
    pub fn revocation_count_of(&self, user: &Bytes) -> usize {
        self.state().revocation_count_of(user)
    }

    /// The sessions and devices of a user. Includes the sessions of ended gateway incarnations.
    #[must_use]
    pub fn locate(&self, user: &[u8]) -> UserPresence {
        let found = self.session_index.read(|index| {
            let mut devices = DeviceSessions::new();
            index.devices(index.key(user), &mut devices).ok()?;
            Some(devices)
        });
        found
            .flatten()
            .map_or_else(|| self.state().sessions().locate(user), |it| UserPresence::new(user, &it))
    }

    /// The sessions and devices of several users, in the same order. Faster than one call per user.
    #[must_use]
    pub fn locate_batch(&self, users: &[&[u8]]) -> Vec<UserPresence> {
        self.state().sessions().locate_batch(users)
    }

    /// Like [`Self::locate_batch`], but calls `on_located` for each user instead of returning a
    /// vector.
    pub fn locate_each(&self, users: &[&[u8]], on_located: impl FnMut(CompactUserPresence)) {
        self.state().sessions().locate_each(users, on_located);
    }

    /// Like [`Self::locate_each`], but allocates nothing for users with up to two devices.
    pub fn locate_devices(&self, users: &[&[u8]], mut on_located: impl FnMut(DeviceSessions)) {
        self.budget.note_reads(users.len());
        self.state
            .load()
            .sessions()
            .locate_devices(users, |_, devices| on_located(std::mem::take(devices)));
    }

    /// Like [`Self::locate_devices`], but lends one buffer for all users, with any number of devices.
    pub fn locate_borrowed(
        &self,
        users: &[&[u8]],
        mut on_located: impl FnMut(&mut DeviceSessions),
    ) {
        self.budget.note_reads(users.len());
        self.state.load().sessions().locate_devices(users, |_, devices| on_located(devices));
    }

    /// The session of a device, even if the incarnation of its gateway has ended.
    #[must_use]
    #[inline]
    pub fn session(&self, user: &[u8], device: u16) -> Option<SessionRecord> {
        match self.session_index.read(|index| index.session(index.key(user), device)) {
            Some(Ok(session)) => session,
            _ => self.state().sessions().session_locked(user, device),
        }
    }

    /// Appends the session of each user's primary device to `out`, in the order of `users`.
    /// Includes sessions of ended incarnations. Faster than one call per user.
    pub fn sessions_batch(&self, users: &[&[u8]], out: &mut Vec<Option<SessionRecord>>) {
        self.state().sessions().sessions_batch(users, out);
    }

    /// The push token of a device. `None` if the device has not registered a token or does not want
    /// to be woken up.
    #[must_use]
    pub fn push_token(&self, device: &DeviceId) -> Option<Bytes> {
        self.state().sessions().push_token(device)
    }

    /// The version and content of a user's signed device list; `None` if there is none.
    #[must_use]
    pub fn device_list(&self, user: &[u8]) -> Option<(u64, Bytes)> {
        self.state().device_keys().device_list(user)
    }

    /// The devices that [`SetListedDevices`](crate::SetListedDevices) has named for the user's
    /// current list.
    #[must_use]
    pub fn listed_devices(&self, user: &[u8]) -> Option<Vec<u16>> {
        self.state().device_keys().listed_devices(user)
    }

    /// The listed devices that were revoked and unregistered after the list was signed.
    #[must_use]
    pub fn removed_devices(&self, user: &[u8]) -> Vec<u16> {
        let state = self.state();
        state.device_keys().removed_devices(user, &state.logins())
    }

    /// `None` if the device has published no keys.
    #[must_use]
    pub fn mailbox_history(&self, device: &DeviceId) -> Option<crate::MailboxHistory> {
        self.login_status(device).history
    }

    /// How many one-time keys a device has left, and the version of the user's device list.
    #[must_use]
    pub fn key_status(&self, device: &DeviceId) -> PublishedKeyStatus {
        self.login_status(device).keys
    }

    /// Loads users into the processor's cache, so that the misses of the following reads overlap.
    pub fn prefetch_users(&self, users: &[&[u8]]) {
        self.state.load().sessions().prefetch_names(users);
    }

    /// [`Self::key_status`] and [`Self::mailbox_history`] in one look-up.
    #[must_use]
    pub fn login_status(&self, device: &DeviceId) -> crate::LoginStatus {
        self.state.load().device_keys().login_status(device)
    }

    /// The number and size of the messages in a device's mailbox.
    #[must_use]
    pub fn stat(&self, device: &DeviceId) -> MailboxStat {
        self.stat_at(device, 0)
    }

    /// Like [`Self::stat`], without the messages that have expired by the log time `now_ms`.
    #[doc(hidden)]
    #[must_use]
    pub fn stat_at(&self, device: &DeviceId, now_ms: u64) -> MailboxStat {
        self.state().mailboxes().stat(device, now_ms)
    }

    /// True if a message of `device` expires after the last entry, and not after `now_ms`.
    pub(crate) fn has_newly_expired_message(&self, device: &DeviceId, now_ms: u64) -> bool {
        self.state.load().mailboxes().has_newly_expired_message(device, now_ms)
    }

    /// Up to `count` mailboxes with the most messages, the deepest first. May read every user, so
    /// call it on a thread that may block. It locks one bucket of users at a time.
    #[must_use]
    pub fn deepest_mailboxes(&self, count: usize) -> Vec<(DeviceId, MailboxStat)> {
        self.state().mailboxes().deepest_mailboxes(count)
    }

    /// The time at which the device was last connected or disconnected, Unix milliseconds. 0 if the
    /// time is unknown, because the device has no record. A primary device has a record only while
    /// it has a session, a push token, messages or public keys.
    #[must_use]
    pub fn last_seen_ms(&self, device: &DeviceId) -> u64 {
        self.state().sessions().last_seen_ms(device)
    }

    /// The time by which all content messages in a device's mailbox have expired, in Unix
    /// milliseconds; 0 if the mailbox has no content message.
    #[must_use]
    pub fn content_expires_at_ms(&self, device: &DeviceId) -> u64 {
        self.state().mailboxes().content_expires_at_ms(device)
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

    /// Messages that expired before they were acknowledged, as counted by this process. Receipts
    /// are included.
    #[must_use]
    pub fn expired_messages(&self) -> u64 {
        self.state().expired_messages()
    }

    /// A lower bound on the log time at which the next message or value expires. Once that time has
    /// passed, the leader proposes `Tick` commands to remove it.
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

    /// Whether dropping the shard would lose users, values, access lists, reports or revocations.
    #[must_use]
    pub fn has_data(&self) -> bool {
        self.stats().users + self.value_stats().values > 0 || self.state.load().has_rules_of_users()
    }

    /// The hand-over that the shard takes part in.
    #[must_use]
    pub fn hand_over(&self) -> Option<HandOver> {
        self.state.load().hand_over()
    }

    /// Returns what [`Self::state_hash`] of a true copy in the group `successor` returns.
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
