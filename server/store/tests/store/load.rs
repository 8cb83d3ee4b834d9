//! The view of the load: what it counts, and who sees its keys and users.

use serde_json::{Value, json};
use switchboard_api::{
    shard_of,
    v1::{self, ValueRef, ValueWrite, register_request::Kind},
};
use switchboard_harness::RespClient;

use crate::{
    cluster::{TestStores, fetch_message_ids, send},
    harness::{TestStore, device, start},
    http_api::{BackEnd, assert_valid, create_back_end, send_request},
    resp_diagnosis::SLOW_SCRIPT,
    resp_steps::{split, start_with},
    retries::{wait_for, wait_until},
    values::{connect, write_at},
};

async fn sign_in(store: &TestStore) -> BackEnd {
    create_back_end(store, &["cluster:read", "users:read", "values"]).await.0
}

async fn read_load(operator: &BackEnd) -> Value {
    let load = operator.request("GET", "/v1/cluster/load", "").await.json;
    assert_valid("Load", &load);
    load
}

/// The entry of a list that has this value in `field`, or `null`.
fn find<'a>(list: &'a Value, field: &str, value: &str) -> &'a Value {
    list.as_array().unwrap().iter().find(|it| it[field] == value).unwrap_or(&Value::Null)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quiet_node_counts_each_key_and_user_of_every_interface() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let (shop, _) = create_back_end(&store, &["values", "users:read"]).await;
    write_at(&store, ValueWrite::put(ValueRef::new("cart"), "1")).await;
    let mut redis = RespClient::connect(&store).await;
    let steps = "GET cart => 1
                 MSET other no-key cart 2 => OK
                 EVAL 'return 1' 1 cart no-key => 1
                 AUTH no-key => -WRONGPASS
                 SELECT 3 => OK
                 GET third => nil";
    redis.expect(steps).await;
    shop.request("GET", "/v1/values/cart", "").await;
    shop.request("GET", "/v1/values/own?namespace=n&user=anna", "").await;
    shop.request("GET", "/v1/users/bob", "").await;
    let gateway = store.register("gateway", Kind::Gateway).await;
    store.claim(gateway, device("carol", 1), 1).await;
    send(&mut store, "dora", 1).await;
    fetch_message_ids(&mut store, "emil").await;
    let request = v1::LocateRequest { users: vec!["fritz".into()], ..Default::default() };
    store.sessions.locate(request).await.unwrap();

    let load = read_load(&sign_in(&store).await).await;
    let cart = &load["keys"][0];
    assert_eq!((&cart["key"], &cart["shard"]), (&json!("cart"), &json!(shard_of(b"cart", 4))));
    assert!(cart["requests"].as_u64() >= Some(5), "{load}");
    assert_eq!(find(&load["keys"], "key", "third")["namespace"], "3", "{load}");
    assert_eq!(find(&load["keys"], "key", "own")["user"], "anna", "{load}");
    assert!(!load.to_string().contains("no-key"), "{load}");
    for user in ["anna", "bob", "carol", "dora", "emil", "fritz"] {
        let shard = shard_of(user.as_bytes(), 4);
        assert_eq!(find(&load["users"], "user", user)["shard"], shard, "{user}: {load}");
    }
    let of_redis = find(&load["clients"], "interface", "redis");
    let connection = redis.stream.get_ref().local_addr().unwrap().to_string();
    assert_eq!(of_redis["requests"], 7, "{load}");
    assert_eq!(of_redis["busiest_connection"]["address"], connection);
    assert_eq!(find(&load["clients"], "interface", "http")["name"], "shop");
    assert_eq!(find(&load["clients"], "interface", "grpc")["host"], "127.0.0.1");
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_key_of_a_transaction_has_all_of_its_requests() {
    let (_dir, store) = start_with(|_| {}).await;
    let steps = ["MULTI", "INCR hits", "EXPIRE hits 60", "EXEC", "multi", "discard"];
    RespClient::connect(&store).await.pipeline(steps.map(str::to_owned)).await;
    let load = read_load(&sign_in(&store).await).await;
    for counted in [&load, &load["keys"][0], &load["shards"][0]] {
        assert_eq!(counted["requests"], 2, "{load}");
    }
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_counts_once_in_a_cluster_and_a_silent_node_is_named() {
    let mut nodes = TestStores::start().await;
    let operator = sign_in(&nodes.stores[0]).await;
    for store in &nodes.stores {
        RespClient::connect(store).await.pipeline(vec!["INCR hot".to_owned(); 10]).await;
    }
    let load = wait_for("all nodes answer", async || {
        Some(read_load(&operator).await).filter(|load| load["silent_nodes"] == json!([]))
    })
    .await;
    assert_eq!((&load["requests"], &load["keys"][0]["requests"]), (&json!(30), &json!(30)));

    nodes.stores.pop().unwrap().server.shutdown().await;
    let load = wait_for("only node 3 is silent", async || {
        Some(read_load(&operator).await).filter(|load| load["silent_nodes"] == json!([3]))
    })
    .await;
    assert_eq!(load["keys"][0]["requests"], 20, "{load}");
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_node_estimates_its_requests_and_keeps_them_through_a_split() {
    let (_dir, store) = start_with(|_| {}).await;
    let mut redis = RespClient::connect(&store).await;
    let read = |n| if n % 4 == 0 { "GET hot".to_owned() } else { format!("GET cold-{n}") };
    redis.pipeline((0..60_000).map(read)).await;
    split(&connect(&store), 4).await;
    let load = connect(&store).read_load().await.unwrap();
    assert!(load.requests.abs_diff(60_000) < 3_000, "{}", load.requests);
    let hot = &load.keys[0];
    assert!(hot.requests.abs_diff(15_000) < 1_500, "{}", hot.requests);
    assert_eq!((hot.shard, load.shards.len()), (shard_of(b"hot", 4), 4));
    assert_eq!(load.shards[hot.shard as usize].indivisible_requests, hot.requests);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_and_users_reach_only_the_callers_who_may_read_them() {
    let (_dir, store) = start_with(|_| {}).await;
    let (shop, _) = create_back_end(&store, &["values"]).await;
    shop.request("GET", "/v1/values/secret-key?user=secret-user&namespace=secret-key", "").await;
    let mut redis = RespClient::connect(&store).await;
    redis.call(&format!("EVAL {SLOW_SCRIPT} 1 secret-key")).await;
    for (scopes, has_keys, has_users) in [
        (&["cluster:read"][..], false, false),
        (&["cluster:read", "values"], true, false),
        (&["cluster:read", "users:read"], false, true),
    ] {
        let (operator, _) = create_back_end(&store, scopes).await;
        let load = operator.request("GET", "/v1/cluster/load", "").await;
        assert_valid("Load", &load.json);
        assert_eq!(load.text.contains("secret-key"), has_keys, "{}", load.text);
        assert_eq!(load.text.contains("secret-user"), has_users, "{}", load.text);
        assert_eq!(find(&load.json["slow_calls"], "command", "eval")["node"], 1);
    }
    let (viewer, _) = create_back_end(&store, &["cluster:read"]).await;
    let headers = format!("Host: store\r\nAuthorization: Bearer {}", viewer.key);
    for path in ["/", "/metrics", "/v1/cluster", "/v1/cluster/overview"] {
        let text = send_request(viewer.store, ("GET", path), &headers, "").await.text;
        assert!(text.contains("shard") && !text.contains("secret-"), "{path}: {text}");
    }
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slowlog_shows_a_client_only_the_keys_and_users_that_it_may_read() {
    let secrets = tempfile::tempdir().unwrap();
    let file = secrets.path().join("password");
    std::fs::write(&file, "word").unwrap();
    let (_dir, store) = start_with(|config| config.resp_password_file = Some(file)).await;
    let mut redis = RespClient::connect(&store).await;
    redis.expect("SLOWLOG GET => -NOAUTH\nCLIENT KILL TYPE normal => -NOAUTH").await;
    let (of_values, _) = create_back_end(&store, &["values"]).await;
    let (of_both, _) = create_back_end(&store, &["values", "users:read"]).await;

    // Large calls by gRPC are slow sooner or later.
    let name = ValueRef { user: "owner".into(), ..ValueRef::new("secret-key") };
    let writes = vec![ValueWrite::put(name, vec![0; 1_000]); 1_000];
    let ack =
        v1::ack_request::Item { device: Some(device("secret-user", 1)), ..Default::default() };
    let acks = v1::AckRequest { items: vec![ack; 1_000], ..Default::default() };
    let values = v1::value_service_client::ValueServiceClient::new(store.channel.clone());
    redis.expect(&format!("AUTH {} => OK", of_both.key)).await;
    wait_until("both calls are in the log", async || {
        let write = |_| async {
            let _ = values.clone().write(v1::WriteValuesRequest { writes: writes.clone() }).await;
        };
        let acknowledge = |_| async {
            let _ = store.mailboxes.clone().ack(acks.clone()).await;
        };
        futures::future::join_all((0..4).map(write)).await;
        futures::future::join_all((0..4).map(acknowledge)).await;
        let log = redis.call("SLOWLOG GET -1").await;
        log.contains("[Write secret-key]") && log.contains("[Ack secret-user]")
    })
    .await;

    redis.expect(&format!("AUTH {} => OK", of_values.key)).await;
    let log = redis.call("SLOWLOG GET -1").await;
    assert!(log.contains("[Write secret-key]") && log.contains("[Ack]"), "{log}");
    redis.expect("RESET => RESET\nAUTH word => OK").await;
    let log = redis.call("SLOWLOG GET -1").await;
    assert!(log.contains("[Write]") && !log.contains("secret"), "{log}");
    store.server.shutdown().await;
}
