//! Keys and values in an embedded store.

use std::{fmt, iter::FusedIterator, mem, ops::RangeBounds, time::Duration};

use super::{
    Batch, Store, ValueError, ValueWatch, refused_error,
    scope::{SlidingRead, ValueScope, allow_conflict},
};
use crate::{
    command::{Command, Reply, ValueOperation, ValueReply, WriteValue},
    limits::CLEARED_AT_ONCE,
    state::{ScanDirection, ValuePage},
    store::StoreError,
    value::{Expiry, NameRange, UpdateAction, UpdateExpiry, Value, ValueInfo},
};

/// An iterator reads at most this many values ahead.
const ITERATOR_PAGE_MAX: usize = 256;

pub(super) fn check_reply(
    reply: &Reply,
    namespace: &[u8],
    memory_bytes_max: u64,
) -> Result<ValueReply, ValueError> {
    let &Reply::Value(reply) = reply else { return Err(refused_error(reply).into()) };
    reply.check_outcome(namespace, memory_bytes_max)?;
    Ok(reply)
}

/// The values of one namespace: those of one user, or those that belong to no user.
///
/// After you correct a wrong clock, new values expire on time. Values that a read has found expired stay
/// expired. `Debug` prints no value and no key.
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
/// assert_eq!(logins.iter().next().transpose()?.unwrap().key(), b"laptop");
/// assert_eq!(logins.delete_all()?, 2); // log out everywhere
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug)]
pub struct Values<'a> {
    pub(super) store: &'a Store,
    pub(super) scope: ValueScope<'a>,
}

impl<'a> Values<'a> {
    /// Selects a namespace of up to 64 bytes. The default one is empty.
    #[must_use]
    pub fn in_namespace(self, namespace: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        Self { scope: ValueScope { namespace: namespace.as_ref(), ..self.scope }, ..self }
    }

    /// Selects the values of a user. [`Store::erase`] removes them too.
    #[must_use]
    pub fn of_user(self, user: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        Self { scope: ValueScope { user: Some(user.as_ref()), ..self.scope }, ..self }
    }

    /// Reads a value that has not expired. One of up to 4 KiB comes from memory, without a lock.
    pub fn get(self, key: impl AsRef<[u8]>) -> Result<Option<Value>, ValueError> {
        self.read(key.as_ref())
    }

    /// Reads a value, and lets it live for `ttl` from now on: a lifetime that slides with each read.
    ///
    /// It never shortens a lifetime. It writes only if that adds more than a hundredth of `ttl`, so
    /// most reads need no sync. If a full disk refuses that write, the value is returned and keeps its
    /// lifetime.
    pub fn get_sliding(
        self,
        key: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Option<Value>, ValueError> {
        let mut sliding = SlidingRead::new(ttl);
        while let Some(value) = self.read(key.as_ref())? {
            match sliding.plan_renewal(&value, self.store.time_left(&value)) {
                Some(renewal) => sliding.note_renewal(self.write(renewal))?,
                None => return Ok(Some(value)),
            }
        }
        Ok(None)
    }

    /// Creates or replaces a value, and returns its version.
    pub fn put(
        self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        expiry: impl Into<Expiry>,
    ) -> Result<u64, ValueError> {
        let put = self.scope.put(key.as_ref(), value.as_ref(), expiry.into(), None)?;
        Ok(self.write(put)?.version)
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
        let put = self.scope.put(key.as_ref(), value.as_ref(), expiry.into(), Some(version))?;
        Ok(self.write(put)?.version)
    }

    /// Replaces a value by what `change` makes of it, and returns that. `None` means that there is
    /// no value, so returning `None` deletes it. To leave a value as it is, use [`Self::modify`].
    ///
    /// The updates of one key take turns. If another write comes between, `change` is called again with
    /// the newer value. If that happens twice, further writes of the key wait for the update.
    /// `change` may use the store: a turn that lasts two seconds is given up.
    ///
    /// [`UpdateExpiry::if_new`] gives a new value a lifetime, and leaves that of an existing one.
    pub fn update<V: AsRef<[u8]>>(
        self,
        key: impl AsRef<[u8]>,
        expiry: impl Into<UpdateExpiry>,
        mut change: impl FnMut(Option<&[u8]>) -> Option<V>,
    ) -> Result<Option<V>, ValueError> {
        let action = self.modify(key, expiry, |old| UpdateAction::put_or_delete(change(old)))?;
        Ok(action.into_value())
    }

    /// Like [`Self::update`], but `change` can also leave the value as it is. Returns the action that
    /// has taken effect.
    ///
    /// ```
    /// use switchboard_engine::{Options, Store, UpdateAction};
    ///
    /// let dir = tempfile::tempdir()?;
    /// let store = Store::open(&dir, Options::default())?;
    /// store.put("order", "shipped", None)?;
    /// let action = store.values().modify("order", None, |state| match state {
    ///     Some(b"open") => UpdateAction::Put("cancelled"),
    ///     _ => UpdateAction::Keep,
    /// })?;
    /// assert_eq!(action, UpdateAction::Keep);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn modify<V: AsRef<[u8]>>(
        self,
        key: impl AsRef<[u8]>,
        expiry: impl Into<UpdateExpiry>,
        mut change: impl FnMut(Option<&[u8]>) -> UpdateAction<V>,
    ) -> Result<UpdateAction<V>, ValueError> {
        self.try_update(key.as_ref(), expiry.into(), |old| Ok(change(old.map(|it| &**it))))
    }

