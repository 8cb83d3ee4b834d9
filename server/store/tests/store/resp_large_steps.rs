//! Within one shard or hash tag, a step that writes is atomic or is refused whole.

use std::cell::Cell;

use switchboard_engine::internal::Formats;
use switchboard_harness::RespClient;
use tempfile::TempDir;

use crate::{
    cluster::TestStores,
    harness::TestStore,
    resp_steps::{count_commits, start_with},
};

const MIB: usize = 1 << 20;

/// A node that still divides large steps.
pub(crate) async fn start_in_format_10(value_memory_bytes: u64) -> (TempDir, TestStore) {
    start_with(|config| {
        config.formats = Formats { newest: 10, ..Formats::OF_THIS_BUILD };
        config.limits.value_memory_bytes_max = value_memory_bytes;
    })
    .await
}

pub(crate) fn in_transaction(lines: impl Iterator<Item = String>) -> impl Iterator<Item = String> {
    ["MULTI".to_owned()].into_iter().chain(lines).chain(["EXEC".to_owned()])
}

/// Sets the keys `PREFIX0`, `PREFIX1` and so on to 1 MiB each, with one `MSET`.
async fn set_mebibytes(client: &mut RespClient, prefix: &str, count: usize) -> String {
    let value = vec![b'x'; MIB];
    let keys = Vec::from_iter((0..count).map(|n| format!("{prefix}{n}")));
    let mut words: Vec<&[u8]> = vec![b"MSET"];
    for key in &keys {
        words.extend([key.as_bytes(), &value]);
    }
    client.call_with(&words).await
}

