//! The key-value store by gRPC and by HTTP.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use serde_json::json;
use switchboard_api::{
    limits::{VALUE_BYTES_MAX, VALUE_KEY_BYTES_MAX},
    v1::{
        self, ValueRef, ValueWrite, value_service_client::ValueServiceClient,
        watch_values_response::Change,
    },
};
use switchboard_engine::ManualClock;
use switchboard_harness::RespClient;
use switchboard_sdk::{Client, ClientOptions};

use crate::{
    cluster::TestStores,
    harness::{TestStore, address, single, start, start_at},
    http_api::{assert_valid, create_back_end},
    resp_steps::start_with,
    retries::{DEADLINE, expect_refusal, retry_unavailable, wait_for},
};

pub(crate) fn connect(store: &TestStore) -> Client {
    let address = address(&store.server, "store-grpc").to_string();
    Client::connect(&[address], ClientOptions::default().with_deadline(DEADLINE)).unwrap()
}

pub(crate) async fn write_at(
    store: &TestStore,
    write: ValueWrite,
) -> v1::write_values_response::Result {
    let mut values = ValueServiceClient::new(store.channel.clone());
    let request = v1::WriteValuesRequest { writes: vec![write] };
    wait_for("an outcome", async || {
        let result = single(values.write(request.clone()).await.ok()?.into_inner().results);
        (result.status() == v1::ItemStatus::Ok).then_some(result)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_answers_and_a_repeated_write_takes_effect_once() {
    let mut nodes = TestStores::start().await;
    let add = ValueWrite::increment(ValueRef::new("n"), 1);
    let add = ValueWrite { request_id: vec![1; 16].into(), ..add };
    write_at(&nodes.stores[0], ValueWrite::put(ValueRef::new("large"), vec![7; VALUE_BYTES_MAX]))
        .await;
    for store in &nodes.stores {
        assert_eq!(write_at(store, add.clone()).await.number, 1);
        // Together, the answers exceed one message between nodes.
        let request =
            v1::GetValuesRequest { keys: vec![ValueRef::new("large"); 5], ..Default::default() };
        let read = async |_| {
            let mut values = ValueServiceClient::new(store.channel.clone());
            let results = wait_for("values", async || {
                let results = values.get(request.clone()).await.ok()?.into_inner().results;
                results
                    .iter()
                    .all(|it| it.status() != v1::ItemStatus::Unavailable)
                    .then_some(results)
            });
            let sizes = results.await.into_iter().filter_map(|it| Some(it.value?.data.len()));
            assert!(sizes.eq([VALUE_BYTES_MAX]));
        };
        join_all((0..10).map(read)).await;
    }
    nodes.assert_equal_replicas().await;
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scan_merges_the_shards_in_order_whatever_ends_a_page() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let keys: Vec<_> = (0..60).map(|n| format!("k{n:02}")).collect();
    for (n, key) in keys.iter().enumerate() {
        let data = vec![1; if n < 6 { VALUE_BYTES_MAX } else { 1 }];
        write_at(&store, ValueWrite::put(ValueRef::new(key.clone()), data)).await;
    }
    let mut values = ValueServiceClient::new(store.channel.clone());
    let mut request = v1::ScanValuesRequest { limit: 7, ..Default::default() };
    let mut listed = Vec::new();
    while listed.is_empty() || request.after.is_some() {
        let page =
            retry_unavailable(async || values.scan(request.clone()).await).await.into_inner();
        assert!(
            page.values.len() <= 7
                && page.values.iter().all(|it| it.data.len() == it.size as usize)
        );
        listed.extend(page.values.into_iter().map(|it| it.key));
        request.after = page.next_after;
    }
    assert_eq!(listed, keys);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_default_client_scans_a_large_hash_that_follows_long_keys() {
    let (_dir, store) = start_with(|config| config.shards = 1).await;
    // Together, the keys and the hash exceed 4 MiB.
    for number in 0..50 {
        let key = ValueRef::new(format!("{number:0VALUE_KEY_BYTES_MAX$}"));
        write_at(&store, ValueWrite::put(key, "")).await;
    }
    let mut redis = RespClient::connect(&store).await;
    let data = vec![7_u8; 1_000_000];
    for field in ["a", "b", "c", "d"] {
        let words: [&[u8]; 4] = [b"HSET", b"hash", field.as_bytes(), &data];
        assert_eq!(redis.call_with(&words).await, "1");
    }
    write_at(&store, ValueWrite::put(ValueRef::new("last"), "v")).await;

    let mut values = ValueServiceClient::new(store.channel.clone());
    let mut request = v1::ScanValuesRequest::default();
    for expected_len in [50, 1, 1] {
        let page =
            retry_unavailable(async || values.scan(request.clone()).await).await.into_inner();
        assert_eq!(page.values.len(), expected_len);
        assert!(page.values.iter().all(|value| value.data.len() == value.size as usize));
        request.after = page.next_after;
    }
    assert_eq!(request.after, None);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_default_client_steps_over_a_hash_above_its_limit_and_the_sdk_gets_it_whole() {
    let (_dir, store) = start_with(|config| config.shards = 1).await;
    let mut redis = RespClient::connect(&store).await;
    let data = vec![7_u8; 1_000_000];
    for field in ["a", "b", "c", "d", "e"] {
        let words: [&[u8]; 4] = [b"HSET", b"hash", field.as_bytes(), &data];
        assert_eq!(redis.call_with(&words).await, "1");
    }
    write_at(&store, ValueWrite::put(ValueRef::new("last"), "v")).await;

    let mut values = ValueServiceClient::new(store.channel.clone());
    let refusal =
        expect_refusal(async || values.scan(v1::ScanValuesRequest::default()).await).await;
    assert_eq!(refusal.code(), tonic::Code::OutOfRange);
    let request = v1::ScanValuesRequest { limit: 1, without_data: true, ..Default::default() };
    let listed = retry_unavailable(async || values.scan(request.clone()).await).await.into_inner();
    assert_eq!(listed.values[0].key, "hash");
    let request = v1::ScanValuesRequest { after: listed.next_after, ..Default::default() };
    let rest = retry_unavailable(async || values.scan(request.clone()).await).await.into_inner();
    assert_eq!(rest.values[0].data, "v");

    let whole = connect(&store).scan_values(v1::ScanValuesRequest::default()).await.unwrap();
    assert_eq!(whole.values[0].data.len(), listed.values[0].size as usize);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_that_was_seen_expired_stays_gone_when_the_clock_goes_back() {
    let dir = tempfile::tempdir().unwrap();
    let clock = Arc::new(ManualClock::at_unix_ms(1 << 41));
    let store = start_at(dir.path(), clock.clone()).await;
    let client = connect(&store);
    let key = ValueRef::new("k");
    let ttl = Duration::from_secs(1);
    let mut watch = client.watch_values(key.clone());
    assert_eq!(watch.next().await.unwrap().change(), Change::Started);
    client.write_value(ValueWrite::put(key.clone(), "v").with_ttl(ttl)).await.unwrap();
    assert_eq!(client.get_value(key.clone()).await.unwrap().unwrap().ttl_ms, 1_000);
    clock.advance(ttl);
    assert_eq!(client.get_value(key.clone()).await, Ok(None));
    clock.set_unix_ms(1 << 41);
    assert_eq!(client.get_value(key).await, Ok(None));
    for change in [Change::Written, Change::Expired] {
        assert_eq!(watch.next().await.unwrap().change(), change);
    }
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_that_a_scan_has_left_out_stays_gone_after_a_restart_with_an_earlier_clock() {
    let dir = tempfile::tempdir().unwrap();
    let clock = Arc::new(ManualClock::at_unix_ms(1 << 41));
    let store = start_at(dir.path(), clock.clone()).await;
    let ttl = Duration::from_secs(60);
    write_at(&store, ValueWrite::put(ValueRef::new("k"), "v").with_ttl(ttl)).await;
    let count = async |store: &TestStore| {
        let mut values = ValueServiceClient::new(store.channel.clone());
        let scan = async || values.scan(v1::ScanValuesRequest::default()).await;
        retry_unavailable(scan).await.into_inner().values.len()
    };
    assert_eq!(count(&store).await, 1);
    clock.advance(ttl);
    assert_eq!(count(&store).await, 0);
    store.server.shutdown().await;
    let store = start_at(dir.path(), Arc::new(ManualClock::at_unix_ms(1 << 41))).await;
    assert_eq!(count(&store).await, 0);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_back_end_keeps_logins_and_logs_a_user_out_everywhere() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let (shop, _) = create_back_end(&store, &["values"]).await;
    let all = "/v1/values?user=ann+b";
    let one = "/v1/values/a%2F%FF?user=ann%20b";
    let create = r#"{"text": "x", "if_version": "0", "ttl_ms": 3600000, "id": "1"}"#;
    let created = shop.request("PUT", one, create).await.json;
    assert_valid("WrittenValue", &created);
    let repeat = create.replace("3600000", "3599000");
    assert_eq!(shop.request("PUT", one, &repeat).await.json, created);
    let largest = json!({ "text": "\0".repeat(VALUE_BYTES_MAX) }).to_string();
    assert_eq!(shop.request("PUT", "/v1/values/z", &largest).await.status, 200);
    let added = shop.request("POST", "/v1/values/n/increment?user=ann+b", r#"{"by": -2}"#).await;
    assert_eq!(added.json["number"], -2);
    for (method, path, body, refusal) in [
        ("PUT", one, r#"{"text": "y", "if_version": "0"}"#, (409, "CONDITION_FAILED")),
        ("PUT", one, r#"{"text": "y", "ttl_ms": 0}"#, (400, "INVALID_WRITE")),
        ("POST", "/v1/values/z/increment", r#"{"by": 1}"#, (409, "NOT_AN_INTEGER")),
        ("POST", "/v1/values/n/touch", r#"{"ttl_ms": 1}"#, (404, "NOT_FOUND")),
        ("DELETE", "/v1/values", "", (400, "INVALID_WRITE")),
        ("DELETE", "/v1/values/z?user=", "", (400, "USER_LENGTH")),
        ("DELETE", "/v1/values?user=ann+b&key=n", "", (400, "UNKNOWN_PARAMETER")),
    ] {
        let (status, reason) = shop.expect_refusal(method, path, body).await;
        assert_eq!((status, &*reason), refusal, "{method} {path}");
    }
    let listed = shop.request("GET", all, "").await.json;
    assert_valid("Values", &listed);
    assert_eq!(listed["values"][0], shop.request("GET", one, "").await.json);
    assert_eq!(listed["values"][0]["key_base64"], "YS//");
    assert_eq!(shop.request("DELETE", all, "").await.json["deleted"], 2);
    assert_eq!(shop.expect_refusal("GET", one, "").await.0, 404);
    store.server.shutdown().await;
}
