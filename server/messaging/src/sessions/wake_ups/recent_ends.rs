//! Remembers the sessions that have just ended with a message unread. Does no I/O.

use std::collections::HashMap;

use switchboard_engine::DeviceId;

use crate::limits::RECONNECT_GRACE;

/// An end is remembered for one or two such periods. A gateway notices a dead connection sooner.
const PERIOD_MS: u64 = 180_000;
/// A period ends early with this many ends.
const ENDS_PER_PERIOD_MAX: usize = 64 * 1024;

struct SessionEnd {
    epoch: u64,
    /// Unix milliseconds.
    at_ms: u64,
}

/// A session that begins within the grace of an earlier one keeps that one's wake-up away. A phone in a
/// tunnel may lose it too, before it has read anything. So it inherits the earlier one's messages.
///
/// A session that a wake-up has caused begins after the grace, and inherits nothing.
#[derive(Default)]
pub(crate) struct RecentEnds {
    current: HashMap<DeviceId, SessionEnd>,
    previous: HashMap<DeviceId, SessionEnd>,
    /// Log time.
    period_began_at_ms: u64,
}

impl RecentEnds {
    pub(super) fn forget_old(&mut self, log_time_ms: u64) {
        let is_over = log_time_ms.saturating_sub(self.period_began_at_ms) >= PERIOD_MS;
        if is_over || self.current.len() >= ENDS_PER_PERIOD_MAX {
            self.previous = std::mem::take(&mut self.current);
            self.period_began_at_ms = log_time_ms;
        }
    }

    pub(super) fn insert(&mut self, device: DeviceId, epoch: u64, at_ms: u64) {
        self.current.insert(device, SessionEnd { epoch, at_ms });
    }

    /// The epoch that a session inherits, if it has begun at `connected_at_ms`.
    pub(super) fn find_epoch(&self, device: &DeviceId, connected_at_ms: u64) -> Option<u64> {
        let end = self.current.get(device).or_else(|| self.previous.get(device))?;
        let pause_ms = connected_at_ms.saturating_sub(end.at_ms);
        (u128::from(pause_ms) < RECONNECT_GRACE.as_millis()).then_some(end.epoch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_session_that_begins_within_the_grace_of_a_recent_end_inherits_its_epoch() {
        let bob = DeviceId::new("bob", 2);
        let mut recent = RecentEnds::default();
        recent.insert(bob.clone(), 7, 10_000);
        let inherited = [9_000, 11_999, 12_000].map(|at_ms| recent.find_epoch(&bob, at_ms));
        assert_eq!(inherited, [Some(7), Some(7), None]);
        recent.forget_old(PERIOD_MS);
        assert_eq!(recent.find_epoch(&bob, 10_000), Some(7));
        recent.forget_old(2 * PERIOD_MS);
        assert_eq!(recent.find_epoch(&bob, 10_000), None);
    }
}
