//! The name and the id of a *notice*: a value that has expired under a rule of its namespace.
//!
//! ```text
//! mark │ namespace length u8, namespace │ expiry u64 │ version u64 │ hash u64 │ user length u8, user │ key
//! ```
//! The expiry, the version and the hash are big-endian, so the notices of a namespace sort oldest first.
//! These three identify the notice. So a worker's receipt has a fixed length, and holds no key.

use std::{hash::Hasher as _, ops::Bound};

use siphasher::sip::SipHasher24;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    KeyRouting, NAME_BYTES_MAX, NameRange, Value, ValueInfo, ValueKey, ValueRecord,
    key::{NOTICE_MARK, split},
};
use crate::limits::{NAMESPACE_BYTES_MAX, SHARDS_MAX, USER_BYTES_MAX, VALUE_KEY_BYTES_MAX};

/// The expiry, the version and the hash.
const RANK_BYTES: usize = 24;
/// An id keeps the top 16 bits of a routing hash.
const ROUTING_SHIFT: u32 = u64::BITS - u16::BITS;

const _: () = {
    let value_name_bytes = 2 + USER_BYTES_MAX + NAMESPACE_BYTES_MAX + VALUE_KEY_BYTES_MAX;
    assert!(1 + RANK_BYTES + value_name_bytes <= NAME_BYTES_MAX);
    assert!(SHARDS_MAX.ilog2() <= u16::BITS);
};

/// Identifies a notice within its namespace, on all replicas and after a split. Older notices have
/// lower ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NoticeId {
    rank: [u8; RANK_BYTES],
    /// A shard learns the cluster's routing only before its first split, so an id serves both.
    whole_key_bits: u16,
    hash_tag_bits: u16,
}

impl NoticeId {
    /// The length of an encoded id.
    pub const BYTES: usize = RANK_BYTES + 4;

    /// Any bytes are an id, though perhaps not that of a notice.
    #[must_use]
    pub fn from_bytes(bytes: [u8; Self::BYTES]) -> Self {
        let [rank @ .., whole_high, whole_low, tag_high, tag_low] = bytes;
        Self {
            rank,
            whole_key_bits: u16::from_be_bytes([whole_high, whole_low]),
            hash_tag_bits: u16::from_be_bytes([tag_high, tag_low]),
        }
    }

    /// The lowest id that the notice of a value with this expiry and version can have.
    pub(crate) fn first_at(expiry_ms: u64, version: u64) -> Self {
        let mut bytes = [0; Self::BYTES];
        bytes[..8].copy_from_slice(&expiry_ms.to_be_bytes());
        bytes[8..16].copy_from_slice(&version.to_be_bytes());
        Self::from_bytes(bytes)
    }

    /// The inverse of [`Self::from_bytes`].
    #[must_use]
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..RANK_BYTES].copy_from_slice(&self.rank);
        bytes[RANK_BYTES..][..2].copy_from_slice(&self.whole_key_bits.to_be_bytes());
        bytes[RANK_BYTES + 2..].copy_from_slice(&self.hash_tag_bits.to_be_bytes());
        bytes
    }

    /// Has the top bits of the hash that selects the shard of the value.
    #[must_use]
    pub fn routing_hash(self, routing: KeyRouting) -> u64 {
        let bits = match routing {
            KeyRouting::WholeKey => self.whole_key_bits,
            KeyRouting::HashTag => self.hash_tag_bits,
        };
        u64::from(bits) << ROUTING_SHIFT
    }
}

/// The parts of a notice's name.
#[derive(Clone, Copy)]
pub(crate) struct NoticeName<'a> {
    pub(crate) namespace: &'a [u8],
    rank: &'a [u8; RANK_BYTES],
    pub(crate) user: &'a [u8],
    key: &'a [u8],
}

impl<'a> NoticeName<'a> {
    /// The name of the notice of an expired record. It depends on nothing else, so replicas agree on it.
    pub(crate) fn build(expired: &ValueRecord) -> ValueKey {
        let (user, namespace, key) = split(expired.name());
        // With xxh3, a client could construct a key that has the id of another one.
        let mut hasher = SipHasher24::new();
        hasher.write(expired.name());
        let rank = [expired.expires_at_ms(), expired.version(), hasher.finish()];
        ValueKey::join(&[
            Self::prefix(namespace).name(),
            rank.map(u64::to_be_bytes).as_flattened(),
            &[user.len() as u8],
            user,
            key,
        ])
    }

