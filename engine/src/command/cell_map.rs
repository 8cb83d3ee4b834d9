//! What a cell knows of all cells. The meta group stores it; the replication layer decides its changes.

use bytes::{BufMut, BytesMut};

use crate::{
    codec::{ByteReader, DecodeError, put_bytes_with_u16_len, put_count, put_strings},
    command::ShardRange,
    limits::{ADDRESS_BYTES_MAX, CELLS_MAX, NAME_BYTES_MAX, SHARDS_MAX},
    log::{GroupId, Position},
    value::KeyRouting,
};

/// The place of a cell in [`CellMap::cells`].
pub type CellId = u8;

/// Set in the encoded phase if a list of removed cells follows the map.
const HAS_REMOVED_CELLS: u8 = 0x80;
/// In the same byte.
const HAS_HASH_TAGS: u8 = 0x40;

/// One cell's copy of the map, and its own part in moves.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CellMap {
    /// The same in all cells that belong together.
    pub id: [u8; 16],
    /// The cell that has this copy.
    pub own: CellId,
    /// Of the own cell.
    pub phase: CellPhase,
    /// Only the first remaining cell appends to this list. A removed cell keeps its place.
    pub cells: Vec<CellInfo>,
    /// As many as the own cell has split them into.
    pub shards: Vec<ShardOwner>,
    /// A shard that this cell is handing over.
    pub departure: Option<CellMove>,
    /// A shard that this cell is taking over.
    pub arrival: Option<CellMove>,
    /// That of the first cell. A cell that joins takes it over.
    pub key_routing: KeyRouting,
}

/// Whether a cell may serve its shards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum CellPhase {
    /// The usual phase.
    #[default]
    Serving,
    /// Its nodes are dropping the empty shards that the cluster was created with.
    Joining,
    /// It comes from a backup, so its map may be outdated.
    Restored,
    /// A restored cluster has taken its place.
    Replaced,
    /// `cell remove` has taken it out.
    Removed,
}

/// What a cell says of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CellInfo {
    /// Never changes.
    pub name: String,
    /// Changes with a restore.
    pub cluster_id: [u8; 16],
    /// A position in the cell's meta group. The higher one wins.
    pub version: u64,
    /// How many shards the cell counts in all; 0 until it has joined.
    pub shards: u32,
    /// Some of its nodes.
    pub addresses: Vec<String>,
    /// Where devices reach its gateways.
    pub device_urls: Vec<String>,
    /// Final. The entry then has a generation that none of the cell's shards has exceeded.
    pub is_removed: bool,
}

/// Which cell serves a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShardOwner {
    /// Only this cell decides the next version.
    pub cell: CellId,
    /// Rises with each move, also an aborted one. The higher one wins.
    pub version: u32,
    /// The shard's group in the own cell. During a move, both cells have one.
    pub group: Option<GroupId>,
}

/// A hand-over between two cells.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CellMove {
    /// See [`ShardRange::group_at_version`].
    pub successor: GroupId,
    /// The cell at the other end.
    pub partner: CellId,
    /// The nodes with a replica of the predecessor.
    pub sources: Vec<String>,
}

impl CellInfo {
    /// Rises with each restore.
    #[must_use]
    pub fn generation(&self) -> u8 {
        Position::clamped(self.version).generation()
    }

    fn encode(&self, out: &mut BytesMut) {
        put_bytes_with_u16_len(out, self.name.as_bytes());
        out.put_slice(&self.cluster_id);
        out.put_u64_le(self.version);
        out.put_u32_le(self.shards);
        put_strings(out, &self.addresses);
        put_strings(out, &self.device_urls);
    }

    fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self {
            name: reader.string("name", NAME_BYTES_MAX)?,
            cluster_id: reader.array()?,
            version: reader.u64()?,
            shards: reader.u32()?,
            addresses: reader.strings("address", ADDRESS_BYTES_MAX)?,
            device_urls: reader.strings("URL", ADDRESS_BYTES_MAX)?,
            is_removed: false,
        })
    }
}

impl CellMove {
    /// The shard that moves.
    #[must_use]
    pub fn range(&self) -> ShardRange {
        ShardRange::of_moved_group(self.successor).map_or(ShardRange::ALL, |it| it.0)
    }

    /// The version of the shard's owner that completes or aborts the move.
    #[must_use]
    pub fn version(&self) -> u32 {
        ShardRange::of_moved_group(self.successor).map_or(0, |it| it.1)
    }

    fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        let successor = reader.u32()?;
        let partner = reader.u8()?;
        Ok(Self { successor, partner, sources: reader.strings("address", ADDRESS_BYTES_MAX)? })
    }
}

impl CellMap {
    /// # Panics
    /// If the id is not from this map.
    #[must_use]
    pub fn cell(&self, id: CellId) -> &CellInfo {
        &self.cells[usize::from(id)]
    }

    /// The cells that are not removed.
    pub fn remaining(&self) -> impl Iterator<Item = (CellId, &CellInfo)> {
        (0..=CellId::MAX).zip(&self.cells).filter(|(_, it)| !it.is_removed)
    }

    /// The remaining cells without the own one.
    pub fn others(&self) -> impl Iterator<Item = (CellId, &CellInfo)> {
        self.remaining().filter(|(id, _)| *id != self.own)
    }

