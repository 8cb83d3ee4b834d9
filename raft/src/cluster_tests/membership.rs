//! Replicas that are created, moved and dropped.

use std::collections::BTreeSet;
use std::time::Duration;

use switchboard_engine::internal::{
    BeginMoves, EndMove, MoveEnd, NoteMove, ReplicaMove, SetNode, SetPlacement,
};
use switchboard_engine::{
    CommandStatus, GroupId,
    internal::{Command, META_GROUP, MetaState, MoveStep, Reply, group_of_shard},
};
use tokio::time::{sleep, timeout};

use super::{LocalCluster, applied_index, assert_replicas_agree, wait_until};
use crate::NodeId;
use crate::error::MembershipError;
use crate::group::Group;
use crate::node::Node;

const SHARD: u32 = 1;
const GROUP: GroupId = group_of_shard(SHARD);

/// Starts four nodes. The first three form a cluster with two shards. The fourth has joined but
/// holds no shard replicas.
async fn start_cluster_with_spare_node() -> LocalCluster {
    let cluster = LocalCluster::start_nodes(4).await.bootstrap(3).await;
    let spare = cluster.node(4).node_info();
    let node_id = spare.node_id;
    let address = spare.address;
    let disk_id = spare.disk_id;
    cluster.propose_to_meta(Command::SetNode(SetNode { node_id, address, disk_id })).await;
    add_learner(&cluster, META_GROUP, 4).await;
    cluster
}

async fn add_learner(cluster: &LocalCluster, group: GroupId, learner: NodeId) {
    change_members(cluster, group, async |leader| leader.add_learner(learner).await).await;
}

async fn change_voters(cluster: &LocalCluster, voters: &BTreeSet<NodeId>) {
    change_members(cluster, GROUP, async |leader| leader.change_voters(voters).await).await;
}

/// Runs `change` on the leader. Retries after temporary errors, such as an election.
async fn change_members(
    cluster: &LocalCluster,
    group: GroupId,
    change: impl AsyncFn(&Group) -> Result<(), MembershipError>,
) {
    loop {
        let leader = cluster.wait_for_leader(group).await;
        match change(&leader).await {
            Ok(()) => return,
            Err(
                MembershipError::InProgress
                | MembershipError::NotLeader { .. }
                | MembershipError::NoQuorum
                | MembershipError::TooNew { .. }
                | MembershipError::Silent { .. },
            ) => sleep(Duration::from_millis(5)).await,
            Err(error) => panic!("{error}"),
        }
    }
}

async fn wait_until_caught_up(cluster: &LocalCluster, group: GroupId, learner: NodeId) {
    wait_until("the learner has caught up", || {
        let leader = cluster.current_leader(group);
        let progress = leader.and_then(|leader| leader.replication_progress(learner));
        progress.is_some_and(|progress| progress.behind() == 0)
    })
    .await;
}

/// Moves a replica in the same steps as a store process.
async fn move_replica(cluster: &LocalCluster, from: NodeId, to: NodeId) {
    let replica = ReplicaMove { shard: SHARD, from, to };
    cluster
        .propose_to_meta(Command::BeginMoves(BeginMoves {
            placement_version: 0,
            moves: vec![replica],
        }))
        .await;
    let target = &cluster.nodes[to as usize - 1];
    wait_until("the target has an empty replica", || target.group(GROUP).is_some()).await;
    add_learner(cluster, GROUP, to).await;
    wait_until_caught_up(cluster, GROUP, to).await;
    let id = move_id(cluster);
    let note = NoteMove { shard: SHARD, id, step: MoveStep::Changing, stalled: String::new() };
    cluster.propose_to_meta(Command::NoteMove(note)).await;
    let leader = cluster.wait_for_leader(GROUP).await;
    let mut voters: BTreeSet<NodeId> = leader.status().voters.into_iter().collect();
    voters.remove(&from);
    voters.insert(to);
    change_voters(cluster, &voters).await;
    wait_until("all voters have the new membership", || {
        cluster
            .current_leader(GROUP)
            .is_some_and(|group| group.voters_without_latest_membership().is_empty())
    })
    .await;
    cluster
        .propose_to_meta(Command::EndMove(EndMove { shard: SHARD, id, end: MoveEnd::Done }))
        .await;
    let source = &cluster.nodes[from as usize - 1];
    wait_until("the source has dropped its replica", || source.group(GROUP).is_none()).await;
}