    pub(super) fn try_update<V: AsRef<[u8]>>(
        self,
        key: &[u8],
        expiry: UpdateExpiry,
        mut change: impl FnMut(Option<&Value>) -> Result<UpdateAction<V>, ValueError>,
    ) -> Result<UpdateAction<V>, ValueError> {
        self.store.check_usable()?;
        let name = self.scope.key(key)?;
        let mut turn = self.store.update_turns.take_blocking(&name);
        let mut conflicts = 0_u32;
        loop {
            turn.reserve_if_starved(conflicts);
            let old = self.read(key)?;
            let action = change(old.as_ref())?;
            let Some(write) = self.scope.replace(key, old.as_ref(), &action, expiry)? else {
                return Ok(action);
            };
            if allow_conflict(self.commit_now(Command::WriteValue(write)))?.is_some() {
                return Ok(action);
            }
            conflicts = conflicts.saturating_add(1);
            if turn.is_revoked() {
                turn = self.store.update_turns.take_blocking(&name);
            }
        }
    }

    /// Makes all writes of a batch, or none. A read that sees one of them is followed only by reads that
    /// see all. Returns the version that the written values have.
    pub fn apply(self, batch: &Batch) -> Result<u64, ValueError> {
        let Some(batch) = batch.build(self.scope)? else { return Ok(0) };
        Ok(self.commit(Command::WriteBatch(batch))?.version)
    }

    /// Removes a value. Returns whether there was one.
    pub fn delete(self, key: impl AsRef<[u8]>) -> Result<bool, ValueError> {
        Ok(self.write(self.scope.delete(key.as_ref(), None)?)?.is_applied())
    }

    /// Removes a value, or fails with [`ValueError::Conflict`] unless it has this version.
    pub fn delete_if_version(self, key: impl AsRef<[u8]>, version: u64) -> Result<(), ValueError> {
        self.write(self.scope.delete(key.as_ref(), Some(version))?).map(drop)
    }

    /// Removes the user's values in this namespace in one step, and returns their number.
    pub fn delete_all(self) -> Result<u64, ValueError> {
        Ok(self.write(self.scope.delete_all()?)?.number.unsigned_abs())
    }

    /// Removes the values of this namespace, and returns their number. With a user, that is
    /// [`Self::delete_all`]. Without one, it leaves the values of all users, and takes many steps, so
    /// that other calls go on. If it fails, call it again.
    pub fn clear(self) -> Result<u64, ValueError> {
        if self.scope.user.is_some() {
            return self.delete_all();
        }
        let mut keys = self.iter();
        let mut count = 0;
        loop {
            let mut batch = Batch::new();
            for _ in 0..CLEARED_AT_ONCE {
                let Some(info) = keys.next_info(ScanDirection::Forward)? else { break };
                count += u64::from(self.store.is_live(&info));
                batch.delete(info.key());
            }
            if batch.is_empty() {
                return Ok(count);
            }
            self.apply(&batch)?;
        }
    }

    /// Gives a value a new expiry, and keeps its version. Returns whether there is such a value.
    pub fn touch(
        self,
        key: impl AsRef<[u8]>,
        expiry: impl Into<Expiry>,
    ) -> Result<bool, ValueError> {
        let touch = self.scope.write(key.as_ref(), ValueOperation::Touch, expiry.into(), None)?;
        Ok(self.write(touch)?.is_applied())
    }

    /// Adds to a decimal number, and returns the sum. A missing value counts as 0, and gets
    /// `expiry`.
    pub fn increment(
        self,
        key: impl AsRef<[u8]>,
        by: i64,
        expiry: impl Into<Expiry>,
    ) -> Result<i64, ValueError> {
        let add =
            self.scope.write(key.as_ref(), ValueOperation::Increment(by), expiry.into(), None)?;
        Ok(self.write(add)?.number)
    }

