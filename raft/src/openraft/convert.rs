//! Conversions between openraft's types and the engine's.

use bytes::Bytes;
use switchboard_engine::{LogId, internal::EntryPayload as EnginePayload};

use super::codec::{RaftCodecError, decode_membership, encode_membership};
use super::types::{
    CommittedLeaderId, EntryData, RaftEntry, RaftLogId, RaftPayload, StoredMembership,
};

pub(crate) fn to_engine(log_id: &RaftLogId) -> LogId {
    LogId { term: log_id.leader_id.term, index: log_id.index }
}

pub(crate) fn to_raft(log_id: LogId) -> RaftLogId {
    RaftLogId::new(CommittedLeaderId::new(log_id.term), log_id.index)
}

/// Converts the payload of an entry for the engine's log.
pub(crate) fn payload_to_engine(payload: RaftPayload) -> EnginePayload {
    match payload {
        RaftPayload::Blank => EnginePayload::Blank,
        RaftPayload::Normal(data) => EnginePayload::Commands(data.0),
        RaftPayload::Membership(membership) => {
            EnginePayload::Membership(encode_membership(&membership))
        }
    }
}

/// Converts an entry of the engine's log for openraft.
pub(crate) fn entry_to_raft(
    log_id: LogId,
    payload: EnginePayload,
) -> Result<RaftEntry, RaftCodecError> {
    let payload = match payload {
        EnginePayload::Blank => RaftPayload::Blank,
        EnginePayload::Commands(bytes) => RaftPayload::Normal(EntryData(bytes)),
        EnginePayload::Membership(bytes) => RaftPayload::Membership(decode_membership(bytes)?),
    };
    Ok(RaftEntry { log_id: to_raft(log_id), payload })
}

/// Decodes the membership stored in a shard's state into openraft's type.
pub(crate) fn decode_stored_membership(
    membership: Option<(LogId, Bytes)>,
) -> Result<StoredMembership, RaftCodecError> {
    match membership {
        None => Ok(StoredMembership::default()),
        Some((log_id, bytes)) => {
            Ok(StoredMembership::new(Some(to_raft(log_id)), decode_membership(bytes)?))
        }
    }
}