    /// The ids of the removed cells.
    #[must_use]
    pub fn removed(&self) -> Vec<CellId> {
        let removed = (0..=CellId::MAX).zip(&self.cells).filter(|(_, it)| it.is_removed);
        removed.map(|(id, _)| id).collect()
    }

    /// The owner of the shard in which `range` begins. The range may be from a map of another size.
    #[must_use]
    pub fn owner(&self, range: ShardRange) -> ShardOwner {
        let first = range.shard() as usize * self.shards.len() / range.shards() as usize;
        self.shards.get(first).copied().unwrap_or_default()
    }

    /// Whether the cell works together with the others.
    #[must_use]
    pub fn is_active(&self) -> bool {
        matches!(self.phase, CellPhase::Serving | CellPhase::Joining)
    }

    /// The departure and the arrival.
    pub fn moves(&self) -> impl Iterator<Item = &CellMove> {
        self.departure.iter().chain(&self.arrival)
    }

    /// Whether the move to this group can no longer change its outcome.
    #[must_use]
    pub fn is_decided(&self, successor: GroupId) -> bool {
        ShardRange::of_moved_group(successor)
            .is_some_and(|(range, version)| self.owner(range).version >= version)
    }

    pub(crate) fn is_valid(&self) -> bool {
        let is_cell = |id: CellId| usize::from(id) < self.cells.len();
        let are_short = |texts: &[String]| texts.iter().all(|it| it.len() <= ADDRESS_BYTES_MAX);
        let is_valid_move = |it: &CellMove| {
            let has_shard = it.version() > 0 && it.range().shards() as usize == self.shards.len();
            has_shard && is_cell(it.partner) && are_short(&it.sources)
        };
        let is_valid_cell = |it: &CellInfo| {
            it.name.len() <= NAME_BYTES_MAX
                && are_short(&it.addresses)
                && are_short(&it.device_urls)
        };
        is_cell(self.own)
            && self.cells.len() <= CELLS_MAX
            && self.cells.iter().all(is_valid_cell)
            && self.shards.len().is_power_of_two()
            && self.shards.len() <= SHARDS_MAX as usize
            && self.shards.iter().all(|it| is_cell(it.cell))
            && self.moves().all(is_valid_move)
    }

    /// `docs/file-format.md` has the layout.
    pub fn encode(&self, out: &mut BytesMut) {
        out.put_slice(&self.id);
        let removed = self.removed();
        let flag = if removed.is_empty() { 0 } else { HAS_REMOVED_CELLS };
        let flag = flag | self.key_routing.to_flag(HAS_HASH_TAGS);
        out.put_slice(&[self.own, self.phase as u8 | flag]);
        put_count(out, self.cells.len());
        for cell in &self.cells {
            cell.encode(out);
        }
        put_count(out, self.shards.len());
        for owner in &self.shards {
            out.put_u8(owner.cell);
            out.put_u32_le(owner.version);
            out.put_u32_le(owner.group.unwrap_or(0));
        }
        for moving in [&self.departure, &self.arrival] {
            out.put_u8(moving.is_some().into());
            if let Some(CellMove { successor, partner, sources }) = moving {
                out.put_u32_le(*successor);
                out.put_u8(*partner);
                put_strings(out, sources);
            }
        }
        if !removed.is_empty() {
            put_count(out, removed.len());
            out.put_slice(&removed);
        }
    }

    /// # Errors
    /// Also if the map names a cell or a shard that it does not have.
    pub fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        use CellPhase::{Joining, Removed, Replaced, Restored, Serving};
        let at = reader.offset();
        let invalid = || DecodeError::Range { what: "map of cells", at };
        let decode_owner = |reader: &mut ByteReader| {
            let cell = reader.u8()?;
            let version = reader.u32()?;
            let group = reader.u32()?;
            Ok(ShardOwner { cell, version, group: (group != 0).then_some(group) })
        };
        let phases = [Serving, Joining, Restored, Replaced, Removed];
        let id = reader.array()?;
        let own = reader.u8()?;
        let phase = reader.u8()?;
        let key_routing = KeyRouting::from_flag(phase & HAS_HASH_TAGS);
        let phase = phase & !HAS_HASH_TAGS;
        let mut map = Self {
            key_routing,
            id,
            own,
            phase: *phases.get(usize::from(phase & !HAS_REMOVED_CELLS)).ok_or_else(invalid)?,
            cells: reader.list(2 + 16 + 8 + 3 * 4, CellInfo::decode)?,
            shards: reader.list(1 + 4 + 4, decode_owner)?,
            departure: reader.optional("departure", CellMove::decode)?,
            arrival: reader.optional("arrival", CellMove::decode)?,
        };
        if phase & HAS_REMOVED_CELLS != 0 {
            let removed = reader.list(1, ByteReader::u8)?;
            for id in &removed {
                map.cells.get_mut(usize::from(*id)).ok_or_else(invalid)?.is_removed = true;
            }
            if removed.is_empty() || removed != map.removed() {
                return Err(invalid());
            }
        }
        map.is_valid().then_some(map).ok_or_else(invalid)
    }
}
