//! Batch calls, whose items may belong to shards led by different nodes.
//!
//! Most batches are sent as one unary call for each node. The single items of many callers first meet
//! in a queue of that node. `enqueue` and `locate` use streams.

mod enqueue;
mod locate;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use switchboard_api::{
    limits::ITEMS_PER_BATCH_MAX,
    v1::{
        self, ItemStatus, Read, ack_request, ack_response, claim_request, claim_response,
        enqueue_request, enqueue_response, locate_response,
        methods::{GatewayService, MailboxService, SessionService},
        register_request::Kind,
        release_request, release_response,
    },
    validate,
};
use tokio::time::Instant;

use crate::{
    Error,
    core::{
        AnyResponse, CallTarget, ClientCore, OutgoingCall,
        RetryPolicy::{self, AfterFailure, WhenSlow},
        UnaryMethod,
    },
    nodes::{NodeClient, PlainLocation, QueuedClaim, ShardRoutes, UnaryQueues},
    queue::ItemQueue,
};

pub use self::locate::LocatedView;
pub(crate) use self::{enqueue::enqueue_with_retries, locate::locate_users};

/// A response with one result for each item of its request.
pub(crate) trait BatchResponse {
    type ItemResult;

    fn into_results(self) -> Vec<Self::ItemResult>;

    /// The result of an item that no node has answered.
    fn unavailable_result() -> Self::ItemResult;
}

macro_rules! batch_responses {
    ($($response:ident($module:ident),)*) => {$(
        impl BatchResponse for v1::$response {
            type ItemResult = v1::$module::Result;

            fn into_results(self) -> Vec<Self::ItemResult> {
                self.results
            }

            #[allow(clippy::needless_update, reason = "some results have only a status")]
            fn unavailable_result() -> Self::ItemResult {
                Self::ItemResult { status: ItemStatus::Unavailable.into(), ..Default::default() }
            }
        }
    )*};
}

batch_responses! {
    AckResponse(ack_response),
    EnqueueResponse(enqueue_response),
    ChangeAccessResponse(change_access_response),
    ChargeResponse(charge_response),
    CheckAccessResponse(check_access_response),
    ClaimResponse(claim_response),
    EraseResponse(erase_response),
    ForgetPushTokenResponse(forget_push_token_response),
    GetValuesResponse(get_values_response),
    ReleaseResponse(release_response),
    RevokeResponse(revoke_response),
    StatResponse(stat_response),
    UnregisterResponse(unregister_response),
    WriteValuesResponse(write_values_response),
}

impl BatchResponse for v1::LocateResponse {
    type ItemResult = PlainLocation;

    fn into_results(self) -> Vec<PlainLocation> {
        let gateways: Arc<[v1::GatewayName]> = self.gateways.into();
        let with_names = |result| PlainLocation { result, gateways: gateways.clone() };
        self.results.into_iter().map(with_names).collect()
    }

    fn unavailable_result() -> PlainLocation {
        let status = ItemStatus::Unavailable.into();
        let result = locate_response::Result { status, ..Default::default() };
        PlainLocation { result, ..PlainLocation::default() }
    }
}

impl ClientCore {
    /// The queues of the node that leads the user's shard.
    pub(crate) fn queues_for(self: &Arc<Self>, user: &[u8]) -> Arc<UnaryQueues> {
        self.with_node_for(user, |node| {
            node.unary_queues.get_or_init(|| Arc::new(self.start_queues(node))).clone()
        })
    }

    fn start_queues(self: &Arc<Self>, node: &NodeClient) -> UnaryQueues {
        UnaryQueues {
            claims: self.start_queue(node, Self::send_queued_claims),
            releases: self.start_queue(node, |core, (), items| core.release(items)),
            acks: self.start_queue(node, Self::ack),
            waiting_acks: self.start_queue(node, Self::ack),
            messages: self.start_queue(node, |core, (), items| core.enqueue_and_announce(items)),
            look_ups: self.start_queue(node, |core, (), users| core.locate_in_plain_call(users)),
            gateway_names: self.start_queue(node, |core, (), ids| core.find_gateway_names(ids)),
        }
    }

    fn start_queue<P, T, R, F>(
        self: &Arc<Self>,
        node: &NodeClient,
        send: fn(Arc<Self>, P, Vec<T>) -> F,
    ) -> ItemQueue<P, T, R>
    where
        P: Copy + Eq + Send + 'static,
        T: Send + 'static,
        R: Send + 'static,
        F: Future<Output = Result<Vec<R>, Error>> + Send + 'static,
    {
        let _entered = self.runtime.enter();
        let core = self.clone();
        let send = move |parameters, items| send(core.clone(), parameters, items);
        ItemQueue::start_unary(self.options.deadline, node.stop.clone(), send)
    }

