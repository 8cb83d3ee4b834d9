//! `PeerService`: the calls that other nodes make.

use switchboard_api::v1::{self, peer_service_server::PeerService};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Streaming};

use super::{GrpcResult, StoreApi, peer_exchange};
use crate::{events, limits, peers::snapshot, streams::ResponseStream};

#[tonic::async_trait]
impl PeerService for StoreApi {
    async fn identify(&self, _: Request<v1::IdentifyRequest>) -> GrpcResult<v1::IdentifyResponse> {
        Ok(Response::new(self.0.identity()))
    }

    async fn join(&self, request: Request<v1::JoinRequest>) -> GrpcResult<v1::JoinResponse> {
        self.0.join_cluster(request.into_inner()).await?;
        Ok(Response::new(v1::JoinResponse {}))
    }

    type ExchangeStream = ResponseStream<v1::PeerAnswers>;

    async fn exchange(
        &self,
        request: Request<Streaming<v1::PeerCalls>>,
    ) -> GrpcResult<Self::ExchangeStream> {
        let mut calls = request.into_inner();
        let first = calls.message().await?.unwrap_or_default();
        peer_exchange::check_caller(&self.0, first.hello.as_ref())?;
        let (answers, receiver) = mpsc::channel(limits::STREAM_RESPONSES_MAX);
        // A shutdown does not wait for this task, which must keep running until all client calls
        // are answered: those calls depend on traffic between nodes.
        tokio::spawn(peer_exchange::serve(self.0.clone(), first, calls, answers));
        Ok(Response::new(ReceiverStream::new(receiver)))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<v1::InstallSnapshotRequest>>,
    ) -> GrpcResult<v1::InstallSnapshotResponse> {
        let mut messages = request.into_inner();
        let header = messages.message().await?.unwrap_or_default();
        self.0.check_peer(header.hello.as_ref())?;
        let partial_snapshots = &self.0.peers.partial_snapshots;
        let installed =
            snapshot::receive(&self.0.raft_node, partial_snapshots, header, messages).await;
        installed.map(Response::new)
    }

    async fn snapshot_offset(
        &self,
        request: Request<v1::SnapshotOffsetRequest>,
    ) -> GrpcResult<v1::SnapshotOffsetResponse> {
        let request = request.into_inner();
        let v1::SnapshotOffsetRequest { hello, group, sender_life: sender_run, number } = request;
        self.0.check_peer(hello.as_ref())?;
        let offset = self.0.peers.partial_snapshots.offset(group, (sender_run, number));
        Ok(Response::new(v1::SnapshotOffsetResponse { offset }))
    }

    type WatchShardStream = ResponseStream<v1::WatchResponse>;

    async fn watch_shard(
        &self,
        request: Request<v1::WatchShardRequest>,
    ) -> GrpcResult<Self::WatchShardStream> {
        let request = request.into_inner();
        self.0.check_peer(request.hello.as_ref())?;
        events::stream_shard_events(&self.0, request.shard).map(Response::new)
    }
}
