//! The wire format of requests and responses between replicas.
//!
//! ```text
//! request    version 1 | kind u8 | body
//!   1 append            vote | log id? (previous) | log id? (committed) | entries u32 | entries
//!       entry           term u64 | index u64 | kind u8 | length u32 | payload
//!                       kind: 0 blank, 1 commands (engine), 2 membership (codec)
//!   2 vote              vote | log id? | transfer u8
//!   3 pre-vote          as vote
//!   4 transfer leader   vote | to u64 | log id?
//!   5 clock
//!   6 may drop replica  node u64
//!   7 is new replica
//! response   version 1 | kind u8 | body
//!   1 appended                       2 partly appended: log id?
//!   3 conflict                       4 higher vote: vote
//!   5 vote: vote | granted u8 | log id?
//!   6 transfer accepted              7 transfer refused, vote changed: vote | vote
//!   8 transfer refused, log not flushed: log id? | log id?
//!   9 clock: Unix ms u64            10 may drop replica: u8
//!  11 is new replica: u8
//! vote       term u64 | node u64 | committed u8
//! log id?    0, or 1 | term u64 | index u64
//! ```
//! Integers are little-endian. A decoded entry is a slice of the message, so it reaches the log
//! without a copy.

use bytes::{BufMut, Bytes, BytesMut};
use openraft::raft::{
    AppendEntriesRequest, TransferLeaderError, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use switchboard_engine::{
    DecodeError, LogId,
    internal::{EntryPayload, codec::ByteReader},
};

use super::{
    convert::{to_engine, to_raft},
    types::RaftLogId,
};
use crate::{
    limits::APPEND_ENTRIES_MAX,
    openraft::{
        codec::{RaftCodecError, put_vote, read_vote},
        convert::{entry_to_raft, payload_to_engine},
        transport::{AppendResponse, PeerRequest, PeerResponse},
        types::{RaftEntry, RaftVote, TypeConfig, vote_parts},
    },
};

const VERSION: u8 = 1;
/// Maximum encoded size of a message, not counting its entries.
const HEADER_BYTES_MAX: usize = 64;

fn put_log_id(out: &mut BytesMut, log_id: Option<RaftLogId>) {
    out.put_u8(u8::from(log_id.is_some()));
    if let Some(log_id) = log_id.as_ref().map(to_engine) {
        out.put_u64_le(log_id.term);
        out.put_u64_le(log_id.index);
    }
}

fn read_log_id(reader: &mut ByteReader) -> Result<Option<RaftLogId>, DecodeError> {
    if !reader.bool("presence of a log id")? {
        return Ok(None);
    }
    let term = reader.u64()?;
    let index = reader.u64()?;
    Ok(Some(to_raft(LogId { term, index })))
}

/// Bytes of an entry without its payload.
const ENTRY_HEADER_BYTES: usize = 8 + 8 + 1 + 4;

impl PeerRequest {
    /// Encodes the request.
    #[must_use]
    pub fn encode(self) -> Bytes {
        let mut out = BytesMut::with_capacity(HEADER_BYTES_MAX);
        out.put_u8(VERSION);
        match self {
            Self::Append(append) | Self::Heartbeat(append) => put_append(&mut out, append),
            Self::Vote(vote) => put_vote_request(&mut out, 2, &vote),
            Self::PreVote(vote) => put_vote_request(&mut out, 3, &vote),
            Self::TransferLeader(transfer) => {
                out.put_u8(4);
                put_vote(&mut out, transfer.from_leader());
                out.put_u64_le(*transfer.to_node_id());
                put_log_id(&mut out, transfer.last_log_id().copied());
            }
            Self::Clock => out.put_u8(5),
            Self::MayDropReplica { node } => {
                out.put_u8(6);
                out.put_u64_le(node);
            }
            Self::IsNewReplica => out.put_u8(7),
        }
        out.freeze()
    }

    /// Decodes what [`Self::encode`] returned.
    pub fn decode(bytes: Bytes) -> Result<Self, RaftCodecError> {
        let mut reader = ByteReader::new(bytes);
        reader.version("peer request", VERSION)?;
        let at = reader.offset();
        let request = match reader.u8()? {
            1 => Self::Append(read_append(&mut reader)?),
            2 => Self::Vote(read_vote_request(&mut reader)?),
            3 => Self::PreVote(read_vote_request(&mut reader)?),
            4 => Self::TransferLeader(TransferLeaderRequest::new(
                read_vote(&mut reader)?,
                reader.u64()?,
                read_log_id(&mut reader)?,
            )),
            5 => Self::Clock,
            6 => Self::MayDropReplica { node: reader.u64()? },
            7 => Self::IsNewReplica,
            tag => return Err(DecodeError::Tag { what: "peer request", tag, at }.into()),
        };
        reader.expect_end()?;
        Ok(request)
    }
}

fn put_append(out: &mut BytesMut, append: AppendEntriesRequest<TypeConfig>) {
    out.put_u8(1);
    put_vote(out, &append.vote);
    put_log_id(out, append.prev_log_id);
    put_log_id(out, append.leader_commit);
    // There are at most `APPEND_ENTRIES_MAX`, and each payload is far below 4 GiB.
    out.put_u32_le(append.entries.len() as u32);
    for entry in append.entries {
        put_entry(out, to_engine(&entry.log_id), payload_to_engine(entry.payload));
    }
}

pub(crate) fn put_entry(out: &mut BytesMut, log_id: LogId, payload: EntryPayload) {
    let (kind, payload) = match payload {
        EntryPayload::Blank => (0, Bytes::new()),
        EntryPayload::Commands(bytes) => (1, bytes),
        EntryPayload::Membership(bytes) => (2, bytes),
    };
    out.reserve(ENTRY_HEADER_BYTES + payload.len());
    out.put_u64_le(log_id.term);
    out.put_u64_le(log_id.index);
    out.put_u8(kind);
    out.put_u32_le(payload.len() as u32);
    out.put_slice(&payload);
}

fn read_append(
    reader: &mut ByteReader,
) -> Result<AppendEntriesRequest<TypeConfig>, RaftCodecError> {
    let vote = read_vote(reader)?;
    let prev_log_id = read_log_id(reader)?;
    let leader_commit = read_log_id(reader)?;
    let at = reader.offset();
    let count = reader.count(ENTRY_HEADER_BYTES)?;
    if count as u64 > APPEND_ENTRIES_MAX {
        return Err(DecodeError::Range { what: "number of entries", at }.into());
    }
    let entries = (0..count).map(|_| read_entry(reader)).collect::<Result<Vec<_>, _>>()?;
    Ok(AppendEntriesRequest { vote, prev_log_id, entries, leader_commit })
}

fn read_entry(reader: &mut ByteReader) -> Result<RaftEntry, RaftCodecError> {
    let (log_id, payload) = read_engine_entry(reader)?;
    entry_to_raft(log_id, payload)
}

pub(crate) fn read_engine_entry(
    reader: &mut ByteReader,
) -> Result<(LogId, EntryPayload), DecodeError> {
    let log_id = LogId { term: reader.u64()?, index: reader.u64()? };
    let at = reader.offset();
    let kind = reader.u8()?;
    let length = reader.u32()? as usize;
    let bytes = reader.bytes(length)?;
    let payload = match kind {
        0 if bytes.is_empty() => EntryPayload::Blank,
        0 => return Err(DecodeError::Range { what: "length of a blank entry", at }),
        1 => EntryPayload::Commands(bytes),
        2 => EntryPayload::Membership(bytes),
        tag => return Err(DecodeError::Tag { what: "entry kind", tag, at }),
    };
    Ok((log_id, payload))
}

fn put_vote_request(out: &mut BytesMut, kind: u8, request: &VoteRequest<TypeConfig>) {
    out.put_u8(kind);
    put_vote(out, &request.vote);
    put_log_id(out, request.last_log_id);
    out.put_u8(u8::from(request.leadership_transfer_from.is_some()));
}

fn read_vote_request(reader: &mut ByteReader) -> Result<VoteRequest<TypeConfig>, DecodeError> {
    let mut request = VoteRequest::new(read_vote(reader)?, read_log_id(reader)?);
    // A transfer begins the term after its leader's. The receiver fills in who led that term.
    let leader = RaftVote::new_committed(vote_parts(&request.vote).0.saturating_sub(1), 0);
    request.leadership_transfer_from = reader.bool("leadership transfer flag")?.then_some(leader);
    Ok(request)
}

impl PeerResponse {
    /// Encodes the response.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(HEADER_BYTES_MAX);
        out.put_u8(VERSION);
        match self {
            Self::Append(AppendResponse::Success) => out.put_u8(1),
            Self::Append(AppendResponse::PartialSuccess(upto)) => {
                out.put_u8(2);
                put_log_id(&mut out, *upto);
            }
            Self::Append(AppendResponse::Conflict) => out.put_u8(3),
            Self::Append(AppendResponse::HigherVote(vote)) => {
                out.put_u8(4);
                put_vote(&mut out, vote);
            }
            Self::Vote(response) => {
                out.put_u8(5);
                put_vote(&mut out, &response.vote);
                out.put_u8(u8::from(response.vote_granted));
                put_log_id(&mut out, response.last_log_id);
            }
            Self::TransferLeader(Ok(())) => out.put_u8(6),
            Self::TransferLeader(Err(TransferLeaderError::VoteChanged { expected, actual })) => {
                out.put_u8(7);
                put_vote(&mut out, expected);
                put_vote(&mut out, actual);
            }
            Self::TransferLeader(Err(TransferLeaderError::LogNotFlushed { expected, actual })) => {
                out.put_u8(8);
                put_log_id(&mut out, *expected);
                put_log_id(&mut out, *actual);
            }
            Self::Clock { unix_ms } => {
                out.put_u8(9);
                out.put_u64_le(*unix_ms);
            }
            Self::MayDropReplica { is_certain } => {
                out.put_u8(10);
                out.put_u8(u8::from(*is_certain));
            }
            Self::IsNewReplica { is_new } => {
                out.put_u8(11);
                out.put_u8(u8::from(*is_new));
            }
        }
        out.freeze()
    }

    /// Decodes what [`Self::encode`] returned.
    pub fn decode(bytes: Bytes) -> Result<Self, RaftCodecError> {
        let mut reader = ByteReader::new(bytes);
        reader.version("peer response", VERSION)?;
        let at = reader.offset();
        let response = match reader.u8()? {
            1 => Self::Append(AppendResponse::Success),
            2 => Self::Append(AppendResponse::PartialSuccess(read_log_id(&mut reader)?)),
            3 => Self::Append(AppendResponse::Conflict),
            4 => Self::Append(AppendResponse::HigherVote(read_vote(&mut reader)?)),
            5 => {
                let vote = read_vote(&mut reader)?;
                let is_granted = reader.bool("granted flag")?;
                Self::Vote(VoteResponse::new(vote, read_log_id(&mut reader)?, is_granted))
            }
            6 => Self::TransferLeader(Ok(())),
            7 => {
                let expected = read_vote(&mut reader)?;
                let actual = read_vote(&mut reader)?;
                Self::TransferLeader(Err(TransferLeaderError::VoteChanged { expected, actual }))
            }
            8 => {
                let expected = read_log_id(&mut reader)?;
                let actual = read_log_id(&mut reader)?;
                Self::TransferLeader(Err(TransferLeaderError::LogNotFlushed { expected, actual }))
            }
            9 => Self::Clock { unix_ms: reader.u64()? },
            10 => Self::MayDropReplica { is_certain: reader.bool("certainty flag")? },
            11 => Self::IsNewReplica { is_new: reader.bool("new replica flag")? },
            tag => return Err(DecodeError::Tag { what: "peer response", tag, at }.into()),
        };
        reader.expect_end()?;
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use switchboard_engine::LogId;

    use super::*;
    use crate::openraft::{convert::to_raft, types::RaftVote};

    fn all_requests() -> Vec<PeerRequest> {
        let vote = RaftVote::new_committed(7, 3);
        let log_id = |index| to_raft(LogId { term: 7, index });
        let entry = |index, payload| entry_to_raft(LogId { term: 7, index }, payload).unwrap();
        let entries = vec![
            entry(5, EntryPayload::Blank),
            entry(6, EntryPayload::Commands(Bytes::from_static(b"commands"))),
        ];
        let mut vote_request = VoteRequest::new(RaftVote::new(8, 1), Some(log_id(6)));
        vote_request.leadership_transfer_from = Some(RaftVote::new_committed(7, 0));
        let prev_log_id = Some(log_id(4));
        let append =
            |entries| AppendEntriesRequest { vote, prev_log_id, entries, leader_commit: None };
        vec![
            PeerRequest::Append(append(entries)),
            PeerRequest::Append(append(Vec::new())),
            PeerRequest::Vote(vote_request.clone()),
            PeerRequest::PreVote(vote_request),
            PeerRequest::TransferLeader(TransferLeaderRequest::new(vote, 2, prev_log_id)),
            PeerRequest::Clock,
            PeerRequest::MayDropReplica { node: 3 },
            PeerRequest::IsNewReplica,
        ]
    }

    #[test]
    fn requests_round_trip() {
        for request in all_requests() {
            let decoded = PeerRequest::decode(request.clone().encode()).unwrap();
            assert_eq!(format!("{decoded:?}"), format!("{request:?}"));
            assert_eq!(decoded.encode(), request.encode());
        }
    }

    #[test]
    fn truncated_requests_and_extra_bytes_are_refused() {
        for bytes in all_requests().into_iter().map(PeerRequest::encode) {
            for length in 0..bytes.len() {
                assert!(PeerRequest::decode(bytes.slice(..length)).is_err(), "{length}");
            }
            let longer = [&bytes[..], &[0]].concat();
            assert!(PeerRequest::decode(longer.into()).is_err());
        }
    }

    #[test]
    fn a_heartbeat_arrives_as_an_append() {
        let Some(PeerRequest::Append(append)) = all_requests().into_iter().nth(1) else {
            panic!("no append without entries");
        };
        let heartbeat = PeerRequest::Heartbeat(append.clone());
        assert!(heartbeat.may_overtake());
        assert_eq!(heartbeat.encode(), PeerRequest::Append(append).encode());
    }

    #[test]
    fn appends_overtake_nothing_even_without_entries() {
        let may_overtake: Vec<bool> =
            all_requests().iter().map(PeerRequest::may_overtake).collect();
        assert_eq!(may_overtake, [false, false, true, true, true, true, true, true]);
    }

    #[test]
    fn version_1_of_requests_is_unchanged() {
        let vote = [1, 7, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 1];
        let append = [&[1], &vote[..], &[0, 0, 0, 0, 0, 0]].concat();
        let request = PeerRequest::decode(append.clone().into()).unwrap();
        assert_eq!(request.encode(), append);
        for (request, golden) in [
            (PeerRequest::Clock, &[1, 5][..]),
            (PeerRequest::MayDropReplica { node: 3 }, &[1, 6, 3, 0, 0, 0, 0, 0, 0, 0]),
            (PeerRequest::IsNewReplica, &[1, 7]),
        ] {
            assert_eq!(&request.encode()[..], golden);
        }
        let unknown_version = PeerRequest::decode(Bytes::from_static(&[2, 5]));
        assert!(matches!(
            unknown_version,
            Err(RaftCodecError::Decode(DecodeError::Version { found: 2, .. }))
        ));
    }

    fn all_responses() -> Vec<PeerResponse> {
        let vote = RaftVote::new(9, 2);
        let at = Some(to_raft(LogId { term: 1, index: 2 }));
        let vote_changed = TransferLeaderError::VoteChanged {
            expected: vote,
            actual: RaftVote::new_committed(10, 1),
        };
        let log_not_flushed = TransferLeaderError::LogNotFlushed { expected: at, actual: None };
        vec![
            PeerResponse::Append(AppendResponse::Success),
            PeerResponse::Append(AppendResponse::PartialSuccess(at)),
            PeerResponse::Append(AppendResponse::Conflict),
            PeerResponse::Append(AppendResponse::HigherVote(vote)),
            PeerResponse::Vote(VoteResponse::new(vote, at, true)),
            PeerResponse::TransferLeader(Ok(())),
            PeerResponse::TransferLeader(Err(vote_changed)),
            PeerResponse::TransferLeader(Err(log_not_flushed)),
            PeerResponse::Clock { unix_ms: 1_700_000_000_000 },
            PeerResponse::MayDropReplica { is_certain: true },
            PeerResponse::IsNewReplica { is_new: true },
        ]
    }

    #[test]
    fn responses_round_trip() {
        for response in all_responses() {
            let decoded = PeerResponse::decode(response.encode()).unwrap();
            assert_eq!(format!("{decoded:?}"), format!("{response:?}"));
        }
    }

    #[test]
    fn truncated_responses_are_refused() {
        for bytes in all_responses().iter().map(PeerResponse::encode) {
            for length in 0..bytes.len() {
                assert!(PeerResponse::decode(bytes.slice(..length)).is_err(), "{length}");
            }
        }
    }

    #[test]
    fn version_1_of_responses_is_unchanged() {
        for (response, golden) in [
            (PeerResponse::Append(AppendResponse::Success), &[1, 1][..]),
            (PeerResponse::Append(AppendResponse::Conflict), &[1, 3]),
            (PeerResponse::TransferLeader(Ok(())), &[1, 6]),
            (PeerResponse::Clock { unix_ms: 258 }, &[1, 9, 2, 1, 0, 0, 0, 0, 0, 0]),
            (PeerResponse::MayDropReplica { is_certain: true }, &[1, 10, 1]),
            (PeerResponse::IsNewReplica { is_new: false }, &[1, 11, 0]),
        ] {
            assert_eq!(&response.encode()[..], golden);
        }
    }
}