    async fn send_queued_claims(
        self: Arc<Self>,
        gateway: (u32, u64),
        claims: Vec<QueuedClaim>,
    ) -> Result<Vec<claim_response::Result>, Error> {
        let now = Instant::now();
        self.claim(gateway, claims.into_iter().map(|claim| claim.into_item(now)).collect()).await
    }

    pub(crate) async fn claim(
        self: Arc<Self>,
        (gateway_id, incarnation): (u32, u64),
        items: Vec<claim_request::Item>,
    ) -> Result<Vec<claim_response::Result>, Error> {
        let request = |items| v1::ClaimRequest { items, gateway_id, incarnation };
        let rpc = SessionService::Claim;
        self.call_by_node(rpc, WhenSlow, items, |item| user_of(item.device.as_ref()), request).await
    }

    pub(crate) async fn release(
        self: Arc<Self>,
        items: Vec<release_request::Item>,
    ) -> Result<Vec<release_response::Result>, Error> {
        let request = |items| v1::ReleaseRequest { items };
        let rpc = SessionService::Release;
        self.call_by_node(rpc, WhenSlow, items, |item| user_of(item.device.as_ref()), request).await
    }

    pub(crate) async fn ack(
        self: Arc<Self>,
        wait_max: Duration,
        items: Vec<ack_request::Item>,
    ) -> Result<Vec<ack_response::Result>, Error> {
        let wait_ms_max = u32::try_from(wait_max.as_millis()).unwrap_or(u32::MAX);
        let request = |items| v1::AckRequest { items, wait_ms_max };
        let rpc = MailboxService::Ack;
        self.call_by_node(rpc, WhenSlow, items, |item| user_of(item.device.as_ref()), request).await
    }

    /// Makes unary calls, because the store tells no chat process about the messages of a stream.
    pub(crate) async fn enqueue_and_announce(
        self: Arc<Self>,
        items: Vec<enqueue_request::Item>,
    ) -> Result<Vec<enqueue_response::Result>, Error> {
        let request = |items| v1::EnqueueRequest { items };
        let rpc = MailboxService::Enqueue;
        self.call_by_node(rpc, AfterFailure, items, |item| user_of(item.to.as_ref()), request).await
    }

    async fn locate_in_plain_call(
        self: Arc<Self>,
        users: Vec<Bytes>,
    ) -> Result<Vec<PlainLocation>, Error> {
        let request = |users| v1::LocateRequest { users, read: Read::Lease.into(), packed: false };
        self.call_by_node(SessionService::Locate, WhenSlow, users, |user| user, request).await
    }

