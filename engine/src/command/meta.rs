//! Commands of the meta group about the cluster, its nodes, and its gateway and chat processes.

use bytes::{BufMut, BytesMut};

use super::byte_tag;
use crate::{
    codec::{ByteReader, DecodeError, put_bytes_with_u16_len},
    limits::{ADDRESS_BYTES_MAX, NAME_BYTES_MAX},
};

/// Initializes the meta group. A second `InitCluster` can only raise the generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InitCluster {
    /// A random id, chosen by the caller.
    pub cluster_id: [u8; 16],
    /// Number of shards, a power of two. Only a split changes it.
    pub shards: u32,
    /// The generation of all later positions of the meta group, 0 to 127.
    pub generation: u8,
}

/// Adds a node or changes its address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetNode {
    /// Chosen by the operator.
    pub node_id: u64,
    /// Address of the node's gRPC service, `host:port`.
    pub address: String,
    /// Id of the node's disk. A node that returns with another disk must be readmitted: see
    /// [`ReadmitNode`].
    ///
    /// [`ReadmitNode`]: super::ReadmitNode
    pub disk_id: [u8; 16],
}

/// The kind of a registered process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum GatewayKind {
    /// Holds the connections of devices.
    Gateway,
    /// Routes messages.
    Chat,
}

byte_tag!(GatewayKind, "process kind", Gateway = 0, Chat = 1);

/// Starts a new incarnation of a gateway or chat process, and ends its previous incarnation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegisterGateway {
    /// Chosen by the operator; unique among processes of the same kind. The process keeps its id as
    /// long as it has the same name and kind.
    pub name: String,
    /// Address of the process's own gRPC service, `host:port`.
    pub address: String,
    /// Gateway or chat.
    pub kind: GatewayKind,
}

/// Ends an incarnation because its lease has expired or its process has shut down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndIncarnation {
    /// The process.
    pub gateway_id: u32,
    /// Its incarnation.
    pub incarnation: u64,
}

/// Raises the active format. In the meta group, it raises the cluster's format. In a shard, it
/// raises the shard's own format, which decides how commands are applied. The proposer has checked
/// that every node can read the new format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaiseFormat {
    /// The new format. A format below the active format is refused.
    pub to: u32,
}

impl InitCluster {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_slice(&self.cluster_id);
        out.put_u32_le(self.shards);
        out.put_u8(self.generation);
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self { cluster_id: reader.array()?, shards: reader.u32()?, generation: reader.u8()? })
    }
}

impl SetNode {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u64_le(self.node_id);
        put_bytes_with_u16_len(out, self.address.as_bytes());
        out.put_slice(&self.disk_id);
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self {
            node_id: reader.u64()?,
            address: reader.string("address", ADDRESS_BYTES_MAX)?,
            disk_id: reader.array()?,
        })
    }
}

impl RegisterGateway {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u8(self.kind.to_u8());
        put_bytes_with_u16_len(out, self.name.as_bytes());
        put_bytes_with_u16_len(out, self.address.as_bytes());
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self {
            kind: GatewayKind::decode(reader)?,
            name: reader.string("name", NAME_BYTES_MAX)?,
            address: reader.string("address", ADDRESS_BYTES_MAX)?,
        })
    }
}

impl EndIncarnation {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u32_le(self.gateway_id);
        out.put_u64_le(self.incarnation);
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self { gateway_id: reader.u32()?, incarnation: reader.u64()? })
    }
}

impl RaiseFormat {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u32_le(self.to);
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self { to: reader.u32()? })
    }
}
