//! How a cluster grows: by splits and by cells (`docs/design/cluster.md#splits-and-cells`).
//!
//! A *split* doubles the shards, one shard after the other.
//!
//! ```text
//!  2 shards │    group 1    │    group 2    │     A group keeps the lower half of its range,
//!  4 shards │   1   │   3   │   2   │   4   │     and the next free group gets the upper half.
//!  8 shards │ 1 │ 5 │ 3 │ 6 │ 2 │ 7 │ 4 │ 8 │
//! ```
//! The number doubles before the first seal. Until its own seal, a group then serves two shards.
//! Meanwhile no replica moves, so both shards have the same nodes.
//!
//! The placement and the gateways follow the map of *cells*.
//! A shard without a group in this cell is placed on no node. The top byte of a gateway's id is its cell,
//! so sessions keep their meaning when their shard moves.

use bytes::{BufMut, BytesMut};

use super::MetaState;
use crate::{
    codec::{ByteReader, DecodeError, put_count},
    command::{
        CellCommand, CellGateways, CellId, CellMap, CellPhase, CommandStatus, GatewayKind,
        ShardOwner, ShardRange, SplitCommand,
    },
    format::replayed::FORMAT_VALUES,
    limits::SHARDS_MAX,
    log::{GroupId, group_of_shard},
    value::KeyRouting,
};

/// Shares a byte with the number of doublings.
const DEFAULT_SHARDS_BIT: u8 = 0x80;
/// In the same byte.
const HASH_TAGS_BIT: u8 = 0x40;

/// A split that has begun and not ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShardSplit {
    /// The number of shards at the end.
    pub to: u32,
    /// The range whose turn it is.
    pub range: ShardRange,
}

impl ShardSplit {
    /// Includes the current one.
    #[must_use]
    pub fn hand_overs_left(self) -> u32 {
        self.to - self.range.0
    }
}

impl MetaState {
    /// `None` unless shards are being split.
    #[must_use]
    pub fn split(&self) -> Option<ShardSplit> {
        self.split
    }

    /// The number of shards that the cluster was created with.
    #[must_use]
    pub fn original_shards(&self) -> u32 {
        self.shards() >> self.doublings
    }

    /// Whether the cluster was created without a number of shards, by a release after 0.3.0.
    #[must_use]
    pub fn has_default_shards(&self) -> bool {
        self.has_default_shards
    }

    /// How the values of the cluster find their shards.
    #[must_use]
    pub fn key_routing(&self) -> KeyRouting {
        self.key_routing
    }

    /// Turns hash tags on, unless that could move a value to another shard.
    pub(super) fn use_hash_tags(&mut self) {
        let has_one_shard = self.shards() == 1 && self.split.is_none() && self.cells.is_none();
        if has_one_shard || self.format < FORMAT_VALUES {
            self.key_routing = KeyRouting::HashTag;
        }
    }

    /// The group that has this range, that had it before a split, or that will have it after one.
    /// A cell knows no future groups, and returns 0 for the shards of other cells.
    #[must_use]
    pub fn group_of(&self, mut range: ShardRange) -> GroupId {
        if let Some(map) = self.cells() {
            return map.owner(range).group.unwrap_or(0);
        }
        while range.shards() > self.original_shards().max(1) {
            let whole = ShardRange(range.0 / 2);
            if range == whole.half(true) {
                return whole.successor_group();
            }
            range = whole;
        }
        group_of_shard(range.shard())
    }

    /// Each shard that has a group in this cluster, with that group, in the order of the shards.
    pub fn shard_groups(&self) -> impl Iterator<Item = (u32, GroupId)> {
        let ranges = (0..).map_while(|shard| ShardRange::new(shard, self.shards()));
        ranges.map(|range| (range.shard(), self.group_of(range))).filter(|(_, group)| *group != 0)
    }

    /// Whether a group still has to take its users over from the group of the shard before its own.
    #[must_use]
    pub fn is_pending_successor(&self, group: GroupId) -> bool {
        self.split
            .is_some_and(|split| (split.range.successor_group()..=SHARDS_MAX).contains(&group))
    }

    /// The nodes with the replicas of a range that is being handed over.
    #[must_use]
    pub fn replicas_of(&self, range: ShardRange) -> &[u64] {
        self.placement.replicas(range.shard() * self.shards() / range.shards()).unwrap_or_default()
    }

