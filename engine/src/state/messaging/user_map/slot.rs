//! A slot: one device and its session in six words, 48 bytes.
//!
//! ```text
//!   0  sort hash 22 │ device 16 │ gateway number 20 │ has a session 1 │ length of the name 5
//!   1  name, bytes 0 to 7   ┐ for a name longer than 16 bytes: its hash. The name itself is in the
//!   2  name, bytes 8 to 15  ┘ user's details, and the length here is 17.
//!   3  epoch 64
//!   4  last seen 43 │ flags 4 │ side index 17
//!   5  connection id 64
//! ```
//! - *Sort hash*: orders the slots of a bucket. It follows from the name and the device's *rank*, which
//!   is 0 for the user's lowest device number, 1 for the next, and so on.
//! - *Gateway number*: refers to a gateway incarnation in the `gateway_table`.
//! - *Last seen*: the log time of the claim, or of the end of the latest session.
//! - *Side index*: refers to the device's mailbox or the user's details in a `side_table`. The slot
//!   stores the index plus 1, or 0 if there is neither.
//!
//! A slot is free if its first word is 0. In an occupied slot, the first word contains the name's
//! length, which is never 0.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use siphasher::sip128::SipHasher13;
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    PRIMARY_DEVICE,
    limits::{SHARDS_MAX, USER_BUCKETS},
};

/// Size of a slot in 64-bit words.
pub(super) const SLOT_WORDS: usize = 6;
/// Width of a gateway number in bits.
pub(super) const GATEWAY_BITS: u32 = 20;
/// Exclusive upper bound for side indexes.
pub(super) const SIDE_INDEX_MAX: usize = (1 << SIDE_INDEX_BITS) - 2;
/// The latest time that fits a slot, in the year 2248.
pub(super) const LAST_SEEN_MS_MAX: u64 = u64::MAX >> LAST_SEEN_SHIFT;
/// A user with more devices gets no slots.
pub(super) const USER_SLOTS_MAX: usize = 32;

const SIDE_INDEX_BITS: u32 = 17;
const HAS_DETAILS: u64 = 1 << SIDE_INDEX_BITS;
const IS_FURTHER: u64 = HAS_DETAILS << 1;
const HAS_NEXT: u64 = HAS_DETAILS << 2;
const IMPLIES_PRIMARY: u64 = HAS_DETAILS << 3;
const LAST_SEEN_SHIFT: u32 = SIDE_INDEX_BITS + 4;
const SHORT_NAME_BYTES: usize = 16;
/// The value of the length field that marks a name as long.
const LONG_NAME_LENGTH: u64 = SHORT_NAME_BYTES as u64 + 1;
const LENGTH_MASK: u64 = 31;
const HAS_SESSION: u64 = 1 << 5;
const GATEWAY_SHIFT: u32 = 6;
const DEVICE_SHIFT: u32 = GATEWAY_SHIFT + GATEWAY_BITS;
const SORT_HASH_SHIFT: u32 = 42;
/// The distance between the sort hashes of two ranks.
const RANK_STEP: u64 = 1 << SORT_HASH_SHIFT;
const SORT_HASH_MASK: u64 = !0 << SORT_HASH_SHIFT;
/// Selects the sort hash and the name length in a slot's first word.
pub(super) const HASH_AND_LENGTH_MASK: u64 = SORT_HASH_MASK | LENGTH_MASK;

const _: () = {
    assert!(LONG_NAME_LENGTH <= LENGTH_MASK);
    assert!(DEVICE_SHIFT + u16::BITS == SORT_HASH_SHIFT);
    assert!(SHARDS_MAX.ilog2() + USER_BUCKETS.ilog2() + u32::BITS <= u64::BITS);
};

pub(super) type SlotWords = [AtomicU64; SLOT_WORDS];

