//! Makes the single calls of the directory. Each is safe to repeat, and is repeated until the client's
//! deadline.

mod look_ups;

use std::{sync::Arc, time::Duration};

use switchboard_api::v1::ItemStatus;
use switchboard_engine::DirectoryError;
use switchboard_transport::Backoff;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, timeout_at},
};

use self::look_ups::LookUps;
pub(super) use self::look_ups::NamedSession;
use crate::{
    Client, Error, PerLane, error,
    limits::RESEND_PAUSE_MAX,
    session_calls::{RequestBatcher, SessionCalls, is_unanswered},
};

pub(super) struct StoreConnector {
    pub(super) client: Client,
    lanes: PerLane<SessionCalls>,
    pub(super) look_ups: LookUps,
}

impl StoreConnector {
    pub(super) fn start(client: &Client) -> Arc<Self> {
        let lane_client = client.clone();
        let lanes = PerLane::new(move |_| {
            let core = lane_client.core();
            let _entered = core.runtime.enter();
            SessionCalls::start(&lane_client, Duration::ZERO, &core.stop)
        });
        Arc::new(Self { client: client.clone(), lanes, look_ups: LookUps::start(client) })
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
        mut attempt: impl FnMut() -> F,
    ) -> Result<T, DirectoryError> {
        let mut pauses = self.start_pauses();
        let attempts = async {
            let mut last_error = None;
            loop {
                match timeout_at(pauses.deadline, attempt()).await {
                    Ok(Ok(value)) => return Ok(value),
                    Ok(Err(error)) => last_error = Some(pauses.pause_after(error).await?),
                    Err(_) => return Err(last_error.unwrap_or_else(no_answer)),
                }
            }
        };
        self.finish_call(attempts).await
    }

    pub(super) fn start_pauses(&self) -> RetryPauses {
        let options = &self.client.core().options;
        let backoff = Backoff::new(options.backoff_base, RESEND_PAUSE_MAX);
        RetryPauses {
            backoff,
            deadline: Instant::now() + options.deadline,
            is_outcome_unknown: false,
        }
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

/// Starts the batcher of each lane at its first use, on the client's runtime.
pub(super) fn start_batchers<I, R, F>(
    client: &Client,
    send: fn(Client, Vec<I>) -> F,
) -> PerLane<RequestBatcher<I, R>>
where
    I: Send + 'static,
    R: Send + 'static,
    F: Future<Output = Result<Vec<R>, Error>> + Send + 'static,
{
    let client = client.clone();
    PerLane::new(move |_| {
        let _entered = client.core().runtime.enter();
        RequestBatcher::start(client.clone(), send, &client.core().stop)
    })
}

/// The pauses between the attempts of one call.
pub(super) struct RetryPauses {
    backoff: Backoff,
    pub(super) deadline: Instant,
    is_outcome_unknown: bool,
}

impl RetryPauses {
    /// Waits before the next attempt. Returns `error` as `Err` if no attempt should follow.
    pub(super) async fn pause_after(&mut self, error: Error) -> Result<Error, Error> {
        let mut pause = self.backoff.next();
        match &error {
            // An earlier attempt may have taken effect.
            Error::Rejected { message, .. } if self.is_outcome_unknown => {
                return Err(Error::OutcomeUnknown { message: message.clone() });
            }
            Error::Rejected { .. } => return Err(error),
            Error::Retryable { retry_after, .. } => pause = pause.max(*retry_after),
            Error::OutcomeUnknown { .. } => self.is_outcome_unknown = true,
        }
        if Instant::now() + pause >= self.deadline {
            return Err(error);
        }
        sleep(pause).await;
        Ok(error)
    }
}

pub(super) fn no_answer() -> Error {
    Error::OutcomeUnknown { message: "no leader has answered in time".to_owned() }
}

/// Turns the status of an item that has to be repeated into an error.
pub(super) fn check_answered(status: ItemStatus) -> Result<ItemStatus, Error> {
    match status {
        ItemStatus::Overloaded => {
            Err(error::retryable("OVERLOADED", "it is overloaded, or its disks are full".into()))
        }
        _ if is_unanswered(status) => Err(no_answer()),
        _ => Ok(status),
    }
}

pub(super) fn take_only_result<R>(results: Vec<R>) -> Result<R, Error> {
    results.into_iter().next().ok_or_else(no_answer)
}

pub(super) fn unexpected_status(status: ItemStatus) -> DirectoryError {
    let message = "the store does not take these arguments".to_owned();
    DirectoryError::Rejected { reason: status.as_str_name().to_owned(), message }
}
