//! Decides whether a node accepts calls from another node. Both nodes must belong to the same
//! cluster and have the disks with which they joined it.

use switchboard_api::{reasons, v1::PeerHello};
use switchboard_engine::internal::{FORMAT_OLDEST_SERVED, Formats, NodeInfo};
use switchboard_raft::NodeId;

use super::membership::Membership;

/// The version of the protocol between nodes. It is raised by changes that older nodes cannot read.
pub const PROTOCOL: u32 = 1;

/// Why a node refuses another one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum HandshakeError {
    #[error(
        "the calling node uses version {found} of the node protocol, but this node uses {PROTOCOL}"
    )]
    Version { found: u32 },
    #[error("this node does not belong to a cluster")]
    NoCluster,
    #[error("this node belongs to another cluster")]
    OtherCluster,
    #[error("this is node {own}, not node {called}: check the addresses of the two nodes")]
    OtherNode { own: NodeId, called: NodeId },
    #[error("node {node} is not a member of this cluster")]
    NotMember { node: NodeId },
    #[error("node {node} was removed from this cluster")]
    Removed { node: NodeId },
    #[error(
        "node {node} reads format {formats}, but the cluster writes format {active}: upgrade node \
         {node} first"
    )]
    Format { node: NodeId, active: u32, formats: Formats },
    #[error(
        "node {node} runs a release before 0.8.0, which cannot share a cluster with this one: \
         upgrade all nodes to 0.8.0 first, or stop them all and start them with this release"
    )]
    OldRelease { node: NodeId },
    #[error(
        "node {node} has a different disk than when it joined: it has lost its votes and data, so \
         it must not vote. Start it on its old data directory. If that is permanently lost, run \
         `switchboard node add {node} ADDRESS --lost-disk` once, and wait for its readmission"
    )]
    OtherDisk { node: NodeId },
}

impl HandshakeError {
    /// The reason for `google.rpc.ErrorInfo`.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Version { .. } | Self::OldRelease { .. } => reasons::PROTOCOL_VERSION,
            Self::NoCluster => reasons::NO_CLUSTER,
            Self::OtherCluster => reasons::OTHER_CLUSTER,
            Self::OtherNode { .. } => reasons::OTHER_NODE,
            Self::NotMember { .. } => reasons::NOT_MEMBER,
            Self::Removed { .. } => reasons::NODE_REMOVED,
            Self::Format { .. } => reasons::FORMAT_NOT_READ,
            Self::OtherDisk { .. } => reasons::OTHER_DISK,
        }
    }
}

/// Builds the `PeerHello` with which this node opens a stream to another member.
pub(crate) fn build_hello(
    membership: &Membership,
    node_id: NodeId,
    disk_id: [u8; 16],
    formats: Formats,
    to: &NodeInfo,
) -> PeerHello {
    PeerHello {
        protocol: PROTOCOL,
        cluster_id: membership.cluster_id.to_vec().into(),
        from_node_id: node_id,
        from_disk_id: disk_id.to_vec().into(),
        to_node_id: to.node_id,
        to_disk_id: to.disk_id.to_vec().into(),
        format_oldest: formats.oldest,
        format_newest: formats.newest,
        urgent: false,
        is_from_other_cell: false,
        summary: None,
    }
}

/// Validates another node's `PeerHello`. `node_id` and `disk_id` identify this node.
pub(crate) fn check_hello(
    hello: &PeerHello,
    membership: Option<&Membership>,
    node_id: NodeId,
    disk_id: [u8; 16],
    active_format: u32,
) -> Result<(), HandshakeError> {
    if hello.protocol != PROTOCOL {
        return Err(HandshakeError::Version { found: hello.protocol });
    }
    if hello.to_node_id != node_id {
        return Err(HandshakeError::OtherNode { own: node_id, called: hello.to_node_id });
    }
    // The disk is checked before the cluster. A node with a wiped disk knows no cluster either, but
    // the error should name the disk.
    if hello.to_disk_id != disk_id.as_slice() {
        return Err(HandshakeError::OtherDisk { node: node_id });
    }
    let membership = membership.ok_or(HandshakeError::NoCluster)?;
    if hello.cluster_id != membership.cluster_id.as_slice() {
        return Err(HandshakeError::OtherCluster);
    }
    let node = hello.from_node_id;
    let member = membership.member(node).ok_or(HandshakeError::NotMember { node })?;
    if hello.from_disk_id != member.disk_id.as_slice() {
        return Err(HandshakeError::OtherDisk { node });
    }
    let formats = reported_formats(hello.format_oldest, hello.format_newest);
    check_formats(node, formats, active_format)
}

