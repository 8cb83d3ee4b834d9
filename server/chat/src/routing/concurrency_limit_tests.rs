//! Tests the limit against a simulated store with a fixed throughput.

use std::collections::VecDeque;

use proptest::prelude::*;

use super::*;

const LATENCY_TARGET: Duration = Duration::from_millis(100);
const CALL_ITEMS: usize = 64;
/// The devices send no more while this many calls wait. The slowest store works them off in 2 s.
const WAITING_CALLS_MAX: usize = 128;

/// A store that completes calls in order, at a rate of `items_per_ms`. Each call takes at least
/// `latency_min`.
struct SimulatedStore {
    items_per_ms: f64,
    latency_min: Duration,
    idle_at_ms: f64,
    calls: VecDeque<SimulatedCall>,
}

/// Times are in milliseconds since the start of the simulation.
struct SimulatedCall {
    started_at_ms: f64,
    completes_at_ms: f64,
}

struct ThroughputSimulation {
    start: Instant,
    now_ms: f64,
    limit: ConcurrencyLimit,
    store: SimulatedStore,
    /// The calls that wait in the gateway, and the window that it was last told.
    waiting: usize,
    window: usize,
}

impl ThroughputSimulation {
    fn new(items_per_ms: f64, latency_min: Duration) -> Self {
        let start = Instant::now();
        let calls = VecDeque::new();
        let store = SimulatedStore { items_per_ms, latency_min, idle_at_ms: 0.0, calls };
        let limit = ConcurrencyLimit::new(LATENCY_TARGET, start);
        Self { start, now_ms: 0.0, limit, store, waiting: 0, window: STORE_ITEMS_INITIAL }
    }

    fn instant_at(&self, ms: f64) -> Instant {
        self.start + Duration::from_secs_f64(ms / 1_000.0)
    }

    /// Offers `items_per_ms` items in each of `ms` milliseconds. Returns how many items completed,
    /// and the longest time that a call spent at the store.
    fn offer(&mut self, ms: usize, items_per_ms: f64) -> (usize, Duration) {
        let mut completed_items = 0;
        let mut latency_max = Duration::ZERO;
        let mut items_to_offer = 0.0;
        for _ in 0..ms {
            self.now_ms += 1.0;
            while self.store.calls.front().is_some_and(|call| call.completes_at_ms <= self.now_ms) {
                let Some(call) = self.store.calls.pop_front() else { break };
                let completed_at = self.instant_at(call.completes_at_ms);
                let started_at = self.instant_at(call.started_at_ms);
                self.limit.complete(CALL_ITEMS, started_at, false, completed_at);
                completed_items += CALL_ITEMS;
                latency_max = latency_max.max(completed_at - started_at);
                self.window = self.limit.stream_window(self.limit.in_flight());
            }
            items_to_offer += items_per_ms;
            while items_to_offer >= CALL_ITEMS as f64 {
                items_to_offer -= CALL_ITEMS as f64;
                self.waiting = (self.waiting + 1).min(WAITING_CALLS_MAX);
            }
            while self.waiting > 0 && self.limit.in_flight() < self.window {
                self.waiting -= 1;
                self.start_call();
            }
        }
        (completed_items, latency_max)
    }

