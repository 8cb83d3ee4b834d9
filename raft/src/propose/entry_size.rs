//! Limits the size of an entry. The limit is lower while commits are slow.
//!
//! A full entry needs most of a second on a link of 10 Mbit/s, and the entries of all groups share
//! the link. Smaller entries are committed sooner. This matters because callers wait for the
//! commit, and because entries on the link delay the heartbeats of other groups.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::limits::{ENTRY_BYTES_MAX, ENTRY_BYTES_SLOW, SLOW_COMMIT};

/// The current entry size limit, in bytes. An entry that has reached it accepts no more commands.
pub(super) struct EntrySizeLimit(AtomicUsize);

impl EntrySizeLimit {
    pub(super) fn new() -> Self {
        Self(AtomicUsize::new(ENTRY_BYTES_MAX))
    }

    pub(super) fn bytes_max(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    /// Halves the size after a slow commit. Doubles it after a commit that took less than a third
    /// of [`SLOW_COMMIT`].
    pub(super) fn adapt(&self, commit_duration: Duration) {
        let bytes = self.bytes_max();
        let adapted = if commit_duration > SLOW_COMMIT {
            bytes / 2
        } else if commit_duration < SLOW_COMMIT / 3 {
            bytes * 2
        } else {
            return;
        };
        self.0.store(adapted.clamp(ENTRY_BYTES_SLOW, ENTRY_BYTES_MAX), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_shrink_while_commits_are_slow_and_grow_again() {
        let size = EntrySizeLimit::new();
        size.adapt(SLOW_COMMIT);
        assert_eq!(size.bytes_max(), ENTRY_BYTES_MAX);
        size.adapt(SLOW_COMMIT * 2);
        assert_eq!(size.bytes_max(), ENTRY_BYTES_MAX / 2);
        for _ in 0..10 {
            size.adapt(SLOW_COMMIT * 2);
        }
        assert_eq!(size.bytes_max(), ENTRY_BYTES_SLOW);
        for _ in 0..10 {
            size.adapt(SLOW_COMMIT / 10);
        }
        assert_eq!(size.bytes_max(), ENTRY_BYTES_MAX);
    }
}
