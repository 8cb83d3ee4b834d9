//! Decides whether the parent has stopped reading.
//!
//! It counts samples instead of time. So a parent is not blamed for a pause of both processes, as
//! after Ctrl-Z or in a sleeping laptop.

use crate::limits::STALL_CHECKS;

#[derive(Clone, Copy, Default)]
pub(super) struct OutputSample {
    /// All bytes that the kernel has taken so far.
    pub(super) written_bytes: u64,
    /// The bytes that the kernel still holds; 0 if that is unknown.
    pub(super) unread_bytes: u64,
    pub(super) is_read_due: bool,
}

#[derive(Default)]
pub(super) struct StallDetector {
    last: OutputSample,
    samples_without_read: u32,
}

impl StallDetector {
    pub(super) fn add(&mut self, sample: OutputSample) {
        let new_bytes = sample.written_bytes - self.last.written_bytes;
        let has_read = sample.unread_bytes < self.last.unread_bytes + new_bytes;
        if self.last.is_read_due && sample.is_read_due && !has_read {
            self.samples_without_read += 1;
        } else {
            self.samples_without_read = 0;
        }
        self.last = sample;
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.samples_without_read >= STALL_CHECKS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Both arguments are the growth from one sample to the next.
    fn is_stalled(written_bytes: u64, unread_bytes: u64) -> bool {
        let mut detector = StallDetector::default();
        for count in 0..=u64::from(STALL_CHECKS) {
            assert!(!detector.is_stalled());
            detector.add(OutputSample {
                written_bytes: count * written_bytes,
                unread_bytes: count * unread_bytes,
                is_read_due: true,
            });
        }
        detector.is_stalled()
    }

    #[test]
    fn a_slow_parent_is_not_stalled() {
        assert!(!is_stalled(100, 99));
        assert!(!is_stalled(1, 0));
    }

    #[test]
    fn writes_that_only_fill_the_kernel_are_no_progress() {
        assert!(is_stalled(100, 100));
        assert!(is_stalled(100, 900));
        assert!(is_stalled(0, 0));
    }
}
