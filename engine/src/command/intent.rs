//! What the controller has been asked to do, beyond drains and single moves.

use std::collections::BTreeSet;

use bytes::{BufMut, BytesMut};

use crate::{
    codec::{ByteReader, DecodeError, put_count},
    limits::{NODES_MAX, SHARDS_MAX},
};

/// Work that outlasts single moves. The meta group keeps it, so that each of its leaders continues.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PlacementIntent {
    /// An operator has asked for a rebalance, and it has not ended.
    pub is_rebalancing: bool,
    /// That rebalance ignores memory, disk space and zones.
    pub is_rebalance_forced: bool,
    /// The draining nodes whose replicas move regardless of memory, disk space and zones.
    pub forced_drains: BTreeSet<u64>,
    /// The shards that have had to take most of their replicas in one zone. They leave it when they can.
    pub shards_to_spread: BTreeSet<u32>,
}

impl PlacementIntent {
    pub(crate) fn is_valid(&self) -> bool {
        self.forced_drains.len() <= NODES_MAX && self.shards_to_spread.len() <= SHARDS_MAX as usize
    }

    pub(crate) fn encoded_len(&self) -> usize {
        2 + 4 + 8 * self.forced_drains.len() + 4 + 4 * self.shards_to_spread.len()
    }

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_u8(self.is_rebalancing.into());
        out.put_u8(self.is_rebalance_forced.into());
        put_count(out, self.forced_drains.len());
        for node in &self.forced_drains {
            out.put_u64_le(*node);
        }
        put_count(out, self.shards_to_spread.len());
        for shard in &self.shards_to_spread {
            out.put_u32_le(*shard);
        }
    }

    pub(crate) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        let at = reader.offset();
        let is_rebalancing = reader.bool("rebalance flag")?;
        let is_rebalance_forced = reader.bool("force flag")?;
        let nodes = reader.list(8, ByteReader::u64)?;
        let shards = reader.list(4, ByteReader::u32)?;
        let is_ascending = nodes.is_sorted_by(|a, b| a < b) && shards.is_sorted_by(|a, b| a < b);
        let intent = Self {
            is_rebalancing,
            is_rebalance_forced,
            forced_drains: nodes.into_iter().collect(),
            shards_to_spread: shards.into_iter().collect(),
        };
        if is_ascending && intent.is_valid() {
            Ok(intent)
        } else {
            Err(DecodeError::Range { what: "intent", at })
        }
    }
}
