//! The other nodes of the cluster and the connections to them.
//!
//! ```text
//!  Raft groups ─▶ PeerNodes::call ──────────┬─ entries link ──▶ peer_calls.rs ─▶ Group::receive
//!                                           ├─ urgent link ───▶ peer_calls.rs ─▶ Group::receive
//!  Forwarder ───▶ PeerNodes::forward ───────┼─ requests link ─▶ peer_calls.rs ─▶ the table of rpcs
//!                 PeerNodes::forward_sized ─┼─ bulk link ─────▶ peer_calls.rs ─▶ the table of rpcs
//!                 PeerNodes::send_snapshot ─┴─ own connection ▶ snapshot.rs
//! ```
//! Each node keeps four connections to every other node, each with one stream. One is for Raft
//! entries, one for Raft's heartbeats, votes and other urgent calls, one for forwarded requests, and
//! one for forwarded reads and writes of large values. So even on a slow network, a heartbeat never
//! waits behind entries, a large request or a snapshot, and small calls pass large values. A node
//! sends only to nodes in its [membership](membership::Membership), and only if they still have the
//! disk with which they joined.
//!
//! A follower's own replica tells it which reads are large. Redis commands keep their order, so
//! they all share one connection. Only a large step takes the bulk link, where its ticket keeps it in
//! order.

pub(crate) mod cells;
pub(crate) mod claims;
pub(crate) mod handshake;
mod identity;
mod link;
pub(crate) mod membership;
mod queue;
pub(crate) mod snapshot;

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use switchboard_api::{
    rpc::NodeRequest,
    v1::{
        self, forwarded_answer, forwarded_call, peer_answer, peer_call,
        peer_service_client::PeerServiceClient,
    },
};
use switchboard_engine::{
    GroupId,
    internal::{Formats, NodeInfo, fs::Files},
};
use switchboard_raft::{
    HandOverProgress, NodeId, PeerRequest, PeerResponse, RaftVote, SnapshotFile, Transport,
    TransportError, limits::extra_transfer_time,
};
use switchboard_service::budget::reserve_reply;
use switchboard_service::tasks::BackgroundTasks;
use switchboard_transport::{Credentials, InboundStreams};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming, transport::Channel};

use self::{
    cells::CellConnections,
    claims::{OwnClusterSource, RefusedCallers},
    identity::NewAddresses,
    link::{PeerLink, PeerTarget},
    membership::{Membership, MembershipFileError},
    snapshot::PartialSnapshots,
};
use crate::{errors, limits};

/// A forwarded read or write of a value of this size takes the bulk link.
const BULK_VALUE_BYTES_MIN: usize = 64 << 10;

/// The other nodes of this node's cluster.
pub struct PeerNodes {
    node_id: NodeId,
    formats: Formats,
    credentials: Credentials,
    /// Stops all peer connections. Cancelled only after the server has shut down, because calls
    /// that are still draining need the other nodes.
    stop: CancellationToken,
    tasks: BackgroundTasks,
    /// The lock is never held during I/O.
    table: RwLock<PeerTable>,
    cells: CellConnections,
    members_changed: watch::Sender<()>,
    /// Distinguishes snapshots sent by this run of the node from those of earlier runs.
    pub(crate) run_id: u64,
    /// Snapshots that this node has received in part.
    pub(crate) partial_snapshots: PartialSnapshots,
    membership_invalidated: Notify,
    /// The streams that other nodes keep open to this one.
    pub(crate) inbound: Arc<InboundStreams>,
    is_unreachable: AtomicBool,
    /// Cancelled once this node knows that it was removed from its cluster.
    removal: CancellationToken,
    /// The lock is held for one access.
    refused_callers: Mutex<RefusedCallers>,
    pub(crate) own_cluster: OwnClusterSource,
    /// Held while a membership is saved and applied, because all saves use the same temporary file.
    saving: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct PeerTable {
    /// `None` until this node belongs to a cluster.
    membership: Option<Arc<Membership>>,
    links: BTreeMap<NodeId, Arc<PeerLinks>>,
    new_addresses: NewAddresses,
}

/// The connections to one node.
struct PeerLinks {
    /// If the address or disk of the member changes, the links are replaced.
    member: NodeInfo,
    stop: CancellationToken,
    entries: PeerLink,
    urgent: PeerLink,
    requests: PeerLink,
    bulk: PeerLink,
}

impl PeerNodes {
    /// Loads the membership from the data directory. [`Self::connect`] makes the connections, once
    /// the disk id of this node is known.
    pub fn open(
        node_id: NodeId,
        formats: Formats,
        files: &dyn Files,
        data_dir: &Path,
        credentials: Credentials,
        tasks: BackgroundTasks,
    ) -> Result<Arc<Self>, MembershipFileError> {
        let membership = Membership::load(files, data_dir)?.map(Arc::new);
        Ok(Arc::new(Self {
            node_id,
            formats,
            credentials,
            stop: CancellationToken::new(),
            tasks,
            table: RwLock::new(PeerTable { membership, ..PeerTable::default() }),
            members_changed: watch::Sender::new(()),
            cells: CellConnections::default(),
            run_id: rand::random(),
            partial_snapshots: PartialSnapshots::default(),
            membership_invalidated: Notify::new(),
            inbound: Arc::default(),
            is_unreachable: AtomicBool::new(false),
            removal: CancellationToken::new(),
            refused_callers: Mutex::default(),
            own_cluster: OwnClusterSource::default(),
            saving: tokio::sync::Mutex::default(),
        }))
    }

