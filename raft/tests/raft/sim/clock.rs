//! Simulated time, and the clocks of the nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use switchboard_engine::Clock;

/// Unix time at which every simulation starts.
pub const START_MS: u64 = 1_700_000_000_000;

/// Simulated milliseconds since the start, shared by all parts of a simulation.
#[derive(Clone, Debug, Default)]
pub struct SimTime(Arc<AtomicU64>);

impl SimTime {
    pub fn now_ms(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub fn advance(&self, by_ms: u64) {
        self.0.fetch_add(by_ms, Ordering::Relaxed);
    }

    /// The Unix time that a correct clock shows.
    pub fn true_unix_ms(&self) -> u64 {
        START_MS + self.now_ms()
    }
}

/// A node's clock, which may be wrong by a constant offset. The offset survives restarts of the
/// process.
#[derive(Clone, Debug)]
pub struct SimClock {
    time: SimTime,
    error_ms: Arc<AtomicI64>,
}

impl SimClock {
    pub fn new(time: SimTime) -> Self {
        Self { time, error_ms: Arc::default() }
    }

    pub fn set_error_ms(&self, error_ms: i64) {
        self.error_ms.store(error_ms, Ordering::Relaxed);
    }

    pub fn error_ms(&self) -> i64 {
        self.error_ms.load(Ordering::Relaxed)
    }
}

impl Clock for SimClock {
    fn unix_ms(&self) -> u64 {
        self.time.true_unix_ms().saturating_add_signed(self.error_ms())
    }

    fn monotonic(&self) -> Duration {
        Duration::from_millis(self.time.now_ms())
    }
}
