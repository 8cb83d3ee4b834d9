//! Counts the values of a shard, and those of each namespace.

use std::collections::BTreeMap;

use crate::value::{NEVER, NamespaceStats, ValueKey};

#[derive(Default)]
pub(super) struct ValueCounts {
    pub(super) values: u64,
    /// Of the values without a user, by [scope](ValueKey::scope).
    scopes: BTreeMap<ValueKey, NamespaceStats>,
}

impl ValueCounts {
    /// `old` and `new` are the expiry of a name, or `None` if it has no value that counts.
    pub(super) fn change(&mut self, name: &[u8], old: Option<u64>, new: Option<u64>) {
        if old == new || ValueKey::is_reserved(name) {
            return;
        }
        self.values = self.values + u64::from(new.is_some()) - u64::from(old.is_some());
        let Some(scope) = ValueKey::scope_without_user(name) else { return };
        let stats = match self.scopes.get_mut(scope) {
            Some(stats) => stats,
            None => self.scopes.entry(ValueKey::join(&[scope])).or_default(),
        };
        stats.values = stats.values + u64::from(new.is_some()) - u64::from(old.is_some());
        let [old, new] = [old, new].map(|at_ms| at_ms.filter(|at_ms| *at_ms != NEVER));
        stats.expiring = stats.expiring + u64::from(new.is_some()) - u64::from(old.is_some());
        stats.expiry_sum_ms += u128::from(new.unwrap_or(0));
        stats.expiry_sum_ms -= u128::from(old.unwrap_or(0));
        if stats.values == 0 {
            self.scopes.remove(scope);
        }
    }

    pub(super) fn of_scope(&self, scope: &[u8]) -> NamespaceStats {
        self.scopes.get(scope).copied().unwrap_or_default()
    }

    /// Returns whether the scope had values.
    pub(super) fn remove_scope(&mut self, scope: &ValueKey) -> bool {
        self.scopes.remove(scope).inspect(|stats| self.values -= stats.values).is_some()
    }
}
