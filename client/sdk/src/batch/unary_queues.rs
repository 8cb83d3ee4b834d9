//! Starts the queues in which the single items of many callers meet, and sends their batches.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use switchboard_api::v1::{
    self, Read, ack_request, ack_response, cancel_claim_request, cancel_claim_response,
    claim_request, claim_response, enqueue_request, enqueue_response,
    methods::{ClaimService, GatewayService, MailboxService, SessionService},
    register_request::Kind,
    release_request, release_response,
};
use switchboard_transport::new_request_id;
use tokio::time::Instant;

use super::user_of;
use crate::{
    core::ClientCore,
    error::Error,
    nodes::{NodeClient, PlainLocation, QueuedClaim, UnaryQueues},
    queue::ItemQueue,
    retries::RetryPolicy::{AfterFailure, WhenSlow},
};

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
            cancellations: self.start_queue(node, Self::cancel_claims),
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
        ItemQueue::start_unary(self.options.deadline, &self.options.tasks.until(&node.stop), send)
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

    async fn cancel_claims(
        self: Arc<Self>,
        (gateway_id, incarnation): (u32, u64),
        items: Vec<cancel_claim_request::Item>,
    ) -> Result<Vec<cancel_claim_response::Result>, Error> {
        let request = |items| v1::CancelClaimRequest { items, gateway_id, incarnation };
        let rpc = ClaimService::Cancel;
        self.call_by_node(rpc, WhenSlow, items, |item| user_of(item.device.as_ref()), request).await
    }

    pub(crate) async fn release(
        self: Arc<Self>,
        items: Vec<release_request::Item>,
    ) -> Result<Vec<release_response::Result>, Error> {
        let ends_any_session = items.iter().any(|item| item.epoch == 0);
        let request_id = if ends_any_session { new_request_id() } else { Bytes::new() };
        let request = |items| v1::ReleaseRequest { items, request_id: request_id.clone() };
        let rpc = SessionService::Release;
        self.call_by_node(rpc, WhenSlow, items, |item| user_of(item.device.as_ref()), request).await
    }

    pub(crate) async fn ack(
        self: Arc<Self>,
        wait_max: Duration,
        items: Vec<ack_request::Item>,
    ) -> Result<Vec<ack_response::Result>, Error> {
        let wait_ms_max = u32::try_from(wait_max.as_millis()).unwrap_or(u32::MAX);
        let needs_id = items.iter().any(ack_request::Item::needs_request_id);
        let request_id = if needs_id { new_request_id() } else { Bytes::new() };
        let request = |items| v1::AckRequest { items, wait_ms_max, request_id: request_id.clone() };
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
}
