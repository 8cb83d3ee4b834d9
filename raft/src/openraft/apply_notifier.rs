//! Notifies the other parts of a group about applied entries.

use std::sync::Arc;

use bytes::Bytes;
use switchboard_engine::{
    LogId,
    internal::{Command, EntryPayload, EntryReader, Reply},
};
use tokio::sync::{broadcast, watch};

use super::types::Replies;
use crate::limits::APPLIED_EVENTS_MAX;
use crate::time::log_time::LogTime;

/// An applied entry of commands, for the subscribers of a group.
#[derive(Debug)]
pub struct AppliedEntry {
    /// The entry's log id.
    pub log_id: LogId,
    /// The log time at which its commands were applied.
    pub stamp_ms: u64,
    commands: Bytes,
    replies: Replies,
}

impl AppliedEntry {
    /// The replies alone, which need no decoding.
    #[must_use]
    pub fn replies(&self) -> &[Reply] {
        self.replies.as_slice()
    }

    /// Each command with its reply, in order. Commands share the memory of the entry.
    pub fn items(&self) -> impl Iterator<Item = (Command, &Reply)> {
        // The entry was applied, so decoding succeeds. If it did not, the iterator would be empty.
        EntryReader::new(self.commands.clone())
            .into_iter()
            .flatten()
            .map_while(Result::ok)
            .map(|decoded| decoded.command)
            .zip(self.replies.as_slice())
    }
}

/// Publishes each applied entry to `LogTime`, to waiters for an index, and to subscribers.
pub(crate) struct ApplyNotifier {
    pub(crate) log_time: Arc<LogTime>,
    /// The last entry in the log when the group was opened. Entries up to this log id may have old
    /// timestamps, so they do not show the current time.
    last_at_open: Option<LogId>,
    applied: watch::Sender<Option<LogId>>,
    entries: broadcast::Sender<Arc<AppliedEntry>>,
}

impl ApplyNotifier {
    pub(crate) fn new(
        log_time: Arc<LogTime>,
        applied: Option<LogId>,
        last_at_open: Option<LogId>,
    ) -> Self {
        Self {
            log_time,
            last_at_open,
            applied: watch::Sender::new(applied),
            entries: broadcast::Sender::new(APPLIED_EVENTS_MAX),
        }
    }

    /// Returns a receiver for the log id of the last applied entry.
    pub(crate) fn watch_applied(&self) -> watch::Receiver<Option<LogId>> {
        self.applied.subscribe()
    }

    /// Subscribes to the command entries that are applied from now on.
    pub(crate) fn subscribe(&self) -> broadcast::Receiver<Arc<AppliedEntry>> {
        self.entries.subscribe()
    }

    pub(super) fn notify_entry(&self, log_id: LogId, payload: EntryPayload, replies: &Replies) {
        let stamped = match payload {
            EntryPayload::Commands(commands) => {
                EntryReader::new(commands.clone()).ok().map(|it| (it.stamp_ms(), commands))
            }
            _ => None,
        };
        // Whoever sees the entry as applied may read the time.
        match stamped {
            Some((stamp_ms, _)) if Some(log_id) > self.last_at_open => {
                self.log_time.observe(stamp_ms)
            }
            Some((stamp_ms, _)) => self.log_time.raise_floor(stamp_ms),
            None => {}
        }
        if let Some((stamp_ms, commands)) = stamped
            && self.entries.receiver_count() > 0
        {
            let entry = AppliedEntry { log_id, stamp_ms, commands, replies: replies.clone() };
            // An error means that the last subscriber has left meanwhile.
            let _ = self.entries.send(Arc::new(entry));
        }
        // This comes last, because some subscribers read their entries only when the log id changes.
        self.applied.send_replace(Some(log_id));
    }

    /// Notifies waiters that a snapshot has replaced the state.
    pub(super) fn notify_snapshot(&self, applied: Option<LogId>, log_time_ms: u64) {
        self.log_time.observe(log_time_ms);
        self.applied.send_replace(applied);
    }
}

#[cfg(test)]
mod tests {
    use std::{thread, time::Duration};

    use switchboard_engine::{ManualClock, internal::EntryBuilder};

    use super::*;
    use crate::time::clocks::ClusterClocks;

    #[test]
    fn subscribers_have_an_entry_before_its_log_id_wakes_them() {
        let clock = Arc::new(ManualClock::at_unix_ms(1_000));
        let log_time = Arc::new(LogTime::new(Arc::new(ClusterClocks::without_peers(clock)), 0));
        let notifier = ApplyNotifier::new(log_time, None, None);
        let entries = notifier.subscribe();
        let applied = notifier.watch_applied();
        let payload = EntryPayload::Commands(EntryBuilder::new(1_000).finish());
        thread::scope(|scope| {
            // The log id cannot change while it is borrowed.
            let _borrowed = applied.borrow();
            scope.spawn(|| notifier.notify_entry(LogId::new(1, 1), payload, &Replies::default()));
            let has_arrived = (0..10_000).any(|_| {
                thread::sleep(Duration::from_millis(1));
                !entries.is_empty()
            });
            assert!(has_arrived);
        });
    }
}