    /// This node's credentials for connections to other processes.
    pub fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// The cluster that this node belongs to, if any.
    pub fn membership(&self) -> Option<Arc<Membership>> {
        self.table.read().membership.clone()
    }

    /// Whether this node knows that it was removed from its cluster. It gets no entries any more, so it
    /// learns this from the refusal of a member.
    pub fn is_removed(&self) -> bool {
        self.removal.is_cancelled()
    }

    pub fn mark_removed(&self) {
        self.removal.cancel();
    }

    pub async fn wait_for_removal(&self) {
        self.removal.cancelled().await;
    }

    /// Whether the cluster has no other nodes.
    pub fn is_alone(&self) -> bool {
        self.table.read().links.is_empty()
    }

    /// Whether requests can be forwarded to a node at the moment.
    pub fn is_connected(&self, node: NodeId) -> bool {
        self.with_request_link(node, |link| link.is_open().then_some(())).is_ok()
    }

    pub fn is_other_cell(&self, node: NodeId) -> bool {
        self.cell_links(node).is_some()
    }

    /// Fails if there is no link to the node or cell, or if `use_link` returns nothing.
    fn with_request_link<T>(
        &self,
        to: NodeId,
        use_link: impl FnOnce(&PeerLink) -> Option<T>,
    ) -> Result<T, Status> {
        match self.cell_links(to) {
            Some(links) => links
                .pick()
                .and_then(use_link)
                .ok_or_else(|| errors::cell_unreachable(&links.cell.name)),
            None => self
                .links(to)
                .and_then(|it| use_link(&it.requests))
                .ok_or_else(|| errors::peer_unreachable(to)),
        }
    }

    /// Saves a membership, then connects to its members. Ignores a membership that is older than
    /// the current one.
    pub async fn set_membership(
        &self,
        membership: Membership,
        node: &switchboard_raft::Node,
    ) -> Result<(), MembershipFileError> {
        let _saving = self.saving.lock().await;
        if self.membership().is_some_and(|current| current.as_of > membership.as_of) {
            return Ok(());
        }
        let files = node.options().files.clone();
        let dir = node.options().data_dir.clone();
        let saved = membership.clone();
        tokio::task::spawn_blocking(move || saved.save(&*files, &dir))
            .await
            .map_err(MembershipFileError::Task)??;
        self.table.write().membership = Some(Arc::new(membership));
        self.connect(node.disk_id());
        self.members_changed.send_replace(());
        Ok(())
    }

    /// Connects to every other member and reconnects until [`Self::disconnect`].
    pub fn connect(&self, disk_id: [u8; 16]) {
        let mut table = self.table.write();
        let Some(membership) = table.membership.clone() else { return };
        let members = identity::apply_new_addresses(&membership.members, &mut table.new_addresses);
        table.links.retain(|_, links| {
            let is_current = members.contains(&links.member);
            if !is_current {
                links.stop.cancel();
            }
            is_current
        });
        for member in members.iter().filter(|member| member.node_id != self.node_id) {
            table.links.entry(member.node_id).or_insert_with(|| {
                let hello = handshake::build_hello(
                    &membership,
                    self.node_id,
                    disk_id,
                    self.formats,
                    member,
                );
                let stop = self.stop.child_token();
                let target = PeerTarget {
                    address: member.address.clone(),
                    hello,
                    own_cluster: self.own_cluster.clone(),
                    credentials: self.credentials.clone(),
                    removal: self.removal.clone(),
                };
                let tasks = self.tasks.until(&stop);
                let mut urgent = target.clone();
                urgent.hello.urgent = true;
                let start = |target: &PeerTarget| PeerLink::start(target.clone(), &tasks);
                Arc::new(PeerLinks {
                    member: member.clone(),
                    entries: start(&target),
                    urgent: start(&urgent),
                    requests: start(&target),
                    // Older nodes open no such link, so it must not be counted either.
                    bulk: start(&urgent),
                    stop,
                })
            });
        }
    }

    /// Ends all connections to and from other nodes.
    pub fn disconnect(&self) {
        self.stop.cancel();
    }