/// The id of the shard's move.
fn move_id(cluster: &LocalCluster) -> u64 {
    let id = |node: &Node| {
        node.meta().shard().meta(|meta| meta.placement().move_of(SHARD).map(|moving| moving.id))
    };
    // A node that lags may still have an earlier move.
    let newest = cluster.nodes.iter().max_by_key(|node| applied_index(node));
    newest.and_then(id).expect("a move")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_moves_away_and_returns_in_a_new_life() {
    let cluster = start_cluster_with_spare_node().await;
    let first_life = cluster.nodes[0].log().group_state(GROUP).life;
    cluster.tick(GROUP).await;
    move_replica(&cluster, 1, 4).await;
    let log = cluster.nodes[0].log();
    wait_until("the log has dropped the group", || log.group_state(GROUP).life == first_life + 1)
        .await;
    let dropped = log.group_state(GROUP);
    assert_eq!((dropped.last, dropped.vote), (None, None));
    cluster.tick(GROUP).await;
    move_replica(&cluster, 4, 1).await;
    cluster.tick(GROUP).await;
    assert_replicas_agree(&cluster.nodes[..3], GROUP).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_replica_gets_a_snapshot_instead_of_a_long_log() {
    let cluster = start_cluster_with_spare_node().await;
    cluster.tick(GROUP).await;
    let applied = cluster.wait_for_leader(GROUP).await.shard().applied();
    // Any of the replicas may lead during the move.
    for node in &cluster.nodes[..3] {
        let group = node.group(GROUP).expect("a replica");
        wait_until("applied", || group.shard().applied() >= applied).await;
        group.limit_replay(1 << 20).await;
        assert_eq!(node.log().group_state(GROUP).purged, None);
        group.limit_replay(0).await;
        assert!(node.log().group_state(GROUP).purged < applied, "followers keep their entries");
    }
    move_replica(&cluster, 1, 4).await;
    let installed = cluster.node(4).group(GROUP).expect("a replica").shard().checkpoint_meta();
    assert!(installed.map(|snapshot| snapshot.at) >= applied);
    cluster.shutdown().await;
}

/// The placement may be outdated, for example after a restart. An outdated placement must not cause
/// the loss of a member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_replica_of_a_member_is_not_dropped() {
    let cluster = start_cluster_with_spare_node().await;
    cluster.tick(GROUP).await;
    for node in &cluster.nodes[..3] {
        assert!(
            !node.placement().drop_replica_if_unneeded(GROUP).await,
            "a voter on node {}",
            node.node_id()
        );
        assert!(node.group(GROUP).is_some());
    }
    move_replica(&cluster, 1, 4).await;
    move_replica(&cluster, 4, 1).await;
    assert!(
        !cluster.nodes[0].placement().drop_replica_if_unneeded(GROUP).await,
        "it is a voter again"
    );
    // A learner's replica must be kept too, because it is about to become a voter.
    let replica = ReplicaMove { shard: SHARD, from: 0, to: 4 };
    cluster
        .propose_to_meta(Command::BeginMoves(BeginMoves {
            placement_version: 0,
            moves: vec![replica],
        }))
        .await;
    wait_until("a replica", || cluster.nodes[3].group(GROUP).is_some()).await;
    add_learner(&cluster, GROUP, 4).await;
    assert!(!cluster.nodes[3].placement().drop_replica_if_unneeded(GROUP).await);
    cluster.tick(GROUP).await;
    cluster.shutdown().await;
}

/// Only a leader with a quorum can allow the drop.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_is_not_dropped_while_no_leader_can_confirm_it() {
    let cluster = start_cluster_with_spare_node().await;
    change_voters(&cluster, &[2, 3].into()).await;
    wait_until("a remaining voter leads", || {
        cluster.nodes[1..3].iter().filter_map(|node| node.group(GROUP)).any(|g| g.is_leader())
    })
    .await;
    cluster.network.cut_off(2);
    cluster.network.cut_off(3);
    assert!(!cluster.nodes[0].placement().drop_replica_if_unneeded(GROUP).await);
    assert!(cluster.nodes[0].group(GROUP).is_some());
    cluster.network.reconnect_all();
    let node = &cluster.nodes[0];
    let dropped = async { while !node.placement().drop_replica_if_unneeded(GROUP).await {} };
    timeout(Duration::from_secs(60), dropped).await.expect("a leader confirms it");
    assert!(node.group(GROUP).is_none());
    cluster.shutdown().await;
}

