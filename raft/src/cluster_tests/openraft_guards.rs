//! The guards against faults of openraft, which `docs/dependencies.md` lists.

use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _, stream};
use openraft::RaftLogReader as _;
use openraft::async_runtime::WatchReceiver as _;
use openraft::network::{RPCOption, RaftNetworkFactory as _, RaftNetworkV2 as _};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, VoteRequest};
use switchboard_engine::log::Record;
use switchboard_engine::{LogId, META_GROUP};
use tokio::time::{Instant, sleep, timeout};

use super::{LocalCluster, set_node_command, wait_until};
use crate::NodeId;
use crate::disk_history::DiskHistory;
use crate::group::checkpoint::take_checkpoint_and_purge;
use crate::node::Node;
use crate::openraft::codec::encode_vote;
use crate::openraft::convert::to_raft;
use crate::openraft::log_store::LogStore;
use crate::openraft::network::NetworkFactory;
use crate::openraft::transport::{PeerRequest, PeerResponse};
use crate::openraft::types::{RaftEntry, RaftPayload, RaftVote, TypeConfig};
use crate::read::barrier::Consistency;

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

async fn answer(node: &Node, request: PeerRequest) -> AppendEntriesResponse<TypeConfig> {
    match timeout(LONG, node.meta().receive(request)).await {
        Ok(Ok(PeerResponse::Append(response))) => response,
        other => panic!("{other:?}"),
    }
}

