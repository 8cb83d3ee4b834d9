//! Members with scores (`docs/design/shard.md#values`).
//!
//! In the log, in files and in messages, a sorted set is [`Fields`] whose values are the scores. In
//! memory, a second tree has the members in the order of their scores.
//!
//! Rejected alternatives:
//! - Pages, as for a hash. Each change would copy the whole list of pages.
//! - A skip list that is changed in place. It needs a lock for readers, and a way to take back a
//!   round that fails.

use std::{fmt, ops::Range};

use bytes::{Bytes, BytesMut};

use super::{
    field_tree::{FieldChange, FieldTree},
    fields::{Fields, encoded_len, put_field},
};

const SCORE_BYTES: usize = size_of::<f64>();
const SIGN_BIT: u64 = 1 << 63;

/// Members in the order of their scores, and of their names if the scores are equal. The *rank* of a
/// member is the number of members before it. A clone shares the bytes.
#[derive(Clone, Default)]
pub struct SortedSet {
    /// Each name with its encoded score.
    by_name: FieldTree,
    /// Has only names: see [`build_order_key`].
    by_score: FieldTree,
    /// The encoded length of `by_name`.
    bytes: usize,
}

/// A number whose order is that of the scores. 0 and -0 are equal.
fn order_score(score: f64) -> u64 {
    let bits = (score + 0.0).to_bits();
    if bits & SIGN_BIT == 0 { bits | SIGN_BIT } else { !bits }
}

/// Bytes whose order is that of the members.
fn build_order_key(score: f64, name: &[u8]) -> Vec<u8> {
    [&order_score(score).to_be_bytes(), name].concat()
}

fn split_order_key(key: &[u8]) -> Option<(&[u8], f64)> {
    let (order, name) = key.split_first_chunk()?;
    let order = u64::from_be_bytes(*order);
    let bits = if order & SIGN_BIT == 0 { !order } else { order ^ SIGN_BIT };
    Some((name, f64::from_bits(bits)))
}

impl SortedSet {
    /// The value of a member's field.
    #[must_use]
    pub fn encode_score(score: f64) -> [u8; SCORE_BYTES] {
        (score + 0.0).to_le_bytes()
    }

    /// `None` for NaN, and for another length.
    #[must_use]
    pub fn decode_score(value: &[u8]) -> Option<f64> {
        value.try_into().ok().map(f64::from_le_bytes).filter(|score| !score.is_nan())
    }

    /// `None` unless all values are scores.
    #[must_use]
    pub fn from_fields(fields: &Fields) -> Option<Self> {
        let changes = fields.iter().map(|(name, score)| (name, Some(score)));
        Self::has_only_scores(fields).then(|| Self::default().change(&Vec::from_iter(changes)))
    }

    pub(crate) fn has_only_scores(fields: &Fields) -> bool {
        fields.iter().all(|(_, value)| Self::decode_score(value).is_some())
    }

    /// The inverse of [`Self::from_fields`].
    #[must_use]
    pub fn to_fields(&self) -> Fields {
        self.by_name.iter_from(0).collect()
    }

    /// The fields of the members that have one of these names.
    #[must_use]
    pub fn select_fields(&self, names: &[Bytes]) -> Fields {
        names.iter().filter_map(|name| Some((name, self.by_name.get(name)?))).collect()
    }

    pub(crate) fn append_to(&self, out: &mut BytesMut) {
        self.by_name.iter_from(0).for_each(|field| put_field(out, field));
    }

    /// The length of the encoded fields.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        self.bytes
    }

    /// The number of members.
    #[must_use]
    pub fn len(&self) -> usize {
        self.by_name.len()
    }

    /// The store deletes a sorted set that has become empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The score of a member.
    #[must_use]
    pub fn score(&self, name: &[u8]) -> Option<f64> {
        self.by_name.get(name).and_then(Self::decode_score)
    }

    /// The rank that a member with this score and name has, or would have.
    #[must_use]
    pub fn count_below(&self, score: f64, name: &[u8]) -> usize {
        self.by_score.count_below(&build_order_key(score, name))
    }

    /// The number of members with at most this score.
    #[must_use]
    pub fn count_up_to(&self, score: f64) -> usize {
        self.by_score.count_below(&order_score(score).saturating_add(1).to_be_bytes())
    }

    /// The names and scores of the members with these ranks.
    pub fn range(&self, ranks: Range<usize>) -> impl Iterator<Item = (&[u8], f64)> {
        let keys = self.by_score.iter_from(ranks.start).take(ranks.len());
        keys.filter_map(|(key, _)| split_order_key(key))
    }

    /// `changes` have different names in rising order, and their values are scores.
    pub(crate) fn change(&self, changes: &[FieldChange<'_>]) -> Self {
        let mut bytes = self.bytes;
        // Each key of `by_score` that is added (true) or removed (false).
        let mut moves = Vec::with_capacity(2 * changes.len());
        for &(name, value) in changes {
            let old = self.score(name);
            let new = value.and_then(Self::decode_score);
            if old == new {
                continue;
            }
            let field_bytes = encoded_len((name, &[0; SCORE_BYTES]));
            if let Some(score) = old {
                bytes -= field_bytes;
                moves.push((build_order_key(score, name), false));
            }
            if let Some(score) = new {
                bytes += field_bytes;
                moves.push((build_order_key(score, name), true));
            }
        }
        moves.sort_unstable();
        let moves = moves.iter().map(|(key, is_added)| (&key[..], is_added.then_some(&[][..])));
        let by_score = self.by_score.change(&Vec::from_iter(moves));
        Self { by_name: self.by_name.change(changes), by_score, bytes }
    }

    pub(crate) fn remove_ranks(&self, ranks: Range<usize>) -> Self {
        if ranks.start == 0 && ranks.end >= self.len() {
            return Self::default();
        }
        let mut removals = Vec::from_iter(self.range(ranks).map(|(name, _)| (name, None)));
        removals.sort_unstable();
        self.change(&removals)
    }
}

impl PartialEq for SortedSet {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes && self.by_name.iter_from(0).eq(other.by_name.iter_from(0))
    }
}

impl Eq for SortedSet {}

/// Prints no name and no score.
impl fmt::Debug for SortedSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} members, {} bytes", self.len(), self.bytes)
    }
}
