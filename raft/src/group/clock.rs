//! The log time and the date of a group, and the ticks that make its data expire.

use switchboard_engine::internal::Command;

use super::Group;
use crate::time::{log_time::LogTime, to_unix_us};

/// The time of the group.
impl Group {
    /// The timestamp that this node would write on an entry now.
    /// `Shard::calendar` gives its date.
    #[must_use]
    pub fn log_time_now_ms(&self) -> u64 {
        self.log_time().now_ms()
    }

    /// The group's current date, in Unix milliseconds.
    #[must_use]
    pub fn date_now_ms(&self) -> u64 {
        self.shard.calendar().to_unix_ms(self.log_time_now_ms())
    }

    /// The group's current date, in Unix microseconds. No two calls on this replica get the same one.
    #[doc(hidden)]
    #[must_use]
    pub fn take_date_us(&self) -> u64 {
        to_unix_us(self.log_time().take_now_us(), self.shard.calendar().offset_ms())
    }

    /// Like [`Self::log_time_now_ms`], but `None` after a restart, until a majority's clocks are
    /// known.
    #[must_use]
    pub fn known_time_ms(&self) -> Option<u64> {
        self.log_time().can_stamp().then(|| self.log_time_now_ms())
    }

    pub(crate) fn log_time(&self) -> &LogTime {
        &self.notifier.log_time
    }

    /// Proposes a tick if this replica leads and something in its shard is due to expire. Returns
    /// whether it did.
    pub(crate) fn tick_if_due(&self) -> bool {
        // Only the leader calls `next_due_ms`, because it scans every bucket of the shard.
        let is_due = || {
            let due_ms = self.shard.next_due_ms();
            due_ms.is_some_and(|due_ms| due_ms <= self.log_time_now_ms())
        };
        // The reply does not matter: the tick is repeated while anything expired remains.
        self.is_leader() && is_due() && self.propose(vec![Command::Tick]).is_ok()
    }
}