/// A user's name, encoded as it is stored in a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SlotKey {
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
        // shard. The next bits select the bucket, and the bits after them are the sort hash.
        let rest = xxh3_64(name).rotate_left(SHARDS_MAX.ilog2());
        let bucket = (rest >> (u64::BITS - USER_BUCKETS.ilog2())) as usize;
        let sort_hash = (rest << USER_BUCKETS.ilog2()) & SORT_HASH_MASK;
        let (length, name) = match pack_short_name(name) {
            Some(words) => (name.len() as u64, words),
            None => (LONG_NAME_LENGTH, hash_long_name(name, secret())),
        };
        Self { bucket, hash_and_length: sort_hash | length, name }
    }

    /// The key of the same user's device that is this many ranks higher.
    #[inline]
    pub(super) fn at_rank(&self, rank: usize) -> Self {
        let distance = RANK_STEP.wrapping_mul(rank as u64);
        Self { hash_and_length: self.hash_and_length.wrapping_add(distance), ..*self }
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

/// The sort hash, in the high bits of the result.
#[inline]
pub(super) fn sort_hash_of(first_word: u64) -> u32 {
    ((first_word & SORT_HASH_MASK) >> u32::BITS) as u32
}

/// The session in a slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SlotSession {
    pub(super) gateway_number: u32,
    pub(super) epoch: u64,
    pub(super) connection_id: u64,
}

/// An unpacked slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct DeviceSlot {
    /// See [`SlotKey::hash_and_length`].
    pub(super) hash_and_length: u64,
    /// See [`SlotKey::name`].
    pub(super) name: [u64; 2],
    pub(super) session: Option<SlotSession>,
    pub(super) last_seen_ms: u64,
    pub(super) side_index: Option<usize>,
    pub(super) device: u16,
    /// The side index refers to details, and not to a mailbox. Only at rank 0.
    pub(super) has_details: bool,
    /// The rank is above 0.
    pub(super) is_further: bool,
    /// The user has a slot of the next rank.
    pub(super) has_next: bool,
    /// The user also has a primary device, which has no record. Only at rank 0.
    pub(super) implies_primary: bool,
}

impl DeviceSlot {
    /// The slot of a user who has a primary device and nothing else.
    #[inline]
    pub(super) fn new(key: &SlotKey, session: Option<SlotSession>, last_seen_ms: u64) -> Self {
        let SlotKey { hash_and_length, name, .. } = *key;
        Self {
            hash_and_length,
            name,
            session,
            last_seen_ms,
            device: PRIMARY_DEVICE,
            ..Self::default()
        }
    }

    pub(super) fn details_index(&self) -> Option<usize> {
        self.side_index.filter(|_| self.has_details)
    }

    /// Packs the fields into words. The caller has checked that each value fits its bit field.
    pub(super) fn pack(&self) -> [u64; SLOT_WORDS] {
        let SlotSession { gateway_number, epoch, connection_id } = self.session.unwrap_or_default();
        let flag = |is_set: bool, flag: u64| if is_set { flag } else { 0 };
        let flags = flag(self.has_details, HAS_DETAILS)
            | flag(self.is_further, IS_FURTHER)
            | flag(self.has_next, HAS_NEXT)
            | flag(self.implies_primary, IMPLIES_PRIMARY);
        let side_index = self.side_index.map_or(0, |index| index as u64 + 1);
        [
            self.hash_and_length
                | u64::from(gateway_number) << GATEWAY_SHIFT
                | u64::from(self.device) << DEVICE_SHIFT
                | flag(self.session.is_some(), HAS_SESSION),
            self.name[0],
            self.name[1],
            epoch,
            self.last_seen_ms << LAST_SEEN_SHIFT | flags | side_index,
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
            last_seen_ms: last_seen >> LAST_SEEN_SHIFT,
            device: (first >> DEVICE_SHIFT) as u16,
            has_details: last_seen & HAS_DETAILS != 0,
            is_further: last_seen & IS_FURTHER != 0,
            has_next: last_seen & HAS_NEXT != 0,
            implies_primary: last_seen & IMPLIES_PRIMARY != 0,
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
            (device, flags) in any::<(u16, [bool; 4])>(),
        ) {
            let [has_details, is_further, has_next, implies_primary] = flags;
            let SlotKey { hash_and_length, name: name_words, .. } = SlotKey::new(&name, || [1, 2]);
            let session = session.map(|(gateway_number, epoch, connection_id)| {
                SlotSession { gateway_number, epoch, connection_id }
            });
            let slot = DeviceSlot {
                hash_and_length,
                name: name_words,
                session,
                last_seen_ms,
                side_index,
                device,
                has_details,
                is_further,
                has_next,
                implies_primary,
            };
            prop_assert_ne!(slot.pack()[0], 0);
            prop_assert_eq!(DeviceSlot::unpack(slot.pack()), slot);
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
