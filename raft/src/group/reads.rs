//! Decides whether a replica may answer a read, and waits until it may.

use std::sync::Arc;

use openraft::{ServerState, async_runtime::WatchReceiver};
use switchboard_engine::{
    LogId,
    internal::{HandOverPhase, ValueKey},
};
use tokio::sync::{broadcast, watch};
use tokio::time::Instant;

use super::Group;
use crate::error::{BarrierError, WaitError};
use crate::openraft::apply_notifier::AppliedEntry;
use crate::read::{Consistency, Staleness};
use crate::{planted_bugs, tasks};

/// A hand-over goes on without a replica that is further behind its leader.
const HAND_OVER_STALENESS_MS_MAX: u64 = 5_000;

/// Reads: how fresh the state is, and when an entry is applied.
impl Group {
    /// Waits until a read of [`Self::shard`] is as fresh as required, and returns how stale it may
    /// be. Concurrent calls share one check of leadership.
    pub async fn barrier(&self, consistency: Consistency) -> Result<Staleness, BarrierError> {
        match consistency {
            Consistency::Local if !self.health.has_diverged() => return Ok(self.staleness()),
            _ if self.is_withdrawn() => {
                return Err(BarrierError::NotLeader { leader: self.leader() });
            }
            Consistency::Local => {}
            Consistency::Lease if self.has_lease() => {}
            Consistency::Lease => self.lease_barrier.wait().await?,
            Consistency::Linearizable => self.read_index_barrier.wait().await?,
        }
        Ok(Staleness::fresh(self.shard.applied()))
    }

    /// Whether a read with [`Consistency::Lease`] can be answered at this moment, without waiting.
    #[must_use]
    pub fn has_lease(&self) -> bool {
        !self.is_withdrawn() && self.raft.has_lease(&self.shard)
    }

    /// False once the group has handed this user or key over. Ask *after* a read.
    #[must_use]
    pub fn owns(&self, routing_key: &[u8]) -> bool {
        self.shard.range().contains(routing_key) || planted_bugs::READ_AFTER_SEAL.is_planted()
    }

    /// False if the replica is empty, has diverged, or may have dropped the user after a hand-over.
    #[doc(hidden)]
    #[must_use]
    pub fn has_data_of(&self, user: &[u8]) -> bool {
        // The answer to a write from just before a seal may still need the user's data.
        let has_user = self.owns(user) || self.hand_over_phase() == Some(HandOverPhase::Sealed);
        has_user && self.shard.applied().is_some() && !self.health.has_diverged()
    }

    /// Like [`Self::owns`], but knows the hash tags in the keys of values.
    #[must_use]
    pub fn owns_value(&self, key: &ValueKey) -> bool {
        self.shard.owns_value(key) || planted_bugs::READ_AFTER_SEAL.is_planted()
    }

    /// How stale a read of this replica may be at this moment.
    #[must_use]
    pub fn staleness(&self) -> Staleness {
        let applied = self.shard.applied();
        // A replica that installs a snapshot is empty, however recently it was fresh.
        let follower_age = applied.and_then(|at| self.freshness.age(at.index));
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let staleness = Staleness::of_replica(&metrics, applied, follower_age);
        if metrics.state == ServerState::Leader && staleness.ms == Some(0) {
            self.freshness.note_lead();
        }
        staleness
    }

    /// Whether this replica is recent enough to take part in a hand-over.
    pub(crate) fn is_current(&self) -> bool {
        let is_recent = self.staleness().ms.is_some_and(|ms| ms <= HAND_OVER_STALENESS_MS_MAX);
        let is_usable = self.shard().is_initialized() && !self.is_withdrawn();
        is_usable && (is_recent || self.status().voters == [self.node_id()])
    }

    /// Waits until the entry at `index` is applied on this node.
    pub async fn wait_applied(&self, index: u64, deadline: Instant) -> Result<(), WaitError> {
        let is_reached = |applied: &Option<LogId>| applied.is_some_and(|at| at.index >= index);
        if is_reached(&self.shard.applied()) {
            return Ok(());
        }
        let mut applied = self.notifier.watch_applied();
        let reached = async {
            while !is_reached(&applied.borrow_and_update()) {
                tasks::changed(&mut applied).await.map_err(|_| WaitError::Stopped)?;
            }
            Ok(())
        };
        tokio::time::timeout_at(deadline, reached)
            .await
            .unwrap_or(Err(WaitError::Timeout { index }))
    }

    /// Returns a receiver for the log id of the last entry that is applied on this node.
    #[must_use]
    pub fn watch_applied(&self) -> watch::Receiver<Option<LogId>> {
        self.notifier.watch_applied()
    }

    /// Subscribes to the command entries that this node applies from now on.
    ///
    /// A receiver that falls behind by more than [`crate::limits::APPLIED_EVENTS_MAX`] entries gets
    /// an error that says how many entries it missed.
    #[must_use]
    pub fn applied_events(&self) -> broadcast::Receiver<Arc<AppliedEntry>> {
        self.notifier.subscribe()
    }
}
