//! The encoding of votes and memberships, used in the log and on the wire.
//!
//! ```text
//! vote        version 1 | term u64 | node u64 | committed u8                           18 bytes
//! membership  version 1 | configs u8 | configs × (voters u16 | voters × id u64)
//!                       | nodes u16 | nodes × id u64
//! ```
//! Integers are little-endian. A membership has two configurations during joint consensus, and
//! otherwise one. `nodes` are voters and learners. Ids are in ascending order, so equal memberships
//! have equal bytes.

use std::collections::BTreeSet;

use bytes::{BufMut, Bytes, BytesMut};
use switchboard_engine::DecodeError;
use switchboard_engine::internal::codec::ByteReader;

use super::types::{RaftMembership, RaftVote, vote_parts};
use crate::NodeId;
use crate::planted_bugs;

const VERSION: u8 = 1;

/// Why bytes from the log or a peer are invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RaftCodecError {
    /// A field is invalid, or bytes are missing or left over.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// The membership is contradictory.
    #[error("invalid membership: {reason}")]
    Membership {
        /// The reason that openraft gives.
        reason: String,
    },
}

/// Encodes a vote with a format version.
#[must_use]
pub fn encode_vote(vote: &RaftVote) -> Bytes {
    let mut out = BytesMut::with_capacity(18);
    out.put_u8(VERSION);
    put_vote(&mut out, vote);
    out.freeze()
}

/// Decodes what [`encode_vote`] returned.
pub fn decode_vote(bytes: &[u8]) -> Result<RaftVote, RaftCodecError> {
    let mut reader = ByteReader::new(Bytes::copy_from_slice(bytes));
    reader.version("vote", VERSION)?;
    let vote = read_vote(&mut reader)?;
    reader.expect_end()?;
    Ok(vote)
}

/// Encodes a vote into `out`, without the version byte.
pub(super) fn put_vote(out: &mut BytesMut, vote: &RaftVote) {
    let (term, node) = vote_parts(vote);
    out.put_u64_le(term);
    out.put_u64_le(node);
    out.put_u8(u8::from(vote.committed));
}

pub(super) fn read_vote(reader: &mut ByteReader) -> Result<RaftVote, DecodeError> {
    let term = reader.u64()?;
    let node = reader.u64()?;
    let is_committed = reader.bool("committed flag of a vote")?;
    Ok(if is_committed { RaftVote::new_committed(term, node) } else { RaftVote::new(term, node) })
}

pub(crate) fn encode_membership(membership: &RaftMembership) -> Bytes {
    let mut out = BytesMut::new();
    let mut configs = &membership.get_joint_config()[..];
    if planted_bugs::SKIPPED_JOINT_STEP.is_planted() {
        configs = &configs[configs.len().saturating_sub(1)..];
    }
    out.put_u8(VERSION);
    // There are at most two configurations, and a cluster has far fewer than 65,536 nodes.
    out.put_u8(configs.len() as u8);
    for voters in configs {
        out.put_u16_le(voters.len() as u16);
        for id in voters {
            out.put_u64_le(*id);
        }
    }
    let nodes: Vec<NodeId> = membership.nodes().map(|(id, ())| *id).collect();
    out.put_u16_le(nodes.len() as u16);
    for id in &nodes {
        out.put_u64_le(*id);
    }
    out.freeze()
}

pub(crate) fn decode_membership(bytes: Bytes) -> Result<RaftMembership, RaftCodecError> {
    let mut reader = ByteReader::new(bytes);
    reader.version("membership", VERSION)?;
    let mut configs = Vec::new();
    for _ in 0..reader.u8()? {
        configs.push(read_ids(&mut reader)?.into_iter().collect::<BTreeSet<_>>());
    }
    let nodes: BTreeSet<NodeId> = read_ids(&mut reader)?.into_iter().collect();
    reader.expect_end()?;
    RaftMembership::new(configs, nodes)
        .map_err(|error| RaftCodecError::Membership { reason: error.to_string() })
}

fn read_ids(reader: &mut ByteReader) -> Result<Vec<NodeId>, DecodeError> {
    let count = reader.u16()?;
    (0..count).map(|_| reader.u64()).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn joint_membership() -> RaftMembership {
        let configs = vec![BTreeSet::from([1, 2, 3]), BTreeSet::from([2, 3, 4])];
        let nodes: BTreeMap<NodeId, ()> = (1..=5).map(|id| (id, ())).collect();
        RaftMembership::new(configs, nodes).expect("valid")
    }

    #[test]
    fn votes_and_memberships_round_trip() {
        for vote in [RaftVote::new(0, 0), RaftVote::new(7, 3), RaftVote::new_committed(u64::MAX, 9)]
        {
            assert_eq!(decode_vote(&encode_vote(&vote)), Ok(vote));
        }
        for membership in [joint_membership(), RaftMembership::default()] {
            assert_eq!(decode_membership(encode_membership(&membership)), Ok(membership));
        }
    }

    /// Data directories contain these bytes, so every later version has to read them.
    #[test]
    fn version_1_is_unchanged() {
        let vote = [1, 7, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 1];
        assert_eq!(&encode_vote(&RaftVote::new_committed(7, 3))[..], vote);
        let one = RaftMembership::new(vec![BTreeSet::from([1])], BTreeMap::from([(1, ())]));
        let golden = [1, 1, 1, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 1, 0, 0, 0, 0, 0, 0, 0];
        assert_eq!(&encode_membership(&one.expect("valid"))[..], golden);
    }

    #[test]
    fn truncated_bytes_and_extra_bytes_are_refused() {
        let bytes = encode_membership(&joint_membership());
        for len in 0..bytes.len() {
            assert!(decode_membership(bytes.slice(..len)).is_err(), "{len}");
        }
        let vote = encode_vote(&RaftVote::new(1, 2));
        for len in 0..vote.len() {
            assert!(decode_vote(&vote[..len]).is_err(), "{len}");
        }
        let mut longer = vote.to_vec();
        longer.push(0);
        assert_eq!(decode_vote(&longer), Err(DecodeError::LeftOver { at: 18, left: 1 }.into()));
        let unknown_version = decode_vote(&[9; 18]);
        assert!(matches!(
            unknown_version,
            Err(RaftCodecError::Decode(DecodeError::Version { found: 9, .. }))
        ));
    }

    /// openraft sends entries only to the listed nodes, so this voter would get none.
    #[test]
    fn a_voter_that_is_not_among_the_nodes_is_refused() {
        let bytes = Bytes::from_static(&[1, 1, 1, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
        assert!(matches!(decode_membership(bytes), Err(RaftCodecError::Membership { .. })));
    }
}
