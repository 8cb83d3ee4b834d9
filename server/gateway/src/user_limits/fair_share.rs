//! Protects ordinary users from those who spend their budgets in a burst, or who send frames that
//! no budget covers. One unit of work is one small message.
//!
//! A user is *heavy* after exceeding the sustained rate by `WORK_BURST` units. While ordinary users
//! are sending, all heavy users share one rate. Each still gets at least the sustained rate.

use std::{
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::{Duration, Instant},
};

use crate::limits::{CHARGE_INTERVAL, HEAVY_WORK_PER_CORE, WORK_BURST, WORK_PER_SECOND};

/// The time that an idle user needs to regain a whole burst.
const BURST: Duration = Duration::from_secs((WORK_BURST / WORK_PER_SECOND) as u64);

/// The work of one user.
pub(super) struct Workload {
    /// The time at which all work so far would have finished at the sustained rate.
    paid_at: Instant,
    /// The end of a heavy user's pause.
    resume_at: Option<Instant>,
}

impl Workload {
    pub(super) fn new(now: Instant) -> Self {
        Self { paid_at: now, resume_at: None }
    }

    /// True if the user is not throttled and has used at most an eighth of the burst. The wide
    /// margin keeps users with similar loads from throttling each other.
    pub(super) fn is_ordinary(&self, now: Instant) -> bool {
        self.paid_at <= now + BURST / 8 && !self.shares_rate(now)
    }

    fn is_heavy(&self, now: Instant) -> bool {
        self.paid_at > now + BURST
    }

    pub(super) fn is_paid(&self, now: Instant) -> bool {
        self.paid_at <= now && self.pause(now).is_none()
    }

    pub(super) fn shares_rate(&self, now: Instant) -> bool {
        self.resume_at.is_some_and(|at| at + CHARGE_INTERVAL > now)
    }

    pub(super) fn pause(&self, now: Instant) -> Option<Duration> {
        self.resume_at.filter(|at| *at > now).map(|at| at - now)
    }
}

pub(super) struct FairShare {
    scale: u32,
    shared_per_second: u32,
    heavy_users: AtomicU32,
    /// The number of remaining rounds in which heavy users share one rate. Each request of an
    /// ordinary user resets the count.
    contended_rounds: AtomicU32,
}

impl FairShare {
    /// `scale` multiplies all rates.
    pub(super) fn new(scale: u32, cores: u32) -> Self {
        let (heavy_users, contended_rounds) = Default::default();
        let shared_per_second = HEAVY_WORK_PER_CORE * cores.max(2);
        Self { scale, shared_per_second, heavy_users, contended_rounds }
    }

    pub(super) fn note_ordinary_user(&self) {
        // Write only on a change, so that the cache line does not move between cores.
        if self.contended_rounds.load(Relaxed) != 2 {
            self.contended_rounds.store(2, Relaxed);
        }
    }

    pub(super) fn begin_round(&self, heavy_users: u32) {
        self.heavy_users.store(heavy_users, Relaxed);
        let _ = self.contended_rounds.try_update(Relaxed, Relaxed, |it| it.checked_sub(1));
    }

    /// Records completed work, and pauses a heavy user. `factor` is the user's budget factor.
    pub(super) fn count(&self, load: &mut Workload, units: u32, factor: u32, now: Instant) {
        let at_one_per_second = Duration::from_secs(units.into()) / self.scale / factor;
        let sustained = at_one_per_second / WORK_PER_SECOND;
        load.paid_at = (load.paid_at.max(now) + sustained).min(now + 2 * BURST);
        if !load.is_heavy(now) {
            return;
        }
        if !load.shares_rate(now) {
            self.heavy_users.fetch_add(1, Relaxed);
        }
        let is_contended = self.contended_rounds.load(Relaxed) > 0;
        let sharers = if is_contended { self.heavy_users.load(Relaxed).max(1) } else { 1 };
        let shared = at_one_per_second / self.shared_per_second * sharers;
        // Credit up to a second since the last pause, so that a user below the rate never waits.
        let earliest = now.checked_sub(Duration::from_secs(1)).unwrap_or(now);
        let from = load.resume_at.map_or(now, |at| at.max(earliest));
        load.resume_at = Some(from + shared.min(sustained));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the units per second of one of `users` heavy users.
    fn heavy_rate(users: u32, is_contended: bool) -> f64 {
        let share = FairShare::new(1, 2);
        let start = Instant::now();
        let mut load = Workload::new(start);
        share.count(&mut load, WORK_BURST, 1, start);
        assert_eq!(load.pause(start), None, "a burst is free");
        share.begin_round(users - 1);
        if is_contended {
            share.note_ordinary_user();
        }
        share.count(&mut load, 1_000, 1, start);
        assert!(load.is_paid(start + 2 * BURST));
        1_000.0 / load.pause(start).unwrap().as_secs_f64()
    }

    #[test]
    fn heavy_users_share_one_rate_while_others_are_sending() {
        assert_eq!([1, 10, 100, 500].map(|it| heavy_rate(it, true)), [1_000.0, 100.0, 10.0, 10.0]);
        assert_eq!(heavy_rate(500, false), 1_000.0);
    }
}
