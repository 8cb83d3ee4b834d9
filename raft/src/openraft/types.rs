//! The types that openraft is instantiated with.
//!
//! As in plain Raft, a term has at most one leader. A log id is therefore exactly (term, index),
//! and the engine's [`LogId`](switchboard_engine::LogId) represents it without loss.
//!
//! Nodes carry no address: a membership names ids only, and the transport maps ids to addresses. So
//! the address of a node can change even while the group has no quorum to commit a new membership.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use openraft::alias::LogIdOf;
use openraft::impls::{self, leader_id_std};
use openraft::raft::responder::Responder;
use openraft::vote::RaftLeaderId;
use openraft::{OptionalSend, RaftTypeConfig};
use switchboard_engine::internal::Reply;
use tokio::sync::oneshot;

use super::runtime::RaftRuntime;
use crate::NodeId;

/// The type parameters of openraft in this crate.
#[derive(Debug, Clone, Copy, Default, Eq, PartialEq, Ord, PartialOrd)]
pub struct TypeConfig {}

// `declare_raft_types!` cannot set the responder.
impl RaftTypeConfig for TypeConfig {
    type D = EntryData;
    type R = Replies;
    type NodeId = u64;
    type Node = ();
    type Term = u64;
    type LeaderId = leader_id_std::LeaderId<u64, u64>;
    type Vote = impls::Vote<Self::LeaderId>;
    type Membership = RaftMembership;
    type MembershipEdit = openraft::ChangeMembers<u64, ()>;
    type Payload = openraft::EntryPayload<EntryData, RaftMembership>;
    type Entry = openraft::Entry<<Self::LeaderId as RaftLeaderId>::Committed, Self::Payload>;
    type Responder<T: OptionalSend + 'static> = EntryResponder<T>;
    type Batch<T: OptionalSend + 'static> = impls::InlineBatch<T>;
    type AsyncRuntime = RaftRuntime;
    type ErrorSource = impls::BoxedErrorSource;
}

pub(crate) type CommittedLeaderId = openraft::alias::CommittedLeaderIdOf<TypeConfig>;
pub(crate) type RaftLogId = openraft::LogId<CommittedLeaderId>;
pub(crate) type RaftEntry = openraft::alias::EntryOf<TypeConfig>;
pub(crate) type RaftPayload = openraft::alias::PayloadOf<TypeConfig>;
/// A vote: a term, a node, and whether a majority granted it.
pub type RaftVote = openraft::alias::VoteOf<TypeConfig>;
pub(crate) type RaftMembership = openraft::Membership<NodeId, ()>;
pub(crate) type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;

/// The encoded commands of one entry, as the engine's `EntryBuilder` made them.
#[derive(Clone, PartialEq, Eq)]
pub struct EntryData(pub Bytes);

impl EntryData {
    /// Stands for an entry that the leader cannot read. No real entry is empty, because each has a
    /// stamp. The network never sends it.
    pub(crate) const UNREADABLE: Self = Self(Bytes::new());
}

pub(crate) fn is_unreadable(entry: &RaftEntry) -> bool {
    matches!(&entry.payload, RaftPayload::Normal(data) if data.0.is_empty())
}

// `Debug` and `Display` do not show the content, because it contains users, tokens and message
// bodies.
impl fmt::Debug for EntryData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EntryData({} bytes)", self.0.len())
    }
}

impl fmt::Display for EntryData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// The replies of one applied entry, one for each command.
///
/// The proposer and the subscribers of applied entries share them.
#[derive(Clone, Debug, Default)]
pub struct Replies(Arc<Vec<Reply>>);

impl Replies {
    pub(crate) fn new(replies: Vec<Reply>) -> Self {
        Self(Arc::new(replies))
    }

    /// Unwraps the replies. Clones them only if a subscriber still holds a reference.
    pub(crate) fn into_vec(self) -> Vec<Reply> {
        Arc::try_unwrap(self.0).unwrap_or_else(|shared| shared.as_ref().clone())
    }

    /// The replies in the order of their commands.
    #[must_use]
    pub fn as_slice(&self) -> &[Reply] {
        &self.0
    }
}

/// Passes the result of a committed entry on at once, on the task that has applied it.
pub struct EntryResponder<T> {
    /// Taken at the commit. A result that comes without a commit goes here as an error.
    pub(super) committed: Option<oneshot::Sender<Result<(), T>>>,
    pub(super) on_result: Box<dyn FnOnce(T) + Send>,
}

impl<C: RaftTypeConfig, T: Send + 'static> Responder<C, T> for EntryResponder<T> {
    fn on_commit(&mut self, _: LogIdOf<C>) {
        // Sending fails if the writer has stopped.
        drop(self.committed.take().map(|committed| committed.send(Ok(()))));
    }

    fn on_complete(self, result: T) {
        match self.committed {
            Some(committed) => drop(committed.send(Err(result))),
            None => (self.on_result)(result),
        }
    }
}

/// The term and the candidate of a vote.
#[must_use]
pub fn vote_parts(vote: &RaftVote) -> (u64, NodeId) {
    (vote.leader_id.term(), *vote.leader_id.node_id())
}