#[track_caller]
fn assert_names_the_limit(reply: &str) {
    assert!(reply.starts_with("-ERR the step is too large"), "{reply:.200}");
    assert!(reply.contains("7 MiB") && reply.contains("transaction=False"), "{reply}");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_reader_sees_half_of_a_large_transaction() {
    const PRICES: usize = 2_000;
    let (_dir, store) = start_with(|_| {}).await;
    let mut writer = RespClient::connect(&store).await;
    let mut reader = RespClient::connect(&store).await;
    let is_writing = Cell::new(true);
    let write = async {
        for edition in ["1", "2"] {
            let price = edition.repeat(1_000);
            let puts = (0..PRICES).map(|n| format!("SET k{n} {price}"));
            let reply = writer.pipeline(in_transaction(puts)).await.pop().unwrap();
            assert_eq!(reply, format!("[{}]", ["OK"; PRICES].join(" ")));
        }
        is_writing.set(false);
    };
    let read = async {
        while is_writing.get() {
            let reply = reader.call(&format!("MGET k0 k{}", PRICES - 1)).await;
            let (first, last) = reply.trim_matches(['[', ']']).split_once(' ').unwrap();
            assert_eq!(first, last);
        }
    };
    tokio::join!(write, read);
    assert_eq!(count_commits(&store, PRICES).await, 1);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn six_mib_of_one_tag_are_atomic_through_every_node_and_more_than_seven_are_refused() {
    let mut nodes = TestStores::start().await;
    for store in &nodes.stores {
        let mut client = RespClient::connect(store).await;
        assert_names_the_limit(&set_mebibytes(&mut client, "{u}:refused", 8).await);
        assert_eq!(set_mebibytes(&mut client, "{u}:", 6).await, "OK");
        client.expect("STRLEN {u}:5 => 1048576\nDBSIZE => 6").await;
        assert!(client.call("INFO stats").await.contains("divided_steps:0"));
    }
    nodes.assert_equal_replicas().await;
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_whose_effects_or_replies_pass_the_limit_writes_nothing() {
    let (_dir, store) = start_with(|_| {}).await;
    let mut client = RespClient::connect(&store).await;
    assert_eq!(set_mebibytes(&mut client, "large", 1).await, "OK");
    let paddings = Vec::from_iter((0..8).map(|n| format!("SETRANGE k{n} {MIB} x")));
    let mut reads = vec!["GET large0".to_owned(); 13];
    reads.extend(["SET k0 x".to_owned(), "PUBLISH news now".to_owned()]);
    for commands in [paddings, reads] {
        let replies = client.pipeline(in_transaction(commands.into_iter())).await;
        assert_names_the_limit(replies.last().unwrap());
        client.expect("DBSIZE => 1").await;
    }
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_write_on_too_many_keys_is_refused() {
    let (_dir, store) = start_with(|_| {}).await;
    let mut client = RespClient::connect(&store).await;
    let keys = Vec::from_iter((0..=65_536).map(|n| format!("{n:020}")));
    let mut words: Vec<&[u8]> = vec![b"MSET"];
    for key in &keys {
        words.extend([key.as_bytes(), b"x"]);
    }
    assert_names_the_limit(&client.call_with(&words).await);
    client.expect("DBSIZE => 0").await;
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deletions_and_reads_beyond_the_limit_go_key_by_key() {
    let (_dir, store) = start_with(|_| {}).await;
    let mut client = RespClient::connect(&store).await;
    let keys = Vec::from_iter((0..1_000).map(|n| format!("{n:08000}")));
    let build = |name: &'static str| {
        Vec::from_iter([name].into_iter().chain(keys.iter().map(String::as_str)).map(str::as_bytes))
    };
    let put_last = format!("SET {} x => OK", keys[999]);
    client.expect(&put_last).await;
    assert_eq!(client.call_with(&build("EXISTS")).await, "1");
    assert_eq!(client.call_with(&build("UNLINK")).await, "1");
    // So django-redis deletes by a pattern.
    client.expect(&put_last).await;
    let deletions = keys.iter().map(|key| format!("DEL {key}"));
    let reply = client.pipeline(in_transaction(deletions)).await.pop().unwrap();
    assert!(reply.ends_with("0 0 1]"), "{reply:.200}");
    assert!(client.call("INFO stats").await.contains("divided_steps:3"));
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_of_different_tags_on_several_shards_have_no_common_limit() {
    let (_dir, store) = start_with(|config| config.shards = 4).await;
    let mut client = RespClient::connect(&store).await;
    assert_eq!(set_mebibytes(&mut client, "k", 8).await, "OK");
    client.expect("DBSIZE => 8").await;
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_on_a_whole_database_shares_its_transaction_with_no_other_command_on_keys() {
    let (_dir, store) = start_with(|_| {}).await;
    let mut client = RespClient::connect(&store).await;
    client.expect("SET old 1 => OK").await;
    for command in ["FLUSHDB", "FLUSHALL", "KEYS *", "SCAN 0", "DBSIZE"] {
        for other in ["SET new 1", "EVAL \"return redis.call('del', 'old')\" 0", "FLUSHDB"] {
            let steps = format!(
                "MULTI => OK
                 {command} => QUEUED
                 {other} => QUEUED
                 SELECT 1 => QUEUED
                 EXEC => -ERR a transaction with KEYS
                 KEYS * => [old]"
            );
            client.expect_pipelined(&steps).await;
        }
    }
    let alone = "MULTI => OK\nPING => QUEUED\nFLUSHDB => QUEUED\nEXEC => [PONG OK]\nDBSIZE => 0";
    client.expect(alone).await;
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn memory_usage_does_not_divide_a_transaction() {
    let (_dir, store) = start_with(|_| {}).await;
    let commands = ["SET k0 1", "MEMORY USAGE k0", "SET k1 1"].map(str::to_owned);
    RespClient::connect(&store).await.pipeline(in_transaction(commands.into_iter())).await;
    assert_eq!(count_commits(&store, 2).await, 1);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn format_10_logs_no_long_entry_and_divides_steps() {
    let (_dir, store) = start_in_format_10(64 << 20).await;
    let mut client = RespClient::connect(&store).await;
    assert_eq!(set_mebibytes(&mut client, "k", 2).await, "OK");
    assert_eq!(count_commits(&store, 2).await, 2);
    let steps = r#"
        EVAL "for _, k in ipairs(KEYS) do redis.call('set', k, ('x'):rep(1e6)) end" 2 a b => -ERR the step
        MULTI => OK
        SET d 1 => QUEUED
        DBSIZE => QUEUED
        DEL d => QUEUED
        EXEC => [OK 3 1]"#;
    client.expect(steps).await;
    assert!(client.call("INFO stats").await.contains("divided_steps:2"));
    store.server.shutdown().await;
}
