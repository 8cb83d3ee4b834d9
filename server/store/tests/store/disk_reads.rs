//! Reads of large values and of messages, while the disk hangs.

use std::sync::Arc;

use futures::future::join_all;
use switchboard_api::v1::{self, ValueRef, ValueWrite, value_service_client::ValueServiceClient};
use switchboard_engine::internal::read_pool::READ_THREADS_MAX;
use switchboard_harness::RespClient;
use switchboard_store::StoreConfig;
use tokio::task::JoinSet;

use crate::{
    client_memory::read,
    disk_failures::GatedFiles,
    harness::{config, device, message, single, start_on},
    retries::wait_until,
    values::write_at,
};

const GRPC_READS: usize = 2_000;
const FETCHES: usize = 100;
/// More than the threads that a shard has for slow steps.
const REDIS_READS: usize = 40;

#[tokio::test(flavor = "multi_thread")]
async fn reads_that_wait_for_the_disk_share_few_threads_and_delay_no_other_request() {
    let dir = tempfile::tempdir().unwrap();
    let disk = GatedFiles::without_maps();
    let config = || StoreConfig { shards: 1, ..config(dir.path()) };
    let put = |key: &str, len| ValueWrite::put(ValueRef::new(key.to_owned()), vec![b'x'; len]);
    let mut store = start_on(Arc::new(disk.clone()), config()).await.unwrap();
    write_at(&store, put("old", 20_000)).await;
    write_at(&store, put("small", 10)).await;
    store.enqueue(message("alice", "bob", 1, b"old")).await;
    store.server.shutdown().await;

    let mut store = start_on(Arc::new(disk.clone()), config()).await.unwrap();
    write_at(&store, put("recent", 300_000)).await;
    store.enqueue(message("alice", "carol", 1, b"recent")).await;
    let hang = disk.block_reads();
    let mut waiting = JoinSet::new();
    for _ in 0..GRPC_READS {
        let mut values = ValueServiceClient::new(store.channel.clone());
        let keys = vec![ValueRef::new("old")];
        waiting.spawn(async move {
            let found = values.get(v1::GetValuesRequest { keys, ..Default::default() }).await;
            let value = single(found.unwrap().into_inner().results).value;
            assert_eq!(value.unwrap().data.len(), 20_000);
        });
    }
    for _ in 0..FETCHES {
        let mut mailboxes = store.mailboxes.clone();
        let request = v1::FetchRequest { device: Some(device("bob", 1)), ..Default::default() };
        waiting.spawn(async move {
            let page = mailboxes.fetch(request).await.unwrap().into_inner();
            assert_eq!(page.messages[0].body, "old");
        });
    }
    for mut client in join_all((0..REDIS_READS).map(|_| RespClient::connect(&store))).await {
        waiting.spawn(async move { assert_eq!(client.call("GET old").await.len(), 20_000) });
    }
    let pool = store.server.node().replicas.raft().log().read_pool().clone();
    let queued = GRPC_READS + FETCHES + REDIS_READS - READ_THREADS_MAX;
    wait_until("all reads wait", async || pool.count_waiting() == queued).await;

    assert_eq!(read(&store.channel, "small").await, Some(10));
    assert_eq!(read(&store.channel, "recent").await, Some(300_000));
    assert_eq!(store.fetch(device("carol", 1)).await.messages[0].body, "recent");
    assert!(store.fetch(device("dave", 1)).await.messages.is_empty());
    let mut client = RespClient::connect(&store).await;
    assert_eq!(client.call("GET recent").await.len(), 300_000);
    assert!(client.call("MGET recent recent small").await.len() > 600_000);
    assert_eq!(client.call("SET small new").await, "OK");

    drop(hang);
    waiting.join_all().await;

    // A step that reads from the disk runs in the pool, where it has to announce its new channel.
    let transaction = ["MULTI", "STRLEN old", "PUBLISH news hello", "EXEC"].map(str::to_owned);
    assert_eq!(client.pipeline(transaction).await[3], "[20000 0]");
    store.server.shutdown().await;
}
