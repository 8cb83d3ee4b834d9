//! Reads of values. They go by log time, which stands still in an idle shard. So the caller also compares
//! [`ValueInfo::expires_at_log_time_ms`] with the current log time.
//!
//! A backlog of expired or flushed values is kept out of the clients' way. An ordinary entry frees
//! hundreds of values before its first command, and two more for each write or tick. A *paced* entry
//! frees only a few before each command. So the number of ticks in an entry decides how many are freed.
//!
//! The backlog shrinks under any rate of writes, because each write frees more values than it adds.
//! Without paced entries, each write on a slow disk would wait until 256 values are freed.

use bytes::Bytes;

use super::{FetchError, Shard};
use crate::{
    budget::Urgency,
    command::{Command, EntryReader, ShardRange, copy_as_paced, read_stamp_ms},
    fs::read_pool::copy_to_buffer,
    limits::{
        EXPIRED_VALUES_PER_ENTRY, EXPIRED_VALUES_PER_PACED_COMMAND, HURRIED_EXPIRY_PIECE_VALUES,
        VALUE_PAGE_MAX,
    },
    log::Position,
    os::release_freed_memory,
    state::{DefragmentationProgress, ScanDirection, ValuePage, ValueSubscription},
    value::{
        DEADLINE_NAMESPACE, FileLocation, NameRange, NamespaceStats, Value, ValueChange, ValueInfo,
        ValueKey, ValueRecord, ValueStats,
    },
};

/// A write joins a paced entry only while this much is left of its memory limit.
const PACED_WRITE_MEMORY_MARGIN: u64 = 1024 * 1024;

impl Shard {
    /// Looks a value up without a lock. Compare its expiry with the current time, because log time
    /// stands still in an idle shard.
    #[must_use]
    #[inline]
    pub fn find_value(&self, key: &ValueKey) -> Option<ValueInfo> {
        self.budget.note_reads(1);
        self.peek_value(key)
    }

    /// Like [`Self::find_value`], for the store's own look-ups, which do not count as load.
    #[inline]
    pub(crate) fn peek_value(&self, key: &ValueKey) -> Option<ValueInfo> {
        self.state.load().values.get(key)
    }

    /// False once the shard has handed the key over. Ask *after* a read.
    #[must_use]
    pub fn owns_value(&self, key: &ValueKey) -> bool {
        self.state.load().owns_value(key)
    }

    /// Gets the bytes of a value that was just found. A large one is read from a file, which blocks the
    /// calling thread. If a checkpoint has removed that file, the result is the key's current value.
    ///
    /// # Errors
    /// See [`FetchError`].
    pub fn load_value(&self, mut info: ValueInfo) -> Result<Option<Value>, FetchError> {
        loop {
            let error = match self.read_large_value(&info.0) {
                Ok(from_file) => return Ok(Some(Value { info, from_file })),
                Err(error) => error,
            };
            match self.find_value(&info.0.key()) {
                Some(current) if current.0 == info.0 => {
                    self.note_failed_read(&error);
                    return Err(error);
                }
                Some(current) => info = current,
                None => return Ok(None),
            }
        }
    }

    /// Returns `None` for a small value.
    pub(super) fn read_large_value(
        &self,
        record: &ValueRecord,
    ) -> Result<Option<Bytes>, FetchError> {
        let Some(FileLocation { crc, file, offset }) = record.location() else {
            return Ok(record.encode_collection());
        };
        let len = record.data_len();
        Ok(Some(if file == 0 {
            let index = Position::clamped(record.version()).index();
            let entry = self.log.pin_entry(self.group, index)?;
            let part = entry.part(offset as usize, len, crc)?;
            // A value that the caller keeps must not keep its whole entry in memory.
            if entry.is_cached() { copy_to_buffer(&part) } else { part }
        } else {
            self.body_files.read_record(&*self.body_files.map_file(file)?, offset, len, crc)?
        }))
    }

    /// Up to `max` values whose keys have `prefix` and are above `after`, in byte order.
    #[must_use]
    pub fn scan_values(
        &self,
        prefix: &ValueKey,
        after: Option<&ValueKey>,
        max: usize,
    ) -> ValuePage {
        self.scan_range(&NameRange::of_page(prefix, after), ScanDirection::Forward, max)
    }

    pub(crate) fn scan_range(&self, range: &NameRange, to: ScanDirection, max: usize) -> ValuePage {
        self.state.load().values.scan(range, to, max)
    }

