//! Calls that are repeated until they succeed, the deadline passes or the retry budget is spent.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use futures::future::BoxFuture;
use switchboard_api::rpc::{Method, Single, Streamed};
use switchboard_transport::was_never_sent;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::{Status, Streaming};
use tracing::debug;

use super::{AnyResponse, CallTarget, ClientCore, OutgoingCall, UnaryMethod};
use crate::{
    Error, error,
    limits::{RETRY_SUCCESSES_PER_TOKEN, RETRY_TOKENS_MAX},
    nodes::{NodeClient, WatchStream},
};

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
    /// Makes a call that is not routed by user.
    pub(crate) async fn call_any_node<M: UnaryMethod>(
        &self,
        _: M,
        policy: RetryPolicy,
        request: M::Request,
    ) -> Result<M::Response, Error> {
        let call = OutgoingCall::unary::<M>(Arc::new(request));
        self.call_with_retries(policy, call, CallTarget::AnyNode).await.map(AnyResponse::into_typed)
    }

    /// Like [`Self::call_any_node`], but asks only nodes whose addresses the client was given.
    pub(crate) async fn call_seed<M: UnaryMethod>(
        &self,
        _: M,
        policy: RetryPolicy,
        request: M::Request,
    ) -> Result<M::Response, Error> {
        let call = OutgoingCall::unary::<M>(Arc::new(request));
        self.call_with_retries(policy, call, CallTarget::Seed).await.map(AnyResponse::into_typed)
    }

    /// Like [`Self::call_any_node`], but asks the next node while `is_empty` shows that the answer
    /// is from a node without a cluster, such as one that has lost its disk.
    pub(crate) async fn call_any_member<M: UnaryMethod>(
        &self,
        _: M,
        policy: RetryPolicy,
        request: M::Request,
        is_empty: fn(&M::Response) -> bool,
    ) -> Result<M::Response, Error> {
        let request = Arc::new(request);
        let mut nodes_left = self.routes().nodes().len();
        loop {
            let call = OutgoingCall::unary::<M>(request.clone());
            let response = self.call_with_retries(policy, call, CallTarget::AnyNode).await?;
            let response: M::Response = response.into_typed();
            nodes_left -= 1;
            if nodes_left == 0 || !is_empty(&response) {
                return Ok(response);
            }
            self.routes().any_member(0).health.avoid();
        }
    }

    /// Calls the leader of a user's shard. `user` finds that user in the request.
    pub(crate) async fn call_shard_leader<M: UnaryMethod>(
        &self,
        _: M,
        policy: RetryPolicy,
        request: M::Request,
        user: fn(&M::Request) -> &[u8],
    ) -> Result<M::Response, Error> {
        let request = Arc::new(request);
        let call = OutgoingCall::unary::<M>(request.clone());
        let target = CallTarget::ShardLeader(user(&request));
        self.call_with_retries(policy, call, target).await.map(AnyResponse::into_typed)
    }

    /// Opens a stream of responses at any node.
    pub(crate) async fn open_at_any_node<
        M: Method<RequestForm = Single, ResponseForm = Streamed>,
    >(
        &self,
        _: M,
        policy: RetryPolicy,
        request: M::Request,
    ) -> Result<Streaming<M::Response>, Error> {
        let call = OutgoingCall::streaming::<M>(request);
        self.call_with_retries(policy, call, CallTarget::AnyNode).await.map(AnyResponse::into_typed)
    }

    /// Opens a watch at any node.
    pub(crate) async fn watch_at_any_node<
        M: Method<RequestForm = Single, ResponseForm = Streamed>,
    >(
        &self,
        _: M,
        request: M::Request,
    ) -> Result<WatchStream<M::Response>, Error> {
        let call = OutgoingCall::watch::<M>(request);
        let opened = self.call_with_retries(RetryPolicy::WhenSlow, call, CallTarget::AnyNode).await;
        opened.map(AnyResponse::into_typed)
    }

    /// Repeats a call until it succeeds or is rejected, or until the deadline or the retry budget
    /// allows no further attempt.
    ///
    /// With [`RetryPolicy::WhenSlow`], a slow answer is also a reason to ask another node. The
    /// attempt timeout then doubles, in case the whole store is slow.
    pub(crate) fn call_with_retries<'a>(
        &'a self,
        policy: RetryPolicy,
        call: OutgoingCall,
        target: CallTarget<'a>,
    ) -> BoxFuture<'a, Result<AnyResponse, Error>> {
        // Without the box, each crate that awaits this would compile the retries again.
        Box::pin(async move { self.repeat_call(policy, call, target, &mut false).await })
    }

    /// Sets `has_unanswered` if an attempt without a response may have been executed.
    pub(crate) async fn repeat_call(
        &self,
        policy: RetryPolicy,
        call: OutgoingCall,
        target: CallTarget<'_>,
        has_unanswered: &mut bool,
    ) -> Result<AnyResponse, Error> {
        self.check_runtime()?;
        let called_at = Instant::now();
        let deadline = called_at + self.options.deadline;
        let mut backoff = self.backoff();
        let mut attempt_timeout = self.attempt_timeout();
        // The last error that a node returned, or a connection error if no node has returned one.
        let mut last_error = None;
        let mut slowest_attempt = Duration::ZERO;
        for attempt in 0.. {
            let started = Instant::now();
            let node = target.choose_node(self, attempt);
            let retry_budget = self.retry_budgets.get(node.lane);
            let waited = (attempt > 0).then(|| called_at.elapsed());
            let mut response = call.send_to(&node, target.hold_max(self), waited);
            let until = deadline.min(Instant::now() + attempt_timeout);
            let mut result = timeout_at(until, response.as_mut()).await;
            if result.is_err() && until < deadline {
                if policy != RetryPolicy::AfterFailure {
                    node.health.avoid_and_refresh_shard_map();
                }
                if policy == RetryPolicy::WhenSlow && retry_budget.try_spend_token() {
                    debug!(node = node.health.address(), attempt, "node slow to answer");
                    *has_unanswered = true;
                    attempt_timeout *= 2;
                    continue;
                }
                result = timeout_at(deadline, response).await;
            }
            *has_unanswered |= result.is_err();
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
            let is_sent = !was_never_sent(&status);
            let error = if is_sent {
                error::from_status(&status)
            } else {
                error::no_connection(node.health.address(), &status)
            };
            *has_unanswered |= matches!(error, Error::OutcomeUnknown { .. });
            let wait = match &error {
                Error::Rejected { .. } => return Err(error),
                Error::Retryable { retry_after, reason, .. } if is_sent => {
                    if reason == error::OUT_OF_SERVICE || reason == error::TOO_MANY_CONNECTIONS {
                        node.health.avoid();
                    }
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

/// A retry costs one token, and ten successful calls earn one. With an empty budget a failure is
/// returned to the caller at once, so a store in trouble gets each call about once.
#[derive(Debug)]
pub(crate) struct RetryBudget {
    /// The token count scaled by `RETRY_SUCCESSES_PER_TOKEN`, so that each success adds exactly 1.
    parts: AtomicU32,
}

const PARTS_MAX: u32 = RETRY_TOKENS_MAX * RETRY_SUCCESSES_PER_TOKEN;

impl RetryBudget {
    pub(crate) fn new() -> Self {
        Self { parts: AtomicU32::new(PARTS_MAX) }
    }

    pub(crate) fn record_success(&self) {
        let _ = self.parts.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |parts| {
            (parts < PARTS_MAX).then_some(parts + 1)
        });
    }

    /// Takes a token for a retry. Returns false if there is none.
    pub(crate) fn try_spend_token(&self) -> bool {
        self.parts
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |parts| {
                parts.checked_sub(RETRY_SUCCESSES_PER_TOKEN)
            })
            .is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_budget_is_earned_back_by_successes() {
        let budget = RetryBudget::new();
        let retries = std::iter::from_fn(|| budget.try_spend_token().then_some(())).count();
        assert_eq!(retries, RETRY_TOKENS_MAX as usize);
        for _ in 0..RETRY_SUCCESSES_PER_TOKEN {
            assert!(!budget.try_spend_token());
            budget.record_success();
        }
        assert!(budget.try_spend_token());
        assert!(!budget.try_spend_token());
    }
}
