//! Transfers the leadership of a group.
//!
//! Once openraft begins a transfer, the group serves nothing until the next election. So the leader
//! first makes sure that the target can take over. A transfer that is refused before that point
//! costs no election.

use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::{Instant, sleep, timeout_at};

use super::Group;
use super::status::ReplicaRole;
use crate::NodeId;
use crate::error::TransferError;
use crate::limits::{TRANSFER_POLL_INTERVAL, TRANSFER_WAIT_MAX};

/// How long a leader waits for its successor while slow disks prolong the election.
const SLOW_TRANSFER_WAIT_MAX: Duration = Duration::from_secs(10);
/// Before a transfer, the leader waits this long until it has applied its entries.
const TRANSFER_APPLY_WAIT_MAX: Duration = Duration::from_millis(100);

pub(super) struct LeaderTransfer<'a> {
    pub(super) group: &'a Group,
    pub(super) to: NodeId,
}

impl<'a> LeaderTransfer<'a> {
    pub(super) fn run(self) -> BoxFuture<'a, Result<(), TransferError>> {
        Box::pin(async move {
            let Self { group, to } = self;
            let status = group.status();
            if status.leader == Some(to) {
                return Ok(());
            }
            if status.role != ReplicaRole::Leader {
                return Err(TransferError::NotLeader { leader: status.leader });
            }
            if !status.voters.contains(&to) {
                return Err(TransferError::NotVoter { node: to, voters: status.voters });
            }
            if group.is_cut_off_leader() || !group.can_peer_vote(to).await {
                return Err(TransferError::Refused { node: to });
            }
            // A target that lags is refused while writes go on.
            self.wait_for_target().await?;
            // The target gives up unless it has synced all entries within an election timeout.
            let closed_gate = group.entry_gate.lock().await;
            self.wait_for_target().await?;
            self.wait_for_own_apply().await;
            let term = group.status().term;
            group.raft().start_transfer(to).await.map_err(|_| TransferError::Stopped)?;
            drop(closed_gate);
            self.wait_for_successor(term).await
        })
    }

    /// Waits until `to` has synced the entries that were submitted before this call.
    async fn wait_for_target(&self) -> Result<(), TransferError> {
        let Self { group, to } = *self;
        let deadline = Instant::now() + TRANSFER_WAIT_MAX;
        // openraft answers this after it has taken those entries, unless its disk hangs.
        let answer = timeout_at(deadline, group.raft().read_membership()).await;
        let answer = answer.map_err(|_| TransferError::Refused { node: to })?;
        answer.map_err(|_| TransferError::Stopped)?;
        let last = group.last_index();
        loop {
            let Some(progress) = group.replication_progress(to) else {
                return Err(TransferError::NotLeader { leader: group.leader() });
            };
            if group.is_cut_off_leader() {
                return Err(TransferError::Refused { node: to });
            }
            if progress.matched >= Some(last) {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(TransferError::Refused { node: to });
            }
            sleep(TRANSFER_POLL_INTERVAL).await;
        }
    }

    /// The publications of a round are lost if it is applied only after the transfer. A sick replica
    /// may not apply at all, so the wait is short.
    async fn wait_for_own_apply(&self) {
        let group = self.group;
        let deadline = Instant::now() + TRANSFER_APPLY_WAIT_MAX;
        let last = Some(group.last_index());
        while group.shard.applied().map(|id| id.index) < last && Instant::now() < deadline {
            sleep(TRANSFER_POLL_INTERVAL).await;
        }
    }

    /// Waits for the election that ends `term`.
    async fn wait_for_successor(&self, term: u64) -> Result<(), TransferError> {
        let Self { group, to } = *self;
        let started_at = Instant::now();
        loop {
            let status = group.status();
            if status.leader == Some(to) {
                return Ok(());
            }
            let has_other_winner = status.term > term && status.leader.is_some();
            let wait_max = if group.election_pause.is_active() {
                SLOW_TRANSFER_WAIT_MAX
            } else {
                TRANSFER_WAIT_MAX
            };
            if has_other_winner || started_at.elapsed() >= wait_max {
                return Err(TransferError::Refused { node: to });
            }
            sleep(TRANSFER_POLL_INTERVAL).await;
        }
    }
}
