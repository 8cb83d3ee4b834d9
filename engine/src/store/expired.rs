//! The calls for kept expiries.

use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::block_on;

use super::{
    AsyncValues, ValueError, Values,
    expiry_arguments::{TakeOptions, check_expiry_rule, check_namespace_of_values, split_receipts},
    process::CallStyle,
    scope::ValueScope,
};
use crate::{
    shard::TakeRequest,
    value::{ExpiredValue, ExpiryReceipt},
};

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
