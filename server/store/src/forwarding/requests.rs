//! The requests that nodes forward to each other.
//!
//! A request is forwarded at most once within a cell. The receiving node answers the request itself, even if it
//! has lost the leadership meanwhile. The client then gets UNAVAILABLE and tries again.

use switchboard_api::v1::forwarded_answer::Answer as ForwardedReply;
use switchboard_api::v1::{self, forwarded_call::Call};
use switchboard_raft::NodeId;
use tonic::Status;

use crate::{errors, store_node::StoreNode};

/// A request that this node can answer itself or forward to another node.
pub(crate) trait NodeRequest: Sized + Send {
    type Response: Send;

    /// Wraps the request in a `Call` for forwarding.
    fn into_call(self) -> Call;

    /// Unwraps another node's response; `None` if it is for a different request type.
    fn unwrap_answer(answer: ForwardedReply) -> Option<Self::Response>;

    /// Answers the request from the replicas of this node.
    fn answer(
        self,
        store: &StoreNode,
    ) -> impl Future<Output = Result<Self::Response, Status>> + Send;
}

/// Implements `NodeRequest` for each request type, given its response type and its handler.
macro_rules! node_requests {
    ($($kind:ident($request:ident) -> $response:ident: |$store:ident, $message:ident| $answer:expr,)*) => {
        $(impl NodeRequest for v1::$request {
            type Response = v1::$response;

            fn into_call(self) -> Call {
                Call::$kind(self)
            }

            fn unwrap_answer(answer: ForwardedReply) -> Option<Self::Response> {
                match answer {
                    ForwardedReply::$kind(response) => Some(response),
                    _ => None,
                }
            }

            async fn answer(self, $store: &StoreNode) -> Result<Self::Response, Status> {
                let $message = self;
                $answer
            }
        })*

        async fn answer_call(store: &StoreNode, call: Call) -> Result<ForwardedReply, Status> {
            match call {
                $(Call::$kind(request) => request.answer(store).await.map(ForwardedReply::$kind),)*
            }
        }
    };
}

