//! The samples of a soak test, and the verdict.

use std::fmt;

use serde::Serialize;

/// The figures of one second.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct SoakSample {
    /// Seconds since the start of the test, counted from 1.
    pub second: u64,
    /// Resident memory at the end of this second.
    pub memory_bytes: u64,
    /// Size of all files at the end of this second.
    pub disk_bytes: u64,
    /// The p99 of durable calls in this second and the nine seconds before it.
    pub p99_us: u64,
    /// Durable calls in this second.
    pub calls: u64,
}

/// The first period that is compared: minutes 3 to 6.
const EARLY: (u64, u64) = (180, 360);
/// Length of the second period, which is the last part of the test.
const LATE_SECONDS: u64 = 180;
/// Shortest test in which the two periods do not overlap.
pub(super) const SECONDS_MIN: u64 = EARLY.1 + LATE_SECONDS;
const GROWTH_MAX: f64 = 1.1;

/// The maxima of one figure in both periods.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct GrowthComparison {
    /// The maximum in minutes 3 to 6.
    pub early: f64,
    /// The maximum in the last three minutes.
    pub late: f64,
}

impl GrowthComparison {
    /// The highest `late` that is accepted.
    pub fn late_max(&self) -> f64 {
        self.early * GROWTH_MAX
    }

    fn is_passed(&self) -> bool {
        self.late <= self.late_max()
    }
}

/// The growth of each figure.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct SoakVerdict {
    /// Resident memory.
    pub memory_bytes: GrowthComparison,
    /// Size of all files.
    pub disk_bytes: GrowthComparison,
    /// The p99 over ten seconds.
    pub p99_us: GrowthComparison,
}

/// The start and the end of both periods, in seconds.
pub(super) fn compared_periods(seconds: u64) -> ((u64, u64), (u64, u64)) {
    (EARLY, (seconds.saturating_sub(LATE_SECONDS), seconds))
}

impl SoakVerdict {
    /// Compares the two periods. Returns `None` if the test was too short.
    pub(super) fn new(samples: &[SoakSample]) -> Option<Self> {
        let seconds = samples.last()?.second;
        if seconds < SECONDS_MIN {
            return None;
        }
        let (early, late) = compared_periods(seconds);
        let highest = |(from, to): (u64, u64), value: fn(&SoakSample) -> u64| {
            let within = samples.iter().filter(|s| s.second > from && s.second <= to);
            within.map(value).max().unwrap_or(0) as f64
        };
        let compare =
            |value| GrowthComparison { early: highest(early, value), late: highest(late, value) };
        Some(Self {
            memory_bytes: compare(|s| s.memory_bytes),
            disk_bytes: compare(|s| s.disk_bytes),
            p99_us: compare(|s| s.p99_us),
        })
    }

    /// Whether no figure grew.
    pub fn is_passed(&self) -> bool {
        [self.memory_bytes, self.disk_bytes, self.p99_us].iter().all(GrowthComparison::is_passed)
    }
}

impl fmt::Display for SoakVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { memory_bytes, disk_bytes, p99_us } = self;
        let rows =
            [("memory, bytes", memory_bytes), ("files, bytes", disk_bytes), ("p99, µs", p99_us)];
        writeln!(f, "{:14} {:>14} {:>14} {:>7}", "maximum of", "minutes 3-6", "last 3", "ratio")?;
        for (name, comparison) in rows {
            let GrowthComparison { early, late } = comparison;
            let verdict = if comparison.is_passed() { "ok" } else { "GROWS" };
            let ratio = late / early;
            writeln!(f, "{name:14} {early:>14.0} {late:>14.0} {ratio:>7.3} {verdict}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new_samples(seconds: u64, memory: impl Fn(u64) -> u64) -> Vec<SoakSample> {
        let sample = |second| SoakSample {
            second,
            memory_bytes: memory(second),
            disk_bytes: 1,
            p99_us: 1,
            calls: 1,
        };
        (1..=seconds).map(sample).collect()
    }

    #[test]
    fn growth_by_more_than_a_tenth_after_the_warm_up_is_found() {
        let steady = new_samples(600, |second| second.min(180));
        assert!(SoakVerdict::new(&steady).is_some_and(|verdict| verdict.is_passed()));
        let growing = new_samples(600, |second| 1_000 + second);
        let verdict = SoakVerdict::new(&growing).expect("a verdict");
        assert_eq!(verdict.memory_bytes, GrowthComparison { early: 1_360.0, late: 1_600.0 });
        assert!(!verdict.is_passed());
    }

    #[test]
    fn a_short_test_has_no_verdict() {
        assert_eq!(SoakVerdict::new(&new_samples(SECONDS_MIN - 1, |_| 1)), None);
    }
}
