//! The full name of a value: user length u8, user, namespace length u8, namespace, key. So the values
//! of a user and those of a namespace are neighbours in byte order.

use std::{borrow::Borrow, fmt};

use bytes::BytesMut;
use smallvec::SmallVec;
use thiserror::Error;
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    codec::{ByteReader, DecodeError, put_bytes_with_u16_len},
    limits::{
        NAMESPACE_BYTES_MAX, SHORT_KEY_BYTES_MAX, USER_BYTES_MAX, VALUE_BUCKETS, VALUE_BYTES_MAX,
        VALUE_KEY_BYTES_MAX,
    },
};

/// Begins the name of a remembered reply. No user is this long.
const REPLY_MARK: u8 = u8::MAX;
/// Begins the name of the mark of a flush. Its scope follows.
const FLUSH_MARK: u8 = REPLY_MARK - 1;
/// The whole name of the mark of a trim.
const TRIM_MARK: u8 = FLUSH_MARK - 1;
/// Begins the name of the rule by which a namespace keeps its expired values. The namespace follows.
const EXPIRY_RULE_MARK: u8 = TRIM_MARK - 1;
/// Begins the name of the time of a flush. Its scope and its version follow.
const FLUSH_TIME_MARK: u8 = EXPIRY_RULE_MARK - 1;
/// Begins the name of a notice. It is the lowest mark, so a trim reaches notices right after the values.
pub(super) const NOTICE_MARK: u8 = FLUSH_TIME_MARK - 1;
/// A name of up to this length needs no allocation.
const INLINE_BYTES: usize = 40;

/// A user, a namespace, a key, a value or a batch is too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("{what} has {length} bytes: the limit is {max}")]
#[non_exhaustive]
pub struct ValueLimitError {
    /// `user`, `namespace`, `key`, `value` or `batch`.
    pub what: &'static str,
    /// In bytes.
    pub length: usize,
    /// In bytes.
    pub max: usize,
}

impl ValueLimitError {
    pub(crate) fn check_length(what: &'static str, length: usize, max: usize) -> Result<(), Self> {
        if length <= max { Ok(()) } else { Err(Self { what, length, max }) }
    }

    fn check(what: &'static str, bytes: &[u8], max: usize) -> Result<(), Self> {
        Self::check_length(what, bytes.len(), max)
    }

    pub(crate) fn check_data(data: &[u8]) -> Result<(), Self> {
        Self::check("value", data, VALUE_BYTES_MAX)
    }
}

/// Which part of its key selects the shard of a value without a user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyRouting {
    /// For clusters that had several shards or cells before
    /// [`FORMAT_HASH_TAGS`](crate::format::replayed::FORMAT_HASH_TAGS).
    #[default]
    WholeKey,
    /// The bytes between the first `{` and the next `}`, if there are any, as in Redis Cluster.
    HashTag,
}

impl KeyRouting {
    /// The bytes whose hash selects the shard of a key that has no user.
    #[must_use]
    pub fn of_key(self, key: &[u8]) -> &[u8] {
        if self == Self::HashTag { find_hash_tag(key).unwrap_or(key) } else { key }
    }

    /// The bytes whose hash selects the shard of a value.
    #[must_use]
    pub fn of_value(self, name: &ValueKey) -> &[u8] {
        let (user, _, key) = name.parts();
        self.of_parts(user, key)
    }

    pub(super) fn of_parts<'a>(self, user: &'a [u8], key: &'a [u8]) -> &'a [u8] {
        if user.is_empty() { self.of_key(key) } else { user }
    }

    /// Like [`Self::of_value`], but looks up the routing only if the key has a tag.
    pub fn of_value_lazily(name: &ValueKey, routing: impl FnOnce() -> Self) -> &[u8] {
        let whole = name.routing_key();
        if whole.contains(&b'{') { routing().of_value(name) } else { whole }
    }

