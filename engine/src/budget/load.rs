//! Measures the load: the share of the time in which background work would be in a client's way.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;

use crate::limits::{BACKGROUND_PAUSE_FACTOR, COUNTED_CLIENT_US_MAX, LOAD_PERIOD};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ClientLoad {
    percent: u32,
}

impl ClientLoad {
    pub(super) const NONE: Self = Self { percent: 0 };
    pub(super) const HALF: Self = Self { percent: 50 };
    pub(super) const FULL: Self = Self { percent: 100 };

    fn over_period(client_us: u64, period: Duration) -> Self {
        if client_us >= COUNTED_CLIENT_US_MAX {
            return Self::FULL;
        }
        let percent = u128::from(client_us) * 100 / period.as_micros();
        Self { percent: percent.min(100) as u32 }
    }

    /// The pause after a piece. The pauses' share of the time is proportional to the load.
    pub(super) fn scale_pause(self, piece: Duration) -> Duration {
        let paused = BACKGROUND_PAUSE_FACTOR * self.percent;
        let whole = (BACKGROUND_PAUSE_FACTOR + 1) * 100;
        piece.saturating_mul(paused) / (whole - paused)
    }

    /// The size of a piece: `min` at full load. It doubles in even steps as the load falls, up to `max`.
    pub(super) fn scale_piece(self, min: u64, max: u64) -> u64 {
        let doublings = max.checked_div(min).and_then(u64::checked_ilog2).unwrap_or(0);
        min << (doublings * (100 - self.percent) / 100)
    }
}

/// Clients only add to a counter, so that they read no clock.
#[derive(Debug, Default)]
pub(super) struct LoadMeter {
    /// The time that the calls of the current period count for.
    client_us: AtomicU64,
    /// The lock is held for one calculation.
    last_period: Mutex<LoadPeriod>,
}

#[derive(Debug, Default)]
struct LoadPeriod {
    /// A monotonic time.
    ended_at: Duration,
    load: ClientLoad,
}

impl LoadMeter {
    #[inline]
    pub(super) fn add(&self, client_us: u64) {
        // An addition for each call would move the counter between the caches of the cores.
        if self.client_us.load(Relaxed) < COUNTED_CLIENT_US_MAX {
            self.client_us.fetch_add(client_us, Relaxed);
        }
    }

    /// The load of the last period, or of the current one if that is already higher. So a burst counts
    /// at once, and a short gap changes nothing.
    pub(super) fn measure(&self, now: Duration) -> ClientLoad {
        let mut last = self.last_period.lock();
        let period = now.saturating_sub(last.ended_at);
        if period >= LOAD_PERIOD {
            last.load = ClientLoad::over_period(self.client_us.swap(0, Relaxed), period);
            last.ended_at = now;
        }
        last.load.max(ClientLoad::over_period(self.client_us.load(Relaxed), LOAD_PERIOD))
    }
}
