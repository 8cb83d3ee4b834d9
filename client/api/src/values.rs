//! Builds and routes the requests of `ValueService`.

use std::{collections::BTreeMap, time::Duration};

use bytes::{BufMut as _, Bytes, BytesMut};

use crate::v1::{
    ItemStatus, ValueRef, ValueWrite, WriteOutcome,
    value_write::{Expiry, Operation},
    write_values_response,
};

impl ValueRef {
    /// A key in the default namespace that belongs to no user.
    pub fn new(key: impl Into<Bytes>) -> Self {
        Self { key: key.into(), ..Self::default() }
    }

    /// What [`shard_of`](crate::shard_of) takes for this value.
    #[must_use]
    pub fn routing_key(&self) -> &[u8] {
        if self.user.is_empty() { &self.key } else { &self.user }
    }
}

impl ValueWrite {
    /// A write without expiry and without conditions.
    #[must_use]
    pub fn new(operation: Operation, key: ValueRef) -> Self {
        Self { key: Some(key), operation: operation.into(), ..Self::default() }
    }

    /// Creates or replaces a value.
    pub fn put(key: ValueRef, data: impl Into<Bytes>) -> Self {
        Self { data: data.into(), ..Self::new(Operation::Put, key) }
    }

    /// Adds to a decimal number.
    #[must_use]
    pub fn increment(key: ValueRef, by: i64) -> Self {
        Self { by, ..Self::new(Operation::Increment, key) }
    }

    /// Lets the value expire this long after the write.
    #[must_use]
    pub fn with_ttl(self, ttl: Duration) -> Self {
        let ttl_ms = u64::try_from(ttl.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
        Self { expiry: Some(Expiry::TtlMs(ttl_ms)), ..self }
    }

    /// Requires that the value has this version, or with 0 that it does not exist.
    #[must_use]
    pub fn expecting_version(self, version: u64) -> Self {
        Self { if_version: Some(version), ..self }
    }

    /// See [`ValueRef::routing_key`].
    #[must_use]
    pub fn routing_key(&self) -> &[u8] {
        self.key.as_ref().map_or(&[], ValueRef::routing_key)
    }

    /// Gives request ids to the writes that have none. Each of `shards` gets consecutive ones from
    /// `first_id` on, so that it has few to remember. Pass 1 if their number is unknown.
    pub fn assign_ids(writes: &mut [Self], shards: u32, first_id: u128, sequence: u64) {
        // During a split, two neighbours share their memory of ids.
        let mut counts = BTreeMap::new();
        let pairs = shards / 2;
        // All ids share one allocation.
        let mut ids = BytesMut::with_capacity(writes.len() * size_of_val(&first_id));
        for write in writes.iter_mut().filter(|it| it.request_id.is_empty()) {
            let pair = if pairs > 1 { crate::shard_of(write.routing_key(), pairs) } else { 0 };
            let index = *counts.entry(pair).and_modify(|count| *count += 1).or_insert(0);
            ids.put_u128(first_id.wrapping_add(index));
            write.request_id = ids.split().freeze();
            write.request_sequence = sequence;
        }
    }
}

impl write_values_response::Result {
    /// The name of the outcome, as the `reason` of an error.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        if self.has_too_many_expired {
            crate::reasons::TOO_MANY_EXPIRED
        } else {
            self.outcome().as_str_name()
        }
    }

    /// Says why the write has failed. `None` if it was applied, or found nothing to change.
    #[must_use]
    pub fn refusal(&self) -> Option<&'static str> {
        Some(match self.outcome() {
            WriteOutcome::Applied | WriteOutcome::NotFound => return None,
            WriteOutcome::ConditionFailed => "the value is not as the write expects: read it again",
            WriteOutcome::NotAnInteger => "the value is not a decimal number of 64 bits",
            WriteOutcome::IntegerOverflow => "the sum does not fit a signed number of 64 bits",
            WriteOutcome::MemoryFull if self.has_too_many_expired => {
                "too many expired values of this namespace wait: let a worker acknowledge them"
            }
            WriteOutcome::MemoryFull => {
                "the values have reached `limits.value_memory_bytes_max`: delete some or raise it"
            }
            WriteOutcome::UserFull => "the user has 65,536 values in this namespace: delete some",
            WriteOutcome::WrongKind => "the key has another kind of value",
            WriteOutcome::TooManyFields => "the hash or the set would be larger than 8 MiB",
            WriteOutcome::Superseded => "the request id was used with a higher sequence number",
            WriteOutcome::NoOutcome if self.status() == ItemStatus::Overloaded => {
                "the store is overloaded, or its disk is almost full"
            }
            WriteOutcome::NoOutcome => "no leader has answered: the write may have taken effect",
        })
    }
}
