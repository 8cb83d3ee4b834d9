//! Identifies this node to others, joins a cluster, and keeps the saved membership up to date with
//! the meta group and with the other nodes.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures::future::join_all;
use switchboard_api::v1::{
    self, change_placement_request::Change, peer_service_client::PeerServiceClient,
};
use switchboard_engine::internal::{META_GROUP, NodeInfo, NodeState, planted::PlantedBug};
use switchboard_node::{HandshakeError, Membership, PROTOCOL, PeerNodes, Replicas, hex};
use switchboard_raft::NodeId;
use switchboard_service::{
    Shutdown,
    port_probe::{PortMismatch, PortProtocol},
};
use switchboard_transport::{KeepAlive, endpoint};
use tokio::time::{Instant, sleep};
use tonic::{Code, Status, transport::Channel};

use crate::{MarkerFile, errors, limits};

/// How long nodes with new addresses may take to elect a leader and record the addresses.
const NEW_ADDRESSES_TIMEOUT: Duration = Duration::from_secs(60);

/// With this file, a removed node says so even if it reaches no member after a restart.
const REMOVED_FILE: MarkerFile = MarkerFile("removed");

/// New addresses stay in the memory of the nodes.
const ADDRESSES_NOT_RECORDED: PlantedBug = PlantedBug("addresses-not-recorded");

/// Joins a cluster, invites other nodes, and keeps the saved list of members up to date.
pub(crate) struct Members {
    replicas: Arc<Replicas>,
    peers: Arc<PeerNodes>,
    shutdown: Shutdown,
    /// See the fields of the same names in `IdentifyResponse`.
    founders: Vec<v1::NodeInfo>,
    founding_shards: u32,
    needs_import: OnceLock<bool>,
}

impl Members {
    pub(crate) fn new(
        replicas: &Arc<Replicas>,
        peers: &Arc<PeerNodes>,
        shutdown: &Shutdown,
        founders: Vec<v1::NodeInfo>,
        founding_shards: u32,
    ) -> Arc<Self> {
        if REMOVED_FILE.exists(replicas.raft()).is_ok_and(|exists| exists) {
            peers.mark_removed();
        }
        Arc::new(Self {
            replicas: replicas.clone(),
            peers: peers.clone(),
            shutdown: shutdown.clone(),
            founders,
            founding_shards,
            needs_import: OnceLock::new(),
        })
    }

    pub(crate) fn begin_founding(&self, needs_import: bool) {
        let _ = self.needs_import.set(needs_import);
    }

    /// A peer could found an empty cluster, if it got an answer before `needs_import` is known.
    pub(crate) fn answer_identify(&self) -> Result<v1::IdentifyResponse, Status> {
        if !self.founders.is_empty() && self.needs_import.get().is_none() {
            return Err(errors::not_yet("the node is starting"));
        }
        Ok(self.identity())
    }

    /// Builds the `Identify` response: this node's identity and the membership that it knows.
    pub(crate) fn identity(&self) -> v1::IdentifyResponse {
        let membership = self.peers.membership();
        let cluster_id = self.replicas.cluster_id();
        let formats = self.replicas.raft().formats();
        let import_id = self.replicas.raft().import_id();
        v1::IdentifyResponse {
            protocol: PROTOCOL,
            node_id: self.replicas.node_id(),
            disk_id: self.replicas.raft().disk_id().to_vec().into(),
            cluster_id: cluster_id.map_or_else(Vec::new, |id| id.to_vec()).into(),
            format_oldest: formats.oldest,
            format_newest: formats.newest,
            members: membership.as_ref().map(|m| m.to_messages()).unwrap_or_default(),
            is_claimed: cluster_id.is_none() && self.peers.address_claim().is_some(),
            members_as_of: membership.map_or(0, |membership| membership.as_of),
            founders: self.founders.clone(),
            founding_shards: self.founding_shards,
            import_id: import_id.map_or_else(Vec::new, |id| id.to_be_bytes().to_vec()).into(),
            needs_import: self.needs_import.get() == Some(&true),
        }
    }

