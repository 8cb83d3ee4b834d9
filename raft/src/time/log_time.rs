//! Log time: the timestamps ("stamps") that a leader writes on its entries, and the only clock that
//! `apply` reads.
//!
//! In this module, "the clock" means the median of the nodes' [clocks](super::clocks). If fewer
//! than a majority of all clocks are known, it means the median of the clocks of the group's
//! members. For a single node, it means the node's own clock.
//!
//! # Rules
//!
//! - A stamp is the larger of the last stamp and the clock. If the clock steps back, log time
//!   stands still and never goes back.
//! - A stamp runs ahead of monotonic time by at most a fixed bound. Without this bound, a clock
//!   that leaps ahead by an hour would expire messages an hour too early.
//! - A leap raises an alarm. At first, log time advances 1/8 faster than monotonic time. If the
//!   clock is wrong, little harm is done until it is corrected.
//! - When the clock has kept pace with monotonic time for [`CLOCK_STEADY_MIN`] after the leap, log
//!   time jumps to the clock. This happens, for example, after a virtual machine was paused for a
//!   night. Leaps of more than [`LEAP_FOLLOWED_MS_MAX`] are followed slowly until the node
//!   restarts.
//!
//! ```text
//!   log time
//!      │          ╱ clock after the leap
//!      │        ╱         ╱
//!      │        │     ╱╱   log time at the leap + elapsed × 9/8
//!      │        │ ╱╱
//!      │       ╱      last confirmed log time + elapsed
//!      │    ╱
//!      └──────────────────── monotonic time
//! ```
//!
//! # After a restart
//!
//! After a restart, the monotonic time since the last stamp is unknown. So the first stamp trusts
//! the clock, and the last applied stamp is only a lower bound.
//!
//! Stamps that a replica receives while it catches up are only lower bounds too, because they may
//! be a day old. A received stamp counts as current if it is near the clock, or if stamps have kept
//! pace with monotonic time for some seconds. Such a stamp becomes the *confirmed* log time, from
//! which leaps are measured. If a later stamp is further ahead than the elapsed monotonic time can
//! explain, this node's monotonic clock must have stood still. The confirmed log time is then
//! discarded.
//!
//! # Without a majority of clocks
//!
//! Without a majority of clocks, log time advances with monotonic time. After a restart, the
//! elapsed time is unknown, so nothing is stamped until a majority of clocks is known. The
//! alternatives would be a single clock, which may be wrong, or the last stamp, which may be a day
//! old. Messages with an old stamp would expire as soon as the correct time is known.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::clocks::ClusterClocks;
use super::whole_millis;
use crate::NodeId;
use crate::limits::{
    CLOCK_DRIFT_MAX_PART, CLOCK_JUMP_MAX_MS, CLOCK_STEADY_MIN, LEAP_FOLLOWED_MS_MAX,
    STAMP_PACE_MIN_MS,
};
use crate::planted_bugs;

#[cfg(test)]
mod tests;

/// Generates the timestamps for one group's log entries. They never decrease.
pub(crate) struct LogTime {
    clocks: Arc<ClusterClocks>,
    /// The group's members, as far as they are known. The lock is held only to compute a median.
    members: Mutex<BTreeSet<NodeId>>,
    /// The lock is held only to compute a stamp.
    state: Mutex<LogTimeState>,
    alarms: AtomicU64,
}

#[derive(Clone, Copy)]
struct LogTimeState {
    last_stamp_ms: u64,
    /// The last log time that was known to be right. `None` after a start.
    confirmed: Option<ObservedLogTime>,
    /// While `confirmed` is `None`: a received stamp that may be old.
    unconfirmed: Option<ObservedLogTime>,
    /// The log time at which a leap of the clock was noticed. `None` while the clock is not ahead.
    leap_began: Option<ObservedLogTime>,
}

impl LogTimeState {
    /// Clears `confirmed` if the clock has leapt ahead by at most `LEAP_FOLLOWED_MS_MAX`. The next
    /// stamp then trusts the clock, as after a restart. Called once the clock is steady.
    fn follow_leap(self, clock_ms: u64, now: Duration) -> Self {
        let is_followed = |confirmed: ObservedLogTime| {
            let ahead_ms = clock_ms.saturating_sub(confirmed.expected_ms(now));
            confirmed.is_leap(clock_ms, now) && ahead_ms <= LEAP_FOLLOWED_MS_MAX
        };
        Self { confirmed: self.confirmed.filter(|confirmed| !is_followed(*confirmed)), ..self }
    }

