//! `GatewayService`: gateway and chat processes and their leases. The leader of the meta group
//! answers.

use switchboard_api::{
    v1::{self, gateway_service_server::GatewayService, register_request::Kind},
    validate,
};
use switchboard_process::{grpc::check_roles, tls::CertificateRole};
use tonic::{Request, Response, Streaming};

use super::{GrpcResult, StoreApi};
use crate::{errors, limits, streams::ResponseStream};

#[tonic::async_trait]
impl GatewayService for StoreApi {
    async fn register(
        &self,
        request: Request<v1::RegisterRequest>,
    ) -> GrpcResult<v1::RegisterResponse> {
        // A registered process receives messages from other processes, so the caller's certificate
        // must permit the role that it registers for.
        let (role, call) = match request.get_ref().kind() {
            Kind::Gateway => (CertificateRole::Gateway, "registering a gateway"),
            Kind::Chat => (CertificateRole::Chat, "registering a chat process"),
        };
        check_roles(&request, &[role, CertificateRole::Operator], call)?;
        let request = request.into_inner();
        validate::register(&request).map_err(|fault| errors::invalid_request(&fault))?;
        self.0.ask_meta_leader(request).await.map(Response::new)
    }

    type KeepAliveStream = ResponseStream<v1::KeepAliveResponse>;

    async fn keep_alive(
        &self,
        request: Request<Streaming<v1::KeepAliveRequest>>,
    ) -> GrpcResult<Self::KeepAliveStream> {
        let mut requests = request.into_inner();
        Ok(self.stream(limits::STREAM_RESPONSES_MAX, async move |store, responses| {
            let token = store.shutdown.token();
            loop {
                let response = tokio::select! {
                    () = token.cancelled() => Err(errors::shutting_down()),
                    request = requests.message() => match request {
                        Ok(Some(request)) => store.ask_meta_leader(request).await,
                        Ok(None) => return,
                        Err(error) => Err(errors::unreadable_request(error)),
                    },
                };
                let is_last = response.is_err();
                if responses.send(response).await.is_err() || is_last {
                    return;
                }
            }
        }))
    }

    async fn deregister(
        &self,
        request: Request<v1::DeregisterRequest>,
    ) -> GrpcResult<v1::DeregisterResponse> {
        self.0.ask_meta_leader(request.into_inner()).await.map(Response::new)
    }

    async fn list(&self, request: Request<v1::ListRequest>) -> GrpcResult<v1::ListResponse> {
        // Only the leader of the meta group knows the leases and the reported loads.
        self.0.ask_meta_leader(request.into_inner()).await.map(Response::new)
    }

    type WatchStream = ResponseStream<v1::WatchGatewaysResponse>;

    async fn watch(
        &self,
        request: Request<v1::WatchGatewaysRequest>,
    ) -> GrpcResult<Self::WatchStream> {
        let request = request.into_inner();
        let permit = self.0.acquire_watch_permit()?;
        Ok(self.stream(1, async move |store, lists| {
            store.serve_process_list(request, lists).await;
            drop(permit);
        }))
    }
}
