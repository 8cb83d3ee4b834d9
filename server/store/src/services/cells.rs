//! `CellService` for operators, and `CellPeerService` for the nodes of other cells.

use switchboard_api::v1::{
    self, cell_peer_service_server::CellPeerService, cell_service_server::CellService,
};
use tonic::{Request, Response};

use super::{GrpcResult, StoreApi};
use crate::errors;

#[tonic::async_trait]
impl CellService for StoreApi {
    async fn change(
        &self,
        request: Request<v1::ChangeCellsRequest>,
    ) -> GrpcResult<v1::ChangeCellsResponse> {
        self.0.change_cells(request.into_inner()).await?;
        Ok(Response::new(v1::ChangeCellsResponse {}))
    }

    async fn list(&self, _: Request<v1::ListCellsRequest>) -> GrpcResult<v1::ListCellsResponse> {
        self.0.list_cells().await.map(Response::new)
    }
}

#[tonic::async_trait]
impl CellPeerService for StoreApi {
    async fn call(&self, request: Request<v1::CellPeerMessage>) -> GrpcResult<v1::CellPeerMessage> {
        let (store, token) = (self.0.clone(), self.0.shutdown.token());
        // A task of its own finishes a change or an export even if the caller gives up.
        let answer = tokio::spawn(async move {
            token
                .run_until_cancelled(store.raft_node.answer_cell(request.into_inner().content))
                .await
        });
        let content = answer.await.ok().flatten().ok_or_else(errors::shutting_down)?;
        Ok(Response::new(v1::CellPeerMessage { content }))
    }
}