    /// Joins the cluster of the node that has sent the request.
    pub(crate) async fn join_cluster(&self, request: v1::JoinRequest) -> Result<(), Status> {
        let refused =
            |error: HandshakeError| Err(errors::from_handshake_error(error.reason(), &error));
        if request.protocol != PROTOCOL {
            return refused(HandshakeError::Version { found: request.protocol });
        }
        let membership =
            Membership::from_messages(&request.cluster_id, request.as_of, &request.members);
        let Some(membership) = membership else { return refused(HandshakeError::NoCluster) };
        let node = self.replicas.node_id();
        let Some(own) = membership.member(node) else {
            return refused(HandshakeError::NotMember { node });
        };
        if own.disk_id != self.replicas.raft().disk_id() {
            return refused(HandshakeError::OtherDisk { node });
        }
        let known = self.identity().cluster_id;
        if !known.is_empty() && known != request.cluster_id {
            return refused(HandshakeError::OtherCluster);
        }
        if request.has_new_addresses {
            return self.redirect(&membership).await;
        }
        if self.replicas.raft().import_id().is_some() {
            return Err(errors::has_import(node));
        }
        // A node with log entries but no saved membership already belongs to another cluster. It
        // may not have applied the entry with that cluster's id yet.
        let has_entries = self.replicas.raft().log().group_state(META_GROUP).last.is_some();
        if has_entries && self.peers.membership().is_none() {
            return refused(HandshakeError::OtherCluster);
        }
        self.peers
            .set_membership(membership, self.replicas.raft())
            .await
            .map_err(|error| errors::from_membership_file_error(&error))
    }

    pub(crate) fn shard_count(&self) -> u32 {
        self.replicas.shard_count().unwrap_or(0)
    }

    /// Checks that the member `node_id` answers at `address`, with its own disk.
    pub(crate) async fn find_member(
        &self,
        membership: &Membership,
        node_id: NodeId,
        address: &str,
    ) -> Result<NodeInfo, Status> {
        let response = self.identify_node(node_id, address).await?;
        let found = identified_member(node_id, address, &response)?;
        let is_member = response.cluster_id == membership.cluster_id.as_slice()
            && membership.member(node_id).is_some_and(|it| it.disk_id == found.disk_id);
        if !is_member {
            return Err(errors::not_the_member(node_id, address));
        }
        Ok(found)
    }

    /// Has this node and all nodes of `moved` call each other at the addresses in `moved`.
    pub(crate) async fn redirect_all(&self, moved: Membership) -> Result<(), Status> {
        for member in moved.members.iter().filter(|it| it.node_id != self.replicas.node_id()) {
            self.send_members(member, &moved, true).await?;
        }
        self.redirect(&moved).await
    }

    /// Each node checks the addresses itself, because one may be valid on a single machine only.
    async fn redirect(&self, moved: &Membership) -> Result<(), Status> {
        for member in &moved.members {
            self.find_member(moved, member.node_id, &member.address).await?;
        }
        self.peers.redirect(&moved.members, self.replicas.raft().disk_id());
        Ok(())
    }

    /// Connects to the node at an address. The node need not be a member of this cluster.
    pub(crate) async fn open_channel(
        &self,
        node_id: NodeId,
        address: &str,
    ) -> Result<Channel, Status> {
        let unreachable = |_| errors::member_unreachable(node_id, address);
        let keep_alive =
            KeepAlive { interval: limits::PEER_PING_INTERVAL, timeout: limits::PEER_PING_TIMEOUT };
        let timeout = limits::PEER_CONNECT_TIMEOUT;
        let credentials = self.peers.credentials();
        let endpoint = endpoint(address, timeout, keep_alive, credentials).map_err(unreachable)?;
        let endpoint = endpoint.call_timeout(limits::FORWARD_TIMEOUT);
        endpoint.connect().await.map_err(unreachable)
    }

    /// Asks the node at an address that an operator has given for its identity. The error says what
    /// else listens there.
    pub(crate) async fn identify_node(
        &self,
        node_id: NodeId,
        address: &str,
    ) -> Result<v1::IdentifyResponse, Status> {
        let began = Instant::now();
        let failure = match self.ask_identity(node_id, address).await {
            Ok(response) => return Ok(response),
            Err(failure) => failure,
        };
        // A port that was silent until a timeout would not answer the probe either.
        if began.elapsed() >= limits::PEER_CONNECT_TIMEOUT || errors::is_answer_of_node(&failure) {
            return Err(failure);
        }
        let mismatch = match PortMismatch::find(address, self.peers.credentials()).await {
            None => return Err(failure),
            // The handshake has succeeded, or there would be no answer.
            Some(PortMismatch::TlsFailure) if failure.code() == Code::Unimplemented => {
                PortMismatch::Protocol(PortProtocol::OtherGrpc)
            }
            Some(mismatch) => mismatch,
        };
        Err(errors::wrong_port(node_id, address, mismatch))
    }

    async fn ask_identity(
        &self,
        node_id: NodeId,
        address: &str,
    ) -> Result<v1::IdentifyResponse, Status> {
        let mut client = PeerServiceClient::new(self.open_channel(node_id, address).await?);
        Ok(client.identify(v1::IdentifyRequest {}).await?.into_inner())
    }

