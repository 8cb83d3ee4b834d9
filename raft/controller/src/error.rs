//! Why the placement does not change.

use switchboard_raft::{MembershipError, NodeId, SplitShortage};

use crate::view::Shortage;

/// Why a request is refused, or why a replica cannot move. Each text says what to do.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PlacementError {
    /// The same request may succeed in a moment.
    #[error("{0}")]
    NotYet(String),
    #[error(
        "each replica of a shard needs a sound node of its own. Add a node with `switchboard node \
         add`, or mend one that `switchboard cluster status` names"
    )]
    NoTarget,
    #[error("{0}. Enlarge that node or add another one, or use --force")]
    NoRoom(Shortage),
    #[error("on node {node}, {shortage}")]
    NoMemoryForSplit { node: NodeId, shortage: SplitShortage },
    #[error(
        "zone `{zone}` would have most replicas of shard {shard}, so its loss would stop that \
         shard. Make node {better} fit for a replica, or use --force"
    )]
    ZoneMajority { shard: u32, zone: String, better: NodeId },
    #[error(
        "no majority of the replicas answers. Start their nodes. If their disks are lost, save the \
         last copy with `switchboard backup create --from DIR`, and restore that backup"
    )]
    NoMajority,
    #[error(
        "shard {shard} would have replicas on nodes {nodes:?}, of which {silent:?} do not answer, \
         so it would have no majority and accept no writes: restart those nodes first"
    )]
    MajorityAtRisk { shard: u32, nodes: Vec<NodeId>, silent: Vec<NodeId> },
    #[error("no other node can take {shards} from node {node}: {cause}")]
    CannotLeave { node: NodeId, shards: String, cause: Box<Self> },
    #[error("shard {shard} is not being moved")]
    NoMove { shard: u32 },
    #[error(
        "the voters of shard {shard} are already changing, so the move cannot be aborted: move the \
         replica back when the move has ended"
    )]
    TooLate { shard: u32 },
    #[error(
        "cannot remove the vote of node {node} in the meta group: {cause}. This needs a majority of \
         nodes {others:?}, and in a small cluster also node {node}: make sure that they are running"
    )]
    MetaVote { node: NodeId, others: Vec<NodeId>, cause: MembershipError },
}

impl PlacementError {
    /// The name of the error in the protocol.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        match self {
            Self::NotYet(_) => "NOT_YET",
            Self::NoTarget => "NOWHERE_TO_GO",
            Self::NoRoom(_) | Self::NoMemoryForSplit { .. } => "NO_ROOM",
            Self::ZoneMajority { .. } => "ZONE_MAJORITY",
            Self::NoMajority | Self::MajorityAtRisk { .. } => "NO_MAJORITY",
            Self::CannotLeave { cause, .. } => cause.reason(),
            Self::NoMove { .. } => "NO_MOVE",
            Self::TooLate { .. } => "TOO_LATE",
            Self::MetaVote { .. } => "VOTES",
        }
    }
}
