//! The gRPC services of the in-memory store.

use std::sync::atomic::Ordering;
use std::{pin::Pin, sync::Arc};

use futures::{Stream, StreamExt as _, stream};
use switchboard_api::v1::{
    self, ItemStatus, access_service_server::AccessService, cluster_service_server::ClusterService,
    gateway_service_server::GatewayService, mailbox_service_server::MailboxService,
    session_service_server::SessionService, *,
};
use switchboard_api::{LocateStreamResponse, PreEncoded};
use tonic::{Request, Response, Status, Streaming};

use super::StoreState;

type RpcResult<T> = Result<Response<T>, Status>;
type BoxStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

fn unimplemented<T>() -> RpcResult<T> {
    Err(Status::unimplemented("not part of the test store"))
}

/// Answers each request. If `answer` returns `None`, the store is silent and the stream stays
/// pending.
fn respond_to<Q: Send + 'static, A: Send + 'static>(
    requests: impl Stream<Item = Result<Q, Status>> + Send + 'static,
    answer: impl Fn(Q) -> Option<A> + Send + 'static,
) -> BoxStream<A> {
    Box::pin(requests.then(move |request| {
        let answered = request.map(&answer);
        async move {
            match answered {
                Ok(Some(answer)) => Ok(answer),
                Ok(None) => std::future::pending().await,
                Err(status) => Err(status),
            }
        }
    }))
}

#[tonic::async_trait]
impl MailboxService for StoreState {
    type EnqueueStreamStream = BoxStream<EnqueueStreamResponse>;

    async fn enqueue(&self, request: Request<EnqueueRequest>) -> RpcResult<EnqueueResponse> {
        match self.enqueue(request.into_inner().items) {
            Some(results) => Ok(Response::new(EnqueueResponse { results, ..Default::default() })),
            None => std::future::pending().await,
        }
    }

    async fn enqueue_stream(
        &self,
        request: Request<Streaming<EnqueueStreamRequest>>,
    ) -> RpcResult<Self::EnqueueStreamStream> {
        let shared = upgrade_reference(self);
        let forwarding = shared.clone();
        let requests = request.into_inner().then(move |request| {
            let shared = forwarding.clone();
            async move {
                if let Ok(EnqueueStreamRequest { request: Some(request), .. }) = &request {
                    shared.cells.forward(&request.items, |item| &item.to).await;
                }
                request
            }
        });
        Ok(Response::new(respond_to(requests, move |request: EnqueueStreamRequest| {
            let results = shared.enqueue(request.request?.items)?;
            Some(EnqueueStreamResponse {
                id: request.id,
                response: Some(EnqueueResponse { results, ..Default::default() }),
            })
        })))
    }

    async fn fetch(&self, request: Request<FetchRequest>) -> RpcResult<FetchResponse> {
        let request = request.into_inner();
        let user = request.device.unwrap_or_default().user;
        if user.is_empty() {
            return Err(Status::invalid_argument("no user"));
        }
        let stored = self.stored.lock();
        let messages = stored.mailboxes.get(&user).cloned().unwrap_or_default();
        let tail = messages.last().map_or(0, |message| message.seq);
        Ok(Response::new(FetchResponse { messages, more: false, tail }))
    }

    async fn ack(&self, request: Request<AckRequest>) -> RpcResult<AckResponse> {
        let mut stored = self.stored.lock();
        let mut results = Vec::new();
        for item in request.into_inner().items {
            let user = item.device.unwrap_or_default().user;
            stored.mailboxes.entry(user).or_default().retain(|m| m.seq > item.up_to_seq);
            results.push(ack_response::Result { status: 0, ack_floor: item.up_to_seq });
        }
        Ok(Response::new(AckResponse { results, ..Default::default() }))
    }

    async fn stat(&self, request: Request<StatRequest>) -> RpcResult<StatResponse> {
        let stored = self.stored.lock();
        let results = request.into_inner().items.into_iter().map(|item| {
            let mailbox = stored.mailboxes.get(&item.device.unwrap_or_default().user);
            stat_response::Result {
                messages: mailbox.map_or(0, Vec::len) as u64,
                tail: mailbox.and_then(|it| it.last()).map_or(0, |message| message.seq),
                ..Default::default()
            }
        });
        Ok(Response::new(StatResponse { results: results.collect(), ..Default::default() }))
    }

    async fn purge(&self, _: Request<PurgeRequest>) -> RpcResult<PurgeResponse> {
        unimplemented()
    }
}

