//! Kept expiries on one node, by gRPC. `expiries/clusters.rs` has several nodes and cells.

mod clusters;

use std::{collections::BTreeSet, time::Duration};

use futures::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use serde_json::json;
use switchboard_api::{
    limits::VALUE_BYTES_MAX,
    shard_of,
    v1::{self, ValueRef, ValueWrite, expiry_service_client::ExpiryServiceClient},
};
use switchboard_engine::{
    Fields, ValueError,
    internal::{Command, SetExpiryRule, ShardRange},
};
use switchboard_harness::RespClient;
use switchboard_node::limits::WAITING_TAKES_MAX;
use switchboard_process::tls::{CertificateAuthority, CertificateRole};
use switchboard_sdk::{Client, ClientOptions};
use switchboard_store::StoreConfig;
use tonic::{Code, transport::Channel};

use crate::{
    backup::{back_up, restore_into},
    harness::{TestStore, address, assert_error, config, single, start},
    http_api::create_back_end,
    resp_steps::{split, start_with},
    retries::{DEADLINE, retry_unavailable, wait_for, wait_until},
    roles::issue,
    values::{connect, write_at},
};

const CARTS: &str = "carts";
const INSTANT: Duration = Duration::from_millis(1);
/// Longer than every test.
const LONG_LEASE_MS: u64 = 3_600_000;
const LONG_WAIT_MS: u64 = 60_000;

fn expiries(store: &TestStore) -> ExpiryServiceClient<Channel> {
    ExpiryServiceClient::new(store.channel.clone())
}

fn rule(namespace: &'static str) -> v1::KeepExpiredRequest {
    v1::KeepExpiredRequest { namespace: namespace.into(), ..Default::default() }
}

fn take_request(max: u32, wait_ms: u64) -> v1::TakeExpiredRequest {
    v1::TakeExpiredRequest { namespace: CARTS.into(), max, lease_ms: LONG_LEASE_MS, wait_ms }
}

async fn keep(store: &TestStore, rule: v1::KeepExpiredRequest) {
    retry_unavailable(async || expiries(store).keep(rule.clone()).await).await;
}

async fn take(store: &TestStore, request: v1::TakeExpiredRequest) -> Vec<v1::ExpiredValue> {
    let take = async || expiries(store).take(request.clone()).await;
    retry_unavailable(take).await.into_inner().expired
}

async fn ack(store: &TestStore, expired: &[v1::ExpiredValue]) {
    let receipts = expired.iter().map(|it| it.receipt.clone()).collect();
    let request = v1::AckExpiredRequest { namespace: CARTS.into(), receipts };
    retry_unavailable(async || expiries(store).ack(request.clone()).await).await;
}

async fn list_rules(store: &TestStore) -> Vec<v1::list_expiry_rules_response::Rule> {
    let list = async || expiries(store).list_rules(v1::ListExpiryRulesRequest {}).await;
    retry_unavailable(list).await.into_inner().rules
}

async fn wait_for_notices(store: &TestStore, count: usize) {
    let has_count = async || single(list_rules(store).await).notices == count as u64;
    wait_until("the notices are counted", has_count).await;
}

fn name_carts(count: usize) -> BTreeSet<String> {
    (0..count).map(|n| format!("cart-{n}")).collect()
}

async fn put_expiring(store: &TestStore, key: &str, data: Vec<u8>) {
    let name = ValueRef { namespace: CARTS.into(), ..ValueRef::new(key.to_owned()) };
    write_at(store, ValueWrite::put(name, data).with_ttl(INSTANT)).await;
}

/// Writes values that have their key as their data, and expire at once.
async fn expire_all(store: &TestStore, keys: &BTreeSet<String>) {
    for key in keys {
        put_expiring(store, key, key.clone().into()).await;
    }
}

fn list_keys(expired: &[v1::ExpiredValue]) -> BTreeSet<String> {
    expired.iter().map(|it| String::from_utf8(it.key.to_vec()).unwrap()).collect()
}

/// Takes notices until it has seen each of `keys`. A new leader may give one again.
async fn take_all(store: &TestStore, keys: &BTreeSet<String>) -> Vec<v1::ExpiredValue> {
    let mut taken = Vec::new();
    wait_until("all notices have come", async || {
        taken.extend(take(store, take_request(0, LONG_WAIT_MS)).await);
        list_keys(&taken).is_superset(keys)
    })
    .await;
    assert_eq!(&list_keys(&taken), keys);
    taken
}

