//! Commands that split shards.

use bytes::{BufMut, BytesMut};

use crate::{
    codec::{ByteReader, DecodeError},
    command::ShardRange,
    log::GroupId,
};

/// A step of a [`ShardSplit`](crate::state::ShardSplit), in the meta group. An outdated one is `Fenced`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SplitCommand {
    /// Starts to split until there are this many shards, or changes the goal of a running split.
    Begin(u32),
    /// Ends the split with the number of shards that the cluster has now.
    Abort,
    /// Doubles the number of shards, because the successor of this range, the first, is ready.
    Double(ShardRange),
    /// Records that this range is split, and goes on to the next.
    Advance(ShardRange),
    /// Records that the operator has named no number of shards.
    NoteDefaultCount,
}

/// A step of a [`HandOver`](crate::state::HandOver), in a shard. The number is the hand-over's id. An outdated
/// step is `Fenced`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HandOverCommand {
    /// Lets the replicas copy the shard, which has this range.
    Begin(ShardRange),
    /// Lets another cell copy the shard into this group: see [`ShardRange::group_at_version`].
    BeginMove(GroupId),
    /// Undoes `Begin` or `BeginMove`.
    Abort(u64),
    /// Gives the range, or in a split its upper half, to the successor. This cannot be undone.
    Seal(u64),
    /// Removes some of the data that belongs to the other half.
    Trim(u64),
    /// Like `Trim`, but visits about this many users or values. It needs format 8.
    TrimPiece(u64, u16),
}

impl SplitCommand {
    pub(super) const BYTES: usize = 1 + 4;

    pub(super) fn encode(&self, out: &mut BytesMut) {
        let (step, argument) = match *self {
            Self::Begin(to) => (1, to),
            Self::Abort => (2, 0),
            Self::Double(range) => (3, range.0),
            Self::Advance(range) => (4, range.0),
            Self::NoteDefaultCount => (5, 0),
        };
        out.put_u8(step);
        out.put_u32_le(argument);
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        let at = reader.offset();
        Ok(match reader.u8()? {
            1 => Self::Begin(reader.u32()?),
            2 if reader.u32()? == 0 => Self::Abort,
            3 => Self::Double(ShardRange::decode(reader)?),
            4 => Self::Advance(ShardRange::decode(reader)?),
            5 if reader.u32()? == 0 => Self::NoteDefaultCount,
            tag => return Err(DecodeError::Tag { what: "step of a split", tag, at }),
        })
    }
}

impl HandOverCommand {
    pub(super) fn encoded_len(&self) -> usize {
        1 + match self {
            Self::Begin(_) | Self::BeginMove(_) => 4,
            Self::Abort(_) | Self::Seal(_) | Self::Trim(_) => 8,
            Self::TrimPiece(..) => 8 + 2,
        }
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        let (step, id) = match *self {
            Self::Begin(range) => {
                out.put_u8(1);
                return range.encode(out);
            }
            Self::BeginMove(successor) => {
                out.put_u8(5);
                return out.put_u32_le(successor);
            }
            Self::TrimPiece(id, records) => {
                out.put_u8(6);
                out.put_u64_le(id);
                return out.put_u16_le(records);
            }
            Self::Abort(id) => (2, id),
            Self::Seal(id) => (3, id),
            Self::Trim(id) => (4, id),
        };
        out.put_u8(step);
        out.put_u64_le(id);
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        let at = reader.offset();
        Ok(match reader.u8()? {
            1 => Self::Begin(ShardRange::decode(reader)?),
            2 => Self::Abort(reader.u64()?),
            3 => Self::Seal(reader.u64()?),
            4 => Self::Trim(reader.u64()?),
            5 => Self::BeginMove(reader.u32()?),
            6 => Self::TrimPiece(reader.u64()?, reader.u16()?),
            tag => return Err(DecodeError::Tag { what: "step of a hand-over", tag, at }),
        })
    }
}
