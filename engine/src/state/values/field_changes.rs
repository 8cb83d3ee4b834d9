//! Decides what a write makes of a hash, a set or a sorted set.

use std::ops::Range;

use super::numbers::{add_to_number, parse_integer};
use crate::{
    command::FieldAction,
    limits::FIELDS_BYTES_MAX,
    reply::ValueOutcome,
    value::{Fields, SortedSet, ValueKind, ValueRecord},
};

/// Returns the new fields, and the number for the reply: a sum, or how many were added or removed.
pub(super) fn change_fields(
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
pub(super) fn change_members(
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
pub(super) fn remove_ranks(
    old: &ValueRecord,
    ranks: &Range<u32>,
) -> Result<(SortedSet, i64), ValueOutcome> {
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
