//! What the holder has to know of a kind of call.

use std::time::Duration;

use futures::future::BoxFuture;
use switchboard_raft::NodeId;
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

/// One outcome for each item of a call, in their order.
pub type PendingOutcomes<'a, T> = BoxFuture<'a, Vec<T>>;

/// The node that answers a request.
#[derive(Clone, Copy)]
#[allow(clippy::enum_variant_names, reason = "the tables of rpcs use the variants alone")]
pub enum Destination<'a> {
    /// The leader of this user's shard.
    UserLeader(&'a [u8]),
    /// The leader of this shard.
    ShardLeader(u32),
    /// The leader of the meta group.
    MetaLeader,
}

/// Reads or writes whose items are each answered by the leader of their shard.
pub trait LeaderCall: Sync {
    type Item: Clone + Send + Sync;
    type Outcome: Clone + Send;

    fn destination<'a>(&'a self, item: &'a Self::Item) -> Destination<'a>;

    /// Makes one attempt. `leader` is `None` for this node. `waited` is the time since the client has
    /// made the call, or 0 if it was neither held nor repeated.
    fn ask(
        &self,
        leader: Option<NodeId>,
        items: Vec<Self::Item>,
        waited: Duration,
    ) -> PendingOutcomes<'_, Self::Outcome>;

    fn judge(&self, outcome: &Self::Outcome) -> AttemptVerdict;

    /// The outcome of an item that no leader has got.
    fn no_leader() -> Self::Outcome;

    /// The outcome of an item whose answer is missing.
    fn outcome_unknown() -> Self::Outcome;

    /// True if an item takes effect only once, although a leader gets it twice.
    fn is_repeatable(&self) -> bool;

    /// True if the calls of this kind reach a shard in the order in which they have reached this node.
    fn is_ordered(&self) -> bool {
        false
    }
}

/// What follows from the outcome of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptVerdict {
    Answered,
    /// The attempt has had no effect, and another one would not help.
    Refused,
    /// The attempt has had no effect, and another one may succeed.
    NotExecuted,
    /// The attempt may have taken effect.
    Unknown,
}

impl AttemptVerdict {
    #[must_use]
    pub fn of_error(error: &Status) -> Self {
        match error.code() {
            // A time to retry promises that the request had no effect.
            Code::Unavailable if error.get_details_retry_info().is_some() => Self::NotExecuted,
            Code::Unavailable => Self::Unknown,
            _ => Self::Refused,
        }
    }
}

/// Which nodes may answer a call.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// For a call that another node of this cell has forwarded.
    ThisNode,
    /// For a call from another cell.
    ThisCell,
    AllCells,
    /// For a read that may be stale. Only shards without a readable replica here go to other nodes.
    AnyReplica,
    /// The same for a call from another cell.
    AnyReplicaInCell,
}
