//! What a shard tells of its hand-overs.

use super::Shard;
use crate::{GroupId, HandOver, LogId, ShardRange};

impl Shard {
    /// The users whom the shard serves, or [`ShardRange::ALL`] if it was never split. A split can happen
    /// at any time, so check the range *after* a read.
    #[must_use]
    pub fn range(&self) -> ShardRange {
        self.state.load().range()
    }

    /// Whether dropping the shard would lose users, values, access lists, reports or revocations.
    #[must_use]
    pub fn has_data(&self) -> bool {
        self.stats().users + self.value_stats().values > 0 || self.state.load().has_rules_of_users()
    }

    /// The hand-over that the shard takes part in.
    #[must_use]
    pub fn hand_over(&self) -> Option<HandOver> {
        self.state.load().hand_over()
    }

    /// Returns what [`Self::state_hash`] of a true copy in the group `successor` returns.
    #[must_use]
    pub fn state_hash_for(&self, successor: GroupId) -> (LogId, u128) {
        let mut snapshot = self.snapshot();
        snapshot.header.group = successor;
        (snapshot.header.applied.unwrap_or_default(), snapshot.hash())
    }
}