    /// `None` for the name of any other record.
    #[inline]
    pub(crate) fn parse(name: &'a [u8]) -> Option<Self> {
        let (namespace_len, rest) = name.strip_prefix(&[NOTICE_MARK])?.split_first()?;
        let (namespace, rest) = rest.split_at_checked((*namespace_len).into())?;
        let (rank, rest) = rest.split_first_chunk()?;
        let (user_len, rest) = rest.split_first()?;
        let (user, key) = rest.split_at_checked((*user_len).into())?;
        Some(Self { namespace, rank, user, key })
    }

    /// Begins the names of all notices of a namespace.
    pub(crate) fn prefix(namespace: &[u8]) -> ValueKey {
        ValueKey::join(&[&[NOTICE_MARK, namespace.len() as u8], namespace])
    }

    /// Begins the name of the notice with this id.
    pub(crate) fn prefix_of_id(namespace: &[u8], id: NoticeId) -> ValueKey {
        ValueKey::join(&[Self::prefix(namespace).name(), &id.rank])
    }

    /// The notices of values that have expired by `time_ms`.
    pub(crate) fn range_until(namespace: &[u8], time_ms: u64) -> NameRange {
        let prefix = Self::prefix(namespace);
        let last = ValueKey::join(&[prefix.name(), &time_ms.to_be_bytes()]);
        NameRange { start: prefix, end: NameRange::with_prefix(last.name()).end }
    }

    /// The notices of values that have expired after `time_ms`, from an id on.
    pub(crate) fn range_after(namespace: &[u8], time_ms: u64, from: Bound<NoticeId>) -> NameRange {
        let mut range = NameRange::with_prefix(Self::prefix(namespace).name());
        let of_id = |id| NameRange::with_prefix(Self::prefix_of_id(namespace, id).name());
        let from_name = match from {
            Bound::Included(id) => Some(of_id(id).start),
            Bound::Excluded(id) => of_id(id).end,
            Bound::Unbounded => None,
        };
        let starts = from_name.into_iter().chain(Self::range_until(namespace, time_ms).end);
        range.start = starts.fold(range.start, Ord::max);
        range
    }

    /// In log time.
    pub(crate) fn expired_at_ms(self) -> u64 {
        u64::from_be_bytes(self.rank.as_chunks().0[0])
    }

    /// The name that the value had.
    pub(crate) fn value_key(self) -> ValueKey {
        let Self { user, namespace, key, .. } = self;
        ValueKey::join(&[&[user.len() as u8], user, &[namespace.len() as u8], namespace, key])
    }

    pub(crate) fn id(self) -> NoticeId {
        let top_bits = |routing: KeyRouting| {
            let routing_key = routing.of_parts(self.user, self.key);
            (xxh3_64(routing_key) >> ROUTING_SHIFT) as u16
        };
        NoticeId {
            rank: *self.rank,
            whole_key_bits: top_bits(KeyRouting::WholeKey),
            hash_tag_bits: top_bits(KeyRouting::HashTag),
        }
    }
}

/// All about a notice that is known without reading a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NoticeInfo {
    id: NoticeId,
    stored: ValueInfo,
}

impl NoticeInfo {
    /// `None` for any other record.
    pub(crate) fn of_record(stored: ValueInfo) -> Option<Self> {
        let id = NoticeName::parse(stored.0.name())?.id();
        Some(Self { id, stored })
    }

    fn name(&self) -> NoticeName<'_> {
        NoticeName::parse(self.stored.0.name()).expect("the constructor has parsed the name")
    }

    /// What an acknowledgement names.
    #[must_use]
    pub fn id(&self) -> NoticeId {
        self.id
    }

    /// The name that the value had.
    #[must_use]
    pub fn key(&self) -> ValueKey {
        self.name().value_key()
    }

    /// The length of the user, the namespace and the key together.
    #[must_use]
    pub fn name_len(&self) -> usize {
        let NoticeName { user, namespace, key, .. } = self.name();
        user.len() + namespace.len() + key.len()
    }

    /// The length of the value in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.stored.size()
    }

    /// The record under its reserved name. Its expiry is the end of the notice's lifetime.
    #[must_use]
    pub fn stored(&self) -> &ValueInfo {
        &self.stored
    }

    /// Gives the loaded record of this notice the name and the expiry that the value had.
    pub(crate) fn restore_value(&self, loaded: Value) -> Value {
        let name = self.name();
        let ValueInfo(record, date_offset_ms) = loaded.info;
        let record = record.with_name(&name.value_key(), name.expired_at_ms());
        Value { info: ValueInfo(record, date_offset_ms), from_file: loaded.from_file }
    }
}
