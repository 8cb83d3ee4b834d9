//! openraft's network: one [`PeerNetwork`] for each group and peer, on the node's [`Transport`].
//!
//! Heartbeats use a separate `PeerNetwork`. A heartbeat refers only to the last entry that the
//! follower has confirmed, so it may overtake appends.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{BoxStream, Stream, StreamExt};
use openraft::errors::{
    NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable,
};
use openraft::network::{RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{ErrorSubject, ErrorVerb, OptionalSend, ToStorageResult};
use parking_lot::Mutex;
use switchboard_engine::GroupId;
use switchboard_engine::fs::lacks_descriptors;

use super::append_coalescing::{AppendMessage, CoalescedAppends};
use super::snapshot::{RaftSnapshot, SnapshotData, SnapshotFile};
use super::transport::{PeerRequest, PeerResponse, Transport, TransportError};
use super::types::{RaftVote, SnapshotMeta, TypeConfig};
use crate::NodeId;
use crate::disk_history::DiskHistory;
use crate::limits::APPENDS_IN_FLIGHT_MAX;
use crate::tasks;

/// Creates the networks of one group.
#[derive(Clone)]
pub(crate) struct NetworkFactory {
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) node_id: NodeId,
    pub(crate) group: GroupId,
    pub(crate) unsent_snapshots: UnsentSnapshots,
    pub(crate) disk_history: Arc<DiskHistory>,
}

/// Snapshot files whose transfer failed, by receiver. The next transfer resumes them.
///
/// Each peer has a task of its own, and all of them use this map. The lock is held only to insert
/// or remove one file.
pub(crate) type UnsentSnapshots = Arc<Mutex<BTreeMap<NodeId, SnapshotFile>>>;

/// The network between one group's replica here and its replica on one peer.
pub(crate) struct PeerNetwork {
    factory: NetworkFactory,
    target: NodeId,
    is_for_heartbeats: bool,
}

impl RaftNetworkFactory<TypeConfig> for NetworkFactory {
    type Network = PeerNetwork;

    async fn new_client(&mut self, target: NodeId, _node: &()) -> PeerNetwork {
        PeerNetwork { factory: self.clone(), target, is_for_heartbeats: false }
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, _node: &()) -> PeerNetwork {
        PeerNetwork { factory: self.clone(), target, is_for_heartbeats: true }
    }
}

impl PeerNetwork {
    fn call(
        &self,
        request: PeerRequest,
        timeout: Option<Duration>,
    ) -> BoxFuture<'static, Result<PeerResponse, TransportError>> {
        let NetworkFactory { transport, group, .. } = &self.factory;
        transport.call(self.target, *group, request, timeout)
    }

    /// Sends an append or, on the network for heartbeats, a heartbeat.
    ///
    /// A heartbeat has the timeout that openraft sets. An append has no timeout: how long it takes
    /// depends on the link and on the appends before it, and sending it again would only make the
    /// link slower.
    fn send_append(
        &self,
        append: AppendEntriesRequest<TypeConfig>,
        option: &RPCOption,
    ) -> impl Future<Output = Result<AppendResult<TypeConfig>, RpcError>> + Send + use<'_> {
        let (previous, last, timeout) =
            (append.prev_log_id, append.last_log_id(), option.hard_ttl());
        let response = if self.is_for_heartbeats {
            self.call(PeerRequest::Heartbeat(append), Some(timeout))
        } else {
            self.call(PeerRequest::Append(append), None)
        };
        async move {
            let response = response.await;
            let result = match &response {
                Ok(PeerResponse::Append(response)) => response.to_result(previous, last),
                _ => None,
            };
            result.ok_or_else(|| self.to_call_error(response, RPCTypes::AppendEntries, timeout))
        }
    }

    fn to_rpc_error(&self, error: TransportError, action: RPCTypes, timeout: Duration) -> RpcError {
        let (id, target) = (self.factory.node_id, self.target);
        match error {
            TransportError::Unreachable(_) => RPCError::Unreachable(Unreachable::new(&error)),
            TransportError::Timeout(_) => {
                RPCError::Timeout(Timeout { action, id, target, timeout })
            }
            TransportError::Broken(_) => RPCError::Network(NetworkError::new(&error)),
        }
    }

    /// The error of a call that failed, or got a response of the wrong kind.
    fn to_call_error(
        &self,
        result: Result<PeerResponse, TransportError>,
        action: RPCTypes,
        timeout: Duration,
    ) -> RpcError {
        let error = result.err().unwrap_or(TransportError::Broken(self.target));
        self.to_rpc_error(error, action, timeout)
    }

    /// Takes the snapshot file that a failed transfer has left, if the file contains all entries up
    /// to `meta`.
    ///
    /// With this file, the transfer resumes where it was cut off, and the shard is not exported
    /// again.
    fn take_unsent_snapshot(&self, meta: &SnapshotMeta) -> Option<SnapshotFile> {
        let unsent = self.factory.unsent_snapshots.lock().remove(&self.target)?;
        let unsent_meta = unsent.read_meta().ok()?;
        (unsent_meta.last_log_id >= meta.last_log_id).then_some(unsent)
    }

    async fn request_vote(
        &self,
        request: PeerRequest,
        option: &RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        // A candidate votes for itself, so its disk must be checked like that of any voter.
        let response = match self.factory.disk_history.admits(self.target) {
            true => self.call(request, Some(option.hard_ttl())).await,
            false => Err(TransportError::Unreachable(self.target)),
        };
        match response {
            Ok(PeerResponse::Vote(response)) => Ok(response),
            other => Err(self.to_call_error(other, RPCTypes::Vote, option.hard_ttl())),
        }
    }
}

