//! Encodes and decodes `PeerResponse`.

use bytes::{BufMut, Bytes, BytesMut};
use openraft::raft::{TransferLeaderError, VoteResponse};
use switchboard_engine::DecodeError;
use switchboard_engine::codec::ByteReader;

use super::{HEADER_BYTES_MAX, VERSION, put_log_id, read_log_id};
use crate::openraft::codec::{RaftCodecError, put_vote, read_vote};
use crate::openraft::transport::{AppendResponse, PeerResponse};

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
    use crate::openraft::convert::to_raft;
    use crate::openraft::types::RaftVote;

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
    fn version_1_is_unchanged() {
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