#[tokio::test(flavor = "multi_thread")]
async fn a_take_leases_only_what_it_returns_and_no_shard_waits_behind_a_backlog() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    keep(&store, rule(CARTS)).await;
    let is_in = |shard| move |key: &String| shard_of(key.as_bytes(), 4) == shard;
    let backlog = BTreeSet::from_iter(name_carts(1_000).into_iter().filter(is_in(0)).take(60));
    let late = BTreeSet::from_iter(name_carts(1_000).into_iter().filter(is_in(3)).take(1));
    expire_all(&store, &backlog).await;
    expire_all(&store, &late).await;
    wait_for_notices(&store, 61).await;

    let mut taken = Vec::new();
    for _ in 0..50 {
        taken.push(single(take(&store, take_request(1, 0)).await));
    }
    assert!(list_keys(&taken).is_superset(&late));
    taken.extend(take(&store, take_request(0, 0)).await);
    assert_eq!((taken.len(), list_keys(&taken)), (61, &backlog | &late));
    assert!(taken.iter().all(|it| it.data == it.key && it.version > 0 && it.expired_at_ms > 0));

    let groups = store.server.node().replicas.shard_replicas();
    let applied = || Vec::from_iter(groups.iter().map(|group| group.shard().applied()));
    let before = applied();
    assert_eq!(take(&store, take_request(0, 120)).await, []);
    assert_eq!(applied(), before, "a take writes nothing");

    let elsewhere = v1::AckExpiredRequest {
        namespace: "other".into(),
        receipts: taken.iter().map(|it| it.receipt.clone()).collect(),
    };
    expiries(&store).ack(elsewhere).await.unwrap();
    wait_for_notices(&store, 61).await;
    ack(&store, &taken).await;
    ack(&store, &taken).await;
    wait_for_notices(&store, 0).await;
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_notices_of_several_shards_never_exceed_a_response() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    keep(&store, rule(CARTS)).await;
    let keys = name_carts(8);
    for key in &keys {
        put_expiring(&store, key, vec![7; VALUE_BYTES_MAX]).await;
    }
    let taken = take_all(&store, &keys).await;
    assert_eq!(taken.len(), keys.len());
    assert!(taken.iter().all(|it| it.data == vec![7; VALUE_BYTES_MAX]));
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_values_of_a_redis_client_give_notices_unless_they_are_deleted() {
    let (_dir, store) = start_with(|config| config.shards = 4).await;
    keep(&store, rule("")).await;
    let script = "SET bought x EX 3600 => OK\nDEL bought => 1\nSET text hello PX 1 => OK\n\
                  HSET hash name ann => 1\nPEXPIRE hash 1 => 1";
    RespClient::connect(&store).await.expect(script).await;
    let request = v1::TakeExpiredRequest { namespace: "".into(), ..take_request(0, LONG_WAIT_MS) };
    let mut taken = Vec::new();
    while taken.len() < 2 {
        taken.extend(take(&store, request.clone()).await);
    }
    taken.sort_by_key(|it| it.key.clone());
    let [hash, text] = &taken[..] else { panic!("{taken:?}") };
    assert_eq!((&text.key[..], &text.data[..]), (&b"text"[..], &b"hello"[..]));
    assert_eq!(hash.kind(), v1::ValueKind::Hash);
    let fields = Fields::decode(&hash.data).unwrap();
    assert_eq!(Vec::from_iter(fields.iter()), [(&b"name"[..], &b"ann"[..])]);
    assert_eq!(single(list_rules(&store).await).notices, 2);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_rule_and_bad_input_are_errors_that_say_what_to_do() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let refuse_take =
        async |request: v1::TakeExpiredRequest| expiries(&store).take(request).await.unwrap_err();
    let missing = refuse_take(take_request(0, LONG_WAIT_MS)).await;
    assert_error(&missing, Code::FailedPrecondition, "NO_EXPIRY_RULE", false);
    assert!(missing.message().contains("switchboard value keep-expired"), "{missing:?}");

    keep(&store, rule(CARTS)).await;
    let command = SetExpiryRule {
        namespace: CARTS.into(),
        lifetime_ms: 0,
        range: ShardRange::new(2, 4).unwrap(),
    };
    let group = store.server.node().replicas.shard_replica(2).unwrap();
    switchboard_node::propose(&group, Command::SetExpiryRule(command)).await.unwrap();
    let partial = refuse_take(take_request(0, 0)).await;
    assert!(partial.message().starts_with("shard 2 does not keep"), "{partial:?}");
    assert_eq!(single(list_rules(&store).await).shards_without_rule, 1);
    keep(&store, rule(CARTS)).await;
    assert_eq!(take(&store, take_request(0, 0)).await, []);

    let mut client = expiries(&store);
    let receipts = vec!["not a receipt".to_owned()];
    for refusal in [
        refuse_take(take_request(1_001, 0)).await,
        refuse_take(take_request(0, u64::MAX)).await,
        refuse_take(v1::TakeExpiredRequest { lease_ms: u64::MAX, ..take_request(0, 0) }).await,
        client.ack(v1::AckExpiredRequest { namespace: CARTS.into(), receipts }).await.unwrap_err(),
        client.keep(rule("switchboard.unacknowledged")).await.unwrap_err(),
        client.keep(v1::KeepExpiredRequest { lifetime_ms: 1, ..rule(CARTS) }).await.unwrap_err(),
        client
            .keep(v1::KeepExpiredRequest { lifetime_ms: 5_000, off: true, ..rule(CARTS) })
            .await
            .unwrap_err(),
    ] {
        assert_error(&refusal, Code::InvalidArgument, "INVALID", false);
    }
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_attempt_to_remove_a_rule_leaves_the_notices_of_the_next_rule() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let off = v1::KeepExpiredRequest { off: true, request_id: vec![1; 16].into(), ..rule(CARTS) };
    keep(&store, rule(CARTS)).await;
    expire_all(&store, &name_carts(8)).await;
    wait_for_notices(&store, 8).await;
    keep(&store, off.clone()).await;
    assert_eq!(list_rules(&store).await, []);

    keep(&store, rule(CARTS)).await;
    expire_all(&store, &name_carts(3)).await;
    keep(&store, off.clone()).await;
    split(&connect(&store), 8).await;
    keep(&store, off).await;
    take_all(&store, &name_carts(3)).await;
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_takes_are_bounded_and_hold_up_neither_other_calls_nor_a_shutdown() {
    let (_dir, store) = start_with(|_| {}).await;
    keep(&store, rule(CARTS)).await;
    let begin_take = |_| {
        let mut client = expiries(&store);
        async move { client.take(take_request(1, LONG_WAIT_MS)).await }
    };
    let mut takes = FuturesUnordered::from_iter((0..=WAITING_TAKES_MAX).map(begin_take));
    let refusal = takes.next().await.unwrap().unwrap_err();
    assert_error(&refusal, Code::ResourceExhausted, "TOO_MANY_WATCHES", true);

    expire_all(&store, &name_carts(1)).await;
    let taken = takes.next().await.unwrap().unwrap().into_inner().expired;
    assert_eq!(list_keys(&taken), name_carts(1));
    assert!(takes.next().now_or_never().is_none());

    assert!(store.server.shutdown().await, "no call has outlasted the shutdown");
    while let Some(ended) = takes.next().await {
        assert_error(&ended.unwrap_err(), Code::Unavailable, "STOPPING", true);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_notices_of_a_backup_come_again_after_a_restore() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(&dir.path().join("old")).await;
    keep(&store, rule(CARTS)).await;
    let keys = name_carts(12);
    expire_all(&store, &keys).await;
    let taken = take_all(&store, &keys).await;
    let backup = back_up(&mut store).await;
    ack(&store, &taken).await;
    store.server.shutdown().await;

    restore_into(&backup, &dir.path().join("new")).unwrap();
    let store = start(&dir.path().join("new")).await;
    let again = take_all(&store, &keys).await;
    assert!(again.len() == taken.len() && again.iter().all(|it| taken.contains(it)));
    ack(&store, &taken).await;
    wait_for_notices(&store, 0).await;
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_worker_an_alarm_comes_first_and_then_only_that_namespace_refuses_values() {
    let (_dir, mut store) = start_with(|it| it.limits.value_memory_bytes_max = 1 << 20).await;
    let values = connect(&store).values();
    keep(&store, rule("")).await;
    values.put("live", "x", None).await.unwrap();
    let expire = async |keys: std::ops::Range<u32>| {
        for key in keys {
            match values.put(key.to_string(), [7; 4_000], INSTANT).await {
                Ok(_) | Err(ValueError::TooManyExpired { .. }) => {}
                Err(error) => panic!("{error}"),
            }
        }
    };
    let mut cluster = store.cluster.clone();
    let mut wait_for_alarm = async |words: &str| {
        wait_for(words, async || {
            let status = cluster.status(v1::StatusRequest {}).await.unwrap().into_inner();
            status.alarms.iter().any(|text| text.contains(words)).then_some(status)
        })
        .await
    };
    expire(0..20).await;
    let early = wait_for_alarm("of the memory at which it refuses").await;
    assert!(
        early.alarm_names.contains(&"notices".to_owned()) && early.refusing_alarm_names.is_empty()
    );
    expire(20..80).await;
    assert_eq!(
        wait_for_alarm("the namespace refuses new values").await.refusing_alarm_names,
        ["notices"]
    );

    wait_until("the namespace refuses new values", async || {
        values.delete("new").await.unwrap();
        matches!(values.put("new", "x", None).await, Err(ValueError::TooManyExpired { .. }))
    })
    .await;
    let mut redis = RespClient::connect(&store).await;
    let refusal = redis.call("SET new x").await;
    assert!(refusal.contains("OOM") && refusal.contains("expired"), "{refusal}");
    redis.expect("DEL live => 1\nSELECT 1 => OK\nSET new x => OK").await;
    let (back_end, _) = create_back_end(&store, &["values"]).await;
    let body = json!({"text": "x"}).to_string();
    let refusal = back_end.request("PUT", "/v1/values/new", &body).await;
    assert!(refusal.text.contains("TOO_MANY_EXPIRED"), "{}", refusal.text);

    let taken = values.take_expired(switchboard_engine::TakeOptions::new()).await.unwrap();
    values.ack_expired(&taken).await.unwrap();
    values.put("new", "x", None).await.unwrap();
    let status = store.cluster.status(v1::StatusRequest {}).await.unwrap().into_inner();
    assert!(!status.alarm_names.contains(&"notices".to_owned()), "{:?}", status.alarms);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_quarter_holds_for_all_shards_together() {
    const LIMIT: u64 = 4 << 20;
    const CART: [u8; 4_000] = [7; 4_000];
    let (_dir, store) = start_with(|config| {
        config.shards = 16;
        config.limits.value_memory_bytes_max = LIMIT;
    })
    .await;
    let values = connect(&store).values();
    keep(&store, rule("")).await;
    values.put("live", "x", None).await.unwrap();
    // Near the end, the namespace may refuse some of these.
    let count = (LIMIT * 28 / 100) as usize / CART.len();
    for (index, key) in name_carts(count).iter().enumerate() {
        let put = values.put(key, CART, INSTANT).await;
        assert!(put.is_ok() || index > count * 3 / 4, "{put:?}");
    }
    wait_until("the namespace refuses new values", async || {
        values.delete("new").await.unwrap();
        matches!(values.put("new", "x", None).await, Err(ValueError::TooManyExpired { .. }))
    })
    .await;
    let mut redis = RespClient::connect(&store).await;
    for command in ["SET new x", "MSET live y a 1 b 2 c 3"] {
        let refusal = redis.call(command).await;
        assert!(refusal.contains("too many expired values"), "{refusal}");
    }
    redis.expect("GET live => x\nSET live z => OK").await;
    values.in_namespace("other").put("new", "x", None).await.unwrap();
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn notices_need_the_role_of_their_values_or_messages() {
    use CertificateRole::{Application, Chat, Gateway, Node, Operator};
    let dir = tempfile::tempdir().unwrap();
    let authority = CertificateAuthority::create(dir.path(), "CA", 1).unwrap();
    let credentials = issue(&authority, Node);
    let config = StoreConfig { credentials, ..config(&dir.path().join("data")) };
    let server = switchboard_store::start(config).await.unwrap();
    let addresses = [address(&server, "store-grpc").to_string()];
    let [application, chat, gateway, operator] =
        [Application, Chat, Gateway, Operator].map(|role| {
            let credentials = issue(&authority, role).load().unwrap();
            let options = ClientOptions::default().with_deadline(DEADLINE);
            Client::connect(&addresses, options.with_credentials(credentials)).unwrap()
        });
    application.keep_expired(rule(CARTS)).await.unwrap();
    assert!(application.keep_expired(rule("switchboard.upload")).await.is_err());
    assert!(chat.keep_expired(rule(CARTS)).await.is_err());
    operator.keep_expired(rule("switchboard.upload")).await.unwrap();
    assert_eq!(single(application.list_expiry_rules().await.unwrap()).namespace, CARTS);

    for (namespace, expected) in [
        (CARTS, [true, false, false, true]),
        ("switchboard.upload", [false, false, false, true]),
        ("switchboard.unacknowledged", [false, true, false, true]),
    ] {
        for (client, is_permitted) in
            [&application, &chat, &gateway, &operator].iter().zip(expected)
        {
            let take = v1::TakeExpiredRequest { namespace: namespace.into(), ..Default::default() };
            let ack = v1::AckExpiredRequest { namespace: namespace.into(), receipts: Vec::new() };
            assert_eq!(client.take_expired(take).await.is_ok(), is_permitted, "{namespace}");
            assert_eq!(client.ack_expired(ack).await.is_ok(), is_permitted, "{namespace}");
        }
    }
    server.shutdown().await;
}
