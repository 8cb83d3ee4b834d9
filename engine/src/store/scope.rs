//! What the calls on values share, whether they block or not: names, commands and results.

use std::{ops::Bound, time::Duration};

use bytes::Bytes;
use smallvec::SmallVec;

use super::ValueError;
use crate::{
    command::{Command, ValueCondition, ValueOperation, ValueOutcome, ValueReply, WriteValue},
    limits::NAMESPACE_BYTES_MAX,
    value::{
        DEADLINE_NAMESPACE, Expiry, NameRange, UpdateAction, UpdateExpiry, Value, ValueKey,
        ValueLimitError,
    },
};

/// A sliding read renews at most this often while other writes keep shortening the lifetime.
const SLIDING_RENEWALS_MAX: usize = 8;

/// A user, if any, and a namespace.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ValueScope<'a> {
    pub(super) user: Option<&'a [u8]>,
    pub(super) namespace: &'a [u8],
}

impl ValueScope<'_> {
    #[inline]
    pub(super) fn key(self, key: &[u8]) -> Result<ValueKey, ValueError> {
        if self.user.is_some_and(<[u8]>::is_empty) {
            return Err(ValueError::NoUser);
        }
        if self.namespace == DEADLINE_NAMESPACE.as_bytes() {
            return Err(ValueError::ReservedNamespace);
        }
        Ok(ValueKey::new(self.user.unwrap_or_default(), self.namespace, key)?)
    }

    pub(super) fn write(
        self,
        key: &[u8],
        operation: ValueOperation,
        expiry: Expiry,
        if_version: Option<u64>,
    ) -> Result<WriteValue, ValueError> {
        let write = WriteValue::new(self.key(key)?, operation, expiry);
        Ok(WriteValue { if_version, counts_compactly: true, ..write })
    }

    pub(super) fn put(
        self,
        key: &[u8],
        value: &[u8],
        expiry: Expiry,
        if_version: Option<u64>,
    ) -> Result<WriteValue, ValueError> {
        ValueLimitError::check_data(value)?;
        self.write(key, ValueOperation::Put(Bytes::copy_from_slice(value)), expiry, if_version)
    }

    pub(super) fn delete(
        self,
        key: &[u8],
        if_version: Option<u64>,
    ) -> Result<WriteValue, ValueError> {
        self.write(key, ValueOperation::Delete, Expiry::Keep, if_version)
    }

    pub(super) fn delete_all(self) -> Result<WriteValue, ValueError> {
        self.user.ok_or(ValueError::NoUser)?;
        self.write(&[], ValueOperation::DeleteAll, Expiry::Keep, None)
    }

    /// The write that replaces `old` by the result of an update. `None` if the value is kept.
    pub(super) fn replace(
        self,
        key: &[u8],
        old: Option<&Value>,
        action: &UpdateAction<impl AsRef<[u8]>>,
        expiry: UpdateExpiry,
    ) -> Result<Option<WriteValue>, ValueError> {
        let if_version = Some(old.map_or(0, Value::version));
        let expiry = if old.is_some() { expiry.of_existing } else { expiry.of_new };
        match action {
            UpdateAction::Put(new) => self.put(key, new.as_ref(), expiry, if_version).map(Some),
            UpdateAction::Delete => self.delete(key, if_version).map(Some),
            UpdateAction::Keep => Ok(None),
        }
    }

    pub(super) fn range(
        self,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
    ) -> Result<NameRange, ValueError> {
        let mut range = NameRange::with_prefix(self.key(&[])?.name());
        match start {
            Bound::Included(key) => range.start = self.key(key)?,
            Bound::Excluded(key) => range.start_after(self.key(key)?.name()),
            Bound::Unbounded => {}
        }
        match end {
            Bound::Included(key) => range.end_after(self.key(key)?.name()),
            Bound::Excluded(key) => range.end = Some(self.key(key)?),
            Bound::Unbounded => {}
        }
        Ok(range)
    }
}

