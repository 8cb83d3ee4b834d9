//! The key-value store; see `ValueService`.

use std::sync::Arc;

use futures::StreamExt as _;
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
    Error,
    core::{ClientCore, RetryPolicy::WhenSlow},
    error::{self, NO_ANSWER},
    nodes::WatchStream,
};

impl From<Client> for AsyncValues {
    fn from(client: Client) -> Self {
        client.values
    }
}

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
        let result = self.get_values(vec![key]).await?.pop();
        let value = result.filter(|it| it.status() == ItemStatus::Ok).map(|it| it.value);
        value.ok_or_else(error::no_leader_of_value)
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
            (ItemStatus::Ok, Some(why)) => {
                Err(Error::rejected(result.outcome().as_str_name(), why))
            }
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
        self.core.scan_values(request).await
    }

    /// Follows the changes under a prefix. See `ValueService.Watch`.
    #[must_use]
    pub fn watch_values(&self, prefix: ValueRef) -> ValueWatch {
        let request = v1::WatchValuesRequest { prefix: Some(prefix), ..Default::default() };
        ValueWatch { core: self.core.clone(), request, stream: None }
    }
}

/// A stream of changes. It begins with `STARTED`, and has that again wherever changes are missing.
pub struct ValueWatch {
    core: Arc<ClientCore>,
    request: v1::WatchValuesRequest,
    stream: Option<WatchStream<v1::WatchValuesResponse>>,
}

impl std::fmt::Debug for ValueWatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ValueWatch").finish_non_exhaustive()
    }
}

impl ValueWatch {
    /// Waits for the next change.
    ///
    /// # Errors
    /// If no node accepts the watch within the client's deadline. The next call tries again.
    pub async fn next(&mut self) -> Result<v1::WatchValuesResponse, Error> {
        loop {
            if let Some(stream) = &mut self.stream
                && let Some(Ok(change)) = stream.next().await
            {
                return Ok(change);
            }
            self.stream = None;
            let request = self.request.clone();
            let opening = self.core.watch_at_any_node(ValueService::Watch, request);
            self.stream = Some(opening.await?);
        }
    }
}
