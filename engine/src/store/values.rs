//! Keys and values in an embedded store.

use std::{
    sync::{
        Arc, Weak,
        atomic::Ordering,
        mpsc::{self, Receiver, RecvTimeoutError},
    },
    time::Duration,
};

use bytes::Bytes;

use super::{Store, ValueError, committer::Committer, refused_error};
use crate::{
    Command, Expiry, Reply, StoreError, Value, ValueChange, ValueInfo, ValueKey, ValueLimitError,
    ValueOperation, ValueOutcome, ValueReply, ValueStats, ValueSubscription, WriteValue,
    limits::{VALUE_PAGE_MAX, WATCH_CHANGES_MAX, WATCH_EXPIRY_INTERVAL},
};

impl Store {
    /// The values of the default namespace, with all operations.
    #[must_use]
    pub fn values(&self) -> Values<'_> {
        Values { store: self, user: None, namespace: &[] }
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

    /// Sets how much memory all values may take, until the store is closed. The default is 4 GiB.
    pub fn set_value_memory_limit(&self, bytes: u64) {
        self.value_memory_bytes_max.store(bytes, Ordering::Relaxed);
    }

    /// The number of values and the memory that they take.
    #[must_use]
    pub fn value_stats(&self) -> ValueStats {
        self.shard.value_stats()
    }
}

/// The values of one namespace: those of one user, or those that belong to no user.
///
/// ```
/// use std::time::Duration;
/// use switchboard_engine::{Options, Store};
///
/// let dir = tempfile::tempdir()?;
/// let store = Store::open(dir.path(), Options::default())?;
/// let logins = store.values().in_namespace("logins").of_user("alice");
/// logins.put("phone", "…", Duration::from_secs(3600))?;
/// logins.put("laptop", "…", None)?;
/// assert_eq!(logins.scan("", None, 10)?[0].info().key(), b"laptop");
/// assert_eq!(logins.delete_all()?, 2); // log out everywhere
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug)]
pub struct Values<'a> {
    store: &'a Store,
    user: Option<&'a [u8]>,
    namespace: &'a [u8],
}

impl<'a> Values<'a> {
    /// Selects a namespace of up to 64 bytes. The default one is empty.
    #[must_use]
    pub fn in_namespace(self, namespace: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        Self { namespace: namespace.as_ref(), ..self }
    }

    /// Selects the values of a user. [`Store::erase`] removes them too.
    #[must_use]
    pub fn of_user(self, user: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        Self { user: Some(user.as_ref()), ..self }
    }

    /// Reads a value that has not expired. One of up to 4 KiB comes from memory, without a lock.
    pub fn get(self, key: impl AsRef<[u8]>) -> Result<Option<Value>, ValueError> {
        match self.find(key.as_ref())? {
            Some(info) if self.is_live(&info) => self.load(info),
            Some(_) => {
                self.store.committer.record_time();
                let now_ms = self.read_time();
                let found = self.find(key.as_ref())?.filter(|it| it.0.expires_at_ms() > now_ms);
                found.map_or(Ok(None), |info| self.load(info))
            }
            None => Ok(None),
        }
    }

    /// Creates or replaces a value, and returns its version.
    pub fn put(
        self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        expiry: impl Into<Expiry>,
    ) -> Result<u64, ValueError> {
        Ok(self.write(key.as_ref(), build_put(value.as_ref())?, expiry.into(), None)?.version)
    }

    /// Like [`Self::put`], but fails with [`ValueError::Conflict`] if the key has a value.
    pub fn put_if_absent(
        self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        expiry: impl Into<Expiry>,
    ) -> Result<u64, ValueError> {
        self.put_if_version(key, 0, value, expiry)
    }

    /// Like [`Self::put`], but fails with [`ValueError::Conflict`] unless the value has this
    /// version. A missing value has version 0.
    pub fn put_if_version(
        self,
        key: impl AsRef<[u8]>,
        version: u64,
        value: impl AsRef<[u8]>,
        expiry: impl Into<Expiry>,
    ) -> Result<u64, ValueError> {
        let put = build_put(value.as_ref())?;
        Ok(self.write(key.as_ref(), put, expiry.into(), Some(version))?.version)
    }

