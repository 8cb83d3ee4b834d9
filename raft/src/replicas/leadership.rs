//! Transfers leadership: on request, before a shutdown, and to spread leaders evenly.
//!
//! When a leader dies, its groups wait for an election timeout. A transfer takes one round trip. A
//! node therefore transfers the leadership of its groups before it stops. After a restart, the node
//! gets its share of the groups back.
//!
//! Which node should lead which group is a pure function of the placement. Every node has the
//! placement, so the nodes need not agree on anything else. A node that is sick, or was a short while
//! ago, is passed over.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use switchboard_engine::{GroupId, internal::META_GROUP};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::NodeId;
use crate::group::Group;
use crate::group::status::{GroupStatus, ReplicaRole};
use crate::health::HealthBoard;
use crate::limits::{BALANCE_ENTRIES_BEHIND_MAX, BALANCE_INTERVAL};
use crate::local_node::GroupTable;
use crate::tasks::join_all;

/// How often a node that stops tries to transfer the leadership of a group.
const TRANSFER_ATTEMPTS_MAX: usize = 4;
/// The pause between two of these attempts.
const TRANSFER_RETRY_PAUSE: Duration = Duration::from_millis(20);
/// No further attempt begins after this time.
const TRANSFER_RETRY_TIME_MAX: Duration = Duration::from_secs(8);

/// Transfers every group that this node leads to the most up-to-date voter. After a refusal, it
/// tries the other voters, and then the same ones again.
pub(crate) fn transfer_all<'a>(
    groups: &'a GroupTable,
    health: &'a HealthBoard,
) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let deadline = Instant::now() + TRANSFER_RETRY_TIME_MAX;
        let mut refusals = BTreeMap::<(GroupId, NodeId), usize>::new();
        for attempt in 0..TRANSFER_ATTEMPTS_MAX {
            let view = health.view();
            let plan = |group: Arc<Group>| {
                let rate = |voter| SuccessorHandicap {
                    refusals: refusals.get(&(group.id(), voter)).copied().unwrap_or(0),
                    is_sick: view.is_worse(voter, group.id()),
                };
                let to = choose_successor(group.node_id(), &group.status(), rate)?;
                (!group.is_cut_off_leader()).then_some((group, to))
            };
            let transfers: Vec<_> = groups.all().into_iter().filter_map(plan).collect();
            if transfers.is_empty() || Instant::now() >= deadline {
                return;
            }
            if attempt > 0 {
                sleep(TRANSFER_RETRY_PAUSE).await;
            }
            let results = join_all(transfers.iter().map(|(group, to)| group.transfer_leader(*to)));
            for ((group, to), result) in transfers.iter().zip(results.await) {
                if let Err(error) = result {
                    tracing::warn!(group = group.id(), to, %error, "leadership was not transferred");
                    *refusals.entry((group.id(), *to)).or_default() += 1;
                }
            }
        }
    })
}

/// What speaks against a voter as the successor. The fields are compared in order; lower is better.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct SuccessorHandicap {
    refusals: usize,
    is_sick: bool,
}

/// The other voter with the lowest handicap, or `None` if this node does not lead. Among equals,
/// the one with the most entries wins, and then the lowest id.
fn choose_successor(
    node_id: NodeId,
    status: &GroupStatus,
    rate: impl Fn(NodeId) -> SuccessorHandicap,
) -> Option<NodeId> {
    if status.role != ReplicaRole::Leader {
        return None;
    }
    let matched = |voter: NodeId| {
        let found = status.replication.iter().find(|(node, _)| *node == voter);
        found.and_then(|(_, log_id)| log_id.map(|at| at.index))
    };
    let others = status.voters.iter().copied().filter(|voter| *voter != node_id);
    others.min_by_key(|voter| (rate(*voter), Reverse(matched(*voter)), *voter))
}

/// Picks a leader round-robin by group id, ignoring how many other groups each voter leads.
fn default_leader(group: GroupId, voters: &[NodeId]) -> Option<NodeId> {
    let mut voters = voters.to_vec();
    voters.sort_unstable();
    let turn = usize::try_from(group).ok()?.checked_rem(voters.len())?;
    voters.get(turn).copied()
}

