//! What an operator sees of a backlog of messages: in plans, in alarms and in the verdict.

use switchboard_admin::view::find_problems;
use switchboard_api::v1::{self, ItemStatus};
use switchboard_harness::RespClient;
use switchboard_store::StoreConfig;
use tonic::Code;

use crate::{
    harness::{LONG_LEASE_MS, TestStore, config, device, message},
    memory::{Container, rebalance, start_grown_cluster, wait_for_alarm},
    retries::{retry_unavailable, wait_until},
};

const BATCH_MESSAGES: u64 = 500;

/// Sends the batch with this number. `recipient` gets the number of each message. Returns false if
/// one is refused.
async fn send_batch(store: &TestStore, batch: u64, recipient: fn(u64) -> String) -> bool {
    let numbers = batch * BATCH_MESSAGES..(batch + 1) * BATCH_MESSAGES;
    let items = numbers.map(|number| message("shop", &recipient(number), number, b"shipped"));
    let request = v1::EnqueueRequest { items: items.collect() };
    let mut mailboxes = store.mailboxes.clone();
    let enqueue = async || match mailboxes.enqueue(request.clone()).await {
        Err(status) if status.code() == Code::ResourceExhausted => Ok(None),
        answer => answer.map(Some),
    };
    let Some(response) = retry_unavailable(enqueue).await else { return false };
    let mut statuses = response.get_ref().results.iter().map(|result| result.status());
    statuses.all(|status| matches!(status, ItemStatus::Ok | ItemStatus::Duplicate))
}

fn own_user(number: u64) -> String {
    format!("user-{number}")
}

#[tokio::test(flavor = "multi_thread")]
async fn equal_nodes_share_a_backlog_beside_one_tag_and_the_plan_has_the_room_of_the_summary() {
    const BATCHES: u64 = 4;
    let containers = [256; 6].map(Container::with_mib);
    let nodes = start_grown_cluster(&containers).await;
    let first = &nodes.stores[0];
    for batch in 0..BATCHES {
        wait_until("the messages are stored", async || send_batch(first, batch, own_user).await)
            .await;
    }
    let value = "v".repeat(4_000);
    let mut client = RespClient::connect(first).await;
    for page in 0..10 {
        wait_until("the values are stored", async || {
            let writes = (0..100).map(|key| format!("SET {{catalog}}:{page}:{key} {value}"));
            client.pipeline(writes).await.iter().all(|reply| reply == "OK")
        })
        .await;
    }

    rebalance(first).await;
    let messages = BATCHES * BATCH_MESSAGES;
    wait_until("each node has about half of the messages", async || {
        nodes.stores.iter().all(|store| {
            let shards = store.server.admin().statuses.status().shards;
            let held: u64 = shards.iter().map(|shard| shard.messages).sum();
            (messages * 2 / 5..messages * 3 / 5).contains(&held)
        })
    })
    .await;
    wait_until("the plan and the summary agree", async || {
        let summary = first.server.admin().collect_view().await.store;
        let plan = first.cluster.clone().plan_rebalance(v1::PlanRebalanceRequest::default()).await;
        plan.is_ok_and(|plan| {
            plan.get_ref().moves.is_empty()
                && plan.get_ref().room_bytes_before == summary.memory_bytes_max
        })
    })
    .await;
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_raises_an_alarm_and_then_a_failure_and_both_end_as_it_drains() {
    let dir = tempfile::tempdir().unwrap();
    let container = Container::with_mib(4);
    let config = StoreConfig { lease_ms: LONG_LEASE_MS, ..config(dir.path()) };
    let mut store = container.start(config).await;
    let fails = async |store: &TestStore| {
        let problems = find_problems(&store.server.admin().collect_view().await);
        problems.iter().any(|problem| problem.is_failure && problem.refuses_clients)
    };
    let has_alarm = |store: &TestStore| {
        store.server.admin().statuses.alarms().iter().any(|(name, _)| *name == "memory")
    };
    let recipient: fn(u64) -> String = |number| format!("user-{}", number / BATCH_MESSAGES);

    let mut batches = 0;
    while !has_alarm(&store) {
        assert!(send_batch(&store, batches, recipient).await, "refused without a warning");
        batches += 1;
    }
    wait_for_alarm(&store, "memory", "Let devices fetch their messages").await;
    assert!(!fails(&store).await);

    while send_batch(&store, batches, recipient).await {
        batches += 1;
    }
    wait_until("the verdict is a failure", async || fails(&store).await).await;
    let summary = store.server.admin().collect_view().await.store;
    assert!(
        summary.is_memory_full && summary.memory_by_kind["messages"] > summary.memory_bytes / 3
    );

    let gateway = store.register("one", v1::register_request::Kind::Gateway).await;
    for user in 0..=batches {
        let device = device(&format!("user-{user}"), 1);
        let claim = store.claim(gateway, device.clone(), user + 1).await;
        store.ack(device, claim.epoch, claim.tail).await;
    }
    wait_until("the alarm has ended", async || !has_alarm(&store)).await;
    assert!(!store.server.admin().collect_view().await.store.is_memory_full);
    store.server.shutdown().await;
}
