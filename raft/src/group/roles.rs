//! The role of a replica: who leads, and whether this replica may vote or become a candidate.

use futures::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;

use super::Group;
use crate::NodeId;

/// Roles.
impl Group {
    /// The node that leads the group, as far as this replica knows. One that
    /// [is withdrawn](Self::is_withdrawn) never names itself.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        let openraft::RaftMetrics { current_leader: leader, state, .. } =
            *self.raft.metrics().borrow_watched();
        // A leader that has completed its own removal never hears of its successor.
        let has_stepped_down = || self.is_withdrawn() || state == openraft::ServerState::Learner;
        leader.filter(|leader| *leader != self.node_id || !has_stepped_down())
    }

    /// Whether this replica believes that it leads.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.leader() == Some(self.node_id)
    }

    /// Whether this replica believes that it leads, but no majority has answered it for about a
    /// second. A longer election timeout stretches that time.
    ///
    /// Meanwhile proposals, steps and read barriers fail at once. Each change is announced in
    /// [`Node::watch_roles`](crate::Node::watch_roles).
    #[must_use]
    pub fn is_cut_off_leader(&self) -> bool {
        self.raft.cut_off().is_set() && self.is_leader()
    }

    pub(crate) fn set_cut_off(&self, is_cut_off: bool) {
        if self.raft.cut_off().set(is_cut_off) {
            self.proposer.hurry();
            self.role_changes.send_replace(());
        }
    }

    /// Whether this replica is a learner, for example while it catches up.
    #[must_use]
    pub fn is_learner(&self) -> bool {
        self.raft.metrics().borrow_watched().state == openraft::ServerState::Learner
    }

    /// Whether this replica started empty in an existing group and has not caught up yet. What it
    /// knows about the group, such as its leader, may be outdated.
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.new_replica.is_set()
    }

    /// Lets the replica become a candidate, unless it is new or frozen. An only voter does that at
    /// once, and then answers nothing until its vote is on the disk.
    pub(crate) fn allow_elections(&self) {
        self.raft.runtime_config().elect(!self.is_new() && !self.health.is_frozen());
    }

    /// Lets a new replica vote and become a candidate.
    pub(crate) fn admit_to_vote(&self) -> BoxFuture<'_, std::io::Result<()>> {
        Box::pin(async move {
            self.new_replica.remove().await?;
            self.allow_elections();
            Ok(())
        })
    }
}
