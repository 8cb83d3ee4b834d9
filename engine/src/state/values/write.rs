//! Applies the commands that change values.
//!
//! - `WriteValue` changes one value.
//! - A `ValueBatch` decides all its writes first, and then makes all of them or none.
//! - `StepEffects` stores what steps have changed, and their replies.
//!
//! The replies to an origin are a hash under a reserved name. So they are in checkpoints and in both
//! halves of a split, and they expire. Each commit adds one field, which is named by its last ticket.

use std::{cmp::Ordering, collections::BTreeMap, sync::Arc};

use super::{cells::RecordId, decide::decide, table::ValueTable};
use crate::{
    command::{
        RecordRef, StepEffects, ValueBatch, ValueOperation, ValueOutcome, ValueReply, WriteValue,
        locate_writes, step_effects::NewStoredReplies,
    },
    limits::{ORIGIN_REPLIES_BYTES_MAX, PREFETCH_COMMANDS, VALUE_REPLY_LIFE_MS},
    planted,
    state::ApplyContext,
    value::{EpochGuard, Fields, RecordSize, ValueChange, ValueKey, ValueKind, ValueRecord},
};

impl ValueTable {
    /// `in_entry` says where a large value is. The command's position becomes the version.
    pub(in crate::state) fn apply(
        &mut self,
        write: &WriteValue,
        in_entry: Option<RecordRef>,
        context: &ApplyContext,
    ) -> ValueReply {
        self.apply_once(write.request, context, |table| table.execute(write, in_entry, context))
    }

    /// Calls `execute`, unless the reply to this request, or to a later one with its id, is remembered.
    fn apply_once(
        &mut self,
        request: Option<([u8; 16], u64)>,
        context: &ApplyContext,
        execute: impl FnOnce(&mut Self) -> ValueReply,
    ) -> ValueReply {
        let Some((id, sequence)) = request else { return execute(self) };
        let recalled = self.recall_reply(&id, context.now_ms);
        match recalled.map(|(highest, reply)| (sequence.cmp(&highest), reply)) {
            Some((Ordering::Less, _)) => ValueReply::new(ValueOutcome::Superseded, 0),
            Some((Ordering::Equal, reply)) => reply,
            Some((Ordering::Greater, _)) | None => {
                let reply = execute(self);
                self.remember_reply(&id, sequence, reply, context);
                reply
            }
        }
    }

    pub(super) fn get_live(&mut self, key: &ValueKey, now_ms: u64) -> Option<ValueRecord> {
        self.find_live(key, now_ms).map(|(_, record)| record)
    }

    /// Finds the record of `key`, and removes it if it has expired. So after `None`, the key has no id.
    fn find_live(&mut self, key: &ValueKey, now_ms: u64) -> Option<(RecordId, ValueRecord)> {
        let guard = EpochGuard::pin();
        let (id, block) = self.index.find(key.name(), &guard)?;
        let record = ValueRecord::read(&block);
        if record.expires_at_ms() > now_ms && !self.flushes.hide(&record) {
            return Some((id, record));
        }
        self.remove_id(id, ValueChange::Expired, &guard);
        None
    }

    fn execute(
        &mut self,
        write: &WriteValue,
        in_entry: Option<RecordRef>,
        context: &ApplyContext,
    ) -> ValueReply {
        let key = &write.key;
        let applied = ValueReply::new(ValueOutcome::Applied, 0);
        let (id, old) = self.find_live(key, context.now_ms).unzip();
        let position = context.position.get();
        let now_ms = context.now_ms;
        match write.operation {
            ValueOperation::DeleteAll => {
                return ValueReply { number: self.remove_all(key, now_ms), ..applied };
            }
            ValueOperation::Flush => {
                self.flush(key, position);
                return applied;
            }
            _ => {}
        }
        let refuse =
            |outcome| ValueReply::new(outcome, old.as_ref().map_or(0, |old| old.version()));
        let (new, number) = match decide(write, old.as_ref(), in_entry, position, now_ms) {
            Ok(decided) => decided,
            Err(outcome) => return refuse(outcome),
        };
        let Some(new) = new else {
            if planted::DELETE_GIVES_NOTICE.is_planted() {
                self.remove(key.name(), ValueChange::Expired);
            }
            self.remove_without_notice(key.name(), write.cause_of_removal());
            return ValueReply { number, ..applied };
        };
        if let Err(outcome) = self.check_room(write, old.as_ref(), &new) {
            return refuse(outcome);
        }
        let version = new.version();
        self.publish(key, id.zip(old.as_ref()), Some(new));
        ValueReply { version, number, ..applied }
    }

