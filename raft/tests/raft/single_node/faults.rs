//! A node with a faulty disk. Acknowledged messages are never lost, and damaged messages are never
//! served.

use std::time::Duration;

use super::support::{claim, enqueue, fetch_bodies, open_node, options, sim_disk};
use switchboard_engine::internal::Command;
use switchboard_engine::internal::fs::sim::SimFiles;
use switchboard_raft::{Group, Node, NodeFailure, OverloadReason, Overloaded, ProposeError};
use tokio::time::{Instant, sleep};

const USERS: [&str; 3] = ["alice", "bob", "carol"];

/// A client that remembers which messages were acknowledged.
#[derive(Default)]
struct RecordingClient {
    sent: u64,
    /// User and body of each acknowledged message.
    acknowledged: Vec<(String, String)>,
}

impl RecordingClient {
    /// Sends messages, five at a time, until one fails or `messages_max` are sent.
    async fn send_until_failure(&mut self, node: &Node, messages_max: u64) {
        while self.sent < messages_max {
            let mut pending = Vec::new();
            let mut has_failed = false;
            for _ in 0..5 {
                self.sent += 1;
                let user = USERS[(self.sent % 3) as usize];
                let body = format!("message {}", self.sent);
                let Some(group) = node.shard_for(user.as_bytes()) else { return };
                // A crashed disk cannot report its free space, and counts as full.
                match group.propose(vec![enqueue(user, self.sent, &body)]) {
                    Ok(replies) => pending.push((user, body, replies)),
                    Err(Overloaded { reason: OverloadReason::DiskReserve, .. }) => {
                        has_failed = true
                    }
                    Err(refused) => panic!("{refused}"),
                }
            }
            for (user, body, replies) in pending {
                match replies.await {
                    Ok(_) => self.acknowledged.push((user.to_owned(), body)),
                    Err(_) => has_failed = true,
                }
            }
            if has_failed {
                return;
            }
        }
    }

    /// Checks that all acknowledged messages are in the mailboxes, once and in order. Messages
    /// without an acknowledgement may be there too.
    fn check_mailboxes(&self, node: &Node) {
        for user in USERS {
            let found = fetch_bodies(
                &node.shard_for(user.as_bytes()).expect("a replica on this node"),
                user,
            );
            let numbers: Vec<u64> = found
                .iter()
                .map(|body| body["message ".len()..].parse().expect("a number"))
                .collect();
            assert!(numbers.is_sorted_by(|one, next| one < next), "{user}: {found:?}");
            for (_, body) in self.acknowledged.iter().filter(|(to, _)| to == user) {
                assert!(found.contains(body), "{user} lost {body:?}, has {found:?}");
            }
        }
    }
}

async fn open_and_bootstrap(disk: &SimFiles) -> Option<Node> {
    let node = Node::open(options(disk)).await.ok()?;
    match node.bootstrap_single_node(2).await {
        Ok(()) => Some(node),
        Err(_) => {
            node.shutdown().await;
            None
        }
    }
}

/// What the node does before the crash.
#[derive(Clone, Copy)]
enum Workload {
    Messages,
    MessagesAndCheckpoints,
}

async fn run_workload(node: &Node, client: &mut RecordingClient, workload: Workload) {
    let checkpoints = async {
        for group in node.shards().iter().cycle().take(6) {
            // This fails if the disk fails.
            let _ = group.checkpoint().await;
        }
    };
    match workload {
        Workload::Messages => client.send_until_failure(node, 300).await,
        Workload::MessagesAndCheckpoints => {
            client.send_until_failure(node, 100).await;
            futures::join!(client.send_until_failure(node, 300), checkpoints);
        }
    }
}

/// Cuts the power at disk operation number `operation`, restarts the node, and checks its
/// mailboxes.
async fn crash_and_restart(seed: u64, operation: u64, workload: Workload) {
    let disk = sim_disk(seed);
    disk.crash_at(operation);
    let mut client = RecordingClient::default();
    if let Some(node) = open_and_bootstrap(&disk).await {
        run_workload(&node, &mut client, workload).await;
        node.shutdown().await;
    }
    disk.power_cut();
    let node = open_node(&disk).await;
    node.bootstrap_single_node(2)
        .await
        .unwrap_or_else(|error| panic!("seed {seed}, operation {operation}: {error}"));
    client.check_mailboxes(&node);
    // The node accepts messages again.
    let before = client.acknowledged.len();
    client.send_until_failure(&node, client.sent + 10).await;
    assert!(client.acknowledged.len() >= before + 10);
    client.check_mailboxes(&node);
    node.shutdown().await;
}

