//! Calls with one request. Each is repeated until it succeeds, the deadline passes or the retry
//! budget is spent.
//!
//! [`OutgoingCall`] hides the types of a call, so that the retries and tonic's client are compiled
//! once for all rpcs.

use std::{
    any::Any,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use switchboard_api::rpc::{AnyMessage, Method, Single, Streamed, WireMessage, client};
use switchboard_transport::was_never_sent;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::{Request, Status, Streaming, client::Grpc, transport::Channel};
use tracing::debug;

use super::ClientCore;
use crate::{
    Error, error,
    holding::{held_for, mark_as_repeat},
    limits::{HOLD_MAX, RETRY_SUCCESSES_PER_TOKEN, RETRY_TOKENS_MAX},
    nodes::{NodeClient, WatchStream},
};

/// An rpc with one request and one response.
pub(crate) trait UnaryMethod: Method<RequestForm = Single, ResponseForm = Single> {}

impl<M: Method<RequestForm = Single, ResponseForm = Single>> UnaryMethod for M {}

/// The response to an [`OutgoingCall`], or the stream of its responses.
pub(crate) struct AnyResponse(Box<dyn Any + Send>);

impl AnyResponse {
    fn new(response: impl Any + Send) -> Self {
        Self(Box::new(response))
    }

    /// `T` must be the response of the rpc for which the call was made.
    pub(crate) fn into_typed<T: Any>(self) -> T {
        *self.0.downcast().expect("a call and its response belong to the same rpc")
    }
}

type PendingAttempt = BoxFuture<'static, Result<AnyResponse, Status>>;

/// A call that can be sent several times.
pub(crate) struct OutgoingCall {
    request: AnyMessage,
    send: fn(&NodeClient, Request<AnyMessage>) -> PendingAttempt,
}

impl OutgoingCall {
    pub(crate) fn unary<M: UnaryMethod>(request: Arc<M::Request>) -> Self {
        Self {
            request: AnyMessage::shared(request),
            send: |node, request| {
                let decode = |encoded| M::Response::read_from(encoded).map(AnyResponse::new);
                send_unary(node.grpc(), M::PATH, request, decode)
            },
        }
    }

    pub(super) fn streaming<M: Method>(request: M::Request) -> Self {
        Self {
            request: AnyMessage::new(request),
            send: |node, request| {
                let mut grpc = node.grpc();
                Box::pin(async move {
                    let request = request.map(Into::into);
                    let opening =
                        client::open_stream::<_, M::Response>(&mut grpc, M::PATH, request);
                    Ok(AnyResponse::new(opening.await?.into_inner()))
                })
            },
        }
    }

    /// Like [`Self::streaming`], on a connection for watches.
    pub(super) fn watch<M: Method>(request: M::Request) -> Self {
        Self {
            request: AnyMessage::new(request),
            send: |node, request| {
                let opening = node.watches.take_slot().open::<M::Response>(M::PATH, request);
                Box::pin(async move { opening.await.map(AnyResponse::new) })
            },
        }
    }

    /// The node may hold the call for `hold_max`. `waited` is the time since the first attempt.
    pub(super) fn send_to(
        &self,
        node: &NodeClient,
        hold_max: Duration,
        waited: Option<Duration>,
    ) -> PendingAttempt {
        if let Some(response) = node.call_in_process(&self.request) {
            return Box::pin(async move { response.await.map(AnyResponse) });
        }
        let mut request = held_for(self.request.clone(), hold_max);
        if let Some(waited) = waited {
            mark_as_repeat(&mut request, waited);
        }
        (self.send)(node, request)
    }
}

fn send_unary(
    mut grpc: Grpc<Channel>,
    path: &'static str,
    request: Request<AnyMessage>,
    decode: fn(Bytes) -> Result<AnyResponse, Status>,
) -> PendingAttempt {
    Box::pin(async move {
        decode(client::call(&mut grpc, path, request.map(Into::into)).await?.into_inner())
    })
}

/// The nodes to which the attempts of a call go.
pub(crate) enum CallTarget<'a> {
    /// Any node. Each retry goes to the next node.
    AnyNode,
    /// A node whose address the client was given. Each retry goes to the next of these.
    Seed,
    /// The leader of this user's shard. Each retry goes to the next node.
    ShardLeader(&'a [u8]),
    /// First `node`, and then the current leader of the user's shard.
    Batch { node: Arc<NodeClient>, user: Vec<u8> },
}

impl CallTarget<'_> {
    /// How long a node may hold an attempt. It answers before the client would ask another node.
    ///
    /// A batch may have the items of many callers. With several shards it is not held, because the
    /// answer for all of them would wait.
    pub(super) fn hold_max(&self, core: &ClientCore) -> Duration {
        if matches!(self, Self::Batch { .. }) && core.routes().has_several_shards() {
            return Duration::ZERO;
        }
        (core.options.deadline / 4).min(HOLD_MAX)
    }

    pub(super) fn choose_node(&self, core: &ClientCore, attempt: usize) -> Arc<NodeClient> {
        match self {
            Self::AnyNode => core.routes().any_member(attempt).clone(),
            Self::Seed => core.seeds[attempt % core.seeds.len()].clone(),
            Self::ShardLeader(user) => core.routes().for_user(user, attempt).clone(),
            Self::Batch { node, .. } if attempt == 0 => node.clone(),
            Self::Batch { user, .. } => core.routes().for_user(user, 0).clone(),
        }
    }
}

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
    use super::{CallTarget, ClientCore, *};
    use crate::ClientOptions;

    #[tokio::test]
    async fn a_call_for_a_seed_is_not_retried_at_a_node_of_the_shard_map() {
        let listeners = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
        let addresses = listeners.each_ref().map(|it| it.local_addr().unwrap().to_string());
        let core = ClientCore::start(&addresses[..1], ClientOptions::default()).unwrap();
        let informed = ClientCore::start(&addresses, ClientOptions::default()).unwrap();
        core.routes.store(informed.routes());
        for attempt in 0..2 {
            assert_eq!(CallTarget::Seed.choose_node(&core, attempt).health.address(), addresses[0]);
        }
    }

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
