//! Nodes that lose their disks and are readmitted.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::raft::VoteRequest;
use switchboard_engine::internal::{
    BeginMoves, EndMove, MoveEnd, ReadmitNode, ReplicaMove, SetNode,
};
use switchboard_engine::{
    CommandStatus, GroupId,
    internal::{Command, META_GROUP, Placement, Reply, group_of_shard},
};
use tokio::time::{sleep, timeout};

use super::{LocalCluster, assert_replicas_agree, wait_until};
use crate::NodeId;
use crate::group::Group;
use crate::group::checkpoint::take_checkpoint_and_purge;
use crate::openraft::transport::{PeerRequest, PeerResponse};
use crate::openraft::types::RaftVote;

const SHARD_GROUPS: [GroupId; 2] = [group_of_shard(0), group_of_shard(1)];
const GROUPS: [GroupId; 3] = [META_GROUP, SHARD_GROUPS[0], SHARD_GROUPS[1]];

impl LocalCluster {
    fn replica(&self, node: NodeId, id: GroupId) -> Arc<Group> {
        self.node(node).group(id).expect("a replica")
    }

    /// Readmits a node with its new disk, as an operator does.
    async fn readmit(&self, node_id: NodeId) {
        let node = self.node(node_id).node_info();
        let readmit = ReadmitNode { node_id, disk_id: node.disk_id, is_forgotten: false };
        self.propose_to_meta(Command::ReadmitNode(readmit)).await;
        wait_until("the new disk is recorded", || self.node(1).known_nodes().contains(&node)).await;
    }

    /// Makes a node a voter of a group again, in the same steps as a store process.
    async fn restore_voter(&self, node: NodeId, id: GroupId) {
        wait_until("the node has an empty replica", || self.node(node).group(id).is_some()).await;
        let voters = BTreeSet::from([1, 2, 3]);
        let restored = async {
            while self.wait_for_leader(id).await.add_learner(node).await.is_err() {}
            let is_behind = |group: Arc<Group>| {
                group.replication_progress(node).is_none_or(|progress| progress.behind() > 0)
            };
            while is_behind(self.wait_for_leader(id).await) {
                sleep(Duration::from_millis(5)).await;
            }
            while self.wait_for_leader(id).await.change_voters(&voters).await.is_err() {}
        };
        timeout(Duration::from_secs(60), restored).await.expect("a voter");
    }

    /// Carries out the shard moves that give `node` its replicas back.
    async fn restore_replicas(&self, node: NodeId) {
        self.restore_voter(node, META_GROUP).await;
        for shard in 0..2 {
            self.restore_voter(node, group_of_shard(shard)).await;
            let id = self.node(1).meta().shard().meta(|meta| {
                assert_eq!(meta.placement().replicas(shard).map(<[_]>::len), Some(2));
                meta.placement().move_of(shard).map(|moving| moving.id)
            });
            let end = EndMove { shard, id: id.expect("a move"), end: MoveEnd::Done };
            self.propose_to_meta(Command::EndMove(end)).await;
        }
    }

    /// Waits until a node votes in every group, and all replicas are equal.
    async fn wait_until_restored(&self, node: NodeId) {
        for id in GROUPS {
            wait_until("the node is a voter", || {
                let replicas = self.nodes.iter().filter_map(|node| node.group(id));
                replicas.filter(|group| group.is_leader()).any(|group| {
                    let status = group.status();
                    status.voters == [1, 2, 3] && status.learners.is_empty()
                })
            })
            .await;
            let replica = self.replica(node, id);
            wait_until("the replica may vote", || !replica.is_new()).await;
            assert_replicas_agree(&self.nodes, id).await;
        }
    }
}

/// The logs are purged before the node is readmitted, so the node gets snapshots.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_new_disk_gets_all_its_replicas_back() {
    let mut cluster = LocalCluster::with_two_shards().await;
    cluster.tick(SHARD_GROUPS[1]).await;
    cluster.replace_disk(3).await;
    cluster.tick(SHARD_GROUPS[1]).await;
    for id in GROUPS {
        let leader = cluster.wait_for_leader(id).await;
        wait_until("there is something to purge", || leader.shard().applied().is_some()).await;
        while take_checkpoint_and_purge(&leader, true).await.is_none() {}
    }
    assert_eq!(cluster.node(3).meta().shard().applied(), None, "it receives nothing yet");
    cluster.readmit(3).await;
    cluster.restore_replicas(3).await;
    cluster.wait_until_restored(3).await;
    cluster.tick(SHARD_GROUPS[1]).await;
    cluster.shutdown().await;
}

