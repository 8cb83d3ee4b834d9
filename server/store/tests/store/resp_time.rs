//! `TIME` has microseconds, and no two steps of a shard see the same one.
//!
//! The clocks of these stores stand still, so all steps fall into one millisecond.

use std::sync::Arc;

use switchboard_engine::ManualClock;
use switchboard_harness::RespClient;
use switchboard_store::{Environment, StoreConfig};

use crate::{
    cluster::TestStores,
    harness::{TestStore, config, member_config, start_at, start_in},
    resp_steps::split,
    retries::wait_until,
    values::connect,
};

const NOW_MS: u64 = 1_700_000_000_000;
const READ_TIME: &str = "EVAL \"return redis.call('TIME')\" 1";
/// Too long for an event loop.
const READ_TIME_SLOWLY: &str = "EVAL \"for i = 1, 200000 do end return redis.call('TIME')\" 1";
/// Allows five attempts a minute, and names each by its time.
const ATTEMPT: &str = "EVAL \"local now = redis.call('TIME') \
    local micros = now[1] * 1000000 + now[2] \
    redis.call('ZREMRANGEBYSCORE', KEYS[1], '-inf', micros - 60000000) \
    if redis.call('ZCARD', KEYS[1]) >= 5 then return 0 end \
    redis.call('ZADD', KEYS[1], micros, now[1] .. ':' .. now[2]) \
    return 1\" 1 attempts";

async fn start_stopped_at(unix_ms: u64, config: StoreConfig) -> TestStore {
    let mut environment = Environment::default();
    environment.clock = Arc::new(ManualClock::at_unix_ms(unix_ms));
    start_in(environment, config).await.expect("the store starts")
}

/// Sends a command `count` times at once, and returns the times in its replies in microseconds.
async fn read_times(store: &TestStore, command: &str, count: usize) -> Vec<u64> {
    let replies = RespClient::connect(store).await.pipeline(vec![command.to_owned(); count]).await;
    let parse = |reply: &String| {
        let (seconds, micros) = reply.trim_matches(['[', ']']).split_once(' ').expect(reply);
        seconds.parse::<u64>().expect(reply) * 1_000_000 + micros.parse::<u64>().expect(reply)
    };
    replies.iter().map(parse).collect()
}

#[track_caller]
fn assert_rising(times: &[u64]) {
    assert!(times.is_sorted_by(|earlier, later| earlier < later), "{times:?}");
    assert!(times.iter().all(|time| time.abs_diff(NOW_MS * 1_000) < 1_000_000), "{times:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_limiter_that_names_attempts_by_their_time_counts_all_attempts_of_one_millisecond() {
    let dir = tempfile::tempdir().unwrap();
    let store = start_stopped_at(NOW_MS, config(dir.path())).await;
    let replies = RespClient::connect(&store).await.pipeline(vec![ATTEMPT.to_owned(); 300]).await;
    assert_eq!(replies[..5], ["1"; 5]);
    assert_eq!(replies[5..], ["0"; 295]);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_times_that_a_node_tells_without_an_executor_rise() {
    let dir = tempfile::tempdir().unwrap();
    let config = StoreConfig { shards: 4, ..config(dir.path()) };
    let store = start_stopped_at(NOW_MS, config).await;
    let mut times = read_times(&store, "TIME", 20).await;
    // With several shards, no executor takes a script without keys.
    times.extend(read_times(&store, "EVAL \"return redis.call('TIME')\" 0", 20).await);
    assert_rising(&times);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_times_of_quick_and_slow_steps_rise_through_a_flush_and_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut times = Vec::new();
    for behind_ms in [0, 0, 100] {
        let clock = Arc::new(ManualClock::at_unix_ms(NOW_MS - behind_ms));
        let store = start_at(dir.path(), clock).await;
        // More steps than a millisecond has microseconds.
        times.extend(read_times(&store, &format!("{READ_TIME} key"), 1_100).await);
        times.extend(read_times(&store, &format!("{READ_TIME_SLOWLY} key"), 2).await);
        RespClient::connect(&store).await.expect("DBSIZE => 0\nFLUSHALL => OK").await;
        store.server.shutdown().await;
    }
    assert_rising(&times);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_times_of_steps_rise_through_elections_and_a_split_although_the_clocks_differ() {
    let mut nodes = TestStores::default();
    for (node_id, clock_ms) in (1..).zip([NOW_MS + 200, NOW_MS, NOW_MS - 200]) {
        let dir = tempfile::tempdir().unwrap();
        nodes.push(start_stopped_at(clock_ms, member_config(dir.path(), node_id)).await, dir);
    }
    let mut nodes = nodes.form_cluster().await;
    let operator = connect(&nodes.stores[0]);
    // The split leaves one of these keys in its shard, and moves the other one.
    let shard_of = |key: &String, shards| switchboard_api::shard_of(key.as_bytes(), shards);
    let mut keys = Vec::from_iter((0..100).map(|n| format!("key-{n}")));
    let shard = shard_of(&keys[0], 4);
    keys.retain(|key| shard_of(key, 4) == shard);
    keys.sort_by_key(|key| shard_of(key, 8));
    keys.dedup_by_key(|key| shard_of(key, 8));
    assert_eq!(keys.len(), 2);

    let mut before_split = Vec::new();
    for node in [1, 2, 3, 1] {
        let transfer = async || operator.transfer_leader(shard, node).await.is_ok();
        wait_until("the lead has moved", transfer).await;
        for (store, key) in nodes.stores.iter().zip(keys.iter().cycle()) {
            before_split.extend(read_times(store, &format!("{READ_TIME} {key}"), 5).await);
        }
    }
    split(&operator, 8).await;
    for key in &keys {
        let after_split = read_times(&nodes.stores[1], &format!("{READ_TIME} {key}"), 5).await;
        assert_rising(&[&before_split[..], &after_split].concat());
    }
    nodes.assert_equal_replicas().await;
    nodes.shutdown().await;
}
