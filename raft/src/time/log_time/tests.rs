//! Log time under clocks that leap, step back or drift.

use std::time::Duration;

use switchboard_engine::{ManualClock, internal::CorrectDate};

use super::*;
use crate::limits::{CLOCK_DISPUTE_WAIT_MAX, CLOCK_READING_AGE_MAX};

const HOUR_MS: u64 = 3_600_000;

fn log_time_of_one_node(clock_ms: u64) -> (Arc<ManualClock>, LogTime) {
    let clock = Arc::new(ManualClock::at_unix_ms(clock_ms));
    let clocks = Arc::new(ClusterClocks::without_peers(clock.clone()));
    (clock, LogTime::new(clocks, 0))
}

#[test]
fn a_stamp_from_before_the_restart_is_a_lower_bound_only() {
    let down_ms = 8 * HOUR_MS;
    let (_, log_time) = log_time_of_one_node(1_000_000 + down_ms);
    log_time.raise_floor(1_000_000);
    assert_eq!((log_time.stamp(), log_time.alarm_count()), (1_000_000 + down_ms, 0));
}

/// A replica that catches up receives stamps of any age.
#[test]
fn a_stamp_of_yesterday_is_a_lower_bound_only() {
    let now_ms = 1_000_000 + 24 * HOUR_MS;
    let (clock, log_time) = log_time_of_one_node(now_ms);
    for entry in 0..100 {
        log_time.observe(1_000_000 + entry * 60_000);
        clock.advance(Duration::from_millis(1));
    }
    assert_eq!((log_time.stamp(), log_time.alarm_count()), (now_ms + 100, 0));
}

#[test]
fn clock_jitter_raises_no_alarm_after_a_replica_has_caught_up() {
    let now_ms = 1_000_000;
    let (clock, log_time) = log_time_of_one_node(now_ms);
    for stamp_ms in now_ms - 2_000..now_ms {
        log_time.observe(stamp_ms);
    }
    clock.set_unix_ms(now_ms + 3);
    assert_eq!((log_time.stamp(), log_time.alarm_count()), (now_ms + 3, 0));
}

#[test]
fn stamps_that_keep_pace_are_trusted_over_the_clock() {
    let (clock, log_time) = log_time_of_one_node(HOUR_MS + 1_000_000);
    for entry in 0..=60 {
        log_time.observe(1_000_000 + entry * 100);
        clock.advance(Duration::from_millis(100));
    }
    let stamp_ms = log_time.stamp();
    assert!((1_006_100..=1_006_300).contains(&stamp_ms), "{stamp_ms}");
    assert_eq!(log_time.alarm_count(), 1);
}

/// A suspended machine's monotonic clock stands still too.
#[test]
fn stamps_that_are_ahead_of_the_pace_discard_the_confirmed_time() {
    const NIGHT_MS: u64 = 8 * HOUR_MS;
    let (clock, log_time) = log_time_of_one_node(1_000_000);
    assert_eq!(log_time.stamp(), 1_000_000);
    clock.set_unix_ms(1_000_000 + NIGHT_MS);
    for entry in 1..=100 {
        log_time.observe(1_000_000 + entry * 100_000);
    }
    assert_eq!((log_time.stamp(), log_time.alarm_count()), (1_000_000 + NIGHT_MS, 0));
}

/// No clock inside a virtual machine counts the time for which it was paused.
#[test]
fn after_a_paused_night_stamps_have_the_time_of_the_clock_once_it_is_steady() {
    let (clock, log_time) = log_time_of_one_node(1_000_000);
    assert_eq!(log_time.stamp(), 1_000_000);
    clock.set_unix_ms(1_000_000 + 8 * HOUR_MS);
    assert_eq!(log_time.stamp(), 1_000_000, "the clock may be corrected");
    clock.advance(CLOCK_STEADY_MIN);
    assert_eq!(log_time.now_ms(), 1_020_000 + 8 * HOUR_MS);
    assert_eq!((log_time.stamp(), log_time.is_alarm_active()), (1_020_000 + 8 * HOUR_MS, false));
}

