//! Hashes, sets and whole databases by the Redis protocol.

use switchboard_api::v1;
use switchboard_harness::RespClient;

use crate::{
    cluster::TestStores,
    harness::start,
    retries::{retry_unavailable, wait_until},
    values::connect,
};

#[tokio::test(flavor = "multi_thread")]
async fn a_session_of_any_kind_and_size_is_renamed_dumped_and_restored_at_every_node() {
    let mut nodes = TestStores::start().await;
    let mut clients = Vec::new();
    let data = vec![b'x'; 1 << 20];
    for store in &nodes.stores {
        clients.push(RespClient::connect(store).await);
    }
    for (create, read) in [
        ("SET", "STRLEN new => 1048576"),
        ("SADD", "SCARD new => 1"),
        ("HSET", "HSTRLEN new f => 1048576"),
    ] {
        let field = (create == "HSET").then_some(&b"f"[..]);
        let words = [create.as_bytes(), b"old"].into_iter().chain(field).chain([&data[..]]);
        clients[0].call_with(&Vec::from_iter(words)).await;
        let rename = "PEXPIREAT old 99999999999999 => 1\nRENAME old new => OK\nRENAME old new => -ERR no such key";
        clients[1].expect(rename).await;
        clients[2].expect(&format!("{read}\nPEXPIRETIME new => 99999999999999")).await;
        clients.rotate_left(1);
    }
    clients[0].expect("HSET h b 2 a 1 => 2\nGET h => -WRONGTYPE\nSADD h m => -WRONGTYPE").await;
    // The parser reads the escapes that the client has made.
    let dump = clients[1].call("DUMP h").await;
    let steps = format!(
        "RESTORE h 0 \"{dump}\" => -BUSYKEY
         RESTORE copy 99999999999999 \"{dump}\" ABSTTL => OK
         RESTORE damaged 0 \"x{dump}\" => -ERR
         HGETALL copy => [a 1 b 2]
         PEXPIRETIME copy => 99999999999999
         SCAN 0 TYPE hash MATCH c* COUNT 99 => [0 [copy]]"
    );
    clients[2].expect(&steps).await;
    nodes.assert_equal_replicas().await;
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flush_and_hashes_hold_while_the_shards_split() {
    let mut nodes = TestStores::start().await;
    let mut client = RespClient::connect(&nodes.stores[1]).await;
    let operator = connect(&nodes.stores[0]);
    let pairs: String = (0..64).map(|n| format!(" {n} v")).collect();
    client.expect("SELECT 1 => OK").await;
    retry_unavailable(async || {
        let begun =
            operator.begin_split(v1::BeginSplitRequest { to: 8, ..Default::default() }).await;
        begun.map_err(|error| tonic::Status::unavailable(error.to_string()))
    })
    .await;
    let mut rounds = 0;
    wait_until("the split has ended", async || {
        rounds += 1;
        let steps = format!(
            "MSET{pairs} => OK
             FLUSHDB => OK
             KEYS * => []
             SELECT 0 => OK
             HSET h {rounds} v => 1
             SELECT 1 => OK"
        );
        client.expect(&steps).await;
        operator.split_progress().await.is_ok_and(|it| it.hand_overs_left == 0)
    })
    .await;
    client.expect(&format!("DBSIZE => 0\nSELECT 0 => OK\nHLEN h => {rounds}")).await;
    nodes.assert_equal_replicas().await;
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_command_names_all_sessions_and_monitors_count_them() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let mut client = RespClient::connect(&store).await;
    let keys = Vec::from_iter((0..70_000).map(|n| format!("sess:{n}")));
    let with_name = |name: &'static str, words: Vec<_>| [vec![name.as_bytes()], words].concat();
    let pairs = keys.iter().step_by(20).flat_map(|key| [key.as_bytes(), b"v"]).collect();
    assert_eq!(client.call_with(&with_name("MSET", pairs)).await, "OK");
    client.expect("EXPIRE sess:0 9000 => 1\nKEYS sess:2? => [sess:20]").await;
    wait_until("the keyspace is shown", async || {
        client.call("INFO keyspace").await.contains("db0:keys=3500,expires=1,avg_ttl=")
    })
    .await;
    let all = || keys.iter().map(String::as_bytes).collect();
    let values = client.call_with(&with_name("MGET", all())).await;
    assert_eq!((values.matches('v').count(), values.matches("nil").count()), (3_500, 66_500));
    assert_eq!(client.call_with(&with_name("DEL", all())).await, "3500");
    client.expect("DBSIZE => 0").await;
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_that_rename_one_key_at_once_never_lose_it() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let mut one = RespClient::connect(&store).await;
    let mut other = RespClient::connect(&store).await;
    for target in ["a", "b"].repeat(10) {
        one.expect("FLUSHDB => OK\nSET old v => OK").await;
        let command = format!("RENAME old {target}");
        let replies: [_; 2] = tokio::join!(one.call("RENAME old a"), other.call(&command)).into();
        let succeeded = replies.iter().filter(|reply| *reply == "OK").count();
        assert!(succeeded == 1 || (succeeded == 2 && target == "a"), "{replies:?}");
        one.expect("EXISTS old => 0\nEXISTS a b => 1").await;
    }
    store.server.shutdown().await;
}
