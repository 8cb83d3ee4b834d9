//! A single node: bootstrap, proposals, reads, restarts.

use std::path::Path;
use std::time::Duration;

use super::support::{ack, claim, enqueue, open_node, options, sim_disk, state_hash};
use switchboard_engine::{
    CommandStatus,
    internal::{Command, Reply},
};
use switchboard_raft::{
    BarrierError, BootstrapError, Consistency, Node, NodeOpenError, ProposeError, ReplicaRole,
};
use tokio::time::Instant;

fn statuses(replies: &[Reply]) -> Vec<CommandStatus> {
    replies.iter().map(super::support::status).collect()
}

#[tokio::test]
async fn a_new_data_directory_has_a_meta_group_without_members() {
    let node = open_node(&sim_disk(1)).await;
    assert_eq!(node.shard_count(), None);
    assert!(node.shards().is_empty());
    assert!(node.shard_for(b"alice").is_none());
    assert_eq!(node.meta().status().voters, Vec::<u64>::new());
    assert_ne!(node.meta().status().role, ReplicaRole::Leader);
    node.shutdown().await;
}

#[tokio::test]
async fn repeating_the_bootstrap_changes_nothing() {
    let node = open_node(&sim_disk(1)).await;
    node.bootstrap_single_node(4).await.expect("created");
    assert_eq!((node.shard_count(), node.shards().len()), (Some(4), 4));
    let applied: Vec<_> = node.groups().iter().map(|group| group.shard().applied()).collect();
    node.bootstrap_single_node(4).await.expect("exists");
    let again: Vec<_> = node.groups().iter().map(|group| group.shard().applied()).collect();
    assert_eq!(applied, again);
    let other_count = node.bootstrap_single_node(8).await.expect_err("the count is fixed");
    assert!(matches!(other_count, BootstrapError::OtherShardCount { requested: 8, found: 4 }));
    let invalid = node.bootstrap_single_node(6).await.expect_err("not a power of two");
    assert!(matches!(invalid, BootstrapError::ShardCount { shards: 6 }));
    for group in node.groups() {
        assert_eq!(group.status().role, ReplicaRole::Leader);
    }
    node.shutdown().await;
}

#[tokio::test]
async fn commands_are_applied_in_order_and_each_has_a_reply() {
    let node = open_node(&sim_disk(1)).await;
    node.bootstrap_single_node(1).await.expect("created");
    let group = node.shard_for(b"alice").expect("a replica on this node");
    let first = group.propose(vec![claim("alice", 1), enqueue("alice", 1, "one")]).expect("room");
    let second = group.propose(vec![enqueue("alice", 2, "two")]).expect("room");
    let replies = first.await.expect("applied");
    assert_eq!(statuses(&replies), [CommandStatus::Ok, CommandStatus::Ok]);
    let Reply::Enqueued(enqueued) = &replies[1] else { panic!("{replies:?}") };
    assert_eq!(enqueued.sessions.len(), 1, "the claim was applied first");
    let replies = second.await.expect("applied");
    let Reply::Enqueued(enqueued) = &replies[0] else { panic!("{replies:?}") };
    let seqs = super::support::fetch_seqs(&group, "alice");
    assert_eq!(seqs.len(), 2);
    assert_eq!((enqueued.stored[0].prev_seq, enqueued.stored[0].seq), (seqs[0], seqs[1]));
    node.shutdown().await;
}

#[tokio::test]
async fn the_only_voter_serves_reads_of_every_consistency() {
    let node = open_node(&sim_disk(1)).await;
    node.bootstrap_single_node(1).await.expect("created");
    let group = node.shards()[0].clone();
    group.propose(vec![claim("alice", 1)]).expect("room").await.expect("applied");
    for consistency in [Consistency::Local, Consistency::Lease, Consistency::Linearizable] {
        let staleness = group.barrier(consistency).await.expect("leads");
        assert_eq!((staleness.ms, staleness.applied), (Some(0), group.shard().applied()));
    }
    let many = (0..500).map(|_| group.barrier(Consistency::Linearizable));
    for result in futures::future::join_all(many).await {
        result.expect("leads");
    }
    let applied = group.shard().applied().expect("entries").index;
    let soon = Instant::now() + Duration::from_millis(20);
    group.wait_applied(applied, soon).await.expect("applied already");
    let later = group.wait_applied(applied + 1, soon).await.expect_err("not applied");
    assert!(later.to_string().contains("was not applied in time"));
    let waiting = group.wait_applied(applied + 1, Instant::now() + Duration::from_secs(60));
    let (waited, _) = futures::join!(waiting, async {
        group.propose(vec![ack("alice", 0)]).expect("room").await
    });
    waited.expect("applied meanwhile");
    node.shutdown().await;
}

