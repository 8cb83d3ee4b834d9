//! `AccessService`: who may write to a user, and how much a user may send.

use switchboard_api::{
    v1::{self, access_service_server::AccessService},
    validate,
};
use switchboard_process::{grpc::check_roles, tls::CertificateRole};
use tonic::{Request, Response};

use super::{GrpcResult, StoreApi, check_batch};
use crate::errors;

#[tonic::async_trait]
impl AccessService for StoreApi {
    async fn change(
        &self,
        request: Request<v1::ChangeAccessRequest>,
    ) -> GrpcResult<v1::ChangeAccessResponse> {
        if request.get_ref().items.iter().any(|item| !item.is_from_device) {
            check_roles(&request, &[CertificateRole::Operator], "Change without `is_from_device`")?;
        }
        let request = request.into_inner();
        check_batch(&request, request.items.len())?;
        self.0.check_format_supports_access()?;
        self.0.answer_by_leaders(request).await.map(Response::new)
    }

    async fn get(
        &self,
        request: Request<v1::GetAccessRequest>,
    ) -> GrpcResult<v1::GetAccessResponse> {
        let request = request.into_inner();
        validate::user(&request.user).map_err(|fault| errors::invalid_request(&fault))?;
        self.0.check_format_supports_access()?;
        let leader = self.0.node_for_user(&request.user)?;
        self.0.ask_node(leader, request).await.map(Response::new)
    }

    async fn check(
        &self,
        request: Request<v1::CheckAccessRequest>,
    ) -> GrpcResult<v1::CheckAccessResponse> {
        let request = request.into_inner();
        check_batch(&request, request.items.len())?;
        self.0.check_format_supports_access()?;
        self.0.answer_by_leaders(request).await.map(Response::new)
    }

    async fn charge(&self, request: Request<v1::ChargeRequest>) -> GrpcResult<v1::ChargeResponse> {
        let request = request.into_inner();
        check_batch(&request, request.items.len())?;
        self.0.check_format_supports_access()?;
        self.0.answer_by_leaders(request).await.map(Response::new)
    }
}
