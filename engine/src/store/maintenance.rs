//! The calls that maintain an embedded store: usage, erasure, compaction and backups.

use std::{
    io::{self, Write},
    time::Duration,
};

use bytes::Bytes;

use super::{Store, StoreError, refused_error};
use crate::{
    command::{Command, CommandStatus, Erase, EraseReply, Reply, Unregister},
    fs::{OpenMode, is_file_reused},
    log::{AppendError, Space},
    shard::ExportError,
    state::ShardStats,
    storage::owner::list_store_folders,
};

/// What a store holds and takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoreUsage {
    /// The values of all namespaces and users. An expired value counts until its memory is freed.
    pub keys: u64,
    /// The users who have a session, waiting messages, or a device besides the first. Values alone do
    /// not count.
    pub users: u64,
    /// The messages in all mailboxes. An expired message counts until its memory is freed.
    pub messages: u64,
    /// The memory that all stored data counts against its limit.
    pub memory_bytes: u64,
    /// The size of the store's files.
    pub disk_bytes: u64,
    /// The [kept](crate::Values::keep_expired) values and missed deadlines that no worker has
    /// acknowledged.
    pub expired_values: u64,
    /// How long ago the oldest of them has expired. If this grows, a worker has stopped.
    pub oldest_expired_age: Option<Duration>,
}

impl Store {
    /// Counts keys, users, messages, kept expiries, memory and disk space. It reads the sizes of the files.
    pub fn usage(&self) -> io::Result<StoreUsage> {
        self.committer.check_usable().map_err(io::Error::other)?;
        let mut disk_bytes = 0;
        for dir in list_store_folders(&self.dir) {
            for name in self.files.list(&dir)? {
                match self.files.open(&dir.join(name), OpenMode::Read) {
                    // A checkpoint may have removed the file meanwhile.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    Err(error) if is_file_reused(&error) => {}
                    file => disk_bytes += file?.size()?,
                }
            }
        }
        let keys = self.value_stats().values;
        let ShardStats { users, messages, .. } = self.stats();
        let memory_bytes = self.shard.memory().total();
        let rules = self.shard.list_expiry_rules();
        let expired_values = rules.iter().map(|rule| rule.notices).sum();
        let now_ms = self.committer.time.read().log_time_ms;
        let oldest_ms = rules.iter().filter_map(|rule| rule.oldest_expired_at_ms).min();
        let oldest_expired_age =
            oldest_ms.map(|at_ms| Duration::from_millis(now_ms.saturating_sub(at_ms)));
        Ok(StoreUsage {
            keys,
            users,
            messages,
            memory_bytes,
            disk_bytes,
            expired_values,
            oldest_expired_age,
        })
    }

    /// Removes a user's devices, sessions, messages and values. The reply has the sessions whose
    /// connections the caller should close.
    pub fn erase(&self, user: impl AsRef<[u8]>) -> Result<EraseReply, StoreError> {
        let user = Bytes::copy_from_slice(user.as_ref());
        match self.commit_one(Command::Erase(Erase { user }))? {
            Reply::Erased(erased) if erased.status == CommandStatus::Ok => {
                for session in &erased.sessions {
                    let device = session.device.clone();
                    self.commit_one(Command::Unregister(Unregister { device }))?;
                }
                Ok(erased)
            }
            reply => Err(refused_error(&reply)),
        }
    }

    /// Removes all deleted and expired data from the files, and gives its space back. The store
    /// does that by itself within 24 hours, or else at its next opening.
    ///
    /// # Errors
    /// [`AppendError::DiskFull`] if the disk has no room for the copies of the remaining data.
    pub fn compact(&self) -> Result<(), StoreError> {
        self.check_writable()?;
        if self.upkeep.compact()? {
            return Ok(());
        }
        self.sync()?;
        let Space { free_bytes, reserve_bytes, .. } = self.committer.log.space();
        let needed_bytes = reserve_bytes.max(self.shard.live_bytes());
        Err(AppendError::DiskFull { needed_bytes, free_bytes }.into())
    }

    /// Does now what the store's thread does once a second: frees expired data, checks the files,
    /// and defragments and compacts if that is due. It lets a test with a
    /// [`ManualClock`](crate::ManualClock) see the effect at once.
    pub fn step_upkeep(&self) {
        if self.check_writable().is_ok() {
            self.upkeep.run_round(|| false);
        }
    }

    /// Writes the whole store as of one moment, while other threads continue to use it.
    /// [`Self::restore`] makes a store of the backup, and `switchboard backup restore` a cluster.
    ///
    /// No other call waits for `out`. The data of that moment keeps its memory and its disk space
    /// until the call returns. If that fills the machine's memory, the backup frees it and fails.
    pub fn back_up(&self, mut out: impl Write) -> Result<(), ExportError> {
        self.committer.check_usable().map_err(io::Error::other)?;
        self.shard.export_beside_checkpoints(&mut out)
    }
}
