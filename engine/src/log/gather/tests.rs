//! Runs the rule on a model of a log and its callers, in microseconds.

use std::{cmp::Reverse, collections::BinaryHeap};

use super::*;
use crate::fs::sim::Random;

const COMMIT_US: u64 = 2_500;

struct LogModel {
    /// `None` for a log that never waits.
    rule: Option<GatherRule>,
    now_us: u64,
    /// The times at which commands arrive, also past ones that are not committed yet.
    arrivals: BinaryHeap<Reverse<u64>>,
    waiting: Vec<u64>,
    planned: Option<GatherWait>,
    latencies_us: Vec<u64>,
    waits: usize,
}

impl LogModel {
    fn new(rule: Option<GatherRule>, arrivals: impl IntoIterator<Item = u64>) -> Self {
        Self {
            rule,
            now_us: 0,
            arrivals: arrivals.into_iter().map(Reverse).collect(),
            waiting: Vec::new(),
            planned: None,
            latencies_us: Vec::new(),
            waits: 0,
        }
    }

    fn gathering(arrivals: impl IntoIterator<Item = u64>) -> Self {
        Self::new(Some(GatherRule::default()), arrivals)
    }

    fn next_arrival_us(&self) -> u64 {
        self.arrivals.peek().map_or(u64::MAX, |arrival| arrival.0)
    }

    fn advance_to(&mut self, time_us: u64) {
        self.now_us = time_us;
        while self.next_arrival_us() <= time_us {
            self.waiting.extend(self.arrivals.pop().map(|arrival| arrival.0));
        }
    }

    /// `comes_back` gets the place of a command in its commit. It returns how long after the reply
    /// that caller sends its next command, if it sends one.
    fn run(&mut self, commits: usize, mut comes_back: impl FnMut(u64) -> Option<u64>) {
        for _ in 0..commits {
            let committed_at_us = self.now_us;
            if self.waiting.is_empty() {
                self.advance_to(self.next_arrival_us());
            }
            self.gather(committed_at_us);
            let commands = std::mem::take(&mut self.waiting);
            self.advance_to(self.now_us + COMMIT_US);
            let commit = FinishedCommit {
                calls: commands.len(),
                commands: commands.len(),
                duration: Duration::from_micros(COMMIT_US),
                waiting: self.waiting.len(),
            };
            self.planned = self.rule.as_mut().and_then(|rule| rule.plan(commit));
            for (arrived_at_us, place) in commands.into_iter().zip(0..) {
                self.latencies_us.push(self.now_us - arrived_at_us);
                self.arrivals.extend(comes_back(place).map(|delay| Reverse(self.now_us + delay)));
            }
        }
    }

    fn gather(&mut self, committed_at_us: u64) {
        let Some(mut wait) = self.planned.take() else { return };
        let began_at_us = self.now_us;
        loop {
            let now = Duration::from_micros(self.now_us - committed_at_us);
            let Some(left) = wait.observe(self.waiting.len(), now) else { break };
            self.advance_to(self.next_arrival_us().min(self.now_us + left.as_micros() as u64));
        }
        if self.now_us > began_at_us {
            assert!(self.now_us - committed_at_us <= WAIT_MAX.as_micros() as u64);
            self.waits += 1;
        }
        self.rule.as_mut().expect("the rule has planned the wait").judge(&wait);
    }

    fn latency_us(&mut self, percentile: usize) -> u64 {
        self.latencies_us.sort_unstable();
        self.latencies_us[self.latencies_us.len() * percentile / 100]
    }
}

/// About `rate` arrivals a second, independent of each other, for 30 s.
fn arrive_at_random(rate: u64, seed: u64) -> Vec<u64> {
    let mut random = Random::new(seed);
    (0..30 * rate).map(|_| random.below(30_000_000)).collect()
}