fn upgrade_reference(shared: &StoreState) -> Arc<StoreState> {
    shared.this.upgrade().expect("the server has a reference")
}

#[tonic::async_trait]
impl SessionService for StoreState {
    type LocateStreamStream = BoxStream<LocateStreamResponse>;
    type WatchStream = BoxStream<WatchResponse>;

    async fn claim(&self, request: Request<ClaimRequest>) -> RpcResult<ClaimResponse> {
        let request = request.into_inner();
        self.cells.forward(&request.items, |item| &item.device).await;
        let mut stored = self.stored.lock();
        let mut results = Vec::new();
        for item in request.items {
            let epoch = stored.next_position();
            let user = item.device.clone().unwrap_or_default().user;
            let session = SessionInfo {
                device: item.device,
                gateway_id: request.gateway_id,
                incarnation: request.incarnation,
                connection_id: item.connection_id,
                epoch,
                connected_at_ms: 1,
            };
            let replaced = stored.sessions.insert(user, session);
            results.push(claim_response::Result { epoch, replaced, ..Default::default() });
        }
        Ok(Response::new(ClaimResponse { results, ..Default::default() }))
    }

    async fn release(&self, request: Request<ReleaseRequest>) -> RpcResult<ReleaseResponse> {
        let mut stored = self.stored.lock();
        let mut results = Vec::new();
        for item in request.into_inner().items {
            let user = item.device.unwrap_or_default().user;
            let held = stored.sessions.get(&user).is_some_and(|s| s.epoch == item.epoch);
            if held {
                stored.sessions.remove(&user);
            }
            let status = if held { ItemStatus::Ok } else { ItemStatus::Fenced };
            results.push(release_response::Result { status: status.into() });
        }
        Ok(Response::new(ReleaseResponse { results, ..Default::default() }))
    }

    async fn unregister(&self, _: Request<UnregisterRequest>) -> RpcResult<UnregisterResponse> {
        unimplemented()
    }

    async fn forget_push_token(
        &self,
        _: Request<ForgetPushTokenRequest>,
    ) -> RpcResult<ForgetPushTokenResponse> {
        unimplemented()
    }

    async fn locate(&self, request: Request<LocateRequest>) -> RpcResult<LocateResponse> {
        Ok(Response::new(locate_users(self, &request.into_inner())))
    }

    async fn locate_stream(
        &self,
        request: Request<Streaming<LocateStreamRequest>>,
    ) -> RpcResult<Self::LocateStreamStream> {
        let shared = upgrade_reference(self);
        Ok(Response::new(respond_to(request.into_inner(), move |request: LocateStreamRequest| {
            let response = locate_users(&shared, &request.request?);
            Some(LocateStreamResponse {
                id: request.id,
                response: Some(PreEncoded::Message(response)),
            })
        })))
    }

    async fn watch(&self, _: Request<WatchRequest>) -> RpcResult<Self::WatchStream> {
        unimplemented()
    }
}

fn locate_users(shared: &StoreState, request: &LocateRequest) -> LocateResponse {
    let stored = shared.stored.lock();
    let results = request.users.iter().map(|user| locate_response::Result {
        status: if shared.cells.is_lost(user) { ItemStatus::Unavailable.into() } else { 0 },
        sessions: stored.sessions.get(user).cloned().into_iter().collect(),
        devices: vec![1],
    });
    shared.watches.located_users.fetch_add(request.users.len(), Ordering::Relaxed);
    let mut gateways = Vec::new();
    if !shared.watches.omits_names.load(Ordering::Relaxed) {
        let name =
            |it: &GatewayInfo| GatewayName { gateway_id: it.gateway_id, name: it.name.clone() };
        gateways.extend(stored.gateways.iter().map(name));
    }
    LocateResponse {
        results: results.collect(),
        staleness_ms: request.read as u64,
        gateways,
        ..Default::default()
    }
}

/// Everybody may write to everybody.
#[tonic::async_trait]
impl AccessService for StoreState {
    async fn check(&self, request: Request<CheckAccessRequest>) -> RpcResult<CheckAccessResponse> {
        let allowed = check_access_response::Result { status: ItemStatus::Ok.into() };
        let results = vec![allowed; request.into_inner().items.len()];
        Ok(Response::new(CheckAccessResponse { results }))
    }

    async fn change(&self, _: Request<ChangeAccessRequest>) -> RpcResult<ChangeAccessResponse> {
        unimplemented()
    }

