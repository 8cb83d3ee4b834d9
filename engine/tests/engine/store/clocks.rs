//! Lifetimes in an embedded store whose clock is wrong for a while.

use std::{sync::Arc, time::Duration};

use switchboard_engine::{
    Clock, DeviceId, Expiry, ManualClock, Options, Store, SystemClock,
    internal::{
        StoreCommands as _,
        fs::sim::{Random, SimFiles},
    },
};

use super::{START_MS, message, options};

const DAY_MS: u64 = 24 * 3_600_000;
const MINUTE: Duration = Duration::from_secs(60);

/// A clock that the store trusts as much as the system's.
#[derive(Debug)]
pub(super) struct MachineClock(pub(super) Arc<ManualClock>);

impl Clock for MachineClock {
    fn unix_ms(&self) -> u64 {
        self.0.unix_ms()
    }

    fn monotonic(&self) -> Duration {
        self.0.monotonic()
    }

    fn may_be_set_wrong(&self) -> bool {
        SystemClock.may_be_set_wrong()
    }
}

fn open(files: &SimFiles, clock: &Arc<ManualClock>) -> Store {
    let machine = Arc::new(MachineClock(clock.clone()));
    Store::open("/store", Options { clock: machine, ..options(files, clock) }).unwrap()
}

fn start() -> (SimFiles, Arc<ManualClock>, Store) {
    let files = SimFiles::new(1);
    let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    let store = open(&files, &clock);
    (files, clock, store)
}

fn has(store: &Store, key: impl AsRef<[u8]>) -> bool {
    store.get(key).unwrap().is_some()
}

fn assert_new_lifetimes_are_right(store: &Store, clock: &ManualClock) {
    let end_ms = clock.unix_ms() + 60_000;
    let bob = DeviceId::new("bob", 1);
    store.put("absolute", "v", Expiry::AtMs(end_ms)).unwrap();
    store.put("relative", "v", MINUTE).unwrap();
    let replies = store.enqueue(&[message(1, &bob, b"hello")]).unwrap();
    assert_eq!(replies[0].enqueued_at_ms, clock.unix_ms());
    assert_eq!(store.fetch(&bob, 0, 1).unwrap().messages[0].enqueued_at_ms, clock.unix_ms());
    assert_eq!(store.claim(&bob, 1, 1).unwrap().connected_at_ms, clock.unix_ms());
    clock.advance(Duration::from_millis(59_999));
    for key in ["absolute", "relative"] {
        assert_eq!(store.get(key).unwrap().unwrap().info().expires_at_ms(), Some(end_ms));
    }
    clock.advance(Duration::from_millis(1));
    assert!(!has(store, "absolute") && !has(store, "relative"));
}

#[test]
fn a_clock_that_was_a_year_ahead_for_one_write_harms_no_lifetime() {
    let (files, clock, store) = start();
    store.put("older", "v", 60 * MINUTE).unwrap();
    clock.set_unix_ms(START_MS + 365 * DAY_MS);
    store.put("any", "v", None).unwrap();
    clock.set_unix_ms(START_MS);
    drop(store);
    let store = open(&files, &clock);
    assert_new_lifetimes_are_right(&store, &clock);
    assert!(has(&store, "older"));
}

#[test]
fn a_test_clock_that_is_stepped_past_an_expiry_ends_values_and_messages() {
    // A step back before it changes nothing.
    for back_ms in [0, DAY_MS] {
        let files = SimFiles::new(1);
        let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
        let store = super::open(&files, &clock);
        let bob = DeviceId::new("bob", 1);
        store.put("k", "v", Duration::from_millis(30 * DAY_MS)).unwrap();
        store.enqueue(&[message(1, &bob, b"hello")]).unwrap();
        clock.set_unix_ms(START_MS - back_ms);
        assert!(has(&store, "k"));
        for (days, is_kept) in [(29, true), (31, false)] {
            clock.set_unix_ms(START_MS + days * DAY_MS);
            assert_eq!(store.fetch(&bob, 0, 1).unwrap().messages.len(), usize::from(is_kept));
            assert_eq!(has(&store, "k"), is_kept);
        }
        assert_new_lifetimes_are_right(&store, &clock);
    }
}

