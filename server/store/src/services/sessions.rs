//! `SessionService`: which gateway each device is connected to.

use switchboard_api::{
    LocateStreamResponse, limits as contract,
    v1::{self, session_service_server::SessionService},
    validate,
};
use switchboard_process::{grpc::check_roles, tls::CertificateRole};
use tonic::{Request, Response, Streaming};

use super::{GrpcResult, StoreApi, check_batch};
use crate::{errors, limits, streams::ResponseStream};

#[tonic::async_trait]
impl SessionService for StoreApi {
    async fn claim(&self, request: Request<v1::ClaimRequest>) -> GrpcResult<v1::ClaimResponse> {
        let request = request.into_inner();
        check_batch(&request, request.items.len())?;
        self.0.answer_by_leaders(request).await.map(Response::new)
    }

    async fn release(
        &self,
        request: Request<v1::ReleaseRequest>,
    ) -> GrpcResult<v1::ReleaseResponse> {
        if request.get_ref().items.iter().any(|item| item.epoch == 0) {
            check_roles(&request, &[CertificateRole::Operator], "Release without an epoch")?;
        }
        let request = request.into_inner();
        check_batch(&request, request.items.len())?;
        self.0.answer_by_leaders(request).await.map(Response::new)
    }

    async fn unregister(
        &self,
        request: Request<v1::UnregisterRequest>,
    ) -> GrpcResult<v1::UnregisterResponse> {
        let request = request.into_inner();
        check_batch(&request, request.items.len())?;
        self.0.answer_by_leaders(request).await.map(Response::new)
    }

    async fn forget_push_token(
        &self,
        request: Request<v1::ForgetPushTokenRequest>,
    ) -> GrpcResult<v1::ForgetPushTokenResponse> {
        let request = request.into_inner();
        check_batch(&request, request.items.len())?;
        self.0.answer_by_leaders(request).await.map(Response::new)
    }

    async fn locate(&self, request: Request<v1::LocateRequest>) -> GrpcResult<v1::LocateResponse> {
        let request = request.into_inner();
        check_batch(&request, request.users.len())?;
        Ok(Response::new(self.0.locate_users(request).await.into_response()))
    }

    type LocateStreamStream = ResponseStream<LocateStreamResponse>;

    async fn locate_stream(
        &self,
        request: Request<Streaming<v1::LocateStreamRequest>>,
    ) -> GrpcResult<Self::LocateStreamStream> {
        let requests = request.into_inner();
        Ok(self.stream(limits::STREAM_RESPONSES_MAX, |store, responses| {
            store.serve_locate_stream(requests, responses)
        }))
    }

    type WatchStream = ResponseStream<v1::WatchResponse>;

    async fn watch(&self, request: Request<v1::WatchRequest>) -> GrpcResult<Self::WatchStream> {
        let request = request.into_inner();
        validate::at_most("users", request.users.len(), contract::WATCH_USERS_MAX)
            .and_then(|()| request.users.iter().try_for_each(|user| validate::user(user)))
            .map_err(|fault| errors::invalid_request(&fault))?;
        if request.users.is_empty() && request.gateway_id == 0 {
            let fault = validate::ValidationError::Empty { field: "users" };
            return Err(errors::invalid_request(&fault));
        }
        let permit = self.0.acquire_watch_permit()?;
        Ok(self.stream(limits::STREAM_RESPONSES_MAX, async move |store, responses| {
            store.serve_session_watch(request, responses).await;
            drop(permit);
        }))
    }
}
