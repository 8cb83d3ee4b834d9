//! Checkpoints that are triggered by the size of the log.

use std::time::Duration;

use super::support::{ack, enqueue, fetch_bodies, fetch_seqs, options, sim_disk, state_hash};
use switchboard_engine::internal::fs::sim::SimFiles;
use switchboard_raft::{Group, GroupStatus, Node, NodeOptions};

const DEADLINE: Duration = Duration::from_secs(60);

/// Waits until a replica's status meets a condition.
async fn wait_until(group: &Group, is_met: impl Fn(&GroupStatus) -> bool) -> GroupStatus {
    let deadline = tokio::time::Instant::now() + DEADLINE;
    loop {
        let status = group.status();
        if is_met(&status) {
            return status;
        }
        assert!(tokio::time::Instant::now() < deadline, "not in time: {status:?}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

async fn open_and_bootstrap(options: NodeOptions, shards: u32) -> Node {
    let node = Node::open(options).await.expect("opens");
    node.bootstrap_single_node(shards).await.expect("created");
    node
}

fn small_options(disk: &SimFiles, checkpoint_bytes: u64, log_bytes_max: u64) -> NodeOptions {
    let mut options = options(disk);
    options.log.segment_bytes = 4 << 20;
    options.checkpoint_bytes = checkpoint_bytes;
    options.log_bytes_max = log_bytes_max;
    options
}

/// Sends messages of about 8 KiB, and acknowledges most of them.
async fn send_messages(group: &Group, user: &str, from: u64, messages: u64) {
    for number in from..from + messages {
        let body = format!("{number}:{}", "x".repeat(8 << 10));
        group.propose(vec![enqueue(user, number, &body)]).expect("room").await.expect("applied");
        if number % 10 == 9 {
            let seqs = fetch_seqs(group, user);
            let last_but_one = seqs[seqs.len() - 2];
            group.propose(vec![ack(user, last_but_one)]).expect("room").await.expect("applied");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_that_writes_much_is_checkpointed_and_survives_a_restart() {
    let disk = sim_disk(1);
    let node = open_and_bootstrap(small_options(&disk, 512 << 10, 1 << 30), 1).await;
    let group = node.shards()[0].clone();
    send_messages(&group, "alice", 0, 100).await;
    let first = wait_until(&group, |status| status.purged.is_some()).await;
    assert!(first.purged <= first.checkpoint && first.checkpoint <= first.applied, "{first:?}");
    send_messages(&group, "alice", 100, 100).await;
    wait_until(&group, |status| status.purged > first.purged).await;
    wait_until(&group, |status| status.log_bytes < 1 << 20).await;

    let hash = state_hash(&group);
    let mailbox = fetch_bodies(&group, "alice");
    node.shutdown().await;
    drop((node, group));
    let node = open_and_bootstrap(small_options(&disk, 512 << 10, 1 << 30), 1).await;
    let group = node.shards()[0].clone();
    assert_eq!(state_hash(&group), hash);
    assert_eq!(fetch_bodies(&group, "alice"), mailbox);
    assert!(group.status().checkpoint >= first.checkpoint);
    send_messages(&group, "alice", 200, 100).await;
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_opens_right_after_its_node_has_stopped() {
    let disk = sim_disk(1);
    for round in 0..10 {
        let node = open_and_bootstrap(small_options(&disk, 16 << 10, 1 << 30), 2).await;
        let group = node.shard_for(b"alice").expect("a replica on this node");
        send_messages(&group, "alice", round * 3, 3).await;
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quiet_group_does_not_pin_the_log_of_a_busy_one() {
    let disk = sim_disk(1);
    // Only the limit for the whole log is reached, not the limit for one group.
    let node = open_and_bootstrap(small_options(&disk, 1 << 30, 1 << 20), 2).await;
    let busy = node.shard_for(b"alice").expect("a replica on this node");
    let quiet =
        node.shards().iter().find(|group| group.id() != busy.id()).expect("two shards").clone();
    send_messages(&busy, "alice", 0, 300).await;
    for group in [&quiet, &busy, node.meta()] {
        wait_until(group, |status| status.purged.is_some()).await;
    }
    node.shutdown().await;
}
