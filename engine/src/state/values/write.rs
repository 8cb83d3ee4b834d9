//! Applies `WriteValue`.

use std::cmp::Ordering;

use super::table::ValueTable;
use crate::{
    command::{RecordRef, ValueCondition, ValueOperation, WriteValue},
    limits::USER_VALUES_MAX,
    reply::{ValueOutcome, ValueReply},
    state::apply::ApplyContext,
    value::{Expiry, FileLocation, NEVER, ValueChange, ValueKey, ValueRecord},
};

/// Reads a decimal number in its shortest form, as an increment writes it: no `+`, space or leading 0.
#[must_use]
pub fn parse_integer(text: &[u8]) -> Option<i64> {
    let (sign, digits) = match text {
        b"0" | [b'1'..=b'9', ..] => (1, text),
        [b'-', b'1'..=b'9', ..] => (-1, &text[1..]),
        _ => return None,
    };
    digits.iter().try_fold(0_i64, |number, digit| {
        number.checked_mul(10)?.checked_add(sign * i64::from(char::from(*digit).to_digit(10)?))
    })
}

impl ValueTable {
    /// `in_entry` says where a large value is. The command's position becomes the version.
    pub(in crate::state) fn apply(
        &mut self,
        write: &WriteValue,
        in_entry: Option<RecordRef>,
        context: &ApplyContext,
    ) -> ValueReply {
        let (position, now_ms) = (context.position.get(), context.now_ms);
        let Some((id, sequence)) = write.request else {
            return self.execute(write, in_entry, position, now_ms);
        };
        match self.recall_reply(&id, now_ms).map(|(highest, it)| (sequence.cmp(&highest), it)) {
            Some((Ordering::Less, _)) => ValueReply::new(ValueOutcome::Superseded, 0),
            Some((Ordering::Equal, reply)) => reply,
            Some((Ordering::Greater, _)) | None => {
                let reply = self.execute(write, in_entry, position, now_ms);
                self.remember_reply(&id, sequence, reply, context);
                reply
            }
        }
    }

    pub(super) fn get_live(&mut self, key: &ValueKey, now_ms: u64) -> Option<ValueRecord> {
        let record = self.index.get(key)?;
        if record.expires_at_ms() > now_ms {
            return Some(record);
        }
        self.remove(key, ValueChange::Expired);
        None
    }

    fn execute(
        &mut self,
        write: &WriteValue,
        in_entry: Option<RecordRef>,
        position: u64,
        now_ms: u64,
    ) -> ValueReply {
        let key = &write.key;
        let current = self.get_live(key, now_ms);
        let version = current.as_ref().map_or(0, ValueRecord::version);
        let refuse = |outcome| ValueReply::new(outcome, version);
        let old_expiry_ms = current.as_ref().map(ValueRecord::expires_at_ms);
        let expiry_ms = resolve_expiry(write.expiry, old_expiry_ms, now_ms);
        let has_version = write.if_version.is_none_or(|expected| expected == version);
        if !has_version || !holds(write.condition, old_expiry_ms, expiry_ms) {
            return refuse(ValueOutcome::ConditionFailed);
        }
        let mut reply = ValueReply::new(ValueOutcome::Applied, 0);
        let record = match (&write.operation, &current) {
            (ValueOperation::DeleteAll, _) => {
                return ValueReply { number: self.remove_all(key, now_ms), ..reply };
            }
            (ValueOperation::Delete | ValueOperation::Touch, None) => {
                return refuse(ValueOutcome::NotFound);
            }
            (ValueOperation::Delete, Some(_)) => None,
            (ValueOperation::Touch, Some(current)) => Some(current.with_expiry(expiry_ms)),
            (ValueOperation::Put(data), _) => {
                let locate = |RecordRef { offset, crc, .. }| FileLocation { crc, file: 0, offset };
                Some(ValueRecord::new(key, position, expiry_ms, data, in_entry.map(locate)))
            }
            (ValueOperation::Increment(by), _) => {
                let old = current.as_ref().map_or(Some(0), |it| parse_integer(it.data()?));
                let Some(old) = old else { return refuse(ValueOutcome::NotAnInteger) };
                let Some(sum) = old.checked_add(*by) else { return refuse(ValueOutcome::Overflow) };
                reply.number = sum;
                let expiry_ms = old_expiry_ms.unwrap_or(expiry_ms);
                Some(ValueRecord::new(key, position, expiry_ms, sum.to_string().as_bytes(), None))
            }
        };
        let Some(record) = record.filter(|it| it.expires_at_ms() > now_ms) else {
            self.remove(key, ValueChange::Deleted);
            return reply;
        };
        if let Err(outcome) = self.check_room(write, current.as_ref(), &record) {
            return refuse(outcome);
        }
        self.insert(key, record.clone());
        let change = if write.stores_data() { ValueChange::Written } else { ValueChange::Touched };
        self.watchers.notify(change, &record, self.date_offset_ms);
        ValueReply { version: record.version(), ..reply }
    }

    fn check_room(
        &self,
        write: &WriteValue,
        old: Option<&ValueRecord>,
        new: &ValueRecord,
    ) -> Result<(), ValueOutcome> {
        let growth = new.memory_bytes().saturating_sub(old.map_or(0, ValueRecord::memory_bytes));
        if growth > write.memory_bytes_max.saturating_sub(self.stats.memory_bytes) {
            return Err(ValueOutcome::MemoryFull);
        }
        if old.is_none() && write.key.has_user() && self.count(&write.key) >= USER_VALUES_MAX {
            return Err(ValueOutcome::UserFull);
        }
        Ok(())
    }
}

fn resolve_expiry(expiry: Expiry, old_ms: Option<u64>, now_ms: u64) -> u64 {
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
    }
}