    /// Returns a token that [`Self::disconnect`] cancels.
    pub(crate) fn disconnect_token(&self) -> CancellationToken {
        self.stop.clone()
    }

    /// Reports that this node has refused another node, so the membership may be outdated.
    pub(crate) fn invalidate_membership(&self) {
        self.membership_invalidated.notify_one();
    }

    /// Waits until this node refuses another node, which suggests an outdated membership.
    pub async fn membership_invalidated(&self) {
        self.membership_invalidated.notified().await;
    }

    /// Returns a receiver that is notified of every new membership.
    pub(crate) fn watch_members(&self) -> watch::Receiver<()> {
        self.members_changed.subscribe()
    }

    /// Streams the session events of a shard from another node, over a connection of its own.
    pub async fn watch_shard(
        &self,
        node: NodeId,
        shard: u32,
    ) -> Result<Streaming<v1::WatchResponse>, Status> {
        let (channel, hello) = self.open_channel(node).await?;
        let request = v1::WatchShardRequest { hello: Some(hello), shard };
        Ok(PeerServiceClient::new(channel).watch_shard(request).await?.into_inner())
    }

    /// Makes a further connection to a node. Also returns the hello for it.
    pub(crate) async fn open_channel(
        &self,
        node: NodeId,
    ) -> Result<(Channel, v1::PeerHello), Status> {
        let target = self.with_request_link(node, |link| Some(link.target().clone()))?;
        let unreachable = |_| errors::peer_unreachable(node);
        let endpoint = target.endpoint().map_err(unreachable)?;
        Ok((endpoint.connect().await.map_err(unreachable)?, target.current_hello()))
    }

    fn links(&self, to: NodeId) -> Option<Arc<PeerLinks>> {
        self.table.read().links.get(&to).cloned()
    }

    fn ask_for_report(
        &self,
        to: NodeId,
        call: peer_call::Call,
    ) -> BoxFuture<'static, Result<Option<Bytes>, TransportError>> {
        let pending = self.links(to).and_then(|links| links.urgent.call(call));
        Box::pin(async move {
            match pending.ok_or(TransportError::Unreachable(to))?.await {
                Some(peer_answer::Answer::Raft(report)) => Ok(Some(report)),
                // The peer has no report to give.
                Some(_) => Ok(None),
                None => Err(TransportError::Broken(to)),
            }
        })
    }

    /// Sends a request to another node. The request is queued by this call, before the future is
    /// polled. So requests to one node arrive in the order of the calls.
    pub fn forward<R: NodeRequest>(
        &self,
        to: NodeId,
        request: R,
    ) -> impl Future<Output = Result<R::Response, Status>> + Send + use<R> {
        let answer = self.forward_call(to, request.into_call());
        async move { R::unwrap_answer(answer.await?).ok_or_else(|| errors::peer_unreachable(to)) }
    }

    /// Like [`Self::forward`], for a request of any type.
    pub(crate) fn forward_call(
        &self,
        to: NodeId,
        call: forwarded_call::Call,
    ) -> impl Future<Output = Result<forwarded_answer::Answer, Status>> + use<> {
        self.forward_held_call(to, call, Duration::ZERO)
    }

    /// Like [`Self::forward_call`], for a request that its client has made `waited` ago.
    pub(crate) fn forward_held_call(
        &self,
        to: NodeId,
        call: forwarded_call::Call,
        waited: Duration,
    ) -> impl Future<Output = Result<forwarded_answer::Answer, Status>> + use<> {
        self.send_forwarded(to, call, waited, 0)
    }

    /// Like [`Self::forward_call`], for a call that has no order with others. `value_bytes` is the size
    /// of the largest value that it writes or is expected to read, or that of a large step.
    pub(crate) fn forward_sized(
        &self,
        to: NodeId,
        call: forwarded_call::Call,
        value_bytes: usize,
    ) -> impl Future<Output = Result<forwarded_answer::Answer, Status>> + use<> {
        self.send_forwarded(to, call, Duration::ZERO, value_bytes)
    }

