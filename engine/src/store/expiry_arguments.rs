//! The arguments of the calls for kept expiries, and the checks that all stores share.

use std::{ops::RangeInclusive, str::FromStr, time::Duration};

use bytes::Bytes;

use super::ValueError;
use crate::{
    limits::{
        ACKED_NOTICES_MAX, NAMESPACE_BYTES_MAX, NOTICE_LIFETIME_MS_MAX, NOTICE_LIFETIME_MS_MIN,
        TAKE_BYTES_MAX, TAKE_COUNT_DEFAULT, TAKE_COUNT_MAX, TAKE_LEASE_DEFAULT, TAKE_LEASE_MAX,
        TAKE_WAIT_DEFAULT, TAKE_WAIT_MAX,
    },
    shard::TakeRequest,
    value::{DEADLINE_NAMESPACE, ExpiryReceipt, ValueLimitError},
};

/// Options of [`Values::take_expired`](crate::Values::take_expired). A take refuses an option that is out of its range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
#[non_exhaustive]
pub struct TakeOptions {
    max: usize,
    lease: Duration,
    wait: Duration,
}

impl Default for TakeOptions {
    fn default() -> Self {
        Self::new()
    }
}

impl TakeOptions {
    /// Takes up to 100 values for 30 seconds, and waits up to 20 seconds.
    pub const fn new() -> Self {
        Self { max: TAKE_COUNT_DEFAULT, lease: TAKE_LEASE_DEFAULT, wait: TAKE_WAIT_DEFAULT }
    }

    /// The most values in the answer: 1 to 1,000.
    pub const fn max(self, max: usize) -> Self {
        Self { max, ..self }
    }

    /// How long the worker has for all values of the answer: 1 ms to 12 hours.
    pub const fn lease(self, lease: Duration) -> Self {
        Self { lease, ..self }
    }

    /// How long to wait if there is nothing to take: up to a minute. This is real time, also in a store
    /// with a [`ManualClock`](crate::ManualClock).
    pub const fn wait(self, wait: Duration) -> Self {
        Self { wait, ..self }
    }
}

impl TakeRequest {
    /// Checks the arguments of a take.
    pub fn new(namespace: &[u8], options: TakeOptions) -> Result<Self, ValueError> {
        let TakeOptions { max, lease, wait } = options;
        ValueLimitError::check_length("namespace", namespace.len(), NAMESPACE_BYTES_MAX)?;
        check_range("max", max as u64, 1..=TAKE_COUNT_MAX as u64)?;
        check_range("lease in ms", count_ms(lease), 1..=count_ms(TAKE_LEASE_MAX))?;
        check_range("wait in ms", count_ms(wait), 0..=count_ms(TAKE_WAIT_MAX))?;
        let namespace = Bytes::copy_from_slice(namespace);
        Ok(Self { namespace, max, bytes_max: TAKE_BYTES_MAX, may_exceed_bytes: true, lease, wait })
    }
}

/// Checks the arguments of a call that sets a rule, or with `None` ends it.
pub fn check_expiry_rule(namespace: &[u8], lifetime: Option<Duration>) -> Result<(), ValueError> {
    check_namespace_of_values(namespace)?;
    let Some(lifetime) = lifetime else { return Ok(()) };
    let allowed_ms = NOTICE_LIFETIME_MS_MIN..=NOTICE_LIFETIME_MS_MAX;
    check_range("lifetime in ms", count_ms(lifetime), allowed_ms)
}

pub(super) fn check_namespace_of_values(namespace: &[u8]) -> Result<(), ValueError> {
    if namespace == DEADLINE_NAMESPACE.as_bytes() {
        return Err(ValueError::ReservedNamespace);
    }
    Ok(ValueLimitError::check_length("namespace", namespace.len(), NAMESPACE_BYTES_MAX)?)
}

fn check_range(
    what: &'static str,
    value: u64,
    allowed: RangeInclusive<u64>,
) -> Result<(), ValueError> {
    if allowed.contains(&value) {
        return Ok(());
    }
    Err(ValueError::OutOfRange { what, value, min: *allowed.start(), max: *allowed.end() })
}

/// Rounds up.
fn count_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

/// Divides receipts into lists that fit one command each.
pub(super) fn split_receipts(
    receipts: impl IntoIterator<Item: Into<ExpiryReceipt>>,
) -> Vec<Vec<ExpiryReceipt>> {
    let receipts = Vec::from_iter(receipts.into_iter().map(Into::into));
    receipts.chunks(ACKED_NOTICES_MAX).map(<[_]>::to_vec).collect()
}

impl FromStr for ExpiryReceipt {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        Self::from_hex(text).ok_or(ValueError::InvalidReceipt)
    }
}
