//! Applies `WriteValue`.

use std::cmp::Ordering;

use super::{
    cells::RecordId,
    field_changes::{change_fields, change_members, remove_ranks},
    numbers::add_to_number,
    table::ValueTable,
};
use crate::{
    command::{FieldAction, RecordRef, ValueCondition, ValueOperation, WriteValue},
    reply::{ValueOutcome, ValueReply},
    state::ApplyContext,
    value::{
        EpochGuard, Expiry, FileLocation, NEVER, RecordSize, ValueChange, ValueKey, ValueKind,
        ValueRecord,
    },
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

    /// Calls `execute`, unless the request has been answered.
    pub(super) fn apply_once(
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

    /// Removes a record that has expired. So after `None`, the key has no id.
    pub(super) fn find_live(
        &mut self,
        key: &ValueKey,
        now_ms: u64,
    ) -> Option<(RecordId, ValueRecord)> {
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
        let decided =
            decide(write, old.as_ref(), in_entry, position, now_ms).and_then(|(new, number)| {
                new.iter().try_for_each(|new| self.check_room(write, old.as_ref(), new))?;
                Ok((new, number))
            });
        match decided {
            Ok((None, number)) => {
                self.remove(key.name(), write.cause_of_removal());
                ValueReply { number, ..applied }
            }
            Ok((new, number)) => {
                let version = new.as_ref().map_or(0, |it| it.version());
                self.publish(key, id.zip(old.as_ref()), new);
                ValueReply { version, number, ..applied }
            }
            Err(outcome) => ValueReply::new(outcome, old.map_or(0, |it| it.version())),
        }
    }

    /// Replaces `old`, which [`Self::find_live`] has returned, by `new`, and tells the watchers.
    pub(super) fn publish(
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
        &self,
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
        if old.is_none() && !self.has_room_for_user(&write.key, 1) {
            return Err(ValueOutcome::UserFull);
        }
        Ok(())
    }
}

/// A write that needs no more memory is allowed above the limit too.
pub(super) fn is_within_limit(write: &WriteValue, before: RecordSize, after: RecordSize) -> bool {
    let count =
        |it: RecordSize| if write.counts_compactly { it.memory } else { it.format_5_memory };
    count(after) <= count(before).max(write.memory_bytes_max)
}

/// Returns what a write makes of `old`, and the number for the reply.
pub(crate) fn decide(
    write: &WriteValue,
    old: Option<&ValueRecord>,
    in_entry: Option<RecordRef>,
    position: u64,
    now_ms: u64,
) -> Result<(Option<ValueRecord>, i64), ValueOutcome> {
    let key = &write.key;
    let old_expiry_ms = old.map(ValueRecord::expires_at_ms);
    let expiry_ms = resolve_expiry(write.expiry, old_expiry_ms, now_ms);
    let has_version = write.if_version.is_none_or(|it| it == old.map_or(0, |old| old.version()));
    if !has_version || !holds(write.condition, old_expiry_ms, expiry_ms) {
        return Err(ValueOutcome::ConditionFailed);
    }
    let existing = old.ok_or(ValueOutcome::NotFound);
    let mut number = 0;
    // Only a put gives existing fields a new expiry.
    let expiry_after = |action| match action {
        FieldAction::Put => expiry_ms,
        _ => old_expiry_ms.unwrap_or(expiry_ms),
    };
    let new = match &write.operation {
        ValueOperation::Delete
        | ValueOperation::DeleteAll
        | ValueOperation::Flush
        | ValueOperation::DeleteRenamed
        | ValueOperation::DeleteExpired => {
            return existing.map(|_| (None, 0));
        }
        ValueOperation::Touch => existing?.with_expiry(expiry_ms),
        ValueOperation::Put(data) => {
            let locate = |RecordRef { offset, crc, .. }| FileLocation { crc, file: 0, offset };
            ValueRecord::new(key, position, expiry_ms, data, in_entry.map(locate))
        }
        ValueOperation::Increment(_) if old.is_some_and(|it| it.kind() != ValueKind::String) => {
            return Err(ValueOutcome::WrongKind);
        }
        ValueOperation::Increment(by) => {
            number = add_to_number(old.map_or(b"0", |it| it.data().unwrap_or_default()), *by)?;
            let expiry_ms = old_expiry_ms.unwrap_or(expiry_ms);
            ValueRecord::new(key, position, expiry_ms, number.to_string().as_bytes(), None)
        }
        ValueOperation::Fields(ValueKind::SortedSet, action, given) => {
            let members;
            (members, number) = change_members(old, *action, given)?;
            ValueRecord::with_sorted_set(key, position, expiry_after(*action), members)
        }
        ValueOperation::RemoveRanks(ranks) => {
            let members;
            (members, number) = remove_ranks(existing?, ranks)?;
            ValueRecord::with_sorted_set(key, position, expiry_after(FieldAction::Remove), members)
        }
        ValueOperation::Fields(kind, action, given) => {
            let fields;
            (fields, number) = change_fields(old, *kind, *action, given)?;
            ValueRecord::with_fields(key, position, expiry_after(*action), *kind, fields)
        }
    };
    let has_no_fields = new.kind() != ValueKind::String && new.data_len() == 0;
    Ok((Some(new).filter(|it| it.expires_at_ms() > now_ms && !has_no_fields), number))
}

pub(crate) fn resolve_expiry(expiry: Expiry, old_ms: Option<u64>, now_ms: u64) -> u64 {
    // An expiry fits the signed integers of other languages.
    let latest_ms = i64::MAX as u64;
    match expiry {
        Expiry::Never => NEVER,
        Expiry::Keep => old_ms.unwrap_or(NEVER),
        Expiry::AfterMs(ttl_ms) => now_ms.saturating_add(ttl_ms).min(latest_ms),
        Expiry::AtMs(at_ms) => at_ms.min(latest_ms),
    }
}

fn holds(condition: ValueCondition, old_expiry_ms: Option<u64>, new_ms: u64) -> bool {
    let Some(old_ms) = old_expiry_ms else { return condition == ValueCondition::Always };
    match condition {
        ValueCondition::Always | ValueCondition::Exists => true,
        ValueCondition::Expires => old_ms != NEVER,
        ValueCondition::NeverExpires => old_ms == NEVER,
        ValueCondition::ExpiresEarlier => old_ms < new_ms,
        ValueCondition::ExpiresLater => old_ms > new_ms && old_ms != NEVER,
        ValueCondition::LivesLonger => old_ms > new_ms,
        // Near the end of time, a date does not convert to log time and back exactly.
        ValueCondition::ExpiresThen => {
            old_ms == new_ms || (old_ms.min(new_ms) > NEVER / 4 && old_ms.max(new_ms) != NEVER)
        }
    }
}