    /// Replaces `old`, which [`Self::find_live`] has returned, by `new`, and tells the watchers.
    fn publish(
        &mut self,
        key: &ValueKey,
        old: Option<(RecordId, &ValueRecord)>,
        new: Option<ValueRecord>,
    ) {
        let Some(new) = new else { return self.remove(key.name(), ValueChange::Deleted) };
        let (id, old) = old.unzip();
        let is_touch = old.is_some_and(|old| old.is_same_allocation(&new));
        let change = if is_touch { ValueChange::Touched } else { ValueChange::Written };
        let watched = self.watchers.has_any().then(|| new.clone());
        self.insert_at(id, new);
        if let Some(new) = watched {
            self.watchers.notify(change, &new, self.date_offset_ms);
        }
    }

    fn check_room(
        &mut self,
        write: &WriteValue,
        old: Option<&ValueRecord>,
        new: &ValueRecord,
    ) -> Result<(), ValueOutcome> {
        let mut size = self.size;
        size.subtract(old.map(|it| it.size()).unwrap_or_default());
        size.add(new.size());
        if !is_within_limit(write, self.size, size) {
            return Err(ValueOutcome::MemoryFull);
        }
        if old.is_some() {
            return Ok(());
        }
        if self.is_namespace_full(write) {
            return Err(ValueOutcome::TooManyExpired);
        }
        if self.has_room_for_user(&write.key, 1) { Ok(()) } else { Err(ValueOutcome::UserFull) }
    }

    fn is_namespace_full(&self, write: &WriteValue) -> bool {
        let namespace = ValueKey::namespace_of(write.key.name());
        write.is_namespace_full || self.has_too_many_notices(namespace, write.memory_bytes_max)
    }

    /// `in_entry` says where the batch is, if it has a large value.
    pub(in crate::state) fn apply_batch(
        &mut self,
        batch: &ValueBatch,
        in_entry: Option<RecordRef>,
        context: &ApplyContext,
    ) -> ValueReply {
        self.apply_once(batch.request, context, |table| {
            table.execute_batch(batch, in_entry, context)
        })
    }

    fn execute_batch(
        &mut self,
        batch: &ValueBatch,
        in_entry: Option<RecordRef>,
        context: &ApplyContext,
    ) -> ValueReply {
        let staged = match self.stage(batch, in_entry, context) {
            Ok(staged) => staged,
            Err(refusal) => return refusal,
        };
        Arc::clone(&self.index).write_batch(|| {
            for (key, StagedValue { id, old, new }) in staged {
                if old != new {
                    self.publish(key, id.zip(old.as_ref()), new);
                }
            }
        });
        ValueReply::new(ValueOutcome::Applied, context.position.get())
    }

