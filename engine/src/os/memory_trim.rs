//! Gives freed memory back to the system, at most once in [`TRIM_INTERVAL`] for the whole process.
//!
//! A trim locks each arena of the C library's allocator in turn, so it delays the program's other
//! threads. This module takes no lock of its own, so that a forked child can use it.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    thread,
    time::Duration,
};

use crate::os::{KEEPS_FREED_MEMORY, monotonic_time, release_freed_memory};

const TRIM_INTERVAL: Duration = Duration::from_secs(10);

static SCHEDULE: TrimSchedule = TrimSchedule::new();

/// Call it after much memory was freed. It trims at once, or on a thread that waits for its time.
#[expect(clippy::disallowed_methods, reason = "the pause is the purpose")]
pub(crate) fn request_trim() {
    if !KEEPS_FREED_MEMORY {
        return;
    }
    let Some(delay) = SCHEDULE.plan(monotonic_time()) else { return };
    let trim_later = move || {
        thread::sleep(delay);
        release_freed_memory();
    };
    if delay.is_zero() || thread::Builder::new().name("trim".into()).spawn(trim_later).is_err() {
        release_freed_memory();
    }
}

struct TrimSchedule {
    /// The monotonic time of the latest trim, which may lie ahead. 0 before the first one.
    latest_ms: AtomicU64,
}

impl TrimSchedule {
    const fn new() -> Self {
        Self { latest_ms: AtomicU64::new(0) }
    }

    /// Returns the delay after which the caller has to trim. `None` if another caller is about to.
    fn plan(&self, now: Duration) -> Option<Duration> {
        let now_ms = now.as_millis() as u64;
        let latest_ms = self.latest_ms.load(Ordering::Relaxed);
        if latest_ms > now_ms {
            return None;
        }
        let next_ms = match latest_ms {
            0 => now_ms,
            _ => now_ms.max(latest_ms + TRIM_INTERVAL.as_millis() as u64),
        };
        let order = Ordering::Relaxed;
        self.latest_ms.compare_exchange(latest_ms, next_ms, order, order).ok()?;
        Some(Duration::from_millis(next_ms - now_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_within_the_interval_share_one_later_trim() {
        let schedule = TrimSchedule::new();
        let plan = |second| schedule.plan(Duration::from_secs(second)).map(|delay| delay.as_secs());
        let delays = [1, 4, 5, 10, 12, 40].map(plan);
        assert_eq!(delays, [Some(0), Some(7), None, None, Some(9), Some(0)]);
    }
}
