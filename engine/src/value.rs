//! What a program gives to and gets from the key-value store.

mod block;
mod collection;
mod deadline;
mod expired;
mod field_tree;
mod fields;
mod key;
mod notice;
pub(crate) mod parallel;
mod record;
mod sorted_set;

use std::{borrow::Cow, fmt, ops::Deref, time::Duration};

use bytes::Bytes;

pub(crate) use block::{
    BlockCell, BlockRef, EpochGuard, NAME_BYTES_MAX, RecordBlock, SIZE_CLASSES,
};
pub use deadline::DEADLINE_NAMESPACE;
pub use expired::{ExpiredValue, ExpiryReceipt, expired_value, receipt_routing_hash};
pub(crate) use field_tree::FieldTree;
pub use fields::Fields;
pub use key::{KeyRouting, ValueKey, ValueLimitError};
pub(crate) use key::{NameRange, bucket_of_name};
pub(crate) use notice::NoticeName;
pub use notice::{NoticeId, NoticeInfo};
pub(crate) use record::{FileLocation, NEVER, RecordSize, ValueRecord};
pub use sorted_set::SortedSet;

/// A stored value. It dereferences to its bytes, and a clone shares them. `Debug` prints neither
/// them nor the key.
#[derive(Clone)]
pub struct Value {
    pub(crate) info: ValueInfo,
    /// The bytes of a value that its record does not have in one piece.
    pub(crate) from_file: Option<Bytes>,
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Value({:?})", self.info.0)
    }
}

impl Value {
    /// The key, the version and the expiry.
    #[must_use]
    pub fn info(&self) -> &ValueInfo {
        &self.info
    }

    /// See [`ValueInfo::key`].
    #[must_use]
    pub fn key(&self) -> &[u8] {
        self.info.key()
    }

    /// See [`ValueInfo::version`].
    #[must_use]
    pub fn version(&self) -> u64 {
        self.info.version()
    }
}

/// Builds a value that another node has read, for a [`ValueBackend`](crate::store::ValueBackend).
///
/// # Errors
/// If `data` is longer than any string.
pub fn remote_value(
    key: &ValueKey,
    kind: ValueKind,
    version: u64,
    expires_at_ms: Option<u64>,
    data: Bytes,
) -> Result<Value, ValueLimitError> {
    let expiry_ms = expires_at_ms.unwrap_or(NEVER);
    let record = match kind {
        ValueKind::String => {
            ValueLimitError::check_data(&data)?;
            ValueRecord::new(key, version, expiry_ms, &data, FileLocation::nowhere_if_large(&data))
        }
        ValueKind::SortedSet => {
            let members = Fields::decode(&data).and_then(|it| SortedSet::from_fields(&it));
            ValueRecord::with_sorted_set(key, version, expiry_ms, members.unwrap_or_default())
        }
        _ => ValueRecord::with_fields(
            key,
            version,
            expiry_ms,
            kind,
            Fields::decode(&data).unwrap_or_default(),
        ),
    };
    let from_file = record.data().is_none().then_some(data);
    Ok(Value { info: ValueInfo(record, 0), from_file })
}

impl Deref for Value {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        self.from_file.as_deref().or(self.info.0.data()).unwrap_or_default()
    }
}

impl AsRef<[u8]> for Value {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

/// All about a value that is known without reading a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValueInfo(
    pub(crate) ValueRecord,
    /// Log time minus Unix time, when the value was found.
    pub(crate) i64,
);

impl ValueInfo {
    /// The key within its namespace.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        key::split(self.0.name()).2
    }

    /// Empty for the default one.
    #[must_use]
    pub fn namespace(&self) -> &[u8] {
        key::split(self.0.name()).1
    }

    /// Only clients of the Redis protocol and of gRPC write other kinds than strings.
    #[must_use]
    #[inline]
    pub fn kind(&self) -> ValueKind {
        self.0.kind()
    }

    /// `None` for a string. For a sorted set, this copies all members.
    #[must_use]
    pub fn fields(&self) -> Option<Cow<'_, Fields>> {
        self.0.fields()
    }

    /// `None` for another kind of value.
    #[must_use]
    pub fn sorted_set(&self) -> Option<&SortedSet> {
        self.0.sorted_set()
    }

    /// Rises whenever the bytes are written, also after a deletion. A new expiry keeps it.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.0.version()
    }

    /// The first Unix millisecond in which the value is gone; `None` if it does not expire.
    #[must_use]
    pub fn expires_at_ms(&self) -> Option<u64> {
        let to_unix_ms =
            |at_ms| crate::time::dates::subtract_offset(at_ms, self.1).min(i64::MAX as u64);
        self.expires_at_log_time_ms().map(to_unix_ms)
    }

    /// Like [`Self::expires_at_ms`], in log time, which corrections of the clock do not change.
    #[must_use]
    #[inline]
    pub fn expires_at_log_time_ms(&self) -> Option<u64> {
        Some(self.0.expires_at_ms()).filter(|at_ms| *at_ms != NEVER)
    }

    /// The length of the value in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.0.data_len()
    }

    /// The value, if it is small enough to be in memory. Otherwise returns `self`.
    #[inline]
    pub fn into_small_value(self) -> Result<Value, Self> {
        if self.0.data().is_some() { Ok(Value { info: self, from_file: None }) } else { Err(self) }
    }
}

