//! Log time: the timestamps ("stamps") that a leader writes on its entries, and the only clock that
//! `apply` reads.
//!
//! The engine's [`Timekeeper`] has the rules. Its clock is the median of the nodes'
//! [clocks](super::clocks), which is steady [`CLOCK_STEADY_MIN`] after its last step.
//!
//! Without a majority of clocks, log time advances with monotonic time. After a restart, the
//! elapsed time is unknown, so nothing is stamped until a majority of clocks is known. The
//! alternatives would be a single clock, which may be wrong, or the last stamp, which may be a day
//! old. Messages with an old stamp would expire as soon as the correct time is known.
//!
//! While nodes are missing, most of the known clocks may be wrong. So a group follows a step only once a
//! majority of all nodes has made it. After a start it has no pace to keep, and waits for a while.
//!
//! Rejected alternatives for the time of a new leader:
//! - The clocks alone. A node that starts while most clocks are wrong would trust them, although
//!   its leader has rejected them.
//! - The leader's clock in every heartbeat. The messages of openraft have no field for it.
//! - Regular stamps in idle shards. An idle cluster would never stop writing.
//! - The lowest known clock, in place of the median. One clock from 1970 would give new values a
//!   lifetime that has already ended.
//! - Wait without a limit for missing clocks. One wrong clock and two dead nodes would then keep a
//!   cluster from starting, although it has a majority.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use switchboard_engine::internal::timekeeper::{ClockSample, TimeReading, Timekeeper};
use switchboard_engine::internal::{Calendar, Command};

use super::MicroClock;
use super::clocks::{ClockReading, ClusterClocks, MedianClock};
use crate::limits::CLOCK_STEADY_MIN;
use crate::{NodeId, planted_bugs};

#[cfg(test)]
mod tests;

/// Generates the timestamps for one group's log entries.
pub(crate) struct LogTime {
    clocks: Arc<ClusterClocks>,
    /// The group's members, as far as they are known. The lock is held only to compute a median.
    members: Mutex<BTreeSet<NodeId>>,
    /// The lock is held only to compute a stamp.
    state: Mutex<LogTimeState>,
    /// The lock is held to take one time.
    micros: Mutex<MicroClock>,
}

struct LogTimeState {
    keeper: Timekeeper,
    /// A copy of the shard's.
    calendar: Calendar,
    /// True if the keeper has had its pace while the median was confirmed. The pace of an idle group
    /// stays a guess, because no entry records it.
    is_pace_confirmed: bool,
    is_doubtful: bool,
    alarms: u64,
}

impl LogTimeState {
    fn has_sound_pace(&self) -> bool {
        self.keeper.is_settled() || (self.keeper.has_pace() && self.is_pace_confirmed)
    }

    /// Whether the group neither follows this median nor has a pace that it can keep instead.
    fn waits_for_clocks(&self, median: Option<MedianClock>) -> bool {
        !self.has_sound_pace() && median.is_some_and(|it| it.is_disputed)
    }
}

impl LogTime {
    /// `floor_ms` is the last applied stamp, and 0 for a new group.
    pub(crate) fn new(clocks: Arc<ClusterClocks>, floor_ms: u64) -> Self {
        let keeper = Timekeeper::new(floor_ms);
        let calendar = Calendar::default();
        let state = LogTimeState {
            keeper,
            calendar,
            is_pace_confirmed: false,
            is_doubtful: false,
            alarms: 0,
        };
        Self {
            clocks,
            members: Mutex::default(),
            state: Mutex::new(state),
            micros: Mutex::default(),
        }
    }

    /// Continues the log time that a shard had in the cell from which it comes.
    pub(crate) fn continue_from(&self, reading: ClockReading, floor_ms: u64) {
        let now = self.clocks.own_clock().monotonic();
        self.state.lock().keeper.set_pace(reading.extrapolate(now).max(floor_ms), now);
    }

    /// Returns the stamp for the next entry, and advances log time to it.
    pub(crate) fn stamp(&self) -> u64 {
        self.advance(true, true).log_time_ms
    }

    /// Returns the command that a leader has to propose so that log time and date follow the clock.
    pub(crate) fn find_due_command(&self, is_leader: bool) -> Option<Command> {
        let is_certain = self.median().is_some_and(|it| it.is_certain);
        let reading = self.advance(is_leader, is_certain);
        if !is_leader {
            return None;
        }
        match reading.correction {
            Some(correction) => Some(Command::CorrectDate(correction)),
            None => reading.has_leapt.then_some(Command::Tick),
        }
    }

    /// Reads the time, and raises or ends the alarm. `may_guess` lets the reading start a pace.
    fn advance(&self, is_leader: bool, may_guess: bool) -> TimeReading {
        let mut state = self.state.lock();
        let median = self.median();
        let (keeper, reading) = self.read_by(&state, median);
        // A leap counts only once its entry is applied, because the entry may be lost.
        if !reading.has_leapt && (may_guess || state.keeper.has_pace()) {
            state.is_pace_confirmed &= state.keeper.has_pace();
            state.is_pace_confirmed |= median.is_some_and(|it| it.is_confirmed);
            state.keeper = keeper;
        }
        // Only the leader can end a lasting difference, and it may see none.
        let is_doubtful = reading.is_doubtful && (is_leader || reading.correction.is_none());
        if is_doubtful && !state.is_doubtful {
            state.alarms += 1;
            tracing::warn!(
                clock_ms = median.map(|it| it.unix_ms),
                date_ms = state.calendar.to_unix_ms(reading.log_time_ms),
                "the median of the clocks differs from the store's date: the store follows it \
                 once it has been steady for {CLOCK_STEADY_MIN:?}"
            );
        }
        state.is_doubtful = is_doubtful;
        reading
    }

