//! A publication is an effect of its step, and does not depend on the client that has sent it.

use futures::future::join_all;
use switchboard_api::v1::tell_clients_request::{News, Publication};
use switchboard_harness::RespClient;
use tokio::io::AsyncWriteExt;

use crate::{
    cells,
    cluster::TestStores,
    harness::TestStore,
    resp_steps::{count_commits, start_with},
    retries::{wait_for, wait_until},
};

const COUNT_AND_PUBLISH: &str =
    "EVAL \"redis.call('publish', 'news', redis.call('incr', KEYS[1]))\" 1 count";

pub(crate) async fn subscribe(store: &TestStore) -> RespClient {
    let mut subscriber = RespClient::connect(store).await;
    subscriber.expect("SUBSCRIBE news => [subscribe news 1]").await;
    subscriber
}

/// `None` if the connection ends first, as it may after an election.
async fn read_messages(mut subscriber: RespClient, count: usize) -> Option<Vec<String>> {
    let mut messages = Vec::new();
    while messages.len() < count {
        tokio::io::AsyncBufReadExt::fill_buf(&mut subscriber.stream).await.ok()?.first()?;
        messages.push(subscriber.read().await);
    }
    Some(messages)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_publications_of_all_nodes_arrive_once_and_in_the_order_of_their_steps() {
    let nodes = TestStores::start().await;
    let expected = Vec::from_iter((1..=120).map(|n| format!("[message news {n}]")));
    wait_until("the subscribers have kept their connections", async || {
        RespClient::connect(&nodes.stores[0]).await.expect("SET count 0 => OK").await;
        let subscribers = join_all(nodes.stores.iter().map(subscribe)).await;
        join_all(nodes.stores.iter().map(async |store| {
            let mut writer = RespClient::connect(store).await;
            for _ in 0..10 {
                writer.pipeline(vec![COUNT_AND_PUBLISH.to_owned(); 4]).await;
            }
        }))
        .await;
        let heard =
            join_all(subscribers.into_iter().map(|it| read_messages(it, expected.len()))).await;
        heard.iter().flatten().for_each(|messages| assert_eq!(*messages, expected));
        heard.iter().all(Option::is_some)
    })
    .await;
    nodes.shutdown().await;
}

#[tokio::test]
async fn a_new_leader_waits_for_the_publications_that_the_old_one_is_still_sending() {
    let nodes = TestStores::start().await;
    let [old, new] = [0, 1].map(|index| &nodes.stores[index].server.node().client_news);
    let build = |channel: &'static str, message: Vec<u8>| {
        News::Publication(Publication { channel: channel.into(), message: message.into() })
    };
    // A node that takes more than a second is not waited for, and closes its subscribers.
    wait_until("the subscriber has both in order", async || {
        let subscriber = subscribe(&nodes.stores[2]).await;
        // Each of these fills a batch.
        old.publish(vec![build("other", vec![0; 130 << 10]); 4]);
        old.publish([build("news", "1".into())]);
        new.announce_channels(1, 1, &["news".into()]).await;
        new.publish([build("news", "2".into())]);
        let heard = read_messages(subscriber, 2).await;
        heard.is_some_and(|heard| heard == ["[message news 1]", "[message news 2]"])
    })
    .await;
    nodes.shutdown().await;
}

#[tokio::test]
async fn a_publication_keeps_its_count_of_receivers_and_its_place() {
    for shards in [1, 4] {
        let (_dir, store) = start_with(|config| config.shards = shards).await;
        let subscriber = subscribe(&store).await;
        let steps = "SET a 0 => OK
                     PUBLISH news 1 => 1
                     MULTI => OK
                     SET a 1 => QUEUED
                     PUBLISH news 2 => QUEUED
                     SPUBLISH news 0 => QUEUED
                     SET b 1 => QUEUED
                     EXEC => [OK 1 0 OK]
                     PUBLISH news 3 => 1
                     EVAL \"return redis.call('PUBLISH', 'news', 4)\" 1 a => 0";
        RespClient::connect(&store).await.expect_pipelined(steps).await;
        let expected = (1..=4).map(|n| format!("[message news {n}]")).collect();
        assert_eq!(read_messages(subscriber, 4).await, Some(expected));
        store.server.shutdown().await;
    }
}

#[tokio::test]
async fn a_publication_does_not_precede_its_transaction_across_shards() {
    let (_dir, store) = start_with(|config| config.shards = 4).await;
    let mut subscriber = subscribe(&store).await;
    let mut reader = RespClient::connect(&store).await;
    let mut writer = RespClient::connect(&store).await;
    let commands =
        format!("MULTI\r\n{}EXEC\r\n", "PUBLISH news x\r\nINCR count\r\nINCR other\r\n".repeat(20));
    writer.stream.write_all(commands.as_bytes()).await.unwrap();
    assert_eq!(subscriber.read().await, "[message news x]");
    reader.expect("GET count => 20").await;
    store.server.shutdown().await;
}

#[tokio::test]
async fn writes_between_publications_share_a_commit() {
    let (_dir, store) = start_with(|_| {}).await;
    let lines = (0..100).flat_map(|n| [format!("SET k{n} v"), format!("PUBLISH news {n}")]);
    RespClient::connect(&store).await.pipeline(lines).await;
    assert!(count_commits(&store, 100).await < 100);
    store.server.shutdown().await;
}

#[tokio::test]
async fn the_complete_commands_of_a_client_that_has_left_still_run() {
    let (_dir, store) = start_with(|_| {}).await;
    let mut subscriber = subscribe(&store).await;
    let mut job = RespClient::connect(&store).await;
    // `DBSIZE` makes each script wait for the one before it.
    let commands =
        format!("{COUNT_AND_PUBLISH}\r\nDBSIZE\r\n").repeat(20) + "MULTI\r\nDEL count\r\n";
    job.stream.write_all(commands.as_bytes()).await.unwrap();
    job.read().await;
    drop(job);
    for n in 1..=20 {
        assert_eq!(subscriber.read().await, format!("[message news {n}]"));
    }
    let mut reader = RespClient::connect(&store).await;
    wait_until("the job has ended", async || {
        reader.call("CLIENT LIST").await.matches("addr=").count() == 2
    })
    .await;
    reader.expect("GET count => 20").await;
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_publications_of_steps_reach_another_cell_in_their_order() {
    let dir = tempfile::tempdir().unwrap();
    let home = cells::start(dir.path(), "a").await;
    let other = cells::start(dir.path(), "b").await;
    cells::join(&home, &other).await;
    let lines = ["MULTI", "SET a 1", "PUBLISH news 1", "PUBLISH news 2", "EXEC"];
    let heard = wait_for("the other cell has answered in time", async || {
        let mut subscriber = RespClient::connect(&other).await;
        subscriber.call("SUBSCRIBE news").await;
        let replies = RespClient::connect(&home).await.pipeline(lines.map(str::to_owned)).await;
        if replies[4] == "[OK 1 1]" { read_messages(subscriber, 2).await } else { None }
    })
    .await;
    assert_eq!(heard, ["[message news 1]", "[message news 2]"]);
    home.server.shutdown().await;
    other.server.shutdown().await;
}
