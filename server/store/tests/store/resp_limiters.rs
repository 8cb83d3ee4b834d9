//! Sorted sets and long keys, which limiters, locks and lists of revoked tokens need.

use bytes::Bytes;
use switchboard_api::{
    limits::{RESPONSE_BYTES_MAX, VALUE_KEY_BYTES_MAX},
    v1::{self, ValueRef},
};
use switchboard_harness::RespClient;

use crate::{
    cluster::TestStores,
    resp_steps::{split, start_with},
    values::connect,
};

#[tokio::test(flavor = "multi_thread")]
async fn a_sliding_window_counts_the_attempts_at_all_nodes_and_through_a_split() {
    let mut nodes = TestStores::start().await;
    let attempts = [(0.0, 1), (10.0, 2), (20.0, 3), (65.0, 3), (75.5, 3), (200.0, 1)];
    for (number, (time, count)) in attempts.into_iter().enumerate() {
        if number == 3 {
            split(&connect(&nodes.stores[0]), 8).await;
        }
        let commands = [
            "MULTI".to_owned(),
            format!("ZREMRANGEBYSCORE attempts -inf ({}", time - 60.0),
            format!("ZADD attempts {time} at-{time}"),
            "EXPIRE attempts 6000".to_owned(),
            "ZCARD attempts".to_owned(),
            "EXEC".to_owned(),
        ];
        let replies = RespClient::connect(&nodes.stores[number % 3]).await.pipeline(commands).await;
        assert!(replies[5].ends_with(&format!(" 1 1 {count}]")), "{replies:?}");
    }
    nodes.assert_equal_replicas().await;
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sorted_sets_answer_like_those_of_redis_and_bad_input_changes_nothing() {
    let (_dir, store) = start_with(|_| {}).await;
    let steps = r#"
        ZADD z 2 b 1 a 2 c -inf low 0.1 a => 4
        EXPIREAT z 4000000000 => 1
        ZADD z GT CH 1 b 3 c 1e300 high => 2
        ZADD z 5 a nan b => -ERR value is not a valid float
        ZADD z 1e400 a => -ERR value is not a valid float
        ZADD z NX XX 1 a => -ERR XX and NX
        ZINCRBY z inf low => -ERR resulting score is not a number
        ZREMRANGEBYSCORE z 0 x => -ERR min or max is not a float
        ZRANGE z 0 -1 WITHSCORES => [low -inf a 0.1 b 2 c 3 high 1e+300]
        ZRANGE z (3 -inf BYSCORE REV LIMIT 1 5 => [a low]
        ZREVRANGE z 1 -3 => [c b]
        ZRANGE z 9223372036854775807 -9223372036854775808 REV => []
        ZCOUNT z (0.1 3 => 2
        ZREVRANK z c WITHSCORE => [1 3]
        ZMSCORE z b none => [2 nil]
        ZSCAN z 0 MATCH l* => [0 [low -inf]]
        EVAL "return redis.call('zincrby', KEYS[1], 0.2, 'a')" 1 z => 0.30000000000000004
        ZPOPMAX z 2 => [high 1e+300 c 3]
        EVAL "return redis.call('restore', 'copy', 0, redis.call('dump', 'z'))" 0 => OK
        ZREMRANGEBYRANK z 0 0 => 1
        RENAME z y => OK
        EXPIRETIME y => 4000000000
        TYPE y => zset
        SADD y a => -WRONGTYPE
        ZREM y a b none => 2
        EXISTS y => 0
        WATCH copy => OK
        ZADD copy 2 b => 0
        MULTI => OK
        ZRANGEBYSCORE copy -inf +inf => QUEUED
        EXEC => [[low a b]]
        ZADD names 1 a 2 b 3 c 3 d => 4
        ZRANGE names [b (d BYLEX => [b c]
        ZRANGE names [d (b BYLEX REV => [d c]
        SADD s a b => 2
        SADD t b c => 2
        ZADD s 1 a => -WRONGTYPE
        SUNIONSTORE copy s t none => 3
        SMEMBERS copy => [a b c]"#;
    RespClient::connect(&store).await.expect_pipelined(steps).await;
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_command_removes_more_members_than_one_write_could_name() {
    let (_dir, store) = start_with(|_| {}).await;
    let mut client = RespClient::connect(&store).await;
    let adds = (0..300).map(|number| format!("ZADD revoked {number} {number:08000}"));
    assert_eq!(client.pipeline(adds).await, ["1"; 300]);
    client.expect("ZREMRANGEBYSCORE revoked -inf 289 => 290\nZCARD revoked => 10").await;
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_of_some_kib_is_kept_as_a_key_and_listed_in_pages_that_fit() {
    let (_dir, store) = start_with(|config| config.shards = 4).await;
    let mut client = RespClient::connect(&store).await;
    for length in [900, 1_400, 4_000, VALUE_KEY_BYTES_MAX] {
        let start = "e".repeat(length - 1);
        let steps =
            format!("SETEX {start}a 6000 1 => OK\nEXISTS {start}a => 1\nGET {start}b => nil");
        client.expect(&steps).await;
    }
    let keys = Vec::from_iter((0..600).map(|number| format!("{number:0VALUE_KEY_BYTES_MAX$}")));
    client.expect("SELECT 1 => OK").await;
    assert_eq!(client.pipeline(keys.iter().map(|key| format!("SET {key} 1"))).await, ["OK"; 600]);
    assert_eq!(client.call("SCAN 0 COUNT 1000").await.split(' ').count(), 1 + keys.len());

    let sdk = connect(&store);
    let prefix = Some(ValueRef { namespace: "1".into(), ..ValueRef::default() });
    let mut request = v1::ScanValuesRequest { prefix, limit: 1_024, ..Default::default() };
    let mut listed = Vec::<Bytes>::new();
    while listed.len() < keys.len() {
        let page = sdk.scan_values(request.clone()).await.unwrap();
        assert!(page.values.len() * VALUE_KEY_BYTES_MAX < RESPONSE_BYTES_MAX / 2);
        listed.extend(page.values.into_iter().map(|value| value.key));
        request.after = page.next_after;
    }
    assert!(listed == keys);
    let range = sdk.values().in_namespace("1").range(&keys[598][..].., 5).await.unwrap();
    assert!(range.iter().map(|value| value.key()).eq(keys[598..].iter().map(String::as_bytes)));
    store.server.shutdown().await;
}
