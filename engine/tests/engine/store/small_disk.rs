//! A store on a small disk, compared with a map. Other programs take space and descriptors, the
//! clock steps, and the machine loses power. `SWITCHBOARD_DISK_RUNS=1000` sets the number of runs.
//!
//! A refused write changes nothing, no accident closes the store, and lifetimes count in passed
//! time. In the end, deleted values are in no file, and the store needs no more space than an empty
//! one.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use switchboard_engine::{
    Clock, Expiry, ManualClock, Options, Store, StoreError, ValueError,
    internal::{
        fs::sim::{Random, SimFiles},
        limits::COMPACTION_INTERVAL,
    },
};

use super::{
    START_MS,
    clocks::MachineClock,
    disk_use::{SEGMENT_BYTES, is_on_disk, stay_idle, stepped_options},
    is_disk_full,
};

/// As with the default settings, the reserve has room to rewrite the largest body file.
const RESERVE: u64 = 30 * SEGMENT_BYTES;
const CAPACITY: u64 = RESERVE + 10 * SEGMENT_BYTES;
const KEYS: u64 = 200;
const STEPS: u64 = 600;
/// The clock steps by multiples of this. A step ahead of a week or less would count as passed time.
const CLOCK_STEP_MS: u64 = 100 * 24 * 3_600_000;

/// How much of the time the log has. A start takes the time since the last entry from the clock, so
/// a step just before or just after a start changes lifetimes, as the manual says.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LoggedTime {
    Current,
    BeforeStart,
    BeforeStep,
}

struct SmallDiskRun {
    files: SimFiles,
    clock: Arc<ManualClock>,
    options: Options,
    random: Random,
    /// The bytes and the expiry of each key.
    expected: BTreeMap<String, (String, Duration)>,
    is_out_of_descriptors: bool,
    logged_time: LoggedTime,
    full_refusals: u64,
}

impl SmallDiskRun {
    fn new(seed: u64) -> Self {
        let files = SimFiles::new(seed);
        let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
        files.set_capacity(Some(CAPACITY));
        let mut options = stepped_options(&files, &clock);
        options.clock = Arc::new(MachineClock(clock.clone()));
        options.log.reserve_bytes = RESERVE;
        let random = Random::new(seed);
        let expected = BTreeMap::new();
        Self {
            files,
            clock,
            options,
            random,
            expected,
            is_out_of_descriptors: false,
            logged_time: LoggedTime::BeforeStart,
            full_refusals: 0,
        }
    }

    fn open(&self) -> Store {
        Store::open("/store", self.options.clone()).unwrap()
    }

    fn set_out_of_descriptors(&mut self, is_out: bool) {
        self.is_out_of_descriptors = is_out;
        self.files.set_out_of_descriptors(is_out);
    }

    fn is_accepted<T>(&mut self, result: Result<T, ValueError>) -> bool {
        match result {
            Ok(_) => return true,
            Err(ValueError::Store(error)) if is_disk_full(&error) => self.full_refusals += 1,
            Err(ValueError::Store(StoreError::Refused { .. })) if self.is_out_of_descriptors => {}
            Err(error) => panic!("{error}"),
        }
        false
    }

    fn act(&mut self, store: &Store, step: u64) {
        let key = self.random.below(KEYS).to_string();
        match self.random.below(105) {
            0..60 => {
                let value = format!("<{step:04}>").repeat(1 + self.random.below(2_000) as usize);
                let ttl_ms = [20_000, 1_000_000_000][self.random.below(2) as usize];
                let expiries =
                    [Expiry::AfterMs(ttl_ms), Expiry::AtMs(self.clock.unix_ms() + ttl_ms)];
                let expiry = expiries[self.random.below(2) as usize];
                if self.is_accepted(store.put(&key, &value, expiry)) {
                    let end = self.clock.monotonic() + Duration::from_millis(ttl_ms);
                    self.expected.insert(key, (value, end));
                    self.logged_time = LoggedTime::Current;
                }
            }
            60..80 => {
                if self.is_accepted(store.delete(&key)) {
                    self.expected.remove(&key);
                }
            }
            80..92 => {
                self.clock.advance(Duration::from_secs(1));
                store.step_upkeep();
            }
            92..96 => {
                let is_out = self.random.one_in(4);
                self.set_out_of_descriptors(is_out);
            }
            96..99 if self.logged_time != LoggedTime::BeforeStart => {
                let true_ms = START_MS + self.clock.monotonic().as_millis() as u64;
                self.clock.set_unix_ms(
                    true_ms + self.random.below(9) * CLOCK_STEP_MS - 4 * CLOCK_STEP_MS,
                );
                self.logged_time = LoggedTime::BeforeStep;
            }
            96..101 => {
                if !self.is_out_of_descriptors {
                    self.compare(store);
                }
            }
            _ => {
                let taken = self.random.below(2) * self.random.below(RESERVE);
                self.files.set_capacity(Some(CAPACITY - taken));
            }
        }
    }

