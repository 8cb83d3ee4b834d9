//! The adapter between openraft and the engine.
//!
//! openraft implements the Raft protocol. This module gives it a log ([`log_store`]), a state
//! machine ([`state_machine`]) and a network ([`network`]). The rest of the crate sees openraft
//! through the types of this module, and other crates see engine types only.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use openraft::metrics::WaitError;
use openraft::{Raft, RaftMetrics, RaftState, ReadPolicy, ServerState};

use self::config::{ELECTION_TIMEOUT_MAX, ELECTION_TIMEOUT_MIN, ElectionTiming};
use self::state_machine::StateMachine;
use self::types::{TypeConfig, vote_parts};
use crate::NodeId;
use crate::entry_sink::CutOffSignal;

pub(crate) mod append_coalescing;
pub(crate) mod apply_notifier;
pub(crate) mod catch_ups;
mod checkpoint_wait;
pub(crate) mod codec;
pub(crate) mod config;
pub(crate) mod convert;
pub(crate) mod election_pause;
pub(crate) mod entry_sink;
pub(crate) mod lease_instant;
pub(crate) mod log_store;
pub(crate) mod network;
pub(crate) mod runtime;
pub(crate) mod snapshot;
pub(crate) mod state_machine;
#[cfg(test)]
mod storage_suite;
pub(crate) mod transport;
pub(crate) mod types;
mod watch;
pub(crate) mod wire;

/// The openraft handle of one group. Clones are handles of the same group.
///
/// To find out whether a future is `Send`, the compiler checks every type inside it, and openraft's
/// futures contain hundreds of types. With a trait object and boxed futures, the compiler checks
/// these types once. With the concrete types, it would check them again for each async function
/// that uses a group, in every crate. This would take most of the time of a build.
#[derive(Clone)]
pub(crate) struct GroupRaft {
    raft: Arc<dyn AsRef<OpenRaft> + Send + Sync>,
    /// Whether openraft's lease is longer than the one that every follower respects.
    has_long_lease: bool,
    cut_off: Arc<CutOffSignal>,
}

type OpenRaft = Raft<TypeConfig, StateMachine>;

impl GroupRaft {
    /// True if this replica leads, and `shard` has all that is committed.
    pub(crate) fn has_lease(&self, shard: &switchboard_engine::internal::Shard) -> bool {
        let applied = || shard.applied().map(|at| at.index);
        self.read_index_by_lease().is_some_and(|index| applied() >= Some(index))
    }

    pub(crate) fn new(raft: OpenRaft, timing: ElectionTiming) -> Self {
        Self {
            raft: Arc::new(Box::new(raft)),
            has_long_lease: timing.0 > ELECTION_TIMEOUT_MIN,
            cut_off: Arc::default(),
        }
    }

    pub(crate) fn cut_off(&self) -> &CutOffSignal {
        &self.cut_off
    }

    /// Reads the members from openraft's state. Its metrics are empty for a moment after a start.
    pub(crate) fn read_membership(
        &self,
    ) -> BoxFuture<'_, Result<LatestMembership, Fatal<TypeConfig>>> {
        Box::pin(self.with_raft_state(LatestMembership::of))
    }

    /// The voters other than this replica, from openraft's metrics.
    pub(crate) fn other_voters(&self) -> Vec<NodeId> {
        let metrics = self.metrics().borrow_watched().clone();
        metrics.membership_config.voter_ids().filter(|voter| *voter != metrics.id).collect()
    }

    /// Makes the replica a candidate without waiting for an election timeout.
    pub(crate) fn start_election(&self) -> BoxFuture<'_, Result<(), Fatal<TypeConfig>>> {
        Box::pin(async { self.trigger().elect(false).await })
    }

    /// Gives up the lease, and asks `to` to take over.
    pub(crate) fn start_transfer(
        &self,
        to: NodeId,
    ) -> BoxFuture<'_, Result<(), Fatal<TypeConfig>>> {
        Box::pin(async move { self.trigger().transfer_leader(to).await })
    }

    /// The index that a read has to wait for, if this replica leads and has a valid lease.
    pub(crate) fn read_index_by_lease(&self) -> Option<u64> {
        // Without a lease, openraft passes the question on to its core, which this spares followers.
        if self.server_metrics().borrow_watched().state != ServerState::Leader {
            return None;
        }
        if self.has_long_lease && !self.has_default_lease() {
            return None;
        }
        let linearizer = self.get_local_read_linearizer(ReadPolicy::LeaseRead).now_or_never()?;
        Some(linearizer.ok()?.read_log_id().index())
    }

    fn has_default_lease(&self) -> bool {
        let metrics = self.metrics();
        let metrics = metrics.borrow_watched();
        let age = metrics.last_quorum_acked.map(|at| at.elapsed());
        age.is_some_and(|age| age < ELECTION_TIMEOUT_MAX)
            || metrics.membership_config.voter_ids().eq([metrics.id])
    }

    /// Waits until the metrics meet a condition. `what` describes the condition in the error.
    pub(crate) fn wait_until<'a>(
        &'a self,
        what: &'static str,
        wait_max: Duration,
        is_met: &'a (dyn Fn(&RaftMetrics<TypeConfig>) -> bool + Sync),
    ) -> BoxFuture<'a, Result<(), WaitError>> {
        Box::pin(async move { self.wait(Some(wait_max)).metrics(is_met, what).await.map(drop) })
    }
}

impl Deref for GroupRaft {
    type Target = OpenRaft;

    fn deref(&self) -> &OpenRaft {
        (*self.raft).as_ref()
    }
}

/// The latest membership in this replica's log, committed or not.
pub(crate) struct LatestMembership {
    pub(crate) voters: BTreeSet<NodeId>,
    /// During joint consensus, the voters of the new configuration.
    pub(crate) next_voters: BTreeSet<NodeId>,
    /// Voters and learners.
    pub(crate) nodes: BTreeSet<NodeId>,
    pub(crate) is_joint: bool,
    pub(crate) is_committed: bool,
    /// Log index of the membership entry.
    pub(crate) changed_at: Option<u64>,
    /// The current term of the replica.
    pub(crate) term: u64,
}

impl LatestMembership {
    fn of(state: &RaftState<TypeConfig>) -> Self {
        let effective = state.membership_state.effective();
        let membership = effective.membership();
        let committed = state.membership_state.committed();
        Self {
            voters: membership.voter_ids().collect(),
            next_voters: membership.get_joint_config().last().cloned().unwrap_or_default(),
            nodes: membership.nodes().map(|(id, ())| *id).collect(),
            is_joint: membership.get_joint_config().len() > 1,
            is_committed: effective.log_id() == committed.log_id(),
            changed_at: effective.log_id().map(|at| at.index),
            term: vote_parts(state.vote_ref()).0,
        }
    }
}