    /// Sends the membership of a cluster to a node, which then joins the cluster.
    pub(crate) async fn invite_node(
        &self,
        member: &NodeInfo,
        membership: &Membership,
    ) -> Result<(), Status> {
        self.send_members(member, membership, false).await
    }

    async fn send_members(
        &self,
        member: &NodeInfo,
        membership: &Membership,
        has_new_addresses: bool,
    ) -> Result<(), Status> {
        let mut client =
            PeerServiceClient::new(self.open_channel(member.node_id, &member.address).await?);
        let request = v1::JoinRequest {
            protocol: PROTOCOL,
            cluster_id: membership.cluster_id.to_vec().into(),
            members: membership.to_messages(),
            as_of: membership.as_of,
            has_new_addresses,
        };
        client.join(request).await.map(drop)
    }

    /// Saves the membership whenever the meta group changes it, until the shutdown.
    pub(crate) async fn follow_membership(self: Arc<Self>) {
        let token = self.shutdown.token();
        let mut applied = self.replicas.meta().watch_applied();
        loop {
            applied.borrow_and_update();
            let is_saved = match self.changed_membership() {
                Some(membership) => self.save_membership(membership).await,
                None => true,
            };
            tokio::select! {
                () = token.cancelled() => return,
                () = self.peers.wait_for_removal() => break,
                // A lack of space or of file descriptors passes.
                () = tokio::time::sleep(limits::MEMBERSHIP_REFRESH_PAUSE), if !is_saved => {}
                changed = applied.changed() => if changed.is_err() { return },
            }
        }
        self.save_removal().await;
        token.cancelled().await;
    }

    async fn save_removal(&self) {
        let replicas = self.replicas.clone();
        let saved = tokio::task::spawn_blocking(move || REMOVED_FILE.create(replicas.raft())).await;
        if let Ok(Err(error)) = saved {
            tracing::error!("{}", REMOVED_FILE.explain_error(&error));
        }
    }

    /// Each time this node refuses a peer, it asks the other members for a newer membership.
    ///
    /// Suppose that the disk of another node was replaced while this node was down. This node does
    /// not know the new disk, so it refuses the other node. If the other node leads the meta group,
    /// this node learns of the new disk only through this refresh.
    pub(crate) async fn refresh_membership(self: Arc<Self>) {
        loop {
            self.peers.membership_invalidated().await;
            self.fetch_newer_membership().await;
            tokio::time::sleep(limits::MEMBERSHIP_REFRESH_PAUSE).await;
        }
    }

    async fn fetch_newer_membership(&self) {
        let Some(current) = self.peers.membership() else { return };
        let others =
            current.members.iter().filter(|member| member.node_id != self.replicas.node_id());
        let responses =
            join_all(others.map(|member| self.ask_identity(member.node_id, &member.address))).await;
        let memberships = responses.into_iter().flatten().filter_map(|response| {
            Membership::from_messages(
                &response.cluster_id,
                response.members_as_of,
                &response.members,
            )
        });
        let newer = memberships
            .filter(|other| other.cluster_id == current.cluster_id && other.as_of > current.as_of);
        let Some(latest) = newer.max_by_key(|membership| membership.as_of) else { return };
        // If this node was removed, or its disk was replaced, it keeps the old membership. The
        // other nodes then refuse it, and their errors tell the operator why.
        let own = latest.member(self.replicas.node_id()).map(|member| member.disk_id);
        if own == Some(self.replicas.raft().disk_id()) {
            self.save_membership(latest).await;
        }
    }

    /// Returns false after a failure, which it logs.
    async fn save_membership(&self, membership: Membership) -> bool {
        let saved = self.peers.set_membership(membership, self.replicas.raft()).await;
        if let Err(error) = &saved {
            tracing::error!(%error, "cannot save the members of the cluster");
        }
        saved.is_ok()
    }

    /// The membership according to the meta group, if it differs from the current one. While a
    /// restarted node replays its log, the meta group's state is old and lacks members that joined
    /// later. So current members are kept unless the meta group has recorded their removal.
    fn changed_membership(&self) -> Option<Membership> {
        // The index is read first, so that the members are at least as new as the index.
        let as_of = self.replicas.meta().shard().applied().map_or(0, |log_id| log_id.index);
        let current = self.peers.membership();
        let members = self.replicas.raft().known_nodes();
        // With a new disk, a node replays states from before its readmission. Their addresses and
        // disks may be so old that it would reach and accept nobody.
        let own = (self.replicas.node_id(), self.replicas.raft().disk_id());
        let is_member = members.iter().any(|member| (member.node_id, member.disk_id) == own);
        if !is_member || (current.is_none() && members.len() < 2) {
            return None;
        }
        self.replicas.read_meta(|meta| {
            let cluster_id = meta.cluster()?.cluster_id;
            let is_removed = |member: &NodeInfo| {
                meta.placement().role(member.node_id).state == NodeState::Removed
            };
            let mut all = members.clone();
            for member in current.iter().flat_map(|membership| membership.members.iter()) {
                if !all.iter().any(|other| other.node_id == member.node_id) && !is_removed(member) {
                    all.push(member.clone());
                }
            }
            all.sort_by_key(|member| member.node_id);
            let membership = Membership { cluster_id, as_of, members: all };
            let is_changed = current.is_none_or(|current| !current.has_same_members(&membership));
            is_changed.then_some(membership)
        })
    }

