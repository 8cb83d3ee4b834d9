//! A sequence lock: readers use a version counter to detect a concurrent write, and retry.
//!
//! ```text
//!   writer   version + 1 (odd) │ release fence │ write words │ version + 1 (even), release
//!   reader   version, acquire │ read words │ acquire fence │ version again
//! ```
//! The words that a reader has read are consistent if the version was even and is unchanged. If the
//! version was odd or has changed, the reader discards them. Readers write nothing, so they do not
//! slow each other down.
//!
//! Why the fences are needed: if a reader reads a word of an unfinished write, its acquire fence
//! synchronises with the writer's release fence. The second load of the version then returns the
//! odd value or a later one, and the reader tries again. All words are atomic, so a discarded read
//! is not a data race.
//!
//! The protocol is from Hans Boehm, "Can seqlocks get along with programming language memory
//! models?" (MSPC 2012). The tests check it with loom.
//!
//! # Reusing memory
//!
//! A write may detach memory from the structure that the version guards, for example when a table
//! moves to larger blocks. A reader that began before this write may still read the detached words.
//! These words may be reused for any purpose, but only after a release fence. The fence must come
//! after the write has begun and before the first new value is stored. If that reader reads a new
//! value, it also reads the changed version, for the same reason as above. `Arena::take` and
//! `GatewayTable::acquire` have this fence.

use std::sync::atomic::{self, AtomicU64, Ordering};

/// An atomic word. The tests also implement this trait for the atomic word of loom.
pub(super) trait AtomicWord {
    fn load(&self, order: Ordering) -> u64;
    fn store(&self, value: u64, order: Ordering);
    fn fence(order: Ordering);
}

impl AtomicWord for AtomicU64 {
    #[inline]
    fn load(&self, order: Ordering) -> u64 {
        Self::load(self, order)
    }

    #[inline]
    fn store(&self, value: u64, order: Ordering) {
        Self::store(self, value, order);
    }

    #[inline]
    fn fence(order: Ordering) {
        atomic::fence(order);
    }
}

/// Calls `read` once, without retrying. Returns `None` if the call overlapped with a write.
#[inline]
pub(super) fn try_read<W: AtomicWord, R>(version: &W, read: impl FnOnce() -> R) -> Option<R> {
    let before = version.load(Ordering::Acquire);
    if before % 2 == 1 {
        return None;
    }
    let result = read();
    W::fence(Ordering::Acquire);
    (version.load(Ordering::Relaxed) == before).then_some(result)
}

/// Calls `write_words` while `version` is odd, so that concurrent readers retry. The caller must
/// exclude other writers. A write within another write becomes a part of it.
pub(super) fn write<W: AtomicWord>(version: &W, write_words: impl FnOnce()) {
    let before = version.load(Ordering::Relaxed);
    if before % 2 == 1 {
        return write_words();
    }
    version.store(before.wrapping_add(1), Ordering::Relaxed);
    W::fence(Ordering::Release);
    write_words();
    version.store(before.wrapping_add(2), Ordering::Release);
}

#[cfg(test)]
mod tests;
