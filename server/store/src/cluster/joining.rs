//! Identifies this node to other nodes, checks the nodes that call it, and joins a cluster.

use switchboard_api::v1::{self, peer_service_client::PeerServiceClient};
use switchboard_engine::{META_GROUP, NodeInfo};
use switchboard_raft::NodeId;
use switchboard_transport::{KeepAlive, endpoint};
use tonic::{Status, transport::Channel};

use crate::{
    errors, limits,
    peers::{
        handshake::{HandshakeError, PROTOCOL, check_hello},
        membership::Membership,
    },
    store_node::StoreNode,
};

impl StoreNode {
    /// Refuses a node that does not belong to this node's cluster.
    pub(crate) fn check_peer(&self, hello: Option<&v1::PeerHello>) -> Result<(), Status> {
        let hello = hello.cloned().unwrap_or_default();
        let membership = self.peers.membership();
        let (node_id, disk_id) = (self.raft_node.node_id(), self.raft_node.disk_id());
        let active_format = self.active_format();
        check_hello(&hello, membership.as_deref(), node_id, disk_id, active_format).map_err(
            |error| {
                // The membership of one of the two nodes may be outdated.
                self.peers.invalidate_membership();
                errors::from_handshake_error(error.reason(), &error)
            },
        )
    }

    /// Builds the `Identify` response: this node's identity and the membership that it knows.
    pub(crate) fn identity(&self) -> v1::IdentifyResponse {
        let membership = self.peers.membership();
        let cluster_id =
            membership.as_ref().map(|membership| membership.cluster_id).or_else(|| {
                self.raft_node
                    .meta()
                    .shard()
                    .meta(|meta| meta.cluster())
                    .map(|cluster| cluster.cluster_id)
            });
        let formats = self.raft_node.formats();
        v1::IdentifyResponse {
            protocol: PROTOCOL,
            node_id: self.raft_node.node_id(),
            disk_id: self.raft_node.disk_id().to_vec().into(),
            cluster_id: cluster_id.map_or_else(Vec::new, |id| id.to_vec()).into(),
            format_oldest: formats.oldest,
            format_newest: formats.newest,
            members: membership.as_ref().map(|m| m.to_messages()).unwrap_or_default(),
            members_as_of: membership.map_or(0, |membership| membership.as_of),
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
        let node = self.raft_node.node_id();
        let Some(own) = membership.member(node) else {
            return refused(HandshakeError::NotMember { node });
        };
        if own.disk_id != self.raft_node.disk_id() {
            return refused(HandshakeError::OtherDisk { node });
        }
        let known = self.identity().cluster_id;
        if !known.is_empty() && known != request.cluster_id {
            return refused(HandshakeError::OtherCluster);
        }
        // A node with log entries but no saved membership already belongs to another cluster. It
        // may not have applied the entry with that cluster's id yet.
        let has_entries = self.raft_node.log().group_state(META_GROUP).last.is_some();
        if has_entries && self.peers.membership().is_none() {
            return refused(HandshakeError::OtherCluster);
        }
        self.peers
            .set_membership(membership, self.raft_node.disk_id())
            .await
            .map_err(|error| errors::from_membership_file_error(&error))
    }
}

impl StoreNode {
    /// Connects to the node at an address. The node need not be a member of this cluster.
    async fn connect(
        &self,
        node_id: NodeId,
        address: &str,
    ) -> Result<PeerServiceClient<Channel>, Status> {
        let unreachable = |_| errors::member_unreachable(node_id, address);
        let keep_alive =
            KeepAlive { interval: limits::PEER_PING_INTERVAL, timeout: limits::PEER_PING_TIMEOUT };
        let (timeout, credentials) = (limits::PEER_CONNECT_TIMEOUT, &self.peers.credentials);
        let endpoint = endpoint(address, timeout, keep_alive, credentials).map_err(unreachable)?;
        let endpoint = endpoint.call_timeout(limits::FORWARD_TIMEOUT);
        endpoint.connect().await.map(PeerServiceClient::new).map_err(unreachable)
    }

    /// Asks the node at an address for its identity.
    pub(crate) async fn identify_node(
        &self,
        node_id: NodeId,
        address: &str,
    ) -> Result<v1::IdentifyResponse, Status> {
        let mut client = self.connect(node_id, address).await?;
        Ok(client.identify(v1::IdentifyRequest {}).await?.into_inner())
    }

    /// Sends the membership of a cluster to a node, which then joins the cluster.
    pub(crate) async fn invite_node(
        &self,
        member: &NodeInfo,
        membership: &Membership,
    ) -> Result<(), Status> {
        let mut client = self.connect(member.node_id, &member.address).await?;
        let request = v1::JoinRequest {
            protocol: PROTOCOL,
            cluster_id: membership.cluster_id.to_vec().into(),
            members: membership.to_messages(),
            as_of: membership.as_of,
        };
        client.join(request).await.map(drop)
    }
}

/// Checks that a response comes from the expected node, and returns the node as a member.
pub(crate) fn identified_member(
    node_id: NodeId,
    address: &str,
    response: &v1::IdentifyResponse,
) -> Result<NodeInfo, Status> {
    if response.protocol != PROTOCOL || response.node_id != node_id {
        return Err(errors::unexpected_node(node_id, address, response.node_id));
    }
    let disk_id = <[u8; 16]>::try_from(&response.disk_id[..]);
    let disk_id = disk_id.map_err(|error| errors::invalid_peer_message(&error))?;
    Ok(NodeInfo { node_id, address: address.to_owned(), disk_id })
}
