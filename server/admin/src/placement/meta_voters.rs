//! Which nodes have a replica of the meta group, and which of them vote.
//!
//! Every node has a replica. One, two, three or five nodes vote: with four voters, the group would
//! survive no more failures than with three. Draining nodes lose their vote. A node must lose its
//! vote before it is removed, because removed nodes receive no messages and so could not agree to
//! the change of voters.
//!
//! The voters are spread over the zones, so that the group survives the loss of one zone. Without
//! the group, no gateway can renew its lease, and all connections close.

use std::{collections::BTreeSet, sync::Arc};

use switchboard_engine::NodeState;
use switchboard_node::Replicas;
use switchboard_raft::NodeId;
use tonic::Status;

use crate::{
    errors,
    inspection::status::NodeStatuses,
    limits::{CATCH_UP_ENTRIES_MAX, META_VOTERS_MAX},
};

/// Changes the replicas and voters of the meta group, on its leader.
pub(crate) struct MetaVoters {
    replicas: Arc<Replicas>,
    statuses: Arc<NodeStatuses>,
}

impl MetaVoters {
    pub(crate) fn new(replicas: &Arc<Replicas>, statuses: &Arc<NodeStatuses>) -> Arc<Self> {
        Arc::new(Self { replicas: replicas.clone(), statuses: statuses.clone() })
    }

    /// Takes one step, if needed, to bring the meta group's replicas and voters to the desired set.
    pub(super) async fn update_meta_members(&self) {
        let meta = self.replicas.meta();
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
                let nodes = if active.is_empty() { draining } else { active };
                let choose = |unresponsive: &BTreeSet<NodeId>| {
                    let candidate = |node: &NodeId| VoterCandidate {
                        node: *node,
                        zone: meta.shard().meta(|state| state.placement().role(*node).zone),
                        votes: voters.contains(node),
                        answers: !unresponsive.contains(node),
                    };
                    choose_voters(nodes.iter().map(candidate).collect())
                };
                if choose(&BTreeSet::new()) == voters {
                    return;
                }
                let unresponsive = self.statuses.find_unresponsive(nodes.clone()).await;
                let chosen = choose(&unresponsive);
                let has_majority = chosen.difference(&unresponsive).count() * 2 > chosen.len();
                // The group would tolerate fewer failures if a dead voter stayed while a live one
                // left.
                let is_live = |node: &NodeId| nodes.contains(node) && !unresponsive.contains(node);
                let weakens =
                    !chosen.is_disjoint(&unresponsive) && voters.difference(&chosen).any(is_live);
                let is_ready = |node: &NodeId| {
                    voters.contains(node)
                        || meta
                            .replication_progress(*node)
                            .is_some_and(|p| p.is_near(CATCH_UP_ENTRIES_MAX))
                };
                if chosen == voters || !has_majority || weakens || !chosen.iter().all(is_ready) {
                    return;
                }
                if !chosen.contains(&self.replicas.node_id()) {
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
        let meta = self.replicas.meta();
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
        let meta = self.replicas.meta();
        let mut voters: BTreeSet<NodeId> = meta.status().voters.into_iter().collect();
        if !voters.remove(&node_id) {
            return Ok(());
        }
        if node_id == self.replicas.node_id() {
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

struct VoterCandidate {
    node: NodeId,
    /// Empty if unknown. Such a node counts as a zone of its own.
    zone: String,
    votes: bool,
    answers: bool,
}

impl VoterCandidate {
    fn count_in_zone(&self, nodes: &[Self]) -> usize {
        nodes.iter().filter(|other| !self.zone.is_empty() && other.zone == self.zone).count()
    }
}

/// Takes the voters from each zone in turn, and prefers current voters. Chooses three voters
/// instead of five if that keeps a zone from having a majority.
fn choose_voters(mut candidates: Vec<VoterCandidate>) -> BTreeSet<NodeId> {
    let count = match candidates.len().min(META_VOTERS_MAX) {
        even @ (4 | 6 | 8) => even - 1,
        count => count,
    };
    let mut chosen = Vec::with_capacity(count);
    for _ in 0..count {
        candidates.sort_by_key(|it| {
            (!it.votes && !it.answers, it.count_in_zone(&chosen), !it.votes, !it.answers, it.node)
        });
        chosen.push(candidates.remove(0));
    }
    let is_spread = |voters: &[VoterCandidate]| {
        voters.iter().all(|it| it.count_in_zone(voters) * 2 < voters.len())
    };
    if !is_spread(&chosen) && chosen.get(..3).is_some_and(is_spread) {
        chosen.truncate(3);
    }
    chosen.iter().map(|voter| voter.node).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidate(node: NodeId, zone: &str, voters: &[NodeId]) -> VoterCandidate {
        VoterCandidate { node, zone: zone.into(), votes: voters.contains(&node), answers: true }
    }

    #[test]
    fn none_of_three_zones_has_a_majority_and_the_choice_is_stable() {
        for count in 3..=8 {
            for layout in 0..3_usize.pow(count) {
                let zone = |node: NodeId| {
                    ["a", "b", "c"][layout / 3_usize.pow(u32::try_from(node).unwrap()) % 3]
                };
                let nodes = || 0..NodeId::from(count);
                let choose = |voters: &[NodeId]| {
                    Vec::from_iter(choose_voters(
                        nodes().map(|it| candidate(it, zone(it), voters)).collect(),
                    ))
                };
                let chosen = choose(&[0, 1, 2]);
                assert_eq!(choose(&chosen), chosen, "layout {layout} of {count}");
                let zones: BTreeSet<_> = nodes().map(zone).collect();
                for lost in zones.iter().filter(|_| zones.len() == 3) {
                    let left = chosen.iter().filter(|it| zone(**it) != *lost).count();
                    assert!(left * 2 > chosen.len(), "layout {layout} of {count}: {chosen:?}");
                }
            }
        }
    }

    #[test]
    fn a_node_that_does_not_answer_gets_no_vote_for_its_zone() {
        let mut nodes = Vec::from([1, 2, 3].map(|node| candidate(node, "a", &[1, 2, 3])));
        nodes.push(VoterCandidate { answers: false, ..candidate(4, "b", &[]) });
        assert_eq!(choose_voters(nodes), [1, 2, 3].into());
    }

    #[test]
    fn up_to_five_nodes_vote_and_voters_keep_their_vote() {
        let choose = |voters: &[NodeId], nodes: &[NodeId]| {
            Vec::from_iter(choose_voters(
                nodes.iter().map(|it| candidate(*it, "", voters)).collect(),
            ))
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
