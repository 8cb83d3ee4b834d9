//! The calls of the gateway of one's own: plain gRPC to the balancer, without a shard map.

use std::time::Instant;

use anyhow::{Context, Result};
use switchboard_api::rpc::WAITED_MS_HEADER;
use switchboard_api::v1::gateway_service_client::GatewayServiceClient;
use switchboard_api::v1::mailbox_service_client::MailboxServiceClient;
use switchboard_api::v1::session_service_client::SessionServiceClient;
use switchboard_api::v1::{
    AckRequest, ClaimRequest, DeviceRef, EnqueueRequest, FetchRequest, FetchResponse, ItemStatus,
    LocateRequest, Read, RegisterRequest, RegisterResponse, ReleaseRequest, ack_request,
    claim_response, enqueue_request, locate_response, release_request,
};
use tokio::time::sleep;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use crate::limits::OWN_RETRY_PAUSE;

pub(super) struct BalancedStore(pub(super) Channel);

impl BalancedStore {
    pub(super) async fn register(&self, name: &str) -> Result<RegisterResponse> {
        let request =
            RegisterRequest { name: name.into(), address: "none".into(), ..Default::default() };
        let send = |channel, request| async move {
            GatewayServiceClient::new(channel).register(request).await
        };
        self.call(request, send).await
    }

    pub(super) async fn claim(&self, request: ClaimRequest) -> Result<claim_response::Result> {
        let send = |channel, request| async move {
            SessionServiceClient::new(channel).claim(request).await
        };
        self.call(request, send).await?.results.pop().context("the claim has no result")
    }

    pub(super) async fn release(&self, item: release_request::Item) -> Result<ItemStatus> {
        let send = |channel, request| async move {
            SessionServiceClient::new(channel).release(request).await
        };
        let response = self.call(ReleaseRequest { items: vec![item] }, send).await?;
        Ok(response.results.first().context("the release has no result")?.status())
    }

    pub(super) async fn locate(&self, device: &DeviceRef) -> Result<locate_response::Result> {
        let request = LocateRequest {
            users: vec![device.user.clone()],
            read: Read::Lease.into(),
            packed: false,
        };
        let send = |channel, request| async move {
            SessionServiceClient::new(channel).locate(request).await
        };
        self.call(request, send).await?.results.pop().context("the look-up has no result")
    }

    pub(super) async fn enqueue(&self, item: enqueue_request::Item) -> Result<ItemStatus> {
        let send = |channel, request| async move {
            MailboxServiceClient::new(channel).enqueue(request).await
        };
        let response = self.call(EnqueueRequest { items: vec![item] }, send).await?;
        Ok(response.results.first().context("the message has no result")?.status())
    }

    pub(super) async fn fetch(&self, device: &DeviceRef, after_seq: u64) -> Result<FetchResponse> {
        let request =
            FetchRequest { device: Some(device.clone()), after_seq, ..Default::default() };
        let send = |channel, request| async move {
            MailboxServiceClient::new(channel).fetch(request).await
        };
        self.call(request, send).await
    }

    pub(super) async fn acknowledge(&self, item: ack_request::Item) -> Result<()> {
        let request = AckRequest { items: vec![item], ..Default::default() };
        let send =
            |channel, request| async move { MailboxServiceClient::new(channel).ack(request).await };
        self.call(request, send).await.map(drop)
    }

    /// The node holds a call through an election. Only the loss of that node needs a repeat.
    async fn call<Q: Clone, A, F: Future<Output = Result<Response<A>, Status>>>(
        &self,
        message: Q,
        send: impl Fn(Channel, Request<Q>) -> F,
    ) -> Result<A> {
        let called_at = Instant::now();
        let mut request = Request::new(message.clone());
        loop {
            match send(self.0.clone(), request).await {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) if is_node_lost(&status) => sleep(OWN_RETRY_PAUSE).await,
                Err(status) => return Err(status.into()),
            }
            let waited_ms = called_at.elapsed().as_millis() as u64;
            request = Request::new(message.clone());
            request.metadata_mut().insert(WAITED_MS_HEADER, waited_ms.into());
        }
    }
}

/// gRPC for Python reports a broken connection as UNAVAILABLE. tonic gives it several codes, and
/// the error of the transport as the source.
fn is_node_lost(status: &Status) -> bool {
    status.code() == Code::Unavailable || std::error::Error::source(status).is_some()
}
