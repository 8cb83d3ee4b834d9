//! The embedded engine: one shard on one disk, without a network.
//!
//! ```text
//!   calling threads ──▶ queue ──▶ one thread commits for all: one entry, one sync ──▶ replies
//! ```
//! By default, a call returns when its changes are durable on this disk. Calls that arrive during a
//! sync share the next sync.
//!
//! If the disk is lost, so is the data. To survive the loss of a disk, run the
//! servers, which replicate the data.
//!
//! Invariants:
//! - One thread at a time appends and applies an entry.
//! - Every durable entry is committed, because no other process writes this log.
//! - After a failed write or sync, the store accepts nothing until it is opened again. After a panic in
//!   a commit, it also serves no reads.

mod async_store;
mod async_values;
mod backend;
mod batch;
mod checkpointer;
mod commands;
mod committer;
mod compaction_mark;
pub mod directory;
mod embedded_directory;
mod embedded_expiries;
mod error;
mod expired;
mod expiry_arguments;
mod fences;
mod file_watch;
mod formats;
#[cfg(feature = "serde")]
mod json;
mod maintenance;
mod memory;
mod memory_limit;
mod open;
mod process;
mod scope;
mod session_listeners;
mod threads;
mod time;
mod turns;
mod upkeep;
mod users;
mod values;
mod watch;

use std::{path::PathBuf, sync::Arc, time::Duration};

use parking_lot::RwLock;

pub use async_store::AsyncStore;
pub use async_values::{AsyncValues, cluster_values, with_stale_backend};
pub use backend::{BackendFuture, ValueBackend};
pub use batch::Batch;
pub use commands::StoreCommands;
pub use embedded_expiries::ack_command;
pub use error::{StoreError, StoreOpenError, StoreRestoreError, ValueError, unknown_outcome};
pub use expiry_arguments::{TakeOptions, check_expiry_rule};
pub use formats::store_format;
pub use maintenance::StoreUsage;
pub use turns::{UpdateTurn, UpdateTurns};
pub use users::UserCursor;
pub use values::{ValueIter, Values, list_infos};
pub use watch::{AsyncValueWatch, ValueEvent, ValueWatch, value_event, value_watch};

use self::{
    committer::Committer, embedded_directory::EmbeddedDirectory,
    embedded_expiries::EmbeddedExpiries, process::CallStyle, scope::ValueScope,
    threads::StoreThreads, upkeep::StoreUpkeep, watch::WatchedCommitter,
};

use crate::{
    command::{Command, CommandStatus, DeviceId, Reply, Rules},
    fs::{Files, RealFiles},
    limits::STORE_CHECKPOINT_BYTES,
    log::{LogId, LogOptions},
    shard::{CheckpointError, Shard},
    state::{MailboxStat, ShardStats},
    storage::owner::STORE_GROUP as GROUP,
    time::{Clock, SystemClock},
    value::{Expiry, Value, ValueInfo, ValueStats},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CommitMode {
    Synced,
    Mapped,
    /// No command changes data. Time still passes, but only in memory.
    ReadOnly,
}

/// What a write survives once its call has returned. It can differ each time that a store is
/// opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Durability {
    /// A power cut: the call waits for a sync.
    #[default]
    Synced,
    /// A killed process: the call copies the write into a mapped file, and a sync follows within
    /// milliseconds. A power cut can lose the last writes, but never an earlier one without all
    /// later ones. Needs the system's files. A store that is opened on a disk without room for the
    /// mapped file is `Synced` instead.
    Mapped,
}

/// Options of [`Store::open`].
#[derive(Clone)]
pub struct Options {
    /// The limits of a new store. An existing store keeps its own limits; see [`Store::set_rules`].
    pub rules: Rules,
    /// Options of the log. An entry takes at most a quarter of a segment, so large batches are
    /// refused if segments are smaller than 8 MiB.
    pub log: LogOptions,
    /// A checkpoint is taken when the log takes this many bytes on disk, or the size of the last
    /// checkpoint if that is more. Default 64 MiB.
    pub checkpoint_bytes: u64,
    /// The clock that timestamps log entries. Default: the system's clock.
    pub clock: Arc<dyn Clock>,
    /// The file system, for simulations. A private field would forbid `..Options::default()`.
    #[doc(hidden)]
    pub files: Arc<dyn Files>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            rules: Rules::default(),
            log: LogOptions::default(),
            checkpoint_bytes: STORE_CHECKPOINT_BYTES,
            clock: Arc::new(SystemClock::new()),
            files: Arc::new(RealFiles),
        }
    }
}

impl std::fmt::Debug for Options {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { rules, checkpoint_bytes, .. } = self;
        f.debug_struct("Options")
            .field("rules", rules)
            .field("checkpoint_bytes", checkpoint_bytes)
            .finish_non_exhaustive()
    }
}

