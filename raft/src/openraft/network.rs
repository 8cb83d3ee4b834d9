//! openraft's network: one [`PeerNetwork`] for each group and peer, on the node's [`Transport`].
//!
//! Heartbeats use a separate `PeerNetwork`. A heartbeat refers only to the last entry that the
//! follower has confirmed, so it may overtake appends.

use std::future::{Future, ready};
use std::io;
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
use switchboard_engine::internal::budget::Urgency;
use switchboard_engine::internal::fs::{lacks_descriptors, lacks_space};
use switchboard_engine::{GroupId, internal::Shard};
use tokio::time::{sleep, timeout};

use super::append_coalescing::{AppendMessage, CoalescedAppends};
use super::catch_ups::CatchUps;
use super::convert::{decode_stored_membership, to_raft};
use super::election_pause::ElectionPause;
use super::snapshot::{RaftSnapshot, SnapshotData, SnapshotFile, delete_files};
use super::transport::{PeerRequest, PeerResponse, Transport, TransportError};
use super::types::{RaftVote, TypeConfig, is_unreadable};
use crate::NodeId;
use crate::disk_history::DiskHistory;
use crate::limits::{
    APPENDS_IN_FLIGHT_MAX, REPLICAS_PER_SHARD, SNAPSHOT_REFUSAL_PAUSE, VOTE_WRITE_MAX,
};