#[tokio::test]
async fn subscribers_get_each_entry_with_its_replies_and_an_error_if_they_lag() {
    let node = open_node(&sim_disk(1)).await;
    node.bootstrap_single_node(1).await.expect("created");
    let group = node.shards()[0].clone();
    let mut events = group.applied_events();
    group.propose(vec![claim("alice", 7), Command::Tick]).expect("room").await.expect("applied");
    let applied = events.recv().await.expect("an entry");
    assert_eq!(Some(applied.log_id), group.shard().applied());
    assert_eq!(applied.stamp_ms, group.shard().log_time_ms());
    let items: Vec<_> = applied.items().collect();
    assert!(matches!(items[0], (Command::Claim(_), Reply::Claimed(_))), "{items:?}");
    assert!(matches!(items[1], (Command::Tick, Reply::Done(CommandStatus::Ok))), "{items:?}");
    for _ in 0..=switchboard_raft::limits::APPLIED_EVENTS_MAX {
        group.propose(vec![Command::Tick]).expect("room").await.expect("applied");
    }
    let lagged = events.recv().await.expect_err("it missed entries");
    assert!(matches!(lagged, tokio::sync::broadcast::error::RecvError::Lagged(_)));
    node.shutdown().await;
}

#[tokio::test]
async fn a_restarted_node_has_all_data_and_leads_again() {
    let disk = sim_disk(3);
    let node = open_node(&disk).await;
    node.bootstrap_single_node(4).await.expect("created");
    for user in ["alice", "bob", "carol", "dave"] {
        let group = node.shard_for(user.as_bytes()).expect("a replica on this node");
        group
            .propose(vec![claim(user, 1), enqueue(user, 1, "hello"), enqueue(user, 2, "again")])
            .expect("room")
            .await
            .expect("applied");
    }
    let before: Vec<_> = node.groups().iter().map(|group| state_hash(group)).collect();
    let terms: Vec<_> = node.groups().iter().map(|group| group.status().term).collect();
    node.shutdown().await;
    drop(node);

    let node = open_node(&disk).await;
    assert_eq!(node.shards().len(), 4, "the shards are known from the disk");
    node.bootstrap_single_node(4).await.expect("exists");
    let after: Vec<_> = node.groups().iter().map(|group| state_hash(group)).collect();
    assert_eq!(before, after);
    for (group, term) in node.groups().iter().zip(terms) {
        assert!(group.status().term > term, "it knows the last term, and starts a new one");
    }
    assert_eq!(
        super::support::fetch_bodies(
            &node.shard_for(b"bob").expect("a replica on this node"),
            "bob"
        ),
        ["hello", "again"]
    );
    node.shutdown().await;
}

#[tokio::test]
async fn a_data_directory_in_use_is_refused() {
    let disk = sim_disk(1);
    let node = open_node(&disk).await;
    let error = Node::open(options(&disk)).await.expect_err("in use");
    assert!(error.to_string().contains("in use"), "{error}");
    node.shutdown().await;
}

/// Operators replace a data directory that is reported as damaged, so an intact directory must
/// never be reported as damaged.
#[tokio::test]
async fn a_failed_file_operation_does_not_count_as_damage() {
    let disk = sim_disk(1);
    let node = open_node(&disk).await;
    node.bootstrap_single_node(1).await.expect("created");
    assert!(node.meta().checkpoint().await);
    node.shutdown().await;
    drop(node);

    let checkpoints = Path::new("/data/checkpoints");
    disk.watch(move |operation| operation.path == checkpoints);
    let error = Node::open(options(&disk)).await.expect_err("the disk fails");
    assert!(matches!(error, NodeOpenError::Shard { .. }), "{error}");
    assert!(!error.is_damage(), "{error}");

    disk.kill();
    let paths = disk.paths();
    let checkpoint = paths.iter().find(|path| path.starts_with(checkpoints));
    disk.flip(checkpoint.expect("the checkpoint of the meta group"), 20, 1);
    let error = Node::open(options(&disk)).await.expect_err("the checkpoint is damaged");
    assert!(matches!(error, NodeOpenError::Shard { .. }), "{error}");
    assert!(error.is_damage(), "{error}");
}

#[tokio::test]
async fn a_data_directory_of_another_node_is_refused() {
    let disk = sim_disk(1);
    let node = open_node(&disk).await;
    node.bootstrap_single_node(1).await.expect("created");
    node.shutdown().await;
    drop(node);
    let mut options = options(&disk);
    options.node_id = 2;
    let node = Node::open(options).await.expect("opens");
    let error = node.bootstrap_single_node(1).await.expect_err("the data of node 1");
    assert!(matches!(error, BootstrapError::OtherVoters { node_id: 2, .. }), "{error}");
    node.shutdown().await;
}

#[tokio::test]
async fn after_a_shutdown_proposals_and_reads_fail() {
    let node = open_node(&sim_disk(1)).await;
    node.bootstrap_single_node(1).await.expect("created");
    let group = node.shards()[0].clone();
    node.shutdown().await;
    let refused = group.propose(vec![claim("alice", 1)]).expect("answered");
    assert_eq!(refused.await, Err(ProposeError::Stopped));
    let barrier = group.barrier(Consistency::Linearizable).await;
    assert_eq!(barrier, Err(BarrierError::Stopped));
}