#[test]
fn the_first_stamp_long_after_a_pause_has_the_time_of_the_clock() {
    let clock = Arc::new(ManualClock::at_unix_ms(1_000_000));
    let clocks = Arc::new(ClusterClocks::without_peers(clock.clone()));
    let log_time = LogTime::new(clocks.clone(), 0);
    log_time.stamp();
    clock.set_unix_ms(1_000_000 + 8 * HOUR_MS);
    // The clock exchange does this every second.
    clocks.check_own_clock();
    clock.advance(CLOCK_STEADY_MIN);
    assert_eq!((log_time.stamp(), log_time.alarm_count()), (1_020_000 + 8 * HOUR_MS, 0));
}

#[test]
fn a_clock_that_leaps_by_years_is_never_followed_at_once() {
    let (clock, log_time) = log_time_of_one_node(1_000_000);
    log_time.stamp();
    clock.set_unix_ms(1_000_000 + 10 * 365 * 24 * HOUR_MS);
    log_time.stamp();
    clock.advance(2 * CLOCK_STEADY_MIN);
    assert_eq!((log_time.stamp(), log_time.is_alarm_active()), (1_040_000, true));
}

/// The clock is set back by an hour after an entry, and has been steady since.
fn log_time_after_step_back() -> LogTime {
    let (clock, log_time) = log_time_of_one_node(2 * HOUR_MS);
    log_time.observe(log_time.stamp());
    clock.set_unix_ms(HOUR_MS);
    assert_eq!((log_time.find_due_command(true), log_time.is_alarm_active()), (None, true));
    clock.advance(CLOCK_STEADY_MIN);
    log_time
}

#[test]
fn log_time_keeps_its_pace_and_the_date_follows_a_clock_that_stays_behind() {
    let log_time = log_time_after_step_back();
    assert_eq!(log_time.stamp(), 2 * HOUR_MS + 20_000);
    let correction = Command::CorrectDate(CorrectDate { offset_ms: HOUR_MS as i64 });
    assert_eq!(log_time.find_due_command(true), Some(correction));
    assert_eq!(log_time.find_due_command(false), None);
}

#[test]
fn a_step_is_open_until_the_group_has_followed_it() {
    let (clock, log_time) = log_time_of_one_node(HOUR_MS);
    log_time.observe(log_time.stamp());
    assert!(!log_time.has_open_step());
    clock.set_unix_ms(1_000 * HOUR_MS);
    assert!(log_time.has_open_step());
    clock.advance(CLOCK_STEADY_MIN);
    assert!(log_time.has_open_step());
    // A correction counts once it is applied.
    assert!(log_time.find_due_command(true).is_some());
    assert!(log_time.has_open_step());
    clock.set_unix_ms(HOUR_MS + 20_000);
    assert!(!log_time.has_open_step());
}

#[test]
fn a_former_leader_keeps_no_leap_whose_entry_was_lost() {
    let (clock, log_time) = log_time_of_one_node(HOUR_MS);
    log_time.observe(log_time.stamp());
    clock.set_unix_ms(3 * HOUR_MS);
    log_time.stamp();
    clock.advance(CLOCK_STEADY_MIN);
    assert_eq!(log_time.find_due_command(true), Some(Command::Tick));
    assert_eq!(log_time.stamp(), 3 * HOUR_MS + 20_000);
    clock.set_unix_ms(HOUR_MS + 20_000);
    assert_eq!(log_time.stamp(), HOUR_MS + 20_000);
}

/// Node 1 of five, with a group on nodes 1, 4 and 5 whose last entry is an hour old.
struct FiveClocks {
    own: Arc<ManualClock>,
    own_error_ms: u64,
    clocks: Arc<ClusterClocks>,
    log_time: LogTime,
}

