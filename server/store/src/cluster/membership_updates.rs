//! Keeps the saved membership up to date with the meta group and with the other nodes.

use std::sync::Arc;

use futures::future::join_all;
use switchboard_engine::{NodeInfo, NodeState};

use crate::{limits, peers::membership::Membership, store_node::StoreNode};

impl StoreNode {
    /// Saves the membership whenever the meta group changes it, until the shutdown.
    pub(crate) async fn follow_membership(self: Arc<Self>) {
        let token = self.shutdown.token();
        let mut applied = self.raft_node.meta().watch_applied();
        loop {
            applied.borrow_and_update();
            if let Some(membership) = self.changed_membership() {
                self.save_membership(membership).await;
            }
            tokio::select! {
                () = token.cancelled() => return,
                changed = applied.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Each time this node refuses a peer, it asks the other members for a newer membership. Runs
    /// until the shutdown.
    ///
    /// Suppose that the disk of another node was replaced while this node was down. This node does
    /// not know the new disk, so it refuses the other node. If the other node leads the meta group,
    /// this node learns of the new disk only through this refresh.
    pub(crate) async fn refresh_membership(self: Arc<Self>) {
        let token = self.shutdown.token();
        let refresh = async {
            loop {
                self.peers.membership_invalidated().await;
                self.fetch_newer_membership().await;
                tokio::time::sleep(limits::MEMBERSHIP_REFRESH_PAUSE).await;
            }
        };
        token.run_until_cancelled(refresh).await;
    }

    async fn fetch_newer_membership(&self) {
        let Some(current) = self.peers.membership() else { return };
        let others =
            current.members.iter().filter(|member| member.node_id != self.raft_node.node_id());
        let responses =
            join_all(others.map(|member| self.identify_node(member.node_id, &member.address)))
                .await;
        let memberships = responses.into_iter().flatten().filter_map(|response| {
            Membership::from_messages(
                &response.cluster_id,
                response.members_as_of,
                &response.members,
            )
        });
        let newer = memberships
            .filter(|other| other.cluster_id == current.cluster_id && other.as_of > current.as_of);
        let Some(latest) = newer.max_by_key(|membership| membership.as_of) else { return };
        // If this node was removed, or its disk was replaced, it keeps the old membership. The
        // other nodes then refuse it, and their errors tell the operator why.
        let own = latest.member(self.raft_node.node_id()).map(|member| member.disk_id);
        if own == Some(self.raft_node.disk_id()) {
            self.save_membership(latest).await;
        }
    }

    async fn save_membership(&self, membership: Membership) {
        if let Err(error) = self.peers.set_membership(membership, self.raft_node.disk_id()).await {
            tracing::error!(%error, "cannot save the members of the cluster");
        }
    }

    /// The membership according to the meta group, if it differs from the current one. While a
    /// restarted node replays its log, the meta group's state is old and lacks members that joined
    /// later. So current members are kept unless the meta group has recorded their removal.
    fn changed_membership(&self) -> Option<Membership> {
        // The index is read first, so that the members are at least as new as the index.
        let as_of = self.raft_node.meta().shard().applied().map_or(0, |log_id| log_id.index);
        let current = self.peers.membership();
        let members = self.raft_node.known_nodes();
        let own = self.raft_node.node_id();
        let is_member = members.iter().any(|member| member.node_id == own);
        if !is_member || (current.is_none() && members.len() < 2) {
            return None;
        }
        self.raft_node.meta().shard().meta(|meta| {
            let cluster_id = meta.cluster()?.cluster_id;
            let is_removed = |member: &NodeInfo| {
                meta.placement().role(member.node_id).state == NodeState::Removed
            };
            let mut all = members.clone();
            for member in current.iter().flat_map(|membership| membership.members.iter()) {
                if !all.iter().any(|other| other.node_id == member.node_id) && !is_removed(member) {
                    all.push(member.clone());
                }
            }
            all.sort_by_key(|member| member.node_id);
            let membership = Membership { cluster_id, as_of, members: all };
            let is_changed = current.is_none_or(|current| !current.has_same_members(&membership));
            is_changed.then_some(membership)
        })
    }
}
