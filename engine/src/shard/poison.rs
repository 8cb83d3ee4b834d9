//! Keeps a half applied entry from being read or saved.
//!
//! A panic can interrupt `apply` at any point. The log has the whole entry, so opening the shard again
//! repairs the state. That works only while no checkpoint has saved the interrupted state.

use std::{mem::DropGuard, sync::atomic::Ordering};

use super::Shard;

impl Shard {
    /// Runs `change`, and poisons the shard if it panics. A change of the state must hold `apply_lock`
    /// around this call, so that no snapshot begins between the panic and the poisoning.
    #[inline]
    pub(crate) fn poison_on_panic<T>(&self, change: impl FnOnce() -> T) -> T {
        // `thread::panicking` would also be true in a destructor, during an unrelated panic.
        let guard = DropGuard::new(self, |shard| {
            shard.is_poisoned.store(true, Ordering::Release);
            shard.cancel_checkpoints();
        });
        let result = change();
        DropGuard::dismiss(guard);
        result
    }

    /// True if the state must not be served or saved, until the shard is opened again.
    #[inline]
    pub(crate) fn is_poisoned(&self) -> bool {
        self.is_poisoned.load(Ordering::Acquire)
    }
}
