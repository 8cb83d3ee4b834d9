//! Collects the reads and writes of steps until they are committed.

use bytes::Bytes;
use foldhash::HashMap;

use crate::{
    command::{
        Command, FieldAction, StepEffects, ValueOperation, WriteValue,
        step_effects::{NewReceipts, ReadCheck},
    },
    shard::Shard,
    value::{NEVER, ValueKey, ValueRecord},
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
    pub(super) large_data: Option<Bytes>,
}

#[derive(Default)]
struct KeyState {
    value: Option<SeenValue>,
    /// An index into the writes.
    last_write: Option<usize>,
}

/// What one step or one round has read and written.
#[derive(Default)]
pub struct PendingEffects {
    /// A step also keeps the values that it has only read.
    states: HashMap<ValueKey, KeyState>,
    reads: Vec<ReadCheck>,
    writes: Vec<WriteValue>,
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
            let found = shard.find_value(&read.key);
            read.holds(found.map(|info| (info.version(), info.0.expires_at_ms())))
                && shard.owns_value(&read.key)
        })
    }

    /// Lets the checks of the values that expire by `time_ms` also hold once those are gone. That excludes
    /// values that the step has changed, because an expired value must not come back.
    pub fn allow_expiry_until(&mut self, time_ms: u64) {
        let is_kept = |state: &KeyState| state.last_write.is_some() && state.value.is_some();
        for read in self.reads.iter_mut().filter(|read| read.time_ms <= time_ms) {
            if !self.states.get(&read.key).is_some_and(is_kept) {
                read.version = 0;
            }
        }
    }

    pub fn discard_writes(&mut self) {
        self.states.clear();
        self.states.shrink_to(KEPT_KEYS);
        self.writes.clear();
        self.encoded_len = self.reads.iter().map(ReadCheck::encoded_len).sum();
        self.memory_growth = 0;
    }

    pub fn clear(&mut self) {
        self.reads.clear();
        self.discard_writes();
        self.first_expiry_ms = None;
        self.has_seen_pending = false;
    }

    /// `None` if the key is unknown here.
    pub(super) fn get(&self, key: &ValueKey) -> Option<Option<SeenValue>> {
        self.states.get(key).map(|state| state.value.clone())
    }

    pub(super) fn remember(&mut self, key: &ValueKey, value: Option<SeenValue>) {
        self.states.entry(key.clone()).or_default().value = value;
    }

    pub(super) fn add_read(&mut self, read: ReadCheck) {
        if read.version != 0 {
            self.first_expiry_ms = Some(self.first_expiry_ms.unwrap_or(NEVER).min(read.time_ms));
        }
        self.encoded_len += read.encoded_len();
        self.reads.push(read);
    }

    /// `value` is the result of the write. A busy counter gets one write in the log, with its last sum.
    pub(super) fn add_write(&mut self, write: WriteValue, value: Option<SeenValue>) {
        use ValueOperation::{Fields, Put, Touch};
        let state = self.states.entry(write.key.clone()).or_default();
        state.value = value;
        let last = state.last_write.map(|index| &mut self.writes[index]);
        let last = last.filter(|last| {
            matches!(last.operation, Put(_) | Touch | Fields(_, FieldAction::Put, _))
                && matches!(write.operation, Put(_) | Touch)
        });
        let Some(last) = last else {
            state.last_write = Some(self.writes.len());
            self.encoded_len += write.encoded_len();
            return self.writes.push(write);
        };
        self.encoded_len -= last.encoded_len();
        last.expiry = write.expiry;
        if write.operation != Touch {
            last.operation = write.operation;
        }
        self.encoded_len += last.encoded_len();
    }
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
        self.open.states.contains_key(key) || self.sealed.states.contains_key(key)
    }

    /// The rounds fail if log time reaches this time before their commit.
    #[must_use]
    pub fn first_expiry_ms(&self) -> Option<u64> {
        self.open.first_expiry_ms.into_iter().chain(self.sealed.first_expiry_ms).min()
    }

    /// Moves the effects of a step into the open round.
    pub fn add_step(&mut self, step: &mut PendingEffects) {
        for read in step.reads.drain(..) {
            self.open.add_read(read);
        }
        for write in step.writes.drain(..) {
            let value = step.states.get(&write.key).and_then(|state| state.value.clone());
            self.open.add_write(write, value);
        }
        self.open.memory_growth += step.memory_growth;
    }

    /// Seals the open round. The previous one must have been finished.
    pub fn seal(&mut self) {
        self.sealed = std::mem::take(&mut self.open);
        self.open.states.reserve(self.sealed.states.len());
        self.open.writes.reserve(self.sealed.writes.len());
        self.open.reads.reserve(self.sealed.reads.len());
    }

    /// The command that commits the sealed round.
    pub fn take_command(&mut self, receipts: Vec<NewReceipts>) -> Command {
        let writes = std::mem::take(&mut self.sealed.writes);
        Command::StepEffects(StepEffects { writes, reads: self.sealed.reads.clone(), receipts })
    }

    /// Forgets the sealed round, which was applied with `version`.
    pub fn finish_sealed(&mut self, version: u64) {
        self.sealed = PendingEffects::default();
        let read = self.open.reads.iter_mut().map(|read| &mut read.version);
        let values = self.open.states.values_mut().filter_map(|state| state.value.as_mut());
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