/// Node 1 has a committed entry, node 2 lacks it, and node 3 has lost it with its disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_new_disk_does_not_elect_a_node_that_lacks_a_committed_entry() {
    let mut cluster = LocalCluster::with_two_shards().await;
    let id = SHARD_GROUPS[0];
    cluster.network.cut_off(2);
    // The balancer may have chosen node 2, and a leader starts no election.
    while cluster.replica(2, id).is_leader() {
        cluster.network.reconnect(2);
        let _ = cluster.replica(2, id).transfer_leader(1).await;
        sleep(Duration::from_millis(5)).await;
        cluster.network.cut_off(2);
    }
    wait_until("node 1 or 3 leads", || {
        [1, 3].into_iter().any(|node| cluster.replica(node, id).is_leader())
    })
    .await;
    let index = loop {
        sleep(Duration::from_millis(1)).await;
        let mut replicas = [1, 3].into_iter().map(|node| cluster.replica(node, id));
        let Some(leader) = replicas.find(|group| group.is_leader()) else { continue };
        if leader.propose(vec![Command::Tick]).expect("room").await.is_ok() {
            break leader.shard().applied().expect("entries").index;
        }
    };
    cluster.replace_disk(3).await;
    cluster.network.cut_off(1);
    cluster.network.reconnect(2);
    let lagging = cluster.replica(2, id);
    for _ in 0..5 {
        let term = lagging.status().term;
        // Start an election without a pre-vote.
        lagging.raft().trigger().elect(false).await.expect("it runs");
        wait_until("node 2 is a candidate", || lagging.status().term > term).await;
        assert!(!lagging.is_leader());
        sleep(Duration::from_millis(20)).await;
    }
    assert!(!lagging.is_leader());
    assert!(lagging.shard().applied().is_none_or(|at| at.index < index));

    cluster.network.reconnect_all();
    wait_until("node 1 leads", || cluster.replica(1, id).is_leader()).await;
    wait_until("node 1 applies the entry", || {
        cluster.replica(1, id).shard().applied().is_some_and(|at| at.index >= index)
    })
    .await;
    cluster.readmit(3).await;
    cluster.restore_replicas(3).await;
    cluster.wait_until_restored(3).await;
    cluster.shutdown().await;
}

/// A node that was removed from the group long ago may not know this, and request votes. A new
/// replica must not help it to win the election.
#[tokio::test]
async fn a_new_replica_grants_no_vote_before_it_has_caught_up() {
    let cluster = LocalCluster::start_nodes(1).await;
    let group = cluster.node(1).meta();
    let request = || PeerRequest::Vote(VoteRequest::new(RaftVote::new(7, 9), None));
    let is_granted = async || match group.receive(request()).await {
        Ok(PeerResponse::Vote(response)) => response.vote_granted,
        other => panic!("{other:?}"),
    };
    assert!(!is_granted().await);
    group.admit_to_vote().await.expect("mark removed");
    assert!(is_granted().await);
    cluster.shutdown().await;
}

#[tokio::test]
async fn a_new_disk_is_recorded_only_after_the_node_was_readmitted_and_left_its_groups() {
    let cluster = LocalCluster::start_nodes(1).await;
    cluster.node(1).bootstrap_single_node(1).await.expect("created");
    let set = |disk| {
        let address = "node-2".to_owned();
        Command::SetNode(SetNode { node_id: 2, address, disk_id: [disk; 16] })
    };
    let readmit = |disk, is_forgotten| {
        Command::ReadmitNode(ReadmitNode { node_id: 2, disk_id: [disk; 16], is_forgotten })
    };
    let steps = [
        (readmit(2, false), CommandStatus::Invalid),
        (set(1), CommandStatus::Ok),
        (set(2), CommandStatus::Fenced),
        (readmit(2, true), CommandStatus::Fenced),
        (readmit(2, false), CommandStatus::Ok),
        (set(2), CommandStatus::Fenced),
        (readmit(3, true), CommandStatus::Fenced),
        // The old disk was not lost after all.
        (readmit(1, false), CommandStatus::Ok),
        (readmit(2, true), CommandStatus::Fenced),
        (readmit(2, false), CommandStatus::Ok),
        (readmit(2, true), CommandStatus::Ok),
        (set(2), CommandStatus::Ok),
        (set(1), CommandStatus::Fenced),
    ];
    let (commands, expected): (Vec<_>, Vec<_>) = steps.into_iter().unzip();
    let replies = cluster.node(1).meta().propose(commands).expect("room").await.expect("applied");
    assert_eq!(replies, expected.into_iter().map(Reply::Done).collect::<Vec<_>>());
    cluster.shutdown().await;
}

/// Before the node returns, leaders may have removed it from some of its groups. The meta group
/// does not record which ones, so the node is added to all of them again.
#[tokio::test]
async fn a_node_that_returns_with_its_old_disk_gets_its_replicas_back() {
    let cluster = LocalCluster::start_nodes(1).await;
    cluster.node(1).bootstrap_single_node(1).await.expect("created");
    let group = cluster.node(1).meta();
    let apply = async |command: Command| {
        let replies = group.propose(vec![command]).expect("room").await.expect("applied");
        assert_eq!(replies, [Reply::Done(CommandStatus::Ok)]);
    };
    let readmit = |disk| {
        let disk_id = [disk; 16];
        let is_forgotten = false;
        Command::ReadmitNode(ReadmitNode { node_id: 2, disk_id, is_forgotten })
    };
    let placement = || group.shard().meta(|meta| meta.placement().clone());
    let address = "node-2".to_owned();
    let disk_id = [1; 16];
    apply(Command::SetNode(SetNode { node_id: 2, address, disk_id })).await;
    let more = ReplicaMove { shard: 0, from: 0, to: 2 };
    let begin = || Command::BeginMoves(BeginMoves { placement_version: 0, moves: vec![more] });
    apply(begin()).await;
    let id = placement().move_of(0).expect("it has begun").id;
    apply(Command::EndMove(EndMove { shard: 0, id, end: MoveEnd::Done })).await;
    assert_eq!(placement().replicas(0), Some(&[1, 2][..]));

    apply(readmit(9)).await;
    assert!(placement().is_returning(2));
    apply(readmit(1)).await;
    let assert_returning = |placement: Placement| {
        assert_eq!(placement.replicas(0), Some(&[1][..]));
        let moving = placement.move_of(0).expect("the replica is returning");
        assert_eq!((moving.replica, moving.aborting), (more, false));
    };
    assert!(!placement().is_returning(2));
    assert_returning(placement());
    // If the disk is lost again before the replica is back, only the pending move records that the
    // node should have a replica.
    apply(readmit(9)).await;
    assert_returning(placement());
    cluster.shutdown().await;
}
