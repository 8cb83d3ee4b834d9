//! Sends SIGKILL to the node that leads the most shards, and measures the time until every shard
//! accepts writes again. No acknowledged message may be lost.
//!
//! `scripts/failover` sets these variables for a measurement:
//!
//! | variable | default | meaning |
//! |---|---|---|
//! | `SWITCHBOARD_TEST_KILLS` | 1 | number of kills |
//! | `SWITCHBOARD_TEST_SHARDS` | 4 | number of shards |
//! | `SWITCHBOARD_TEST_JSON` | none | file for the times |

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use switchboard_api::shard_of;
use switchboard_api::v1::{DeviceRef, FetchRequest, ItemStatus, enqueue_request::Item};
use switchboard_sdk::{Client, ClientOptions};

use crate::support::cluster::{start_cluster, store_addresses};
use crate::support::{self, env_or};

/// Pause between attempts to write, which limits the precision of the measurement.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// A user for each shard.
fn find_user_per_shard(shards: u32) -> Vec<String> {
    let user_of = |shard| {
        (0..).map(|n| format!("user-{n}")).find(|u| shard_of(u.as_bytes(), shards) == shard)
    };
    (0..shards).filter_map(user_of).collect()
}

/// Sends messages to one user, one after the other.
struct MessageWriter {
    user: String,
    /// Microseconds from the start of the test to the start of the last acknowledged write.
    last_write_us: AtomicU64,
    /// Number of acknowledged messages.
    acknowledged: AtomicU64,
}

impl MessageWriter {
    async fn run(self: Arc<Self>, client: Client, start: Instant) {
        for n in 1_u64.. {
            loop {
                let write_started = start.elapsed();
                let device = |user: &str| DeviceRef { user: user.to_owned().into(), device: 1 };
                let item = Item {
                    to: Some(device(&self.user)),
                    from: Some(device("writer")),
                    message_id: u128::from(n).to_be_bytes().to_vec().into(),
                    ..Item::default()
                };
                if store_message(&client, item).await {
                    self.last_write_us.store(write_started.as_micros() as u64, Ordering::Release);
                    self.acknowledged.store(n, Ordering::Release);
                    break;
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Makes one attempt to store a message, without the retries of the SDK.
async fn store_message(client: &Client, item: Item) -> bool {
    let (sender, answers) = tokio::sync::oneshot::channel();
    let enqueued = client.enqueue_then(vec![item], |answers| {
        let _ = sender.send(answers);
    });
    enqueued.expect("the item is valid");
    let answers = answers.await.expect("the client is running");
    matches!(answers[0].status(), ItemStatus::Ok | ItemStatus::Duplicate)
}

/// The node that leads the most shards.
async fn find_node_with_most_leaders(client: &Client) -> u64 {
    let nodes = client.list_nodes().await.expect("a node answers");
    let leads = |node: &switchboard_api::v1::list_nodes_response::Node| {
        let id = node.node.as_ref().map_or(0, |node| node.node_id);
        let status = node.status.clone().unwrap_or_default();
        (status.shards.iter().filter(|shard| shard.leader_node_id == id).count(), id)
    };
    nodes.iter().map(leads).max().expect("there are nodes").1
}

/// Prints the times of all failovers, in seconds.
fn print_failover_times(failover_seconds: &[f64]) {
    let mut sorted = failover_seconds.to_vec();
    sorted.sort_by(f64::total_cmp);
    let (median, worst) = (sorted[sorted.len() / 2], sorted[sorted.len() - 1]);
    eprintln!("{} kills: median {median:.3} s, worst {worst:.3} s", failover_seconds.len());
    if let Some(path) = std::env::var_os("SWITCHBOARD_TEST_JSON") {
        let ms = |seconds: &f64| (seconds * 1e6).round() / 1e3;
        let report = serde_json::json!({
            "kills": failover_seconds.len(), "median_ms": ms(&median), "worst_ms": ms(&worst),
            "each_ms": failover_seconds.iter().map(ms).collect::<Vec<_>>(),
        });
        std::fs::write(path, format!("{report}\n")).expect("the report can be written");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_shard_accepts_writes_again_after_its_leader_was_killed() {
    let kills: usize = env_or("SWITCHBOARD_TEST_KILLS", 1);
    let shards: u32 = env_or("SWITCHBOARD_TEST_SHARDS", 4);
    let dir = tempfile::tempdir().unwrap();
    let mut stores = start_cluster(dir.path(), shards);
    let addresses: Vec<String> = store_addresses(&stores).split(',').map(str::to_owned).collect();
    let client =
        Client::connect(&addresses, ClientOptions::default()).expect("the addresses are valid");
    client.ready(support::TIMEOUT).await.expect("the cluster is ready");
    let start = Instant::now();
    let writers: Vec<_> = find_user_per_shard(shards)
        .into_iter()
        .map(|user| {
            let counters = (AtomicU64::new(0), AtomicU64::new(0));
            Arc::new(MessageWriter { user, last_write_us: counters.0, acknowledged: counters.1 })
        })
        .collect();
    let tasks: Vec<_> =
        writers.iter().map(|w| tokio::spawn(w.clone().run(client.clone(), start))).collect();

    let mut failover_seconds = Vec::new();
    for kill in 1..=kills {
        tokio::time::sleep(Duration::from_secs(2)).await;
        let victim = find_node_with_most_leaders(&client).await;
        let killed = start.elapsed();
        stores[victim as usize - 1].kill();
        let killed_us = killed.as_micros() as u64;
        let deadline = Instant::now() + support::TIMEOUT;
        // Every shard must acknowledge a write that started after the kill.
        while writers.iter().any(|writer| writer.last_write_us.load(Ordering::Acquire) <= killed_us)
        {
            assert!(Instant::now() < deadline, "a shard accepts no writes");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        failover_seconds.push((start.elapsed() - killed).as_secs_f64());
        eprintln!(
            "kill {kill}: node {victim}, all shards accept writes after {:.3} s",
            failover_seconds[kill - 1]
        );
        stores[victim as usize - 1].restart();
    }
    for task in tasks {
        task.abort();
        let _ = task.await;
    }
    for writer in &writers {
        let device = Some(DeviceRef { user: writer.user.clone().into(), device: 1 });
        let (mut after_seq, mut found) = (0, 0);
        loop {
            let request = FetchRequest { device: device.clone(), after_seq, ..Default::default() };
            let page = client.fetch(request).await.expect("the messages can be fetched");
            found += page.messages.len() as u64;
            after_seq = page.messages.last().map_or(after_seq, |message| message.seq);
            if !page.more {
                break;
            }
        }
        // One more message may have been stored without an acknowledgement.
        let acknowledged = writer.acknowledged.load(Ordering::Acquire);
        assert!((acknowledged..=acknowledged + 1).contains(&found), "{found} of {acknowledged}");
    }
    print_failover_times(&failover_seconds);
}
