//! `KeyService`: the public keys with which devices encrypt messages for each other.

use switchboard_api::{
    v1::{self, key_service_server::KeyService},
    validate,
};
use tonic::{Request, Response};

use super::{GrpcResult, StoreApi};
use crate::{errors, store_node::user_of};

#[tonic::async_trait]
impl KeyService for StoreApi {
    async fn publish(
        &self,
        request: Request<v1::PublishKeysRequest>,
    ) -> GrpcResult<v1::PublishKeysResponse> {
        let request = request.into_inner();
        validate::publish_keys(&request).map_err(|fault| errors::invalid_request(&fault))?;
        self.0.check_format_supports_keys()?;
        let leader = self.0.node_for_user(user_of(&request.device))?;
        self.0.ask_node(leader, request).await.map(Response::new)
    }

    async fn claim(
        &self,
        request: Request<v1::ClaimKeysRequest>,
    ) -> GrpcResult<v1::ClaimKeysResponse> {
        let request = request.into_inner();
        validate::claim_keys(&request).map_err(|fault| errors::invalid_request(&fault))?;
        self.0.check_format_supports_keys()?;
        let leader = self.0.node_for_user(&request.user)?;
        self.0.ask_node(leader, request).await.map(Response::new)
    }

    async fn devices(
        &self,
        request: Request<v1::DevicesRequest>,
    ) -> GrpcResult<v1::DevicesResponse> {
        let request = request.into_inner();
        validate::user(&request.user).map_err(|fault| errors::invalid_request(&fault))?;
        self.0.check_format_supports_keys()?;
        let leader = self.0.node_for_user(&request.user)?;
        self.0.ask_node(leader, request).await.map(Response::new)
    }

    async fn remove(
        &self,
        request: Request<v1::RemoveDeviceRequest>,
    ) -> GrpcResult<v1::RemoveDeviceResponse> {
        let request = request.into_inner();
        validate::remove_device(&request).map_err(|fault| errors::invalid_request(&fault))?;
        self.0.check_format_supports_keys()?;
        let leader = self.0.node_for_user(user_of(&request.device))?;
        self.0.ask_node(leader, request).await.map(Response::new)
    }
}