/// Chooses a leader for each group, so that every node leads about the same number of groups.
///
/// Among the nodes that hold a group, the chosen leader leads at most one group more than any
/// other. The result starts from [`default_leader`] and differs from it as little as possible,
/// because each difference costs a transfer of leadership.
fn distribute_leaders(replicas: &BTreeMap<GroupId, Vec<NodeId>>) -> BTreeMap<GroupId, NodeId> {
    let first = |(group, voters): (&GroupId, &Vec<NodeId>)| {
        default_leader(*group, voters).map(|leader| (*group, leader))
    };
    let mut leaders = BTreeMap::new();
    leaders.extend(replicas.iter().filter_map(first));
    let mut led_groups: BTreeMap<NodeId, usize> = BTreeMap::new();
    for node in replicas.values().flatten() {
        led_groups.entry(*node).or_default();
    }
    for node in leaders.values() {
        *led_groups.entry(*node).or_default() += 1;
    }
    // Each round makes the counts more even, so the loop ends.
    loop {
        let gain = |(group, leader): (&GroupId, &NodeId)| {
            let least_busy =
                *replicas[group].iter().min_by_key(|node| (led_groups[node], **node))?;
            let gain = led_groups[leader].checked_sub(led_groups[&least_busy])?;
            (gain > 1).then_some((gain, *group, least_busy))
        };
        let best = leaders.iter().filter_map(gain).max_by_key(|(gain, group, _)| (*gain, *group));
        let Some((_, group, to)) = best else { return leaders };
        if let Some(from) = leaders.insert(group, to) {
            *led_groups.entry(from).or_default() -= 1;
        }
        *led_groups.entry(to).or_default() += 1;
    }
}

/// The desired leader of each shard, by the placement in the meta group.
fn compute_desired_leaders(meta: &Group) -> BTreeMap<GroupId, NodeId> {
    let mut replicas = BTreeMap::new();
    let has_default_shards = meta.shard().meta(|state| {
        let shards = state.shard_groups().filter_map(|(shard, group)| {
            let replicas = state.placement().replicas(shard)?.to_vec();
            Some((group, replicas))
        });
        replicas.extend(shards);
        state.has_default_shards()
    });
    let mut leaders = distribute_leaders(&replicas);
    // An only shard has nothing to balance, so it stays on the first node.
    if has_default_shards
        && let Ok([(group, voters)]) = <[_; 1]>::try_from(Vec::from_iter(replicas))
    {
        leaders.extend(voters.into_iter().min().map(|first| (group, first)));
    }
    leaders
}

/// Returns the groups whose leadership this node should transfer, each with its target node.
///
/// Only replicas that have almost caught up are considered, because the group is unavailable until
/// its new leader has all entries. A group without a placement gets its [`default_leader`].
fn plan_transfers(
    node_id: NodeId,
    groups: &[GroupStatus],
    desired_leaders: &BTreeMap<GroupId, NodeId>,
) -> Vec<(GroupId, NodeId)> {
    let is_led = |status: &&GroupStatus| status.role == ReplicaRole::Leader;
    let transfers = groups.iter().filter(is_led).filter_map(|status| {
        let desired = desired_leaders.get(&status.group).copied();
        let to = desired.or_else(|| default_leader(status.group, &status.voters));
        // While a shard is being moved, its voters differ from its placement.
        let to = to.filter(|to| *to != node_id && status.voters.contains(to))?;
        let (_, matched) = status.replication.iter().find(|(node, _)| *node == to)?;
        let behind = status.last_index?.saturating_sub((*matched)?.index);
        (behind <= BALANCE_ENTRIES_BEHIND_MAX).then_some((status.group, to))
    });
    transfers.collect()
}

