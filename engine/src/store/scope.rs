//! What the calls on values share, whether they block or not: names, commands and results.

use std::time::Duration;

use bytes::Bytes;

use super::ValueError;
use crate::{
    Expiry, ValueCondition, ValueInfo, ValueKey, ValueLimitError, ValueOperation, ValueOutcome,
    ValueReply, WriteValue,
};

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

    /// The write that replaces the value of version `old` by the result of an update.
    pub(super) fn replace(
        self,
        key: &[u8],
        old: u64,
        new: Option<&[u8]>,
        expiry: Expiry,
    ) -> Result<WriteValue, ValueError> {
        new.map_or_else(|| self.delete(key, Some(old)), |new| self.put(key, new, expiry, Some(old)))
    }

    /// The write that gives a value `ttl` to live again. `None` if that would add less than a hundredth
    /// of `ttl` and less than a second. `now_ms` is the log time, if it is known.
    pub(super) fn renew(
        self,
        info: &ValueInfo,
        ttl: Duration,
        now_ms: Option<u64>,
    ) -> Result<Option<WriteValue>, ValueError> {
        let Some(end_ms) = info.expires_at_log_time_ms() else { return Ok(None) };
        let left = Duration::from_millis(now_ms.map_or(0, |now_ms| end_ms.saturating_sub(now_ms)));
        if ttl.saturating_sub(left) <= (ttl / 100).min(Duration::from_secs(1)) {
            return Ok(None);
        }
        let touch =
            self.write(info.key(), ValueOperation::Touch, ttl.into(), Some(info.version()))?;
        Ok(Some(WriteValue { condition: ValueCondition::ExpiresEarlier, ..touch }))
    }
}

/// `None` after a conflict.
pub(super) fn allow_conflict<T>(result: Result<T, ValueError>) -> Result<Option<T>, ValueError> {
    match result {
        Err(ValueError::Conflict { .. }) => Ok(None),
        other => other.map(Some),
    }
}

impl ValueError {
    /// The error for the outcome of a write, if it is one. `version` is that of the reply.
    #[doc(hidden)]
    pub fn check_outcome(
        outcome: ValueOutcome,
        version: u64,
        memory_bytes_max: u64,
    ) -> Result<(), Self> {
        Err(match outcome {
            ValueOutcome::Applied | ValueOutcome::NotFound => return Ok(()),
            ValueOutcome::ConditionFailed | ValueOutcome::Superseded => Self::Conflict { version },
            // Of the calls of a store, only an increment depends on the kind.
            ValueOutcome::NotAnInteger | ValueOutcome::WrongKind => Self::NotAnInteger,
            ValueOutcome::Overflow => Self::Overflow,
            ValueOutcome::MemoryFull | ValueOutcome::TooManyFields => {
                Self::MemoryFull { bytes_max: memory_bytes_max }
            }
            ValueOutcome::UserFull => Self::UserFull,
        })
    }
}

impl ValueReply {
    /// Builds the reply that another node has given, for a [`ValueBackend`](crate::ValueBackend).
    #[doc(hidden)]
    #[must_use]
    pub fn from_remote(outcome: ValueOutcome, version: u64, number: i64) -> Self {
        Self { outcome, version, number }
    }

    pub(super) fn is_applied(self) -> bool {
        self.outcome == ValueOutcome::Applied
    }
}
