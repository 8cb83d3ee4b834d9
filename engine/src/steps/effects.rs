//! Collects the reads and writes of steps until they are committed.

use std::{
    hash::BuildHasher as _,
    mem::{replace, take},
    sync::Arc,
};

use bytes::Bytes;
use foldhash::fast::RandomState;
use hashbrown::{HashTable, hash_table::Entry};

use crate::{
    command::{
        Command, FieldAction, StepEffects, ValueOperation, WriteValue,
        step_effects::{NewStoredReplies, ReadCheck},
    },
    shard::Shard,
    value::{Expiry, NEVER, ValueKey, ValueRecord},
};

/// Stands for the version that the open round will get. No position is this high.
pub(super) const OPEN_VERSION: u64 = u64::MAX;
/// Stands for the version that the sealed round will get.
const SEALED_VERSION: u64 = OPEN_VERSION - 1;
/// A cleared map keeps room for this many keys. Clearing takes longer with more room.
const KEPT_KEYS: usize = 14;

#[derive(Clone)]
pub(super) struct SeenValue {
    pub(super) record: ValueRecord,
    /// Unlike the version in `record`, this one is corrected when its round is committed.
    pub(super) version: u64,
    /// The bytes of a large string, if they are in memory.
    pub(super) large_data: Option<Box<Bytes>>,
}

impl SeenValue {
    /// `put` is the effect of a plain put.
    fn of_put(put: &WriteValue) -> Option<Self> {
        let ValueOperation::Put(data) = &put.operation else { return None };
        let expires_at_ms = if let Expiry::AtMs(at_ms) = put.expiry { at_ms } else { NEVER };
        let record = ValueRecord::new(&put.key, OPEN_VERSION, expires_at_ms, data, None);
        Some(Self { record, version: OPEN_VERSION, large_data: None })
    }
}

/// What a write leaves under its key.
pub(super) enum WriteResult {
    Built(Option<SeenValue>),
    /// The value of a plain put. Few steps read it, so only they build its record.
    AsPut,
}

/// Where the latest value of a key is: an index into the reads or into the writes.
#[derive(Clone, Copy)]
enum KeyPlace {
    Read(u32),
    Write(u32),
}

impl KeyPlace {
    fn key<'a>(self, reads: &'a [ReadCheck], writes: &'a [WriteValue]) -> &'a ValueKey {
        match self {
            Self::Read(index) => &reads[index as usize].key,
            Self::Write(index) => &writes[index as usize].key,
        }
    }
}

/// What one step or one round has read and written.
#[derive(Default)]
pub struct PendingEffects {
    /// Finds each written key. For a step, it also finds the keys that were only read.
    places: HashTable<KeyPlace>,
    hasher: RandomState,
    reads: Vec<ReadCheck>,
    /// For a step, the value that each read has found.
    found: Vec<Option<SeenValue>>,
    writes: Vec<WriteValue>,
    /// Takes the place of `writes` in a sealed round, which shares them with its command.
    shared_writes: Option<Arc<Vec<WriteValue>>>,
    /// One for each write. Only that of a key's last write counts.
    results: Vec<WriteResult>,
    encoded_len: usize,
    /// The earliest expiry of a value that was found.
    first_expiry_ms: Option<u64>,
    pub(super) memory_growth: i64,
    pub(super) has_seen_pending: bool,
}

