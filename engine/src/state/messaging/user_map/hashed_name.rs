//! A user's name with its two hashes.
//!
//! The *fixed hash* is the same everywhere. Its top bits select the shard, the next bits the bucket,
//! and the rest orders the users of a checkpoint. Anybody can find names for which it collides. So the
//! index of a bucket uses a *keyed hash* of the whole name.

use xxhash_rust::xxh3::xxh3_64;

use crate::limits::{SHARDS_MAX, USER_BUCKETS};

/// The key of the keyed hash.
pub(super) type HashSecret = [u64; 3];

/// The hashes of a name. A command computes them once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct UserHashes {
    pub(crate) fixed: u64,
    pub(super) keyed: u64,
}

impl UserHashes {
    #[inline(always)]
    pub(super) fn new(name: &[u8], [first, second, third]: HashSecret) -> Self {
        // This follows foldhash. Both factors contain a secret, so that no client can
        // make one of them zero.
        let mut state = first;
        let (pairs, rest) = name.as_chunks::<16>();
        for pair in pairs {
            let pair = u128::from_le_bytes(*pair);
            state = multiply_folded(state ^ pair as u64, second ^ (pair >> 64) as u64);
        }
        if !rest.is_empty() {
            let whole = rest.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
            state = multiply_folded(state ^ whole, second ^ partial_word(name));
        }
        Self { fixed: xxh3_64(name), keyed: multiply_folded(state, third ^ name.len() as u64) }
    }

    #[inline(always)]
    pub(super) fn bucket(self) -> usize {
        bucket_of_fixed_hash(self.fixed)
    }
}

#[inline(always)]
pub(crate) fn bucket_of_fixed_hash(hash: u64) -> usize {
    (hash << SHARDS_MAX.ilog2() >> (u64::BITS - USER_BUCKETS.ilog2())) as usize
}

/// What the map needs to find a user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct HashedName<'a> {
    pub(crate) name: &'a [u8],
    pub(crate) hashes: UserHashes,
}

/// Orders the users of a bucket in the same way on all replicas.
pub(super) fn sort_hash(name: &[u8]) -> u64 {
    xxh3_64(name).rotate_left(SHARDS_MAX.ilog2() + USER_BUCKETS.ilog2())
}

#[inline(always)]
fn multiply_folded(left: u64, right: u64) -> u64 {
    let product = u128::from(left) * u128::from(right);
    product as u64 ^ (product >> 64) as u64
}

/// The bytes of `name` after its last whole word, padded with zeros.
#[inline(always)]
pub(super) fn partial_word(name: &[u8]) -> u64 {
    let bits = 8 * (name.len() % 8) as u32;
    match name.last_chunk() {
        Some(bytes) => u64::from_le_bytes(*bytes).unbounded_shr(u64::BITS - bits),
        None => name.iter().rfold(0, |word, byte| word << 8 | u64::from(*byte)),
    }
}
