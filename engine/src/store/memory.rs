//! Follows the memory of an embedded store, and [trims](crate::os::memory_trim) once much of it is free.
//!
//! Rejected alternatives:
//! - Count the freed bytes. A busy queue frees much and reuses it at once, so it would always trim.
//! - Follow the resident memory of the process. The program's own growth would cause trims.

use std::mem;

use parking_lot::Mutex;

use crate::os::memory_trim::request_trim;

pub(super) const CONNECTION_BYTES: u64 = 512;

/// Less free memory is not worth a trim.
const TRIMMED_BYTES_MIN: u64 = 32 << 20;
/// Memory counts as free once it was not needed for a *period* of this many rounds of the upkeep.
const PERIOD_ROUNDS: u32 = 3;

/// Follows the memory of a store. Drop it after the store's data, because it then trims a last time.
#[derive(Default)]
pub(super) struct MemoryWatch(Mutex<MemoryHistory>);

impl MemoryWatch {
    pub(super) fn note_use(&self, bytes: u64) {
        self.0.lock().note_use(bytes);
    }

    pub(super) fn finish_round(&self) {
        let is_trim_due = self.0.lock().finish_round();
        if is_trim_due {
            request_trim();
        }
    }
}

impl Drop for MemoryWatch {
    fn drop(&mut self) {
        let history = self.0.get_mut();
        if history.peak_bytes >= TRIMMED_BYTES_MIN || history.is_shrinking {
            request_trim();
        }
    }
}

#[derive(Default)]
struct MemoryHistory {
    /// The highest use since the last trim.
    peak_bytes: u64,
    /// The highest use in this period.
    period_bytes: u64,
    last_period_bytes: u64,
    rounds: u32,
    /// True from a trim until the use stops falling. One more trim follows then, because the last
    /// records of a drain may lie on all pages.
    is_shrinking: bool,
}

impl MemoryHistory {
    fn note_use(&mut self, bytes: u64) {
        self.peak_bytes = self.peak_bytes.max(bytes);
        self.period_bytes = self.period_bytes.max(bytes);
    }

    /// Returns true if a trim is due.
    fn finish_round(&mut self) -> bool {
        self.rounds = (self.rounds + 1) % PERIOD_ROUNDS;
        if self.rounds > 0 {
            return false;
        }
        let needed_bytes = mem::take(&mut self.period_bytes);
        let has_fallen = needed_bytes < self.last_period_bytes;
        self.last_period_bytes = needed_bytes;
        let is_much_free = self.peak_bytes - needed_bytes >= TRIMMED_BYTES_MIN;
        let is_due = is_much_free || (self.is_shrinking && !has_fallen);
        if is_due {
            self.peak_bytes = needed_bytes;
            self.is_shrinking = is_much_free;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes the use in each round, and returns the use at each trim.
    fn list_trims(rounds_mib: impl IntoIterator<Item = u64>) -> Vec<u64> {
        let mut history = MemoryHistory::default();
        let mut trims = Vec::new();
        for mib in rounds_mib {
            history.note_use(mib << 20);
            if history.finish_round() {
                trims.push(mib);
            }
        }
        trims
    }

    #[test]
    fn memory_that_is_small_or_soon_needed_again_is_not_trimmed() {
        assert!(list_trims((0..100).chain([70; 50])).is_empty());
        assert!(list_trims([500, 0, 0].repeat(20)).is_empty());
    }

    #[test]
    fn a_slow_drain_is_trimmed_in_steps_and_once_at_its_end() {
        assert_eq!(list_trims((0..90).rev().chain([0; 50])), [54, 21, 0]);
    }
}
