//! Sources of time.
//!
//! `apply` never reads a clock: each entry carries a timestamp. Code that creates timestamps or
//! measures leases takes a [`Clock`], so that tests and simulations can control the time.
//! Elsewhere, the engine reads a clock of the operating system only to measure the speed of a disk.

use std::{
    fmt,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

/// A source of time.
pub trait Clock: Send + Sync + fmt::Debug {
    /// Unix time in milliseconds. May jump forwards or backwards.
    fn unix_ms(&self) -> u64;

    /// Time since a fixed moment in the past. Never decreases.
    fn monotonic(&self) -> Duration;

    /// True if this is the clock of a machine, which can be set wrong by mistake. The embedded
    /// store then lets no time pass when the clock steps ahead by more than a week. With the
    /// default, such a step is passed time, so a test can step past any expiry.
    fn may_be_set_wrong(&self) -> bool {
        false
    }
}

/// The clocks of the operating system.
///
/// Monotonic time also advances while the machine sleeps. If monotonic time stopped during sleep,
/// Unix time would seem to jump forward afterwards.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl SystemClock {
    /// Creates a clock; all instances are equal.
    pub fn new() -> Self {
        Self
    }
}

impl Clock for SystemClock {
    #[allow(clippy::disallowed_methods, reason = "this type is the source of the time")]
    fn unix_ms(&self) -> u64 {
        let elapsed = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        // A time before 1970 becomes 0. That is safe, because timestamps of entries never decrease.
        elapsed.map_or(0, |d| u64::try_from(d.as_millis()).unwrap_or(u64::MAX))
    }

    fn monotonic(&self) -> Duration {
        crate::os::monotonic_time()
    }

    fn may_be_set_wrong(&self) -> bool {
        true
    }
}

/// A clock for tests. Its time changes only when a test calls one of its methods.
///
/// ```
/// use std::time::Duration;
/// use switchboard_engine::{Clock, ManualClock};
/// let clock = ManualClock::at_unix_ms(1_000);
/// clock.advance(Duration::from_millis(5));
/// assert_eq!((clock.unix_ms(), clock.monotonic()), (1_005, Duration::from_millis(5)));
/// ```
#[derive(Debug, Default)]
pub struct ManualClock {
    unix_ms: AtomicU64,
    monotonic_ns: AtomicU64,
}

impl ManualClock {
    /// Creates a clock with this Unix time and monotonic time 0.
    pub fn at_unix_ms(unix_ms: u64) -> Self {
        Self { unix_ms: AtomicU64::new(unix_ms), monotonic_ns: AtomicU64::new(0) }
    }

    /// Advances both clocks. Unix time advances only by whole milliseconds.
    pub fn advance(&self, by: Duration) {
        let ns = u64::try_from(by.as_nanos()).unwrap_or(u64::MAX);
        self.monotonic_ns.fetch_add(ns, Ordering::SeqCst);
        self.unix_ms.fetch_add(ns / 1_000_000, Ordering::SeqCst);
    }

    /// Sets only the Unix time, as an operator or NTP would. The new time may be lower than the old
    /// time. In an embedded store, a step ahead is passed time, unless it undoes a step back.
    pub fn set_unix_ms(&self, unix_ms: u64) {
        self.unix_ms.store(unix_ms, Ordering::SeqCst);
    }
}

impl Clock for ManualClock {
    fn unix_ms(&self) -> u64 {
        self.unix_ms.load(Ordering::SeqCst)
    }

    fn monotonic(&self) -> Duration {
        Duration::from_nanos(self.monotonic_ns.load(Ordering::SeqCst))
    }
}
