//! The progress of a load run.

use std::time::{Duration, Instant};

use super::totals::CallTotals;
use crate::progress::Progress;

/// Interval between updates.
pub(crate) const UPDATE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between progress lines when standard error is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// Shows the rate since the last update, and totals.
#[derive(Debug)]
pub(crate) struct LoadProgress {
    progress: Progress,
    started: Instant,
    /// The instant of the last update, and the items done by then.
    last_update: (Instant, u64),
}

impl LoadProgress {
    pub(crate) fn new(run_length: Duration, quiet: bool) -> LoadProgress {
        let seconds = run_length.as_secs().max(1);
        let template = "{elapsed_precise} {bar:24} {msg}";
        let progress = Progress::new(quiet, seconds, template, LINE_INTERVAL);
        let now = Instant::now();
        LoadProgress { progress, started: now, last_update: (now, 0) }
    }

    pub(crate) fn is_hidden(&self) -> bool {
        self.progress.is_hidden()
    }

    pub(crate) fn update(&mut self, totals: &CallTotals, calls_overdue: u64) {
        let now = Instant::now();
        let (last, items_before) =
            std::mem::replace(&mut self.last_update, (now, totals.items_since_start));
        let seconds = (now - last).as_secs_f64().max(1e-3);
        let rate = totals.items_since_start.saturating_sub(items_before) as f64 / seconds;
        let elapsed = self.started.elapsed();
        let prefix = format_args!("{:3.0} s: ", elapsed.as_secs_f64());
        self.progress.update(
            elapsed.as_secs(),
            prefix,
            format_progress(rate, totals, calls_overdue),
        );
    }

    pub(crate) fn clear(&self) {
        self.progress.clear();
    }
}

fn format_progress(rate: f64, totals: &CallTotals, calls_overdue: u64) -> String {
    let at = |quantile: f64| totals.latency_us.value_at_quantile(quantile) as f64 / 1e3;
    let mut message = format!("{rate:.0}/s");
    if totals.calls > 0 {
        message += &format!(", p50 {:.2} ms, p99 {:.2} ms", at(0.5), at(0.99));
    } else {
        message += ", warming up";
    }
    if calls_overdue > 0 {
        message += &format!(", {calls_overdue} calls overdue");
    }
    let refused: u64 = totals.refused.values().sum();
    if refused > 0 {
        message += &format!(", {refused} refused");
    }
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overdue_calls_and_refusals_are_shown() {
        let mut totals = CallTotals::new();
        assert_eq!(format_progress(0.0, &totals, 0), "0/s, warming up");
        totals.calls = 1;
        totals.latency_us.saturating_record(1500);
        totals.refused.insert("OVERLOADED", 7);
        let line = format_progress(100_000.4, &totals, 3);
        assert_eq!(line, "100000/s, p50 1.50 ms, p99 1.50 ms, 3 calls overdue, 7 refused");
    }
}