impl PendingEffects {
    /// The length in a log entry.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        self.encoded_len
    }

    /// The number of different keys that a step has read or written.
    #[must_use]
    pub fn key_count(&self) -> usize {
        self.places.len()
    }

    /// In bytes. It is exact only with [`StepContext::counts_memory`](super::StepContext).
    #[must_use]
    pub fn memory_growth(&self) -> i64 {
        self.memory_growth
    }

    /// True if a result depends on effects that are not committed yet.
    #[must_use]
    pub fn has_seen_pending(&self) -> bool {
        self.has_seen_pending
    }

    #[must_use]
    pub fn has_writes(&self) -> bool {
        !self.writes.is_empty()
    }

    /// True if a write does more than to remove an expired value.
    #[must_use]
    pub fn changes_values(&self) -> bool {
        self.writes.iter().any(|write| write.operation != ValueOperation::DeleteExpired)
    }

    #[must_use]
    pub fn stores_data(&self) -> bool {
        self.writes.iter().any(WriteValue::stores_data)
    }

    pub fn read_keys(&self) -> impl ExactSizeIterator<Item = &ValueKey> {
        self.reads.iter().map(|read| &read.key)
    }

    pub fn written_keys(&self) -> impl Iterator<Item = &ValueKey> {
        self.writes.iter().map(|write| &write.key)
    }

    /// A key may occur several times.
    pub fn keys(&self) -> impl Iterator<Item = &ValueKey> {
        self.read_keys().chain(self.written_keys())
    }

    /// True if the applied state still has all that was read.
    #[must_use]
    pub fn is_current(&self, shard: &Shard) -> bool {
        self.reads.iter().all(|read| {
            let found = shard.peek_value(&read.key);
            read.holds(found.map(|info| (info.version(), info.0.expires_at_ms())))
                && shard.owns_value(&read.key)
        })
    }

    /// If a value expires by `time_ms`, its check also passes when the value is gone. Values that the step
    /// has changed are excluded, because an expired value must not come back.
    ///
    /// A step that changes anything gets no such allowance for a value under a rule. A worker may have
    /// acted on the notice already.
    pub fn allow_expiry_until(&mut self, shard: &Shard, time_ms: u64) {
        let changes_values = self.changes_values();
        for index in 0..self.reads.len() {
            let read = &self.reads[index];
            if read.time_ms > time_ms || self.leaves_new_value(&read.key) {
                continue;
            }
            if !(changes_values && keeps_expired(shard, &read.key)) {
                self.reads[index].version = 0;
            }
        }
    }

    /// True if a write creates a value in a namespace that has too many notices.
    #[must_use]
    pub fn adds_to_full_namespace(&self, shard: &Shard, memory_bytes_max: u64) -> bool {
        let is_refused = |write: &WriteValue| {
            let namespace = ValueKey::namespace_of(write.key.name());
            write.stores_data()
                && shard.has_too_many_notices(namespace, memory_bytes_max)
                && shard.peek_value(&write.key).is_none()
        };
        self.has_writes() && shard.has_expiry_rules() && self.writes.iter().any(is_refused)
    }

    fn leaves_new_value(&self, key: &ValueKey) -> bool {
        let Some(KeyPlace::Write(index)) = self.find_place(key) else { return false };
        !matches!(self.results[index as usize], WriteResult::Built(None))
    }

    pub fn discard_writes(&mut self) {
        if self.places.capacity() > KEPT_KEYS {
            self.places = HashTable::new();
        }
        self.places.clear();
        self.results.clear();
        self.writes.clear();
        self.encoded_len = self.reads.iter().map(ReadCheck::encoded_len).sum();
        self.memory_growth = 0;
    }

    pub fn clear(&mut self) {
        self.reads.clear();
        self.found.clear();
        self.discard_writes();
        self.first_expiry_ms = None;
        self.has_seen_pending = false;
    }

    fn writes(&self) -> &[WriteValue] {
        self.shared_writes.as_deref().unwrap_or(&self.writes)
    }

    fn find_place(&self, key: &ValueKey) -> Option<KeyPlace> {
        if self.places.is_empty() {
            return None;
        }
        let has_key = |place: &KeyPlace| place.key(&self.reads, self.writes()) == key;
        self.places.find(self.hasher.hash_one(key), has_key).copied()
    }

    fn place_entry(&mut self, key: &ValueKey) -> Entry<'_, KeyPlace> {
        let Self { places, hasher, reads, writes, .. } = self;
        let has_key = |place: &KeyPlace| place.key(reads, writes) == key;
        places
            .entry(hasher.hash_one(key), has_key, |place| hasher.hash_one(place.key(reads, writes)))
    }

    /// `None` if the key is unknown here.
    pub(super) fn get(&self, key: &ValueKey) -> Option<Option<SeenValue>> {
        Some(match self.find_place(key)? {
            KeyPlace::Read(index) => self.found[index as usize].clone(),
            KeyPlace::Write(index) => match &self.results[index as usize] {
                WriteResult::Built(value) => value.clone(),
                WriteResult::AsPut => SeenValue::of_put(&self.writes()[index as usize]),
            },
        })
    }

    /// Keeps a value that now has its large bytes, if its key is known here.
    pub(super) fn keep_loaded(&mut self, key: &ValueKey, value: SeenValue) {
        match self.find_place(key) {
            Some(KeyPlace::Read(index)) => self.found[index as usize] = Some(value),
            Some(KeyPlace::Write(index)) => {
                self.results[index as usize] = WriteResult::Built(Some(value))
            }
            None => {}
        }
    }

    /// Adds the first read of a key to a step.
    pub(super) fn add_read(&mut self, read: ReadCheck, found: Option<SeenValue>) {
        let place = KeyPlace::Read(self.reads.len() as u32);
        self.place_entry(&read.key).insert(place);
        self.found.push(found);
        self.add_check(read);
    }

    fn add_check(&mut self, read: ReadCheck) {
        if read.version != 0 {
            self.first_expiry_ms = Some(self.first_expiry_ms.unwrap_or(NEVER).min(read.time_ms));
        }
        self.encoded_len += read.encoded_len();
        self.reads.push(read);
    }

    /// Adds the key, the operation and the expiry of `write`. The operation is moved, not copied.
    pub(super) fn add_write(&mut self, write: &mut WriteValue, result: WriteResult) {
        let operation = replace(&mut write.operation, ValueOperation::Touch);
        if let Some(KeyPlace::Write(index)) = self.find_place(&write.key) {
            let index = index as usize;
            if can_merge(&self.writes[index].operation, &operation) {
                self.results[index] = result;
                return self.merge_into(index, operation, write.expiry);
            }
            // No step will read the earlier write's record again, so it is freed now.
            self.results[index] = WriteResult::Built(None);
        }
        let place = KeyPlace::Write(self.writes.len() as u32);
        self.place_entry(&write.key).insert(place);
        let effect =
            self.writes.push_mut(WriteValue::new(write.key.clone(), operation, write.expiry));
        effect.memory_bytes_max = 0;
        self.encoded_len += effect.encoded_len();
        self.results.push(result);
    }

    /// So a busy counter gets one write in the log, with its last sum.
    fn merge_into(&mut self, index: usize, operation: ValueOperation, expiry: Expiry) {
        let earlier = &mut self.writes[index];
        self.encoded_len -= earlier.encoded_len();
        earlier.expiry = expiry;
        if operation != ValueOperation::Touch {
            earlier.operation = operation;
        }
        self.encoded_len += earlier.encoded_len();
    }

    /// Empty effects with room for as many as these have.
    fn with_same_room(&self) -> Self {
        Self {
            places: HashTable::with_capacity(self.places.len()),
            reads: Vec::with_capacity(self.reads.len().next_power_of_two()),
            writes: Vec::with_capacity(self.writes.len().next_power_of_two()),
            results: Vec::with_capacity(self.results.len().next_power_of_two()),
            ..Self::default()
        }
    }
}

