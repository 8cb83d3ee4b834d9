//! Measures how long the machine has been suspended, for the clocks of leases.
//!
//! [`Instant`] stands still during a suspend, while the other machines go on. A lease on that clock
//! would outlast the promise that it rests on. So the clock of a lease is `Instant` plus
//! [`suspended_time`]. A lease does not read the system's other clock directly, because tests pause
//! the `Instant` of Tokio.

use std::{
    sync::{
        LazyLock,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use crate::os::monotonic_time;

/// Two readings that differ by no more than this are taken for simultaneous.
const TOLERANCE_NS: i64 = 1_000_000;

#[expect(clippy::disallowed_methods, reason = "this is the source of the time")]
static START: LazyLock<Instant> = LazyLock::new(Instant::now);
static SUSPENDS: LazyLock<Suspends> = LazyLock::new(|| Suspends::new(ClockLead::measure()));

/// Returns the sum of all suspends since the first call. It never decreases.
///
/// If `now` has just been read, the call takes one reading of a clock and no lock. The result is
/// right for any `now` of a paused clock too.
pub fn suspended_time(now: Instant) -> Duration {
    let suspends = &*SUSPENDS;
    let lead_ns = to_nanos(monotonic_time()) - nanos_since_start(now);
    if lead_ns.abs_diff(suspends.lead_ns.load(Ordering::Acquire)) > TOLERANCE_NS as u64 {
        suspends.update(ClockLead::measure);
    }
    suspends.total()
}

/// How far the clock that counts suspends is ahead of [`Instant`]. The bounds differ widely if the
/// thread has lost its processor between the readings.
#[derive(Clone, Copy)]
struct ClockLead {
    min_ns: i64,
    max_ns: i64,
}

impl ClockLead {
    #[expect(clippy::disallowed_methods, reason = "this is the source of the time")]
    fn measure() -> Self {
        let before_ns = nanos_since_start(Instant::now());
        let counting_ns = to_nanos(monotonic_time());
        let after_ns = nanos_since_start(Instant::now());
        Self { min_ns: counting_ns - after_ns, max_ns: counting_ns - before_ns }
    }
}

struct Suspends {
    /// The lead that `total_ns` accounts for. It is written after `total_ns`, and read before it.
    lead_ns: AtomicI64,
    total_ns: AtomicU64,
    /// Held for a measurement and its result, so that a suspend counts once.
    updates: Mutex<()>,
}

impl Suspends {
    fn new(lead: ClockLead) -> Self {
        Self { lead_ns: lead.max_ns.into(), total_ns: 0.into(), updates: Mutex::new(()) }
    }

    fn total(&self) -> Duration {
        Duration::from_nanos(self.total_ns.load(Ordering::Relaxed))
    }

    fn update(&self, measure: impl FnOnce() -> ClockLead) {
        let _updating = self.updates.lock();
        let lead = measure();
        let known_ns = self.lead_ns.load(Ordering::Relaxed);
        if lead.min_ns > known_ns + TOLERANCE_NS {
            self.total_ns.fetch_add(lead.min_ns.abs_diff(known_ns), Ordering::Relaxed);
            self.lead_ns.store(lead.min_ns, Ordering::Release);
        } else if lead.max_ns < known_ns - TOLERANCE_NS {
            // On macOS, the two clocks drift apart. The drift must not hide a later suspend.
            self.lead_ns.store(lead.max_ns, Ordering::Release);
        }
    }
}

fn nanos_since_start(instant: Instant) -> i64 {
    match instant.checked_duration_since(*START) {
        Some(elapsed) => to_nanos(elapsed),
        None => -to_nanos(*START - instant),
    }
}

fn to_nanos(duration: Duration) -> i64 {
    // The difference of two results must not overflow.
    duration.as_nanos().min(i64::MAX as u128 / 2) as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lead(min_ms: i64, max_ms: i64) -> ClockLead {
        ClockLead { min_ns: min_ms * 1_000_000, max_ns: max_ms * 1_000_000 }
    }

    #[test]
    fn each_suspend_counts_once() {
        let suspends = Suspends::new(lead(500, 500));
        for (lead_ms, total_ms) in [(500, 0), (8_500, 8_000), (8_500, 8_000), (9_000, 8_500)] {
            suspends.update(|| lead(lead_ms, lead_ms));
            assert_eq!(suspends.total(), Duration::from_millis(total_ms));
        }
    }

    #[test]
    fn a_thread_that_waits_between_its_readings_is_not_taken_for_suspended() {
        let suspends = Suspends::new(lead(-300, 0));
        for measured in [lead(0, 700), lead(-700, 0), lead(0, 0)] {
            suspends.update(|| measured);
        }
        assert_eq!(suspends.total(), Duration::ZERO);
    }

    #[test]
    fn clocks_that_have_drifted_apart_hide_no_suspend() {
        let suspends = Suspends::new(lead(0, 0));
        suspends.update(|| lead(-5_000, -5_000));
        suspends.update(|| lead(-2_000, -2_000));
        assert_eq!(suspends.total(), Duration::from_secs(3));
    }
}
