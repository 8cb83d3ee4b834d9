//! The requests between replicas, and the [`Transport`] that carries them.
//!
//! ```text
//!  group 0 ─┐                                                        ┌─▶ group 0
//!  group 1 ─┼─ PeerNetwork (one per peer and group) ─ Transport ═════┼─▶ group 1   Group::receive
//!  group 2 ─┘                                         one per node   └─▶ group 2
//! ```
//! A node has one transport for all its groups. The transport can therefore put the requests of
//! many groups into one message, and it needs only a few long-lived connections.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use switchboard_engine::GroupId;

use super::snapshot::SnapshotFile;
use super::types::{RaftLogId, RaftVote, TypeConfig};
use crate::NodeId;
use crate::planted_bugs;

/// A request from one replica to another.
#[derive(Clone, Debug)]
pub enum PeerRequest {
    /// Append entries. Without entries it announces a commit, or probes for the last matching log
    /// entry.
    Append(AppendEntriesRequest<TypeConfig>),
    /// An append without entries. Its `prev_log_id` is an entry that the peer has already
    /// confirmed. The peer receives it as [`PeerRequest::Append`].
    Heartbeat(AppendEntriesRequest<TypeConfig>),
    /// Asks the peer to vote for the sender.
    Vote(VoteRequest<TypeConfig>),
    /// Asks whether the peer would vote for the sender.
    PreVote(VoteRequest<TypeConfig>),
    /// Asks the target of a transfer to take over leadership.
    TransferLeader(TransferLeaderRequest<TypeConfig>),
    /// Read the peer's clock.
    ///
    /// The clock belongs to the node; the request is addressed to the meta group because every node
    /// has a replica of this group. If the request waits behind appends, the reading becomes less
    /// accurate.
    Clock,
    /// Asks whether `node` may delete its replica of the group.
    MayDropReplica {
        /// The node that has the replica.
        node: NodeId,
    },
    /// Asks whether the peer's replica still has to catch up before it may vote.
    IsNewReplica,
}

impl PeerRequest {
    /// Whether the request may arrive before appends of its group that were sent earlier.
    ///
    /// Such a request is urgent: a transport should not queue it behind entries, not even behind
    /// entries that are already in flight.
    #[must_use]
    pub fn may_overtake(&self) -> bool {
        match self {
            Self::Append(append) => {
                planted_bugs::OVERTAKING_APPEND.is_planted() && append.entries.is_empty()
            }
            _ => true,
        }
    }
}

/// The response to the [`PeerRequest`] of the same name.
#[derive(Clone, Debug)]
pub enum PeerResponse {
    /// To [`PeerRequest::Append`].
    Append(AppendResponse),
    /// To [`PeerRequest::Vote`] and [`PeerRequest::PreVote`].
    Vote(VoteResponse<TypeConfig>),
    /// To [`PeerRequest::TransferLeader`].
    TransferLeader(TransferLeaderResponse<TypeConfig>),
    /// To [`PeerRequest::Clock`].
    Clock {
        /// Unix time in milliseconds.
        unix_ms: u64,
    },
    /// To [`PeerRequest::MayDropReplica`].
    MayDropReplica {
        /// True only if the responder leads the group and is certain that no voter needs the
        /// replica in question.
        is_certain: bool,
    },
    /// To [`PeerRequest::IsNewReplica`].
    IsNewReplica {
        /// False once the replica has caught up durably. It never becomes true again.
        is_new: bool,
    },
}

/// A follower's response to an append.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AppendResponse {
    /// All entries are durable.
    Success,
    /// The entries up to this one are durable.
    PartialSuccess(Option<RaftLogId>),
    /// The follower does not have the entry before the appended ones.
    Conflict,
    /// The follower has this vote, which is higher than the sender's.
    HigherVote(RaftVote),
}

impl AppendResponse {
    /// Whether the follower has accepted all entries.
    #[must_use]
    pub fn is_success(&self) -> bool {
        *self == Self::Success
    }

    /// Whether the logs of the two replicas differ before the appended entries.
    #[must_use]
    pub fn is_conflict(&self) -> bool {
        *self == Self::Conflict
    }

    pub(crate) fn from_result(result: &AppendResult<TypeConfig>) -> Self {
        match *result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }

    /// The result of an append of the entries after `previous`, up to `last`. `None` if this is no
    /// valid response to that append.
    pub(crate) fn to_result(
        &self,
        previous: Option<RaftLogId>,
        last: Option<RaftLogId>,
    ) -> Option<AppendResult<TypeConfig>> {
        match *self {
            Self::Success => Some(Ok(last)),
            Self::PartialSuccess(upto) => (previous..=last).contains(&upto).then_some(Ok(upto)),
            Self::Conflict => Some(Err(AppendError::Conflict { log_id: previous?, hint: None })),
            Self::HigherVote(vote) => Some(Err(AppendError::HigherVote(vote))),
        }
    }
}

/// How far one node has come in the hand-over of a range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HandOverProgress {
    /// The id of the hand-over for which the node has a durable and verified copy; 0 if there is
    /// none.
    pub copied_for: u64,
    /// The successor has committed an entry of its own, so a majority has its state.
    pub has_taken_over: bool,
    /// Both groups have removed the other half.
    pub is_done: bool,
    /// Why the node's last copy has failed; empty if it has not.
    pub failure: String,
}

