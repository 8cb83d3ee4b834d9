//! Publications and the events of keys.

use switchboard_harness::RespClient;
use tokio::io::AsyncReadExt as _;

use crate::{cluster::TestStores, harness::start, retries::wait_until};

#[tokio::test(flavor = "multi_thread")]
async fn publications_and_removals_reach_the_subscribers_of_another_node() {
    // Once a script has published, a change of leaders may close the subscribers.
    let nodes = TestStores::start_with_steady_leaders().await;
    let mut writer = RespClient::connect(&nodes.stores[0]).await;
    let mut reader = RespClient::connect(&nodes.stores[1]).await;
    let steps = "CONFIG SET notify-keyspace-events E$ => -ERR CONFIG SET failed
                 CONFIG SET notify-keyspace-events Egx => OK
                 SELECT 3 => OK";
    writer.expect(steps).await;
    let steps = "CONFIG GET notify* => [notify-keyspace-events gxE]
                 PSUBSCRIBE __keyevent@*__:* => [psubscribe __keyevent@*__:* 1]
                 SUBSCRIBE news => [subscribe news 2]
                 GET k => -ERR Can't execute 'get'";
    reader.expect(steps).await;
    for (commands, publication) in [
        ("PUBLISH news one", "[message news one]"),
        ("EVAL \"redis.call('publish', 'news', 'two')\" 0", "[message news two]"),
        (
            "SET f v;FLUSHDB;SADD old m;RENAME old k;SREM k m",
            "[pmessage __keyevent@*__:* __keyevent@3__:del k]",
        ),
        ("SET k v PX 1", "[pmessage __keyevent@*__:* __keyevent@3__:expired k]"),
    ] {
        for command in commands.split(';') {
            writer.call(command).await;
        }
        assert_eq!(reader.read().await, publication);
    }
    reader.expect("RESET => RESET\nGET k => nil").await;
    writer.expect("PUBLISH news three => 0").await;
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_subscribers_of_all_nodes_are_counted_and_sharded_channels_stay_apart() {
    // Once a script has published, a change of leaders may close the subscribers.
    let nodes = TestStores::start_with_steady_leaders().await;
    let mut subscribers = Vec::new();
    for store in &nodes.stores {
        let mut subscriber = RespClient::connect(store).await;
        let steps = "SUBSCRIBE requests => [subscribe requests 1]
                     SSUBSCRIBE room => [ssubscribe room 1]
                     PSUBSCRIBE r* => [psubscribe r* 2]";
        subscriber.expect(steps).await;
        subscribers.push(subscriber);
    }
    subscribers[2]
        .expect("SUBSCRIBE own => [subscribe own 3]\nSUNSUBSCRIBE => [sunsubscribe room 0]")
        .await;
    let mut client = RespClient::connect(&nodes.stores[0]).await;
    // A node that is slow to answer is left out.
    for (command, expected) in [
        ("PUBSUB NUMSUB requests room requests", "[requests 3 room 0 requests 3]"),
        ("PUBSUB SHARDNUMSUB room requests", "[room 2 requests 0]"),
        ("PUBSUB CHANNELS", "[own requests]"),
        ("PUBSUB CHANNELS o*", "[own]"),
        ("PUBSUB SHARDCHANNELS", "[room]"),
        ("PUBSUB NUMPAT", "1"),
    ] {
        wait_until(command, async || client.call(command).await == expected).await;
    }
    client.call("SPUBLISH room one").await;
    client.call("EVAL \"redis.call('spublish', 'room', 'two')\" 0").await;
    for subscriber in &mut subscribers[..2] {
        assert_eq!(subscriber.read().await, "[smessage room one]");
        assert_eq!(subscriber.read().await, "[smessage room two]");
    }
    subscribers[2].expect("PING => [pong ]").await;
    client.expect("WAIT 2 0 => 1\nROLE => [master 0 []]").await;
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscriber_that_does_not_read_is_dropped_and_delays_nobody() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let mut writer = RespClient::connect(&store).await;
    let mut reader = RespClient::connect(&store).await;
    reader.expect("SUBSCRIBE news => [subscribe news 1]").await;
    let message = vec![b'x'; 1 << 20];
    wait_until("the subscriber is gone", async || {
        writer.call_with(&[b"PUBLISH", b"news", &message]).await == "0"
    })
    .await;
    // The connection ends, whether or not the system still delivers what it had taken.
    let _ = reader.stream.read_to_end(&mut Vec::new()).await;
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscriber_hears_of_every_key_of_a_large_del_and_of_a_mass_expiry() {
    const KEYS: usize = 10_000;
    let nodes = TestStores::start_with_steady_leaders().await;
    let mut writer = RespClient::connect(&nodes.stores[0]).await;
    writer.expect("CONFIG SET notify-keyspace-events Egx => OK").await;
    let mut readers = Vec::new();
    for store in &nodes.stores[..2] {
        let mut reader = RespClient::connect(store).await;
        reader.expect("PSUBSCRIBE __keyevent@* => [psubscribe __keyevent@* 1]").await;
        readers.push(reader);
    }
    // The tag puts all keys into one shard, so that one entry removes them.
    let keys = Vec::from_iter((0..KEYS).map(|number| format!("{{tag}}{number:05}")));
    let pairs = keys.iter().flat_map(|key| [key.as_bytes(), b"v"]);
    let set_all = Vec::from_iter([&b"MSET"[..]].into_iter().chain(pairs));
    let delete_all =
        Vec::from_iter([&b"DEL"[..]].into_iter().chain(keys.iter().map(String::as_bytes)));
    for event in ["del", "expired"] {
        assert_eq!(writer.call_with(&set_all).await, "OK");
        if event == "del" {
            assert_eq!(writer.call_with(&delete_all).await, KEYS.to_string());
        } else {
            let replies =
                writer.pipeline(keys.iter().map(|key| format!("PEXPIRE {key} 300"))).await;
            assert!(replies.iter().all(|reply| reply == "1"));
        }
        for reader in &mut readers {
            let mut heard = Vec::new();
            for _ in 0..KEYS {
                heard.push(reader.read().await);
            }
            heard.sort_unstable();
            let describe = |key| format!("[pmessage __keyevent@* __keyevent@0__:{event} {key}]");
            assert!(heard.into_iter().eq(keys.iter().map(describe)), "{event}");
        }
    }
    nodes.shutdown().await;
}