/// How many disk operations a workload takes.
async fn count_disk_operations(workload: Workload) -> u64 {
    let disk = sim_disk(0);
    let node = open_and_bootstrap(&disk).await.expect("the disk works");
    run_workload(&node, &mut RecordingClient::default(), workload).await;
    node.shutdown().await;
    disk.operations()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_power_cut_at_any_disk_operation_loses_no_acknowledged_message() {
    let operations = count_disk_operations(Workload::Messages).await;
    // Early operations create files, so each of them is a case. Only some later ones are.
    let later = (21..operations).step_by((operations / 30).max(1) as usize);
    for (seed, operation) in crate::sample_cases((1..=20).chain(later).enumerate()) {
        crash_and_restart(seed as u64, operation, Workload::Messages).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_power_cut_during_checkpoints_loses_no_acknowledged_message() {
    let operations = count_disk_operations(Workload::MessagesAndCheckpoints).await;
    let sample = (40..operations).step_by((operations / 50).max(1) as usize);
    for (seed, operation) in crate::sample_cases(sample.enumerate()) {
        crash_and_restart(seed as u64, operation, Workload::MessagesAndCheckpoints).await;
    }
}

/// Only the process dies. Entries may be written but not synced.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_kill_between_write_and_sync_loses_no_acknowledged_message() {
    for operation in [40, 45, 50, 61, 72, 83, 94] {
        let disk = sim_disk(operation);
        disk.crash_at(operation);
        let mut client = RecordingClient::default();
        if let Some(node) = open_and_bootstrap(&disk).await {
            client.send_until_failure(&node, 300).await;
            node.shutdown().await;
        }
        disk.kill();
        let node = open_node(&disk).await;
        node.bootstrap_single_node(2).await.expect("created");
        client.check_mailboxes(&node);
        node.shutdown().await;
        drop(node);
        // What the restarted node serves must be durable, and not only in the page cache.
        disk.power_cut();
        let node = open_node(&disk).await;
        node.bootstrap_single_node(2).await.expect("exists");
        client.check_mailboxes(&node);
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_sync_stops_the_node_and_acknowledges_nothing() {
    let disk = sim_disk(5);
    let node = open_and_bootstrap(&disk).await.expect("the disk works");
    let mut client = RecordingClient::default();
    client.send_until_failure(&node, 20).await;
    disk.fail_sync_at(disk.operations() + 1);
    client.send_until_failure(&node, 100).await;
    assert!(client.sent < 100, "the sync failed");
    let failure = node.wait_for_failure();
    let failure = tokio::time::timeout(Duration::from_secs(20), failure).await.expect("reported");
    let group = match failure {
        NodeFailure::Group { group, .. } => node.group(group).expect("a group of the node"),
        NodeFailure::Log => node.shard_for(USERS[0].as_bytes()).expect("a replica on this node"),
        NodeFailure::Format { .. } => panic!("{failure}"),
    };
    let refused = group.propose(vec![Command::Tick]).expect("answered").await;
    assert!(matches!(refused, Err(ProposeError::Stopped | ProposeError::OutcomeUnknown)));
    node.shutdown().await;
    drop((node, group));

    disk.power_cut();
    let node = open_node(&disk).await;
    node.bootstrap_single_node(2).await.expect("exists");
    client.check_mailboxes(&node);
    node.shutdown().await;
}

/// The first start crashes at every point of the bootstrap.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bootstrap_that_crashed_is_completed_by_the_next_start() {
    for operation in crate::sample_cases(1..60) {
        let disk = sim_disk(operation);
        disk.crash_at(operation);
        if let Some(node) = open_and_bootstrap(&disk).await {
            node.shutdown().await;
        }
        disk.power_cut();
        let node = open_and_bootstrap(&disk).await;
        let node = node.unwrap_or_else(|| panic!("crash at {operation}: no cluster"));
        let group = node.shard_for(b"alice").expect("a replica on this node");
        group.propose(vec![claim("alice", 1)]).expect("room").await.expect("applied");
        node.shutdown().await;
    }
}

/// Sends messages until one is accepted. If `until_refused` is set, sends messages until one is
/// refused instead, and returns the refusal.
async fn send_until(group: &Group, until_refused: bool, first_number: u64) -> Option<Overloaded> {
    let deadline = Instant::now() + Duration::from_secs(60);
    for number in first_number.. {
        match (group.propose(vec![enqueue("alice", number, "one more")]), until_refused) {
            (Err(overloaded), true) => return Some(overloaded),
            (Ok(replies), false) => {
                replies.await.expect("applied");
                return None;
            }
            (Ok(replies), true) => drop(replies.await),
            (Err(_), false) => {}
        }
        assert!(Instant::now() < deadline, "not in time");
        sleep(Duration::from_millis(5)).await;
    }
    None
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_almost_full_disk_refuses_messages_and_accepts_commands_that_free_space() {
    let disk = sim_disk(6);
    let mut options = options(&disk);
    options.log.reserve_bytes = 16 << 20;
    let node = Node::open(options).await.expect("opens");
    node.bootstrap_single_node(1).await.expect("created");
    let group = node.shards()[0].clone();
    group.propose(vec![enqueue("alice", 1, "kept")]).expect("room").await.expect("applied");

    disk.set_capacity(Some(disk.used() + (8 << 20)));
    let overloaded = send_until(&group, true, 1_000).await.expect("refused");
    assert_eq!(overloaded.reason, OverloadReason::DiskReserve);
    let seqs = super::support::fetch_seqs(&group, "alice");
    let ack = super::support::ack("alice", *seqs.last().expect("at least one"));
    group.propose(vec![ack]).expect("accepted into the reserve").await.expect("applied");
    assert!(fetch_bodies(&group, "alice").is_empty());

    disk.set_capacity(None);
    send_until(&group, false, 1_000_000).await;
    assert_eq!(fetch_bodies(&group, "alice").len(), 1);
    node.shutdown().await;
}
