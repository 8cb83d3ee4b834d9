//! `MailboxService`: enqueuing, fetching and acknowledging messages.

use switchboard_api::{
    v1::{self, mailbox_service_server::MailboxService},
    validate,
};
use switchboard_process::{grpc::check_roles, tls::CertificateRole};
use tonic::{Request, Response, Streaming};

use super::{GrpcResult, StoreApi, check_batch};
use crate::{errors, limits, store_node::user_of, streams::ResponseStream};

#[tonic::async_trait]
impl MailboxService for StoreApi {
    async fn enqueue(
        &self,
        request: Request<v1::EnqueueRequest>,
    ) -> GrpcResult<v1::EnqueueResponse> {
        let request = request.into_inner();
        validate::enqueue_request(&request).map_err(|fault| errors::invalid_request(&fault))?;
        self.0.clone().enqueue(request, false).await.map(Response::new)
    }

    type EnqueueStreamStream = ResponseStream<v1::EnqueueStreamResponse>;

    async fn enqueue_stream(
        &self,
        request: Request<Streaming<v1::EnqueueStreamRequest>>,
    ) -> GrpcResult<Self::EnqueueStreamStream> {
        let requests = request.into_inner();
        Ok(self.stream(limits::STREAM_RESPONSES_MAX, |store, responses| {
            store.serve_enqueue_stream(Box::pin(requests), responses)
        }))
    }

    async fn fetch(&self, request: Request<v1::FetchRequest>) -> GrpcResult<v1::FetchResponse> {
        let request = request.into_inner();
        validate::device("device", request.device.as_ref())
            .map_err(|fault| errors::invalid_request(&fault))?;
        let leader = self.0.node_for_user(user_of(&request.device))?;
        self.0.ask_node(leader, request).await.map(Response::new)
    }

    async fn ack(&self, request: Request<v1::AckRequest>) -> GrpcResult<v1::AckResponse> {
        if request.get_ref().items.iter().any(|item| item.epoch == 0) {
            check_roles(&request, &[CertificateRole::Operator], "Ack without an epoch")?;
        }
        let request = request.into_inner();
        check_batch(&request, request.items.len())?;
        self.0.answer_by_leaders(request).await.map(Response::new)
    }

    async fn stat(&self, request: Request<v1::StatRequest>) -> GrpcResult<v1::StatResponse> {
        let request = request.into_inner();
        check_batch(&request, request.items.len())?;
        self.0.answer_by_replicas(request).await.map(Response::new)
    }

    async fn purge(&self, request: Request<v1::PurgeRequest>) -> GrpcResult<v1::PurgeResponse> {
        let request = request.into_inner();
        validate::device("device", request.device.as_ref())
            .and_then(|_| validate::purge_reason(&request.reason))
            .map_err(|fault| errors::invalid_request(&fault))?;
        let leader = self.0.node_for_user(user_of(&request.device))?;
        self.0.ask_node(leader, request).await.map(Response::new)
    }
}
