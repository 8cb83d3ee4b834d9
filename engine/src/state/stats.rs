//! Totals of one group, for metrics and operators.

use std::sync::atomic::Ordering;

use super::ReplicatedState;

/// Totals of one group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardStats {
    /// Number of users who have a record.
    pub users: u64,
    /// Number of sessions. Sessions of ended gateway incarnations are included until a sweep
    /// removes them.
    pub sessions: u64,
    /// Number of queued messages. Expired messages are included until they are dropped.
    pub messages: u64,
    /// Total body bytes of the queued messages.
    pub message_bytes: u64,
    /// Number of message ids in the dedup window.
    pub dedup_ids: u64,
    /// How long an id currently stays in the dedup window, in milliseconds of log time.
    pub dedup_horizon_ms: u64,
    /// Log time: the highest timestamp of an applied entry, Unix milliseconds.
    pub log_time_ms: u64,
}

impl ReplicatedState {
    pub(crate) fn stats(&self) -> ShardStats {
        let totals = self.users.totals();
        let header = self.header();
        let dedup = self.dedup.lock();
        ShardStats {
            users: totals.users,
            sessions: totals.sessions,
            messages: totals.mailboxes.messages,
            message_bytes: totals.mailboxes.bytes,
            dedup_ids: dedup.len(),
            dedup_horizon_ms: dedup.horizon_ms(header.log_time_ms, &header.rules),
            log_time_ms: header.log_time_ms,
        }
    }

    pub(crate) fn expired_messages(&self) -> u64 {
        self.expired_messages.load(Ordering::Relaxed)
    }
}
