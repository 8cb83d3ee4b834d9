//! Doubles the shards, one shard after the other, and says which group has which shard.
//!
//! ```text
//!  2 shards │    group 1    │    group 2    │     A group keeps the lower half of its range,
//!  4 shards │   1   │   3   │   2   │   4   │     and the next free group gets the upper half.
//!  8 shards │ 1 │ 5 │ 3 │ 6 │ 2 │ 7 │ 4 │ 8 │
//! ```
//! The number doubles before the first seal. Until its own seal, a group then serves two shards.
//! Meanwhile no replica moves, so both shards have the same nodes.

use bytes::{BufMut, BytesMut};

use super::MetaState;
use crate::{
    CommandStatus, FORMAT_VALUES, GroupId, KeyRouting, ShardRange, SplitCommand,
    codec::{ByteReader, DecodeError},
    group_of_shard,
    limits::SHARDS_MAX,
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
        self.split = Some(split).filter(|split| split.hand_overs_left() > 0);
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
        self.cluster.iter_mut().for_each(|cluster| cluster.shards *= 2);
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