/// Why a request has no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransportError {
    /// There is no connection to the peer. openraft pauses before it retries.
    #[error("node {0} is unreachable")]
    Unreachable(NodeId),
    /// No response in time. The peer may have processed the request.
    #[error("node {0} did not respond in time")]
    Timeout(NodeId),
    /// The connection broke, or the response was invalid. The peer may have processed the request.
    #[error("connection to node {0} broke, or its response was invalid")]
    Broken(NodeId),
    /// The peer has refused a snapshot, because its disk has no room for it.
    #[error("node {0} has no room for the snapshot")]
    NoRoom(NodeId),
}

/// Carries requests of all groups from this node to its peers.
///
/// openraft relies on these promises:
///
/// - [`Transport::call`] queues the request *when it is called*. Requests of one group to one peer
///   arrive in the order of the calls, or not at all. openraft needs this order because up to
///   [`APPENDS_IN_FLIGHT_MAX`](crate::limits::APPENDS_IN_FLIGHT_MAX) appends are in flight at the
///   same time.
/// - Heartbeats, votes, leadership transfers and clock readings may overtake appends, and should:
///   see [`PeerRequest::may_overtake`].
/// - A [`PeerRequest::Append`] without entries must not overtake another append of its group. Its
///   `prev_log_id` may name an entry that is still in flight. If the empty append arrived first,
///   the follower would respond with a conflict, and openraft would conclude that the follower lost
///   its log. It may overtake appends of other groups.
/// - A call without a timeout ends when the connection to the peer is lost, or the peer restarts. A
///   slow link may need seconds for an append, so only a lost connection shows that no response
///   will come.
/// - Snapshots travel separately, as files, and never delay other requests.
pub trait Transport: Send + Sync + 'static {
    /// Queues a request at once and resolves with the response.
    fn call(
        &self,
        to: NodeId,
        group: GroupId,
        request: PeerRequest,
        timeout: Option<Duration>,
    ) -> BoxFuture<'static, Result<PeerResponse, TransportError>>;

    /// Whether calls reach the peer at this moment. A leader reads no entries and exports no snapshot
    /// for a peer that they cannot reach.
    fn can_reach(&self, _to: NodeId) -> bool {
        true
    }

    /// Sends a snapshot and resolves with the peer's vote when the peer has installed it.
    fn send_snapshot(
        &self,
        to: NodeId,
        group: GroupId,
        vote: RaftVote,
        snapshot: SnapshotFile,
    ) -> BoxFuture<'static, Result<RaftVote, TransportError>>;

    /// True if [`Self::send_snapshot`] also takes a snapshot that is exported while it is read. Its
    /// size is an estimate, its reads block, and a reader can go back only a few megabytes.
    #[doc(hidden)]
    fn takes_streams(&self) -> bool {
        false
    }

    /// Calls [`Node::hand_over_progress`](crate::Node::hand_over_progress) on a peer. Without this
    /// method, shards with several replicas cannot be split.
    fn hand_over_progress(
        &self,
        to: NodeId,
        _successor: GroupId,
    ) -> BoxFuture<'static, Result<HandOverProgress, TransportError>> {
        Box::pin(async move { Err(TransportError::Unreachable(to)) })
    }

    /// Calls [`Node::answer_disk_report`](crate::Node::answer_disk_report) on a peer. Resolves with
    /// `None` if the peer does not know this call. Without this method, a node on an older copy of
    /// its disk is not noticed.
    fn exchange_disk_reports(
        &self,
        _to: NodeId,
        _report: Bytes,
    ) -> BoxFuture<'static, Result<Option<Bytes>, TransportError>> {
        Box::pin(async { Ok(None) })
    }

    /// Calls [`Node::health_report`](crate::Node::health_report) on a peer, on the path of the
    /// heartbeats. Resolves with `None` if the peer does not know this call. Without this method, a sick
    /// node never steps back, and no replica is rebuilt.
    fn ask_health(&self, _to: NodeId) -> BoxFuture<'static, Result<Option<Bytes>, TransportError>> {
        Box::pin(async { Ok(None) })
    }

    /// Calls [`Node::answer_cell`](crate::Node::answer_cell) on the node of any cell that has this
    /// address. The call fails when the connection is lost. Without this method, a cluster cannot
    /// be a cell.
    fn call_cell(&self, _address: &str, _request: Bytes) -> BoxFuture<'static, io::Result<Bytes>> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }
}

/// The transport of a node without peers: every call fails with [`TransportError::Unreachable`].
#[derive(Clone, Copy, Debug, Default)]
pub struct NoPeers;

impl Transport for NoPeers {
    fn call(
        &self,
        to: NodeId,
        _group: GroupId,
        _request: PeerRequest,
        _timeout: Option<Duration>,
    ) -> BoxFuture<'static, Result<PeerResponse, TransportError>> {
        Box::pin(async move { Err(TransportError::Unreachable(to)) })
    }

    fn send_snapshot(
        &self,
        to: NodeId,
        _group: GroupId,
        _vote: RaftVote,
        _snapshot: SnapshotFile,
    ) -> BoxFuture<'static, Result<RaftVote, TransportError>> {
        Box::pin(async move { Err(TransportError::Unreachable(to)) })
    }
}