    async fn get(&self, _: Request<GetAccessRequest>) -> RpcResult<GetAccessResponse> {
        unimplemented()
    }

    async fn charge(&self, _: Request<ChargeRequest>) -> RpcResult<ChargeResponse> {
        unimplemented()
    }
}

#[tonic::async_trait]
impl GatewayService for StoreState {
    type KeepAliveStream = BoxStream<KeepAliveResponse>;
    type WatchStream = BoxStream<WatchGatewaysResponse>;

    async fn register(&self, request: Request<RegisterRequest>) -> RpcResult<RegisterResponse> {
        let request = request.into_inner();
        let mut gateway_id = 0;
        let mut incarnation = 0;
        self.change_gateways(|stored| {
            incarnation = stored.next_position();
            gateway_id = stored
                .gateways
                .iter()
                .find(|g| g.name == request.name && g.kind == request.kind)
                .map_or(stored.gateways.len() as u32 + 1, |g| g.gateway_id);
            stored.gateways.retain(|g| g.gateway_id != gateway_id);
            stored.gateways.push(GatewayInfo {
                gateway_id,
                incarnation,
                name: request.name,
                address: request.address,
                kind: request.kind,
                live: true,
                ..Default::default()
            });
        });
        let lease_ms = self.lease_ms;
        Ok(Response::new(RegisterResponse { gateway_id, incarnation, lease_ms }))
    }

    async fn keep_alive(
        &self,
        request: Request<Streaming<KeepAliveRequest>>,
    ) -> RpcResult<Self::KeepAliveStream> {
        let shared = upgrade_reference(self);
        Ok(Response::new(respond_to(request.into_inner(), move |request: KeepAliveRequest| {
            let mut stored = shared.stored.lock();
            let held =
                stored.gateways.iter_mut().find(|g| g.live && g.incarnation == request.incarnation);
            let lease_ms_left = held.map_or(0, |gateway| {
                gateway.connections = request.connections;
                shared.lease_ms
            });
            Some(KeepAliveResponse {
                lease_ms_left,
                reconnect_budget_per_s: 77,
                store_time_ms: shared.clock_ms(),
            })
        })))
    }

    async fn deregister(
        &self,
        request: Request<DeregisterRequest>,
    ) -> RpcResult<DeregisterResponse> {
        let incarnation = request.into_inner().incarnation;
        self.change_gateways(|stored| {
            for gateway in &mut stored.gateways {
                gateway.live &= gateway.incarnation != incarnation;
            }
        });
        Ok(Response::new(DeregisterResponse {}))
    }

    async fn list(&self, request: Request<ListRequest>) -> RpcResult<ListResponse> {
        self.watches.gateway_lists.fetch_add(1, Ordering::Relaxed);
        let ListRequest { kind, include_ended } = request.into_inner();
        let mut gateways = self.stored.lock().gateways.clone();
        gateways.retain(|g| g.kind == kind && (g.live || include_ended));
        Ok(Response::new(ListResponse { gateways, ..ListResponse::default() }))
    }

    async fn watch(&self, request: Request<WatchGatewaysRequest>) -> RpcResult<Self::WatchStream> {
        let shared = upgrade_reference(self);
        let kind = request.into_inner().kind;
        let mut versions = self.gateways_version.subscribe();
        versions.mark_changed();
        let changes = stream::unfold(versions, move |mut versions| {
            let shared = shared.clone();
            async move {
                versions.changed().await.ok()?;
                let version = *versions.borrow_and_update();
                let mut gateways = shared.stored.lock().gateways.clone();
                gateways.retain(|gateway| gateway.kind == kind && gateway.live);
                let list = WatchGatewaysResponse { version, gateways, ..Default::default() };
                Some((Ok(list), versions))
            }
        });
        Ok(Response::new(Box::pin(changes)))
    }
}

#[tonic::async_trait]
impl ClusterService for StoreState {
    type ApplyPlanStream = BoxStream<v1::MoveProgress>;
    type BackupStream = BoxStream<v1::BackupResponse>;
    type MoveShardStream = BoxStream<v1::MoveProgress>;
    type VerifyStream = BoxStream<v1::VerifyResponse>;
    type WatchShardMapStream = BoxStream<WatchShardMapResponse>;

    async fn upgrade(&self, _: Request<v1::UpgradeRequest>) -> RpcResult<v1::UpgradeResponse> {
        unimplemented()
    }

    async fn backup(&self, _: Request<v1::BackupRequest>) -> RpcResult<Self::BackupStream> {
        unimplemented()
    }

