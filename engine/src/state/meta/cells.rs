//! Keeps the placement and the gateways in line with the map of cells.
//!
//! A shard without a group in this cell is placed on no node. The top byte of a gateway's id is its cell,
//! so sessions keep their meaning when their shard moves.

use bytes::{BufMut, BytesMut};

use super::MetaState;
use crate::{
    CellCommand, CellGateways, CellId, CellMap, CellPhase, CommandStatus, GatewayKind, GroupId,
    ShardOwner, ShardRange,
    codec::{ByteReader, DecodeError, put_count},
};

const GATEWAY_NUMBER_BITS: u32 = 24;

impl MetaState {
    /// `None` unless the cluster is a cell.
    #[must_use]
    pub fn cells(&self) -> Option<&CellMap> {
        self.cells.as_ref()
    }

    /// Whether this cluster answers for a shard. Always true unless it is a cell.
    #[must_use]
    pub fn serves(&self, shard: u32) -> bool {
        self.cells().is_none_or(|map| {
            map.is_active() && map.shards.get(shard as usize).is_some_and(|it| it.cell == map.own)
        })
    }

    /// Whether a shard is being split, or moving between this cell and another.
    #[must_use]
    pub fn has_hand_over(&self) -> bool {
        self.split.is_some() || self.cells().is_some_and(|map| map.moves().next().is_some())
    }

    /// Whether a hand-over needs the replicas of a shard to stay where they are.
    #[must_use]
    pub fn is_pinned(&self, shard: u32) -> bool {
        self.split.is_some()
            || self.cells().is_some_and(|map| map.moves().any(|it| it.range().shard() == shard))
    }

    /// Whether this cell will never need the group again, however outdated this state is.
    #[must_use]
    pub fn is_obsolete(&self, group: GroupId) -> bool {
        self.cells().is_some_and(|map| {
            let is_known = (1..=self.shards()).contains(&group)
                || map.is_decided(group)
                || (map.phase == CellPhase::Joining && group != crate::META_GROUP);
            is_known && map.shards.iter().all(|it| it.group != Some(group))
        })
    }

    /// The gateways that other cells have reported.
    pub fn other_gateways(&self) -> impl Iterator<Item = (CellId, &CellGateways)> {
        self.other_gateways.iter().map(|(cell, gateways)| (*cell, gateways))
    }

    /// The gateways to report to other cells.
    #[must_use]
    pub fn own_gateways(&self) -> CellGateways {
        let gateways = || self.gateways().filter(|it| it.kind == GatewayKind::Gateway);
        let live = gateways().filter(|it| it.live);
        CellGateways {
            version: self.version,
            last_incarnation: gateways().map(|it| it.incarnation).max().unwrap_or(0),
            live: live.map(|it| (it.gateway_id, (it.incarnation, it.address.clone()))).collect(),
        }
    }

    /// The address of a live gateway of any cell.
    #[must_use]
    pub fn gateway_address(&self, gateway_id: u32, incarnation: u64) -> Option<&str> {
        let (live, address) = match self.other_cell_of(gateway_id) {
            Some(cell) => {
                self.other_gateways.get(&cell)?.live.get(&gateway_id).map(|it| (it.0, &it.1))
            }
            None => self
                .gateway(gateway_id)
                .filter(|it| it.live && it.kind == GatewayKind::Gateway)
                .map(|it| (it.incarnation, &it.address)),
        }?;
        (live == incarnation).then_some(address)
    }

    pub(super) fn other_cell_of(&self, gateway_id: u32) -> Option<CellId> {
        let cell = (gateway_id >> GATEWAY_NUMBER_BITS) as CellId;
        (self.cells()?.own != cell).then_some(cell)
    }

    pub(super) fn apply_cell(&mut self, command: &CellCommand) -> CommandStatus {
        match command {
            CellCommand::SetMap { based_on, map, nodes } if *based_on == self.version => {
                self.set_cell_map(map, nodes)
            }
            CellCommand::SetGateways(cell, gateways)
                if self.cells().is_some_and(|map| map.others().any(|it| it.0 == *cell))
                    && self
                        .other_gateways
                        .get(cell)
                        .is_none_or(|it| it.version < gateways.version) =>
            {
                self.other_gateways.insert(*cell, gateways.clone());
                CommandStatus::Ok
            }
            _ => CommandStatus::Fenced,
        }
    }

    fn set_cell_map(&mut self, map: &CellMap, nodes: &[u64]) -> CommandStatus {
        let shards = map.shards.len() as u32;
        if self.cells.is_none() && map.phase == CellPhase::Joining {
            self.cluster.iter_mut().for_each(|cluster| cluster.shards = shards);
            (self.doublings, self.split) = (shards.ilog2() as u8, None);
            self.key_routing = map.key_routing;
            self.placement.replicas.clear();
            self.placement.moves.clear();
            // The processes register again, and get ids of this cell.
            self.gateways.clear();
            self.gateway_id_last = u32::from(map.own) << GATEWAY_NUMBER_BITS;
        } else if shards != self.shards() {
            return CommandStatus::Invalid;
        }
        for (shard, owner) in (0..).zip(&map.shards) {
            if owner.group != Some(self.group_of(ShardRange(shards + shard))) {
                self.placement.moves.remove(&shard);
                let nodes = owner.group.map(|_| nodes.to_vec());
                self.placement.replicas.insert(shard, nodes.unwrap_or_default());
            }
        }
        for cell in map.removed() {
            let all_ended = CellGateways { version: u64::MAX, ..CellGateways::default() };
            self.other_gateways.insert(cell, all_ended);
        }
        self.cells = Some(map.clone());
        CommandStatus::Ok
    }

    pub(super) fn double_cell_map(&mut self) {
        let Some(map) = &mut self.cells else { return };
        let halves = (map.shards.len() as u32..).zip(&map.shards).flat_map(|(range, lower)| {
            let group = lower.group.map(|_| ShardRange(range).successor_group());
            [*lower, ShardOwner { group, ..*lower }]
        });
        map.shards = halves.collect();
        (map.departure, map.arrival) = (None, None);
    }

    pub(super) fn reset_cell_after_restore(&mut self) {
        let Some(map) = &mut self.cells else { return };
        (map.phase, map.departure, map.arrival) = (CellPhase::Restored, None, None);
        // The first report of a cell brings its entry back, and so shows that it has been heard.
        self.other_gateways.retain(|cell, _| map.cell(*cell).is_removed);
        for (shard, owner) in (0..).zip(&mut map.shards) {
            if owner.cell != map.own || owner.group.is_none() {
                owner.group = None;
                self.placement.replicas.insert(shard, Vec::new());
            }
        }
    }

    pub(super) fn encode_cells(&self, out: &mut BytesMut) {
        let Some(map) = &self.cells else { return };
        map.encode(out);
        put_count(out, self.other_gateways.len());
        for (cell, gateways) in &self.other_gateways {
            out.put_u8(*cell);
            gateways.encode(out);
        }
    }

    pub(super) fn decode_cells(&mut self, reader: &mut ByteReader) -> Result<(), DecodeError> {
        let at = reader.offset();
        let map = CellMap::decode(reader)?;
        if map.shards.len() != self.shards() as usize {
            return Err(DecodeError::Range { what: "map of cells", at });
        }
        let gateways =
            reader.list(1 + 8 + 8 + 4, |it| Ok((it.u8()?, CellGateways::decode(it)?)))?;
        (self.cells, self.other_gateways) = (Some(map), gateways.into_iter().collect());
        Ok(())
    }
}
