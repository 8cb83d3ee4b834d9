//! The reads and writes of one step.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::effects::{
    OPEN_VERSION, PendingEffects, PendingRounds, SeenValue, WriteResult, keeps_expired,
};
use crate::{
    command::{
        FieldAction, RecordRef, ValueCondition, ValueOperation, ValueOutcome, ValueReply,
        WriteValue, step_effects::ReadCheck,
    },
    log::GroupId,
    shard::{FetchError, Shard},
    state::{decide, resolve_expiry},
    value::{Expiry, NEVER, Value, ValueInfo, ValueKey, ValueRecord},
};

/// The lowest result of [`StepValues::mark_absence`].
pub const NOT_ABSENT: u64 = 1;

#[derive(Clone, Copy)]
pub struct StepContext {
    /// The log time of the whole step.
    pub now_ms: u64,
    /// Log time minus Unix time.
    pub date_offset_ms: i64,
    /// True near the memory limit. Otherwise a plain put does not look at the value that it replaces.
    pub counts_memory: bool,
    /// True on a thread that may read files and compute for long.
    pub may_block: bool,
}

/// Why a run of a step does not count.
#[derive(Debug)]
pub enum StepHalt {
    /// The step needs the bytes of a value that is in a file.
    NeedsFile(ValueInfo),
    /// The step needs a thread that may block.
    NeedsThread,
    Unreadable(FetchError),
    /// The step cannot run on this shard as a whole.
    Unfit,
}

/// The values of a shard, after all earlier steps.
pub struct StepValues<'a> {
    shard: &'a Shard,
    rounds: &'a PendingRounds,
    effects: &'a mut PendingEffects,
    context: StepContext,
    /// The answer to [`StepHalt::NeedsFile`] in an earlier run.
    loaded: Option<&'a Value>,
    halt: Option<StepHalt>,
    /// See [`Self::pin`].
    pinned: BTreeMap<ValueKey, ValueRecord>,
}

impl<'a> StepValues<'a> {
    /// `effects` is cleared, and then gets the reads and writes of the step.
    pub fn new(
        shard: &'a Shard,
        rounds: &'a PendingRounds,
        effects: &'a mut PendingEffects,
        context: StepContext,
        loaded: Option<&'a Value>,
    ) -> Self {
        effects.clear();
        Self { shard, rounds, effects, context, loaded, halt: None, pinned: BTreeMap::new() }
    }

    #[must_use]
    pub fn context(&self) -> StepContext {
        self.context
    }

    /// The term is that of the last applied entry.
    #[must_use]
    pub fn group_and_term(&self) -> (GroupId, u64) {
        (self.shard.group(), self.shard.applied().map_or(0, |id| id.term))
    }

    /// Keeps these values from expiring for a long step, while log time goes on.
    pub fn pin(&mut self, keys: Vec<ValueKey>) {
        for key in keys {
            let found = self.shard.peek_value(&key).filter(|it| it.0.expires_at_ms() != NEVER);
            self.pinned.extend(found.map(|info| (key, info.0)));
        }
        // A value that has expired during that loop must have expired for the step too.
        self.context.now_ms = self.context.now_ms.max(self.shard.log_time_ms());
    }

    pub fn effects(&mut self) -> &mut PendingEffects {
        self.effects
    }

    /// Only the first reason counts.
    pub fn halt(&mut self, reason: StepHalt) {
        self.halt.get_or_insert(reason);
    }

    #[must_use]
    pub fn is_halted(&self) -> bool {
        self.halt.is_some()
    }

    pub fn take_halt(&mut self) -> Option<StepHalt> {
        self.halt.take()
    }

    /// The version of a value that is not committed yet differs from all real ones.
    pub fn find(&mut self, key: &ValueKey) -> Option<ValueInfo> {
        self.look_up(key).map(|value| ValueInfo(value.record, self.context.date_offset_ms))
    }

    /// Returns the same number for as long as the key stays without a value, and else [`NOT_ABSENT`].
    pub fn mark_absence(&mut self, key: &ValueKey) -> u64 {
        let mark = self.shard.mark_absence(key).max(NOT_ABSENT + 1);
        if self.look_up(key).is_some() || self.rounds.has_written(key) { NOT_ABSENT } else { mark }
    }

    /// The bytes of a string that [`Self::find`] has just returned. `None` if the step is halted.
    pub fn read_string(&mut self, info: ValueInfo) -> Option<Bytes> {
        let info = match info.into_small_value() {
            Ok(value) => return Some(Bytes::from_owner(value)),
            Err(info) => info,
        };
        let key = info.0.key();
        let mut value = self.look_up(&key)?;
        if value.large_data.is_none() {
            let data = self.load(info, value.version).map_err(|halt| self.halt(halt)).ok()?;
            value.large_data = Some(Box::new(data));
            self.effects.keep_loaded(&key, value.clone());
        }
        value.large_data.map(|data| *data)
    }