    async fn verify(&self, _: Request<v1::VerifyRequest>) -> RpcResult<Self::VerifyStream> {
        unimplemented()
    }

    async fn status(&self, _: Request<StatusRequest>) -> RpcResult<StatusResponse> {
        unimplemented()
    }

    async fn init_cluster(
        &self,
        _: Request<v1::InitClusterRequest>,
    ) -> RpcResult<v1::InitClusterResponse> {
        unimplemented()
    }

    async fn list_nodes(
        &self,
        _: Request<v1::ListNodesRequest>,
    ) -> RpcResult<v1::ListNodesResponse> {
        unimplemented()
    }

    async fn list_shards(
        &self,
        _: Request<v1::ListShardsRequest>,
    ) -> RpcResult<v1::ListShardsResponse> {
        unimplemented()
    }

    async fn transfer_leader(
        &self,
        _: Request<v1::TransferLeaderRequest>,
    ) -> RpcResult<v1::TransferLeaderResponse> {
        unimplemented()
    }

    async fn compare_replicas(
        &self,
        _: Request<v1::CompareReplicasRequest>,
    ) -> RpcResult<v1::CompareReplicasResponse> {
        unimplemented()
    }

    async fn add_node(&self, _: Request<v1::AddNodeRequest>) -> RpcResult<v1::AddNodeResponse> {
        unimplemented()
    }

    async fn remove_node(
        &self,
        _: Request<v1::RemoveNodeRequest>,
    ) -> RpcResult<v1::RemoveNodeResponse> {
        unimplemented()
    }

    async fn drain_node(
        &self,
        _: Request<v1::DrainNodeRequest>,
    ) -> RpcResult<v1::DrainNodeResponse> {
        unimplemented()
    }

    async fn plan_rebalance(
        &self,
        _: Request<v1::PlanRebalanceRequest>,
    ) -> RpcResult<v1::PlanRebalanceResponse> {
        unimplemented()
    }

    async fn apply_plan(
        &self,
        _: Request<v1::ApplyPlanRequest>,
    ) -> RpcResult<Self::ApplyPlanStream> {
        unimplemented()
    }

    async fn move_shard(
        &self,
        _: Request<v1::MoveShardRequest>,
    ) -> RpcResult<Self::MoveShardStream> {
        unimplemented()
    }

    async fn abort_move(
        &self,
        _: Request<v1::AbortMoveRequest>,
    ) -> RpcResult<v1::AbortMoveResponse> {
        unimplemented()
    }

    async fn list_moves(
        &self,
        _: Request<v1::ListMovesRequest>,
    ) -> RpcResult<v1::ListMovesResponse> {
        unimplemented()
    }

    async fn probe(&self, _: Request<v1::ProbeRequest>) -> RpcResult<v1::ProbeResponse> {
        unimplemented()
    }

    async fn shard_map(&self, _: Request<ShardMapRequest>) -> RpcResult<ShardMapResponse> {
        Ok(Response::new(shard_map_of(self)))
    }

    async fn watch_shard_map(
        &self,
        _: Request<WatchShardMapRequest>,
    ) -> RpcResult<Self::WatchShardMapStream> {
        let first = WatchShardMapResponse { map: Some(shard_map_of(self)) };
        Ok(Response::new(Box::pin(stream::iter([Ok(first)]).chain(stream::pending()))))
    }
}

fn shard_map_of(shared: &StoreState) -> ShardMapResponse {
    if shared.has_no_cluster.load(Ordering::Relaxed) {
        return ShardMapResponse::default();
    }
    let mut nodes = vec![NodeInfo { node_id: 1, address: shared.address.to_string() }];
    let other = shared.other.lock().clone();
    nodes.extend(other.map(|address| NodeInfo { node_id: 2, address }));
    let leader = |shard: u32| if nodes.len() == 2 && shard % 2 == 1 { 2 } else { 1 };
    let placement = (0..4)
        .map(|shard| v1::ShardInfo {
            shard,
            leader_node_id: leader(shard),
            replica_node_ids: nodes.iter().map(|node| node.node_id).collect(),
        })
        .collect();
    ShardMapResponse {
        placement_version: 1,
        shards: 4,
        nodes,
        placement,
        other_cells: shared.cells.routes(),
        format_active: 0,
        cluster_id: shared.cluster_id.lock().clone(),
        system_id: String::new(),
        is_removed: shared.is_removed.load(Ordering::Relaxed),
        is_unavailable: false,
    }
}
