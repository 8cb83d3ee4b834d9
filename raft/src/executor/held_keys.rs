//! A set of keys that others must not write for a moment.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;
use switchboard_engine::ValueKey;

/// The number of holds on each key. A clone shares them. The lock is held for one call.
#[derive(Clone, Default)]
pub(super) struct HeldKeys(Arc<Mutex<HashMap<ValueKey, usize>>>);

/// Holds its keys until it is dropped.
pub(super) struct KeyHold {
    keys: Vec<ValueKey>,
    all: HeldKeys,
}

impl HeldKeys {
    pub(super) fn hold(&self, keys: Vec<ValueKey>) -> KeyHold {
        let mut counts = self.0.lock();
        for key in &keys {
            *counts.entry(key.clone()).or_default() += 1;
        }
        KeyHold { keys, all: self.clone() }
    }

    /// The first of `keys` that is held.
    pub(super) fn find<'a>(
        &self,
        keys: impl IntoIterator<Item = &'a ValueKey>,
    ) -> Option<&'a ValueKey> {
        let counts = self.0.lock();
        if counts.is_empty() {
            return None;
        }
        keys.into_iter().find(|key| counts.contains_key(*key))
    }
}

impl Drop for KeyHold {
    fn drop(&mut self) {
        let mut counts = self.all.0.lock();
        for key in &self.keys {
            match counts.get_mut(key) {
                Some(count @ 2..) => *count -= 1,
                _ => drop(counts.remove(key)),
            }
        }
    }
}
