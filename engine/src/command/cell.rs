//! Commands that record what a cell knows of other cells.

use std::collections::BTreeMap;

use bytes::{BufMut, BytesMut};

use super::placement::{decode_nodes, encode_nodes};
use crate::{
    codec::{ByteReader, DecodeError, put_bytes_with_u16_len, put_count},
    command::{CellId, CellMap},
    limits::{ADDRESS_BYTES_MAX, NODES_MAX},
};

/// Bytes of the map of cells, and of the list of one cell's gateways.
const CELL_COMMAND_BYTES_MAX: usize = crate::limits::ENTRY_BYTES_MAX / 2;

/// A change in the meta group. An outdated one is `Fenced`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CellCommand {
    /// Replaces the map. The first one makes the cluster a cell.
    SetMap {
        /// The version of the meta state from which the new map was derived.
        based_on: u64,
        /// It may change the number of shards only if the cell is joining.
        map: Box<CellMap>,
        /// The nodes that get the replicas of the map's new groups.
        nodes: Vec<u64>,
    },
    /// Replaces the gateways of another cell.
    SetGateways(CellId, CellGateways),
}

/// The live gateways of a cell. They may hold the sessions of any cell's users.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CellGateways {
    /// The version of the cell's meta state. An incarnation up to it has ended unless it is listed.
    pub version: u64,
    /// Shows that a gateway has come and gone between two lists.
    pub last_incarnation: u64,
    /// Incarnation and address, by gateway id.
    pub live: BTreeMap<u32, (u64, String)>,
}

impl CellGateways {
    /// `docs/file-format.md` has the layout.
    pub fn encode(&self, out: &mut BytesMut) {
        out.put_u64_le(self.version);
        out.put_u64_le(self.last_incarnation);
        put_count(out, self.live.len());
        for (id, (incarnation, address)) in &self.live {
            out.put_u32_le(*id);
            out.put_u64_le(*incarnation);
            put_bytes_with_u16_len(out, address.as_bytes());
        }
    }

    /// # Errors
    /// Also if the ids do not ascend.
    pub fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        let at = reader.offset();
        let version = reader.u64()?;
        let last_incarnation = reader.u64()?;
        let live = reader.list(4 + 8 + 2, |it| {
            Ok((it.u32()?, (it.u64()?, it.string("address", ADDRESS_BYTES_MAX)?)))
        })?;
        if !live.is_sorted_by(|a, b| a.0 < b.0) {
            return Err(DecodeError::Range { what: "gateways of a cell", at });
        }
        Ok(Self { version, last_incarnation, live: live.into_iter().collect() })
    }
}

impl CellCommand {
    pub(super) fn is_valid(&self) -> bool {
        let has_valid_fields = match self {
            Self::SetMap { map, nodes, .. } => map.is_valid() && nodes.len() <= NODES_MAX,
            Self::SetGateways(_, it) => it.live.values().all(|it| it.1.len() <= ADDRESS_BYTES_MAX),
        };
        has_valid_fields && self.encoded_len() <= CELL_COMMAND_BYTES_MAX
    }

    pub(super) fn encoded_len(&self) -> usize {
        let mut out = BytesMut::new();
        self.encode(&mut out);
        out.len()
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::SetMap { based_on, map, nodes } => {
                out.put_u8(1);
                out.put_u64_le(*based_on);
                map.encode(out);
                encode_nodes(out, nodes);
            }
            Self::SetGateways(cell, gateways) => {
                out.put_slice(&[2, *cell]);
                gateways.encode(out);
            }
        }
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        let at = reader.offset();
        Ok(match reader.u8()? {
            1 => Self::SetMap {
                based_on: reader.u64()?,
                map: Box::new(CellMap::decode(reader)?),
                nodes: decode_nodes(reader)?,
            },
            2 => Self::SetGateways(reader.u8()?, CellGateways::decode(reader)?),
            tag => return Err(DecodeError::Tag { what: "change of cells", tag, at }),
        })
    }
}
