//! Drops expired messages, without a timer.
//!
//! - A command drops the expired messages of each mailbox that it accesses. Reads skip expired
//!   messages. So replies and reads never count an expired message.
//! - To reach mailboxes that no command accesses, `apply` also scans the buckets round-robin. Log
//!   time is divided into 32 ms slots, and each slot maps to one bucket. Applying an entry scans
//!   the buckets of the slots that have passed since the previous entry.
//!
//! The visited buckets depend only on the timestamps of the entries, so all replicas drop the same
//! messages at the same entry.

use std::sync::atomic::Ordering;

use super::{history, user_map::UserView};
use crate::{
    Rules,
    limits::{EXPIRY_SLOT_MS, USER_BUCKETS},
    state::ReplicatedState,
};

impl ReplicatedState {
    /// Drops expired messages from the buckets whose time slots have passed between `previous_ms`
    /// and `now_ms`, and cleans up the same buckets of the access table.
    pub(in crate::state) fn drop_expired(
        &self,
        previous_ms: u64,
        now_ms: u64,
        rules: &Rules,
        format: u8,
    ) {
        let from = previous_ms / EXPIRY_SLOT_MS;
        let to = now_ms / EXPIRY_SLOT_MS;
        let buckets = USER_BUCKETS as u64;
        // One round visits every bucket, so one round is enough even after a long pause.
        for slot in to.saturating_sub(buckets).max(from)..to {
            let index = usize::try_from((slot + 1) % buckets).unwrap_or(0);
            self.clean_access_bucket(index, now_ms);
            if self.users.may_have_expired(index, now_ms) {
                let is_affected = |user: UserView<'_>| user.next_expiry_ms() <= now_ms;
                self.users.write_bucket(index, is_affected, |_, user| {
                    user.for_each_device(|device| {
                        let expired = history::drop_expired(device, now_ms, rules, format);
                        self.expired_messages.fetch_add(expired, Ordering::Relaxed);
                    });
                });
            }
        }
    }

    /// No message or value expires before the returned time; `None` if nothing expires.
    pub(crate) fn next_expiry_ms(&self) -> Option<u64> {
        let values = self.values.table.lock();
        let value_ms = if values.is_flushing() { Some(0) } else { values.next_expiry_ms() };
        drop(values);
        self.users.next_expiries_ms().chain(value_ms).min().filter(|at_ms| *at_ms != u64::MAX)
    }
}
