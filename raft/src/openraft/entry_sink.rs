//! Submits the writer's entries to openraft.

use std::sync::Arc;

use bytes::Bytes;
use openraft::errors::{ClientWriteError, ForwardReason, ForwardToLeader};
use openraft::raft::ClientWriteResult;
use switchboard_engine::{
    LogId,
    internal::{Shard, log::Log},
};
use tokio::sync::{Mutex, oneshot, watch};

use super::GroupRaft;
use super::types::{EntryData, EntryResponder, TypeConfig};
use crate::entry_sink::{CommitFuture, CutOffSignal, EntryOutcome, EntrySink, OutcomeCallback};

/// Writes entries to one group.
pub(crate) struct RaftEntrySink {
    pub(crate) raft: GroupRaft,
    pub(crate) log: Log,
    pub(crate) shard: Arc<Shard>,
    pub(crate) applied: watch::Receiver<Option<LogId>>,
    /// Held while an entry is passed to openraft. A transfer of leadership holds it to stop
    /// entries.
    pub(crate) gate: Arc<Mutex<()>>,
}

impl EntrySink for RaftEntrySink {
    fn has_unapplied_entries(&self) -> bool {
        self.log.group_state(self.shard.group()).last > *self.applied.borrow()
    }

    fn has_slow_disk(&self) -> bool {
        self.log.has_slow_disk()
    }

    fn cut_off(&self) -> &CutOffSignal {
        self.raft.cut_off()
    }

    async fn submit(&self, entry: Bytes, on_outcome: OutcomeCallback) -> CommitFuture {
        let _gate = self.gate.lock().await;
        let entry = self.shard.pace_expiry(entry);
        let (sender, committed) = oneshot::channel();
        let on_result = Box::new(|result| on_outcome(to_outcome(result)));
        let responder = EntryResponder { committed: Some(sender), on_result };
        let is_stopped =
            self.raft.client_write_ff(EntryData(entry), Some(responder)).await.is_err();
        Box::pin(async move {
            match committed.await {
                Ok(committed) => committed.map_err(to_outcome),
                Err(_) if is_stopped => Err(EntryOutcome::Stopped),
                // openraft has stopped and dropped the responder.
                Err(_) => Err(EntryOutcome::Unknown),
            }
        })
    }
}

fn to_outcome(result: ClientWriteResult<TypeConfig>) -> EntryOutcome {
    match result {
        Ok(response) => EntryOutcome::Applied(response.data.into_vec()),
        Err(ClientWriteError::ForwardToLeader(forward)) => to_refusal_outcome(&forward),
        // This node has discarded the entry, but another one may have it.
        Err(_) => EntryOutcome::Unknown,
    }
}

/// The outcome of an entry that openraft refused before it appended it.
fn to_refusal_outcome(forward: &ForwardToLeader<TypeConfig>) -> EntryOutcome {
    match forward.reason {
        ForwardReason::LeaseExpired => EntryOutcome::LeaseExpired,
        ForwardReason::NotLeader | ForwardReason::LeadershipTransfer => {
            EntryOutcome::NotLeader(forward.leader_id)
        }
    }
}