/// Refuses a node that cannot read the `active` format, or the one that an older cluster rises to.
pub fn check_formats(node: NodeId, formats: Formats, active: u32) -> Result<(), HandshakeError> {
    check_release(node, formats)?;
    if !formats.reads(active) {
        return Err(HandshakeError::Format { node, active, formats });
    }
    Ok(())
}

pub(super) fn check_release(node: NodeId, formats: Formats) -> Result<(), HandshakeError> {
    if formats.newest < FORMAT_OLDEST_SERVED {
        return Err(HandshakeError::OldRelease { node });
    }
    Ok(())
}

/// Converts the format range that a node reported. Early releases report no range and read only
/// format 1.
pub fn reported_formats(oldest: u32, newest: u32) -> Formats {
    Formats { oldest: oldest.max(1), newest: newest.max(1) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(node_id: NodeId) -> NodeInfo {
        NodeInfo { node_id, address: String::new(), disk_id: [node_id as u8; 16] }
    }

    fn three_members() -> Membership {
        Membership { cluster_id: [7; 16], as_of: 0, members: (1..=3).map(member).collect() }
    }

    #[test]
    fn a_node_before_release_0_8_0_is_refused_although_it_reads_the_active_format() {
        let membership = three_members();
        let hello_with = |newest| {
            build_hello(&membership, 1, [1; 16], Formats { oldest: 1, newest }, &member(2))
        };
        let check = |hello: &PeerHello| check_hello(hello, Some(&membership), 2, [2; 16], 9);
        assert_eq!(check(&hello_with(9)), Err(HandshakeError::OldRelease { node: 1 }));
        assert_eq!(check(&hello_with(10)), Ok(()));
    }

    #[test]
    fn only_members_with_their_own_disks_are_accepted() {
        let membership = three_members();
        let formats = Formats { oldest: 1, newest: 10 };
        let valid = build_hello(&membership, 1, [1; 16], formats, &member(2));
        let check = |hello: &PeerHello| check_hello(hello, Some(&membership), 2, [2; 16], 1);
        assert_eq!(check(&valid), Ok(()));
        let no_cluster = check_hello(&valid, None, 2, [2; 16], 1);
        assert_eq!(no_cluster, Err(HandshakeError::NoCluster));
        let wiped_here = check_hello(&valid, Some(&membership), 2, [9; 16], 1);
        assert_eq!(wiped_here, Err(HandshakeError::OtherDisk { node: 2 }));
        let new_format = check_hello(&valid, Some(&membership), 2, [2; 16], 11);
        assert_eq!(new_format, Err(HandshakeError::Format { node: 1, active: 11, formats }));
        let new_protocol = PeerHello { protocol: 2, ..valid.clone() };
        assert_eq!(check(&new_protocol), Err(HandshakeError::Version { found: 2 }));
        let other_cluster = PeerHello { cluster_id: vec![8; 16].into(), ..valid.clone() };
        assert_eq!(check(&other_cluster), Err(HandshakeError::OtherCluster));
        let other_node = PeerHello { to_node_id: 3, ..valid.clone() };
        assert_eq!(check(&other_node), Err(HandshakeError::OtherNode { own: 2, called: 3 }));
        let not_member = PeerHello { from_node_id: 4, ..valid.clone() };
        assert_eq!(check(&not_member), Err(HandshakeError::NotMember { node: 4 }));
        let wiped_there = PeerHello { from_disk_id: vec![9; 16].into(), ..valid };
        assert_eq!(check(&wiped_there), Err(HandshakeError::OtherDisk { node: 1 }));
    }
}