/// A new meta group has no placement, and neither has a cluster that an old release created.
#[tokio::test]
async fn without_a_placement_every_replica_is_kept() {
    let cluster = LocalCluster::start_nodes(1).await;
    cluster.nodes[0].bootstrap_single_node(2).await.expect("created");
    let placement = MetaState::default().placement().clone();
    assert!((0..2).all(|shard| placement.may_have_replica(shard, 1)));
    let recorded = cluster.nodes[0].meta().shard().meta(|meta| meta.placement().clone());
    assert_eq!(recorded.replicas(SHARD), Some(&[1][..]));
    // A second placement of the same shard is refused.
    let other = SetPlacement { shard: SHARD, replicas: vec![2] };
    let node = SetNode { node_id: 2, address: "node-2".into(), disk_id: [2; 16] };
    let commands = vec![Command::SetNode(node), Command::SetPlacement(other)];
    let replies = cluster.nodes[0].meta().propose(commands).expect("room").await.expect("applied");
    assert_eq!(replies[1], Reply::Done(CommandStatus::Fenced));
    assert!(
        !cluster.nodes[0].placement().drop_replica_if_unneeded(GROUP).await,
        "it is the only replica"
    );
    cluster.shutdown().await;
}

/// All entries that the replica receives are hours old.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_moves_to_an_idle_shard_stamps_with_the_current_time() {
    const NIGHT: Duration = Duration::from_secs(8 * 3_600);
    let cluster = start_cluster_with_spare_node().await;
    cluster.tick(GROUP).await;
    let evening_ms = cluster.wait_for_leader(GROUP).await.shard().log_time_ms();
    cluster.network.advance_clocks(NIGHT);
    move_replica(&cluster, 1, 4).await;
    let moved = cluster.nodes[3].group(GROUP).expect("it was moved here");
    let stamped = async {
        while u128::from(moved.shard().log_time_ms() - evening_ms) < NIGHT.as_millis() {
            if moved.is_leader() {
                let _ = moved.propose(vec![Command::Tick]).expect("room").await;
            } else {
                // This fails if the leader has changed, or while another transfer is in progress.
                let _ = cluster.wait_for_leader(GROUP).await.transfer_leader(4).await;
            }
            sleep(Duration::from_millis(10)).await;
        }
    };
    let in_time = timeout(Duration::from_secs(60), stamped).await;
    assert!(
        in_time.is_ok(),
        "{} ms of the night have passed",
        moved.shard().log_time_ms() - evening_ms
    );
    assert_eq!(moved.status().clock_alarms, 0);
    cluster.shutdown().await;
}

/// If a replica became a voter too early, and another voter then lost its disk, no leader could be
/// elected.
#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_has_not_caught_up_cannot_become_a_voter() {
    let cluster = start_cluster_with_spare_node().await;
    // Node 4 becomes a learner. It has no replica of this group yet, so it has not caught up.
    add_learner(&cluster, GROUP, 4).await;
    let group = cluster.wait_for_leader(GROUP).await;
    let refused = group.change_voters(&[1, 2, 3, 4].into()).await;
    assert!(
        matches!(
            refused,
            Err(MembershipError::TooNew { node: 4 } | MembershipError::NotLeader { .. })
        ),
        "{refused:?}"
    );
    assert_eq!(cluster.wait_for_leader(GROUP).await.status().voters, [1, 2, 3]);
    cluster.shutdown().await;
}

