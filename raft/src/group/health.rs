//! What the health monitor asks of a replica, and what the replica does when it is not well.

use std::sync::atomic::Ordering;

use openraft::async_runtime::WatchReceiver;
use switchboard_engine::LogId;

use super::Group;
use crate::NodeId;
use crate::admission::DiskState;
use crate::limits::{BEHIND_AFTER_MS, QUORUM_RECENT_MAX};
use crate::openraft::codec::decode_vote;
use crate::openraft::types::{RaftVote, vote_parts};
use crate::replica_health::ReplicaHealth;

impl Group {
    /// Whether this replica is too sick to answer, and leaves that to the others.
    #[must_use]
    pub fn is_withdrawn(&self) -> bool {
        self.health.is_withdrawn()
    }

    /// Whether another replica may answer a read that has failed on this one's disk.
    #[must_use]
    pub fn may_get_stand_in(&self) -> bool {
        self.health.may_get_stand_in(&self.raft.other_voters())
    }

    /// Whether this replica is damaged, or differs from those of the majority.
    #[must_use]
    pub fn is_wrong(&self) -> bool {
        self.health.is_wrong()
    }

    pub(crate) fn health(&self) -> &ReplicaHealth {
        &self.health
    }

    /// Unlike [`Self::voters`], this does not wait for a replica that hangs.
    pub(crate) fn known_voters(&self) -> Vec<NodeId> {
        self.raft.metrics().borrow_watched().membership_config.voter_ids().collect()
    }

    pub(crate) fn known_members(&self) -> Vec<NodeId> {
        let metrics = self.raft.metrics();
        metrics.borrow_watched().membership_config.nodes().map(|(node, ())| *node).collect()
    }

    /// A leader without a recent quorum does not know how far its followers have caught up.
    pub(crate) fn has_recent_quorum(&self) -> bool {
        let acked = self.raft.metrics().borrow_watched().last_quorum_acked;
        acked.is_some_and(|acked| openraft::Instant::elapsed(&*acked) < QUORUM_RECENT_MAX)
    }

    pub(crate) fn is_behind(&self) -> bool {
        self.is_new() || self.staleness().ms.is_none_or(|ms| ms > BEHIND_AFTER_MS)
    }

    /// The highest index that this replica has stored or applied.
    pub(crate) fn last_index(&self) -> u64 {
        let held = [self.log.group_state(self.id).last, self.shard.applied()];
        held.iter().flatten().map(|at| at.index).max().unwrap_or(0)
    }

    /// Acts on a new judgement.
    pub(crate) fn follow_health(&self, disk: DiskState, lacks_room: bool) {
        self.admission.update(disk, lacks_room);
        let is_frozen = self.health.is_frozen();
        if self.was_frozen.swap(is_frozen, Ordering::Relaxed) != is_frozen {
            self.allow_elections();
        }
        let is_withdrawn = self.is_withdrawn();
        if self.was_withdrawn.swap(is_withdrawn, Ordering::Relaxed) != is_withdrawn {
            self.role_changes.send_replace(());
        }
    }

    /// Whether this replica has entries from another leader of the same term. That happens only after a
    /// voter has lost its vote. Entries with equal ids may differ then.
    pub(super) fn knows_rival_of(&self, leader: &RaftVote) -> bool {
        let (term, node) = vote_parts(leader);
        let is_rival = |own: &RaftVote| vote_parts(own).0 == term && vote_parts(own).1 != node;
        // The metrics are cheap to read, but may be outdated.
        is_rival(&self.vote()) && {
            let stored = self.log.group_state(self.id);
            let vote = stored.vote.and_then(|bytes| decode_vote(&bytes).ok());
            vote.is_some_and(|own| is_rival(&own)) && stored.last.is_some_and(|at| at.term == term)
        }
    }

    /// Whether a leader of `term` that has these entries lacks one that this replica knows to be
    /// committed. That happens only after a majority has lost data.
    pub(super) fn is_contradicted(&self, term: u64, mut ids: impl Iterator<Item = LogId>) -> bool {
        let applied = self.shard.applied();
        if applied.is_some_and(|at| at.term >= term) {
            return false;
        }
        let stored = self.log.group_state(self.id);
        let Some(committed) = stored.committed.max(applied) else { return false };
        let vote = stored.vote.and_then(|bytes| decode_vote(&bytes).ok());
        // A deposed leader may differ, and is refused for its term.
        if committed.term >= term || vote.is_some_and(|it| vote_parts(&it).0 > term) {
            return false;
        }
        ids.any(|id| match id.index.cmp(&committed.index) {
            std::cmp::Ordering::Less => {
                let own = self.log.log_id_at(self.id, id.index);
                id.term > committed.term || own.is_some_and(|own| own != id)
            }
            std::cmp::Ordering::Equal => id != committed,
            std::cmp::Ordering::Greater => id.term < committed.term,
        })
    }
}