    /// Makes a write as `apply` would, but without a memory limit. It must be for one key, and must pass
    /// [`Command::check`](crate::command::Command::check).
    ///
    /// The call may take the operation out of `write`, so do not use `write` again. It is borrowed
    /// only because moving it would copy many bytes.
    pub fn write(&mut self, write: &mut WriteValue) -> ValueReply {
        let StepContext { now_ms, date_offset_ms, .. } = self.context;
        if let Expiry::AtMs(at_ms) = &mut write.expiry {
            *at_ms = at_ms.saturating_add_signed(date_offset_ms);
        }
        let needs_old_value = self.needs_old_value(write);
        if !needs_old_value && self.put_without_record(write) {
            return ValueReply::new(ValueOutcome::Applied, 0);
        }
        let old = if needs_old_value { self.look_up(&write.key) } else { None };
        let old_record = old.as_ref().map(|old| &old.record);
        let nowhere = write.large_value().map(|_| RecordRef { offset: 0, len: 0, crc: 0 });
        let (record, number) = match decide(write, old_record, nowhere, OPEN_VERSION, now_ms) {
            Ok(decided) => decided,
            Err(outcome) => return ValueReply::new(outcome, 0),
        };
        self.effects.memory_growth += memory_of(record.as_ref()) - memory_of(old_record);
        turn_into_effect(write, old.is_some(), record.as_ref());
        let new = record.map(|record| match (&write.operation, old) {
            (ValueOperation::Touch, Some(old)) => SeenValue { record, ..old },
            (ValueOperation::Put(data), _) if nowhere.is_some() => SeenValue {
                record,
                version: OPEN_VERSION,
                large_data: Some(Box::new(data.clone())),
            },
            _ => SeenValue { record, version: OPEN_VERSION, large_data: None },
        });
        self.effects.add_write(write, WriteResult::Built(new));
        ValueReply { number, ..ValueReply::new(ValueOutcome::Applied, 0) }
    }

    /// Adds the put of a small string, and builds no record for it. Returns false and does nothing for
    /// any other write, or if the string has already expired.
    fn put_without_record(&mut self, write: &mut WriteValue) -> bool {
        let ValueOperation::Put(data) = &write.operation else { return false };
        let expires_at_ms = resolve_expiry(write.expiry, None, self.context.now_ms);
        if write.large_value().is_some() || expires_at_ms <= self.context.now_ms {
            return false;
        }
        self.effects.memory_growth += ValueRecord::memory_of_string(&write.key, data).cast_signed();
        write.expiry = to_expiry(expires_at_ms);
        self.effects.add_write(write, WriteResult::AsPut);
        true
    }

    fn needs_old_value(&self, write: &WriteValue) -> bool {
        let is_plain_put = matches!(write.operation, ValueOperation::Put(_))
            && write.expiry != Expiry::Keep
            && write.if_version.is_none()
            && write.condition == ValueCondition::Always;
        // A value of the open round may have expired. Only a look-up lets it give its notice.
        let may_hide_expiry =
            || keeps_expired(self.shard, &write.key) && self.rounds.has_written(&write.key);
        !is_plain_put || self.context.counts_memory || may_hide_expiry()
    }

    fn look_up(&mut self, key: &ValueKey) -> Option<SeenValue> {
        if let Some(own) = self.effects.get(key) {
            return own;
        }
        let found = match self.rounds.open().get(key) {
            Some(found) => {
                self.effects.has_seen_pending = true;
                found
            }
            None => self.read_before_open_round(key),
        };
        if found.as_ref().is_some_and(|value| !self.is_alive(value)) {
            // The removal is logged. Otherwise a leader with a slower clock could bring the value back.
            let mut removal =
                WriteValue::new(key.clone(), ValueOperation::DeleteExpired, Expiry::Never);
            self.effects.add_write(&mut removal, WriteResult::Built(None));
            return None;
        }
        found
    }

    /// Another leader may change such a value before the round is applied, so the read gets a check.
    fn read_before_open_round(&mut self, key: &ValueKey) -> Option<SeenValue> {
        let sealed = self.rounds.get_sealed(key);
        self.effects.has_seen_pending |= sealed.is_some();
        let found = sealed.unwrap_or_else(|| {
            let record = self.pinned.remove(key).or_else(|| Some(self.shard.find_value(key)?.0))?;
            Some(SeenValue { version: record.version(), record, large_data: None })
        });
        let alive = found.as_ref().filter(|value| self.is_alive(value));
        let version = alive.map_or(0, |value| value.version);
        let time_ms = alive.map_or(self.context.now_ms, |value| value.record.expires_at_ms());
        self.effects.add_read(ReadCheck { key: key.clone(), version, time_ms }, found.clone());
        found
    }

    fn is_alive(&self, value: &SeenValue) -> bool {
        value.record.expires_at_ms() > self.context.now_ms
    }

    fn load(&self, info: ValueInfo, version: u64) -> Result<Bytes, StepHalt> {
        let key = info.0.key();
        let is_same =
            |value: &Value| value.version() == version && value.info.0.name() == key.name();
        let loaded = match self.loaded {
            Some(loaded) if is_same(loaded) => Some(loaded.clone()),
            _ if self.context.may_block || self.shard.is_value_in_memory(&info) => {
                self.shard.load_value(info).map_err(StepHalt::Unreadable)?
            }
            Some(_) => None,
            None => return Err(StepHalt::NeedsFile(info)),
        };
        loaded.filter(is_same).and_then(|value| value.from_file).ok_or(StepHalt::NeedsThread)
    }
}

fn memory_of(record: Option<&ValueRecord>) -> i64 {
    record.map_or(0, |record| record.size().memory.cast_signed())
}

/// Rewrites the operation and the expiry for the log. Applying them must give `new`, whenever that happens.
fn turn_into_effect(write: &mut WriteValue, has_old: bool, new: Option<&ValueRecord>) {
    match (&mut write.operation, new) {
        (ValueOperation::DeleteRenamed, _) => {}
        (operation, None) => *operation = ValueOperation::Delete,
        (operation @ ValueOperation::Increment(_), Some(sum)) => {
            *operation =
                ValueOperation::Put(Bytes::copy_from_slice(sum.data().unwrap_or_default()));
        }
        (ValueOperation::Fields(_, action, _), _) if !has_old => *action = FieldAction::Put,
        _ => {}
    }
    write.expiry = to_expiry(new.map_or(NEVER, ValueRecord::expires_at_ms));
}

fn to_expiry(at_ms: u64) -> Expiry {
    if at_ms == NEVER { Expiry::Never } else { Expiry::AtMs(at_ms) }
}
