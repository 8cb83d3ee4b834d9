//! Background work of a replica, done in pieces that the node's budget paces.

use std::sync::Arc;
use std::time::Duration;

use switchboard_engine::internal::{Command, budget::Urgency};
use tokio::runtime::Handle;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use super::Group;

/// Background work.
impl Group {
    /// The runtime that applies the replica's entries.
    #[must_use]
    pub fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Commits commands that count for `pieces` of work, and then pauses. Returns false on failure.
    pub(crate) async fn propose_pieces(&self, commands: Vec<Command>, pieces: u32) -> bool {
        let began_at = Instant::now();
        let Ok(replies) = self.propose(commands) else { return false };
        let is_committed = replies.await.is_ok();
        let each = began_at.elapsed() / pieces;
        let pauses = (0..pieces).map(|_| self.log.budget().charge(Urgency::Normal, each));
        // Each pause ends after those before it.
        pause(pauses.max().unwrap_or_default()).await;
        is_committed
    }

    /// Moves all values to new allocations; see `Shard::defragment_values`.
    ///
    /// It runs on the replica's event loop in short steps, because an allocator frees a page sooner
    /// for the thread that has filled it.
    pub async fn defragment_values(&self) {
        let shard = Arc::downgrade(&self.shard);
        let budget = self.log.budget().clone();
        let steps = self.runtime.spawn(async move {
            let mut next = Some(0);
            while let Some(cursor) = next {
                let began_at = Instant::now();
                next = shard.upgrade().and_then(|it| it.defragment_values(cursor));
                pause(budget.charge(Urgency::Normal, began_at.elapsed())).await;
            }
        });
        // The task fails only if its runtime ends.
        drop(steps.await);
    }
}

/// Tokio rounds each sleep up to a millisecond, also one of no length.
async fn pause(duration: Duration) {
    if duration.is_zero() { yield_now().await } else { sleep(duration).await }
}