    pub(super) fn apply_split(&mut self, command: SplitCommand) -> CommandStatus {
        let shards = self.shards();
        let split = match (command, self.split) {
            (SplitCommand::NoteDefaultCount, _) => {
                self.has_default_shards = true;
                return CommandStatus::Ok;
            }
            (SplitCommand::Begin(to), _) if to < shards || ShardRange::new(0, to).is_none() => {
                return CommandStatus::Invalid;
            }
            (SplitCommand::Begin(to), Some(split)) => ShardSplit { to, ..split },
            (SplitCommand::Begin(to), None)
                if self.is_placement_settled() && !self.has_hand_over() =>
            {
                ShardSplit { to, range: ShardRange(shards) }
            }
            (SplitCommand::Abort, Some(split)) => ShardSplit { to: shards, ..split },
            (SplitCommand::Double(range), Some(split))
                if range == split.range && range.shards() == shards =>
            {
                self.double_shards();
                split
            }
            (SplitCommand::Advance(range), Some(split))
                if range == split.range && range.shards() < shards =>
            {
                ShardSplit { range: ShardRange(range.0 + 1), ..split }
            }
            _ => return CommandStatus::Fenced,
        };
        self.split = if split.hand_overs_left() > 0 { Some(split) } else { None };
        CommandStatus::Ok
    }

    /// Whether the replicas of all shards are recorded, and none is moving or lost. A split needs that.
    #[must_use]
    pub fn is_placement_settled(&self) -> bool {
        let placement = &self.placement;
        placement.moves.is_empty()
            && placement.returning.is_empty()
            && (0..self.shards()).all(|shard| placement.replicas(shard).is_some())
    }

    fn double_shards(&mut self) {
        let halves = (0..2 * self.shards())
            .filter_map(|shard| Some((shard, self.placement.replicas(shard / 2)?.to_vec())));
        self.placement.replicas = halves.collect();
        let to_spread = &mut self.placement.intent.shards_to_spread;
        let existing = to_spread.iter().filter(|shard| **shard < SHARDS_MAX / 2);
        *to_spread = existing.flat_map(|shard| [2 * shard, 2 * shard + 1]).collect();
        if let Some(cluster) = &mut self.cluster {
            cluster.shards *= 2;
        }
        self.doublings += 1;
        self.double_cell_map();
    }

    pub(super) fn encode_splits(&self, out: &mut BytesMut) {
        let byte = self.doublings | self.key_routing.to_flag(HASH_TAGS_BIT);
        out.put_u8(byte | if self.has_default_shards { DEFAULT_SHARDS_BIT } else { 0 });
        out.put_u8(self.split.is_some().into());
        if let Some(ShardSplit { to, range }) = self.split {
            out.put_u32_le(to);
            range.encode(out);
        }
    }

    pub(super) fn decode_splits(&mut self, reader: &mut ByteReader) -> Result<(), DecodeError> {
        let at = reader.offset();
        let shards = self.shards();
        let byte = reader.u8()?;
        self.doublings = byte & !(DEFAULT_SHARDS_BIT | HASH_TAGS_BIT);
        self.key_routing = KeyRouting::from_flag(byte & HASH_TAGS_BIT);
        self.has_default_shards = byte & DEFAULT_SHARDS_BIT != 0;
        if reader.bool("split flag")? {
            self.split = Some(ShardSplit { to: reader.u32()?, range: ShardRange::decode(reader)? });
        }
        let is_count = |count| ShardRange::new(0, count).is_some();
        let is_valid = is_count(shards)
            && u32::from(self.doublings) <= shards.ilog2()
            && self
                .split
                .is_none_or(|it| is_count(it.to) && it.range.0 < it.to && it.range.0 <= shards);
        if is_valid { Ok(()) } else { Err(DecodeError::Range { what: "split", at }) }
    }
}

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
                || (map.phase == CellPhase::Joining && group != crate::log::META_GROUP);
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
            if let Some(cluster) = &mut self.cluster {
                cluster.shards = shards;
            }
            self.doublings = shards.ilog2() as u8;
            self.split = None;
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

    fn double_cell_map(&mut self) {
        let Some(map) = &mut self.cells else { return };
        let halves = (map.shards.len() as u32..).zip(&map.shards).flat_map(|(range, lower)| {
            let group = lower.group.map(|_| ShardRange(range).successor_group());
            [*lower, ShardOwner { group, ..*lower }]
        });
        map.shards = halves.collect();
        map.departure = None;
        map.arrival = None;
    }

    pub(super) fn reset_cell_after_restore(&mut self) {
        let Some(map) = &mut self.cells else { return };
        map.phase = CellPhase::Restored;
        map.departure = None;
        map.arrival = None;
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
        self.cells = Some(map);
        self.other_gateways = gateways.into_iter().collect();
        Ok(())
    }
}