    fn stage<'a>(
        &mut self,
        batch: &'a ValueBatch,
        in_entry: Option<RecordRef>,
        context: &ApplyContext,
    ) -> Result<StagedValues<'a>, ValueReply> {
        let position = context.position.get();
        let mut staged = StagedValues::new();
        for (number, (write, in_entry)) in (0..).zip(locate_writes(&batch.writes, in_entry)) {
            let value = staged.entry(&write.key).or_insert_with(|| {
                let (id, old) = self.find_live(&write.key, context.now_ms).unzip();
                StagedValue { id, new: old.clone(), old }
            });
            match decide(write, value.new.as_ref(), in_entry, position, context.now_ms) {
                Ok((new, _)) => value.new = new,
                Err(ValueOutcome::NotFound) => {}
                Err(outcome) => {
                    let version = value.old.as_ref().map_or(0, |it| it.version());
                    return Err(ValueReply { outcome, version, number });
                }
            }
        }
        self.check_room_for_batch(batch, &staged).map_err(|it| ValueReply::new(it, 0))?;
        Ok(staged)
    }

    fn check_room_for_batch(
        &mut self,
        batch: &ValueBatch,
        staged: &StagedValues<'_>,
    ) -> Result<(), ValueOutcome> {
        let mut size = self.size;
        let mut added_by_scope = BTreeMap::new();
        for (key, StagedValue { old, new, .. }) in staged {
            size.subtract(old.as_ref().map(|it| it.size()).unwrap_or_default());
            size.add(new.as_ref().map(|it| it.size()).unwrap_or_default());
            let (_, added) = added_by_scope.entry(key.scope()).or_insert((key, 0));
            *added += i64::from(new.is_some()) - i64::from(old.is_some());
        }
        if !batch.writes.iter().all(|write| is_within_limit(write, self.size, size)) {
            return Err(ValueOutcome::MemoryFull);
        }
        let is_new = |key| staged.get(key).is_some_and(|it| it.old.is_none() && it.new.is_some());
        if batch.writes.iter().any(|write| self.is_namespace_full(write) && is_new(&write.key)) {
            return Err(ValueOutcome::TooManyExpired);
        }
        for (key, added) in added_by_scope.into_values() {
            if added > 0 && !self.has_room_for_user(key, added.unsigned_abs()) {
                return Err(ValueOutcome::UserFull);
            }
        }
        Ok(())
    }

    /// `in_entry` says where the first large value is.
    pub(in crate::state) fn apply_effects(
        &mut self,
        effects: &StepEffects,
        in_entry: Option<RecordRef>,
        context: &ApplyContext,
    ) -> ValueReply {
        for writes in effects.writes.chunks(PREFETCH_COMMANDS).filter(|writes| writes.len() > 1) {
            self.index.prefetch(writes.iter().map(|write| &write.key));
        }
        if !self.is_unchanged(effects, context.now_ms) {
            return ValueReply::new(ValueOutcome::ConditionFailed, 0);
        }
        Arc::clone(&self.index).write_batch(|| {
            self.keep_overwritten_expiries(effects, context.now_ms);
            for (write, in_entry) in locate_writes(&effects.writes, in_entry) {
                self.apply_effect(write, in_entry, context);
            }
            for new in &effects.stored_replies {
                self.add_stored_replies(new, context);
            }
        });
        // A short lifetime may have ended before the commit. No read would notice that value.
        self.remove_expired(context.now_ms, effects.writes.len());
        ValueReply::new(ValueOutcome::Applied, context.position.get())
    }

    fn is_unchanged(&mut self, effects: &StepEffects, now_ms: u64) -> bool {
        let has_same_replies = effects.stored_replies.iter().all(|new| {
            let record = self.get_live(&ValueKey::of_stored_replies(&new.origin), now_ms);
            record.map_or(0, |record| record.version()) == new.if_version
        });
        has_same_replies
            && effects.reads.iter().all(|read| {
                let record = self.get_live(&read.key, now_ms);
                read.holds(record.map(|record| (record.version(), record.expires_at_ms())))
            })
    }

    /// A step can replace or delete a value without reading it. If that value has expired, it gives its
    /// notice here, before the first effect. After that, only the steps say what has expired.
    fn keep_overwritten_expiries(&mut self, effects: &StepEffects, now_ms: u64) {
        if !self.index.rules.has_any() {
            return;
        }
        for write in effects.writes.iter() {
            if self.index.rules.get(ValueKey::namespace_of(write.key.name())).is_some() {
                self.find_live(&write.key, now_ms);
            }
        }
    }

    fn apply_effect(
        &mut self,
        write: &WriteValue,
        in_entry: Option<RecordRef>,
        context: &ApplyContext,
    ) {
        // The steps had their own times, so nothing expires between two of their effects.
        const NO_TIME_MS: u64 = 0;
        let is_put = matches!(write.operation, ValueOperation::Put(_));
        let mut found = self.find_live(&write.key, NO_TIME_MS);
        if let Some((id, _)) =
            found.take_if(|(_, old)| is_put && old.expires_at_ms() <= context.now_ms)
        {
            self.take_out(id, ValueChange::Expired, &EpochGuard::pin());
        }
        let (id, old) = found.unzip();
        // Only a removal can fail, if the value has expired by itself.
        match decide(write, old.as_ref(), in_entry, context.position.get(), NO_TIME_MS) {
            Ok((Some(new), _)) => self.publish(&write.key, id.zip(old.as_ref()), Some(new)),
            Ok((None, _)) => self.remove(write.key.name(), write.cause_of_removal()),
            Err(_) => {}
        }
    }

    fn add_stored_replies(&mut self, new: &NewStoredReplies, context: &ApplyContext) {
        let key = ValueKey::of_stored_replies(&new.origin);
        let fields = StoredReplies::read(self.index.get(&key).as_ref()).add(new);
        let version = context.position.get();
        let until_ms = context.now_ms.saturating_add(VALUE_REPLY_LIFE_MS);
        self.insert(ValueRecord::with_fields(&key, version, until_ms, ValueKind::Hash, fields));
    }
}

