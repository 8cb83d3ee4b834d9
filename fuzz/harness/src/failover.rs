//! Measures how long writes fail after a store is killed.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use switchboard_api::shard_of;
use switchboard_api::v1::{DeviceRef, FetchRequest, ItemStatus, enqueue_request::Item};
use switchboard_sdk::{Client, ClientOptions};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::{InboxMessage, TIMEOUT, TestProcess, check_inbox};

/// Pause between writes, which is the resolution of the measurement.
const WRITE_INTERVAL: Duration = Duration::from_millis(5);
/// Pause before each kill, in which leaders return to their preferred nodes.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// The effect of one kill.
#[derive(Clone, Copy, Debug)]
pub struct Failover {
    /// The id of the killed node.
    pub node_id: u64,
    /// The time until every shard had acknowledged a message that was sent after the kill.
    pub outage: Duration,
}

/// Kills and restarts the store that leads the most shards, `kills` times, while one user in each
/// shard gets messages. Fails unless all acknowledged messages are there at the end.
///
/// `stores` are in the order of their node ids, which count from 1.
pub async fn measure_failovers(
    stores: &mut [TestProcess],
    shards: u32,
    kills: u64,
) -> Result<Vec<Failover>> {
    let addresses: Vec<_> = stores.iter().map(|store| store.arg("--listen")).collect();
    let client = Client::connect(&addresses, ClientOptions::default())?;
    client.ready(TIMEOUT).await?;
    let start = Instant::now();
    let writers: Vec<_> = (0..shards).map(|it| Arc::new(ShardWriter::new(it, shards))).collect();
    let mut tasks: JoinSet<()> =
        writers.iter().map(|writer| Arc::clone(writer).run(client.clone(), start)).collect();
    let mut failovers = Vec::new();
    for _ in 0..kills {
        sleep(SETTLE_TIME).await;
        let node_id = find_node_with_most_leaders(&client).await?;
        let store = &mut stores[node_id as usize - 1];
        let killed = start.elapsed();
        store.kill()?;
        while !writers.iter().all(|writer| writer.has_written_since(killed)) {
            let is_late = start.elapsed() > killed + TIMEOUT;
            ensure!(!is_late, "a shard accepted no writes for {TIMEOUT:?} after a kill");
            sleep(Duration::from_millis(1)).await;
        }
        failovers.push(Failover { node_id, outage: start.elapsed() - killed });
        store.restart()?;
    }
    tasks.shutdown().await;
    for writer in writers {
        let checked = writer.check_mailbox(&client).await;
        checked.with_context(|| format!("the mailbox of {} is wrong", writer.user))?;
    }
    Ok(failovers)
}

async fn find_node_with_most_leaders(client: &Client) -> Result<u64> {
    let nodes = client.list_nodes().await?;
    let leader_counts = nodes.iter().map(|node| {
        let id = node.node.as_ref().map_or(0, |node| node.node_id);
        let shards = node.status.iter().flat_map(|status| &status.shards);
        (shards.filter(|shard| shard.leader_node_id == id).count(), id)
    });
    leader_counts.max().map(|(_, id)| id).context("the cluster has no nodes")
}

/// Sends messages to a user of one shard, one at a time. The message ids count from 1.
struct ShardWriter {
    user: String,
    /// When the last acknowledged message was sent, in microseconds after the start.
    last_write_us: AtomicU64,
    /// Number of acknowledged messages.
    acknowledged: AtomicU64,
}

impl ShardWriter {
    fn new(shard: u32, shards: u32) -> Self {
        let mut users = (0..u64::MAX).map(|n| format!("user-{n}"));
        let user = users.find(|user| shard_of(user.as_bytes(), shards) == shard);
        let user = user.expect("no shard is empty");
        Self { user, last_write_us: AtomicU64::new(0), acknowledged: AtomicU64::new(0) }
    }

    fn has_written_since(&self, time: Duration) -> bool {
        self.last_write_us.load(Ordering::Acquire) > time.as_micros() as u64
    }

    async fn run(self: Arc<Self>, client: Client, start: Instant) {
        loop {
            let sent = start.elapsed();
            let id = self.acknowledged.load(Ordering::Acquire) + 1;
            let item = Item {
                to: first_device(&self.user),
                from: first_device("writer"),
                message_id: u128::from(id).to_be_bytes().to_vec().into(),
                ..Item::default()
            };
            // The SDK does not retry `enqueue_then`. Chat processes also use it to send messages.
            let (sender, answers) = oneshot::channel();
            let enqueued = client.enqueue_then(vec![item], |answers| drop(sender.send(answers)));
            enqueued.expect("the item is valid");
            let answers = answers.await.expect("the client is running");
            if matches!(answers[0].status(), ItemStatus::Ok | ItemStatus::Duplicate) {
                self.last_write_us.store(sent.as_micros() as u64, Ordering::Release);
                self.acknowledged.store(id, Ordering::Release);
            }
            sleep(WRITE_INTERVAL).await;
        }
    }

    async fn check_mailbox(&self, client: &Client) -> Result<()> {
        let message = |id| InboxMessage { id, from: 0, body: Vec::new() };
        let mut after_seq = 0;
        let mut mailbox = Vec::new();
        loop {
            let device = first_device(&self.user);
            let page =
                client.fetch(FetchRequest { device, after_seq, ..Default::default() }).await?;
            for stored in page.messages {
                mailbox.push(message(u128::from_be_bytes(stored.message_id[..].try_into()?)));
                after_seq = stored.seq;
            }
            if !page.more {
                break;
            }
        }
        // One more message may have been stored without an acknowledgement.
        let acknowledged = u128::from(self.acknowledged.load(Ordering::Acquire));
        mailbox.pop_if(|last| last.id == acknowledged + 1);
        check_inbox(&(1..=acknowledged).map(message).collect::<Vec<_>>(), &mailbox)
    }
}

fn first_device(user: &str) -> Option<DeviceRef> {
    Some(DeviceRef { user: user.to_owned().into(), device: 1 })
}