/// If no majority of the new voters responded, the group would have no leader.
#[tokio::test(flavor = "multi_thread")]
async fn voters_without_a_responding_majority_are_refused() {
    let cluster = start_cluster_with_spare_node().await;
    let (group, silent_node) = loop {
        let group = cluster.wait_for_leader(GROUP).await;
        let other = [1, 2, 3].into_iter().find(|node| *node != group.node_id()).unwrap();
        cluster.network.cut_off(other);
        let refused = group.change_voters(&[group.node_id(), other].into()).await;
        match refused {
            Err(MembershipError::Silent { silent, .. }) => {
                assert_eq!(silent, [other]);
                break (group, other);
            }
            Err(MembershipError::NotLeader { .. }) => cluster.network.reconnect_all(),
            other => panic!("{other:?}"),
        }
    };
    // The refused change is not in the log, so another change can be made.
    let mut others = BTreeSet::from([1, 2, 3]);
    others.remove(&silent_node);
    assert_eq!(group.status().voters, [1, 2, 3]);
    change_voters(&cluster, &others).await;
    let others = Vec::from_iter(others);
    wait_until("the leader shows the new voters", || {
        cluster.current_leader(GROUP).is_some_and(|leader| leader.status().voters == others)
    })
    .await;
    cluster.network.reconnect_all();
    cluster.shutdown().await;
}

/// openraft could panic if a change was proposed before the previous change was committed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_changes_of_members_are_refused() {
    let cluster = start_cluster_with_spare_node().await;
    let changes = (0..40).map(|number| {
        let cluster = &cluster;
        async move {
            let group = cluster.wait_for_leader(GROUP).await;
            let voters: BTreeSet<NodeId> =
                if number % 4 == 0 { [1, 2, 3].into() } else { [1, 2].into() };
            match number % 3 {
                0 => group.add_learner(4).await,
                1 => group.remove_learner(4).await,
                _ => group.change_voters(&voters).await,
            }
        }
    });
    for result in futures::future::join_all(changes).await {
        assert!(
            matches!(
                result,
                Ok(())
                    | Err(MembershipError::InProgress
                        | MembershipError::NotLeader { .. }
                        | MembershipError::NoQuorum
                        | MembershipError::TooNew { .. }
                        | MembershipError::Silent { .. }
                        | MembershipError::Refused { .. })
            ),
            "{result:?}"
        );
    }
    cluster.tick(GROUP).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_completes_an_unfinished_change_of_voters() {
    let cluster = start_cluster_with_spare_node().await;
    wait_until_caught_up(&cluster, META_GROUP, 4).await;
    let leader = cluster.wait_for_leader(META_GROUP).await;
    let removed = [1, 2, 3].into_iter().find(|node| *node != leader.node_id());
    let mut voters = BTreeSet::from([1, 2, 3, 4]);
    voters.remove(&removed.unwrap());
    let is_joint = async {
        while !leader.is_changing_voters().await {
            tokio::task::yield_now().await;
        }
    };
    let change = async {
        // A busy machine can cost the leader its lease, or its leadership.
        while leader.raft().change_membership(voters.clone(), false).await.is_err() {
            let _ =
                cluster.wait_for_leader(META_GROUP).await.transfer_leader(leader.node_id()).await;
            sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::select! {
        biased;
        () = is_joint => {}
        // The change may complete before its joint step is noticed.
        () = change => {}
    }
    let voters: Vec<NodeId> = voters.into_iter().collect();
    wait_until("the new voters decide alone", || leader.status().voters == voters).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_has_removed_itself_no_longer_claims_the_lead() {
    let cluster = LocalCluster::start_nodes(3).await.bootstrap(3).await;
    let leader = cluster.wait_for_leader(GROUP).await;
    let others = (1..=3).filter(|node| *node != leader.node_id()).collect();
    change_voters(&cluster, &others).await;
    wait_until("the old leader has stepped down", || !leader.is_leader()).await;
    cluster.shutdown().await;
}
