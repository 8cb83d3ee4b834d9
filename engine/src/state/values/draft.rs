//! A copy of one value, on which a caller tries writes before it commits what they have changed.

use bytes::Bytes;

use super::decide::decide;
use crate::{
    command::{RecordRef, ValueOperation, ValueOutcome, ValueReply, WriteValue},
    value::{Value, ValueInfo, ValueKind, ValueRecord},
};

/// Writes have the effect that they would have in a shard without a memory limit. Time stands still,
/// and counts as a date.
#[derive(Clone, Default)]
pub struct ValueDraft {
    record: Option<ValueRecord>,
    /// The bytes of a string.
    data: Bytes,
    now_ms: u64,
}

/// Prints no value.
impl std::fmt::Debug for ValueDraft {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ValueDraft({:?})", self.record)
    }
}

impl ValueDraft {
    /// The draft of a key without a value.
    #[must_use]
    pub fn empty(now_ms: u64) -> Self {
        Self { now_ms, ..Self::default() }
    }

    /// The draft of a value that was read.
    #[must_use]
    pub fn of_value(value: Value, now_ms: u64) -> Self {
        Self { record: Some(value.info.0.clone()), data: Bytes::from_owner(value), now_ms }
    }

    /// Makes a write, which must pass [`Command::check`](crate::command::Command::check).
    pub fn write(&mut self, write: &WriteValue) -> ValueReply {
        let nowhere = write.large_value().map(|_| RecordRef { offset: 0, len: 0, crc: 0 });
        let version = self.record.as_ref().map_or(0, |it| it.version());
        match decide(write, self.record.as_ref(), nowhere, version + 1, self.now_ms) {
            Ok((record, number)) => {
                match &write.operation {
                    ValueOperation::Put(data) => self.data = data.clone(),
                    ValueOperation::Increment(_) => self.data = number.to_string().into(),
                    _ => {}
                }
                self.record = record;
                ValueReply { number, ..ValueReply::new(ValueOutcome::Applied, version + 1) }
            }
            Err(outcome) => ValueReply::new(outcome, version),
        }
    }

    /// The value after the writes so far. Its version means nothing outside of the draft.
    #[must_use]
    pub fn info(&self) -> Option<ValueInfo> {
        self.record.clone().map(|record| ValueInfo(record, 0))
    }

    /// The bytes of the value, if it is a string.
    #[must_use]
    pub fn string(&self) -> Option<&Bytes> {
        self.record.as_ref().filter(|it| it.kind() == ValueKind::String).map(|_| &self.data)
    }

    /// The time of all writes.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }
}
