//! Tests the limit against a simulated store with a fixed throughput.

use std::collections::VecDeque;

use proptest::prelude::*;

use super::*;

const LATENCY_TARGET: Duration = Duration::from_millis(100);
const CALL_ITEMS: usize = 64;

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
    offered_at_ms: f64,
    started_at_ms: f64,
    completes_at_ms: f64,
}

struct ThroughputSimulation {
    start: Instant,
    now_ms: f64,
    limit: ConcurrencyLimit,
    store: SimulatedStore,
    /// When each waiting call was offered.
    waiting: VecDeque<f64>,
}

impl ThroughputSimulation {
    fn new(items_per_ms: f64, latency_min: Duration) -> Self {
        let start = Instant::now();
        let calls = VecDeque::new();
        let store = SimulatedStore { items_per_ms, latency_min, idle_at_ms: 0.0, calls };
        let limit = ConcurrencyLimit::new(LATENCY_TARGET, start);
        Self { start, now_ms: 0.0, limit, store, waiting: VecDeque::new() }
    }

    fn instant_at(&self, ms: f64) -> Instant {
        self.start + Duration::from_secs_f64(ms / 1_000.0)
    }

    /// Offers `items_per_ms` items in each of `ms` milliseconds. Returns how many items completed,
    /// and the longest time from the offer of a call to its completion.
    fn offer(&mut self, ms: usize, items_per_ms: f64) -> (usize, Duration) {
        let (mut completed_items, mut latency_max) = (0, Duration::ZERO);
        let mut items_to_offer = 0.0;
        for _ in 0..ms {
            self.now_ms += 1.0;
            while self.store.calls.front().is_some_and(|call| call.completes_at_ms <= self.now_ms) {
                let Some(call) = self.store.calls.pop_front() else { break };
                let completed_at = self.instant_at(call.completes_at_ms);
                let started_at = self.instant_at(call.started_at_ms);
                self.limit.complete(CALL_ITEMS, started_at, false, completed_at);
                completed_items += CALL_ITEMS;
                latency_max = latency_max.max(completed_at - self.instant_at(call.offered_at_ms));
                while !self.waiting.is_empty() && self.limit.start_waiting(CALL_ITEMS) {
                    let offered_at_ms = self.waiting.pop_front().unwrap();
                    self.start_call(offered_at_ms);
                }
            }
            items_to_offer += items_per_ms;
            while items_to_offer >= CALL_ITEMS as f64 {
                items_to_offer -= CALL_ITEMS as f64;
                match self.limit.admit(CALL_ITEMS) {
                    CallAdmission::Start => self.start_call(self.now_ms),
                    CallAdmission::Wait => self.waiting.push_back(self.now_ms),
                    CallAdmission::Refuse => {}
                }
            }
        }
        (completed_items, latency_max)
    }

    fn start_call(&mut self, offered_at_ms: f64) {
        let begins_at_ms = self.store.idle_at_ms.max(self.now_ms);
        self.store.idle_at_ms = begins_at_ms + CALL_ITEMS as f64 / self.store.items_per_ms;
        let earliest_ms = self.now_ms + self.store.latency_min.as_secs_f64() * 1_000.0;
        self.store.calls.push_back(SimulatedCall {
            offered_at_ms,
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
        // An item waits for at most four times the target. After that, it spends some more time at
        // the store.
        prop_assert!(latency_max < 8 * LATENCY_TARGET, "{latency_max:?}");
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
        let (mut in_flight, mut waiting) = (Vec::new(), VecDeque::new());
        for (items, ms, is_overloaded) in calls {
            let was_idle = limit.in_flight() == 0;
            let admission = limit.admit(items);
            prop_assert!(admission == CallAdmission::Start || !was_idle, "one call always starts");
            match admission {
                CallAdmission::Start => in_flight.push((items, now)),
                CallAdmission::Wait => waiting.push_back(items),
                CallAdmission::Refuse => {}
            }
            now += Duration::from_millis(ms);
            if ms % 3 == 0 && let Some((items, started_at)) = in_flight.pop() {
                limit.complete(items, started_at, is_overloaded, now);
                while waiting.front().is_some_and(|items| limit.start_waiting(*items)) {
                    in_flight.push((waiting.pop_front().unwrap(), now));
                }
                prop_assert!(
                    !in_flight.is_empty() || waiting.is_empty(),
                    "a call waits although none is in flight"
                );
            }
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
    assert_eq!(limit.admit(10), CallAdmission::Start);
    limit.complete(10, start, true, start + LIMIT_ADJUST_INTERVAL);
    assert_eq!(limit.limit(), STORE_ITEMS_INITIAL / 2);
}

#[test]
fn streams_that_keep_to_their_windows_get_equal_shares_and_are_not_refused() {
    let mut limit = ConcurrencyLimit::new(Duration::from_millis(100), Instant::now());
    assert!(limit.stream_window(0, 1_000) > limit.limit(), "idle streams leave room");
    let mut unanswered = [0; 4];
    for stream in (0..4).cycle().take(1_000) {
        if unanswered[stream] < limit.stream_window(unanswered[stream], 4) {
            assert_ne!(limit.admit(256), CallAdmission::Refuse);
            unanswered[stream] += 256;
        }
    }
    assert_eq!(unanswered, [768; 4]);
}

#[test]
fn the_distance_of_a_cell_is_not_overload_but_a_queue_there_is() {
    let (ms, mut now) = (Duration::from_millis, Instant::now());
    let mut limit = ConcurrencyLimit::new(ms(100), now);
    let mut run = |latency, calls| {
        for _ in 0..calls {
            let (items, started_at) = (limit.limit(), now);
            assert_eq!(limit.admit(items), CallAdmission::Start);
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
fn sends_within_an_earlier_window_are_not_refused_when_the_limit_shrinks() {
    let start = Instant::now();
    let mut limit = ConcurrencyLimit::new(LATENCY_TARGET, start);
    let window = limit.stream_window(0, 1);
    assert_eq!(limit.admit(10), CallAdmission::Start);
    limit.complete(10, start, false, start + 3 * LATENCY_TARGET);
    assert_eq!(limit.limit(), STORE_ITEMS_INITIAL / 2);
    assert!((0..window).all(|_| limit.admit(1) != CallAdmission::Refuse));
}