/// A release leaves the same state: a log time in the future, and no correction.
#[test]
fn lifetimes_are_right_after_a_start_with_a_clock_that_was_ahead() {
    let (files, clock, store) = start();
    drop(store);
    clock.set_unix_ms(START_MS + 365 * DAY_MS);
    open(&files, &clock).put("any", "v", None).unwrap();
    clock.set_unix_ms(START_MS);
    assert_new_lifetimes_are_right(&open(&files, &clock), &clock);
}

#[test]
fn a_start_in_1970_expires_nothing_when_the_clock_is_right_again() {
    let (files, clock, store) = start();
    store.put("older", "v", 60 * MINUTE).unwrap();
    drop(store);
    clock.set_unix_ms(1_000);
    open(&files, &clock).put("any", "v", None).unwrap();
    clock.set_unix_ms(START_MS + 60_000);
    let store = open(&files, &clock);
    assert!(has(&store, "older"));
    assert_new_lifetimes_are_right(&store, &clock);
}

#[test]
fn a_value_that_was_seen_expired_stays_gone_after_a_restart_with_an_earlier_clock() {
    let (files, clock, store) = start();
    store.put("k", "v", MINUTE).unwrap();
    clock.advance(MINUTE);
    assert!(!has(&store, "k"));
    drop(store);
    clock.set_unix_ms(START_MS);
    assert!(!has(&open(&files, &clock), "k"));
}

#[test]
fn each_step_of_the_clock_is_an_alarm() {
    let (_files, clock, store) = start();
    for (alarms, days) in [(0, 0), (1, 1), (2, 100), (3, 0)] {
        clock.set_unix_ms(START_MS + days * DAY_MS);
        store.put("any", "v", None).unwrap();
        assert_eq!(store.clock_alarms(), alarms);
    }
}

#[test]
fn a_lifetime_lasts_through_a_step_back_and_its_end() {
    for behind_ms in [2_000, 3_600_000, 400 * DAY_MS] {
        let (_files, clock, store) = start();
        store.put("older", "v", 3 * MINUTE).unwrap();
        clock.set_unix_ms(START_MS - behind_ms);
        assert_new_lifetimes_are_right(&store, &clock);
        clock.set_unix_ms(START_MS + 60_000);
        let end_ms = store.get("older").unwrap().unwrap().info().expires_at_ms();
        assert_eq!(end_ms, Some(START_MS + 180_000));
    }
}

/// The model knows only the monotonic time at which each value ends.
#[test]
fn lifetimes_follow_the_passed_time_under_random_steps_of_the_clock() {
    for seed in 1..=10 {
        let (files, clock, mut store) = start();
        let mut random = Random::new(seed);
        let mut ends = [Duration::ZERO; 8];
        for step in 0..100 {
            clock.advance(Duration::from_millis(1 + random.below(20_000)));
            let key = random.below(8) as usize;
            let ttl_ms = 1 + random.below(200_000);
            if random.one_in(4) {
                let true_ms = START_MS + clock.monotonic().as_millis() as u64;
                clock.set_unix_ms(true_ms - 400 * DAY_MS + random.below(9) * 100 * DAY_MS);
            }
            let expiries = [Expiry::AfterMs(ttl_ms), Expiry::AtMs(clock.unix_ms() + ttl_ms)];
            store.put([key as u8], "v", expiries[random.below(2) as usize]).unwrap();
            ends[key] = clock.monotonic() + Duration::from_millis(ttl_ms);
            if random.one_in(20) {
                store.checkpoint().unwrap();
                drop(store);
                store = open(&files, &clock);
            }
            for (key, end) in (0..).zip(ends) {
                assert_eq!(has(&store, [key]), clock.monotonic() < end, "seed {seed}, step {step}");
            }
        }
    }
}
