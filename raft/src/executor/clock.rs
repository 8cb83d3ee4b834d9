//! Gives each step a microsecond that no other step of the shard sees.
//!
//! A round in which a step has read its time logs a *bound*: all times so far are below it. The
//! bound is stored like a reply. So it reaches every later leader and both halves of a split, and
//! `apply` refuses the round if another leader has logged a bound meanwhile.
//!
//! The microseconds must differ, because rate limiters use the result of `TIME` to name their
//! attempts.
//!
//! Rejected alternatives:
//! - A new leader continues after the last stamp. But a read logs no stamp, and a stamp may be
//!   earlier than the times that its steps saw.
//! - Reserve times ahead, so that reads need no entry. After each election, `TIME` would jump ahead
//!   and then stand almost still.

use std::time::Duration;

use bytes::Bytes;
use switchboard_engine::internal::{
    Shard,
    steps::{NewStoredReplies, OriginId, find_stored_replies},
};

use crate::time::{MicroClock, to_unix_us};

/// The origin whose stored replies hold the bound. The ids of real origins are random.
const BOUND_ORIGIN: OriginId = *b"switchboard-time";

/// The time of one run of a step.
#[derive(Clone, Copy, Default)]
pub struct StepTime {
    unix_us: u64,
    /// [`StepClock::generation`] at the start of the run.
    generation: u64,
    /// True if the result of the run may depend on the time.
    pub(super) is_read: bool,
}

impl StepTime {
    /// The Unix time in microseconds. The reply of a step that calls this waits for a commit.
    pub fn read_unix_us(&mut self) -> u64 {
        self.is_read = true;
        self.unix_us
    }
}

#[derive(Default)]
pub(super) struct StepClock {
    micros: MicroClock,
    date_offset_ms: i64,
    /// The version of the bound in the shard, or 0 if there is none.
    version: u64,
    /// Counts the bounds that were loaded from the shard.
    generation: u64,
    is_read_in_open_round: bool,
    is_read_in_sealed_round: bool,
}

impl StepClock {
    /// Moves on to log time `now_ms` at the monotonic time `now`, and past the times of other leaders.
    pub(super) fn advance(&mut self, shard: &Shard, now_ms: u64, now: Duration) {
        // A pending round must keep the version on which its times rest.
        if !self.is_read_in_open_round && !self.is_read_in_sealed_round {
            self.load_bound(shard);
        }
        self.micros.advance(now_ms, now);
        self.date_offset_ms = shard.calendar().offset_ms();
    }

    fn load_bound(&mut self, shard: &Shard) {
        let stored = find_stored_replies(shard, &BOUND_ORIGIN);
        if stored.version == self.version {
            return;
        }
        self.version = stored.version;
        self.generation += 1;
        let bound = stored.parts().next().and_then(|part| part.try_into().ok());
        self.micros.skip_to(bound.map_or(0, u64::from_le_bytes));
    }

    /// The time for the next run. A later run gets the same one, unless [`Self::tick`] is called.
    pub(super) fn offer(&self) -> StepTime {
        let unix_us = to_unix_us(self.micros.next_us(), self.date_offset_ms);
        StepTime { unix_us, generation: self.generation, is_read: false }
    }

    pub(super) fn tick(&mut self) {
        self.micros.take_us();
    }

    /// True if a run has read a time that another leader may have given out since.
    pub(super) fn is_outdated(&self, time: StepTime) -> bool {
        time.is_read && time.generation != self.generation
    }

    /// Notes that a step of the open round has read its time.
    pub(super) fn note_read(&mut self) {
        self.is_read_in_open_round = true;
    }

    pub(super) fn is_read_in_open_round(&self) -> bool {
        self.is_read_in_open_round
    }

    /// Returns the bound, if the round that is sealed now has to log one.
    pub(super) fn seal(&mut self) -> Option<NewStoredReplies> {
        self.is_read_in_sealed_round = std::mem::take(&mut self.is_read_in_open_round);
        // With the same ticket each time, the new bound replaces the old one.
        self.is_read_in_sealed_round.then(|| NewStoredReplies {
            origin: BOUND_ORIGIN,
            if_version: self.version,
            answered_below: 0,
            last_ticket: 0,
            data: Bytes::copy_from_slice(&self.micros.next_us().to_le_bytes()),
        })
    }

    /// `version` is that of the sealed round.
    pub(super) fn finish_sealed(&mut self, version: u64) {
        if std::mem::take(&mut self.is_read_in_sealed_round) {
            self.version = version;
        }
    }

    pub(super) fn roll_back(&mut self) {
        self.is_read_in_open_round = false;
        self.is_read_in_sealed_round = false;
    }
}