node_requests! {
    // Sessions and mailboxes, on the leader of the user's shard.
    Claim(ClaimRequest) -> ClaimResponse: |store, request| store.claim(request).await,
    Release(ReleaseRequest) -> ReleaseResponse: |store, request| store.release(request).await,
    Unregister(UnregisterRequest) -> UnregisterResponse:
        |store, request| store.unregister(request).await,
    ForgetPushToken(ForgetPushTokenRequest) -> ForgetPushTokenResponse:
        |store, request| store.forget_push_token(request).await,
    Revoke(RevokeRequest) -> RevokeResponse: |store, request| store.revoke(request).await,
    Erase(EraseRequest) -> EraseResponse: |store, request| store.erase(request).await,
    PublishKeys(PublishKeysRequest) -> PublishKeysResponse:
        |store, request| store.publish_keys(request).await,
    ClaimKeys(ClaimKeysRequest) -> ClaimKeysResponse:
        |store, request| store.claim_keys(request).await,
    Devices(DevicesRequest) -> DevicesResponse:
        |store, request| store.read_device_list(request).await,
    RemoveDevice(RemoveDeviceRequest) -> RemoveDeviceResponse:
        |store, request| store.remove_device(request).await,
    Locate(LocateRequest) -> LocateResponse:
        |store, request| Ok(store.locate_locally(request).await),
    Enqueue(EnqueueRequest) -> EnqueueResponse:
        |store, request| store.enqueue_locally(request).await,
    Fetch(FetchRequest) -> FetchResponse: |store, request| store.fetch(request).await,
    Stat(StatRequest) -> StatResponse: |store, request| Ok(store.stat(request)),
    Ack(AckRequest) -> AckResponse: |store, request| store.ack(request).await,
    Purge(PurgeRequest) -> PurgeResponse: |store, request| store.purge(request).await,
    // Access lists, budgets and reports, on the leader of the user's shard.
    ChangeAccess(ChangeAccessRequest) -> ChangeAccessResponse:
        |store, request| store.change_access(request).await,
    GetAccess(GetAccessRequest) -> GetAccessResponse:
        |store, request| store.read_access(request).await,
    CheckAccess(CheckAccessRequest) -> CheckAccessResponse:
        |store, request| Ok(store.check_access(request).await),
    Charge(ChargeRequest) -> ChargeResponse:
        |store, request| store.charge(request).await,
    SubmitReport(SubmitReportRequest) -> SubmitReportResponse:
        |store, request| store.submit_report(request).await,
    ListReports(ListReportsRequest) -> ListReportsResponse:
        |store, request| store.read_reports(request).await,
    RemoveReport(RemoveReportRequest) -> RemoveReportResponse:
        |store, request| store.remove_report(request).await,
    // Values, on the leader of their shard.
    GetValues(GetValuesRequest) -> GetValuesResponse:
        |store, request| store.get_values_locally(request).await,
    WriteValues(WriteValuesRequest) -> WriteValuesResponse:
        |store, request| Ok(store.write_values_locally(request).await),
    ScanShard(ScanShardRequest) -> ScanShardResponse:
        |store, request| store.scan_shard_locally(request).await,
    // Gateway and chat processes, on the leader of the meta group.
    Register(RegisterRequest) -> RegisterResponse: |store, request| store.register(request).await,
    Deregister(DeregisterRequest) -> DeregisterResponse:
        |store, request| store.deregister(request).await,
    KeepAlive(KeepAliveRequest) -> KeepAliveResponse:
        |store, request| store.renew_lease(request).await,
    List(ListRequest) -> ListResponse: |store, request| Ok(store.list_processes(request)),
    // Placement: changes on the leader of the meta group, steps of a move on the shard's leader.
    ChangePlacement(ChangePlacementRequest) -> ChangePlacementResponse:
        |store, request| store.change_placement(request).await,
    Moves(MovesRequest) -> MovesResponse: |store, _request| Ok(store.list_moves()),
    AdvanceMove(AdvanceMoveRequest) -> AdvanceMoveResponse:
        |store, request| store.advance_move(request).await,
    TransferLeader(TransferLeaderRequest) -> TransferLeaderResponse:
        |store, request| store.transfer_leader(request).await,
    RaiseFormat(RaiseFormatRequest) -> RaiseFormatResponse:
        |store, request| store.raise_format(request).await,
    // API keys, on the leader of the meta group.
    CreateApiKey(CreateApiKeyRequest) -> CreateApiKeyResponse:
        |store, request| store.store_api_key_hash(request).await,
    ListApiKeys(ListApiKeysRequest) -> ListApiKeysResponse:
        |store, _request| Ok(store.list_api_keys()),
    RevokeApiKey(RevokeApiKeyRequest) -> RevokeApiKeyResponse:
        |store, request| store.revoke_api_key(request).await,
    // What any node reports about itself.
    Status(StatusRequest) -> StatusResponse: |store, _request| Ok(store.status()),
    Activity(ActivityRequest) -> ActivityResponse: |store, _request| Ok(store.recent_activity()),
    DeepestMailboxes(DeepestMailboxesRequest) -> DeepestMailboxesResponse:
        |store, request| store.find_deepest_mailboxes(request).await,
    HandOver(HandOverRequest) -> HandOverResponse:
        |store, request| Ok(store.describe_hand_over(request)),
    Leads(LeadsRequest) -> LeadsResponse: |store, _request| Ok(store.led_shards()),
    ReadPoint(ReadPointRequest) -> ReadPointResponse:
        |store, request| store.query_applied_index(request).await,
    StateHash(StateHashRequest) -> StateHashResponse:
        |store, request| store.compute_state_hash(request).await,
    Clock(ClockRequest) -> ClockResponse:
        |store, _request| Ok(v1::ClockResponse { unix_ms: store.clock.unix_ms() }),
}

impl StoreNode {
    /// Sends a request to another node. The request is queued by this call, before the future is
    /// polled. So requests to one node arrive in the order of the calls.
    pub(crate) fn forward<R: NodeRequest>(
        &self,
        to: NodeId,
        request: R,
    ) -> impl Future<Output = Result<R::Response, Status>> + Send + use<R> {
        let answer = self.peers.forward(to, request.into_call());
        async move { R::unwrap_answer(answer.await?).ok_or_else(|| errors::peer_unreachable(to)) }
    }

    /// Sends a request to a node and returns the response. A request for this node is handled
    /// locally.
    pub(crate) async fn ask_node<R: NodeRequest>(
        &self,
        node: NodeId,
        request: R,
    ) -> Result<R::Response, Status> {
        if node == self.raft_node.node_id() {
            return request.answer(self).await;
        }
        self.forward(node, request).await
    }

    /// Sends a request to the last known leader of the meta group and returns the response.
    pub(crate) async fn ask_meta_leader<R: NodeRequest>(
        &self,
        request: R,
    ) -> Result<R::Response, Status> {
        let leader = self.remote_leader(self.raft_node.meta()).unwrap_or(self.raft_node.node_id());
        self.ask_node(leader, request).await
    }

    /// Answers a request that another node forwarded. That node has checked the caller's
    /// permissions.
    pub(crate) async fn answer_forwarded(
        &self,
        call: Call,
        is_from_other_cell: bool,
    ) -> v1::ForwardedAnswer {
        let answer = if is_from_other_cell {
            Box::pin(self.answer_other_cell(call)).await
        } else {
            answer_call(self, call).await
        };
        let answer = answer.unwrap_or_else(|status| {
            ForwardedReply::Error(v1::ForwardedError {
                code: status.code().into(),
                message: status.message().to_owned(),
                details: bytes::Bytes::copy_from_slice(status.details()),
            })
        });
        v1::ForwardedAnswer { answer: Some(answer) }
    }
}