/// What the bytes of a value are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ValueKind {
    /// Any bytes.
    #[default]
    String,
    /// Encoded [`Fields`].
    Hash,
    /// Encoded [`Fields`] whose values are empty.
    Set,
    /// Encoded [`Fields`] whose values are [scores](SortedSet::encode_score).
    SortedSet,
}

/// When a value expires. A [`Duration`] and `None` convert to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Expiry {
    /// The value stays until it is deleted.
    #[default]
    Never,
    /// As before this write. A new value never expires.
    Keep,
    /// This many milliseconds after the write. With 0, the write deletes the value.
    AfterMs(u64),
    /// At this Unix time in milliseconds. If it has passed, the write deletes the value.
    AtMs(u64),
}

impl From<Duration> for Expiry {
    fn from(ttl: Duration) -> Self {
        Self::AfterMs(u64::try_from(ttl.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX))
    }
}

impl From<Option<Duration>> for Expiry {
    fn from(ttl: Option<Duration>) -> Self {
        ttl.map_or(Self::Never, Self::from)
    }
}

/// When the result of an update expires. An [`Expiry`], a [`Duration`] and `None` convert to it, and then
/// apply to a new and to an existing value alike.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UpdateExpiry {
    pub(crate) of_new: Expiry,
    pub(crate) of_existing: Expiry,
}

impl UpdateExpiry {
    /// A new value gets `expiry`, and an existing one keeps its own.
    pub fn if_new(expiry: impl Into<Expiry>) -> Self {
        Self { of_new: expiry.into(), of_existing: Expiry::Keep }
    }
}

impl<E: Into<Expiry>> From<E> for UpdateExpiry {
    fn from(expiry: E) -> Self {
        let expiry = expiry.into();
        Self { of_new: expiry, of_existing: expiry }
    }
}

/// What [`Values::modify`](crate::Values::modify) does with a value.
#[derive(Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum UpdateAction<V> {
    /// Creates or replaces the value.
    Put(V),
    /// Removes the value.
    Delete,
    /// Writes nothing. The value keeps its version and its expiry, and a missing one stays missing.
    Keep,
}

impl<V> UpdateAction<V> {
    pub(crate) fn put_or_delete(value: Option<V>) -> Self {
        value.map_or(Self::Delete, Self::Put)
    }

    pub(crate) fn into_value(self) -> Option<V> {
        match self {
            Self::Put(value) => Some(value),
            Self::Delete | Self::Keep => None,
        }
    }
}

/// Does not print the value, which is often a secret.
impl<V> std::fmt::Debug for UpdateAction<V> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Put(_) => "Put(..)",
            Self::Delete => "Delete",
            Self::Keep => "Keep",
        })
    }
}

/// What has happened to a watched value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ValueChange {
    /// It was put or incremented.
    Written,
    /// It has a new expiry.
    Touched,
    /// It was deleted, or its user was erased.
    Deleted,
    /// Its time has passed.
    Expired,
    /// A Redis client has renamed it, or has flushed its namespace. A watch reports this as
    /// `Deleted`.
    Dropped,
}

/// Totals of a shard's values. An expired value counts until its memory is freed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ValueStats {
    /// In all namespaces, with and without a user.
    pub values: u64,
    /// What counts against the memory limit, including remembered replies.
    pub memory_bytes: u64,
}

/// Totals of the values without a user in one namespace, counted as in [`ValueStats`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NamespaceStats {
    /// With and without an expiry.
    pub values: u64,
    /// The values that have an expiry.
    pub expiring: u64,
    /// The sum of these expiries, in log time.
    pub expiry_sum_ms: u128,
}
