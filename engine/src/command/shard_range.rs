//! The users and keys of one shard: those whose hashes share their top bits.

use bytes::{BufMut, BytesMut};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    codec::{ByteReader, DecodeError},
    limits::SHARDS_MAX,
};

/// Shard `s` of `n` shards. Its halves are the shards `2s` and `2s + 1` of `2n`.
// The number is `n + s`, so the ranges form a binary heap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardRange(pub(crate) u32);

impl ShardRange {
    /// Every user and key.
    pub const ALL: Self = Self(1);
    /// What a group serves after its shard has moved to another cell.
    pub const NONE: Self = Self(0);

    /// `None` unless `shards` is a power of two up to [`SHARDS_MAX`], and `shard` is below it.
    #[must_use]
    pub fn new(shard: u32, shards: u32) -> Option<Self> {
        let is_valid = shards.is_power_of_two() && shards <= SHARDS_MAX && shard < shards;
        is_valid.then(|| Self(shards + shard))
    }

    /// Counts from 0.
    #[must_use]
    pub fn shard(self) -> u32 {
        self.0.saturating_sub(self.shards())
    }

    /// How many ranges of this size there are.
    #[must_use]
    pub fn shards(self) -> u32 {
        1 << self.depth()
    }

    /// `routing_key` is a user, or the key of a value without a user.
    #[must_use]
    #[inline]
    pub fn contains(self, routing_key: &[u8]) -> bool {
        self.contains_hash(|| xxh3_64(routing_key))
    }

    /// Like [`Self::contains`], for the hash of a routing key.
    pub(crate) fn contains_hash(self, hash: impl FnOnce() -> u64) -> bool {
        match self.depth() {
            0 => self == Self::ALL,
            depth => hash() >> (u64::BITS - depth) == u64::from(self.shard()),
        }
    }

    /// Whether `other` is this range or a part of it.
    #[must_use]
    pub fn covers(self, other: Self) -> bool {
        other.0 >> other.depth().saturating_sub(self.depth()) == self.0
    }

    /// The group that gets the upper half when this range is split.
    #[must_use]
    pub fn successor_group(self) -> crate::log::GroupId {
        self.0 + 1
    }

    /// The group of this range in the cell that gets it with this version of its owner. No id is used
    /// twice, so a replica from an earlier stay is never taken for a current one. `None` after 524,287 moves.
    #[must_use]
    pub fn group_at_version(self, version: u32) -> Option<crate::log::GroupId> {
        Some(version.checked_mul(2 * SHARDS_MAX)? + self.0)
    }

    /// The inverse of [`Self::group_at_version`]. `None` for a group that no move has created.
    #[must_use]
    pub fn of_moved_group(group: crate::log::GroupId) -> Option<(Self, u32)> {
        let range = group % (2 * SHARDS_MAX);
        let version = group / (2 * SHARDS_MAX);
        (range > 0 && version > 0).then_some((Self(range), version))
    }

    /// The range whose split or move creates this group.
    #[must_use]
    pub fn of_successor(group: crate::log::GroupId) -> Option<Self> {
        let split = (2..=SHARDS_MAX).contains(&group).then(|| Self(group - 1));
        split.or(Self::of_moved_group(group).map(|(range, _)| range))
    }

    fn depth(self) -> u32 {
        self.0.max(1).ilog2()
    }

    pub(crate) fn half(self, is_upper: bool) -> Self {
        Self(2 * self.0 + u32::from(is_upper))
    }

    pub(crate) fn encode(self, out: &mut BytesMut) {
        out.put_u32_le(self.0);
    }

    pub(crate) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        let at = reader.offset();
        let number = reader.u32()?;
        let is_valid = (1..2 * SHARDS_MAX).contains(&number);
        is_valid.then_some(Self(number)).ok_or(DecodeError::Range { what: "shard range", at })
    }
}
