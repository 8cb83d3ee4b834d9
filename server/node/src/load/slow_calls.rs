//! The slow calls of one node's clients.
//!
//! On a slow disk every write is slow. So each slice keeps only its slowest calls. Otherwise those
//! writes would all take the lock, and push out the script that an operator is looking for.

use std::{
    cmp::Reverse,
    collections::VecDeque,
    time::{Duration, Instant},
};

use switchboard_api::v1;

use super::history::{SLICE_TIME, SLICES};
use crate::limits::{LOAD_ROWS_MAX, SLOW_CALLS_MAX};

/// A call is forgotten at this age, because its user may have been erased.
const SLOW_CALL_AGE_MAX: Duration = Duration::from_secs(24 * 3_600);

const _: () = assert!(SLICES * LOAD_ROWS_MAX <= SLOW_CALLS_MAX, "the log covers a minute");

#[derive(Default)]
pub(super) struct SlowCallLog {
    /// The oldest first, each with the time of its end.
    calls: VecDeque<(Instant, v1::SlowCall)>,
    /// So many of the last calls belong to the current slice.
    in_slice: usize,
    next_id: u64,
}

impl SlowCallLog {
    /// The log would not keep a call that is shorter than this.
    pub(super) fn threshold_us(&self) -> u64 {
        self.find_replaceable().map_or(0, |index| self.calls[index].1.duration_us)
    }

    /// The fastest call of the current slice. `None` while the slice has room.
    fn find_replaceable(&self) -> Option<usize> {
        if self.in_slice < LOAD_ROWS_MAX {
            return None;
        }
        let slice = self.calls.len() - self.in_slice..self.calls.len();
        slice.min_by_key(|index| self.calls[*index].1.duration_us)
    }

    /// Gives the call its id.
    pub(super) fn add(&mut self, call: v1::SlowCall, now: Instant) {
        if call.duration_us < self.threshold_us() {
            return;
        }
        match self.find_replaceable() {
            Some(index) => drop(self.calls.remove(index)),
            None => self.in_slice += 1,
        }
        if self.calls.len() == SLOW_CALLS_MAX {
            self.calls.pop_front();
        }
        self.calls.push_back((now, v1::SlowCall { id: self.next_id, ..call }));
        self.next_id += 1;
    }

    pub(super) fn end_slice(&mut self, now: Instant) {
        self.in_slice = 0;
        self.calls.retain(|(ended_at, _)| now.duration_since(*ended_at) < SLOW_CALL_AGE_MAX);
    }

    /// The ids go on, because monitors use them to skip the calls that they have seen.
    pub(super) fn clear(&mut self) {
        self.calls.clear();
        self.in_slice = 0;
    }

    pub(super) fn list_newest(&self) -> Vec<v1::SlowCall> {
        self.calls.iter().rev().map(|(_, call)| call.clone()).collect()
    }

    /// The slowest calls of the last minute.
    pub(super) fn list_slowest(&self, now: Instant) -> Vec<v1::SlowCall> {
        let minute = SLICE_TIME * SLICES as u32;
        let recent = self.calls.iter().filter(|(at, _)| now.duration_since(*at) < minute);
        keep_slowest(recent.map(|(_, call)| call.clone()).collect())
    }
}

/// Returns the slowest first.
pub(super) fn keep_slowest(mut calls: Vec<v1::SlowCall>) -> Vec<v1::SlowCall> {
    calls.sort_by_key(|call| Reverse(call.duration_us));
    calls.truncate(LOAD_ROWS_MAX);
    calls
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(duration_us: u64) -> v1::SlowCall {
        v1::SlowCall { duration_us, ..Default::default() }
    }

    #[test]
    fn a_flood_of_slow_writes_does_not_push_out_a_slower_script() {
        let mut now = Instant::now();
        let mut log = SlowCallLog::default();
        log.add(call(900_000), now);
        for _ in 1..SLICES {
            (0..1_000).for_each(|write| log.add(call(20_000 - write), now));
            assert!(log.threshold_us() > 19_980, "further writes need no lock");
            now += SLICE_TIME;
            log.end_slice(now);
            assert_eq!(log.threshold_us(), 0);
        }
        assert_eq!(log.list_slowest(now)[0].duration_us, 900_000);
        assert_eq!(log.list_slowest(now + SLICE_TIME)[0].duration_us, 20_000);
    }

    #[test]
    fn the_log_is_bounded_in_length_and_age_and_its_ids_never_repeat() {
        let now = Instant::now();
        let mut log = SlowCallLog::default();
        for _ in 0..200 {
            log.add(call(10_000), now);
            log.end_slice(now);
        }
        let newest = log.list_newest();
        assert_eq!((newest.len(), newest[0].id), (SLOW_CALLS_MAX, 199));
        log.clear();
        log.add(call(10_000), now);
        assert_eq!(log.list_newest()[0].id, 200);
        log.end_slice(now + SLOW_CALL_AGE_MAX);
        assert!(log.list_newest().is_empty());
    }
}
