//! Results of calls, summed up by many workers.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use parking_lot::Mutex;
use switchboard_api::v1::ItemStatus;

/// Longest latency that a histogram can record, in microseconds. Longer latencies are recorded as
/// this value.
const LATENCY_US_MAX: u64 = 600_000_000;
/// Precision of the latency histograms, in significant decimal digits.
const LATENCY_DIGITS: u8 = 3;

/// The result of one call.
#[derive(Debug, Default)]
pub(crate) struct LoadCallResult {
    pub(crate) items_done: u64,
    /// Number of failed items, by status.
    pub(crate) refused: BTreeMap<&'static str, u64>,
}

impl LoadCallResult {
    /// Counts one item by its status in the answer.
    pub(crate) fn count(&mut self, status: ItemStatus) {
        match status {
            ItemStatus::Ok => self.items_done += 1,
            other => self.count_refused(other.as_str_name(), 1),
        }
    }

    /// Counts `items` items as failed with `status`.
    pub(crate) fn count_refused(&mut self, status: &'static str, items: u64) {
        *self.refused.entry(status).or_default() += items;
    }
}

/// The part of a run that is measured, after the warm-up.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MeasuredWindow {
    pub(crate) start: Instant,
    pub(crate) end: Instant,
}

impl MeasuredWindow {
    fn contains(&self, instant: Instant) -> bool {
        (self.start..self.end).contains(&instant)
    }
}

/// Aggregated results of many calls.
#[derive(Debug, Clone)]
pub(crate) struct CallTotals {
    /// Items done in the whole run.
    pub(crate) items_since_start: u64,
    /// Items whose answers came within the window.
    pub(crate) items: u64,
    /// Items whose answers came after the end of the measured window.
    pub(crate) late_items: u64,
    /// Calls that were due within the window and were answered.
    pub(crate) calls: u64,
    /// Failed items in the whole run, by status.
    pub(crate) refused: BTreeMap<&'static str, u64>,
    /// Latencies in microseconds, from the time at which a call was due until its answer. Only
    /// calls due within the window are included.
    pub(crate) latency_us: Histogram<u64>,
}

impl CallTotals {
    pub(crate) fn new() -> CallTotals {
        CallTotals {
            items_since_start: 0,
            items: 0,
            late_items: 0,
            calls: 0,
            refused: BTreeMap::new(),
            latency_us: new_latency_histogram(),
        }
    }

    pub(crate) fn add(&mut self, other: &CallTotals) {
        self.items_since_start += other.items_since_start;
        self.items += other.items;
        self.late_items += other.late_items;
        self.calls += other.calls;
        for (status, items) in &other.refused {
            *self.refused.entry(status).or_default() += items;
        }
        // Fails only if the histograms have different bounds.
        let _ = self.latency_us.add(&other.latency_us);
    }
}

/// Creates an empty histogram for latencies in microseconds.
pub(crate) fn new_latency_histogram() -> Histogram<u64> {
    #[allow(clippy::expect_used, reason = "the bounds are constants, and tests create histograms")]
    Histogram::new_with_bounds(1, LATENCY_US_MAX, LATENCY_DIGITS).expect("the bounds are in order")
}

/// Totals that several workers add to.
#[derive(Debug)]
pub(crate) struct SharedCallTotals {
    window: MeasuredWindow,
    /// Locked to add one call, or to copy the totals.
    totals: Mutex<CallTotals>,
}

impl SharedCallTotals {
    pub(crate) fn new(window: MeasuredWindow) -> SharedCallTotals {
        SharedCallTotals { window, totals: Mutex::new(CallTotals::new()) }
    }

    /// Adds a call that was due at `due` and has just been answered.
    pub(crate) fn record(&self, due: Instant, result: LoadCallResult) {
        let now = Instant::now();
        let mut totals = self.totals.lock();
        totals.items_since_start += result.items_done;
        if self.window.contains(now) {
            totals.items += result.items_done;
        } else if now >= self.window.end {
            totals.late_items += result.items_done;
        }
        for (status, items) in result.refused {
            *totals.refused.entry(status).or_default() += items;
        }
        if self.window.contains(due) {
            totals.calls += 1;
            totals.latency_us.saturating_record(to_micros(now.saturating_duration_since(due)));
        }
    }

    pub(crate) fn copy(&self) -> CallTotals {
        self.totals.lock().clone()
    }
}

fn to_micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_outside_the_window_are_not_measured() {
        let now = Instant::now();
        let minute = Duration::from_secs(60);
        let done = |items_done| LoadCallResult { items_done, ..LoadCallResult::default() };
        let current =
            SharedCallTotals::new(MeasuredWindow { start: now - minute, end: now + minute });
        current.record(now, done(64));
        // This call is due before the window and answered within it. Its items are counted, but its
        // latency is not.
        current.record(now - 2 * minute, done(1));
        let mut refused = done(0);
        refused.count_refused("OVERLOADED", 3);
        current.record(now, refused);
        let totals = current.copy();
        assert_eq!((totals.items, totals.calls, totals.latency_us.len()), (65, 2, 2));
        assert_eq!(totals.refused.get("OVERLOADED"), Some(&3));
        let later =
            SharedCallTotals::new(MeasuredWindow { start: now + minute, end: now + 2 * minute });
        later.record(now, done(5));
        let totals = later.copy();
        assert_eq!((totals.items, totals.items_since_start, totals.calls), (0, 5, 0));
    }

    #[test]
    fn latency_counts_from_when_a_call_was_due() {
        let start = Instant::now();
        let window = MeasuredWindow { start: start - Duration::from_secs(9), end: start };
        let totals = SharedCallTotals::new(window);
        totals.record(start - Duration::from_secs(5), LoadCallResult::default());
        let us = totals.copy().latency_us.max();
        assert!(us >= 5_000_000, "{us}");
    }
}