    /// Removes a value. Returns whether there was one.
    pub fn delete(self, key: impl AsRef<[u8]>) -> Result<bool, ValueError> {
        let reply = self.write(key.as_ref(), ValueOperation::Delete, Expiry::Keep, None)?;
        Ok(reply.outcome == ValueOutcome::Applied)
    }

    /// Removes a value, or fails with [`ValueError::Conflict`] unless it has this version.
    pub fn delete_if_version(self, key: impl AsRef<[u8]>, version: u64) -> Result<(), ValueError> {
        self.write(key.as_ref(), ValueOperation::Delete, Expiry::Keep, Some(version)).map(drop)
    }

    /// Removes the user's values in this namespace in one step, and returns their number.
    pub fn delete_all(self) -> Result<u64, ValueError> {
        self.user.ok_or(ValueError::NoUser)?;
        Ok(self.write(&[], ValueOperation::DeleteAll, Expiry::Keep, None)?.number.unsigned_abs())
    }

    /// Gives a value a new expiry, and keeps its version. Returns whether there is such a value.
    pub fn touch(
        self,
        key: impl AsRef<[u8]>,
        expiry: impl Into<Expiry>,
    ) -> Result<bool, ValueError> {
        let reply = self.write(key.as_ref(), ValueOperation::Touch, expiry.into(), None)?;
        Ok(reply.outcome == ValueOutcome::Applied)
    }

    /// Adds to a decimal number, and returns the sum. A missing value counts as 0, and gets
    /// `expiry`.
    pub fn increment(
        self,
        key: impl AsRef<[u8]>,
        by: i64,
        expiry: impl Into<Expiry>,
    ) -> Result<i64, ValueError> {
        Ok(self.write(key.as_ref(), ValueOperation::Increment(by), expiry.into(), None)?.number)
    }

    /// Returns `max` values whose keys have `prefix`, in byte order, or fewer at the end. For the
    /// next page, pass the last key as `after`.
    pub fn scan(
        self,
        prefix: impl AsRef<[u8]>,
        after: Option<&[u8]>,
        max: usize,
    ) -> Result<Vec<Value>, ValueError> {
        let prefix = self.key(prefix.as_ref())?;
        let mut after = after.map(|key| self.key(key)).transpose()?;
        let (mut values, mut more, mut page_max) = (Vec::new(), true, max);
        while more && values.len() < max {
            let page = self.store.shard.scan_values(&prefix, after.as_ref(), page_max);
            (after, more) = (page.values.last().map(|it| it.0.key()), page.more);
            let (now_ms, logged_ms) = (self.read_time(), self.store.shard.log_time_ms());
            if page
                .values
                .iter()
                .any(|it| (logged_ms.saturating_add(1)..=now_ms).contains(&it.0.expires_at_ms()))
            {
                self.store.committer.record_time();
            }
            for info in page.values.into_iter().filter(|it| it.0.expires_at_ms() > now_ms) {
                if values.len() < max {
                    values.extend(self.load(info)?);
                }
            }
            // Many more may have expired.
            page_max = VALUE_PAGE_MAX;
        }
        Ok(values)
    }

    /// Follows all later changes of the values whose keys have `prefix`.
    pub fn watch(self, prefix: impl AsRef<[u8]>) -> Result<ValueWatch, ValueError> {
        Ok(ValueWatch::start(self.store, self.key(prefix.as_ref())?))
    }

    fn key(self, key: &[u8]) -> Result<ValueKey, ValueError> {
        if self.user.is_some_and(<[u8]>::is_empty) {
            return Err(ValueError::NoUser);
        }
        Ok(ValueKey::new(self.user.unwrap_or_default(), self.namespace, key)?)
    }

    pub(super) fn find(self, key: &[u8]) -> Result<Option<ValueInfo>, ValueError> {
        Ok(self.store.shard.find_value(&self.key(key)?))
    }

