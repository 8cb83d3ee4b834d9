//! Makes the single calls of the directory. Each is safe to repeat, and is repeated until the client's
//! deadline.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use switchboard_api::v1::{
    ItemStatus, LocateRequest, Read, locate_response, methods::SessionService,
};
use switchboard_engine::{DirectoryError, Session};
use switchboard_transport::Backoff;
use switchboard_wire::decode_session;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, timeout_at},
};

use crate::{
    Client, Error, PerLane,
    core::RetryPolicy::WhenSlow,
    error,
    limits::RESEND_PAUSE_MAX,
    session_calls::{RequestBatcher, SessionCalls, is_unanswered},
};

pub(super) struct StoreConnector {
    pub(super) client: Client,
    lanes: PerLane<SessionCalls>,
    /// Look-ups that their stream has not answered. Only a single call tells why it is refused.
    repeated_look_ups: PerLane<RequestBatcher<Bytes, locate_response::Result>>,
}

impl StoreConnector {
    pub(super) fn start(client: &Client) -> Arc<Self> {
        let lane_client = client.clone();
        let lanes = PerLane::new(move |_| {
            let core = lane_client.core();
            let _entered = core.runtime.enter();
            SessionCalls::start(&lane_client, Duration::ZERO, &core.stop)
        });
        let repeated_look_ups = start_batchers(client, locate_in_single_calls);
        Arc::new(Self { client: client.clone(), lanes, repeated_look_ups })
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
        result.map_err(|error| match error {
            _ if core.has_stopped() || error == error::runtime_ended() => DirectoryError::Closed,
            Error::Rejected { reason, message } => DirectoryError::Rejected { reason, message },
            Error::Retryable { message, .. } | Error::OutcomeUnknown { message } => {
                DirectoryError::Unavailable { message }
            }
        })
    }

    /// The live sessions of a user, from the leader of the user's shard.
    pub(super) async fn locate(&self, user: &Bytes) -> Result<Vec<Session>, DirectoryError> {
        let calls = self.calls_for(user);
        let attempt = || async {
            let mut located = calls.look_ups.call(user.clone()).await?;
            if located.status() == ItemStatus::Unavailable {
                let batcher = self.repeated_look_ups.get(self.client.lane_of(user));
                located = batcher.call(user.clone()).await?;
            }
            Ok((check_answered(located.status())?, located.sessions))
        };
        match self.repeat(attempt).await? {
            (ItemStatus::Ok, sessions) => Ok(sessions.into_iter().map(decode_session).collect()),
            (status, _) => Err(unexpected_status(status)),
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

async fn locate_in_single_calls(
    client: Client,
    users: Vec<Bytes>,
) -> Result<Vec<locate_response::Result>, Error> {
    let request = |users| LocateRequest { users, read: Read::Lease.into() };
    client.core().call_by_node(SessionService::Locate, WhenSlow, users, |user| user, request).await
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