    fn compare(&mut self, store: &Store) {
        self.expected.retain(|_, (_, until)| *until > self.clock.monotonic());
        let found = store.values().scan("", None, usize::MAX).unwrap();
        let found = found.iter().map(|value| (value.info().key(), &value[..]));
        let expected = self.expected.iter().map(|(key, it)| (key.as_bytes(), it.0.as_bytes()));
        assert!(found.eq(expected), "the store differs from the map");
    }

    /// Lets enough rounds pass for a compaction that has failed several times.
    fn recover(&mut self, store: &Store) {
        self.set_out_of_descriptors(false);
        self.files.set_capacity(Some(CAPACITY));
        (0..20).for_each(|_| stay_idle(store));
    }

    fn run(&mut self) {
        let mut store = self.open();
        for step in 0..STEPS {
            self.act(&store, step);
            if self.random.one_in(200) && self.logged_time != LoggedTime::BeforeStep {
                drop(store);
                self.files.power_cut();
                self.files.set_capacity(Some(CAPACITY));
                self.is_out_of_descriptors = false;
                self.logged_time = LoggedTime::BeforeStart;
                store = self.open();
                self.compare(&store);
            }
        }
        self.recover(&store);
        let keys: Vec<_> = self.expected.keys().step_by(2).cloned().collect();
        let deleted: Vec<_> = keys.iter().filter_map(|key| self.expected.remove(key)).collect();
        assert!(keys.iter().all(|key| store.delete(key).is_ok()));
        self.clock.advance(COMPACTION_INTERVAL);
        self.recover(&store);
        self.compare(&store);
        for (value, _) in deleted {
            assert!(!is_on_disk(&self.files, &value[..6]), "a deleted value is in a file");
        }
        assert!(self.expected.keys().all(|key| store.delete(key).unwrap()));
        self.recover(&store);
        assert!(self.files.used() < 2 * SEGMENT_BYTES + 9_000, "{:?}", self.files.paths());
        store.put("key", "value", None).unwrap();
    }
}

fn run_seeds() {
    let runs = std::env::var("SWITCHBOARD_DISK_RUNS").map_or(6, |runs| runs.parse().unwrap());
    let count_refusals = |seed| {
        println!("seed {seed}");
        let mut run = SmallDiskRun::new(seed);
        run.run();
        run.full_refusals
    };
    assert!((0..runs).map(count_refusals).sum::<u64>() > runs, "the disk was rarely full");
}

#[test]
fn a_store_with_a_small_disk_and_a_wrong_clock_keeps_its_values_and_gets_its_space_back() {
    run_seeds();
}

#[test]
fn a_write_is_refused_if_descriptors_run_out_right_after_a_full_disk() {
    SmallDiskRun::new(14).run();
}

#[cfg(feature = "planted-bugs")]
#[test]
#[should_panic = "a deleted value is in a file"]
fn planted_bugs_dead_bodies_that_stay_are_found() {
    let _guard = switchboard_engine::internal::planted::DEAD_BODIES_STAY.plant();
    run_seeds();
}

#[cfg(feature = "planted-bugs")]
#[test]
#[should_panic = "log is closed"]
fn planted_bugs_a_fatal_lack_of_descriptors_is_found() {
    let _guard = switchboard_engine::internal::planted::NO_DESCRIPTOR_IS_FATAL.plant();
    run_seeds();
}

#[cfg(feature = "planted-bugs")]
#[test]
#[should_panic = "the store differs from the map"]
fn planted_bugs_an_uncorrected_date_is_found() {
    let _guard = switchboard_engine::internal::planted::UNCORRECTED_DATE.plant();
    run_seeds();
}
