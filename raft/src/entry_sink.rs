//! What the writer of a group needs of the replicated log, and the signal that its leader is cut off.

use std::{
    future::Future,
    pin::Pin,
    sync::atomic::{AtomicBool, Ordering},
};

use bytes::Bytes;
use switchboard_engine::internal::Reply;
use tokio::sync::Notify;

use crate::NodeId;

/// The outcome of a submitted entry.
#[derive(Debug)]
pub(crate) enum EntryOutcome {
    /// The entry was applied. There is one reply for each command.
    Applied(Vec<Reply>),
    /// The entry was refused before it was appended, because the leader has no lease yet.
    LeaseExpired,
    /// The entry was refused before it was appended. Contains the leader if it is known.
    NotLeader(Option<NodeId>),
    /// The entry was refused because the group is stopped.
    Stopped,
    /// The entry may have been applied already, may be applied later, or may never be applied.
    Unknown,
}

/// Resolves when an entry is committed, or else with its outcome.
pub(crate) type CommitFuture = Pin<Box<dyn Future<Output = Result<(), EntryOutcome>> + Send>>;

/// Gets the outcome of a committed entry. It must not block. If the group stops first, it is
/// dropped.
pub(crate) type OutcomeCallback = Box<dyn FnOnce(EntryOutcome) + Send>;

/// Appends entries to a log: to openraft, or in tests to a test double.
pub(crate) trait EntrySink: Send + Sync + 'static {
    /// Whether the log has entries that are not applied yet.
    fn has_unapplied_entries(&self) -> bool;

    /// Whether a commit takes much longer than the work on its commands.
    fn has_slow_disk(&self) -> bool;

    /// Set while no majority answers this leader.
    fn cut_off(&self) -> &CutOffSignal;

    /// Submits an entry. Entries are appended in the order of the calls.
    fn submit(
        &self,
        entry: Bytes,
        on_outcome: OutcomeCallback,
    ) -> impl Future<Output = CommitFuture> + Send;
}

/// Set while a leader is cut off from its majority. `background/heartbeats.rs` decides that.
#[derive(Default)]
pub(crate) struct CutOffSignal {
    is_set: AtomicBool,
    waiters: Notify,
}

impl CutOffSignal {
    pub(crate) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::SeqCst)
    }

    /// Returns true if the signal has changed.
    pub(crate) fn set(&self, is_cut_off: bool) -> bool {
        let has_changed = self.is_set.swap(is_cut_off, Ordering::SeqCst) != is_cut_off;
        if has_changed && is_cut_off {
            self.waiters.notify_waiters();
        }
        has_changed
    }

    /// Resolves once the signal is set.
    pub(crate) async fn wait(&self) {
        // This future gets every notification from its creation on.
        let notified = self.waiters.notified();
        if !self.is_set() {
            notified.await;
        }
    }
}
