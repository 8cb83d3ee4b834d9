//! Decides what a write makes of a value. These functions change nothing.

use std::ops::Range;

use crate::{
    command::{FieldAction, RecordRef, ValueCondition, ValueOperation, ValueOutcome, WriteValue},
    limits::FIELDS_BYTES_MAX,
    value::{Expiry, Fields, FileLocation, NEVER, SortedSet, ValueKind, ValueRecord},
};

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
    if has_no_fields || new.expires_at_ms() <= now_ms {
        return Ok((None, number));
    }
    Ok((Some(new), number))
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

/// Returns the new fields, and the number for the reply: a sum, or how many were added or removed.
fn change_fields(
    old: Option<&ValueRecord>,
    kind: ValueKind,
    action: FieldAction,
    given: &Fields,
) -> Result<(Fields, i64), ValueOutcome> {
    if action != FieldAction::Put && old.is_some_and(|old| old.kind() != kind) {
        return Err(ValueOutcome::WrongKind);
    }
    let old = old.and_then(|old| old.fields()).unwrap_or_default();
    let (new, sum) = match action {
        FieldAction::Put => return Ok((given.clone(), 0)),
        FieldAction::Set => (old.merge(given, |_, given| Some(given)), None),
        FieldAction::Add => (old.merge(given, |present, given| present.or(Some(given))), None),
        FieldAction::Remove => (old.merge(given, |_, _| None), None),
        FieldAction::Increment => {
            let (name, by) = given.iter().next().unwrap_or_default();
            let by = parse_integer(by).ok_or(ValueOutcome::NotAnInteger)?;
            let sum = add_to_number(old.get(name).unwrap_or(b"0"), by)?;
            let change = Fields::from_iter([(name, sum.to_string())]);
            (old.merge(&change, |_, given| Some(given)), Some(sum))
        }
    };
    let changed = check_change(action, new.len().abs_diff(old.len()), new.encoded_len())?;
    Ok((new, sum.unwrap_or(changed)))
}

/// Like [`change_fields`], for a sorted set.
fn change_members(
    old: Option<&ValueRecord>,
    action: FieldAction,
    given: &Fields,
) -> Result<(SortedSet, i64), ValueOutcome> {
    if action == FieldAction::Put {
        return Ok((SortedSet::from_fields(given).unwrap_or_default(), 0));
    }
    let empty = SortedSet::default();
    let old = old.map_or(Some(&empty), |old| old.sorted_set()).ok_or(ValueOutcome::WrongKind)?;
    let due =
        given.iter().filter(|(name, _)| action != FieldAction::Add || old.score(name).is_none());
    let changes = due.map(|(name, score)| (name, (action != FieldAction::Remove).then_some(score)));
    let new = old.change(&Vec::from_iter(changes));
    let changed = check_change(action, new.len().abs_diff(old.len()), new.encoded_len())?;
    Ok((new, changed))
}

/// Returns the members that stay, and the number of the others.
fn remove_ranks(old: &ValueRecord, ranks: &Range<u32>) -> Result<(SortedSet, i64), ValueOutcome> {
    let old = old.sorted_set().ok_or(ValueOutcome::WrongKind)?;
    let new = old.remove_ranks(ranks.start as usize..ranks.end as usize);
    let removed = check_change(FieldAction::Remove, old.len() - new.len(), new.encoded_len())?;
    Ok((new, removed))
}

/// Returns `changed`, the number of fields that were added or removed.
fn check_change(action: FieldAction, changed: usize, bytes: usize) -> Result<i64, ValueOutcome> {
    if changed == 0 && matches!(action, FieldAction::Add | FieldAction::Remove) {
        return Err(ValueOutcome::NotFound);
    }
    if bytes > FIELDS_BYTES_MAX {
        return Err(ValueOutcome::TooManyFields);
    }
    Ok(changed as i64)
}

/// Reads a decimal number in its shortest form, as an increment writes it: no `+`, space or leading 0.
#[must_use]
#[inline]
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

fn add_to_number(number: &[u8], by: i64) -> Result<i64, ValueOutcome> {
    let number = parse_integer(number).ok_or(ValueOutcome::NotAnInteger)?;
    number.checked_add(by).ok_or(ValueOutcome::Overflow)
}