    pub(crate) async fn keep_cells_connected(self: Arc<Self>) {
        let mut entries = self.replicas.meta().watch_applied();
        loop {
            let is_cell =
                self.replicas.raft().cell_map().map(|map| self.peers.connect_cells(&map)).is_ok();
            tokio::select! {
                changed = entries.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(limits::CELL_LINK_CHECK_INTERVAL), if is_cell => {}
            }
        }
    }
}

/// Checks that a response comes from the expected node, and returns the node as a member.
pub(crate) fn identified_member(
    node_id: NodeId,
    address: &str,
    response: &v1::IdentifyResponse,
) -> Result<NodeInfo, Status> {
    if response.node_id != node_id {
        return Err(errors::unexpected_node(node_id, address, response.node_id));
    }
    if response.protocol != PROTOCOL {
        return Err(errors::incompatible_node(node_id, address));
    }
    let disk_id = <[u8; 16]>::try_from(&response.disk_id[..]);
    let disk_id = disk_id.map_err(|error| errors::invalid_peer_message(&error))?;
    Ok(NodeInfo { node_id, address: address.to_owned(), disk_id })
}

/// Whether a request names only members, and another address for one of them.
pub(crate) fn has_new_addresses(membership: &Membership, peers: &[v1::NodeInfo]) -> bool {
    let known = |peer: &v1::NodeInfo| membership.member(peer.node_id);
    peers.iter().all(|peer| known(peer).is_some())
        && peers.iter().any(|peer| known(peer).is_some_and(|it| it.address != peer.address))
}

/// Gives new addresses to the nodes that answer, for `cluster init` on an existing cluster.
/// `record` asks the leader of the meta group for a change.
///
/// ```text
///   identify each node at its new address ─▶ each of them calls the others there
///       ─▶ the meta group elects a leader ─▶ it records the addresses, as for `node add`
/// ```
/// The nodes cannot agree on anything before they reach each other, so the second step changes only
/// their memory. After a crash, the same command finishes the work.
pub(crate) async fn change_addresses<F: Future<Output = Result<u64, Status>>>(
    members: &Members,
    membership: &Membership,
    peers: &[v1::NodeInfo],
    record: impl Fn(Change) -> F,
) -> Result<v1::InitClusterResponse, Status> {
    let mut moved = Vec::<NodeInfo>::new();
    let mut unreachable_node_ids = Vec::new();
    for (at, v1::NodeInfo { node_id, address }) in peers.iter().enumerate() {
        if peers[..at].iter().any(|earlier| earlier.node_id == *node_id) {
            return Err(errors::invalid_members(members.identity().node_id));
        }
        match members.find_member(membership, *node_id, address).await {
            Ok(member) => moved.push(member),
            Err(status) if status.code() == Code::FailedPrecondition => return Err(status),
            Err(_) => unreachable_node_ids.push(*node_id),
        }
    }
    members.redirect_all(Membership { members: moved.clone(), as_of: 0, ..*membership }).await?;
    if ADDRESSES_NOT_RECORDED.is_planted() {
        moved.clear();
    }
    let deadline = Instant::now() + NEW_ADDRESSES_TIMEOUT;
    for NodeInfo { node_id, address, .. } in moved {
        let node = Some(v1::NodeInfo { node_id, address });
        let change = Change::AddNode(v1::AddNodeRequest { node, ..Default::default() });
        while let Err(status) = record(change.clone()).await {
            if status.code() == Code::FailedPrecondition {
                return Err(status);
            }
            if Instant::now() >= deadline {
                return Err(errors::addresses_not_recorded(&status, &unreachable_node_ids));
            }
            sleep(limits::READ_POINT_PAUSE).await;
        }
    }
    let cluster_id = hex(&membership.cluster_id);
    Ok(v1::InitClusterResponse { cluster_id, shards: members.shard_count(), unreachable_node_ids })
}
