//! Which nodes have a replica of the meta group, and which of them vote.
//!
//! Every node has a replica. One, two, three or five nodes vote: with four voters, the group would
//! survive no more failures than with three. Draining nodes lose their vote. A node must lose its
//! vote before it is removed, because removed nodes receive no messages and so could not agree to
//! the change of voters.

use std::collections::BTreeSet;

use switchboard_engine::NodeState;
use switchboard_raft::NodeId;
use tonic::Status;

use crate::{
    errors,
    limits::{CATCH_UP_ENTRIES_MAX, META_VOTERS_MAX},
    store_node::StoreNode,
};

impl StoreNode {
    /// Takes one step, if needed, to bring the meta group's replicas and voters to the desired set.
    pub(super) async fn update_meta_members(&self) {
        let meta = self.raft_node.meta();
        let status = meta.status();
        let voters: BTreeSet<NodeId> = status.voters.iter().copied().collect();
        let (active, draining): (Vec<NodeId>, Vec<NodeId>) = meta.shard().meta(|state| {
            let is_draining =
                |node: &NodeId| state.placement().role(*node).state == NodeState::Draining;
            let ids = state.nodes().map(|node| node.node_id);
            let nodes = ids.filter(|node| !state.placement().is_returning(*node));
            nodes.partition(|node| !is_draining(node))
        });
        let is_node = |node: &NodeId| active.contains(node) || draining.contains(node);
        let has_replica = |node: &NodeId| voters.contains(node) || status.learners.contains(node);
        let changed =
            if let Some(new) = active.iter().chain(&draining).find(|node| !has_replica(node)) {
                meta.add_learner(*new).await
            } else if let Some(removed) = status.learners.iter().find(|node| !is_node(node)) {
                meta.remove_learner(*removed).await
            } else {
                let mut candidates = if active.is_empty() { draining } else { active };
                if choose_voters(&voters, &candidates) == voters {
                    return;
                }
                // Responsive nodes come first, because there can be more candidates than voter
                // slots.
                let unresponsive = self.find_unresponsive(candidates.clone()).await;
                candidates.sort_by_key(|node| unresponsive.contains(node));
                let chosen = choose_voters(&voters, &candidates);
                let is_ready = |node: &NodeId| {
                    voters.contains(node)
                        || meta
                            .replication_progress(*node)
                            .is_some_and(|p| p.is_near(CATCH_UP_ENTRIES_MAX))
                };
                if chosen.is_empty() || !chosen.iter().all(is_ready) {
                    return;
                }
                if !chosen.contains(&self.raft_node.node_id()) {
                    // The new leader then demotes this node.
                    return self.transfer_meta_leadership(&chosen).await;
                }
                meta.change_voters(&chosen).await
            };
        if let Err(error) = changed {
            tracing::info!(%error, "cannot change the members of the meta group yet");
        }
    }

    /// Transfers the leadership of the meta group to one of these nodes. Only a current voter can
    /// become the leader.
    async fn transfer_meta_leadership(&self, nodes: &BTreeSet<NodeId>) {
        let meta = self.raft_node.meta();
        let voters = meta.status().voters;
        for to in nodes.iter().filter(|node| voters.contains(node)) {
            match meta.transfer_leader(*to).await {
                Ok(()) => return,
                Err(error) => {
                    tracing::info!(to, %error, "cannot transfer the meta group's leadership yet");
                }
            }
        }
    }

    /// Demotes a meta group voter before the node is removed. Called on the leader of the meta
    /// group.
    pub(super) async fn remove_meta_voter(&self, node_id: NodeId) -> Result<(), Status> {
        let meta = self.raft_node.meta();
        let mut voters: BTreeSet<NodeId> = meta.status().voters.into_iter().collect();
        if !voters.remove(&node_id) {
            return Ok(());
        }
        if node_id == self.raft_node.node_id() {
            self.transfer_meta_leadership(&voters).await;
            let message =
                format!("node {node_id} leads the meta group and transfers the leadership");
            return Err(errors::not_yet(&message));
        }
        meta.change_voters(&voters).await.map_err(|error| {
            let message = format!(
                "cannot remove the vote of node {node_id} in the meta group: {error}. This needs \
                 a majority of nodes {voters:?}, and in a small cluster also node {node_id}: make \
                 sure that they are running"
            );
            errors::placement_refused("VOTES", message)
        })
    }
}

/// Chooses the voters of the meta group. Current voters are preferred.
fn choose_voters(voters: &BTreeSet<NodeId>, candidates: &[NodeId]) -> BTreeSet<NodeId> {
    let count = match candidates.len().min(META_VOTERS_MAX) {
        even @ (4 | 6 | 8) => even - 1,
        count => count,
    };
    let current = candidates.iter().filter(|node| voters.contains(node));
    let others = candidates.iter().filter(|node| !voters.contains(node));
    current.chain(others).take(count).copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn up_to_five_nodes_vote_and_voters_keep_their_vote() {
        let choose = |voters: &[NodeId], nodes: &[NodeId]| {
            let chosen = choose_voters(&voters.iter().copied().collect(), nodes);
            chosen.into_iter().collect::<Vec<_>>()
        };
        assert_eq!(choose(&[1], &[1]), [1]);
        assert_eq!(choose(&[1, 2, 3], &[1, 2, 3, 4]), [1, 2, 3]);
        assert_eq!(choose(&[1, 2, 3], &[1, 2, 3, 4, 5]), [1, 2, 3, 4, 5]);
        assert_eq!(choose(&[1, 2, 3, 4, 5], &[1, 2, 3, 4, 5, 6, 7]), [1, 2, 3, 4, 5]);
        assert_eq!(choose(&[1, 2, 3, 4, 5], &[2, 3, 4, 5, 6, 7]), [2, 3, 4, 5, 6]);
        assert_eq!(choose(&[1, 2, 3], &[2, 3, 4]), [2, 3, 4]);
        assert_eq!(choose(&[1, 2, 3], &[2, 3]), [2, 3]);
    }
}