    async fn find_gateway_names(
        self: Arc<Self>,
        ids: Vec<u32>,
    ) -> Result<Vec<Option<Arc<str>>>, Error> {
        let request = v1::ListRequest { kind: Kind::Gateway.into(), include_ended: true };
        let listed = self.call_any_node(GatewayService::List, WhenSlow, request).await?.gateways;
        let mut names = Vec::with_capacity(ids.len());
        for id in ids {
            let gateway = listed.iter().find(|gateway| gateway.gateway_id == id);
            names.push(gateway.map(|gateway| gateway.name.as_str().into()));
        }
        Ok(names)
    }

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
            let mut results = response.into_typed::<M::Response>().into_results();
            results.resize_with(count, M::Response::unavailable_result);
            return Ok(results);
        }
        let mut merge = ResultMerge::new(count, responses.len());
        for (positions, response) in positions_by_call.iter().zip(responses) {
            if let Some(response) = response {
                merge.add(positions, response.into_typed::<M::Response>().into_results());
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
    ) -> BoxFuture<'_, Result<Vec<Option<AnyResponse>>, Error>> {
        let calls =
            calls.into_iter().map(|(call, target)| self.call_with_retries(policy, call, target));
        let calls = join_all(calls);
        Box::pin(async move {
            let mut responses = Vec::new();
            let mut rejection = None;
            for result in calls.await {
                match result {
                    Ok(response) => responses.push(Some(response)),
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

/// The items of a call that go to one node.
pub(crate) struct NodeBatch<T> {
    pub(crate) node: Arc<NodeClient>,
    pub(crate) items: Vec<T>,
    /// `positions[i]` is the index of `items[i]` in the whole call.
    pub(crate) positions: Vec<usize>,
}

/// Splits items by their node and lane. Each batch keeps the order of the call, and all
/// items of a user are in one batch.
pub(crate) fn split_by_node<T>(
    routes: &ShardRoutes,
    items: Vec<T>,
    attempt: usize,
    user: impl Fn(&T) -> &[u8],
) -> Vec<NodeBatch<T>> {
    let mut batches: Vec<NodeBatch<T>> = Vec::new();
    let Some(first) = items.first() else { return batches };
    let node_of = routes.by_user(attempt);
    let first_node = node_of(user(first));
    let goes_to_first = |item| Arc::ptr_eq(node_of(user(item)), first_node);
    if routes.has_one_destination() || items.iter().all(goes_to_first) {
        let positions = (0..items.len()).collect();
        return vec![NodeBatch { node: first_node.clone(), items, positions }];
    }
    for (position, item) in items.into_iter().enumerate() {
        let node = node_of(user(&item));
        let batch = match batches.iter_mut().find(|batch| Arc::ptr_eq(&batch.node, node)) {
            Some(batch) => batch,
            None => {
                let node = node.clone();
                batches.push(NodeBatch { node, items: Vec::new(), positions: Vec::new() });
                let last = batches.len() - 1;
                &mut batches[last]
            }
        };
        batch.items.push(item);
        batch.positions.push(position);
    }
    batches
}

/// Collects the results of the node batches in the order of the whole call.
pub(crate) struct ResultMerge<R> {
    results: Vec<Option<R>>,
    batches_missing: usize,
}

impl<R> ResultMerge<R> {
    pub(crate) fn new(items: usize, batches: usize) -> Self {
        Self { results: (0..items).map(|_| None).collect(), batches_missing: batches }
    }

    /// Adds the results of one batch. Returns whether all batches have been added.
    pub(crate) fn add(&mut self, positions: &[usize], results: Vec<R>) -> bool {
        for (position, result) in positions.iter().zip(results) {
            if let Some(entry) = self.results.get_mut(*position) {
                *entry = Some(result);
            }
        }
        self.batches_missing = self.batches_missing.saturating_sub(1);
        self.batches_missing == 0
    }

    /// Returns all results. An item without a result gets `missing()`.
    pub(crate) fn finish(self, mut missing: impl FnMut() -> R) -> Vec<R> {
        self.results.into_iter().map(|result| result.unwrap_or_else(&mut missing)).collect()
    }
}

#[cfg(test)]
mod tests {

    use bytes::Bytes;
    use switchboard_api::shard_of;

    use super::*;
    use crate::nodes::test_routes::{node, two_node_routes};

    #[tokio::test]
    async fn items_go_to_their_leaders_and_come_back_in_order() {
        let routes = two_node_routes(&node("127.0.0.1:7"));
        assert_eq!(routes.others(routes.any(0)).len(), 1, "the seed is node 7");
        let users: Vec<Bytes> = (0..50).map(|n| Bytes::from(format!("user-{n}"))).collect();
        let batches = split_by_node(&routes, users.clone(), 0, |user| user);
        assert_eq!(batches.len(), 2);
        let mut merge = ResultMerge::new(users.len(), batches.len());
        let mut complete = false;
        for batch in batches {
            assert!(batch.positions.is_sorted());
            for user in &batch.items {
                let leader =
                    if shard_of(user, 4).is_multiple_of(2) { "127.0.0.1:7" } else { "127.0.0.1:9" };
                assert_eq!(batch.node.health.address(), leader);
            }
            assert!(!complete);
            complete = merge.add(&batch.positions, batch.items);
        }
        assert!(complete);
        assert_eq!(merge.finish(Bytes::new), users);
    }

    #[tokio::test]
    async fn a_user_stays_in_one_batch_if_its_node_becomes_avoided_meanwhile() {
        let routes = two_node_routes(&node("127.0.0.1:7"));
        let batches = split_by_node(&routes, vec![1, 2, 3], 0, |_| {
            routes.for_user(b"alice", 0).health.avoid();
            b"alice"
        });
        assert_eq!(batches.len(), 1);
        assert_eq!(batches[0].items, [1, 2, 3]);
    }

    #[tokio::test]
    async fn no_items_make_no_batch() {
        let routes = ShardRoutes::without_shard_map(vec![node("127.0.0.1:1")]);
        assert!(split_by_node(&routes, Vec::<Bytes>::new(), 0, |user| user).is_empty());
    }
}
