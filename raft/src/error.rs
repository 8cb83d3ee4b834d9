//! The errors of this crate, with one type for each operation.

use std::io;
use std::time::Duration;

use switchboard_engine::LogOpenError;
use switchboard_engine::internal::owner::{DirectoryKind, STORE_GROUP, WrongDirectory};
use switchboard_engine::{CommandStatus, GroupId, ShardOpenError, internal::Formats};

use crate::NodeId;
use crate::limits::SHARDS_MAX;

/// Names the last known leader of a group, at the end of an error message.
fn describe_leader(leader: &Option<NodeId>) -> String {
    leader.map_or_else(String::new, |node| format!(": the last known leader is node {node}"))
}

/// A proposal was refused as a whole, because the node has no room for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{reason}; retry in {retry_after:?}")]
pub struct Overloaded {
    /// The time after which there will probably be room.
    pub retry_after: Duration,
    /// What is full.
    pub reason: OverloadReason,
}

/// What is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum OverloadReason {
    /// The proposal queue of the shard is full.
    #[error("proposal queue of the shard is full: {commands} commands, {bytes} bytes")]
    QueueFull {
        /// Commands in the queue.
        commands: usize,
        /// Bytes in the queue.
        bytes: usize,
    },
    /// The disk has only its reserve left, which is for commands that free space or end sessions.
    #[error("disk of this node is almost full")]
    DiskReserve,
}

/// Why a proposal failed after it was queued.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This node does not lead the group. Nothing was applied, and nothing will be.
    #[error("not the leader of this group{}", describe_leader(.leader))]
    NotLeader {
        /// The leader, as far as it is known.
        leader: Option<NodeId>,
    },
    /// Leadership changed, or the group stopped, while the entry was in flight.
    ///
    /// The commands may have been applied already, may be applied later, or may never be applied. A
    /// retry has to use the same message ids, so that the shard recognises duplicates.
    #[error("outcome unknown: the leader changed or stopped while the entry was in flight")]
    OutcomeUnknown,
    /// The group was shut down before the commands were submitted. Nothing was applied.
    #[error("group is shut down")]
    Stopped,
    /// A command exceeds a limit. Nothing of the proposal was applied.
    #[error("command {index} of the proposal exceeds a limit: {status:?}")]
    Refused {
        /// The position of the command in the proposal.
        index: usize,
        /// The status to reply with.
        status: CommandStatus,
    },
}

/// Why a read cannot have the requested consistency.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BarrierError {
    /// Only the leader can serve this read.
    #[error("not the leader of this group{}", describe_leader(.leader))]
    NotLeader {
        /// The leader, as far as it is known.
        leader: Option<NodeId>,
    },
    /// No majority responded in time.
    #[error("no majority of the voters confirmed that this node leads the group")]
    NoQuorum,
    /// The group is shut down, or stopped by a storage error.
    #[error("group is stopped")]
    Stopped,
}

/// Why a wait for an entry ended before the entry was applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WaitError {
    /// The deadline passed.
    #[error("entry {index} was not applied in time")]
    Timeout {
        /// The index of the entry.
        index: u64,
    },
    /// The group is shut down.
    #[error("group is shut down")]
    Stopped,
}

/// Why a group could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum GroupOpenError {
    /// The vote in the log cannot be decoded.
    #[error("vote of group {group} cannot be read")]
    Vote {
        /// The group.
        group: GroupId,
        /// The reason.
        source: io::Error,
    },
    /// openraft refuses its configuration, which consists of constants of this crate.
    #[error("invalid openraft configuration: {reason}")]
    Config {
        /// The reason that openraft gives.
        reason: String,
    },
    /// openraft found a contradiction between log and state, or could not read them.
    #[error("group {group} cannot start: {reason}")]
    Raft {
        /// The group.
        group: GroupId,
        /// The reason that openraft gives.
        reason: String,
    },
}

/// Why a node could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum NodeOpenError {
    /// An option is invalid.
    #[error("invalid option `{option}`: {reason}")]
    Options {
        /// The name of the option.
        option: &'static str,
        /// What is wrong with its value.
        reason: String,
    },
    /// A restore into the data directory is running or was interrupted.
    #[error(
        "the restore of a backup into the data directory is not finished: wait for it, or empty \
         the directory and restore again"
    )]
    RestoreUnfinished,
    /// The log could not be opened: another process uses it, or it is damaged.
    #[error(transparent)]
    Log(#[from] LogOpenError),
    /// The state of a group could not be loaded.
    #[error("state of group {group} cannot be loaded")]
    Shard {
        /// The group.
        group: GroupId,
        /// The reason.
        source: ShardOpenError,
    },
    /// The directory for snapshot files could not be created or emptied.
    #[error("snapshot directory cannot be created or emptied")]
    Snapshots(#[source] io::Error),
    /// Files of an earlier replica could not be deleted, or the marker file of a new replica could
    /// not be read or written.
    #[error("replica of group {group} cannot be created")]
    NewReplica {
        /// The group.
        group: GroupId,
        /// The reason.
        source: io::Error,
    },
    /// A group could not be started.
    #[error(transparent)]
    Group(#[from] GroupOpenError),
    /// The cluster uses a data format that this build cannot read.
    #[error(
        "cluster uses data format {active}, this build reads {formats}: run a release that reads \
         format {active}"
    )]
    Format {
        /// The cluster's format.
        active: u32,
        /// The formats that this build reads.
        formats: Formats,
    },
}

impl From<WrongDirectory> for NodeOpenError {
    fn from(wrong: WrongDirectory) -> Self {
        if wrong.found == DirectoryKind::UnfinishedRestore {
            return Self::RestoreUnfinished;
        }
        Self::Shard { group: STORE_GROUP, source: wrong.into() }
    }
}