type RpcError = RPCError<TypeConfig>;

impl AppendMessage for AppendEntriesRequest<TypeConfig> {
    fn has_entries(&self) -> bool {
        !self.entries.is_empty()
    }
}

impl RaftNetworkV2<TypeConfig> for PeerNetwork {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RpcError> {
        self.send_append(rpc, &option).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let this = &*self;
        // `send_append` queues the request before its future is polled, which keeps the order.
        let responses = CoalescedAppends::new(input, self.factory.group)
            .map(move |rpc| this.send_append(rpc, &option))
            .buffered(APPENDS_IN_FLIGHT_MAX);
        Box::pin(async move { Ok(responses.boxed()) })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.request_vote(PeerRequest::Vote(rpc), &option).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.request_vote(PeerRequest::PreVote(rpc), &option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let signature = snapshot.meta.signature();
        let send = async {
            let file = match self.take_unsent_snapshot(&snapshot.meta) {
                Some(unsent) => Ok(unsent),
                None => snapshot.snapshot.into_file().await,
            };
            // A storage error would stop the group, but a lack of space or descriptors passes.
            if let Err(error) = &file
                && (lacks_descriptors(error) || error.kind() == std::io::ErrorKind::StorageFull)
            {
                tracing::warn!(group = self.factory.group, %error, "snapshot not exported yet");
                return Err(RPCError::Unreachable(Unreachable::new(error)).into());
            }
            let file =
                file.sto_res(|| (ErrorSubject::Snapshot(Some(signature)), ErrorVerb::Read))?;
            let NetworkFactory { transport, group, unsent_snapshots, .. } = &self.factory;
            let response = transport.send_snapshot(self.target, *group, vote, file.clone());
            // openraft leaves this timeout to the network. Without a timeout, a receiver that hangs
            // during the installation would get no further entries.
            let response = tokio::time::timeout(option.hard_ttl(), response).await;
            let response = response.unwrap_or(Err(TransportError::Timeout(self.target)));
            if response.is_err() {
                unsent_snapshots.lock().insert(self.target, file);
            } else {
                // Deleting a large file would hold up the event loop.
                drop(tasks::run_independent(move || drop(file)).await);
            }
            response.map(SnapshotResponse::new).map_err(|error| {
                self.to_rpc_error(error, RPCTypes::InstallSnapshot, option.hard_ttl()).into()
            })
        };
        tokio::select! {
            biased;
            sent = send => sent,
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        match self.call(PeerRequest::TransferLeader(req), Some(option.hard_ttl())).await {
            Ok(PeerResponse::TransferLeader(response)) => Ok(response),
            other => Err(self.to_call_error(other, RPCTypes::TransferLeader, option.hard_ttl())),
        }
    }
}
