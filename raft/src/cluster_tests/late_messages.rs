//! Replicas whose disk is slow, and messages that are late.

use std::time::Duration;

use futures::FutureExt as _;
use openraft::raft::AppendEntriesRequest;
use switchboard_engine::internal::log::Record;
use switchboard_engine::{LogId, internal::META_GROUP};
use tokio::time::{sleep, timeout};

use super::{LocalCluster, set_node_command, wait_until};
use crate::node::Node;
use crate::openraft::codec::encode_vote;
use crate::openraft::convert::to_raft;
use crate::openraft::transport::{AppendResponse, PeerRequest, PeerResponse};
use crate::openraft::types::{RaftEntry, RaftPayload, RaftVote, TypeConfig};

/// Longer than any step takes that does not wait for the test.
const LONG: Duration = Duration::from_secs(60);
/// The term of a leader that only the test plays.
const TERM: u64 = 7;

/// An append of the leader of [`TERM`], with blank entries after the index `previous`.
fn append(previous: Option<u64>, entries: u64) -> AppendEntriesRequest<TypeConfig> {
    let at = |index| to_raft(LogId::new(TERM, index));
    let entry = |index| RaftEntry { log_id: at(index), payload: RaftPayload::Blank };
    let first = previous.map_or(0, |index| index + 1);
    AppendEntriesRequest {
        vote: RaftVote::new_committed(TERM, 9),
        prev_log_id: previous.map(at),
        entries: (first..first + entries).map(entry).collect(),
        leader_commit: None,
    }
}

async fn answer(node: &Node, request: PeerRequest) -> AppendResponse {
    match timeout(LONG, node.meta().receive(request)).await {
        Ok(Ok(PeerResponse::Append(response))) => response,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_heartbeat_is_answered_while_entries_wait_for_the_disk() {
    let cluster = LocalCluster::start_nodes(1).await;
    let follower = cluster.node(1);
    assert!(answer(follower, PeerRequest::Append(append(None, 1))).await.is_success());
    // A callback runs on the log's writer, which syncs nothing meanwhile.
    let (release, released) = std::sync::mpsc::channel::<()>();
    let (block, blocked) = tokio::sync::oneshot::channel();
    let record = Record::Vote { group: META_GROUP, bytes: encode_vote(&append(None, 0).vote) };
    follower.log().append(vec![record], Box::new(move |_| _ = (block.send(()), released.recv())));
    blocked.await.unwrap();
    let mut entries = answer(follower, PeerRequest::Append(append(Some(0), 1))).boxed();
    assert!((&mut entries).now_or_never().is_none());

    assert!(answer(follower, PeerRequest::Heartbeat(append(Some(0), 0))).await.is_success());
    assert!(answer(follower, PeerRequest::Heartbeat(append(Some(5), 0))).await.is_conflict());
    assert!((&mut entries).now_or_never().is_none(), "entries are confirmed only when durable");
    drop(release);
    assert!(entries.await.is_success());
    cluster.shutdown().await;
}

#[tokio::test]
async fn a_commit_index_from_a_later_term_than_its_sender_is_ignored() {
    let cluster = LocalCluster::start_nodes(1).await;
    let follower = cluster.node(1);
    let mut stale = append(None, 3);
    stale.leader_commit = Some(to_raft(LogId::new(TERM + 1, 2)));
    assert!(answer(follower, PeerRequest::Append(stale)).await.is_success());
    let committed = follower.meta().raft().with_raft_state(|it| it.local_committed().copied());
    assert_eq!(committed.await.unwrap(), None);
    cluster.shutdown().await;
}

#[tokio::test]
async fn a_snapshot_that_ends_inside_the_log_keeps_the_later_entries() {
    let cluster = LocalCluster::start_nodes(2).await;
    let source = cluster.node(1);
    let follower = cluster.node(2);
    let mut committed = append(None, 3);
    let vote = committed.vote;
    let last = LogId::new(TERM, 2);
    committed.leader_commit = Some(to_raft(last));
    answer(source, PeerRequest::Append(committed)).await;
    answer(follower, PeerRequest::Append(append(None, 5))).await;
    wait_until("the source applies", || source.meta().shard().applied() == Some(last)).await;
    let mut partial = follower.create_snapshot_file().unwrap();
    let mut export = Vec::new();
    source.meta().shard().export(&mut export).unwrap();
    partial.write(&export).unwrap();

    assert_eq!(follower.meta().receive_snapshot(vote, partial.finish()).await.unwrap(), vote);
    wait_until("the follower applies", || follower.meta().shard().applied() == Some(last)).await;
    assert_eq!(follower.log().group_state(META_GROUP).last, Some(LogId::new(TERM, 4)));
    cluster.shutdown().await;
}

#[tokio::test]
async fn a_new_leader_changes_no_members_before_it_has_committed_an_entry() {
    let cluster = LocalCluster::with_meta_group().await;
    cluster.write_to_meta(vec![set_node_command(10)]).await;
    let old = cluster.wait_for_stable_meta_leader().await;
    let new = cluster.node(old.node_id() % 3 + 1);
    // The new leader gets the vote and the lease of the old one, but cannot send it entries.
    cluster.network.cut_off(new.node_id() % 3 + 1);
    cluster.network.delay_requests_to(old.node_id());
    wait_until("the new leader", || {
        let old = old.clone();
        let to = new.node_id();
        tokio::spawn(async move { old.meta().transfer_leader(to).await });
        new.meta().is_leader()
    })
    .await;

    let waited = timeout(Duration::from_millis(300), new.meta().add_learner(4)).await;
    assert!(!matches!(waited, Ok(Ok(()))));
    assert_eq!(new.meta().members().await.unwrap(), [1, 2, 3]);
    cluster.network.end_delay();
    while cluster.wait_for_meta_leader().await.meta().add_learner(4).await.is_err() {
        sleep(Duration::from_millis(5)).await;
    }
    cluster.shutdown().await;
}
