//! Commands of the meta group about the placement of replicas.
//!
//! Active moves are part of the replicated state, so that a new leader of the meta group continues
//! them. These commands record the intended voters of a group. The actual voters are in the
//! membership of the group itself.

use bytes::{BufMut, BytesMut};

use super::byte_tag;
use crate::{
    codec::{ByteReader, DecodeError, put_bytes_with_u16_len, put_count},
    limits::{NODES_MAX, SHARDS_MAX, STALLED_BYTES_MAX, ZONE_BYTES_MAX},
};

/// The state of a node, which determines whether replicas may be placed on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum NodeState {
    /// Replicas may be placed on the node.
    #[default]
    Active,
    /// The node's replicas are moved to other nodes.
    Draining,
    /// The node has left permanently. Its id cannot be used again.
    Removed,
}

/// Changes the state and zone of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetNodeState {
    /// The node.
    pub node_id: u64,
    /// The new state.
    pub state: NodeState,
    /// Nodes in the same zone may fail together. Empty if unknown.
    pub zone: String,
}

/// Readmits a node that has lost its disk and returns with another disk.
///
/// The votes and entries that the node had confirmed are lost. So the node must not take part in
/// any group until every group has removed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadmitNode {
    /// The node.
    pub node_id: u64,
    /// Id of the disk that the node has now. If the meta group already records this id, the node
    /// has its old disk back.
    pub disk_id: [u8; 16],
    /// True if every group has removed the node, and every voter knows this. The command then
    /// records the new disk. If false, the command only marks the node as returning.
    pub is_forgotten: bool,
}

/// Records the replicas of a shard for the first time. Later changes are made by moves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetPlacement {
    /// The shard.
    pub shard: u32,
    /// Nodes with a voting replica.
    pub replicas: Vec<u64>,
}

/// The move of one replica from a node to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplicaMove {
    /// The shard.
    pub shard: u32,
    /// The node that loses its replica; 0 if a replica is only added.
    pub from: u64,
    /// The node that receives a replica; 0 if a replica is only removed.
    pub to: u64,
}

/// Begins several moves atomically: if any move is invalid, none begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BeginMoves {
    /// The placement version that the moves were planned for; 0 for any.
    pub placement_version: u64,
    /// At most one move for each shard.
    pub moves: Vec<ReplicaMove>,
}

/// The step that a move has reached. Steps are safe to repeat, because every step after `Waiting`
/// checks the actual state of the group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MoveStep {
    /// The move is queued behind other moves.
    #[default]
    Waiting,
    /// The new replica receives the state and the log.
    CatchingUp,
    /// The voters of the group change. From this step on, the move cannot be aborted.
    Changing,
    /// Leadership is transferred from the old replica to another replica.
    HandingOver,
    /// The old replica is removed.
    Removing,
}

/// Records the step that a move has reached, or why the move is stalled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NoteMove {
    /// The move's shard.
    pub shard: u32,
    /// The move's id.
    pub id: u64,
    /// The current step.
    pub step: MoveStep,
    /// Why the move is stalled. Empty if it is not.
    pub stalled: String,
}

/// How a move ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MoveEnd {
    /// Requests that the move is undone. Refused if the move has reached [`MoveStep::Changing`].
    Abort,
    /// The move has been undone.
    Aborted,
    /// The move is complete.
    Done,
}

/// Ends a move or requests its abort.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndMove {
    /// The move's shard.
    pub shard: u32,
    /// The move's id.
    pub id: u64,
    /// How the move ends.
    pub end: MoveEnd,
}

byte_tag!(NodeState, "node state", Active = 0, Draining = 1, Removed = 2);
byte_tag!(
    MoveStep,
    "move step",
    Waiting = 0,
    CatchingUp = 1,
    Changing = 2,
    HandingOver = 3,
    Removing = 4
);
byte_tag!(MoveEnd, "end of a move", Abort = 0, Aborted = 1, Done = 2);

impl SetNodeState {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u64_le(self.node_id);
        out.put_u8(self.state.to_u8());
        put_bytes_with_u16_len(out, self.zone.as_bytes());
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self {
            node_id: reader.u64()?,
            state: NodeState::decode(reader)?,
            zone: reader.string("zone", ZONE_BYTES_MAX)?,
        })
    }
}

impl ReadmitNode {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u64_le(self.node_id);
        out.put_slice(&self.disk_id);
        out.put_u8(u8::from(self.is_forgotten));
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self {
            node_id: reader.u64()?,
            disk_id: reader.array()?,
            is_forgotten: reader.bool("is_forgotten flag")?,
        })
    }
}

impl SetPlacement {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u32_le(self.shard);
        encode_nodes(out, &self.replicas);
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self { shard: reader.u32()?, replicas: decode_nodes(reader)? })
    }
}

impl ReplicaMove {
    /// Length of one encoded move in bytes.
    pub(super) const BYTES: usize = 4 + 8 + 8;

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_u32_le(self.shard);
        out.put_u64_le(self.from);
        out.put_u64_le(self.to);
    }

    pub(crate) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self { shard: reader.u32()?, from: reader.u64()?, to: reader.u64()? })
    }
}

impl BeginMoves {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u64_le(self.placement_version);
        put_count(out, self.moves.len());
        for one in &self.moves {
            one.encode(out);
        }
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        let placement_version = reader.u64()?;
        let count = reader.count(ReplicaMove::BYTES)?;
        if count > SHARDS_MAX as usize {
            return Err(DecodeError::Range { what: "moves", at: reader.offset() });
        }
        let moves = (0..count).map(|_| ReplicaMove::decode(reader)).collect::<Result<_, _>>()?;
        Ok(Self { placement_version, moves })
    }
}

impl NoteMove {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u32_le(self.shard);
        out.put_u64_le(self.id);
        out.put_u8(self.step.to_u8());
        put_bytes_with_u16_len(out, self.stalled.as_bytes());
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self {
            shard: reader.u32()?,
            id: reader.u64()?,
            step: MoveStep::decode(reader)?,
            stalled: reader.string("reason", STALLED_BYTES_MAX)?,
        })
    }
}

impl EndMove {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u32_le(self.shard);
        out.put_u64_le(self.id);
        out.put_u8(self.end.to_u8());
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self { shard: reader.u32()?, id: reader.u64()?, end: MoveEnd::decode(reader)? })
    }
}

pub(crate) fn encode_nodes(out: &mut BytesMut, nodes: &[u64]) {
    put_count(out, nodes.len());
    for node in nodes {
        out.put_u64_le(*node);
    }
}

pub(crate) fn decode_nodes(reader: &mut ByteReader) -> Result<Vec<u64>, DecodeError> {
    let count = reader.count(8)?;
    if count > NODES_MAX {
        return Err(DecodeError::Range { what: "nodes", at: reader.offset() });
    }
    (0..count).map(|_| reader.u64()).collect()
}
