//! The leader executes the commands of Redis clients in order, each as one step.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, Ordering},
};

use futures::future::join_all;
use switchboard_api::v1::{self, ValueRef, ValueWrite};
use switchboard_engine::internal::replayed::FORMAT_HASH_TAGS;
use switchboard_harness::RespClient;
use switchboard_sdk::Client;
use switchboard_store::{RespOrder, StoreConfig};
use tempfile::TempDir;

use crate::{
    cluster::TestStores,
    format_rise::in_format,
    harness::{TestStore, config, start_configured},
    retries::wait_until,
    values::connect,
};

const MOVE_ONE: &str = "EVAL \"redis.call('decr', KEYS[1]) return redis.call('incr', KEYS[2])\" 2";
/// Too long for an event loop.
const SLOW_ADD: &str = "EVAL \"local n = redis.call('get', KEYS[1]) or 0 for i = 1, 200000 do end \
                        redis.call('set', KEYS[1], n + 1) return n + 1\" 1";

pub(crate) async fn start_with(change: impl FnOnce(&mut StoreConfig)) -> (TempDir, TestStore) {
    let dir = tempfile::tempdir().unwrap();
    let mut config = StoreConfig { shards: 1, ..config(dir.path()) };
    change(&mut config);
    (dir, start_configured(config).await.unwrap())
}

pub(crate) async fn split(operator: &Client, to: u32) {
    operator
        .begin_split(v1::BeginSplitRequest {
            to,
            force: true,
            dry_run: false,
            ..Default::default()
        })
        .await
        .unwrap();
    let has_ended =
        async || operator.split_progress().await.is_ok_and(|now| now.hand_overs_left == 0);
    wait_until("the split has ended", has_ended).await;
}

/// The values of one commit have the same version.
pub(crate) async fn count_commits(store: &TestStore, keys: usize) -> usize {
    let keys = (0..keys).map(|n| ValueRef::new(format!("k{n}")));
    let client = connect(store);
    let values = join_all(keys.map(|key| client.get_value(key))).await;
    BTreeSet::from_iter(values.into_iter().map(|value| value.unwrap().unwrap().version)).len()
}

#[tokio::test]
async fn ping_has_the_same_replies_in_a_script() {
    let (_dir, store) = start_with(|_| {}).await;
    let steps = r#"EVAL "return redis.call('PING')" 0 => PONG
                   EVAL "return redis.call('PING', 'hello')" 0 => hello
                   EVAL "return redis.call('PING', 'a', 'b')" 0 => -ERR wrong number"#;
    RespClient::connect(&store).await.expect(steps).await;
    store.server.shutdown().await;
}

