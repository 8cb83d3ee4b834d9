//! `SplitService`: more shards for a running cluster.

use switchboard_api::v1::{
    self, change_placement_request::Change, split_service_server::SplitService,
};
use tonic::{Request, Response};

use super::{GrpcResult, StoreApi};

#[tonic::async_trait]
impl SplitService for StoreApi {
    async fn begin(
        &self,
        request: Request<v1::BeginSplitRequest>,
    ) -> GrpcResult<v1::SplitProgress> {
        self.0.request_split_change(Change::BeginSplit(request.into_inner())).await?;
        self.0.read_split_progress().await.map(Response::new)
    }

    async fn abort(
        &self,
        request: Request<v1::AbortSplitRequest>,
    ) -> GrpcResult<v1::SplitProgress> {
        self.0.request_split_change(Change::AbortSplit(request.into_inner())).await?;
        self.0.read_split_progress().await.map(Response::new)
    }

    async fn progress(
        &self,
        _: Request<v1::SplitProgressRequest>,
    ) -> GrpcResult<v1::SplitProgress> {
        self.0.read_split_progress().await.map(Response::new)
    }
}