    /// Like [`Self::scan_values`], for one of [`VALUE_BUCKETS`](crate::limits::VALUE_BUCKETS). A key is
    /// in the same bucket on all replicas, so the number of a bucket can be a cursor.
    #[must_use]
    pub fn scan_value_bucket(
        &self,
        bucket: usize,
        prefix: &ValueKey,
        after: Option<&ValueKey>,
        max: usize,
    ) -> ValuePage {
        self.state().values.scan_bucket(bucket, &NameRange::of_page(prefix, after), max)
    }

    /// The number of values with the user and the namespace of `key`, counted as in [`ValueStats`].
    #[must_use]
    pub fn count_values(&self, key: &ValueKey) -> u64 {
        let values = &self.state().values;
        if key.has_user() {
            values.index.count(&NameRange::with_prefix(key.scope()))
        } else {
            self.namespace_stats(key).values
        }
    }

    /// The namespaces in which the user of `scope` has a value at `now_ms`, ordered by their length and
    /// then by their bytes. The list begins after the namespace of `after`.
    pub fn list_namespaces(
        &self,
        scope: &ValueKey,
        after: Option<&ValueKey>,
        now_ms: u64,
    ) -> impl Iterator<Item = Vec<u8>> + use<'_> {
        let (user, ..) = scope.parts();
        let mut rest = NameRange::with_prefix(ValueKey::of_user(user).name());
        if let Some(after) = after {
            rest.start_after_prefix(after.scope());
        }
        let namespaces = std::iter::from_fn(move || {
            let first = self.find_first_live(rest.clone(), now_ms)?;
            rest.start_after_prefix(first.0.key().scope());
            Some(first.namespace().to_vec())
        });
        namespaces.filter(|namespace| namespace != DEADLINE_NAMESPACE.as_bytes())
    }

    /// The first user after `after` who has a value at `now_ms`, by length and then by bytes. An empty
    /// `after` is before all users.
    pub(crate) fn find_user_with_values(&self, after: &[u8], now_ms: u64) -> Option<Bytes> {
        let mut rest = NameRange::of_values();
        rest.start_after_prefix(ValueKey::of_user(after).name());
        let name = self.find_first_live(rest, now_ms)?.0.key();
        let (user, ..) = name.parts();
        Some(Bytes::copy_from_slice(user))
    }

    fn find_first_live(&self, mut range: NameRange, now_ms: u64) -> Option<ValueInfo> {
        let is_live =
            |info: &ValueInfo| info.0.expires_at_ms() > now_ms && self.owns_value(&info.0.key());
        let mut page_max = 1;
        loop {
            let page = self.scan_range(&range, ScanDirection::Forward, page_max).values;
            range.start_after(page.last()?.0.name());
            if let Some(live) = page.into_iter().find(is_live) {
                return Some(live);
            }
            page_max = (page_max * 4).min(VALUE_PAGE_MAX);
        }
    }

    pub(crate) fn mark_absence(&self, key: &ValueKey) -> u64 {
        self.state().values.table.lock().absences.mark(key.name())
    }

    /// Changes whenever one command begins to change several values.
    pub(crate) fn value_batch_version(&self) -> u64 {
        self.state.load().values.index.batch_version()
    }

    /// The totals of the namespace of a key that has no user.
    #[must_use]
    pub fn namespace_stats(&self, key: &ValueKey) -> NamespaceStats {
        self.state().values.table.lock().namespace_stats(key)
    }

    /// How many expired values this replica has freed since it was opened or imported.
    #[must_use]
    pub fn count_expired_values(&self) -> u64 {
        self.state().values.table.lock().expired
    }

    /// The number of values under `prefix` that belong to `range`. It visits each of them.
    #[must_use]
    pub fn count_values_in(&self, range: ShardRange, prefix: &ValueKey) -> u64 {
        let routing = self.state().key_routing();
        let mut rest = NameRange::with_prefix(prefix.name());
        let mut count = 0;
        loop {
            let page = self.scan_range(&rest, ScanDirection::Forward, VALUE_PAGE_MAX).values;
            let kept = page.iter().filter(|it| it.0.expires_at_ms() > 0);
            count += kept.filter(|it| range.contains(routing.of_value(&it.0.key()))).count();
            let Some(last) = page.last() else { return count as u64 };
            rest.start_after(last.0.name());
        }
    }

    /// Totals of the values.
    #[must_use]
    pub fn value_stats(&self) -> ValueStats {
        self.state().values.table.lock().stats()
    }

    /// The memory that removed values have left unused between the others, since the last
    /// [defragmentation](Self::defragment_values) began.
    #[must_use]
    pub fn value_hole_bytes(&self) -> u64 {
        self.state().values.table.lock().hole_bytes()
    }

    /// Moves a few values to new allocations, so that the allocator can free pages that are mostly
    /// empty. The state does not change. The first `cursor` is 0, and the result is the next one.
    #[must_use]
    pub fn defragment_values(&self, cursor: u32) -> Option<u32> {
        let progress = self.state().values.table.lock().defragment();
        if progress != DefragmentationProgress::Running {
            release_freed_memory();
        }
        (progress != DefragmentationProgress::Finished).then(|| cursor.saturating_add(1))
    }

    /// Whether more values, revocations or marks have expired by `now_ms`, or were flushed, than one entry
    /// frees.
    #[must_use]
    pub fn has_expiry_backlog(&self, now_ms: u64) -> bool {
        let state = self.state.load();
        if state.has_revocation_backlog(now_ms) || state.has_mark_backlog(now_ms) {
            return true;
        }
        let table = state.values.table.lock();
        table.has_hidden_records() || table.has_more_expired(EXPIRED_VALUES_PER_ENTRY, now_ms)
    }

    /// Calls `on_change` for each change under `prefix`. It runs inside `apply`, so it must neither
    /// block nor use the shard. It is dropped when it returns false, when an import replaces the
    /// state, and when the shard is split.
    #[expect(clippy::needless_pass_by_value, reason = "the signature is released")]
    pub fn watch_values(
        &self,
        prefix: ValueKey,
        on_change: impl Fn(ValueChange, ValueInfo) -> bool + Send + 'static,
    ) -> ValueSubscription {
        let own = self.range();
        let routing = self.state().key_routing();
        let if_owned = move |change, info: ValueInfo| {
            !own.contains(routing.of_value(&info.0.key())) || on_change(change, info)
        };
        self.state().values.table.lock().watchers.add(&prefix, Box::new(if_owned))
    }

    /// True if there is a [backlog](Self::has_expiry_backlog), and it does not wait for a watcher.
    #[must_use]
    pub fn may_free_backlog(&self, now_ms: u64) -> bool {
        self.has_expiry_backlog(now_ms) && !self.budget.is_expiry_held()
    }

    /// The commands that free the next piece of a [backlog](Self::has_expiry_backlog). At full load,
    /// these are `paced_ticks` ticks.
    #[must_use]
    pub fn list_expiry_ticks(&self, paced_ticks: usize) -> Vec<Command> {
        let min = (paced_ticks * EXPIRED_VALUES_PER_PACED_COMMAND) as u64;
        let values = self.budget.choose_piece(Urgency::Normal, min, HURRIED_EXPIRY_PIECE_VALUES);
        let paced_count = values as usize / EXPIRED_VALUES_PER_PACED_COMMAND;
        let ordinary_count = (values as usize).saturating_sub(EXPIRED_VALUES_PER_ENTRY) / 2;
        vec![Command::Tick; paced_count.max(ordinary_count)]
    }

    /// Makes a new entry a paced one, if clients would otherwise wait for a backlog, or a watcher be
    /// overrun by it.
    #[must_use]
    pub fn pace_expiry(&self, entry: Bytes) -> Bytes {
        let should_pace = read_stamp_ms(&entry)
            .is_some_and(|now_ms| self.has_expiry_backlog(now_ms))
            && (self.budget.should_yield(Urgency::Normal) || self.budget.is_expiry_held())
            && self.may_pace_entry(&entry);
        if should_pace { copy_as_paced(&entry) } else { entry }
    }

    fn may_pace_entry(&self, entry: &Bytes) -> bool {
        let Ok(mut commands) = EntryReader::new(entry.clone()) else { return false };
        self.frees_fewer_if_paced(commands.len())
            && commands.all(|decoded| decoded.is_ok_and(|it| self.may_pace(&it.command)))
    }

    /// True if pacing makes the entry free fewer values. Each paced command frees at least one whole
    /// batch, and a batch from a pipeline can be large.
    fn frees_fewer_if_paced(&self, commands: usize) -> bool {
        let state = self.state.load();
        let table = state.values.table.lock();
        commands * table.estimate_sweep(EXPIRED_VALUES_PER_PACED_COMMAND)
            < table.estimate_sweep(EXPIRED_VALUES_PER_ENTRY)
    }

    /// False if the command may add more than it frees: each write adds a value and a reply. Also false
    /// near the memory limit, where a write may need the memory of many expired values.
    pub(super) fn may_pace(&self, command: &Command) -> bool {
        let writes = command.value_writes();
        let needed_bytes = self.value_stats().memory_bytes + PACED_WRITE_MEMORY_MARGIN;
        // The executor has checked the memory of steps.
        let has_room = matches!(command, Command::StepEffects(_))
            || writes.iter().all(|write| needed_bytes <= write.memory_bytes_max);
        has_room && 2 * writes.len() <= EXPIRED_VALUES_PER_PACED_COMMAND
    }
}
