//! Lock-free access to the session index of the current state.
//!
//! ```text
//!   look-up ──▶ read the current number ──▶ read that index ──▶ number unchanged? result is valid
//!   import  ──▶ add the new index ──▶ raise the current number ──▶ drop the old state
//! ```
//! An import replaces the whole state, and cannot tell whether a look-up is still reading the old
//! one: look-ups hold no lock and no reference count. So the index of a replaced state stays
//! allocated until the shard is dropped, but its memory pages are returned to the system. A look-up
//! that still reads the old index notices the switch to a new index, and starts again. There is
//! room for [`IMPORTS_MAX`] imports. After further imports, look-ups take the lock of the state
//! until the shard is opened again.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicUsize, Ordering, fence},
};

use crate::{limits::IMPORTS_MAX, state::SessionIndex};

/// The session indexes of the current state and of all earlier states.
#[derive(Debug)]
pub(super) struct CurrentSessionIndex {
    indexes: Box<[OnceLock<Arc<SessionIndex>>]>,
    current: AtomicUsize,
}

impl CurrentSessionIndex {
    pub(super) fn new(first: Arc<SessionIndex>) -> Self {
        let for_imports = (0..IMPORTS_MAX).map(|_| OnceLock::new());
        let indexes = std::iter::once(OnceLock::from(first)).chain(for_imports).collect();
        Self { indexes, current: AtomicUsize::new(0) }
    }

    /// Directs look-ups to the index of another state. The caller must not drop the previous state
    /// before this returns.
    pub(super) fn replace(&self, index: Arc<SessionIndex>) {
        let next = self.current.load(Ordering::Relaxed).saturating_add(1).min(self.indexes.len());
        if let Some(slot) = self.indexes.get(next) {
            drop(slot.set(index));
        }
        self.current.store(next, Ordering::SeqCst);
    }

    /// Calls `look_up` with the current index. If an import has replaced the index during the call,
    /// calls `look_up` again with the new index. `None` after more than [`IMPORTS_MAX`] imports.
    #[inline]
    pub(super) fn read<R>(&self, look_up: impl Fn(&SessionIndex) -> R) -> Option<R> {
        loop {
            let current = self.current.load(Ordering::Acquire);
            let found = look_up(self.indexes.get(current)?.get()?);
            fence(Ordering::Acquire);
            if self.current.load(Ordering::Relaxed) == current {
                return Some(found);
            }
        }
    }
}
