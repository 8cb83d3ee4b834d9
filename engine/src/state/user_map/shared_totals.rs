//! Totals of all users of a shard, updated by each change.
//!
//! With many shards, adding up all buckets instead would take milliseconds, because of cache
//! misses.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::state::users::{MailboxUsage, UserTotals};

/// Totals that several writers update concurrently. A reader may see the new value of one total and
/// the old value of another.
#[derive(Debug, Default)]
pub(super) struct SharedTotals {
    users: AtomicU64,
    sessions: AtomicU64,
    messages: AtomicU64,
    bytes: AtomicU64,
}

impl SharedTotals {
    /// Adjusts the totals after one bucket's totals have changed from `old` to `new`.
    pub(super) fn replace(&self, old: UserTotals, new: UserTotals) {
        let replace = |total: &AtomicU64, old: u64, new: u64| {
            if old != new {
                // A negative difference wraps around. The addition wraps around as well, so the
                // total is correct.
                total.fetch_add(new.wrapping_sub(old), Ordering::Relaxed);
            }
        };
        replace(&self.users, old.users, new.users);
        replace(&self.sessions, old.sessions, new.sessions);
        replace(&self.messages, old.mailboxes.messages, new.mailboxes.messages);
        replace(&self.bytes, old.mailboxes.bytes, new.mailboxes.bytes);
    }

    pub(super) fn load(&self) -> UserTotals {
        let load = |total: &AtomicU64| total.load(Ordering::Relaxed);
        let mailboxes = MailboxUsage { messages: load(&self.messages), bytes: load(&self.bytes) };
        UserTotals { users: load(&self.users), sessions: load(&self.sessions), mailboxes }
    }
}