    /// The stamp that an entry would get now.
    pub(crate) fn now_ms(&self) -> u64 {
        self.read(&self.state.lock()).1.log_time_ms
    }

    /// Like [`Self::now_ms`] in microseconds, but each call returns a later time.
    pub(crate) fn take_now_us(&self) -> u64 {
        let now_ms = self.now_ms();
        let mut micros = self.micros.lock();
        micros.advance(now_ms, self.monotonic());
        micros.take_us()
    }

    /// This node's monotonic time.
    pub(crate) fn monotonic(&self) -> Duration {
        self.clocks.own_clock().monotonic()
    }

    /// The current reading, and the timekeeper after it.
    fn read(&self, state: &LogTimeState) -> (Timekeeper, TimeReading) {
        self.read_by(state, self.median())
    }

    fn read_by(
        &self,
        state: &LogTimeState,
        median: Option<MedianClock>,
    ) -> (Timekeeper, TimeReading) {
        let mut keeper = state.keeper;
        let sample = if planted_bugs::OWN_CLOCK.is_planted() {
            Some(ClockSample { unix_ms: self.clock_ms(), is_steady: true, is_certain: true })
        } else if state.waits_for_clocks(median) {
            keeper.withdraw_guess();
            None
        } else {
            median.map(|MedianClock { unix_ms, is_certain, is_confirmed, .. }| ClockSample {
                unix_ms,
                is_steady: self.clocks.observe_median(unix_ms) && is_confirmed,
                is_certain,
            })
        };
        let reading = keeper.advance(self.clocks.own_clock().monotonic(), sample, &state.calendar);
        (keeper, reading)
    }

    /// Notes the shard's calendar, which an applied entry may have changed.
    pub(crate) fn set_calendar(&self, calendar: Calendar) {
        let mut state = self.state.lock();
        if state.calendar != calendar {
            state.calendar = calendar;
            state.keeper.withdraw_guess();
        }
    }

    /// Notes the stamp of an applied entry, which another leader may have made long ago.
    pub(crate) fn observe(&self, stamp_ms: u64) {
        let LogTimeState { keeper, calendar, .. } = &mut *self.state.lock();
        let clock_ms = || self.median().map(|it| calendar.to_log_time_ms(it.unix_ms));
        keeper.observe(stamp_ms, self.clocks.own_clock().monotonic(), clock_ms);
    }

    /// Notes the stamp of an applied entry that was in the log before this node started.
    ///
    /// This stamp is only a lower bound, because the node may have been down for hours since then.
    pub(crate) fn raise_floor(&self, stamp_ms: u64) {
        self.state.lock().keeper.raise_floor(stamp_ms, self.clocks.own_clock().monotonic());
    }

    /// Whether the current time is known well enough to stamp entries.
    pub(crate) fn can_stamp(&self) -> bool {
        let state = self.state.lock();
        if state.has_sound_pace() {
            return true;
        }
        let median = self.median();
        (state.keeper.has_pace() || median.is_some()) && !state.waits_for_clocks(median)
    }

    /// False while stamps come from the clock alone. The entries of the log have to be applied
    /// first then, because one of them may correct the date.
    pub(crate) fn is_settled(&self) -> bool {
        self.state.lock().keeper.is_settled()
    }

    /// Whether the clock has made a step that the group has not followed yet. A replica that has
    /// just started would take that step for downtime, so it should not lead.
    pub(crate) fn has_open_step(&self) -> bool {
        self.read(&self.state.lock()).1.is_doubtful
    }

    /// Sets the group's members.
    pub(crate) fn set_members(&self, members: &[NodeId]) {
        *self.members.lock() = members.iter().copied().collect();
    }

    /// The median of all clocks. If it is unknown, the median of the clocks of the group's members.
    ///
    /// The fallback is needed when half of all nodes are down. It works because a leader can always
    /// reach a majority of its own group.
    fn median(&self) -> Option<MedianClock> {
        let of_members = || self.clocks.median(Some(&self.members.lock()));
        self.clocks.median(None).or_else(of_members)
    }

    /// This node's clock.
    pub(crate) fn clock_ms(&self) -> u64 {
        self.clocks.own_clock().unix_ms()
    }

    /// How often the clock differed from the date, or this node's clock was wrong.
    pub(crate) fn alarm_count(&self) -> u64 {
        self.state.lock().alarms + self.clocks.alarm_count()
    }

    /// Whether the clock differs from the date, or this node's clock is wrong, at this moment.
    pub(crate) fn is_alarm_active(&self) -> bool {
        self.state.lock().is_doubtful || self.clocks.is_own_clock_wrong()
    }
}
