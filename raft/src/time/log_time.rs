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

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use switchboard_engine::timekeeper::{ClockSample, TimeReading, Timekeeper};
use switchboard_engine::{Calendar, CorrectDate};

use super::clocks::{ClusterClocks, MedianClock};
use crate::limits::CLOCK_STEADY_MIN;
use crate::{NodeId, planted_bugs};

#[cfg(test)]
mod tests;

/// Generates the timestamps for one group's log entries. They never decrease.
pub(crate) struct LogTime {
    clocks: Arc<ClusterClocks>,
    /// The group's members, as far as they are known. The lock is held only to compute a median.
    members: Mutex<BTreeSet<NodeId>>,
    /// The lock is held only to compute a stamp.
    state: Mutex<LogTimeState>,
}

struct LogTimeState {
    keeper: Timekeeper,
    /// A copy of the shard's.
    calendar: Calendar,
    is_doubtful: bool,
    alarms: u64,
}

impl LogTime {
    /// `floor_ms` is the last applied stamp, and 0 for a new group.
    pub(crate) fn new(clocks: Arc<ClusterClocks>, floor_ms: u64) -> Self {
        let (keeper, calendar) = (Timekeeper::new(floor_ms), Calendar::default());
        let state = LogTimeState { keeper, calendar, is_doubtful: false, alarms: 0 };
        Self { clocks, members: Mutex::default(), state: Mutex::new(state) }
    }

    /// Returns the stamp for the next entry, and advances log time to it.
    pub(crate) fn stamp(&self) -> u64 {
        self.check(true).log_time_ms
    }

    /// Compares log time with the clock, and raises or ends the alarm. Returns the correction that
    /// is due. Only a leader advances log time.
    pub(crate) fn find_correction(&self, is_leader: bool) -> Option<CorrectDate> {
        self.check(is_leader).correction
    }

    fn check(&self, is_leader: bool) -> TimeReading {
        let mut state = self.state.lock();
        let (keeper, reading) = self.read(&state);
        if is_leader {
            state.keeper = keeper;
        }
        if reading.is_doubtful && !state.is_doubtful {
            state.alarms += 1;
            tracing::warn!(
                clock_ms = self.median().map(|it| it.unix_ms),
                date_ms = state.calendar.to_unix_ms(reading.log_time_ms),
                "the median of the clocks differs from the store's date: the store follows it \
                 once it has been steady for {CLOCK_STEADY_MIN:?}"
            );
        }
        state.is_doubtful = reading.is_doubtful;
        reading
    }

    /// The stamp that an entry would get now.
    pub(crate) fn now_ms(&self) -> u64 {
        self.read(&self.state.lock()).1.log_time_ms
    }

    /// The current reading, and the timekeeper after it.
    fn read(&self, state: &LogTimeState) -> (Timekeeper, TimeReading) {
        let sample = if planted_bugs::OWN_CLOCK.is_planted() {
            Some(ClockSample { unix_ms: self.clock_ms(), is_steady: true, is_certain: true })
        } else {
            self.median().map(|MedianClock { unix_ms, is_certain }| ClockSample {
                unix_ms,
                is_steady: self.clocks.observe_median(unix_ms),
                is_certain,
            })
        };
        let mut keeper = state.keeper;
        let reading = keeper.advance(self.clocks.own_clock().monotonic(), sample, &state.calendar);
        (keeper, reading)
    }

    /// Notes the shard's calendar, which an applied entry may have changed.
    pub(crate) fn set_calendar(&self, calendar: Calendar) {
        self.state.lock().calendar = calendar;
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
        self.state.lock().keeper.raise_floor(stamp_ms);
    }

    /// Whether the current time is known well enough to stamp entries.
    pub(crate) fn can_stamp(&self) -> bool {
        self.state.lock().keeper.has_pace() || self.median().is_some()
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
