//! Checks a leader's lease on the reader's own task, from the metrics that openraft has published.
//!
//! The metrics may lag behind, but that only shortens the lease: until it ends, neither the leader nor
//! a majority grants a vote. The exception is a transfer of leadership, which the metrics do not show.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use futures::FutureExt;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use openraft::{Instant, RaftState, ServerState};
use switchboard_engine::LogId;

use crate::NodeId;
use crate::openraft::GroupRaft;
use crate::openraft::config::ELECTION_TIMEOUT_MAX;
use crate::openraft::convert::to_engine;
use crate::openraft::types::{TypeConfig, vote_parts};

#[derive(Default)]
pub(crate) struct LeaderLease {
    /// Transfers that are not in `given_up_term` yet. A cancelled one stays counted, which is safe.
    transfers: AtomicU64,
    given_up_term: AtomicU64,
}

impl LeaderLease {
    /// Whether the state at `applied` has every acknowledged write. If not, the reader asks openraft.
    pub(crate) fn allows_read(&self, raft: &GroupRaft, applied: Option<LogId>) -> bool {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let voters = || metrics.membership_config.voter_ids();
        let acked = metrics.last_quorum_acked.as_ref();
        let has_lease = voters().eq([metrics.id])
            || acked.is_some_and(|acked| acked.elapsed() < ELECTION_TIMEOUT_MAX);
        // A leader knows what its predecessors committed only once it has an entry of its own term.
        let is_current = applied.is_some_and(|at| at.term == metrics.current_term)
            && applied >= metrics.local_committed.as_ref().map(to_engine);
        // openraft itself transfers the leadership of a node that is no voter.
        let may_transfer = !voters().any(|voter| voter == metrics.id)
            || self.transfers.load(SeqCst) > 0
            || self.given_up_term.load(SeqCst) >= metrics.current_term;
        metrics.state == ServerState::Leader && has_lease && is_current && !may_transfer
    }

    /// Gives up the lease of the current term, and asks `to` to take over.
    pub(crate) async fn transfer(
        &self,
        raft: &GroupRaft,
        to: NodeId,
    ) -> Result<(), Fatal<TypeConfig>> {
        self.transfers.fetch_add(1, SeqCst);
        raft.trigger().transfer_leader(to).boxed().await?;
        let term = |state: &RaftState<TypeConfig>| vote_parts(state.vote_ref()).0;
        self.given_up_term.fetch_max(raft.with_raft_state(term).boxed().await?, SeqCst);
        self.transfers.fetch_sub(1, SeqCst);
        Ok(())
    }
}
