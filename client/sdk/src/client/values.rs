//! The calls on keys and values.

use switchboard_api::{
    v1::{
        self, ItemStatus, StoredValue, ValueRef, ValueWrite, get_values_response,
        methods::ValueService, write_values_response,
    },
    validate,
};
use switchboard_engine::AsyncValues;

use super::Client;
use crate::{
    error::{self, Error, NO_ANSWER},
    expiries,
    retries::RetryPolicy::WhenSlow,
    value_backend::scan_page,
    watch::ValueWatch,
};

/// The key-value store; see `ValueService`.
impl Client {
    /// The values of the default namespace, with the calls of the embedded and the replicated store.
    /// They must be made on a Tokio runtime.
    ///
    /// ```no_run
    /// # async fn example(client: switchboard_sdk::Client) -> Result<(), switchboard_sdk::ValueError> {
    /// let logins = client.values().in_namespace("logins").of_user("alice");
    /// logins.put("phone", "…", std::time::Duration::from_secs(3600)).await?;
    /// assert_eq!(logins.count().await?, 1);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn values(&self) -> AsyncValues {
        self.values.clone()
    }

    /// Reads one value.
    pub async fn get_value(&self, key: ValueRef) -> Result<Option<StoredValue>, Error> {
        match self.get_values(vec![key]).await?.pop() {
            Some(result) if result.status() == ItemStatus::Ok => Ok(result.value),
            _ => Err(error::no_leader_of_value()),
        }
    }

    /// Reads up to 1,024 values. See `ValueService.Get`.
    pub async fn get_values(
        &self,
        keys: Vec<ValueRef>,
    ) -> Result<Vec<get_values_response::Result>, Error> {
        self.core
            .call_by_node(ValueService::Get, WhenSlow, keys, ValueRef::routing_key, |keys| {
                v1::GetValuesRequest { keys, ..Default::default() }
            })
            .await
    }

    /// Makes one write. It takes effect at most once, however often the client has to send it.
    ///
    /// ```no_run
    /// # async fn example(client: switchboard_sdk::Client) -> Result<(), switchboard_sdk::Error> {
    /// use std::time::Duration;
    /// use switchboard_api::v1::{ValueRef, ValueWrite};
    ///
    /// let write = ValueWrite::put(ValueRef::new("session:7"), "alice");
    /// let version = client.write_value(write.with_ttl(Duration::from_secs(3600))).await?.version;
    /// let stored = client.get_value(ValueRef::new("session:7")).await?;
    /// assert_eq!(stored.map(|it| it.version), Some(version));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `Rejected` with the name of the outcome as its reason, for all but `APPLIED` and `NOT_FOUND`.
    pub async fn write_value(
        &self,
        write: ValueWrite,
    ) -> Result<write_values_response::Result, Error> {
        let result = self.write_values(vec![write]).await?.pop().unwrap_or_default();
        match (result.status(), result.refusal()) {
            (ItemStatus::Ok, None) => Ok(result),
            (ItemStatus::Ok, Some(why)) => Err(Error::rejected(result.reason(), why)),
            // Even after OVERLOADED, an earlier attempt may have taken effect.
            (_, why) => Err(Error::OutcomeUnknown { message: why.unwrap_or(NO_ANSWER).to_owned() }),
        }
    }

    /// Makes up to 1,024 writes, each at most once. See `ValueService.Write`.
    pub async fn write_values(
        &self,
        mut writes: Vec<ValueWrite>,
    ) -> Result<Vec<write_values_response::Result>, Error> {
        writes.iter().try_for_each(validate::value_write)?;
        let request = self.core.request_ids.take();
        ValueWrite::assign_ids(&mut writes, 1, request.id, request.sequence);
        self.core
            .call_by_node(
                ValueService::Write,
                WhenSlow,
                writes,
                ValueWrite::routing_key,
                |writes| v1::WriteValuesRequest { writes },
            )
            .await
    }

    /// Returns a page of values. See `ValueService.Scan`.
    pub async fn scan_values(
        &self,
        request: v1::ScanValuesRequest,
    ) -> Result<v1::ScanValuesResponse, Error> {
        scan_page(&self.core, request).await
    }

    /// Follows the changes under a prefix. See `ValueService.Watch`.
    #[must_use]
    pub fn watch_values(&self, prefix: ValueRef) -> ValueWatch {
        ValueWatch::new(self.core.clone(), prefix)
    }
}

/// Kept expiries in the messages of the protocol; see `ExpiryService`. [`Self::values`] has the same
/// calls in the types of the engine.
impl Client {
    /// Sets or removes the rule of a namespace in all shards. After an error, repeat the call.
    pub async fn keep_expired(&self, rule: v1::KeepExpiredRequest) -> Result<(), Error> {
        expiries::keep(&self.core, rule).await
    }

    /// Returns the rules, each with the number of its notices.
    pub async fn list_expiry_rules(
        &self,
    ) -> Result<Vec<v1::list_expiry_rules_response::Rule>, Error> {
        expiries::list_rules(&self.core).await
    }

    /// Leases notices. The wait does not count against the client's deadline.
    pub async fn take_expired(
        &self,
        request: v1::TakeExpiredRequest,
    ) -> Result<Vec<v1::ExpiredValue>, Error> {
        expiries::take(&self.core, request).await
    }

    /// Deletes up to 1,000 notices.
    pub async fn ack_expired(&self, request: v1::AckExpiredRequest) -> Result<(), Error> {
        expiries::ack(&self.core, request).await
    }
}
