//! Replication, elections and snapshots.

use std::time::Duration;

use futures::FutureExt as _;
use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::AppendEntriesRequest;
use switchboard_engine::internal::log::SpaceLevel;
use switchboard_engine::{
    LogId,
    internal::{META_GROUP, NodeInfo},
};
use tokio::task::coop::{consume_budget, has_budget_remaining};
use tokio::time::{sleep, timeout};

use super::network::SentSnapshot;
use super::{LocalCluster, applied_index, assert_replicas_agree, set_node_command, wait_until};
use crate::error::ProposeError;
use crate::group::checkpoint::{PurgeExtent, take_checkpoint_and_purge};
use crate::group::receive::ReceiveError;
use crate::limits::SEGMENT_BYTES_MIN;
use crate::node::Node;
use crate::openraft::convert::to_raft;
use crate::openraft::transport::{PeerRequest, PeerResponse};
use crate::openraft::types::{RaftEntry, RaftPayload, RaftVote};
use crate::planted_bugs;
use crate::read::Consistency;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_replicas_agree_and_survive_their_leader() {
    let cluster = LocalCluster::with_meta_group().await;
    for number in 10..20 {
        cluster.write_to_meta(vec![set_node_command(number)]).await;
    }
    assert_replicas_agree(&cluster.nodes, META_GROUP).await;

    let first = cluster.wait_for_meta_leader().await;
    cluster.network.cut_off(first.node_id());
    let second = cluster.write_to_meta(vec![set_node_command(20)]).await;
    assert_ne!(second.node_id(), first.node_id());
    // The old leader cannot prove that it leads, so it refuses a linearizable read.
    let read = first.meta().barrier(Consistency::Linearizable).await;
    assert!(read.is_err(), "{read:?}");

    cluster.network.reconnect_all();
    cluster.wait_until_applied(applied_index(&second), &cluster.nodes).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_behind_the_purged_log_gets_a_snapshot() {
    let cluster = LocalCluster::with_meta_group().await;
    cluster.write_to_meta(vec![set_node_command(10)]).await;
    let (lagging, others) = cluster.nodes.split_first().expect("three nodes");
    cluster.network.cut_off(lagging.node_id());
    let mut at = 0;
    for number in 20..40 {
        at = applied_index(&cluster.write_to_meta(vec![set_node_command(number)]).await);
    }
    cluster.wait_until_applied(at, others).await;
    // Both nodes purge their logs, because either may lead when the lagging node returns.
    for meta in others.iter().map(Node::meta) {
        assert_eq!(take_checkpoint_and_purge(meta, true).await, Some(PurgeExtent::ThisCheckpoint));
        let is_purged = || meta.status().purged.is_some_and(|purged| purged.index >= at);
        wait_until("the status shows the purge", is_purged).await;
    }

    cluster.network.lose_snapshots(2);
    cluster.network.reconnect_all();
    cluster.write_to_meta(vec![set_node_command(40)]).await;
    assert_replicas_agree(&cluster.nodes, META_GROUP).await;
    wait_until("the status shows the snapshot", || {
        lagging.meta().status().checkpoint.is_some_and(|checkpoint| checkpoint.index >= at)
    })
    .await;
    // After a failed transfer, a leader sends the same file again.
    let sent = cluster.network.snapshots_sent();
    let keeps_file =
        |pair: &[SentSnapshot]| pair[0].vote != pair[1].vote || pair[0].file == pair[1].file;
    assert!(sent.len() >= 3 && sent.windows(2).all(keeps_file), "{sent:?}");
    cluster.shutdown().await;
}

/// openraft would treat a failed append as a broken disk, and stop the node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_with_a_full_disk_refuses_entries_until_there_is_room() {
    let cluster = LocalCluster::with_meta_group().await;
    cluster.write_to_meta(vec![set_node_command(10)]).await;
    let full = cluster.nodes.iter().find(|node| !node.meta().is_leader()).expect("a follower");
    let healthy = cluster.node(full.node_id() % 3 + 1);
    let disk = cluster.network.disk(full.node_id());
    disk.set_capacity(Some(disk.used()));
    let many_commands = vec![set_node_command(20); 2_000];
    let is_full = || full.log().space().level == SpaceLevel::Full;
    while !is_full() {
        let written = applied_index(&cluster.write_to_meta(many_commands.clone()).await);
        // A follower that fell behind would need a snapshot, refuse it, and never fill up.
        let has_followed = || is_full() || applied_index(full) >= written;
        wait_until("the follower has the entries, or is full", has_followed).await;
    }
    // Write more than fits into the segment that the follower still has.
    let upto = healthy.log().stats().frame_bytes + 2 * SEGMENT_BYTES_MIN;
    let mut written = 0;
    while healthy.log().stats().frame_bytes < upto {
        written = applied_index(&cluster.write_to_meta(many_commands.clone()).await);
    }
    assert!(applied_index(full) < written);
    assert!(full.wait_for_failure().now_or_never().is_none());

    disk.set_capacity(None);
    assert_replicas_agree(&cluster.nodes, META_GROUP).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_is_refused_if_the_disk_has_no_room_for_it() {
    let cluster = LocalCluster::with_meta_group().await;
    let leader = cluster.write_to_meta(vec![set_node_command(10)]).await;
    let full = cluster.nodes.iter().find(|node| !node.meta().is_leader()).expect("a follower");
    let mut partial = full.create_snapshot_file().expect("room for the file");
    let mut export = Vec::new();
    leader.meta().shard().export(&mut export).expect("exported");
    partial.write(&export).expect("written");
    let disk = cluster.network.disk(full.node_id());
    disk.set_capacity(Some(disk.used() + export.len() as u64 / 2));
    let vote = leader.meta().raft().metrics().borrow_watched().vote;
    let refused = full.meta().receive_snapshot(vote, partial.finish()).await;
    assert!(matches!(refused, Err(ReceiveError::NoRoom { .. })), "{refused:?}");
    disk.set_capacity(None);
    assert!(full.wait_for_failure().now_or_never().is_none());
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_refuses_a_proposal_and_names_the_leader() {
    let cluster = LocalCluster::with_meta_group().await;
    loop {
        let leader = cluster.wait_for_stable_meta_leader().await;
        let term = leader.meta().status().term;
        let follower = cluster.node(leader.node_id() % 3 + 1).meta();
        let refused = follower.propose(vec![set_node_command(11)]).expect("room").await;
        let named = follower.leader();
        let has_had_election = !leader.meta().is_leader() || follower.status().term != term;
        if !has_had_election {
            assert_eq!(refused, Err(ProposeError::NotLeader { leader: Some(leader.node_id()) }));
            assert_eq!(named, Some(leader.node_id()));
            break;
        }
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_creates_a_cluster_and_hands_leadership_over() {
    let cluster = LocalCluster::start_nodes(3).await;
    let members: Vec<NodeInfo> = cluster.nodes.iter().map(Node::node_info).collect();
    let first = &cluster.nodes[0];
    first.bootstrap_cluster([9; 16], 4, &members).await.expect("created");
    assert_eq!(first.known_nodes(), members, "all disks are recorded before another node votes");
    first.add_cluster_members().await.expect("all nodes respond");
    // Repeating the calls changes nothing.
    first.bootstrap_cluster([9; 16], 4, &members).await.expect("created");
    first.add_cluster_members().await.expect("all nodes respond");

    for node in &cluster.nodes {
        while node.shards().len() < 4 {
            sleep(Duration::from_millis(1)).await;
        }
    }
    first.hand_over_leadership().await;
    for group in first.groups() {
        assert_eq!(group.voters().await.expect("it runs"), [1, 2, 3]);
        assert_ne!(group.leader(), Some(1), "group {}", group.id());
    }
    cluster.shutdown().await;
}

/// Maximum number of attempts at [`LocalCluster::send_empty_append_after_entries`]. On a slow
/// machine a request may time out, or the leader may change, during an attempt.
const ATTEMPTS_MAX: u64 = 200;

impl LocalCluster {
    /// Delays a follower's appends until the leader has sent two: an append with entries, then an
    /// empty one. Both are still in flight when this returns.
    ///
    /// Returns the leader and the follower, or `None` if this did not happen.
    async fn send_empty_append_after_entries(&self, number: u64) -> Option<(Node, Node)> {
        let leader = self.wait_for_meta_leader().await;
        let write = |number| async move {
            self.wait_for_meta_leader()
                .await
                .meta()
                .propose(vec![set_node_command(number)])
                .ok()?
                .await
                .ok()
        };
        write(number).await?;
        let follower = self.nodes.iter().find(|node| !node.meta().is_leader())?.clone();
        let applied = follower.meta().raft().wait(Some(Duration::from_secs(20)));
        let index = applied_index(&leader);
        applied.applied_index_at_least(Some(index), "replicated").await.ok()?;
        self.network.delay_requests_to(follower.node_id());
        let before = applied_index(&leader);
        // The entry commits, because the other follower has it. The leader then announces the
        // commit to the delayed follower, in an append without entries.
        let written = write(number).await;
        let sent = async {
            while self.network.empty_append_index() <= before {
                sleep(Duration::from_millis(1)).await;
            }
        };
        let sent = timeout(Duration::from_secs(1), sent).await;
        self.network.end_delay();
        (written.is_some() && sent.is_ok()).then_some((leader, follower))
    }

    async fn is_any_stopped(&self) -> bool {
        for node in &self.nodes {
            if node.meta().voters().await.is_err() {
                return true;
            }
        }
        false
    }
}

#[tokio::test]
async fn an_append_without_entries_does_not_overtake_entries_of_its_group() {
    let cluster = LocalCluster::with_meta_group().await;
    let mut sent = None;
    for number in 10..10 + ATTEMPTS_MAX {
        sent = cluster.send_empty_append_after_entries(number).await;
        if sent.is_some() {
            break;
        }
    }
    let (leader, follower) = sent.expect("an append without entries after one with entries");
    cluster.wait_until_applied(applied_index(&leader), &[follower]).await;
    let leader = cluster.write_to_meta(vec![set_node_command(9)]).await;
    cluster.wait_until_applied(applied_index(&leader), &cluster.nodes).await;
    assert!(!cluster.is_any_stopped().await);
    cluster.shutdown().await;
}

/// Tokio lets a busy task yield at its next channel operation, and resumes the futures that have
/// yielded in reverse order.
#[tokio::test]
async fn appends_keep_their_order_when_the_receiving_task_is_busy() {
    let cluster = LocalCluster::start_nodes(1).await;
    let follower = cluster.node(1).meta();
    let append = |prev_log_id, entries| {
        let vote = RaftVote::new_committed(7, 9);
        let request = AppendEntriesRequest { vote, prev_log_id, entries, leader_commit: None };
        follower.receive(PeerRequest::Append(request)).boxed()
    };
    let log_id = to_raft(LogId { term: 7, index: 0 });
    let mut first = append(None, vec![RaftEntry { log_id, payload: RaftPayload::Blank }]);
    let mut second = append(Some(log_id), Vec::new());
    while has_budget_remaining() {
        consume_budget().await;
    }
    let early = [(&mut first).now_or_never(), (&mut second).now_or_never()];
    assert!(early.iter().all(Option::is_none), "openraft has not run yet");
    for response in [second.await, first.await] {
        let is_success = matches!(&response, Ok(PeerResponse::Append(it)) if it.is_success());
        assert!(is_success, "{response:?}");
    }
    cluster.shutdown().await;
}

/// Shows why appends must arrive in order. If a follower reports a conflict for entries that have
/// not arrived yet, openraft concludes that the follower lost its log, and panics.
#[tokio::test]
async fn an_append_without_entries_that_overtakes_entries_would_stop_the_leader() {
    let _guard = planted_bugs::OVERTAKING_APPEND.plant();
    let cluster = LocalCluster::with_meta_group().await;
    for number in 10..10 + ATTEMPTS_MAX {
        if let Some((leader, follower)) = cluster.send_empty_append_after_entries(number).await {
            // The responses may still reach the leader in the harmless order. Then replication
            // continues.
            let last = applied_index(&leader);
            while applied_index(&follower) < last && !cluster.is_any_stopped().await {
                sleep(Duration::from_millis(1)).await;
            }
            sleep(Duration::from_millis(10)).await;
        }
        if cluster.is_any_stopped().await {
            return;
        }
    }
    panic!("no leader stopped in {ATTEMPTS_MAX} attempts");
}