    fn send_forwarded(
        &self,
        to: NodeId,
        call: forwarded_call::Call,
        waited: Duration,
        value_bytes: usize,
    ) -> impl Future<Output = Result<forwarded_answer::Answer, Status>> + use<> {
        let waited_ms = u32::try_from(waited.as_millis()).unwrap_or(u32::MAX);
        let call = peer_call::Call::Forwarded(v1::ForwardedCall { call: Some(call), waited_ms });
        let is_bulk = value_bytes >= BULK_VALUE_BYTES_MIN && !self.is_other_cell(to);
        let bulk_links = if is_bulk { self.links(to) } else { None };
        let pending = match bulk_links.filter(|links| links.bulk.is_open()) {
            Some(links) => links.bulk.call(call).ok_or_else(|| errors::peer_unreachable(to)),
            None => self.with_request_link(to, |link| link.call(call)),
        };
        let is_to_cell = self.is_other_cell(to);
        // A large step travels twice: to the leader, and from there to the followers.
        let wait_max = limits::FORWARD_TIMEOUT + 2 * extra_transfer_time(value_bytes);
        async move {
            let pending = pending?;
            let answer = tokio::time::timeout(wait_max, pending).await;
            match answer {
                Ok(Some(peer_answer::Answer::Forwarded(v1::ForwardedAnswer {
                    answer: Some(answer),
                }))) => match answer {
                    forwarded_answer::Answer::Error(error) => {
                        Err(errors::from_forwarded_error(error))
                    }
                    answer => {
                        reserve_reply(|| answer.encoded_len()).await;
                        Ok(answer)
                    }
                },
                Ok(Some(_)) => Err(errors::unknown_peer_call()),
                // The request was sent and may have been carried out.
                Ok(None) | Err(_) if is_to_cell => Err(errors::cell_lost()),
                Ok(None) | Err(_) => Err(errors::peer_lost(to)),
            }
        }
    }
}

impl Drop for PeerNodes {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl Transport for PeerNodes {
    fn takes_streams(&self) -> bool {
        true
    }

    fn call_cell(
        &self,
        address: &str,
        request: Bytes,
    ) -> BoxFuture<'static, std::io::Result<Bytes>> {
        Box::pin(self.call_node_of_cell(address, request))
    }

    fn exchange_disk_reports(
        &self,
        to: NodeId,
        report: Bytes,
    ) -> BoxFuture<'static, Result<Option<Bytes>, TransportError>> {
        self.ask_for_report(to, peer_call::Call::DiskReport(report))
    }

    fn ask_health(&self, to: NodeId) -> BoxFuture<'static, Result<Option<Bytes>, TransportError>> {
        self.ask_for_report(to, peer_call::Call::HealthReport(true))
    }

    fn hand_over_progress(
        &self,
        to: NodeId,
        successor: GroupId,
    ) -> BoxFuture<'static, Result<HandOverProgress, TransportError>> {
        let request = v1::HandOverRequest { successor };
        let answer = self.forward(to, request);
        Box::pin(async move {
            let Ok(answer) = answer.await else {
                return Err(TransportError::Unreachable(to));
            };
            let mut progress = HandOverProgress::default();
            progress.copied_for = answer.copied_for;
            progress.failure = answer.failure;
            progress.has_taken_over = answer.has_taken_over;
            progress.is_done = answer.is_done;
            Ok(progress)
        })
    }

    fn call(
        &self,
        to: NodeId,
        group: GroupId,
        request: PeerRequest,
        timeout: Option<Duration>,
    ) -> BoxFuture<'static, Result<PeerResponse, TransportError>> {
        let pending = self.links(to).and_then(|links| {
            let link = if request.may_overtake() { &links.urgent } else { &links.entries };
            let call = v1::RaftCall { group, request: request.encode() };
            link.call(peer_call::Call::Raft(call))
        });
        Box::pin(async move {
            let Some(pending) = pending else { return Err(TransportError::Unreachable(to)) };
            // If `timeout` is `None`, the call still fails when the link loses its connection.
            match tokio::time::timeout(timeout.unwrap_or(Duration::MAX), pending).await {
                Ok(Some(peer_answer::Answer::Raft(bytes))) => {
                    PeerResponse::decode(bytes).map_err(|_| TransportError::Broken(to))
                }
                // The other node does not have the group yet. `Unreachable` makes Raft back off.
                Ok(Some(_)) => Err(TransportError::Unreachable(to)),
                Ok(None) => Err(TransportError::Broken(to)),
                Err(_) => Err(TransportError::Timeout(to)),
            }
        })
    }

    fn can_reach(&self, to: NodeId) -> bool {
        // The system accepts connections even for a process that is frozen, or still loads its data.
        self.links(to).is_some_and(|links| links.entries.is_accepted())
    }

    fn send_snapshot(
        &self,
        to: NodeId,
        group: GroupId,
        vote: RaftVote,
        snapshot: SnapshotFile,
    ) -> BoxFuture<'static, Result<RaftVote, TransportError>> {
        let target = self.links(to).map(|links| links.entries.target().clone());
        let run_id = self.run_id;
        Box::pin(async move {
            let target = target.ok_or(TransportError::Unreachable(to))?;
            let sent = snapshot::send(target, group, vote, run_id, snapshot).await;
            sent.map_err(|error| {
                tracing::warn!(to, group, %error, "another node did not install a snapshot");
                if error.code() == tonic::Code::ResourceExhausted {
                    TransportError::NoRoom(to)
                } else {
                    TransportError::Broken(to)
                }
            })
        })
    }
}