#[tokio::test]
async fn commands_that_arrive_together_share_a_commit() {
    let (_dir, store) = start_with(|_| {}).await;
    let lines = (0..100).flat_map(|n| [format!("{MOVE_ONE} sum k{n}"), format!("GET k{n}")]);
    assert_eq!(RespClient::connect(&store).await.pipeline(lines).await, ["1"; 200]);
    assert!(count_commits(&store, 100).await < 100);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn in_the_order_of_keys_shards_share_commits_and_each_key_keeps_its_order() {
    let (_dir, store) = start_with(|config| {
        config.shards = 4;
        config.resp_order = RespOrder::Key;
    })
    .await;
    let lines = (0..600).map(|n| format!("INCR k{}", n % 200));
    let sums = Vec::from_iter((0..600).map(|n| (1 + n / 200).to_string()));
    assert_eq!(RespClient::connect(&store).await.pipeline(lines).await, sums);
    assert!(count_commits(&store, 200).await < 100);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn in_the_order_of_keys_nothing_overtakes_a_script_that_declares_no_key() {
    let (_dir, store) = start_with(|config| {
        config.shards = 4;
        config.resp_order = RespOrder::Key;
    })
    .await;
    let count = |n| format!(r#"EVAL "return redis.call('incr', 'k{n}')" 0"#);
    let lines = (0..20).flat_map(|n| [count(n), format!("GET k{n}")]);
    assert_eq!(RespClient::connect(&store).await.pipeline(lines).await, ["1"; 40]);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_is_undone_by_a_limit_of_its_script_and_by_a_wrong_exec() {
    let (_dir, store) = start_with(|_| {}).await;
    let steps = r#"
        MULTI => OK
        SET a 1 => QUEUED
        EVAL "return string.rep('x', 1e9)" 0 => QUEUED
        EXEC => -ERR
        MULTI => OK
        SET a 1 => QUEUED
        EXEC now => -EXECABORT
        GET a => nil"#;
    RespClient::connect(&store).await.expect(steps).await;
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_is_watched_again_counts_once() {
    let (_dir, store) = start_with(|_| {}).await;
    let watch = format!("WATCH{} => OK", " k".repeat(20_000));
    RespClient::connect(&store).await.expect(&watch).await;
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn on_one_shard_any_keys_are_atomic_and_a_refused_step_harms_no_other() {
    let (_dir, store) = start_with(|_| {}).await;
    let steps = r#"
        MSETNX a 1 b 2 => 1
        MSETNX c 3 b 3 => 0
        WATCH a b c => OK
        MULTI => OK
        RENAME a c => QUEUED
        PUBLISH news now => QUEUED
        MGET a b c => QUEUED
        EXEC => [OK 0 [nil 2 1]]
        WATCH a b => OK
        INCR b => 3
        MULTI => OK
        SET a 1 => QUEUED
        EXEC => nil
        WATCH a => OK
        SET a 1 => OK
        DEL a => 1
        MULTI => OK
        EXEC => nil
        EVAL "for _, k in ipairs(KEYS) do redis.call('set', k, ('x'):rep(1e6)) end" 8 a b c d e f g h => -ERR the step
        MULTI => OK
        INCR b => QUEUED
        EVAL "redis.call('set', 'a', 1) return ('x'):rep(1e9)" 0 => QUEUED
        EXEC => -ERR script exceeded
        MGET a b c => [nil 3 1]"#;
    RespClient::connect(&store).await.expect_pipelined(steps).await;
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_step_on_several_keys_that_reads_more_than_64_mib_is_refused_without_effect() {
    let (_dir, store) = start_with(|_| {}).await;
    let mut client = RespClient::connect(&store).await;
    let large = vec![b'x'; 1 << 20];
    assert_eq!(client.call_with(&[b"SET", b"large", &large]).await, "OK");
    // `GETRANGE` reads the whole value, but gives Lua only one byte.
    let read = "EVAL \"redis.call('incr', KEYS[1]) \
                for i = 1, ARGV[1] do redis.call('getrange', KEYS[2], 0, 0) end\" 2 n large";
    let steps = format!(
        "{read} 63 => nil
         {read} 65 => -ERR the step is too large
         GET n => 1"
    );
    client.expect(&steps).await;
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn steps_on_a_key_that_grpc_keeps_writing_get_their_turn_and_lose_nothing() {
    let (_dir, store) = start_with(|_| {}).await;
    let values = connect(&store).values();
    let is_done = AtomicBool::new(false);
    let writers = join_all((0..4).map(async |_| {
        let mut count = 0;
        while !is_done.load(Ordering::Relaxed) {
            values.increment("n", 1, None).await.unwrap();
            count += 1;
        }
        count
    }));
    let mut client = RespClient::connect(&store).await;
    let steps = async {
        for _ in 0..10 {
            let lines = ["INCR n".to_owned(), format!("{SLOW_ADD} n"), format!("{MOVE_ONE} m n")];
            let sums = client.pipeline(lines).await;
            assert!(sums.iter().map(|sum| sum.parse::<u32>().unwrap()).is_sorted(), "{sums:?}");
        }
        is_done.store(true, Ordering::Relaxed);
    };
    let (counts, ()) = tokio::join!(writers, steps);
    assert_eq!(client.call("MGET m n").await, format!("[-10 {}]", 30 + counts.iter().sum::<u32>()));
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_step_sees_one_time_and_a_key_that_keeps_expiring_fails_none() {
    let (_dir, store) = start_with(|_| {}).await;
    let mut client = RespClient::connect(&store).await;
    let slow = "EVAL \"redis.call('set', 'k', 7, 'px', 1) for i = 1, 500000 do end \
                return {redis.call('get', 'k'), redis.call('pttl', 'k')}\" 0";
    assert_eq!(client.call(slow).await, "[7 1]");
    let limiter = "EVAL \"local n = redis.call('incr', 'n') \
                   if n == 1 then redis.call('pexpire', 'n', 3) end return n\" 0";
    let mut previous = 0;
    for reply in client.pipeline(vec![limiter.to_owned(); 1_000]).await {
        let count: u32 = reply.parse().unwrap();
        assert!(count == 1 || count == previous + 1, "{count} after {previous}");
        previous = count;
    }
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pipelines_of_all_nodes_are_atomic_and_run_once_through_elections_and_a_split() {
    let mut nodes = TestStores::start().await;
    let operator = connect(&nodes.stores[0]);
    let is_done = AtomicBool::new(false);
    let clients = join_all(nodes.stores.iter().map(async |store| {
        let mut client = RespClient::connect(store).await;
        let mut sums = Vec::<u32>::new();
        while !is_done.load(Ordering::Relaxed) {
            let pair =
                [format!("{MOVE_ONE} {{u}}:from {{u}}:to"), "MGET {u}:from {u}:to".to_owned()];
            for replies in client.pipeline(pair.into_iter().cycle().take(10)).await.chunks(2) {
                sums.push(replies[0].parse().expect(&replies[0]));
                let (from, to) = replies[1].trim_matches(['[', '-', ']']).split_once(' ').unwrap();
                assert_eq!(from, to);
            }
        }
        assert!(sums.is_sorted());
        sums
    }));
    let changes = async {
        for node in 1..=3 {
            let transfer = async || {
                operator.transfer_leader(switchboard_api::shard_of(b"u", 4), node).await.is_ok()
            };
            wait_until("the lead has moved", transfer).await;
        }
        split(&operator, 8).await;
        is_done.store(true, Ordering::Relaxed);
    };
    let mut sums = tokio::join!(clients, changes).0.concat();
    sums.sort_unstable();
    assert_eq!(sums, Vec::from_iter(1..=sums.len() as u32));
    nodes.assert_equal_replicas().await;
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_sdk_that_knows_no_tags_writes_and_finds_every_key_of_one_tag() {
    let (_dir, store) = start_with(|config| config.shards = 8).await;
    let keys = Vec::from_iter((0..32).map(|n| format!("{{u}}:{n}")));
    let mut writes =
        Vec::from_iter(keys.iter().map(|key| ValueWrite::put(ValueRef::new(key.clone()), "v")));
    ValueWrite::assign_ids(&mut writes, 8, 1, 1);
    let sdk = connect(&store);
    sdk.write_values(writes).await.unwrap();
    for key in &keys {
        assert!(sdk.get_value(ValueRef::new(key.clone())).await.unwrap().is_some(), "{key}");
    }
    let mut client = RespClient::connect(&store).await;
    assert_eq!(client.call("KEYS *").await.split(' ').count(), 32);
    assert_eq!(client.call(&format!("DEL {}", keys.join(" "))).await, "32");
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_split_says_what_it_would_break_and_needs_force() {
    let (_dir, store) = start_with(|_| {}).await;
    let mut client = RespClient::connect(&store).await;
    client
        .expect(&format!("MSET a 1 b 1 => OK\n{MOVE_ONE} a b => 2\n{MOVE_ONE} {{u}}a {{u}}b => 1"))
        .await;
    let operator = connect(&store);
    let request = v1::BeginSplitRequest { to: 2, ..Default::default() };
    let plan =
        operator.begin_split(v1::BeginSplitRequest { dry_run: true, ..request }).await.unwrap();
    assert_eq!(plan.loss.map(|it| (it.divided_count, it.refused_count)), Some((1, 1)));
    let refusal = operator.begin_split(request).await.unwrap_err().to_string();
    assert!(refusal.contains("--force"), "{refusal}");
    split(&operator, 2).await;
    client
        .expect(&format!(
            "{MOVE_ONE} a b => -CROSSSLOT\n{MOVE_ONE} {{u}}a {{u}}b => 2\nMGET a b => [0 2]"
        ))
        .await;
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rise_turns_tags_on_only_where_no_key_would_move() {
    for (shards, after_split) in [(1, "1"), (2, "-CROSSSLOT this cluster has several shards")] {
        let dir = tempfile::tempdir().unwrap();
        let config = StoreConfig { shards, ..config(dir.path()) };
        let old = start_configured(in_format(FORMAT_HASH_TAGS - 1, config.clone())).await.unwrap();
        old.server.shutdown().await;

        let store = start_configured(config).await.unwrap();
        let keys = Vec::from_iter((0..16).map(|n| format!("{{u}}:{n}")));
        let steps = format!("MSET {} 1 => OK", keys.join(" 1 "));
        RespClient::connect(&store).await.expect(&steps).await;
        split(&connect(&store), 4).await;
        let steps =
            format!("EXISTS {} => 16\n{MOVE_ONE} {{u}}a {{u}}b => {after_split}", keys.join(" "));
        RespClient::connect(&store).await.expect(&steps).await;
        store.server.shutdown().await;
    }
}

#[tokio::test]
async fn the_plan_of_a_split_counts_the_steps_that_would_wait_for_another_shard() {
    let (_dir, store) = start_with(|_| {}).await;
    let operator = connect(&store);
    let request =
        v1::BeginSplitRequest { to: 2, dry_run: true, force: false, ..Default::default() };
    let count_waits =
        async || operator.begin_split(request).await.unwrap().loss.unwrap().behind_write_count;
    let mut client = RespClient::connect(&store).await;
    client.pipeline((0..50).map(|n| format!("GET k{n}"))).await;
    client.pipeline((0..50).map(|n| format!("SET {{u}}{n} 1"))).await;
    assert_eq!(count_waits().await, 0);
    client.pipeline((0..50).map(|n| format!("SET k{n} 1"))).await;
    assert!((1..50).contains(&count_waits().await));
    store.server.shutdown().await;
}