    /// Records `last_stamp_ms` as the confirmed log time at `now`.
    fn confirm(&mut self, now: Duration) {
        self.confirmed = Some(ObservedLogTime { ms: self.last_stamp_ms, at: now });
        self.unconfirmed = None;
    }
}

/// A log time, and the monotonic time at which it was current.
#[derive(Clone, Copy)]
struct ObservedLogTime {
    ms: u64,
    at: Duration,
}

impl ObservedLogTime {
    /// Extrapolates this log time to `now` by adding the elapsed monotonic time.
    fn expected_ms(self, now: Duration) -> u64 {
        self.ms.saturating_add(self.elapsed_ms(now))
    }

    /// The latest possible log time at `now`. Log time may have advanced faster than monotonic
    /// time, to catch up with the clock.
    fn latest_ms(self, now: Duration) -> u64 {
        self.expected_ms(now).saturating_add(self.elapsed_ms(now) / 8)
    }

    /// Whether the clock is further ahead than a correct clock can be.
    fn is_leap(self, clock_ms: u64, now: Duration) -> bool {
        let drift_ms = self.elapsed_ms(now) / CLOCK_DRIFT_MAX_PART;
        let latest_ms = self.expected_ms(now).saturating_add(drift_ms);
        clock_ms > latest_ms.saturating_add(CLOCK_JUMP_MAX_MS)
    }

    /// Whether `stamp_ms`, received at `now`, lies between `expected_ms` and `latest_ms`, with a
    /// tolerance of `CLOCK_JUMP_MAX_MS`.
    fn keeps_pace(self, stamp_ms: u64, now: Duration) -> bool {
        let earliest_ms = self.expected_ms(now).saturating_sub(CLOCK_JUMP_MAX_MS);
        stamp_ms >= earliest_ms && !self.is_too_far_ahead(stamp_ms, now)
    }

    /// Whether a stamp is higher than any that a leader could have made by `now`.
    fn is_too_far_ahead(self, stamp_ms: u64, now: Duration) -> bool {
        stamp_ms > self.latest_ms(now).saturating_add(CLOCK_JUMP_MAX_MS)
    }

    fn elapsed_ms(self, now: Duration) -> u64 {
        whole_millis(now.saturating_sub(self.at))
    }
}

/// A stamp, and the state after this stamp.
struct NextStamp {
    stamp_ms: u64,
    state: LogTimeState,
}

impl LogTime {
    /// `floor_ms` is the last applied stamp, and 0 for a new group.
    pub(crate) fn new(clocks: Arc<ClusterClocks>, floor_ms: u64) -> Self {
        let state = LogTimeState {
            last_stamp_ms: floor_ms,
            confirmed: None,
            unconfirmed: None,
            leap_began: None,
        };
        let members = Mutex::default();
        Self { clocks, members, state: Mutex::new(state), alarms: AtomicU64::new(0) }
    }

    /// Returns the stamp for the next entry, and advances log time to it.
    pub(crate) fn stamp(&self) -> u64 {
        let mut state = self.state.lock();
        let next = self.compute_next_stamp(*state);
        if next.state.leap_began.is_some() && state.leap_began.is_none() {
            self.alarms.fetch_add(1, Ordering::Relaxed);
            tracing::warn!(
                clock_ms = self.median_ms(),
                log_time_ms = next.stamp_ms,
                "the median of the clocks leapt ahead: log time follows it once it has been steady \
                 for {CLOCK_STEADY_MIN:?}. After a leap of more than a week, restart this node \
                 when the clock is right"
            );
        }
        *state = next.state;
        next.stamp_ms
    }

    /// The stamp that an entry would get now.
    pub(crate) fn now_ms(&self) -> u64 {
        let state = *self.state.lock();
        self.compute_next_stamp(state).stamp_ms
    }

    fn compute_next_stamp(&self, state: LogTimeState) -> NextStamp {
        let own = self.clocks.own_clock();
        if planted_bugs::OWN_CLOCK.is_planted() {
            let unconfirmed = LogTimeState { confirmed: None, ..state };
            return stamp_by_clock(unconfirmed, own.unix_ms(), own.monotonic());
        }
        match self.median_ms() {
            Some(clock_ms) => {
                let is_steady = self.clocks.observe_median(clock_ms);
                let now = own.monotonic();
                let state = if is_steady { state.follow_leap(clock_ms, now) } else { state };
                stamp_by_clock(state, clock_ms, now)
            }
            None => stamp_without_clock(state, own.monotonic()),
        }
    }