impl NodeOpenError {
    /// What the directory holds, if it was refused because it is not that of a node.
    #[must_use]
    pub fn wrong_directory(&self) -> Option<&WrongDirectory> {
        match self {
            Self::Shard { source: ShardOpenError::WrongDirectory(wrong), .. } => Some(wrong),
            _ => None,
        }
    }

    /// Whether files are damaged or missing, so that this directory can never be opened again.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Log(error) => {
                matches!(error, LogOpenError::Corrupt { .. } | LogOpenError::Missing { .. })
            }
            Self::Shard { source, .. } => source.is_damage(),
            // A `Group` error does not prove damage: it can also come from a failed read, or from a
            // vote written by a newer build.
            _ => false,
        }
    }
}

/// Why a cluster was not created on this node.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// The number of shards is not a power of two, or too large.
    #[error("invalid shard count {shards}: must be a power of two, at most {SHARDS_MAX}")]
    ShardCount {
        /// The requested number.
        shards: u32,
    },
    /// The cluster already exists with another number of shards.
    #[error("cluster has {found} shards, not {requested}: only a split changes the number")]
    OtherShardCount {
        /// The requested number.
        requested: u32,
        /// The number of shards of the cluster.
        found: u32,
    },
    /// The data belongs to another node, or to a cluster of several nodes.
    #[error("data directory belongs to nodes {voters:?}, not to node {node_id} alone")]
    OtherVoters {
        /// This node.
        node_id: NodeId,
        /// The voters that were found.
        voters: Vec<NodeId>,
    },
    /// A group could not be opened.
    #[error(transparent)]
    Open(#[from] NodeOpenError),
    /// A group did not elect its only voter, or did not apply its first commands.
    #[error("group {group} did not become ready: {reason}")]
    NotReady {
        /// The group.
        group: GroupId,
        /// The reason.
        reason: String,
    },
    /// The operating system provided no random bytes.
    #[error("no random bytes available from the operating system")]
    Random(#[source] io::Error),
}

/// Why a cluster of several nodes was not created, or is incomplete. Repeating the call continues
/// where it stopped.
#[derive(Debug, thiserror::Error)]
pub enum ClusterBootstrapError {
    /// A local step failed: creating a group with this node as its only voter.
    #[error(transparent)]
    Node(#[from] BootstrapError),
    /// The meta group on this node belongs to no cluster, or to another cluster.
    #[error("this node has not created the cluster")]
    NoCluster,
    /// A change of members was refused.
    #[error("members of group {group} cannot be changed: {error}")]
    Membership {
        /// The group.
        group: GroupId,
        /// The reason.
        error: MembershipError,
    },
    /// A node did not respond, or did not catch up.
    #[error("group {group} did not get all its members in time: check that all nodes are running")]
    Timeout {
        /// The group.
        group: GroupId,
    },
}

/// Why the members of a group were not changed. Repeating the change continues where it stopped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// Only the leader can change members.
    #[error("not the leader of this group{}", describe_leader(.leader))]
    NotLeader {
        /// The leader, as far as it is known.
        leader: Option<NodeId>,
    },
    /// The previous change is not committed yet.
    #[error("another change of members is in progress")]
    InProgress,
    /// The change was proposed but is not committed yet. It may be committed later.
    #[error("no majority of the voters has confirmed the change yet")]
    NoQuorum,
    /// A new voter has not confirmed that it has caught up. Until then it must not vote, so the
    /// group could be left without a majority. A new voter usually catches up within moments.
    #[error("replica of node {node} has not caught up yet: try again")]
    TooNew {
        /// The node with the replica.
        node: NodeId,
    },
    /// No majority of the new voters responds.
    #[error("nodes {silent:?} do not respond: without them, voters {voters:?} have no majority")]
    Silent {
        /// The nodes that do not respond.
        silent: Vec<NodeId>,
        /// The requested voters.
        voters: Vec<NodeId>,
    },
    /// openraft refuses the change.
    #[error("change of members refused: {reason}")]
    Refused {
        /// The reason that openraft gives.
        reason: String,
    },
    /// The group is shut down.
    #[error("group is shut down")]
    Stopped,
}

/// Why leadership was not transferred.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// Only the leader can transfer leadership.
    #[error("not the leader of this group{}", describe_leader(.leader))]
    NotLeader {
        /// The leader, as far as it is known.
        leader: Option<NodeId>,
    },
    /// The target does not vote in this group.
    #[error("node {node} is not a voter of this group, voters are {voters:?}")]
    NotVoter {
        /// The target.
        node: NodeId,
        /// The voters.
        voters: Vec<NodeId>,
    },
    /// The target did not take over in time.
    #[error("node {node} did not take over in time: it is unreachable or has not caught up")]
    Refused {
        /// The target.
        node: NodeId,
    },
    /// The group is shut down.
    #[error("group is shut down")]
    Stopped,
}

/// Why a running node has to be restarted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NodeFailure {
    /// A group stopped permanently.
    #[error("group {group} stopped: {reason}")]
    Group {
        /// The group.
        group: GroupId,
        /// The reason that openraft gives.
        reason: String,
    },
    /// A write or sync of the log failed.
    #[error("log is closed after a failed write or sync")]
    Log,
    /// The cluster was upgraded to a data format that this build cannot read.
    #[error(
        "cluster was upgraded to data format {active}, this build reads {formats}: run a release \
         that reads format {active}"
    )]
    Format {
        /// The cluster's format.
        active: u32,
        /// The formats that this build reads.
        formats: Formats,
    },
}

impl From<GroupOpenError> for BootstrapError {
    fn from(error: GroupOpenError) -> Self {
        Self::Open(error.into())
    }
}