    /// Returns `bit` for hash tags, and else 0.
    pub(crate) fn to_flag(self, bit: u8) -> u8 {
        if self == Self::HashTag { bit } else { 0 }
    }

    pub(crate) fn from_flag(flag: u8) -> Self {
        if flag == 0 { Self::WholeKey } else { Self::HashTag }
    }
}

fn find_hash_tag(key: &[u8]) -> Option<&[u8]> {
    let rest = &key[key.iter().position(|byte| *byte == b'{')? + 1..];
    let len = rest.iter().position(|byte| *byte == b'}')?;
    (len > 0).then(|| &rest[..len])
}

/// Names a value, or all values whose keys have a prefix.
#[derive(PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ValueKey(SmallVec<[u8; INLINE_BYTES]>);

/// A derived one would copy byte by byte.
impl Clone for ValueKey {
    fn clone(&self) -> Self {
        Self(SmallVec::from_slice(&self.0))
    }
}

/// Does not print the key, which is often a secret.
impl fmt::Debug for ValueKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (user, namespace, key) = self.parts();
        let user = user.escape_ascii();
        let namespace = namespace.escape_ascii();
        write!(f, "ValueKey(\"{user}\", \"{namespace}\", {} bytes)", key.len())
    }
}

impl ValueKey {
    /// Each part may be empty. With an empty `user`, the value belongs to no user.
    #[inline]
    pub fn new(user: &[u8], namespace: &[u8], key: &[u8]) -> Result<Self, ValueLimitError> {
        Self::check_parts(user, namespace, key)?;
        if user.is_empty() && namespace.is_empty() {
            return Ok(Self::join(&[&[0, 0], key]));
        }
        Ok(Self::join(&[&[user.len() as u8], user, &[namespace.len() as u8], namespace, key]))
    }

    #[inline]
    fn check_parts(user: &[u8], namespace: &[u8], key: &[u8]) -> Result<(), ValueLimitError> {
        ValueLimitError::check("user", user, USER_BYTES_MAX)?;
        ValueLimitError::check("namespace", namespace, NAMESPACE_BYTES_MAX)?;
        ValueLimitError::check("key", key, VALUE_KEY_BYTES_MAX)
    }

    #[inline]
    pub(crate) fn join<const N: usize>(parts: &[&[u8]; N]) -> Self {
        let len = parts.iter().map(|part| part.len()).sum();
        let mut name = match len {
            ..=INLINE_BYTES => SmallVec::from_buf_and_len([0; INLINE_BYTES], len),
            _ => SmallVec::from_vec(vec![0; len]),
        };
        let mut at = 0;
        for part in parts {
            name[at..][..part.len()].copy_from_slice(part);
            at += part.len();
        }
        Self(name)
    }

    pub(crate) fn of_reply(request_id: &[u8; 16]) -> Self {
        Self::join(&[&[REPLY_MARK], request_id])
    }

    pub(crate) fn of_reply_block(first_id: &[u8; 16]) -> Self {
        Self::join(&[&[REPLY_MARK], first_id, &[0]])
    }

    pub(crate) fn of_stored_replies(origin: &[u8; 16]) -> Self {
        Self::join(&[&[REPLY_MARK], origin, &[1]])
    }

    pub(crate) fn of_flush(scope: &Self) -> Self {
        Self::join(&[&[FLUSH_MARK], scope.name()])
    }

    /// The inverse of [`Self::of_flush`].
    pub(crate) fn flushed_scope(name: &[u8]) -> Option<Self> {
        name.strip_prefix(&[FLUSH_MARK]).map(|scope| Self::join(&[scope]))
    }

    pub(crate) fn of_trim() -> Self {
        Self::join(&[&[TRIM_MARK]])
    }

    /// Begins the names of the times of all flushes of a scope.
    pub(crate) fn of_flush_times(scope: &[u8]) -> Self {
        Self::join(&[&[FLUSH_TIME_MARK], scope])
    }