#[test]
fn callers_that_take_turns_are_joined_and_then_wait_for_one_commit() {
    for callers in [2, 3, 50] {
        for distance_us in [50, 1_000] {
            let comes_back = |place| Some(distance_us + 10 * place);
            let first_arrivals = (0..callers).map(|caller| 10 * caller);
            let mut plain = LogModel::new(None, first_arrivals.clone());
            plain.run(2_000, comes_back);
            assert!(plain.latency_us(50) > 2 * COMMIT_US - distance_us - 10 * callers);

            let mut gathering = LogModel::gathering(first_arrivals);
            gathering.run(2_000, comes_back);
            assert!(gathering.latency_us(99) <= COMMIT_US + 10 * callers, "{callers} callers");
        }
    }
}

#[test]
fn a_lone_caller_never_waits() {
    let mut log = LogModel::gathering([0]);
    log.run(1_000, |_| Some(50));
    assert_eq!(log.waits, 0);

    let mut rule = GatherRule::default();
    let duration = Duration::from_micros(COMMIT_US);
    for commands in 1..100 {
        assert!(rule.plan(FinishedCommit { calls: 1, commands, duration, waiting: 0 }).is_none());
    }
}

#[test]
fn commands_that_arrive_at_random_are_not_delayed() {
    for rate in [200, 500, 2_000, 20_000] {
        for seed in 1..=3 {
            let mut plain = LogModel::new(None, arrive_at_random(rate, seed));
            plain.run(4_000, |_| None);
            let mut gathering = LogModel::gathering(arrive_at_random(rate, seed));
            gathering.run(4_000, |_| None);
            for percentile in [50, 99] {
                let allowed_us = plain.latency_us(percentile) * 102 / 100;
                let latency_us = gathering.latency_us(percentile);
                assert!(latency_us <= allowed_us, "p{percentile} at {rate} a second, seed {seed}");
            }
        }
    }
}

#[test]
fn waits_for_distant_callers_end_and_begin_again_when_those_are_near() {
    let mut random = Random::new(1);
    let mut log = LogModel::gathering((0..50).map(|caller| 600 * caller));
    log.run(4_000, |_| Some(25_000 + random.below(10_000)));
    assert!(log.waits < 40, "{} waits", log.waits);

    log.run(PAUSE_COMMITS_MAX as usize + 100, |place| Some(50 + 10 * place));
    log.latencies_us.clear();
    log.run(100, |place| Some(50 + 10 * place));
    assert!(log.latency_us(50) <= COMMIT_US + 500);
}

#[test]
fn most_callers_are_gathered_although_some_pause() {
    let comes_back = |place: u64| Some(if place % 10 == 3 { 20_000 } else { 50 + 10 * place });
    let first_arrivals = (0..80).map(|caller| 10 * caller);
    let mut log = LogModel::gathering(first_arrivals);
    log.run(2_000, comes_back);
    assert!(log.latency_us(50) < COMMIT_US * 3 / 2);
}

#[test]
fn one_wait_in_vain_ends_a_trial_but_not_a_long_run_of_good_waits() {
    let mut log = LogModel::gathering([0, 10]);
    log.run(200, |place| Some(50 + 10 * place));
    log.run(1, |place| Some(if place == 0 { 50 } else { 3_000 }));
    log.run(3, |place| Some(50 + 10 * place));
    assert_eq!(log.rule.expect("a rule").pause, 0);

    let mut rule = GatherRule { pause: 0, ..GatherRule::default() };
    let duration = Duration::from_micros(COMMIT_US);
    let commit = FinishedCommit { calls: 1, commands: 1, duration, waiting: 1 };
    let mut wait = rule.plan(commit).expect("a trial");
    assert_eq!(wait.observe(1, Duration::ZERO), Some(WAIT_MAX));
    assert_eq!(wait.observe(1, WAIT_MAX), None);
    rule.judge(&wait);
    assert!(rule.plan(commit).is_none());
}

#[test]
fn a_wait_is_no_longer_than_a_quick_commit() {
    let mut rule = GatherRule { pause: 0, ..GatherRule::default() };
    let duration = Duration::from_micros(300);
    let commit = FinishedCommit { calls: 5, commands: 5, duration, waiting: 5 };
    assert_eq!(rule.plan(commit).expect("a trial").observe(5, Duration::ZERO), Some(duration));
}