/// A write that needs no more memory is allowed above the limit too.
fn is_within_limit(write: &WriteValue, before: RecordSize, after: RecordSize) -> bool {
    let count =
        |it: RecordSize| if write.counts_compactly { it.memory } else { it.format_5_memory };
    count(after) <= count(before).max(write.memory_bytes_max)
}

/// A value before the batch, and after the writes so far.
struct StagedValue {
    id: Option<RecordId>,
    old: Option<ValueRecord>,
    new: Option<ValueRecord>,
}

type StagedValues<'a> = BTreeMap<&'a ValueKey, StagedValue>;

/// The name of the field with the two bounds of the tickets. It is the first field.
const BOUNDS_FIELD: &[u8] = b"";

/// What a shard remembers of the steps of one origin.
#[derive(Debug, Default)]
pub struct StoredReplies {
    /// 0 if the shard remembers nothing.
    pub version: u64,
    /// See [`NewStoredReplies::answered_below`].
    pub answered_below: u64,
    /// Stored replies with lower tickets may have been dropped for lack of room.
    pub forgotten_below: u64,
    fields: Fields,
}

impl StoredReplies {
    pub(crate) fn read(record: Option<&ValueRecord>) -> Self {
        let Some(record) = record else { return Self::default() };
        let fields = record.fields().unwrap_or_default().into_owned();
        let mut bounds = fields.get(BOUNDS_FIELD).unwrap_or_default().chunks(8).map(read_ticket);
        let answered_below = bounds.next().unwrap_or(0);
        let forgotten_below = bounds.next().unwrap_or(0);
        Self { version: record.version(), answered_below, forgotten_below, fields }
    }

    /// The [`NewStoredReplies::data`] that is still kept.
    pub fn parts(&self) -> impl Iterator<Item = &[u8]> {
        self.fields.iter().skip(1).map(|(_, data)| data)
    }

    /// Returns the fields with `new`, and without the parts that are answered or too old.
    fn add(&self, new: &NewStoredReplies) -> Fields {
        let answered_below = self.answered_below.max(new.answered_below);
        let mut forgotten_below = self.forgotten_below;
        let mut bytes = self.fields.encoded_len() + new.data.len();
        // An empty value removes its field.
        let mut changes = Vec::<(&[u8], &[u8])>::new();
        for (name, data) in self.fields.iter().skip(1) {
            let last_ticket = read_ticket(name);
            if last_ticket >= answered_below && bytes <= ORIGIN_REPLIES_BYTES_MAX {
                break;
            }
            forgotten_below = forgotten_below.max(last_ticket.saturating_add(1));
            bytes -= name.len() + data.len();
            changes.push((name, &[]));
        }
        let name = new.last_ticket.to_be_bytes();
        let bounds = [answered_below, forgotten_below].map(u64::to_be_bytes);
        changes.push((&name, &new.data));
        changes.push((BOUNDS_FIELD, bounds.as_flattened()));
        let changes = Fields::from_iter(changes);
        self.fields.merge(&changes, |_, given| Some(given).filter(|data| !data.is_empty()))
    }
}

fn read_ticket(bytes: &[u8]) -> u64 {
    bytes.try_into().map_or(0, u64::from_be_bytes)
}
