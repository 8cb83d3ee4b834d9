//! What a leader has sent to its followers, and what they have answered. Reads rely on this, because
//! two of openraft's own figures are not safe:
//!
//! - The commit index in its metrics may be lower than one that a follower has applied.
//! - It takes the response to an append for a response to all later appends that end at the same
//!   entry. The follower may never get those, so openraft's lease may outlast the follower's promise.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use openraft::RaftMetrics;
use parking_lot::RwLock;
use tokio::time::Instant;

use super::types::TypeConfig;
use crate::NodeId;

/// The record of one replica, over all terms in which it has led.
#[derive(Default)]
pub(crate) struct LeaseEvidence {
    announced_commit: AtomicU64,
    /// For each peer, the term and the time at which its latest answered append was sent. The lock
    /// is held for a few look-ups.
    answered: RwLock<BTreeMap<NodeId, (u64, Instant)>>,
}

impl LeaseEvidence {
    /// The highest commit index that was sent. No follower has applied a later entry of this leader.
    pub(crate) fn announced_commit(&self) -> u64 {
        self.announced_commit.load(Ordering::SeqCst)
    }

    /// Call this before the append leaves.
    pub(crate) fn announce_commit(&self, index: u64) {
        self.announced_commit.fetch_max(index, Ordering::SeqCst);
    }

    /// Notes that `peer` has accepted this replica as the leader of `term`.
    pub(crate) fn note_answer(&self, peer: NodeId, term: u64, sent_at: Instant) {
        let mut answered = self.answered.write();
        let latest = answered.entry(peer).or_insert((term, sent_at));
        *latest = (term, sent_at).max(*latest);
    }

    /// Whether a majority of the voters has answered an append of the current term whose time of
    /// sending `is_recent`. In joint consensus, both sets of voters need a majority.
    pub(crate) fn has_majority(
        &self,
        metrics: &RaftMetrics<TypeConfig>,
        is_recent: impl Fn(Instant) -> bool,
    ) -> bool {
        let answered = self.answered.read();
        let has_answered = |voter: &&NodeId| {
            let counts =
                |&(term, at): &(u64, Instant)| term == metrics.current_term && is_recent(at);
            **voter == metrics.id || answered.get(voter).is_some_and(counts)
        };
        let mut sets = metrics.membership_config.membership().get_joint_config().iter();
        sets.all(|voters| 2 * voters.iter().filter(has_answered).count() > voters.len())
    }

    /// Forgets all answers, as if none had come.
    #[cfg(test)]
    pub(crate) fn forget_answers(&self) {
        self.answered.write().clear();
    }
}