pub(super) fn keeps_expired(shard: &Shard, key: &ValueKey) -> bool {
    shard.has_expiry_rule(ValueKey::namespace_of(key.name()))
}

fn can_merge(earlier: &ValueOperation, later: &ValueOperation) -> bool {
    use ValueOperation::{Fields, Put, Touch};
    matches!(earlier, Put(_) | Touch | Fields(_, FieldAction::Put, _))
        && matches!(later, Put(_) | Touch)
}

/// The effects that are not applied yet.
#[derive(Default)]
pub struct PendingRounds {
    open: PendingEffects,
    sealed: PendingEffects,
}

impl PendingRounds {
    #[must_use]
    pub fn open(&self) -> &PendingEffects {
        &self.open
    }

    #[must_use]
    pub fn sealed(&self) -> &PendingEffects {
        &self.sealed
    }

    #[must_use]
    pub fn has_written(&self, key: &ValueKey) -> bool {
        self.open.find_place(key).is_some() || self.sealed.find_place(key).is_some()
    }

    /// The rounds fail if log time reaches this time before their commit.
    #[must_use]
    pub fn first_expiry_ms(&self) -> Option<u64> {
        self.open.first_expiry_ms.into_iter().chain(self.sealed.first_expiry_ms).min()
    }

    /// Moves the effects of a step into the open round. The step has to be cleared before its next use.
    pub fn add_step(&mut self, step: &mut PendingEffects) {
        for read in step.reads.drain(..) {
            self.open.add_check(read);
        }
        for (write, result) in step.writes.iter_mut().zip(step.results.drain(..)) {
            self.open.add_write(write, result);
        }
        self.open.memory_growth += step.memory_growth;
    }

    /// Seals the open round. The previous one must have been finished.
    pub fn seal(&mut self) {
        let next = self.open.with_same_room();
        self.sealed = replace(&mut self.open, next);
    }

    /// The command that commits the sealed round.
    pub fn take_command(&mut self, stored_replies: Vec<NewStoredReplies>) -> Command {
        let sealed = &mut self.sealed;
        let writes = sealed.shared_writes.insert(Arc::new(take(&mut sealed.writes))).clone();
        let reads = take(&mut sealed.reads);
        Command::StepEffects(StepEffects {
            writes,
            reads,
            stored_replies,
            access_bytes: sealed.encoded_len,
        })
    }

    /// Forgets the sealed round, which was applied with `version`.
    pub fn finish_sealed(&mut self, version: u64) {
        self.sealed = PendingEffects::default();
        let read = self.open.reads.iter_mut().map(|read| &mut read.version);
        let values = self.open.results.iter_mut().filter_map(|result| match result {
            WriteResult::Built(value) => value.as_mut(),
            WriteResult::AsPut => None,
        });
        for seen in read.chain(values.map(|value| &mut value.version)) {
            if *seen == SEALED_VERSION {
                *seen = version;
            }
        }
    }

    pub(super) fn get_sealed(&self, key: &ValueKey) -> Option<Option<SeenValue>> {
        let mut found = self.sealed.get(key)?;
        if let Some(value) = found.as_mut().filter(|value| value.version == OPEN_VERSION) {
            value.version = SEALED_VERSION;
        }
        Some(found)
    }
}
