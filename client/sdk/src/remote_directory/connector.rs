//! Makes the single calls of the directory. Each is safe to repeat, and is repeated until the client's
//! deadline.

use std::{sync::Arc, time::Duration};

use switchboard_api::v1::ItemStatus;
use switchboard_engine::DirectoryError;
use tokio::{
    task::JoinHandle,
    time::{Instant, timeout},
};

use crate::{
    client::Client,
    error::{self, Error, no_answer},
    lane::PerLane,
    retries::Retries,
    session_calls::SessionCalls,
};

pub(super) struct StoreConnector {
    pub(super) client: Client,
    lanes: PerLane<SessionCalls>,
}

impl StoreConnector {
    pub(super) fn start(client: &Client) -> Arc<Self> {
        let lane_client = client.clone();
        let lanes = PerLane::new(move |_| {
            SessionCalls::start(&lane_client, Duration::ZERO, &lane_client.core().stop)
        });
        Arc::new(Self { client: client.clone(), lanes })
    }

    pub(super) fn calls_for(&self, user: &[u8]) -> Arc<SessionCalls> {
        self.lanes.get(self.client.lane_of(user))
    }

    /// Spawns on the client's runtime, so a thread without one can drop a connection.
    pub(super) fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.client.core().runtime.spawn(task)
    }

    /// Repeats `attempt` until it succeeds or is rejected, or until the deadline has passed.
    pub(super) async fn repeat<T, F: Future<Output = Result<T, Error>>>(
        &self,
        attempt: impl FnMut() -> F,
    ) -> Result<T, DirectoryError> {
        self.repeat_since(Instant::now(), attempt).await
    }

    /// Like [`Self::repeat`], for a call whose deadline counts from `called_at`.
    pub(super) async fn repeat_since<T, F: Future<Output = Result<T, Error>>>(
        &self,
        called_at: Instant,
        mut attempt: impl FnMut() -> F,
    ) -> Result<T, DirectoryError> {
        let retries = Retries::until_deadline(&self.client.core().options, called_at);
        let attempts = async {
            match timeout(retries.time_left(), attempt()).await {
                Ok(Ok(value)) => Ok(value),
                Ok(Err(error)) => retries.repeat_after(error, attempt).await,
                Err(_) => Err(no_answer()),
            }
        };
        self.finish_call(attempts).await
    }

    /// Like [`Self::repeat`], for an attempt that only waits for a batch. A batch ends at the deadline
    /// and with the client, so the first attempt needs no timer.
    pub(super) async fn repeat_queued<T, F: Future<Output = Result<T, Error>>>(
        &self,
        mut attempt: impl FnMut() -> F,
    ) -> Result<T, DirectoryError> {
        let called_at = Instant::now();
        let error = match attempt().await {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        let retries = Retries::until_deadline(&self.client.core().options, called_at);
        // The box keeps the future of a call that succeeds small.
        Box::pin(self.finish_call(retries.repeat_after(error, attempt))).await
    }

    /// Waits for a call, unless the client stops first.
    pub(super) async fn finish_call<T>(
        &self,
        call: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, DirectoryError> {
        let core = self.client.core();
        let result = tokio::select! {
            biased;
            () = core.stopped() => return Err(DirectoryError::Closed),
            result = call => result,
        };
        result.map_err(|error| self.convert_error(error))
    }

    pub(super) fn convert_error(&self, error: Error) -> DirectoryError {
        match error {
            _ if self.client.core().has_stopped() || error == error::runtime_ended() => {
                DirectoryError::Closed
            }
            Error::Rejected { reason, message } => DirectoryError::Rejected { reason, message },
            Error::Retryable { message, .. } | Error::OutcomeUnknown { message } => {
                DirectoryError::Unavailable { message }
            }
        }
    }
}

pub(super) fn take_only_result<R>(results: Vec<R>) -> Result<R, Error> {
    results.into_iter().next().ok_or_else(no_answer)
}

pub(super) fn unexpected_status(status: ItemStatus) -> DirectoryError {
    let message = "the store does not take these arguments".to_owned();
    DirectoryError::Rejected { reason: status.as_str_name().to_owned(), message }
}
