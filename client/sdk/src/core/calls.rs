//! Calls with one request. Each is repeated until it succeeds, the deadline passes or the retry
//! budget is spent.

use std::sync::Arc;

use futures::future::BoxFuture;
use switchboard_api::rpc::{Method, Single, Streamed};
use tokio::time::Instant;
use tonic::Streaming;

use super::{AnyResponse, CallTarget, ClientCore, OutgoingCall, UnaryMethod, attempt::RoutedCall};
use crate::{
    error::Error,
    nodes::WatchStream,
    retries::{AttemptContext, CallOutcome, Retries, RetryPolicy},
};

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
    pub(crate) fn call_with_retries<'a>(
        &'a self,
        policy: RetryPolicy,
        call: OutgoingCall,
        target: CallTarget<'a>,
    ) -> BoxFuture<'a, Result<AnyResponse, Error>> {
        // Without the box, each crate that awaits this would compile the retries again.
        Box::pin(async move { self.call_for_outcome(policy, call, target).await.result })
    }

    /// Like [`Self::call_with_retries`], and also tells whether an attempt was lost.
    pub(crate) async fn call_for_outcome(
        &self,
        policy: RetryPolicy,
        call: OutgoingCall,
        target: CallTarget<'_>,
    ) -> CallOutcome<AnyResponse> {
        if let Err(error) = self.check_runtime() {
            return CallOutcome { result: Err(error), has_lost_attempt: false };
        }
        let called_at = Instant::now();
        let call = RoutedCall { core: self, policy, call, target };
        let failure = match call.attempt(AttemptContext::first(self.options.deadline)).await {
            Ok(response) => return CallOutcome { result: Ok(response), has_lost_attempt: false },
            Err(failure) => failure,
        };
        let budget = self.retry_budgets.get(call.lane());
        let retries = Retries::new(policy, &self.options, called_at).within_budget(budget);
        // The box keeps the future of a call that succeeds small.
        Box::pin(retries.repeat(failure, |next| call.attempt(next))).await
    }
}
