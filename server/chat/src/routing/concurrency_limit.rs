//! Limits how many items are in flight to the store. The limit adapts to the measured latency.
//!
//! ```text
//! gateway ── within its window ──▶ store ──▶ result: latency, refused or not
//!    ▲                                             │
//!    └────── window ◀────── limit ◀────────────────┘ adjusted regularly
//! ```
//! The limit uses additive increase and multiplicative decrease (Chiu and Jain 1989) with a latency
//! target. It grows while latency is within the target, but only if at least a quarter of it was
//! used. It shrinks if latency exceeds the target or the store refuses items. So the number of
//! items in flight stays near the target latency times the store's throughput, whatever the load.
//!
//! The limit acts only through the windows. New streams and old windows can exceed it together. At
//! `STORE_ITEMS_MAX`, streams with unanswered items are no longer read.
//!
//! Invariants:
//! - `STORE_ITEMS_MIN ≤ limit ≤ STORE_ITEMS_MAX`.
//! - No window is 0, so every stream gets a further response, and with it a new window.
//! - An adjustment uses only calls that started after the previous adjustment, so that no call
//!   lowers the limit twice.
//!
//! Rejected alternatives:
//! - The gradient of Netflix' `concurrency-limits`. It compares with a long-term latency, which
//!   rises in a long overload.
//! - `governor` and `tower::limit`. They have fixed rates and fixed concurrency.
//! - Vegas. It mistakes a larger batch for a queue, and settles far below the capacity.
//! - Stop reading a gateway's stream at the limit. Its direct receipts would wait too, until they
//!   time out and are stored.

use std::time::Duration;

use tokio::time::Instant;

use crate::limits::{
    LIMIT_ADJUST_INTERVAL, STORE_ITEMS_INITIAL, STORE_ITEMS_MAX, STORE_ITEMS_MIN, STREAM_WINDOW_MAX,
};

/// Maximum part of a cell's latency that is attributed to its distance, and not to load.
const DISTANCE_MAX: Duration = Duration::from_millis(400);

/// The distance is the shortest round trip in the current and the previous period of this length.
const DISTANCE_PERIOD: Duration = Duration::from_secs(10);

/// Items added to the limit per adjustment, while latency is 50 to 100 % of the target.
const ADDITIVE_GROWTH: f64 = 32.0;
/// Relative growth of the limit per adjustment, while latency is below 50 % of the target.
const PROPORTIONAL_GROWTH: f64 = 1.0 / 8.0;
/// An adjustment that lowers the limit multiplies it by a factor between these two values.
const SHRINK_FACTORS: (f64, f64) = (0.5, 0.9);

/// The limit, and how much of it is used.
#[derive(Debug)]
pub(super) struct ConcurrencyLimit {
    latency_target: Duration,
    limit: f64,
    in_flight: usize,
    /// The Route streams that share the limit.
    pub(super) streams: usize,
    window: MeasurementWindow,
    /// The distance of another cell; `None` for this process's cell.
    distance: Option<CellDistance>,
}

/// The shortest round trips to another cell. This part of the latency does not indicate load.
#[derive(Debug)]
struct CellDistance {
    period_began_at: Instant,
    in_period: Duration,
    in_previous_period: Duration,
}

/// Measurements since the last adjustment.
#[derive(Debug)]
struct MeasurementWindow {
    started_at: Instant,
    items: u64,
    /// The sum of the latencies of all items.
    latency: Duration,
    in_flight_max: usize,
    /// Whether the store has refused an item because of its load.
    was_overloaded: bool,
}

impl MeasurementWindow {
    fn new(started_at: Instant) -> Self {
        let latency = Duration::ZERO;
        Self { started_at, items: 0, latency, in_flight_max: 0, was_overloaded: false }
    }
}

impl ConcurrencyLimit {
    pub(super) fn new(latency_target: Duration, now: Instant) -> Self {
        let limit = STORE_ITEMS_INITIAL as f64;
        let window = MeasurementWindow::new(now);
        Self { latency_target, limit, in_flight: 0, streams: 0, window, distance: None }
    }

    /// Counts a call as in flight.
    pub(super) fn start(&mut self, items: usize) {
        self.in_flight += items;
        self.window.in_flight_max = self.window.in_flight_max.max(self.in_flight);
    }

    /// Records a call that another cell has answered.
    pub(super) fn record_round_trip(&mut self, started_at: Instant, now: Instant) {
        let begin_period = |in_previous_period| CellDistance {
            period_began_at: now,
            in_period: DISTANCE_MAX,
            in_previous_period,
        };
        let distance = self.distance.get_or_insert(begin_period(DISTANCE_MAX));
        if now >= distance.period_began_at + DISTANCE_PERIOD {
            *distance = begin_period(distance.in_period);
        }
        distance.in_period = distance.in_period.min(now.saturating_duration_since(started_at));
    }

    /// Records a call that has failed, and whose latency says nothing about the load.
    pub(super) fn release(&mut self, items: usize) {
        self.in_flight = self.in_flight.saturating_sub(items);
    }

    /// Records the result of a call. `is_overloaded` says that the store refused items because of
    /// its load.
    pub(super) fn complete(
        &mut self,
        items: usize,
        started_at: Instant,
        is_overloaded: bool,
        now: Instant,
    ) {
        self.release(items);
        if started_at < self.window.started_at || items == 0 {
            return;
        }
        let window = &mut self.window;
        let count = u32::try_from(items).unwrap_or(u32::MAX);
        window.items += u64::from(count);
        window.latency += now.saturating_duration_since(started_at).saturating_mul(count);
        window.was_overloaded |= is_overloaded;
        if now.saturating_duration_since(window.started_at) >= LIMIT_ADJUST_INTERVAL {
            self.adjust(now);
        }
    }

    /// Returns the window of a Route stream that has `items` unanswered items. Each stream gets an
    /// equal share, or more if the others leave room.
    pub(super) fn stream_window(&self, items: usize) -> usize {
        let share = self.limit().div_ceil(self.streams.max(1));
        let room = self.limit().saturating_sub(self.in_flight);
        if room == 0 {
            return share.min(STREAM_WINDOW_MAX);
        }
        share.max(items + room / 2).min(STREAM_WINDOW_MAX)
    }

    pub(super) fn limit(&self) -> usize {
        self.limit as usize
    }

    pub(super) fn in_flight(&self) -> usize {
        self.in_flight
    }

    fn adjust(&mut self, now: Instant) {
        let window = std::mem::replace(&mut self.window, MeasurementWindow::new(now));
        let latency = window.latency.as_secs_f64() / window.items.max(1) as f64;
        let distance = self.distance.as_ref().map(|it| it.in_period.min(it.in_previous_period));
        let latency = latency - distance.unwrap_or_default().as_secs_f64();
        let target = self.latency_target.as_secs_f64();
        if window.was_overloaded || latency > target {
            let (smallest, largest) = SHRINK_FACTORS;
            let factor = if window.was_overloaded { smallest } else { target / latency };
            self.limit *= factor.clamp(smallest, largest);
        } else if 4 * window.in_flight_max >= self.limit() {
            let is_fast = 2.0 * latency < target;
            self.limit += if is_fast { self.limit * PROPORTIONAL_GROWTH } else { ADDITIVE_GROWTH };
        }
        self.limit = self.limit.clamp(STORE_ITEMS_MIN as f64, STORE_ITEMS_MAX as f64);
    }
}

#[cfg(test)]
#[path = "concurrency_limit_tests.rs"]
mod tests;