    pub(crate) fn of_expiry_rule(namespace: &[u8]) -> Self {
        Self::join(&[&[EXPIRY_RULE_MARK], namespace])
    }

    /// The inverse of [`Self::of_expiry_rule`].
    pub(crate) fn namespace_of_expiry_rule(name: &[u8]) -> Option<&[u8]> {
        name.strip_prefix(&[EXPIRY_RULE_MARK])
    }

    /// Whether a record is no value: a remembered reply, a mark, a rule or a notice.
    pub(crate) fn is_reserved(name: &[u8]) -> bool {
        name.first() >= Some(&NOTICE_MARK)
    }

    #[inline]
    pub(crate) fn namespace_of(name: &[u8]) -> &[u8] {
        split(name).1
    }

    /// The prefix of the values that belong to no user, in all namespaces.
    #[must_use]
    pub fn without_user() -> Self {
        Self::of_user(&[])
    }

    /// The prefix of a user's values in all namespaces.
    pub(crate) fn of_user(user: &[u8]) -> Self {
        Self::join(&[&[user.len() as u8], user])
    }

    /// The user, the namespace and the key.
    #[must_use]
    pub fn parts(&self) -> (&[u8], &[u8], &[u8]) {
        split(&self.0)
    }

    /// The key within its namespace.
    #[must_use]
    #[inline]
    pub fn key(&self) -> &[u8] {
        split(&self.0).2
    }

    #[inline]
    pub(crate) fn name(&self) -> &[u8] {
        &self.0
    }

    pub(crate) fn has_user(&self) -> bool {
        !split(&self.0).0.is_empty()
    }

    /// The name without its key. It is empty for a remembered reply.
    pub(crate) fn scope(&self) -> &[u8] {
        Self::scope_of(&self.0)
    }

    pub(crate) fn scope_of(name: &[u8]) -> &[u8] {
        &name[..name.len() - split(name).2.len()]
    }

    /// What selects the shard without hash tags: the user, or else the key. See [`KeyRouting`].
    #[must_use]
    #[inline]
    pub fn routing_key(&self) -> &[u8] {
        routing_key_of(&self.0)
    }

    /// The scope of a name that has no user.
    pub(crate) fn scope_without_user(name: &[u8]) -> Option<&[u8]> {
        let (user, _, key) = split(name);
        user.is_empty().then(|| &name[..name.len() - key.len()])
    }

    pub(crate) fn bucket(&self) -> usize {
        bucket_of_name(&self.0)
    }

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        put_bytes_with_u16_len(out, &self.0);
    }

    pub(crate) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        let at = reader.offset();
        let len = reader.u16()?;
        let name = reader.slice(len.into())?;
        let (user, namespace, key) = split(name);
        // The lengths add up only if both length bytes are valid.
        let is_whole = 2 + user.len() + namespace.len() + key.len() == name.len();
        if !is_whole || Self::check_parts(user, namespace, key).is_err() {
            return Err(DecodeError::Range { what: "name of a value", at });
        }
        Ok(Self(SmallVec::from_slice(name)))
    }
}

impl Borrow<[u8]> for ValueKey {
    fn borrow(&self) -> &[u8] {
        &self.0
    }
}

#[inline]
fn routing_key_of(name: &[u8]) -> &[u8] {
    let (user, _, key) = split(name);
    if user.is_empty() { key } else { user }
}

#[inline]
pub(crate) fn bucket_of_name(name: &[u8]) -> usize {
    (xxh3_64(routing_key_of(name)) % VALUE_BUCKETS as u64) as usize
}

/// Returns user, namespace and key. A part whose length does not fit is empty.
#[inline]
pub(super) fn split(name: &[u8]) -> (&[u8], &[u8], &[u8]) {
    fn take_part(bytes: &[u8]) -> (&[u8], &[u8]) {
        let parts =
            bytes.split_first().and_then(|(len, rest)| rest.split_at_checked((*len).into()));
        parts.unwrap_or((&[], bytes))
    }
    let (user, rest) = take_part(name);
    let (namespace, key) = take_part(rest);
    (user, namespace, key)
}

