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
//! moves to a larger block. A reader that began before this write may still read the detached words.
//! These words may be reused for any purpose, but only after a release fence. The fence must come
//! after the write has begun and before the first new value is stored. If that reader reads a new
//! value, it also reads the changed version, for the same reason as above. `Arena::take` and
//! `HotSpace::allocate` have this fence.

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
    let before = begin_read(version)?;
    let result = read();
    is_unchanged(version, before).then_some(result)
}

/// The version before a read. `None` during a write.
#[inline(always)]
pub(super) fn begin_read<W: AtomicWord>(version: &W) -> Option<u64> {
    let before = version.load(Ordering::Acquire);
    before.is_multiple_of(2).then_some(before)
}

/// True if no write has overlapped with the reads since [`begin_read`].
#[inline(always)]
pub(super) fn is_unchanged<W: AtomicWord>(version: &W, before: u64) -> bool {
    W::fence(Ordering::Acquire);
    version.load(Ordering::Relaxed) == before
}

/// Calls `write_words` while `version` is odd, so that concurrent readers retry. The caller must
/// exclude other writers. A write within another write becomes a part of it.
pub(super) fn write<W: AtomicWord>(version: &W, write_words: impl FnOnce()) {
    let is_outermost = begin_write(version);
    write_words();
    if is_outermost {
        end_write(version);
    }
}

/// Makes `version` odd. Returns false if a write has begun already.
#[inline]
pub(super) fn begin_write<W: AtomicWord>(version: &W) -> bool {
    let before = version.load(Ordering::Relaxed);
    if before % 2 == 1 {
        return false;
    }
    version.store(before + 1, Ordering::Relaxed);
    W::fence(Ordering::Release);
    true
}

/// Makes `version` even, if a write has begun.
#[inline]
pub(super) fn end_write<W: AtomicWord>(version: &W) {
    let current = version.load(Ordering::Relaxed);
    if current % 2 == 1 {
        version.store(current.wrapping_add(1), Ordering::Release);
    }
}

#[cfg(test)]
mod tests;
