//! Log time while the clock is wrong, and ticks.

use std::sync::Arc;
use std::time::Duration;

use super::support::{START_MS, enqueue, options, sim_disk};
use switchboard_engine::internal::Enqueue;
use switchboard_engine::internal::fs::sim::SimFiles;
use switchboard_engine::{
    ManualClock,
    internal::{Command, Reply},
};
use switchboard_raft::{Group, Node};

async fn open_and_bootstrap(disk: &SimFiles, clock: &Arc<ManualClock>) -> Node {
    let mut options = options(disk);
    options.clock = clock.clone();
    let node = Node::open(options).await.expect("opens");
    node.bootstrap_single_node(1).await.expect("created");
    node
}

/// Enqueues a message, and returns the log time at which it was applied.
async fn enqueue_and_return_time(group: &Group, number: u64) -> u64 {
    let proposed = group.propose(vec![enqueue("alice", number, "tick tock")]).expect("room");
    match proposed.await.expect("applied").remove(0) {
        Reply::Enqueued(enqueued) => enqueued.enqueued_at_ms,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn log_time_keeps_its_pace_while_the_clock_steps() {
    let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    let node = open_and_bootstrap(&sim_disk(1), &clock).await;
    let group = node.shards()[0].clone();
    assert_eq!(enqueue_and_return_time(&group, 1).await, START_MS);
    clock.advance(Duration::from_secs(10));
    assert_eq!(enqueue_and_return_time(&group, 2).await, START_MS + 10_000);

    clock.set_unix_ms(START_MS - 3_600_000);
    assert_eq!(enqueue_and_return_time(&group, 3).await, START_MS + 10_000, "no time has passed");
    assert_eq!(group.status().clock_alarms, 1);

    clock.set_unix_ms(START_MS + 3_600_000);
    clock.advance(Duration::from_secs(8));
    assert_eq!(enqueue_and_return_time(&group, 4).await, START_MS + 18_000, "the elapsed time");
    clock.advance(Duration::from_secs(8));
    assert_eq!(enqueue_and_return_time(&group, 5).await, START_MS + 26_000);
    assert_eq!((group.status().clock_alarms, group.status().clock_leaping), (1, true));

    clock.set_unix_ms(START_MS + 26_200);
    assert_eq!(enqueue_and_return_time(&group, 6).await, START_MS + 26_200);
    assert_eq!((group.status().clock_alarms, group.status().clock_leaping), (1, false));
    node.shutdown().await;
}

#[tokio::test]
async fn after_a_restart_with_a_clock_that_is_behind_the_last_stamp_is_repeated() {
    let disk = sim_disk(1);
    let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    let node = open_and_bootstrap(&disk, &clock).await;
    enqueue_and_return_time(&node.shards()[0].clone(), 1).await;
    node.shutdown().await;
    drop(node);

    let behind = Arc::new(ManualClock::at_unix_ms(START_MS - 3_600_000));
    let node = open_and_bootstrap(&disk, &behind).await;
    assert_eq!(enqueue_and_return_time(&node.shards()[0].clone(), 2).await, START_MS);
    node.shutdown().await;
}

#[tokio::test]
async fn ticks_are_proposed_only_while_something_is_due() {
    let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    let node = open_and_bootstrap(&sim_disk(1), &clock).await;
    let group = node.shards()[0].clone();
    let Command::Enqueue(message) = enqueue("alice", 1, "short-lived") else { unreachable!() };
    let message = Command::Enqueue(Enqueue { ttl_ms: 5_000, ..message });
    group.propose(vec![message]).expect("room").await.expect("applied");
    let mut events = group.applied_events();
    let due_ms = group.shard().next_due_ms().expect("the message will expire");
    assert!(due_ms >= START_MS + 5_000, "{due_ms}");

    // The ticker proposes ticks until the message has expired.
    clock.advance(Duration::from_millis(due_ms - START_MS));
    let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
    while group.shard().stats().messages > 0 {
        let applied = tokio::time::timeout_at(deadline, events.recv()).await;
        let applied = applied.expect("a tick in time").expect("a tick");
        assert!(applied.items().all(|(command, _)| matches!(command, Command::Tick)));
        clock.advance(Duration::from_secs(40));
    }
    node.shutdown().await;
}
