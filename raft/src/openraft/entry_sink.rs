//! Submits the proposer's entries to openraft.

use bytes::Bytes;
use openraft::errors::{ClientWriteError, ForwardReason, ForwardToLeader};

use super::GroupRaft;
use super::types::{EntryData, Responder, TypeConfig};
use crate::propose::entry_sink::{EntryInFlight, EntryOutcome, EntrySink};

/// Writes entries to one group.
pub(crate) struct RaftEntrySink(pub(crate) GroupRaft);

impl EntrySink for RaftEntrySink {
    async fn submit(&self, entry: Bytes) -> EntryInFlight {
        let (responder, committed, completed) = Responder::new();
        let submitted = self.0.client_write_ff(EntryData(entry), Some(responder)).await;
        let is_stopped = submitted.is_err();
        EntryInFlight {
            committed: Box::pin(async move { committed.await.map(drop).map_err(drop) }),
            outcome: Box::pin(async move {
                match completed.await {
                    _ if is_stopped => EntryOutcome::Stopped,
                    Ok(Ok(response)) => EntryOutcome::Applied(response.data.into_vec()),
                    Ok(Err(ClientWriteError::ForwardToLeader(forward))) => {
                        to_refusal_outcome(&forward)
                    }
                    // The entry was discarded, or openraft stopped and dropped the responder.
                    Ok(Err(_)) | Err(_) => EntryOutcome::Unknown,
                }
            }),
        }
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