    /// False if the value has expired, or if the date has to be corrected first.
    pub(super) fn is_live(self, info: &ValueInfo) -> bool {
        info.expires_at_log_time_ms().is_none_or(|at_ms| {
            let reading = self.store.committer.time.read();
            at_ms > reading.log_time_ms && reading.correction.is_none()
        })
    }

    /// The current log time, also while the store refuses writes.
    fn read_time(self) -> u64 {
        let committer = &self.store.committer;
        committer.correct_date().unwrap_or_else(|_| committer.time.read().log_time_ms)
    }

    pub(super) fn load(self, info: ValueInfo) -> Result<Option<Value>, ValueError> {
        match info.into_small_value() {
            Ok(value) => Ok(Some(value)),
            Err(info) => Ok(self.store.shard.load_value(info).map_err(StoreError::from)?),
        }
    }

    fn write(
        self,
        key: &[u8],
        operation: ValueOperation,
        expiry: Expiry,
        if_version: Option<u64>,
    ) -> Result<ValueReply, ValueError> {
        let memory_bytes_max = self.store.value_memory_bytes_max.load(Ordering::Relaxed);
        let write = WriteValue::new(self.key(key)?, operation, expiry);
        if write.stores_data() {
            self.store.check_space()?;
        }
        let command = Command::WriteValue(WriteValue { if_version, memory_bytes_max, ..write });
        let reply = match self.store.commit_one(command)? {
            Reply::Value(reply) => reply,
            other => return Err(refused_error(&other).into()),
        };
        Err(match reply.outcome {
            ValueOutcome::Applied | ValueOutcome::NotFound => return Ok(reply),
            ValueOutcome::ConditionFailed | ValueOutcome::Superseded => {
                ValueError::Conflict { version: reply.version }
            }
            ValueOutcome::NotAnInteger => ValueError::NotAnInteger,
            ValueOutcome::Overflow => ValueError::Overflow,
            ValueOutcome::MemoryFull => ValueError::MemoryFull { bytes_max: memory_bytes_max },
            ValueOutcome::UserFull => ValueError::UserFull,
        })
    }
}

fn build_put(value: &[u8]) -> Result<ValueOperation, ValueLimitError> {
    ValueLimitError::check_data(value)?;
    Ok(ValueOperation::Put(Bytes::copy_from_slice(value)))
}

/// The changes under a prefix, in the order of the writes. It does not keep its store open.
#[derive(Debug)]
pub struct ValueWatch {
    changes: Receiver<(ValueChange, ValueInfo)>,
    committer: Weak<Committer>,
    _subscription: ValueSubscription,
}

impl ValueWatch {
    pub(super) fn start(store: &Store, prefix: ValueKey) -> Self {
        let (sender, changes) = mpsc::sync_channel(WATCH_CHANGES_MAX);
        let send = move |change, info| sender.try_send((change, info)).is_ok();
        let _subscription = store.shard.watch_values(prefix, send);
        Self { changes, committer: Arc::downgrade(&store.committer), _subscription }
    }

    /// Waits for the next change. Returns `None` after `timeout`.
    ///
    /// # Errors
    /// [`ValueError::WatchEnded`] after the last change that the watch could keep.
    pub fn wait(
        &self,
        mut timeout: Duration,
    ) -> Result<Option<(ValueChange, ValueInfo)>, ValueError> {
        loop {
            if let Ok(change) = self.changes.try_recv() {
                return Ok(Some(change));
            }
            // Only log entries remove expired values, and an idle store writes none.
            if let Some(committer) = self.committer.upgrade() {
                committer.tick_if_due()?;
            }
            let pause = timeout.min(WATCH_EXPIRY_INTERVAL);
            timeout -= pause;
            match self.changes.recv_timeout(pause) {
                Ok(change) => return Ok(Some(change)),
                Err(RecvTimeoutError::Disconnected) => return Err(ValueError::WatchEnded),
                Err(RecvTimeoutError::Timeout) if timeout.is_zero() => return Ok(None),
                Err(RecvTimeoutError::Timeout) => {}
            }
        }
    }
}