/// A second network of the node's meta group, which may call `peer`.
fn network_of(node: &Node, peer: NodeId) -> NetworkFactory {
    let (node_id, log, options) = (node.node_id(), node.log().clone(), node.options().clone());
    let history = DiskHistory::open(node_id, log.clone(), options.files, options.data_dir).unwrap();
    history.admit_unchecked(peer);
    NetworkFactory {
        transport: options.transport,
        node_id,
        group: META_GROUP,
        unsent_snapshots: Default::default(),
        log,
        lease_evidence: Default::default(),
        disk_history: Arc::new(history),
        no_votes_until: None,
        _in_use: tokio_util::task::TaskTracker::new().token(),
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
    let (follower, mut stale) = (cluster.node(1), append(None, 3));
    stale.leader_commit = Some(to_raft(LogId::new(TERM + 1, 2)));
    assert!(answer(follower, PeerRequest::Append(stale)).await.is_success());
    let committed = follower.meta().raft().with_raft_state(|it| it.local_committed().copied());
    assert_eq!(committed.await.unwrap(), None);
    cluster.shutdown().await;
}

#[tokio::test]
async fn a_snapshot_that_ends_inside_the_log_is_applied_from_the_log() {
    let cluster = LocalCluster::start_nodes(2).await;
    let (source, follower, mut committed) = (cluster.node(1), cluster.node(2), append(None, 3));
    let (vote, last) = (committed.vote, LogId::new(TERM, 2));
    committed.leader_commit = Some(to_raft(last));
    answer(source, PeerRequest::Append(committed)).await;
    answer(follower, PeerRequest::Append(append(None, 5))).await;
    wait_until("the source applies", || source.meta().shard().applied() == Some(last)).await;
    let (mut partial, mut export) = (follower.begin_snapshot().unwrap(), Vec::new());
    source.meta().shard().export(&mut export).unwrap();
    partial.write(&export).unwrap();

    assert_eq!(follower.meta().receive_snapshot(vote, partial.finish()).await.unwrap(), vote);
    wait_until("the follower applies", || follower.meta().shard().applied() == Some(last)).await;
    assert_eq!(follower.meta().shard().import_count(), 0);
    cluster.shutdown().await;
}

#[tokio::test]
async fn replication_from_a_purged_entry_sends_no_later_ones_and_ends() {
    let cluster = LocalCluster::start_nodes(2).await;
    let (node, mut entries) = (cluster.node(1), append(None, 5));
    entries.leader_commit = Some(to_raft(LogId::new(TERM, 2)));
    answer(node, PeerRequest::Append(entries)).await;
    node.meta().wait_applied(2, Instant::now() + LONG).await.unwrap();
    take_checkpoint_and_purge(node.meta(), true).await.expect("purged");

    let in_use = tokio_util::task::TaskTracker::new().token();
    let mut reader = LogStore::new(node.log().clone(), META_GROUP, in_use).unwrap();
    assert_eq!(reader.limited_get_log_entries(2, 5).await.unwrap().len(), 0);
    assert_eq!(reader.limited_get_log_entries(3, 5).await.unwrap().len(), 2);
    let mut network = network_of(node, 2).new_client(2, &()).await;
    for (previous, sent) in [(1, 1), (2, 3)] {
        let appends = stream::repeat(append(Some(previous), 0)).take(3);
        let responses = network.stream_append(appends, RPCOption::new(LONG)).await.unwrap();
        assert_eq!(responses.count().await, sent);
    }
    cluster.shutdown().await;
}

#[tokio::test]
async fn a_replica_asks_for_no_vote_in_its_pause_after_a_restart() {
    let cluster = LocalCluster::start_nodes(2).await;
    let no_votes_until = Some(Instant::now() + 10 * LONG);
    let mut paused = NetworkFactory { no_votes_until, ..network_of(cluster.node(1), 2) };
    let mut network = paused.new_client(2, &()).await;
    for leadership_transfer in [false, true] {
        let vote = RaftVote::new(TERM, 1);
        let request = VoteRequest { vote, last_log_id: None, leadership_transfer };
        let response = network.vote(request, RPCOption::new(LONG)).await;
        assert_eq!(response.is_ok(), leadership_transfer, "{response:?}");
    }
    cluster.shutdown().await;
}

#[tokio::test]
async fn a_late_answer_proves_the_leadership_only_for_the_time_of_its_request() {
    let cluster = LocalCluster::with_meta_group().await;
    let leader = cluster.write_to_meta(vec![set_node_command(10)]).await;
    let (mut metrics, peer) =
        (leader.meta().raft().metrics().borrow_watched().clone(), leader.node_id() % 3 + 1);
    // This term is above any that the cluster reaches by itself.
    metrics.current_term += 1_000;
    let vote = RaftVote::new_committed(metrics.current_term, 9);
    let mut factory = network_of(&leader, peer);
    let mut network = factory.new_client(peer, &()).await;

    cluster.network.delay_requests_to(peer);
    let (before, request) = (Instant::now(), AppendEntriesRequest { vote, ..append(None, 0) });
    let mut response = network.append_entries(request, RPCOption::new(LONG)).boxed();
    assert!((&mut response).now_or_never().is_none());
    sleep(Duration::from_millis(1)).await;
    let meanwhile = Instant::now();
    assert!(!factory.lease_evidence.has_majority(&metrics, |_| true));
    cluster.network.end_delay();
    assert!(response.await.unwrap().is_success());

    let is_proven = |since| factory.lease_evidence.has_majority(&metrics, |it| it >= since);
    assert_eq!([before, meanwhile].map(is_proven), [true, false]);
    metrics.current_term += 1;
    assert!(!factory.lease_evidence.has_majority(&metrics, |_| true));
    cluster.shutdown().await;
}

#[tokio::test]
async fn a_leader_reads_only_after_answers_that_its_own_network_has_seen() {
    let cluster = LocalCluster::with_meta_group().await;
    cluster.tick(META_GROUP).await;
    let mut leader = None;
    wait_until("a lease", || {
        leader = cluster.nodes.iter().find(|node| node.meta().has_lease());
        leader.is_some()
    })
    .await;
    let leader = leader.unwrap();
    cluster.network.cut_off(leader.node_id());
    // Answers that are in flight arrive, and openraft's lease goes on.
    sleep(Duration::from_millis(50)).await;
    leader.meta().lease.evidence.forget_answers();
    assert!(!leader.meta().has_lease());
    assert!(leader.meta().barrier(Consistency::Lease).await.is_err());
    cluster.shutdown().await;
}

#[tokio::test]
async fn a_new_leader_changes_no_members_before_it_has_committed_an_entry() {
    let cluster = LocalCluster::with_meta_group().await;
    let old = cluster.write_to_meta(vec![set_node_command(10)]).await;
    cluster.wait_until_applied(super::applied_index(&old), &cluster.nodes).await;
    let new = cluster.node(old.node_id() % 3 + 1);
    // The new leader gets the vote and the lease of the old one, but cannot send it entries.
    cluster.network.cut_off(new.node_id() % 3 + 1);
    cluster.network.delay_requests_to(old.node_id());
    wait_until("the new leader", || {
        let (old, to) = (old.clone(), new.node_id());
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
