//! Remembers how many values a user has in a namespace, where counting them would take long.
//!
//! A [scope](ValueKey::scope) is counted when a write first needs its number, which few writes do.
//! So most users take no memory here. The numbers are no part of the replicated state.

use std::collections::BTreeMap;

use crate::value::ValueKey;

/// A smaller scope lies in a few leaves of the index, and is counted each time.
const REMEMBERED_VALUES_MIN: u64 = 128;
/// Well below [`REMEMBERED_VALUES_MIN`], so that a scope is not forgotten and counted in turn.
const FORGOTTEN_VALUES_MAX: u64 = REMEMBERED_VALUES_MIN / 2;

#[derive(Default)]
pub(super) struct LargeScopes(BTreeMap<ValueKey, u64>);

impl LargeScopes {
    /// The number of records in a scope. Calls `count` only if the number is not remembered.
    pub(super) fn get_or_count(&mut self, scope: &[u8], count: impl FnOnce() -> u64) -> u64 {
        if let Some(values) = self.0.get(scope) {
            return *values;
        }
        let values = count();
        if values >= REMEMBERED_VALUES_MIN {
            self.0.insert(ValueKey::join(&[scope]), values);
        }
        values
    }

    /// Notes that the record with this name was added, or else removed.
    #[inline]
    pub(super) fn note_change(&mut self, name: &[u8], is_added: bool) {
        if self.0.is_empty() {
            return;
        }
        let scope = ValueKey::scope_of(name);
        let Some(values) = self.0.get_mut(scope) else { return };
        *values = if is_added { *values + 1 } else { *values - 1 };
        if *values <= FORGOTTEN_VALUES_MAX {
            self.0.remove(scope);
        }
    }
}