    fn start_call(&mut self) {
        self.limit.start(CALL_ITEMS);
        let begins_at_ms = self.store.idle_at_ms.max(self.now_ms);
        self.store.idle_at_ms = begins_at_ms + CALL_ITEMS as f64 / self.store.items_per_ms;
        let earliest_ms = self.now_ms + self.store.latency_min.as_secs_f64() * 1_000.0;
        self.store.calls.push_back(SimulatedCall {
            started_at_ms: self.now_ms,
            completes_at_ms: self.store.idle_at_ms.max(earliest_ms),
        });
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn twice_the_capacity_of_the_store_neither_piles_up_nor_costs_throughput(
        items_per_ms in 5.0..100.0_f64,
        latency_min_ms in 1..20_u64,
    ) {
        let latency_min = Duration::from_millis(latency_min_ms);
        let mut simulation = ThroughputSimulation::new(items_per_ms, latency_min);
        simulation.offer(5_000, 2.0 * items_per_ms);
        let (completed, latency_max) = simulation.offer(10_000, 2.0 * items_per_ms);
        prop_assert!(latency_max < 2 * LATENCY_TARGET, "{latency_max:?}");
        let used_capacity = completed as f64 / (items_per_ms * 10_000.0);
        prop_assert!(used_capacity > 0.85, "{used_capacity}");
    }

    #[test]
    fn full_throughput_returns_within_seconds_after_the_store_was_slow(
        items_per_ms in 20.0..100.0_f64,
        slowdown in 4.0..50.0_f64,
    ) {
        let mut simulation = ThroughputSimulation::new(items_per_ms, Duration::from_millis(2));
        simulation.offer(2_000, items_per_ms * 0.8);
        simulation.store.items_per_ms = items_per_ms / slowdown;
        simulation.offer(5_000, items_per_ms * 0.8);
        simulation.store.items_per_ms = items_per_ms;
        simulation.offer(5_000, items_per_ms * 0.8);
        let (completed, latency_max) = simulation.offer(2_000, items_per_ms * 0.8);
        prop_assert!(completed as f64 > items_per_ms * 0.8 * 2_000.0 * 0.9, "{completed}");
        prop_assert!(latency_max <= LATENCY_TARGET, "{latency_max:?}");
    }

    #[test]
    fn the_limit_stays_within_its_bounds_and_the_count_in_flight_is_exact(
        calls in prop::collection::vec((1..1_024_usize, 0..2_000_u64, any::<bool>()), 1..300),
    ) {
        let mut now = Instant::now();
        let mut limit = ConcurrencyLimit::new(LATENCY_TARGET, now);
        let mut in_flight = Vec::new();
        for (items, ms, is_overloaded) in calls {
            limit.start(items);
            in_flight.push((items, now));
            now += Duration::from_millis(ms);
            if ms % 3 == 0 && let Some((items, started_at)) = in_flight.pop() {
                limit.complete(items, started_at, is_overloaded, now);
            }
            prop_assert!(limit.stream_window(0) > 0);
            prop_assert!((STORE_ITEMS_MIN..=STORE_ITEMS_MAX).contains(&limit.limit()));
            let items_in_flight = in_flight.iter().map(|(items, _)| items).sum::<usize>();
            prop_assert_eq!(limit.in_flight(), items_in_flight);
        }
    }
}

#[test]
fn an_unused_limit_does_not_grow() {
    let mut simulation = ThroughputSimulation::new(100.0, Duration::from_millis(1));
    simulation.offer(20_000, 1.0);
    assert_eq!(simulation.limit.limit(), STORE_ITEMS_INITIAL);
}

#[test]
fn a_refusal_by_the_store_halves_the_limit() {
    let start = Instant::now();
    let mut limit = ConcurrencyLimit::new(LATENCY_TARGET, start);
    limit.start(10);
    limit.complete(10, start, true, start + LIMIT_ADJUST_INTERVAL);
    assert_eq!(limit.limit(), STORE_ITEMS_INITIAL / 2);
}

#[test]
fn streams_that_keep_to_their_windows_get_equal_shares() {
    let mut limit = ConcurrencyLimit::new(Duration::from_millis(100), Instant::now());
    limit.streams = 4;
    assert_eq!(limit.stream_window(0), limit.limit() / 2, "idle streams leave room");
    let mut unanswered = [0; 4];
    for stream in (0..4).cycle().take(1_000) {
        if unanswered[stream] < limit.stream_window(unanswered[stream]) {
            limit.start(64);
            unanswered[stream] += 64;
        }
    }
    assert_eq!(unanswered, [STORE_ITEMS_INITIAL / 4; 4]);
}

#[test]
fn the_distance_of_a_cell_is_not_overload_but_a_queue_there_is() {
    let ms = Duration::from_millis;
    let mut now = Instant::now();
    let mut limit = ConcurrencyLimit::new(ms(100), now);
    let mut run = |latency, calls| {
        for _ in 0..calls {
            let items = limit.limit();
            let started_at = now;
            limit.start(items);
            now += latency;
            limit.record_round_trip(started_at, now);
            limit.complete(items, started_at, false, now);
        }
        limit.limit()
    };
    assert_eq!(run(ms(160), 200), STORE_ITEMS_MAX);
    assert_eq!(run(ms(360), 10), STORE_ITEMS_MIN);
    assert_eq!(run(ms(900), 200), STORE_ITEMS_MIN, "no cell is that far away");
    assert_eq!(run(ms(300), 200), STORE_ITEMS_MAX, "the route has become longer");
}

#[test]
fn the_window_of_a_full_stream_shrinks_with_the_limit() {
    let start = Instant::now();
    let mut limit = ConcurrencyLimit::new(LATENCY_TARGET, start);
    limit.start(STORE_ITEMS_INITIAL);
    limit.complete(10, start, false, start + 3 * LATENCY_TARGET);
    assert_eq!(limit.stream_window(limit.in_flight()), STORE_ITEMS_INITIAL / 2);
}