/// The pause before a leader looks again whether it is connected to a follower.
const DISCONNECTED_RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Creates the networks of one group.
#[derive(Clone)]
pub(crate) struct NetworkFactory {
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) node_id: NodeId,
    pub(crate) group: GroupId,
    pub(crate) catch_ups: CatchUps,
    pub(crate) disk_history: Arc<DiskHistory>,
    pub(crate) election_pause: Arc<ElectionPause>,
}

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
        let previous = append.prev_log_id;
        let last = append.last_log_id();
        let timeout = option.hard_ttl();
        let response = if append.entries.iter().any(is_unreadable) {
            // openraft backs off, and can purge the entry meanwhile.
            Box::pin(ready(Err(TransportError::Unreachable(self.target))))
        } else if self.is_for_heartbeats {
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
        let id = self.factory.node_id;
        let target = self.target;
        match error {
            TransportError::Unreachable(_) | TransportError::NoRoom(_) => {
                RPCError::Unreachable(Unreachable::new(&error))
            }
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

    /// Fails if the peer is down, before any work is done for it.
    async fn check_reachable(&self) -> Result<(), RpcError> {
        // Heartbeats cost nothing, and may have a connection of their own that still works.
        if self.is_for_heartbeats || self.factory.transport.can_reach(self.target) {
            return Ok(());
        }
        // openraft pauses only when it reads entries, so it would retry at once.
        sleep(DISCONNECTED_RETRY_PAUSE).await;
        Err(RPCError::Unreachable(Unreachable::new(&TransportError::Unreachable(self.target))))
    }

    /// Keeps the log after `snapshot`, and returns a file with at least its entries.
    ///
    /// If a failed transfer has left such a file, the transfer resumes where it was cut off.
    async fn prepare_file(&self, snapshot: RaftSnapshot) -> io::Result<SnapshotFile> {
        let catch_ups = self.factory.catch_ups.clone();
        let target = self.target;
        let (shard, dir) = match snapshot.snapshot {
            SnapshotData::Live { shard, dir } => (shard, dir),
            SnapshotData::File(file) => return Ok(file),
        };
        let unsent = catch_ups.begin_attempt(target);
        let needed = snapshot.meta.last_log_id;
        // openraft continues after `needed`. A newer checkpoint may have purged that entry's successor
        // just before the log was kept.
        if shard.checkpoint_meta().map(|it| to_raft(it.at)) > needed {
            return Err(io::Error::new(io::ErrorKind::Interrupted, "a newer checkpoint exists"));
        }
        let is_usable = |file: &SnapshotFile| {
            file.can_resume() && file.read_meta().is_ok_and(|it| it.last_log_id >= needed)
        };
        match unsent.filter(is_usable) {
            Some(unsent) => Ok(unsent),
            None if self.factory.transport.takes_streams() => {
                let urgency = self.choose_urgency(&shard);
                dir.stream(shard, urgency).await
            }
            None => dir.export(shard, move |it| catch_ups.note_export(target, it)).await,
        }
    }

    /// A snapshot is urgent if the shard lacks a copy until it is installed.
    fn choose_urgency(&self, shard: &Shard) -> Urgency {
        let NetworkFactory { transport, node_id, .. } = &self.factory;
        let members = decode_stored_membership(shard.membership()).unwrap_or_default();
        let others = members.membership().voter_ids().filter(|voter| *voter != self.target);
        let copies = others.filter(|voter| voter == node_id || transport.can_reach(*voter)).count();
        if copies < REPLICAS_PER_SHARD { Urgency::High } else { Urgency::Normal }
    }

    /// Sends a file, and waits until the peer has installed it.
    ///
    /// openraft leaves the timeout to the network. Without one, a receiver that hangs would get no
    /// further entries. A large snapshot on a slow link has no upper bound, so only a stall counts.
    async fn transfer_file(
        &self,
        vote: RaftVote,
        file: SnapshotFile,
        stall_max: Duration,
    ) -> Result<RaftVote, TransportError> {
        let NetworkFactory { transport, group, catch_ups, .. } = &self.factory;
        delete_files(catch_ups.note_transfer(self.target, &file)).await;
        let mut response = transport.send_snapshot(self.target, *group, vote, file.clone());
        let result = loop {
            let sent_bytes = file.progress().read_bytes();
            match timeout(stall_max, &mut response).await {
                Ok(result) => break result,
                Err(_) if file.progress().read_bytes() != sent_bytes => {}
                Err(_) => break Err(TransportError::Timeout(self.target)),
            }
        };
        drop(response);
        match result {
            Ok(_) => {
                delete_files(catch_ups.note_installed(self.target).into_iter().chain([file])).await;
            }
            Err(TransportError::NoRoom(_)) => {
                delete_files(catch_ups.note_refusal(self.target).into_iter().chain([file])).await;
                sleep(SNAPSHOT_REFUSAL_PAUSE).await;
            }
            Err(_) => catch_ups.note_failure(self.target),
        }
        result
    }

    async fn request_vote(
        &self,
        request: PeerRequest,
        timeout: Duration,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        // A candidate votes for itself, so its disk must be checked like that of any voter.
        let response = if self.factory.disk_history.may_ask_for_vote(self.target) {
            self.call(request, Some(timeout)).await
        } else {
            Err(TransportError::Unreachable(self.target))
        };
        match response {
            Ok(PeerResponse::Vote(response)) => Ok(response),
            other => Err(self.to_call_error(other, RPCTypes::Vote, timeout)),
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
        Box::pin(async move { this.check_reachable().await.map(|()| responses.boxed()) })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        // A voter answers after its sync. openraft counts a late answer while the election lasts.
        self.request_vote(PeerRequest::Vote(rpc), option.hard_ttl() + VOTE_WRITE_MAX).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        if self.factory.election_pause.is_active() {
            // openraft asks again after an election timeout.
            let refusal = io::Error::other("the previous election may still succeed");
            return Err(RPCError::Network(NetworkError::new(&refusal)));
        }
        self.request_vote(PeerRequest::PreVote(rpc), option.hard_ttl()).await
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
            self.check_reachable().await?;
            let file = self.prepare_file(snapshot).await;
            // A storage error would stop the group, but these errors pass.
            if let Err(error) = &file
                && (lacks_descriptors(error)
                    || lacks_space(error)
                    || error.kind() == io::ErrorKind::Interrupted)
            {
                tracing::warn!(group = self.factory.group, %error, "snapshot not exported yet");
                return Err(RPCError::Unreachable(Unreachable::new(error)).into());
            }
            let file =
                file.sto_res(|| (ErrorSubject::Snapshot(Some(signature)), ErrorVerb::Read))?;
            let response = self.transfer_file(vote, file, option.hard_ttl()).await;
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
        let is_successor = *req.to_node_id() == self.target;
        if is_successor {
            self.factory.election_pause.begin_transfer();
        }
        let response = self.call(PeerRequest::TransferLeader(req), Some(option.hard_ttl())).await;
        let has_accepted = matches!(response, Ok(PeerResponse::TransferLeader(Ok(()))));
        if is_successor && !has_accepted {
            self.factory.election_pause.cancel_transfer();
        }
        match response {
            Ok(PeerResponse::TransferLeader(response)) => Ok(response),
            other => Err(self.to_call_error(other, RPCTypes::TransferLeader, option.hard_ttl())),
        }
    }
}
