//! Identifiers in a replicated log: the group, and the entry within it.

use std::fmt;

use bytes::Bytes;

use crate::redacted::Redacted;

/// The id of a replication group. Group 0 is the meta group, and `n` shards have the groups 1 to `n`.
pub type GroupId = u32;

/// The id of a log entry: the term of the leader that proposed it, and its index.
///
/// Log ids are ordered by term first, as Raft compares logs. The indexes of a log are consecutive,
/// and may start at any number.
///
/// ```
/// use switchboard_engine::LogId;
///
/// assert!(LogId::new(2, 5) > LogId::new(1, 9));
/// assert_eq!(LogId::new(2, 5).to_string(), "2-5");
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogId {
    /// The term of the leader that proposed the entry.
    pub term: u64,
    /// The position of the entry in the log of its group.
    pub index: u64,
}

impl LogId {
    /// Creates a log id.
    #[must_use]
    pub const fn new(term: u64, index: u64) -> Self {
        Self { term, index }
    }
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.term, self.index)
    }
}

/// The meta group, which stores nodes, placement and gateways.
pub const META_GROUP: GroupId = 0;

/// The group of a shard in a cluster that was never split. For any cluster, see
/// [`MetaState::group_of`](crate::state::MetaState::group_of).
pub const fn group_of_shard(shard: u32) -> GroupId {
    shard.saturating_add(1)
}

/// The content of a log entry.
#[derive(Clone, PartialEq, Eq)]
pub enum EntryPayload {
    /// No content: the first entry of a new leader.
    Blank,
    /// Commands, encoded by [`EntryBuilder`](crate::command::EntryBuilder). The log does not decode them.
    Commands(Bytes),
    /// A membership of the group, encoded by the replication layer. The engine does not decode it.
    Membership(Bytes),
}

impl std::fmt::Debug for EntryPayload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Blank => f.write_str("Blank"),
            Self::Commands(bytes) => write!(f, "Commands({:?})", Redacted(bytes)),
            Self::Membership(bytes) => f.debug_tuple("Membership").field(bytes).finish(),
        }
    }
}