    /// Notes the stamp of an applied entry, which another leader may have made long ago.
    pub(crate) fn observe(&self, stamp_ms: u64) {
        let mut state = self.state.lock();
        if stamp_ms <= state.last_stamp_ms {
            return;
        }
        state.last_stamp_ms = stamp_ms;
        let now = self.clocks.own_clock().monotonic();
        let clock_ms = self.median_ms();
        if clock_ms.is_some_and(|clock_ms| clock_ms.abs_diff(stamp_ms) <= CLOCK_JUMP_MAX_MS) {
            return state.confirm(now);
        }
        if state.confirmed.is_some_and(|confirmed| confirmed.is_too_far_ahead(stamp_ms, now)) {
            state.confirmed = None;
        }
        let earlier = state.confirmed.or(state.unconfirmed);
        let keeps_pace = earlier.is_some_and(|point| point.keeps_pace(stamp_ms, now));
        // A replica that catches up receives hours of stamps within a moment. Stamps count as
        // current only after they have kept pace for a while.
        if keeps_pace && earlier.is_some_and(|point| point.elapsed_ms(now) >= STAMP_PACE_MIN_MS) {
            state.confirm(now);
        } else if !keeps_pace && state.confirmed.is_none() {
            state.unconfirmed = Some(ObservedLogTime { ms: stamp_ms, at: now });
        }
    }

    /// Notes the stamp of an applied entry that was in the log before this node started.
    ///
    /// This stamp is only a lower bound, because the node may have been down for hours since then.
    pub(crate) fn raise_floor(&self, stamp_ms: u64) {
        let mut state = self.state.lock();
        state.last_stamp_ms = state.last_stamp_ms.max(stamp_ms);
    }

    /// Whether the current time is known well enough to stamp entries.
    pub(crate) fn can_stamp(&self) -> bool {
        self.state.lock().confirmed.is_some() || self.median_ms().is_some()
    }

    /// Sets the group's members.
    pub(crate) fn set_members(&self, members: &[NodeId]) {
        *self.members.lock() = members.iter().copied().collect();
    }

    /// The median of all clocks. If it is unknown, the median of the clocks of the group's members.
    ///
    /// The fallback is needed when half of all nodes are down. It works because a leader can always
    /// reach a majority of its own group.
    fn median_ms(&self) -> Option<u64> {
        self.clocks.median_ms().or_else(|| self.clocks.median_among(&self.members.lock()))
    }

    /// This node's clock.
    pub(crate) fn clock_ms(&self) -> u64 {
        self.clocks.own_clock().unix_ms()
    }

    /// How often the clock leapt ahead of log time, or this node's clock was wrong.
    pub(crate) fn alarm_count(&self) -> u64 {
        self.alarms.load(Ordering::Relaxed) + self.clocks.alarm_count()
    }

    /// Whether the clock is ahead of log time, or this node's clock is wrong, at this moment.
    pub(crate) fn is_alarm_active(&self) -> bool {
        self.state.lock().leap_began.is_some() || self.clocks.is_own_clock_wrong()
    }
}

/// Computes the next stamp from the clock and the monotonic time.
fn stamp_by_clock(mut state: LogTimeState, clock_ms: u64, monotonic: Duration) -> NextStamp {
    if let Some(confirmed) = state.confirmed
        && confirmed.is_leap(clock_ms, monotonic)
    {
        let log_time_ms = state.last_stamp_ms.max(confirmed.expected_ms(monotonic));
        let found = ObservedLogTime { ms: log_time_ms, at: monotonic };
        let latest_ms = state.leap_began.get_or_insert(found).latest_ms(monotonic);
        if clock_ms > latest_ms.saturating_add(CLOCK_JUMP_MAX_MS) {
            state.last_stamp_ms = state.last_stamp_ms.max(latest_ms);
            return NextStamp { stamp_ms: state.last_stamp_ms, state };
        }
    }
    state.leap_began = None;
    // If the clock is behind the last stamp, keep the old `confirmed` point. When the clock is
    // corrected, the time that passed since that point does not count as a leap.
    if clock_ms >= state.last_stamp_ms || state.confirmed.is_none() {
        state.last_stamp_ms = state.last_stamp_ms.max(clock_ms);
        state.confirm(monotonic);
    }
    NextStamp { stamp_ms: state.last_stamp_ms, state }
}

/// Computes the next stamp from the monotonic time alone.
fn stamp_without_clock(mut state: LogTimeState, monotonic: Duration) -> NextStamp {
    if let Some(confirmed) = state.confirmed {
        state.last_stamp_ms = state.last_stamp_ms.max(confirmed.expected_ms(monotonic));
    }
    NextStamp { stamp_ms: state.last_stamp_ms, state }
}
