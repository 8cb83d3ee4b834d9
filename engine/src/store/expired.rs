//! The calls for kept expiries, and the checks of their arguments that all stores share.

use std::{ops::RangeInclusive, str::FromStr, time::Duration};

use bytes::Bytes;
use futures_lite::future::block_on;

use super::{AsyncValues, ValueError, Values, embedded_directory::CallStyle, scope::ValueScope};
use crate::{
    limits::{
        ACKED_NOTICES_MAX, NAMESPACE_BYTES_MAX, NOTICE_LIFETIME_MS_MAX, NOTICE_LIFETIME_MS_MIN,
        TAKE_BYTES_MAX, TAKE_COUNT_DEFAULT, TAKE_COUNT_MAX, TAKE_LEASE_DEFAULT, TAKE_LEASE_MAX,
        TAKE_WAIT_DEFAULT, TAKE_WAIT_MAX,
    },
    shard::{NoExpiryRule, TakeRequest},
    value::{DEADLINE_NAMESPACE, ExpiredValue, ExpiryReceipt, ValueLimitError},
};

/// Options of [`Values::take_expired`]. A take refuses an option that is out of its range.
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

impl Values<'_> {
    /// Makes this namespace keep each value that expires from now on, until a worker has
    /// [taken](Self::take_expired) and [acknowledged](Self::ack_expired) it, or until `lifetime` has passed
    /// (1 second to 365 days). The rule is durable, and covers the values of all users.
    ///
    /// A value is either deleted or renewed in time, or it is kept: never both. Once the kept values take a
    /// quarter of the memory limit, the namespace refuses new values with [`ValueError::TooManyExpired`].
    ///
    /// ```
    /// use std::time::Duration;
    /// use switchboard_engine::{Options, Store, TakeOptions};
    ///
    /// let dir = tempfile::tempdir()?;
    /// let store = Store::open(&dir, Options::default())?;
    /// let carts = store.values().in_namespace("carts");
    /// carts.keep_expired(Duration::from_hours(7 * 24))?;
    /// carts.put("ann", "tea", Duration::from_millis(10))?;
    ///
    /// let expired = carts.take_expired(TakeOptions::new())?; // waits for the expiry
    /// for cart in &expired {
    ///     assert_eq!(cart.key(), b"ann");
    ///     assert_eq!(&cart.value()[..], b"tea"); // release its stock here
    /// }
    /// carts.ack_expired(&expired)?;
    /// # assert_eq!(expired.len(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn keep_expired(self, lifetime: Duration) -> Result<(), ValueError> {
        self.set_expiry_rule(Some(lifetime))
    }

    /// Ends the rule of [`Self::keep_expired`], if there is one, and deletes the values that it has kept.
    pub fn discard_expired(self) -> Result<(), ValueError> {
        self.set_expiry_rule(None)
    }

    fn set_expiry_rule(self, lifetime: Option<Duration>) -> Result<(), ValueError> {
        let namespace = self.scope.whole_namespace()?;
        check_expiry_rule(&namespace, lifetime)?;
        block_on(self.store.expiries.set_rule(namespace, lifetime, CallStyle::Blocking))
    }

    /// Returns the oldest expired values that no other worker has. If there is none, it waits for one, and
    /// returns an empty list at the end of the wait.
    ///
    /// A value that is not [acknowledged](Self::ack_expired) comes again after its lease, or after a
    /// restart. So the work for it must be safe to repeat. An answer has at most 1 MiB, or else one value.
    ///
    /// # Errors
    /// [`ValueError::NotKeepingExpired`] without [`Self::keep_expired`].
    pub fn take_expired(self, options: TakeOptions) -> Result<Vec<ExpiredValue>, ValueError> {
        let request = TakeRequest::new(&self.scope.whole_namespace()?, options)?;
        block_on(self.store.expiries.take(request, CallStyle::Blocking))
    }

    /// Deletes expired values that a worker has dealt with, also after their lease. It takes the values or
    /// their receipts, and ignores an unknown or repeated one. If it fails, call it again.
    pub fn ack_expired(
        self,
        receipts: impl IntoIterator<Item: Into<ExpiryReceipt>>,
    ) -> Result<(), ValueError> {
        let namespace = self.scope.whole_namespace()?;
        for part in split_receipts(receipts) {
            block_on(self.store.expiries.ack(namespace.clone(), part, CallStyle::Blocking))?;
        }
        Ok(())
    }
}

impl AsyncValues {
    /// See [`Values::keep_expired`]. If it fails in a cluster, some shards may have the rule: call it
    /// again.
    pub async fn keep_expired(&self, lifetime: Duration) -> Result<(), ValueError> {
        self.set_expiry_rule(Some(lifetime)).await
    }

    /// See [`Values::discard_expired`].
    pub async fn discard_expired(&self) -> Result<(), ValueError> {
        self.set_expiry_rule(None).await
    }

    async fn set_expiry_rule(&self, lifetime: Option<Duration>) -> Result<(), ValueError> {
        let namespace = self.scope().whole_namespace()?;
        check_expiry_rule(&namespace, lifetime)?;
        self.backend().set_expiry_rule(namespace, lifetime).await
    }

    /// See [`Values::take_expired`]. If the future is dropped, no value is lost. In a cluster, the values of
    /// each shard come oldest first, and a new leader hands them out again.
    pub async fn take_expired(
        &self,
        options: TakeOptions,
    ) -> Result<Vec<ExpiredValue>, ValueError> {
        let request = TakeRequest::new(&self.scope().whole_namespace()?, options)?;
        self.backend().take_expired(request).await
    }

    /// See [`Values::ack_expired`].
    pub fn ack_expired<R: IntoIterator<Item: Into<ExpiryReceipt>>>(
        &self,
        receipts: R,
    ) -> impl Future<Output = Result<(), ValueError>> + Send {
        // The iterator stays out of the future, which is then `Send` with any closure in it.
        let parts = split_receipts(receipts);
        async move {
            let namespace = self.scope().whole_namespace()?;
            for part in parts {
                self.backend().ack_expired(namespace.clone(), part).await?;
            }
            Ok(())
        }
    }
}

impl ValueScope<'_> {
    /// The namespace, for a call that concerns all its users.
    fn whole_namespace(self) -> Result<Bytes, ValueError> {
        if self.user.is_some() {
            return Err(ValueError::UserSelected);
        }
        check_namespace_of_values(self.namespace)?;
        Ok(Bytes::copy_from_slice(self.namespace))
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

fn check_namespace_of_values(namespace: &[u8]) -> Result<(), ValueError> {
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

impl From<NoExpiryRule> for ValueError {
    fn from(NoExpiryRule(namespace): NoExpiryRule) -> Self {
        Self::NotKeepingExpired { namespace: String::from_utf8_lossy(&namespace).into_owned() }
    }
}
