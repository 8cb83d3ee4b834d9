//! Lets a backlog of expired values wait for a watcher that is far behind, but keeps reading.
//!
//! Each read of such a watcher holds the backlog for a moment. So a watcher that has stopped holds
//! nothing, and writes never wait.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use super::BackgroundBudget;
use crate::{
    limits::{EXPIRY_HOLD, WATCHER_LAG_MAX},
    os::monotonic_time,
};

/// Since when a watcher has been behind.
#[derive(Debug, Default)]
pub struct WatcherLag {
    /// A monotonic time.
    began_at: Option<Duration>,
}

impl WatcherLag {
    /// Call it for each change that the watcher reads while it is far behind.
    pub fn hold_expiry(&mut self, budget: &BackgroundBudget) {
        self.hold_expiry_at(budget, monotonic_time());
    }

    fn hold_expiry_at(&mut self, budget: &BackgroundBudget, now: Duration) {
        let began_at = *self.began_at.get_or_insert(now);
        let until = (now + EXPIRY_HOLD).min(began_at + WATCHER_LAG_MAX);
        budget.expiry_held_until_ms.fetch_max(until.as_millis() as u64, Relaxed);
    }

    /// Call it when the watcher has read all changes.
    pub fn end(&mut self) {
        self.began_at = None;
    }
}

impl BackgroundBudget {
    /// True while a backlog of expired values should wait for a watcher.
    pub(crate) fn is_expiry_held(&self) -> bool {
        self.is_expiry_held_at(monotonic_time())
    }

    fn is_expiry_held_at(&self, now: Duration) -> bool {
        now < Duration::from_millis(self.expiry_held_until_ms.load(Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_waits_for_a_watcher_only_while_it_reads_and_not_for_long() {
        let budget = BackgroundBudget::default();
        let mut lag = WatcherLag::default();
        assert!(!budget.is_expiry_held_at(Duration::ZERO));
        for now in (0..WATCHER_LAG_MAX.as_secs()).map(Duration::from_secs) {
            lag.hold_expiry_at(&budget, now);
            assert!(budget.is_expiry_held_at(now));
            assert!(!budget.is_expiry_held_at(now + EXPIRY_HOLD));
        }
        lag.hold_expiry_at(&budget, WATCHER_LAG_MAX);
        assert!(!budget.is_expiry_held_at(WATCHER_LAG_MAX));

        lag.end();
        lag.hold_expiry_at(&budget, WATCHER_LAG_MAX);
        assert!(budget.is_expiry_held_at(WATCHER_LAG_MAX));
    }
}
