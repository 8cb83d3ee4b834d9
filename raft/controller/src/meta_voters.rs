//! Which nodes have a replica of the meta group, and which of them vote.
//!
//! Every node has a replica. One, two, three or five nodes vote: with four voters, the group would
//! survive no more failures than with three. Draining and lost nodes give their vote to others. A node
//! must lose its vote before it is removed, because removed nodes receive no messages and so could
//! not agree to the change of voters.
//!
//! The voters are spread over the zones, so that the group survives the loss of one zone. Without
//! the group, no gateway can renew its lease, and all connections close.

use std::collections::BTreeSet;

use switchboard_raft::{Node, NodeId};

use crate::{
    error::PlacementError,
    limits::{CATCH_UP_ENTRIES_MAX, META_VOTERS_MAX, REPLICAS_PER_SHARD},
    view::{NodeFault, PlacementView},
};

/// Takes one step, if needed, to bring the meta group's replicas and voters to the desired set.
pub(crate) async fn update_members(
    leader: &Node,
    view: &PlacementView,
) -> Result<(), PlacementError> {
    let meta = leader.meta();
    let status = meta.status();
    let voters = BTreeSet::from_iter(status.voters);
    let members = list_members(view);
    let has_replica = |node: &NodeId| voters.contains(node) || status.learners.contains(node);
    let is_current = |node: NodeId| {
        meta.replication_progress(node).is_some_and(|it| it.is_near(CATCH_UP_ENTRIES_MAX))
    };
    let changed = if let Some(new) = members.iter().find(|node| !has_replica(node)) {
        meta.add_learner(*new).await
    } else if let Some(removed) = status.learners.iter().find(|node| !members.contains(node)) {
        meta.remove_learner(*removed).await
    } else if let Some(mut chosen) = plan_voters(view, &voters, is_current) {
        let staying = chosen.intersection(&voters).copied();
        let successors = Vec::from_iter(staying.filter(|node| view.answers(*node)));
        if !chosen.contains(&leader.node_id()) && !successors.is_empty() {
            // The new leader then demotes this node.
            transfer_leadership(leader, &successors).await;
            return Ok(());
        }
        chosen.insert(leader.node_id());
        meta.change_voters(&chosen).await
    } else {
        Ok(())
    };
    changed.map_err(|error| PlacementError::NotYet(error.to_string()))
}

/// A node that is being readmitted takes part in no group.
fn list_members(view: &PlacementView) -> Vec<NodeId> {
    let nodes = view.nodes.keys().copied();
    nodes.filter(|node| view.fault(*node) != Some(NodeFault::Returning)).collect()
}

/// Returns better voters, if there are any. `is_current` says whether a learner has caught up.
fn plan_voters(
    view: &PlacementView,
    voters: &BTreeSet<NodeId>,
    is_current: impl Fn(NodeId) -> bool,
) -> Option<BTreeSet<NodeId>> {
    let members = list_members(view);
    let active_count = view.nodes.values().filter(|node| !node.is_draining).count();
    let can_vote =
        |node: &NodeId| voters.contains(node) || (view.is_sound(*node) && is_current(*node));
    let (mut nodes, mut leaving): (Vec<_>, Vec<_>) =
        members.into_iter().filter(can_vote).partition(|node| view.keeps_replicas(*node));
    // One of three voters leaves only when another node can take its vote.
    leaving.retain(|node| voters.contains(node));
    leaving.sort_by_key(|node| !view.answers(*node));
    leaving.truncate(active_count.clamp(1, REPLICAS_PER_SHARD).saturating_sub(nodes.len()));
    nodes.extend(leaving);

    let describe = |node: &NodeId| VoterCandidate {
        node: *node,
        zone: view.zone(*node).to_owned(),
        votes: voters.contains(node),
        answers: view.answers(*node),
        is_sound: view.is_sound(*node),
    };
    let chosen = choose_voters(nodes.iter().map(describe).collect());
    // The group would tolerate fewer failures if a dead voter stayed while a live one left.
    let is_live = |node: &NodeId| nodes.contains(node) && view.answers(*node);
    let weakens = !chosen.iter().all(is_live) && voters.difference(&chosen).any(is_live);
    let has_majority = view.has_majority(&Vec::from_iter(chosen.iter().copied()));
    (chosen != *voters && has_majority && !weakens).then_some(chosen)
}