    /// The number of values. An expired value counts until its memory is freed, for a second or two.
    pub fn count(self) -> Result<u64, ValueError> {
        self.store.check_usable()?;
        Ok(self.store.shard.count_values(&self.scope.key(&[])?))
    }

    /// The namespaces in which the selected user has values, in byte order. Without a user, those that
    /// have values of no user. The selected namespace does not matter.
    pub fn namespaces(self) -> Result<Vec<Vec<u8>>, ValueError> {
        self.store.check_usable()?;
        let now_ms = self.store.committer.time.read().log_time_ms;
        let scope = self.scope.key(&[])?;
        let mut namespaces: Vec<_> =
            self.store.shard.list_namespaces(&scope, None, now_ms).collect();
        namespaces.sort_unstable();
        Ok(namespaces)
    }

    /// Iterates over all values, in the byte order of their keys.
    pub fn iter(self) -> ValueIter<'a> {
        self.prefix([])
    }

    /// Iterates over the values whose keys begin with `prefix`.
    pub fn prefix(self, prefix: impl AsRef<[u8]>) -> ValueIter<'a> {
        let prefix = self.scope.key(prefix.as_ref());
        ValueIter::new(self, prefix.map(|it| NameRange::with_prefix(it.name())))
    }

    /// Iterates over the values whose keys are in a range, such as `"a".."c"` or `"k7"..`.
    pub fn range<K: AsRef<[u8]>>(self, keys: impl RangeBounds<K>) -> ValueIter<'a> {
        let start = keys.start_bound().map(K::as_ref);
        let end = keys.end_bound().map(K::as_ref);
        ValueIter::new(self, self.scope.range(start, end))
    }

    /// Returns `max` values whose keys have `prefix`, in byte order, or fewer at the end. For the
    /// next page, pass the last key as `after`.
    pub fn scan(
        self,
        prefix: impl AsRef<[u8]>,
        after: Option<&[u8]>,
        max: usize,
    ) -> Result<Vec<Value>, ValueError> {
        let after = after.map(|key| self.scope.key(key)).transpose()?;
        let range = NameRange::of_page(&self.scope.key(prefix.as_ref())?, after.as_ref());
        ValueIter::new(self, Ok(range)).take(max).collect()
    }

    /// Follows all later changes of the values whose keys have `prefix`.
    ///
    /// No write waits for a watch. If very many values expire at once, a slow watcher can delay their
    /// removal by up to 30 s.
    pub fn watch(self, prefix: impl AsRef<[u8]>) -> Result<ValueWatch, ValueError> {
        self.store.check_usable()?;
        Ok(ValueWatch::start(self.store, self.scope.key(prefix.as_ref())?))
    }

    fn read(self, key: &[u8]) -> Result<Option<Value>, ValueError> {
        self.store.check_usable()?;
        let found = self.store.shard.find_value(&self.scope.key(key)?);
        let Some(info) = found else { return Ok(None) };
        self.load_if_live(info)
    }

    #[inline]
    fn keep_if_live(self, info: ValueInfo) -> Option<ValueInfo> {
        if self.store.is_live(&info) { Some(info) } else { self.find_again(&info) }
    }

    #[inline]
    fn load_if_live(self, info: ValueInfo) -> Result<Option<Value>, ValueError> {
        let Some(info) = self.keep_if_live(info) else { return Ok(None) };
        match info.into_small_value() {
            Ok(value) => Ok(Some(value)),
            Err(info) => Ok(self.store.shard.load_value(info).map_err(StoreError::from)?),
        }
    }

    /// Records the time in the log, so that the expiry of a value is final, and looks its key up again.
    /// A concurrent touch may have renewed the value.
    #[cold]
    fn find_again(self, expired: &ValueInfo) -> Option<ValueInfo> {
        let Store { shard, committer, .. } = self.store;
        let key = expired.0.key();
        shard.find_value(&key)?;
        committer.record_time();
        let now_ms = committer.time.read().log_time_ms;
        shard.find_value(&key).filter(|it| it.0.expires_at_ms() > now_ms)
    }

    fn write(self, write: WriteValue) -> Result<ValueReply, ValueError> {
        self.commit(Command::WriteValue(write))
    }

    /// Waits for the updates that have reserved a key of `command`, and then commits it.
    fn commit(self, command: Command) -> Result<ValueReply, ValueError> {
        if self.store.update_turns.has_reservations() {
            self.store.check_usable()?;
            for end in self.store.update_turns.list_reservations(&command) {
                let _closed = end.recv_blocking();
            }
        }
        self.commit_now(command)
    }

    fn commit_now(self, command: Command) -> Result<ValueReply, ValueError> {
        let (command, memory_bytes_max) = self.store.prepare_write(command)?;
        check_reply(&self.store.committer.write(command)?, self.scope.namespace, memory_bytes_max)
    }
}