/// Decides the writes of one sliding read. The caller reads, renews, and reads again.
pub(super) struct SlidingRead {
    ttl: Duration,
    renewals: usize,
    /// The version that the last renewal has found.
    renewed_version: Option<u64>,
}

impl SlidingRead {
    pub(super) fn new(ttl: Duration) -> Self {
        Self { ttl, renewals: 0, renewed_version: None }
    }

    /// The write that renews `value`, which has the time `left`. `None` if the caller can return it.
    pub(super) fn plan_renewal(&self, value: &Value, left: Duration) -> Option<WriteValue> {
        let is_due = value.info().expires_at_log_time_ms().is_some()
            && self.ttl.saturating_sub(left) > self.ttl / 100
            && self.renewed_version != Some(value.version())
            && self.renewals < SLIDING_RENEWALS_MAX;
        // It requires no version, so that it also renews what a concurrent write has left.
        is_due.then(|| WriteValue {
            condition: ValueCondition::ExpiresEarlier,
            counts_compactly: true,
            ..WriteValue::new(value.info().0.key(), ValueOperation::Touch, self.ttl.into())
        })
    }

    pub(super) fn note_renewal(
        &mut self,
        result: Result<ValueReply, ValueError>,
    ) -> Result<(), ValueError> {
        self.renewals += 1;
        self.renewed_version = match result {
            Ok(ValueReply { version, .. }) | Err(ValueError::Conflict { version }) => Some(version),
            // Reads go on while the disk is full. The value keeps its lifetime.
            Err(ValueError::Store(error)) if error.is_shortage() => {
                self.renewals = SLIDING_RENEWALS_MAX;
                None
            }
            Err(error) => return Err(error),
        };
        Ok(())
    }
}

/// `None` after a conflict.
pub(super) fn allow_conflict<T>(result: Result<T, ValueError>) -> Result<Option<T>, ValueError> {
    match result {
        Err(ValueError::Conflict { .. }) => Ok(None),
        other => other.map(Some),
    }
}

impl Command {
    /// The namespace of a write of values, for [`ValueReply::check_outcome`] after the commit.
    #[must_use]
    pub fn copy_value_namespace(&self) -> SmallVec<[u8; NAMESPACE_BYTES_MAX]> {
        let Some(first) = self.value_writes().first() else { return SmallVec::new() };
        let (_, namespace, _) = first.key.parts();
        SmallVec::from_slice(namespace)
    }
}

impl ValueReply {
    /// Returns the error for the outcome of a write to `namespace`, if it is one.
    pub fn check_outcome(self, namespace: &[u8], memory_bytes_max: u64) -> Result<(), ValueError> {
        Err(match self.outcome {
            ValueOutcome::Applied | ValueOutcome::NotFound => return Ok(()),
            ValueOutcome::ConditionFailed | ValueOutcome::Superseded => {
                ValueError::Conflict { version: self.version }
            }
            // Of the calls of a store, only an increment depends on the kind.
            ValueOutcome::NotAnInteger | ValueOutcome::WrongKind => ValueError::NotAnInteger,
            ValueOutcome::Overflow => ValueError::Overflow,
            ValueOutcome::MemoryFull | ValueOutcome::TooManyFields => {
                ValueError::MemoryFull { bytes_max: memory_bytes_max }
            }
            ValueOutcome::UserFull => ValueError::UserFull,
            ValueOutcome::TooManyExpired => {
                ValueError::TooManyExpired { namespace: String::from_utf8_lossy(namespace).into() }
            }
        })
    }

    /// Builds the reply that another node has given, for a [`ValueBackend`](crate::store::ValueBackend).
    #[must_use]
    pub fn from_remote(outcome: ValueOutcome, version: u64, number: i64) -> Self {
        Self { outcome, version, number }
    }

    pub(super) fn is_applied(self) -> bool {
        self.outcome == ValueOutcome::Applied
    }
}