/// Transfers groups to their desired leaders, one at a time, until the node shuts down.
pub(crate) async fn balance_leaders(
    node_id: NodeId,
    groups: Arc<GroupTable>,
    health: Arc<HealthBoard>,
    stop: CancellationToken,
) {
    let mut pause = BALANCE_INTERVAL;
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = sleep(pause) => {}
        }
        let groups = groups.all();
        let statuses: Vec<_> =
            groups.iter().filter(|it| it.has_recent_quorum()).map(|group| group.status()).collect();
        pause = BALANCE_INTERVAL;
        let meta = groups.iter().find(|group| group.id() == META_GROUP);
        let desired_leaders = meta.map(|meta| compute_desired_leaders(meta)).unwrap_or_default();
        for (id, to) in plan_transfers(node_id, &statuses, &desired_leaders) {
            let Some(group) = groups.iter().find(|group| group.id() == id) else { continue };
            if group.log_time().has_open_step() || !health.view().is_well(to, id) {
                continue;
            }
            match group.transfer_leader(to).await {
                Ok(()) => tracing::info!(group = id, to, "transferred leadership to balance load"),
                Err(error) => {
                    tracing::info!(group = id, to, %error, "leadership was not transferred");
                    // The target may have a problem, so wait longer than usual.
                    pause = 4 * BALANCE_INTERVAL;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use switchboard_engine::LogId;
    use switchboard_engine::internal::fs::sim::Random;

    use super::*;
    use crate::propose::proposer::ProposerStats;

    /// The status of a leader whose followers hold entries up to these indexes.
    fn leader_status(group: GroupId, matched: &[(NodeId, u64)]) -> GroupStatus {
        GroupStatus {
            group,
            role: ReplicaRole::Leader,
            term: 1,
            leader: Some(1),
            voters: vec![1, 2, 3],
            learners: Vec::new(),
            last_index: Some(1_000),
            committed: None,
            applied: None,
            checkpoint: None,
            purged: None,
            log_bytes: 0,
            log_time_ms: 0,
            clock_alarms: 0,
            clock_leaping: false,
            proposer: ProposerStats::default(),
            replication: matched
                .iter()
                .map(|(node, index)| (*node, Some(LogId { term: 1, index: *index })))
                .collect(),
        }
    }

    #[test]
    fn default_leaders_are_spread_evenly() {
        let mut led_groups = [0; 4];
        for group in 1..=16 {
            led_groups[default_leader(group, &[3, 1, 2]).unwrap() as usize] += 1;
        }
        assert_eq!(led_groups, [0, 5, 6, 5]);
        assert_eq!(default_leader(1, &[]), None);
    }

    /// Each shard is on three of five nodes, for example after moves.
    #[test]
    fn leaders_are_spread_evenly_for_any_placement() {
        let mut random = Random::new(7);
        for _ in 0..200 {
            let replicas: BTreeMap<GroupId, Vec<NodeId>> = (1..=16)
                .map(|group| {
                    let mut nodes: Vec<NodeId> = (1..=5).collect();
                    while nodes.len() > 3 {
                        nodes.remove(random.below(nodes.len() as u64) as usize);
                    }
                    (group, nodes)
                })
                .collect();
            let leaders = distribute_leaders(&replicas);
            assert_eq!(leaders.len(), 16);
            let led_groups =
                |node: &NodeId| leaders.values().filter(|leader| *leader == node).count();
            for (group, leader) in &leaders {
                let fewest = replicas[group].iter().map(led_groups).min().unwrap();
                assert!(led_groups(leader) <= fewest + 1, "{replicas:?} {leaders:?}");
            }
        }
    }

    #[test]
    fn only_followers_that_have_caught_up_get_leadership() {
        let caught_up = [(1, 1_000), (2, 1_000), (3, 1_000)];
        let statuses: Vec<_> = (1..=6).map(|group| leader_status(group, &caught_up)).collect();
        let plan = |statuses: &[GroupStatus]| plan_transfers(1, statuses, &BTreeMap::new());
        assert_eq!(plan(&statuses), [(1, 2), (2, 3), (4, 2), (5, 3)]);
        let one_behind = [(1, 1_000), (2, 3), (3, 1_000)];
        let statuses: Vec<_> = (1..=6).map(|group| leader_status(group, &one_behind)).collect();
        assert_eq!(plan(&statuses), [(2, 3), (5, 3)]);
        let follower = GroupStatus { role: ReplicaRole::Follower, ..leader_status(1, &caught_up) };
        assert_eq!(plan(&[follower]), []);
    }

    #[test]
    fn the_sound_voter_with_the_most_entries_is_the_successor() {
        let uneven = leader_status(1, &[(1, 1_000), (2, 7), (3, 8)]);
        let sound = |_| SuccessorHandicap::default();
        let third_is_sick = |voter| SuccessorHandicap { is_sick: voter == 3, refusals: 0 };
        assert_eq!(choose_successor(1, &uneven, sound), Some(3));
        assert_eq!(choose_successor(1, &uneven, third_is_sick), Some(2));
        assert_eq!(choose_successor(1, &leader_status(1, &[(2, 8), (3, 8)]), sound), Some(2));
    }
}
