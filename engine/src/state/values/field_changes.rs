//! Decides what a write makes of a hash or a set.

use super::numbers::{add_to_number, parse_integer};
use crate::{
    command::FieldAction,
    limits::FIELDS_BYTES_MAX,
    reply::ValueOutcome,
    value::{Fields, ValueKind, ValueRecord},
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
    let changed = new.len().abs_diff(old.len()) as i64;
    if changed == 0 && matches!(action, FieldAction::Add | FieldAction::Remove) {
        return Err(ValueOutcome::NotFound);
    }
    if new.encoded_len() > FIELDS_BYTES_MAX {
        return Err(ValueOutcome::TooManyFields);
    }
    Ok((new, sum.unwrap_or(changed)))
}