const START_MS: u64 = 2 * HOUR_MS;
const WRONG_MS: u64 = 9 * HOUR_MS;
const ALL_RIGHT: [(NodeId, u64); 4] = [(2, 0), (3, 0), (4, 0), (5, 0)];
const TWO_WRONG: [(NodeId, u64); 2] = [(4, WRONG_MS), (5, WRONG_MS)];

impl FiveClocks {
    fn start(own_error_ms: u64) -> Self {
        let own = Arc::new(ManualClock::at_unix_ms(START_MS + own_error_ms));
        let clocks = Arc::new(ClusterClocks::new(own.clone()));
        clocks.set_peers(Some(&[2, 3, 4, 5].into()));
        let log_time = LogTime::new(clocks.clone(), HOUR_MS);
        log_time.set_members(&[1, 4, 5]);
        Self { own, own_error_ms, clocks, log_time }
    }

    fn true_ms(&self) -> u64 {
        self.log_time.clock_ms() - self.own_error_ms
    }

    /// Lets time pass, in which these peers answer, each with the error of its clock.
    fn run(&self, time: Duration, peers: &[(NodeId, u64)]) {
        for _ in 0..time.as_secs() {
            self.own.advance(Duration::from_secs(1));
            let read_at = self.log_time.monotonic();
            for (peer, error_ms) in peers {
                let unix_ms = self.true_ms() + error_ms;
                self.clocks.observe(*peer, ClockReading { unix_ms, read_at });
            }
            self.clocks.check_own_clock();
            self.log_time.find_due_command(true);
        }
    }
}

#[test]
fn a_running_group_keeps_its_pace_until_a_majority_of_all_nodes_has_made_the_step() {
    for has_entry in [false, true] {
        let node = FiveClocks::start(0);
        node.run(Duration::from_secs(2), &ALL_RIGHT);
        if has_entry {
            node.log_time.observe(node.log_time.stamp());
        }
        for _ in 0..10 {
            node.run(CLOCK_READING_AGE_MAX, &TWO_WRONG);
            assert!(node.log_time.can_stamp());
            assert_eq!(node.log_time.now_ms(), node.true_ms());
        }
        assert!(node.log_time.is_alarm_active());
        node.run(Duration::from_secs(1), &[(3, WRONG_MS), (4, WRONG_MS), (5, WRONG_MS)]);
        assert_eq!(node.log_time.now_ms(), node.true_ms() + WRONG_MS);
    }
}

#[test]
fn after_a_start_a_median_that_is_ahead_of_a_known_clock_waits_for_the_missing_ones() {
    // The two wrong clocks are a majority of the group, and know each other first.
    let node = FiveClocks::start(WRONG_MS);
    node.run(Duration::from_secs(1), &[(4, WRONG_MS)]);
    node.run(CLOCK_DISPUTE_WAIT_MAX, &[(4, WRONG_MS), (5, 0)]);
    assert_eq!((node.log_time.can_stamp(), node.log_time.now_ms()), (false, HOUR_MS));
    node.run(Duration::from_secs(1), &[(2, 0), (3, 0), (4, WRONG_MS), (5, 0)]);
    assert_eq!((node.log_time.can_stamp(), node.log_time.stamp()), (true, node.true_ms()));
}

#[test]
fn the_wait_for_missing_clocks_is_bounded_and_only_for_a_median_that_is_ahead() {
    let node = FiveClocks::start(0);
    node.run(CLOCK_DISPUTE_WAIT_MAX, &TWO_WRONG);
    assert!(!node.log_time.can_stamp());
    node.run(Duration::from_secs(1), &TWO_WRONG);
    assert!(node.log_time.can_stamp() && node.log_time.is_alarm_active());
    assert_eq!(node.log_time.stamp(), node.true_ms() + WRONG_MS);

    let node = FiveClocks::start(0);
    node.run(Duration::from_secs(1), &[(4, 0), (5, WRONG_MS)]);
    assert_eq!((node.log_time.can_stamp(), node.log_time.stamp()), (true, node.true_ms()));
}
