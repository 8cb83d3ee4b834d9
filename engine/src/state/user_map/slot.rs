//! A slot: the session of one user in six words, 48 bytes.
//!
//! ```text
//!   0  sort hash 32 │ gateway number 24 │ unused 2 │ has a session 1 │ length of the name 5
//!   1  name, bytes 0 to 7   ┐ for a name longer than 16 bytes: its hash. The name itself is in the
//!   2  name, bytes 8 to 15  ┘ side table, and the length here is 17.
//!   3  epoch 64
//!   4  last seen 44 │ side index 20
//!   5  connection id 64
//! ```
//! - *Sort hash*: the part of the name's hash by which the slots of a bucket are sorted.
//! - *Gateway number*: refers to a gateway incarnation in the `gateway_table`.
//! - *Last seen*: the log time of the claim, or of the end of the latest session.
//! - *Side index*: refers to the user's mailbox or long name in the `side_table`. The slot stores
//!   the index plus 1, or 0 if the user has neither.
//!
//! A slot is free if its first word is 0. In an occupied slot, the first word contains the name's
//! length, which is never 0.
//!
//! Users with further devices, a push token or published keys do not fit a slot.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use siphasher::sip128::SipHasher13;
use xxhash_rust::xxh3::xxh3_64;

use crate::limits::{SHARDS_MAX, USER_BUCKETS};

/// Size of a slot in 64-bit words.
pub(super) const SLOT_WORDS: usize = 6;
/// Width of a gateway number in bits.
pub(super) const GATEWAY_BITS: u32 = 24;
/// Exclusive upper bound for side indexes.
pub(super) const SIDE_INDEX_MAX: usize = (1 << SIDE_INDEX_BITS) - 2;
/// The latest time that fits a slot, in the year 2527.
pub(super) const LAST_SEEN_MS_MAX: u64 = u64::MAX >> SIDE_INDEX_BITS;

const SIDE_INDEX_BITS: u32 = 20;
const SHORT_NAME_BYTES: usize = 16;
/// The value of the length field that marks a name as long.
const LONG_NAME_LENGTH: u64 = SHORT_NAME_BYTES as u64 + 1;
const LENGTH_MASK: u64 = 31;
const HAS_SESSION: u64 = 1 << 5;
const GATEWAY_SHIFT: u32 = 8;
const SORT_HASH_SHIFT: u32 = 32;
const SORT_HASH_MASK: u64 = !0 << SORT_HASH_SHIFT;
/// Selects the sort hash and the name length in a slot's first word.
pub(super) const HASH_AND_LENGTH_MASK: u64 = SORT_HASH_MASK | LENGTH_MASK;

const _: () = {
    assert!(LONG_NAME_LENGTH <= LENGTH_MASK);
    assert!(GATEWAY_SHIFT + GATEWAY_BITS == SORT_HASH_SHIFT);
    assert!(SHARDS_MAX.ilog2() + USER_BUCKETS.ilog2() + u32::BITS <= u64::BITS);
};

pub(super) type SlotWords = [AtomicU64; SLOT_WORDS];

/// A user's name, encoded as it is stored in a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SlotKey {
    pub(super) bucket: usize,
    /// Sort hash and length, at their positions in the first word.
    pub(super) hash_and_length: u64,
    /// Words 1 and 2 of the slot: the name itself, or its hash if the name is long.
    pub(super) name: [u64; 2],
}

impl SlotKey {
    /// A key that matches no user, because its length is 0.
    pub(super) const NONE: Self = Self { bucket: 0, hash_and_length: 0, name: [0; 2] };

    /// Computes the key for `name`. Calls `secret` only for a long name, whose hash is keyed so
    /// that clients cannot craft collisions.
    #[inline]
    pub(super) fn new(name: &[u8], secret: impl FnOnce() -> [u64; 2]) -> Self {
        // Skip the top log2(`SHARDS_MAX`) bits of the hash, which are reserved for selecting the
        // shard. The next bits select the bucket, and the 32 bits after them are the sort hash.
        let rest = xxh3_64(name).rotate_left(SHARDS_MAX.ilog2());
        let bucket = (rest >> (u64::BITS - USER_BUCKETS.ilog2())) as usize;
        let sort_hash = (rest << USER_BUCKETS.ilog2()) & SORT_HASH_MASK;
        let (length, name) = match pack_short_name(name) {
            Some(words) => (name.len() as u64, words),
            None => (LONG_NAME_LENGTH, hash_long_name(name, secret())),
        };
        Self { bucket, hash_and_length: sort_hash | length, name }
    }

    pub(super) fn has_long_name(&self) -> bool {
        self.hash_and_length & LENGTH_MASK == LONG_NAME_LENGTH
    }

    pub(super) fn sort_hash(&self) -> u32 {
        sort_hash_of(self.hash_and_length)
    }
}

/// The name in two words, padded with zeros. `None` if it is empty or longer than 16 bytes.
#[inline]
fn pack_short_name(name: &[u8]) -> Option<[u64; 2]> {
    // Most names have exactly 16 bytes. This branch avoids a copy of variable length.
    if let Ok(name) = <&[u8; SHORT_NAME_BYTES]>::try_from(name) {
        let (words, _) = name.as_chunks::<8>();
        return Some([u64::from_le_bytes(words[0]), u64::from_le_bytes(words[1])]);
    }
    let mut bytes = [0; SHORT_NAME_BYTES];
    bytes.get_mut(..name.len()).filter(|bytes| !bytes.is_empty())?.copy_from_slice(name);
    let words = u128::from_le_bytes(bytes);
    Some([words as u64, (words >> u64::BITS) as u64])
}