/// Values, sessions and mailboxes in a directory. All methods can be called from any thread.
///
/// ```
/// use std::time::{Duration, SystemTime};
/// use switchboard_engine::{Options, Store};
///
/// let dir = tempfile::tempdir()?;
/// let store = Store::open(dir.path(), Options::default())?;
/// store.put("cart", "tea", Duration::from_secs(3600))?;
///
/// let directory = store.directory();
/// directory.send(("alice", 1), 0x5f0c_93a1, "bob", "hello")?;
/// let login_issued_at = SystemTime::now();
/// let bob = directory.gateway("edge-1")?.connect(("bob", 1), login_issued_at)?;
/// let message = bob.next()?.expect("the connection is open");
/// assert_eq!(message.body(), "hello");
/// bob.ack(&message)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
#[doc = include_str!("store/promises.md")]
///
/// # Threads and memory
///
/// A blocking call runs on its caller's thread. A store has at most 5 permanent threads, up to 16 for
/// async reads, and a few for jobs such as a checkpoint.
///
/// Unused memory is given back, with any allocator. After a drain or a [`close`](Self::close) that
/// frees 32 MiB, glibc's heap is trimmed, at most every 10 s. If writes replace values faster than a
/// checkpoint saves the old ones, each write waits up to 10 ms.
///
/// # Files
///
/// On Unix, new files are readable only by their owner. An open store keeps working if you rename its
/// directory or change the working directory. It frees the space of deleted and expired data, even while
/// it is idle or refuses writes.
///
/// If another program removes a segment of the log, writes fail. The store checks its other files every
/// second, and rewrites missing ones from memory. If it cannot, [`Self::checkpoint_error`] and
/// [`Self::close`] report that. If another program shortens a file that the store has mapped, the system
/// can end your process with `SIGBUS`.
///
/// # Panics and forks
///
/// After a panic during a write, all calls fail until you open the store again. No write is then half
/// done.
///
/// A forked child cannot use the store of its parent. Its calls fail with [`ValueError::Forked`] or
/// [`StoreError::Closed`], and those that cannot fail find nothing. Dropping the store there changes
/// no file. The child can open its own store, unless the parent forked during a call on any store. If the
/// parent crashes, its directory stays locked until the child drops the inherited store or exits.
pub struct Store {
    /// A store with `WriterMode::Stepped` has no threads.
    threads: StoreThreads,
    upkeep: Arc<StoreUpkeep>,
    shard: Arc<Shard>,
    committer: Arc<Committer>,
    for_watches: WatchedCommitter,
    directory: EmbeddedDirectory,
    expiries: Arc<EmbeddedExpiries>,
    update_turns: UpdateTurns,
    /// Lets [`AsyncStore::close`] wait for reads on the thread pool, which go on if their futures
    /// are dropped. Each such read holds a read lock while it has a reference to the store.
    pooled_reads: Arc<RwLock<()>>,
    files: Arc<dyn Files>,
    dir: PathBuf,
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Store({}, {:?})", self.dir.display(), self.committer.mode)
    }
}

impl Store {
    #[inline]
    fn is_forked(&self) -> bool {
        self.committer.owner.is_forked()
    }

    /// Reads the shard for a call that cannot fail. `None` in a forked child.
    #[inline]
    fn read_shard<T>(&self, read: impl FnOnce(&Shard) -> T) -> Option<T> {
        self.committer.check_usable().is_ok().then(|| read(&self.shard))
    }

    fn check_writable(&self) -> Result<(), StoreError> {
        self.committer.check_usable()?;
        if self.committer.mode == CommitMode::ReadOnly {
            return Err(StoreError::Refused { status: CommandStatus::Invalid });
        }
        Ok(())
    }

    /// Fails if the free disk space is less than the log's reserve. Methods that need disk space
    /// call this first.
    fn check_space(&self) -> Result<(), StoreError> {
        self.committer.check_usable()?;
        Ok(self.committer.check_space()?)
    }

