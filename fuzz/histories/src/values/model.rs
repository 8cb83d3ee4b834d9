//! A sequential model of one key. Around its expiry, a call may find the value or not. Once a call
//! has missed the value, it is gone for all later ones.

use super::{StoredNumber, ValueAnswer, ValueCall, ValueEdit};
use crate::linearizability::ModelStep;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct KeyModel {
    value: Option<StoredNumber>,
    highest_version: u64,
}

/// An answered call, with the bounds of the store's time at which it took effect.
#[derive(Debug)]
pub(super) struct ValueStep {
    pub(super) call: ValueCall,
    pub(super) answer: ValueAnswer,
    pub(super) earliest_ms: u64,
    pub(super) latest_ms: u64,
}

impl ModelStep for ValueStep {
    type Model = KeyModel;

    /// Even a read can settle that a value has expired.
    fn is_read(&self) -> bool {
        false
    }

    /// An answer that fits both with and without the value leads to the same state in both cases.
    fn apply(&self, model: &KeyModel) -> Option<KeyModel> {
        if model.value.is_some_and(|value| self.may_be_live(&value))
            && let Some(next) = self.execute(*model)
        {
            return Some(next);
        }
        let may_be_missing = model.value.is_none_or(|value| self.may_be_expired(&value));
        if may_be_missing { self.execute(KeyModel { value: None, ..*model }) } else { None }
    }
}

impl ValueStep {
    fn may_be_live(&self, value: &StoredNumber) -> bool {
        value.expires_at_ms.is_none_or(|at_ms| at_ms > self.earliest_ms)
    }

    fn may_be_expired(&self, value: &StoredNumber) -> bool {
        value.expires_at_ms.is_some_and(|at_ms| at_ms <= self.latest_ms)
    }

    fn execute(&self, model: KeyModel) -> Option<KeyModel> {
        let unchanged = |expected: ValueAnswer| (self.answer == expected).then_some(model);
        let ValueCall::Write { edit, if_version, expires_at_ms } = self.call else {
            return unchanged(match (model.value, &self.answer) {
                (None, _) => ValueAnswer::NotFound,
                (Some(it), ValueAnswer::FoundByRedis(_)) => ValueAnswer::FoundByRedis(it.number),
                (Some(it), _) => ValueAnswer::Found(it),
            });
        };
        let old_version = model.value.map_or(0, |it| it.version);
        if if_version.is_some_and(|expected| expected != old_version) {
            return unchanged(ValueAnswer::Conflict(old_version));
        }
        let (number, expires_at_ms) = match (edit, model.value) {
            (ValueEdit::Touch | ValueEdit::Delete, None) => {
                return unchanged(ValueAnswer::NotFound);
            }
            // The same as an expiry in the past.
            (ValueEdit::Delete, Some(old)) => (old.number, Some(0)),
            (ValueEdit::Touch, Some(old)) => (old.number, expires_at_ms),
            (ValueEdit::Increment(by), Some(old)) => (old.number + by, old.expires_at_ms),
            (ValueEdit::Increment(number) | ValueEdit::Put(number), _) => (number, expires_at_ms),
        };
        let ValueAnswer::Applied { version, sum } = self.answer else { return None };
        if matches!(edit, ValueEdit::Increment(_)) && sum != number {
            return None;
        }
        let new = StoredNumber { number, version, expires_at_ms };
        if version == 0 {
            return self.may_be_expired(&new).then_some(KeyModel { value: None, ..model });
        }
        let has_valid_version = match edit {
            ValueEdit::Touch => version == old_version,
            _ => version > model.highest_version,
        };
        let next = KeyModel { value: Some(new), highest_version: version };
        (has_valid_version && self.may_be_live(&new)).then_some(next)
    }
}