#[cold]
fn hash_long_name(name: &[u8], [key0, key1]: [u64; 2]) -> [u64; 2] {
    let hash = SipHasher13::new_with_keys(key0, key1).hash(name);
    [hash.h1, hash.h2]
}

#[inline]
pub(super) fn sort_hash_of(first_word: u64) -> u32 {
    (first_word >> SORT_HASH_SHIFT) as u32
}

/// The session in a slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SlotSession {
    pub(super) gateway_number: u32,
    pub(super) epoch: u64,
    pub(super) connection_id: u64,
}

/// An unpacked slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct UserSlot {
    /// See [`SlotKey::hash_and_length`].
    pub(super) hash_and_length: u64,
    /// See [`SlotKey::name`].
    pub(super) name: [u64; 2],
    pub(super) session: Option<SlotSession>,
    pub(super) last_seen_ms: u64,
    pub(super) side_index: Option<usize>,
}

impl UserSlot {
    /// Packs the fields into words. The caller has checked that each value fits its bit field.
    pub(super) fn pack(&self) -> [u64; SLOT_WORDS] {
        let SlotSession { gateway_number, epoch, connection_id } = self.session.unwrap_or_default();
        let has_session = if self.session.is_some() { HAS_SESSION } else { 0 };
        let side_index = self.side_index.map_or(0, |index| index as u64 + 1);
        [
            self.hash_and_length | u64::from(gateway_number) << GATEWAY_SHIFT | has_session,
            self.name[0],
            self.name[1],
            epoch,
            self.last_seen_ms << SIDE_INDEX_BITS | side_index,
            connection_id,
        ]
    }

    #[inline]
    pub(super) fn unpack(words: [u64; SLOT_WORDS]) -> Self {
        let [first, name0, name1, epoch, last_seen, connection_id] = words;
        let gateway_number = (first >> GATEWAY_SHIFT) as u32 & ((1 << GATEWAY_BITS) - 1);
        let session = SlotSession { gateway_number, epoch, connection_id };
        let side_index = (last_seen & ((1 << SIDE_INDEX_BITS) - 1)) as usize;
        Self {
            hash_and_length: first & HASH_AND_LENGTH_MASK,
            name: [name0, name1],
            session: (first & HAS_SESSION != 0).then_some(session),
            last_seen_ms: last_seen >> SIDE_INDEX_BITS,
            side_index: side_index.checked_sub(1),
        }
    }

    pub(super) fn has_long_name(&self) -> bool {
        self.hash_and_length & LENGTH_MASK == LONG_NAME_LENGTH
    }

    /// The name, padded with zeros, and its length. `None` if the name is long.
    pub(super) fn short_name(&self) -> Option<([u8; SHORT_NAME_BYTES], usize)> {
        let length = (self.hash_and_length & LENGTH_MASK) as usize;
        let words = u128::from(self.name[1]) << u64::BITS | u128::from(self.name[0]);
        (length <= SHORT_NAME_BYTES).then_some((words.to_le_bytes(), length))
    }
}

#[inline]
pub(super) fn load_words(words: &SlotWords) -> [u64; SLOT_WORDS] {
    std::array::from_fn(|at| words[at].load(Relaxed))
}

pub(super) fn store_words(words: &SlotWords, values: [u64; SLOT_WORDS]) {
    words.iter().zip(values).for_each(|(word, value)| word.store(value, Relaxed));
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn packed_slot_round_trips(
            name in proptest::collection::vec(any::<u8>(), 1..=64),
            session in proptest::option::of((0..1_u32 << GATEWAY_BITS, any::<u64>(), any::<u64>())),
            last_seen_ms in 0..=LAST_SEEN_MS_MAX,
            side_index in proptest::option::of(0..SIDE_INDEX_MAX),
        ) {
            let SlotKey { hash_and_length, name: name_words, .. } = SlotKey::new(&name, || [1, 2]);
            let session = session.map(|(gateway_number, epoch, connection_id)| {
                SlotSession { gateway_number, epoch, connection_id }
            });
            let slot = UserSlot {
                hash_and_length,
                name: name_words,
                session,
                last_seen_ms,
                side_index,
            };
            prop_assert_ne!(slot.pack()[0], 0);
            prop_assert_eq!(UserSlot::unpack(slot.pack()), slot);
            let short = slot.short_name().map(|(bytes, length)| bytes[..length].to_vec());
            prop_assert_eq!(short, (name.len() <= 16).then_some(name));
        }
    }

    #[test]
    fn names_that_differ_only_in_trailing_zeros_have_different_keys() {
        let key = |name: &[u8]| SlotKey::new(name, || [1, 2]);
        assert_ne!(
            key(b"a").hash_and_length & LENGTH_MASK,
            key(b"a\0").hash_and_length & LENGTH_MASK
        );
        assert_ne!(key(&[0; 17]).name, key(&[0; 18]).name);
    }
}
