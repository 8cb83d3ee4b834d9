//! `ApiKeyService`: the keys of back ends. The leader of the meta group answers.

use switchboard_api::v1::{self, api_key_service_server::ApiKeyService};
use tonic::{Request, Response};

use super::{GrpcResult, StoreApi};

#[tonic::async_trait]
impl ApiKeyService for StoreApi {
    async fn create(
        &self,
        request: Request<v1::CreateApiKeyRequest>,
    ) -> GrpcResult<v1::CreateApiKeyResponse> {
        self.0.create_api_key(request.into_inner()).await.map(Response::new)
    }

    async fn list(
        &self,
        request: Request<v1::ListApiKeysRequest>,
    ) -> GrpcResult<v1::ListApiKeysResponse> {
        self.0.ask_meta_leader(request.into_inner()).await.map(Response::new)
    }

    async fn revoke(
        &self,
        request: Request<v1::RevokeApiKeyRequest>,
    ) -> GrpcResult<v1::RevokeApiKeyResponse> {
        self.0.ask_meta_leader(request.into_inner()).await.map(Response::new)
    }
}
