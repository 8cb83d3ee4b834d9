//! Calls that are repeated until they succeed or the deadline passes.

use std::{future::Future, pin::pin, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep, timeout_at};
use tonic::Status;
use tracing::debug;

use super::ClientCore;
use crate::{Error, error, nodes::NodeClient};

/// When to repeat a call whose first attempt may have been executed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RetryPolicy {
    /// Repeat the call as soon as a node is slow to answer. For idempotent calls.
    WhenSlow,
    /// Repeat the call only after a failure. For calls that are harmless to repeat but always take
    /// long.
    AfterFailure,
    /// Repeat the call only if its earlier attempts were certainly not executed.
    IfNotExecuted,
}

impl ClientCore {
    /// Makes a call that is not routed by user. Each retry goes to the next node.
    pub(crate) async fn call_any_node<R, F>(
        &self,
        policy: RetryPolicy,
        call: impl Fn(Arc<NodeClient>) -> F,
    ) -> Result<R, Error>
    where
        F: Future<Output = Result<R, Status>>,
    {
        self.call_with_retries(policy, |attempt| {
            let node = self.routes().any(attempt).clone();
            (node.clone(), call(node))
        })
        .await
    }

    /// Calls the leader of the user's shard. Each retry goes to the next node.
    pub(crate) async fn call_shard_leader<R, F>(
        &self,
        user: &[u8],
        policy: RetryPolicy,
        call: impl Fn(Arc<NodeClient>) -> F,
    ) -> Result<R, Error>
    where
        F: Future<Output = Result<R, Status>>,
    {
        self.call_with_retries(policy, |attempt| {
            let node = self.routes().for_user(user, attempt).clone();
            (node.clone(), call(node))
        })
        .await
    }

    /// Repeats a call until it succeeds or is rejected, or until the deadline or the retry budget
    /// allows no further attempt. `call` gets the number of the attempt, so that it can choose
    /// another node.
    ///
    /// With [`RetryPolicy::WhenSlow`], a slow answer is also a reason to ask another node. The
    /// attempt timeout then doubles, in case the whole store is slow.
    pub(crate) async fn call_with_retries<R, F>(
        &self,
        policy: RetryPolicy,
        mut call: impl FnMut(usize) -> (Arc<NodeClient>, F),
    ) -> Result<R, Error>
    where
        F: Future<Output = Result<R, Status>>,
    {
        let deadline = Instant::now() + self.options.deadline;
        let mut backoff = self.backoff();
        let mut attempt_timeout = self.attempt_timeout();
        // The last error that a node returned, or a connection error if no node has returned one.
        let mut last_error = None;
        let mut slowest_attempt = Duration::ZERO;
        for attempt in 0.. {
            let started = Instant::now();
            let (node, response) = call(attempt);
            let retry_budget = self.retry_budgets.get(node.lane);
            let mut response = pin!(response);
            let until = deadline.min(Instant::now() + attempt_timeout);
            let mut result = timeout_at(until, response.as_mut()).await;
            if result.is_err() && until < deadline {
                if policy != RetryPolicy::AfterFailure {
                    node.health.avoid_and_refresh_shard_map();
                }
                if policy == RetryPolicy::WhenSlow && retry_budget.try_spend_token() {
                    debug!(node = node.health.address(), attempt, "node slow to answer");
                    attempt_timeout *= 2;
                    continue;
                }
                result = timeout_at(deadline, response).await;
            }
            let status = match result {
                Ok(Ok(response)) => {
                    node.health.mark_reachable();
                    retry_budget.record_success();
                    return Ok(response);
                }
                Ok(Err(status)) => status,
                Err(_) if policy == RetryPolicy::IfNotExecuted => {
                    return Err(Error::OutcomeUnknown { message: deadline_message(&node) });
                }
                Err(_) => {
                    return Err(
                        last_error.unwrap_or_else(|| error::retryable("", deadline_message(&node)))
                    );
                }
            };
            let is_sent = !error::was_never_sent(&status);
            let error = match is_sent {
                true => error::from_status(&status),
                false => error::no_connection(node.health.address(), &status),
            };
            let wait = match &error {
                Error::Rejected { .. } => return Err(error),
                Error::Retryable { retry_after, .. } if is_sent => {
                    backoff.next_at_least(*retry_after)
                }
                Error::OutcomeUnknown { .. } if policy == RetryPolicy::IfNotExecuted => {
                    node.health.avoid();
                    return Err(error);
                }
                Error::Retryable { .. } | Error::OutcomeUnknown { .. } => {
                    node.health.avoid();
                    backoff.next()
                }
            };
            node.health.refresh_shard_map();
            debug!(node = node.health.address(), attempt, %status, "call failed");
            if is_sent || last_error.is_none() {
                last_error = Some(without_unknown_outcome(error, &status));
            }
            // An attempt that the deadline cuts off would turn a clear refusal into an unknown outcome.
            slowest_attempt = slowest_attempt.max(started.elapsed());
            let reserve = match policy {
                RetryPolicy::IfNotExecuted => (2 * slowest_attempt).max(self.options.deadline / 4),
                RetryPolicy::WhenSlow | RetryPolicy::AfterFailure => Duration::ZERO,
            };
            if Instant::now() + wait + reserve >= deadline || !retry_budget.try_spend_token() {
                break;
            }
            sleep(wait).await;
        }
        Err(last_error.unwrap_or_else(|| error::retryable("", "deadline exceeded".to_owned())))
    }
}

fn deadline_message(node: &NodeClient) -> String {
    format!("deadline exceeded: no answer from the node at {}", node.health.address())
}

/// Converts an unknown outcome into a retryable error. Used for calls that are harmless to repeat:
/// the caller need not know whether such a call was executed.
fn without_unknown_outcome(error: Error, status: &Status) -> Error {
    match error {
        Error::OutcomeUnknown { message } => error::retryable(&error::reason(status), message),
        other => other,
    }
}