/// The voters of a cluster that has none yet.
pub(crate) fn choose_first_voters(view: &PlacementView) -> BTreeSet<NodeId> {
    plan_voters(view, &BTreeSet::new(), |_| true).unwrap_or_default()
}

async fn transfer_leadership(leader: &Node, voters: &[NodeId]) {
    for to in voters {
        match leader.meta().transfer_leader(*to).await {
            Ok(()) => return,
            Err(error) => {
                tracing::info!(to, %error, "cannot transfer the meta group's leadership yet");
            }
        }
    }
}

/// Takes the vote of a node that is about to be removed.
pub(crate) async fn remove_voter(leader: &Node, node: NodeId) -> Result<(), PlacementError> {
    let mut voters = BTreeSet::from_iter(leader.meta().status().voters);
    if !voters.remove(&node) {
        return Ok(());
    }
    let others = Vec::from_iter(voters.iter().copied());
    if node == leader.node_id() {
        transfer_leadership(leader, &others).await;
        let message = format!("node {node} leads the meta group and transfers the leadership");
        return Err(PlacementError::NotYet(message));
    }
    let changed = leader.meta().change_voters(&voters).await;
    changed.map_err(|cause| PlacementError::MetaVote { node, others, cause })
}

struct VoterCandidate {
    node: NodeId,
    /// Empty if unknown. Such a node counts as a zone of its own.
    zone: String,
    votes: bool,
    answers: bool,
    is_sound: bool,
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
            (it.count_in_zone(&chosen), !it.votes, !it.answers, !it.is_sound, it.node)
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
    use crate::test_views::{LOST_SECONDS, cluster};

    fn candidate(node: NodeId, zone: &str, voters: &[NodeId]) -> VoterCandidate {
        VoterCandidate {
            node,
            zone: zone.into(),
            votes: voters.contains(&node),
            answers: true,
            is_sound: true,
        }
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
                if zones.len() == 3 {
                    for lost in &zones {
                        let left = chosen.iter().filter(|it| zone(**it) != *lost).count();
                        assert!(left * 2 > chosen.len(), "layout {layout} of {count}: {chosen:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn a_node_that_does_not_answer_gets_no_vote_for_its_zone() {
        let mut view = cluster(&["a", "a", "a", "b"], 1, &[1, 2, 3]);
        view.silence(4, 1);
        assert_eq!(plan_voters(&view, &[1, 2, 3].into(), |_| true), None);
    }

    #[test]
    fn a_lost_voter_is_replaced_only_by_a_node_that_can_vote() {
        let mut view = cluster(&[""; 5], 1, &[1, 2, 3]);
        let voters = [1, 2, 3].into();
        view.silence(5, 1);
        view.silence(3, 1);
        assert_eq!(plan_voters(&view, &voters, |_| true), None);
        view.silence(3, LOST_SECONDS);
        assert_eq!(plan_voters(&view, &voters, |_| false), None);
        assert_eq!(plan_voters(&view, &voters, |_| true), Some([1, 2, 4].into()));
    }

    #[test]
    fn a_sick_voter_is_the_first_to_lose_its_vote() {
        let mut view = cluster(&[""; 5], 1, &[1, 2, 3]);
        view.silence(5, LOST_SECONDS);
        view.node(1).fault = Some(NodeFault::Sick("disk stalled"));
        assert_eq!(plan_voters(&view, &(1..=5).collect(), |_| true), Some([2, 3, 4].into()));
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
