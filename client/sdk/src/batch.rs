//! Batch calls, whose items may belong to shards led by different nodes.
//!
//! Most batches are sent as one unary call for each node. The single items of many callers first meet
//! in a queue of that node. `enqueue` and `locate` use streams.

mod enqueue;
mod locate;
mod responses;
mod split;
mod unary_queues;

use std::sync::Arc;

use futures::future::{BoxFuture, join_all};
use switchboard_api::{limits::ITEMS_PER_BATCH_MAX, v1, validate};

pub use self::locate::LocatedView;
pub(crate) use self::{
    enqueue::enqueue_with_retries,
    locate::locate_users,
    responses::BatchResponse,
    split::{NodeBatch, ResultMerge, split_by_node},
};
use crate::{
    core::{AnyResponse, CallTarget, ClientCore, OutgoingCall, UnaryMethod},
    error::Error,
    retries::{CallOutcome, RetryPolicy},
};

/// The response of one node to its part of a batch.
struct NodeResponse {
    /// `None` if the node has refused all items because the memory is full.
    response: Option<AnyResponse>,
    has_lost_attempt: bool,
}

impl NodeResponse {
    fn into_results<R: BatchResponse + 'static>(self, count: usize) -> Vec<R::ItemResult> {
        let Some(response) = self.response else {
            return std::iter::repeat_with(R::memory_full_result).take(count).collect();
        };
        let mut response: R = response.into_typed();
        if self.has_lost_attempt {
            response.replace_overloaded_with_unavailable();
        }
        response.into_results()
    }
}

impl ClientCore {
    /// Sends up to 1,024 items, each to the leader of its user's shard. Items without an answer
    /// after all retries get UNAVAILABLE.
    ///
    /// # Errors
    /// If a node rejects its batch as a whole.
    pub(crate) async fn call_by_node<M: UnaryMethod<Response: BatchResponse>, T>(
        &self,
        _: M,
        policy: RetryPolicy,
        items: Vec<T>,
        user: impl Fn(&T) -> &[u8],
        build_request: impl Fn(Vec<T>) -> M::Request,
    ) -> Result<Vec<<M::Response as BatchResponse>::ItemResult>, Error> {
        validate::at_most("items", items.len(), ITEMS_PER_BATCH_MAX)?;
        let count = items.len();
        let mut calls = Vec::new();
        let mut positions_by_call = Vec::new();
        for NodeBatch { node, items, positions } in split_by_node(&self.routes(), items, 0, &user) {
            let user = items.first().map(&user).unwrap_or_default().to_vec();
            let call = OutgoingCall::unary::<M>(Arc::new(build_request(items)));
            calls.push((call, CallTarget::Batch { node, user }));
            positions_by_call.push(positions);
        }
        let mut responses = self.call_all(policy, calls).await?;
        // The results of a single node are in the order of the call already.
        if let [only] = &mut responses[..]
            && let Some(response) = only.take()
        {
            let mut results = response.into_results::<M::Response>(count);
            results.resize_with(count, M::Response::unavailable_result);
            return Ok(results);
        }
        let mut merge = ResultMerge::new(count, responses.len());
        for (positions, response) in positions_by_call.iter().zip(responses) {
            if let Some(response) = response {
                merge.add(positions, response.into_results::<M::Response>(positions.len()));
            }
        }
        Ok(merge.finish(M::Response::unavailable_result))
    }

    /// Makes the calls at the same time, and waits for all of them. A call whose outcome is unknown
    /// has no response.
    fn call_all(
        &self,
        policy: RetryPolicy,
        calls: Vec<(OutgoingCall, CallTarget<'static>)>,
    ) -> BoxFuture<'_, Result<Vec<Option<NodeResponse>>, Error>> {
        let calls =
            calls.into_iter().map(|(call, target)| self.call_for_outcome(policy, call, target));
        let calls = join_all(calls);
        Box::pin(async move {
            let mut responses = Vec::new();
            let mut rejection = None;
            for CallOutcome { result, has_lost_attempt } in calls.await {
                match result {
                    Ok(response) => responses
                        .push(Some(NodeResponse { response: Some(response), has_lost_attempt })),
                    Err(error) if error.is_memory_full() && !has_lost_attempt => {
                        responses.push(Some(NodeResponse { response: None, has_lost_attempt }))
                    }
                    Err(error @ Error::Rejected { .. }) => rejection = Some(error),
                    // An earlier attempt may have been executed, even if the last one was not.
                    Err(Error::Retryable { .. } | Error::OutcomeUnknown { .. }) => {
                        responses.push(None);
                    }
                }
            }
            match rejection {
                Some(error) => Err(error),
                None => Ok(responses),
            }
        })
    }
}

/// Returns the user id by which an item is routed. An item without a device may go to any node,
/// which will refuse it.
pub(crate) fn user_of(device: Option<&v1::DeviceRef>) -> &[u8] {
    device.map_or(&[], |device| &device.user)
}