/// From `start` up to, but without, `end`.
#[derive(Clone)]
pub(crate) struct NameRange {
    pub(crate) start: ValueKey,
    /// `None`: there is no end.
    pub(crate) end: Option<ValueKey>,
}

impl NameRange {
    pub(crate) fn all() -> Self {
        Self::with_prefix(&[])
    }

    /// All names that are not [reserved](ValueKey::is_reserved).
    pub(crate) fn of_values() -> Self {
        Self { end: Some(ValueKey::join(&[&[NOTICE_MARK]])), ..Self::all() }
    }

    /// The names of all values and all notices. Only these belong to one half of a split.
    pub(crate) fn of_values_and_notices() -> Self {
        Self { end: Some(ValueKey::join(&[&[NOTICE_MARK + 1]])), ..Self::all() }
    }

    pub(crate) fn with_prefix(prefix: &[u8]) -> Self {
        let last = prefix.iter().rposition(|byte| *byte < u8::MAX);
        let end = last.map(|at| ValueKey::join(&[&prefix[..at], &[prefix[at] + 1]]));
        Self { start: ValueKey::join(&[prefix]), end }
    }

    /// The names that have `prefix` and are above `after`.
    pub(crate) fn of_page(prefix: &ValueKey, after: Option<&ValueKey>) -> Self {
        let mut range = Self::with_prefix(prefix.name());
        if let Some(after) = after {
            range.start_after(after.name());
        }
        range
    }

    /// Leaves out the names up to and including `name`.
    pub(crate) fn start_after(&mut self, name: &[u8]) {
        if self.start.name() <= name {
            self.start = ValueKey::join(&[name, &[0]]);
        }
    }

    /// Leaves out the names up to and including all that have `prefix`.
    pub(crate) fn start_after_prefix(&mut self, prefix: &[u8]) {
        match Self::with_prefix(prefix).end {
            Some(end) => self.start = end,
            None => self.end = Some(self.start.clone()),
        }
    }

    /// The longest prefix of keys that is common to a range within one scope.
    pub(crate) fn common_key_prefix(&self) -> &[u8] {
        let (_, _, start) = self.start.parts();
        let end = self.end.as_ref().and_then(|end| end.name().strip_prefix(self.start.scope()));
        let pairs = start.iter().zip(end.unwrap_or_default()).take(VALUE_KEY_BYTES_MAX);
        &start[..pairs.take_while(|(one, other)| one == other).count()]
    }

    /// A key just below a range within one scope. `None` if there is none. Only a long key can lie
    /// between it and the range. A short start gives a short key, which older nodes take too.
    pub(crate) fn key_before_start(&self) -> Option<Vec<u8>> {
        let (_, _, start) = self.start.parts();
        let (last, head) = start.split_last()?;
        let mut key = head.to_vec();
        if let Some(lower) = last.checked_sub(1) {
            key.push(lower);
            key.resize(key.len().clamp(SHORT_KEY_BYTES_MAX, VALUE_KEY_BYTES_MAX), u8::MAX);
        }
        Some(key)
    }

    /// Makes `name` the last one.
    pub(crate) fn end_after(&mut self, name: &[u8]) {
        self.end = Some(ValueKey::join(&[name, &[0]]));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| *end <= self.start)
    }

    pub(crate) fn contains(&self, name: &[u8]) -> bool {
        self.start.name() <= name && !self.ends_before(name)
    }

    pub(crate) fn ends_before(&self, name: &[u8]) -> bool {
        self.end.as_ref().is_some_and(|end| end.name() <= name)
    }

    /// Whether the range ends at `bound` or before it. `None` is above all names.
    pub(crate) fn ends_by(&self, bound: Option<&ValueKey>) -> bool {
        bound.is_none_or(|bound| self.end.as_ref().is_some_and(|end| end <= bound))
    }
}