/// The values of a prefix or a range, in the byte order of their keys. `rev` reverses that order.
///
/// It holds no lock, so any thread may write meanwhile, also its own. It is no snapshot: it yields each
/// key that exists all the time, once, and no expired value. It reads up to 256 values ahead, so it may
/// miss a later write of a single value. But after a batch, it yields nothing older.
#[must_use = "an iterator reads nothing until it is used"]
pub struct ValueIter<'a> {
    values: Values<'a>,
    /// The names that were left before `ahead` was read. An error is yielded once, and `Ok(None)` stands
    /// for no names.
    rest: Result<Option<NameRange>, ValueError>,
    ahead: Option<ReadAhead>,
}

/// The records at one end of an iterator.
struct ReadAhead {
    page: ValuePage,
    /// How many records of the page were yielded.
    yielded: usize,
    direction: ScanDirection,
    /// The shard's count of batches before the records were read.
    batch_version: u64,
}

impl fmt::Debug for ValueIter<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ValueIter")
    }
}

impl<'a> ValueIter<'a> {
    fn new(values: Values<'a>, range: Result<NameRange, ValueError>) -> Self {
        Self { values, rest: range.map(Some), ahead: None }
    }

    /// The next record, which may have expired.
    fn next_info(&mut self, to: ScanDirection) -> Result<Option<ValueInfo>, ValueError> {
        if let Err(error) = self.values.store.check_usable() {
            let rest = mem::replace(&mut self.rest, Ok(None))?;
            return if rest.is_some() { Err(error) } else { Ok(None) };
        }
        let batch_version = self.values.store.shard.value_batch_version();
        // Pages grow, so that the first value is quick to get.
        let mut page_max = 1;
        if let Some(ahead) = &mut self.ahead
            && ahead.direction == to
            && ahead.batch_version == batch_version
        {
            if let Some(info) = ahead.page.values.get(ahead.yielded) {
                ahead.yielded += 1;
                return Ok(Some(info.clone()));
            }
            if !ahead.page.more {
                self.rest = Ok(None);
            }
            page_max = (ahead.yielded * 4).min(ITERATOR_PAGE_MAX);
        }
        let Some(rest) = self.take_rest()? else { return Ok(None) };
        let page = self.values.store.shard.scan_range(&rest, to, page_max);
        let Some(first) = page.values.first().cloned() else { return Ok(None) };
        self.rest = Ok(Some(rest));
        self.ahead = Some(ReadAhead { page, yielded: 1, direction: to, batch_version });
        Ok(Some(first))
    }

    /// Returns the names that were not yielded, and leaves the iterator at its end.
    fn take_rest(&mut self) -> Result<Option<NameRange>, ValueError> {
        let mut rest = mem::replace(&mut self.rest, Ok(None))?;
        if let Some((rest, ahead)) = rest.as_mut().zip(self.ahead.take()) {
            let last = &ahead.page.values[ahead.yielded - 1].0;
            match ahead.direction {
                ScanDirection::Forward => rest.start_after(last.name()),
                ScanDirection::Backward => rest.end = Some(last.key()),
            }
        }
        Ok(rest)
    }

    fn read_next(&mut self, direction: ScanDirection) -> Result<Option<Value>, ValueError> {
        while let Some(info) = self.next_info(direction)? {
            if let Some(value) = self.values.load_if_live(info)? {
                return Ok(Some(value));
            }
        }
        Ok(None)
    }
}

/// Lists the values without their bytes, so it reads no file.
pub fn list_infos(mut iter: ValueIter<'_>) -> Result<Vec<ValueInfo>, ValueError> {
    let mut infos = Vec::new();
    while let Some(info) = iter.next_info(ScanDirection::Forward)? {
        infos.extend(iter.values.keep_if_live(info));
    }
    Ok(infos)
}

impl Iterator for ValueIter<'_> {
    type Item = Result<Value, ValueError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read_next(ScanDirection::Forward).transpose()
    }
}

impl DoubleEndedIterator for ValueIter<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.read_next(ScanDirection::Backward).transpose()
    }
}

impl FusedIterator for ValueIter<'_> {}
