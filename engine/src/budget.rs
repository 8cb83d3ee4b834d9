//! One budget for all background work of a node or an embedded store (`docs/design/background.md`).
//!
//! ```text
//!  with clients      █···█···█···█···     short pieces, each followed by a longer pause
//!  idle, or urgent   ████████████████
//! ```
//!
//! All jobs add their pauses to one schedule, so more jobs do not take more from the clients.
//! Pauses never change a result, so replicas with different budgets stay equal.

mod chores;
mod job;
#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;

pub use job::{JobGuard, exclude_wait, pause_if_due};
pub(crate) use job::{count_record, disk_piece_bytes, is_job_urgent, is_job_yielding};

use crate::limits::{BACKGROUND_PAUSE_FACTOR, BACKGROUND_PAUSE_MAX, CLIENT_SILENCE};
use crate::os::monotonic_time;

/// When a job pauses between its pieces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// Always.
    Low,
    /// While there are clients.
    Normal,
    /// Never.
    High,
}

/// Decides how long background work pauses. The [`Log`](crate::log::Log) of a directory owns it.
#[derive(Debug, Default)]
pub struct BackgroundBudget {
    /// A simulation must not depend on real time, so its work never pauses.
    is_simulated: bool,
    /// Clients only set this flag, so that they read no clock.
    has_new_clients: AtomicBool,
    is_disk_filling: AtomicBool,
    /// How long the recent syncs of the log took.
    sync_us: AtomicU64,
    hurry_guards: AtomicUsize,
    /// The bytes that the log has written since it was opened.
    logged_bytes: AtomicU64,
    /// The lock is held for one calculation.
    schedule: Mutex<PauseSchedule>,
    chores: chores::ChoreQueue,
}

/// Monotonic times.
#[derive(Debug, Default)]
struct PauseSchedule {
    has_clients_until: Duration,
    last_pause_ends_at: Duration,
}

impl BackgroundBudget {
    pub(crate) fn new(is_simulated: bool) -> Self {
        Self { is_simulated, ..Self::default() }
    }

    /// Notes that a client has read or written.
    #[inline]
    pub fn note_client(&self) {
        // A store for each call would move the flag between the caches of the cores.
        if !self.has_new_clients.load(Relaxed) {
            self.has_new_clients.store(true, Relaxed);
        }
    }

    pub(crate) fn note_logged(&self, bytes: u64) {
        self.logged_bytes.fetch_add(bytes, Relaxed);
    }

    pub(crate) fn note_sync_time(&self, us: u64) {
        self.sync_us.store(us, Relaxed);
    }

    pub(crate) fn set_disk_filling(&self, is_filling: bool) {
        self.is_disk_filling.store(is_filling, Relaxed);
    }

    /// No work pauses until the guard is dropped.
    #[must_use]
    pub fn hurry(&self) -> HurryGuard<'_> {
        self.hurry_guards.fetch_add(1, Relaxed);
        HurryGuard(self)
    }

    /// True if work of this urgency should now take small pieces, and pause between them.
    #[must_use]
    pub fn should_yield(&self, urgency: Urgency) -> bool {
        self.should_yield_at(urgency, monotonic_time())
    }

    fn should_yield_at(&self, urgency: Urgency, now: Duration) -> bool {
        let must_hurry = self.is_disk_filling.load(Relaxed) || self.hurry_guards.load(Relaxed) > 0;
        match urgency {
            _ if must_hurry || self.is_simulated => false,
            Urgency::Low => true,
            Urgency::Normal => self.has_clients(now),
            Urgency::High => false,
        }
    }

    fn has_clients(&self, now: Duration) -> bool {
        let mut schedule = self.schedule.lock();
        if self.has_new_clients.swap(false, Relaxed) {
            schedule.has_clients_until = now + CLIENT_SILENCE;
        }
        now < schedule.has_clients_until
    }

    /// Returns the pause after a piece that has just taken `duration`. That time includes waits for
    /// the disk and for a core, so the work slows down where clients keep those busy.
    #[must_use]
    pub fn charge(&self, urgency: Urgency, duration: Duration) -> Duration {
        self.charge_at(urgency, duration, monotonic_time())
    }

    fn charge_at(&self, urgency: Urgency, duration: Duration, now: Duration) -> Duration {
        if !self.should_yield_at(urgency, now) {
            return Duration::ZERO;
        }
        let pause = duration.saturating_mul(BACKGROUND_PAUSE_FACTOR).min(BACKGROUND_PAUSE_MAX);
        let mut schedule = self.schedule.lock();
        schedule.last_pause_ends_at = schedule.last_pause_ends_at.max(now) + pause;
        schedule.last_pause_ends_at - now
    }
}

/// From [`BackgroundBudget::hurry`].
#[derive(Debug)]
pub struct HurryGuard<'a>(&'a BackgroundBudget);

impl Drop for HurryGuard<'_> {
    fn drop(&mut self) {
        self.0.hurry_guards.fetch_sub(1, Relaxed);
    }
}