    /// The values of the default namespace, with all operations.
    #[must_use]
    pub fn values(&self) -> Values<'_> {
        Values { store: self, scope: ValueScope::default() }
    }

    /// See [`Values::get`].
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Value>, ValueError> {
        self.values().get(key)
    }

    /// See [`Values::put`].
    pub fn put(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        expiry: impl Into<Expiry>,
    ) -> Result<u64, ValueError> {
        self.values().put(key, value, expiry)
    }

    /// See [`Values::delete`].
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, ValueError> {
        self.values().delete(key)
    }

    /// Sets how much memory all values may take, until the store is closed. A limit above the default
    /// also raises the limit for all that is stored.
    pub fn set_value_memory_limit(&self, bytes: u64) {
        if !self.is_forked() {
            self.committer.memory_limit.configure(bytes, self.shard.memory());
        }
    }

    /// How much memory all values may take, in bytes.
    ///
    /// By default, that is what messages, users and devices leave of the limit for all that is stored: two
    /// thirds of the memory beyond 128 MiB that the machine or the container has. The limit follows a
    /// container that is resized. It is lower if the whole process would otherwise take more than 90 % of
    /// that memory. Outside of Linux it is 4 GiB.
    #[must_use]
    pub fn value_memory_limit(&self) -> u64 {
        let limit = &self.committer.memory_limit;
        let configured_bytes = if self.is_forked() { None } else { limit.configured_bytes() };
        configured_bytes.unwrap_or_else(|| limit.value_bytes_max())
    }

    /// The number of values and the memory that they take.
    #[must_use]
    pub fn value_stats(&self) -> ValueStats {
        self.read_shard(Shard::value_stats).unwrap_or_default()
    }

    /// The session directory and the offline queue: connections, messages and presence.
    #[must_use]
    pub fn directory(&self) -> directory::blocking::Directory {
        directory::blocking::Directory(self.directory.to_directory(CallStyle::Blocking))
    }

    /// Changes the limits. Refuses them as `Invalid` unless they [are valid](Rules::is_valid).
    pub fn set_rules(&self, rules: Rules) -> Result<(), StoreError> {
        match self.commit_one(Command::SetRules(rules))? {
            Reply::Done(CommandStatus::Ok) => Ok(()),
            reply => Err(refused_error(&reply)),
        }
    }

    /// The number and size of the messages in a device's mailbox.
    pub fn stat(&self, device: &DeviceId) -> Result<MailboxStat, StoreError> {
        let now_ms = self.committer.prepare_mailbox_read(std::slice::from_ref(device))?;
        Ok(self.shard.stat_at(device, now_ms))
    }

    /// Totals of users, sessions and messages.
    pub fn stats(&self) -> ShardStats {
        self.read_shard(Shard::stats).unwrap_or_default()
    }

    /// How often the store has followed a step of its clock since it was opened. Raise an alarm if
    /// the number grows.
    pub fn clock_alarms(&self) -> u64 {
        self.committer.time.alarms.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// The last applied log entry, and a hash of the state at that entry. Every store that has
    /// applied the same log has the same hash. Takes about as long as a checkpoint.
    pub fn state_hash(&self) -> (LogId, u128) {
        self.read_shard(Shard::state_hash).unwrap_or_default()
    }

    /// Waits until all earlier writes survive a power cut. Only [`Durability::Mapped`] needs it.
    pub fn sync(&self) -> Result<(), StoreError> {
        self.committer.sync()
    }

    /// Makes the state durable outside the log and purges the log. The store also takes checkpoints
    /// automatically as the log grows. If an automatic checkpoint fails, the log keeps its entries,
    /// and the store tries again after a pause. [`Store::checkpoint_error`] returns the reason.
    pub fn checkpoint(&self) -> Result<(), StoreError> {
        self.check_writable()?;
        let repaired = self.upkeep.file_watch.repair();
        self.committer.checkpointer.checkpoint()?;
        Ok(repaired?)
    }

    /// The error of the last automatic checkpoint. `None` if that checkpoint succeeded, or if a
    /// call to [`Store::checkpoint`] has succeeded since.
    ///
    /// It is also set while a file is lost that the store cannot write again.
    pub fn checkpoint_error(&self) -> Option<Arc<CheckpointError>> {
        if self.is_forked() {
            return None;
        }
        self.upkeep.file_watch.last_error().or_else(|| self.committer.checkpointer.last_error())
    }

    /// Fails in a forked child. Each call on values makes this check before it takes a lock.
    #[inline]
    fn check_usable(&self) -> Result<(), ValueError> {
        if self.is_forked() {
            return Err(ValueError::Forked);
        }
        Ok(self.committer.check_usable()?)
    }

    /// False if the value has expired, or if the date has to be corrected first.
    #[inline]
    fn is_live(&self, info: &ValueInfo) -> bool {
        info.expires_at_log_time_ms().is_none_or(|at_ms| {
            let reading = self.committer.time.read();
            at_ms > reading.log_time_ms && reading.correction.is_none()
        })
    }

    /// The time until a value expires. Zero if it has no expiry.
    fn time_left(&self, value: &Value) -> Duration {
        let end_ms = value.info().expires_at_log_time_ms().unwrap_or(0);
        Duration::from_millis(end_ms.saturating_sub(self.committer.time.read().log_time_ms))
    }

    /// Gives each write of a command the current memory limit. Returns the command and the limit.
    fn prepare_write(&self, mut command: Command) -> Result<(Command, u64), ValueError> {
        self.check_usable()?;
        if self.committer.mode == CommitMode::ReadOnly {
            return Err(ValueError::ReadOnly);
        }
        let bytes_max = self.committer.memory_limit.value_bytes_max();
        for write in command.value_writes_mut() {
            write.memory_bytes_max = bytes_max;
        }
        Ok((command, bytes_max))
    }

    fn commit_one(&self, command: Command) -> Result<Reply, StoreError> {
        self.commit(vec![command])?.pop().ok_or(StoreError::Closed)
    }

    fn commit(&self, commands: Vec<Command>) -> Result<Vec<Reply>, StoreError> {
        self.check_writable()?;
        if !self.committer.has_memory_for(&commands) {
            return Err(StoreError::Refused { status: CommandStatus::Overloaded });
        }
        self.committer.commit(commands)
    }
}

/// Converts a reply that does not have the expected form or status into an error.
fn refused_error(reply: &Reply) -> StoreError {
    StoreError::Refused { status: reply.status() }
}
