//! Kept expiries by HTTP.

use std::time::Duration;

use serde_json::{Value, json};
use switchboard_api::v1::RevokeApiKeyRequest;
use switchboard_harness::RespClient;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use crate::{
    harness::start,
    http_api::{BackEnd, api_key_client, assert_valid, create_back_end},
};

const CONTINUE: &str = "HTTP/1.1 100 Continue\r\n\r\n";
const DEADLINES: &str = "switchboard.unacknowledged";
/// Just below the longest wait.
const EARLY_END: Duration = Duration::from_secs(50);

async fn post(shop: &BackEnd, path: &str, body: Value) -> Value {
    let response = shop.request("POST", &format!("/v1/{path}"), &body.to_string()).await;
    assert_eq!(response.status, 200, "{path}: {}", response.text);
    response.json
}

async fn take(shop: &BackEnd, request: Value) -> Vec<Value> {
    let answer = post(shop, "expired/take", request).await;
    assert_valid("Notices", &answer);
    answer["expired"].as_array().unwrap().clone()
}

async fn put_cart(shop: &BackEnd) -> Value {
    let body = r#"{"text": "tea", "ttl_ms": 1}"#;
    shop.request("PUT", "/v1/values/cart?namespace=carts&user=ann", body).await.json
}

/// Begins the longest wait, and leaves the answer unread. The node has checked the key by then.
async fn begin_take(shop: &BackEnd) -> TcpStream {
    let body = r#"{"namespace": "carts", "wait_ms": 60000, "lease_ms": 3600000}"#;
    let head = format!(
        "POST /v1/expired/take HTTP/1.1\r\nHost: store\r\nAuthorization: Bearer {}\r\n\
         Connection: close\r\nExpect: 100-continue\r\nContent-Length: {}\r\n\r\n",
        shop.key,
        body.len()
    );
    let mut stream = TcpStream::connect(shop.store).await.unwrap();
    stream.write_all(head.as_bytes()).await.unwrap();
    // A shutdown closes a connection without an answer, unless its request has been read.
    let mut interim = [0_u8; CONTINUE.len()];
    stream.read_exact(&mut interim).await.unwrap();
    assert_eq!(String::from_utf8_lossy(&interim), CONTINUE);
    stream.write_all(body.as_bytes()).await.unwrap();
    stream
}

async fn read_answer(mut stream: TcpStream) -> String {
    let mut answer = String::new();
    let read = timeout(EARLY_END, stream.read_to_string(&mut answer));
    read.await.expect("the wait ends early").unwrap();
    answer
}

#[tokio::test(flavor = "multi_thread")]
async fn a_notice_comes_again_until_it_is_acknowledged() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let (shop, _) = create_back_end(&store, &["values"]).await;
    let rule = post(&shop, "expired/keep", json!({ "namespace": "carts" })).await;
    assert_eq!(rule, json!({ "lifetime_ms": 7 * 86_400_000 }));
    let written = put_cart(&shop).await;

    let first = take(&shop, json!({ "namespace": "carts", "lease_ms": 1 })).await;
    let [notice] = &first[..] else { panic!("{first:?}") };
    assert_eq!([&notice["user"], &notice["key"], &notice["text"]], ["ann", "cart", "tea"]);
    assert_eq!(notice["version"], written["version"]);
    assert_eq!(take(&shop, json!({ "namespace": "carts", "lease_ms": 1 })).await, first);

    let ack = json!({ "namespace": "carts", "receipts": [notice["receipt"]] });
    post(&shop, "expired/ack", ack.clone()).await;
    post(&shop, "expired/ack", ack).await;
    assert!(take(&shop, json!({ "namespace": "carts", "wait_ms": 50 })).await.is_empty());

    post(&shop, "expired/keep", json!({ "namespace": "carts", "off": true })).await;
    let refusal = shop.expect_refusal("POST", "/v1/expired/take", r#"{"namespace":"carts"}"#).await;
    assert_eq!(refusal, (409, "NO_EXPIRY_RULE".to_owned()));
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn values_of_every_kind_come_whole() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let (shop, _) = create_back_end(&store, &["values"]).await;
    post(&shop, "expired/keep", json!({ "namespace": "" })).await;
    let large = "x".repeat(1_500_000);
    let mut redis = RespClient::connect(&store).await;
    redis.call_with(&[b"SET", b"\xff", b"\xfe", b"PX", b"1"]).await;
    redis.call_with(&[b"SET", b"large", large.as_bytes(), b"PX", b"1"]).await;
    redis.call_with(&[b"HSET", b"hash", b"a", b"1", b"\xff", b"\xfe"]).await;
    redis.call("SADD set a b").await;
    redis.call("ZADD sorted inf a 1.5 b").await;
    for key in ["hash", "set", "sorted"] {
        redis.call(&format!("PEXPIRE {key} 1")).await;
    }

    let mut notices = Vec::new();
    while notices.len() < 5 {
        let taken = take(&shop, json!({ "namespace": "", "lease_ms": 3_600_000 })).await;
        assert!(!taken.is_empty());
        notices.extend(taken);
    }
    for notice in &mut notices {
        let fields = notice.as_object_mut().unwrap();
        assert_eq!(fields.remove("user"), Some(Value::Null));
        fields.retain(|name, _| !["version", "expired_at_ms", "receipt"].contains(&name.as_str()));
    }
    let fields = json!([{ "name": "a", "text": "1" }, { "name_base64": "/w==", "base64": "/g==" }]);
    let scores = json!([{ "text": "b", "score": "1.5" }, { "text": "a", "score": "inf" }]);
    for expected in [
        json!({ "key_base64": "/w==", "base64": "/g==" }),
        json!({ "key": "large", "text": large }),
        json!({ "key": "hash", "kind": "hash", "fields": fields }),
        json!({ "key": "set", "kind": "set", "members": [{ "text": "a" }, { "text": "b" }] }),
        json!({ "key": "sorted", "kind": "sorted_set", "members": scores }),
    ] {
        assert!(notices.contains(&expected), "{}", expected["key"]);
    }
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deadlines_need_the_scope_of_messages_and_values_their_own() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let (mailer, _) = create_back_end(&store, &["messages:send"]).await;
    let (shop, _) = create_back_end(&store, &["values"]).await;
    let (reader, _) = create_back_end(&store, &["users:read"]).await;
    for (caller, namespace) in [(&mailer, "carts"), (&shop, DEADLINES), (&reader, DEADLINES)] {
        let take = json!({ "namespace": namespace }).to_string();
        let ack = json!({ "namespace": namespace, "receipts": [] }).to_string();
        assert_eq!(caller.expect_refusal("POST", "/v1/expired/take", &take).await.0, 403);
        assert_eq!(caller.expect_refusal("POST", "/v1/expired/ack", &ack).await.0, 403);
    }
    let keep = mailer.expect_refusal("POST", "/v1/expired/keep", r#"{"namespace":"carts"}"#).await;
    assert_eq!(keep.0, 403);

    let message =
        json!({ "to": "bob", "from": "ann", "text": "hi", "ack_within_ms": 1, "note": "order 7" });
    let sent = post(&mailer, "messages", message).await;
    let notices = take(&mailer, json!({ "namespace": DEADLINES, "lease_ms": 1 })).await;
    let [notice] = &notices[..] else { panic!("{notices:?}") };
    assert_eq!([&notice["user"], &notice["from"], &notice["text"]], ["bob", "ann", "order 7"]);
    assert_eq!(notice["id"], sent["id"]);
    let ack = json!({ "namespace": DEADLINES, "receipts": [notice["receipt"]] });
    post(&mailer, "expired/ack", ack).await;
    assert!(take(&mailer, json!({ "namespace": DEADLINES, "wait_ms": 50 })).await.is_empty());
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_ends_when_its_client_hangs_up_or_its_node_stops() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let (shop, _) = create_back_end(&store, &["values"]).await;
    post(&shop, "expired/keep", json!({ "namespace": "carts" })).await;
    let mut gone = begin_take(&shop).await;
    gone.shutdown().await.unwrap();
    assert!(read_answer(gone).await.ends_with(r#"{"expired":[]}"#));

    let waiting = begin_take(&shop).await;
    put_cart(&shop).await;
    assert!(read_answer(waiting).await.contains(r#""text":"tea""#));

    let waiting = begin_take(&shop).await;
    assert!(take(&shop, json!({ "namespace": "carts", "wait_ms": 50 })).await.is_empty());
    let (answer, _) = tokio::join!(read_answer(waiting), store.server.shutdown());
    assert!(answer.starts_with("HTTP/1.1 503"), "{answer}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_is_revoked_during_its_wait_gets_no_notice() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let (shop, _) = create_back_end(&store, &["values"]).await;
    let (former_worker, id) = create_back_end(&store, &["values"]).await;
    post(&shop, "expired/keep", json!({ "namespace": "carts" })).await;
    let waiting = begin_take(&former_worker).await;
    assert!(take(&shop, json!({ "namespace": "carts", "wait_ms": 50 })).await.is_empty());
    api_key_client(&store).revoke(RevokeApiKeyRequest { id }).await.unwrap();
    put_cart(&shop).await;
    let answer = read_answer(waiting).await;
    assert!(answer.starts_with("HTTP/1.1 401"), "{answer}");
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_requests_for_notices_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let (shop, _) = create_back_end(&store, &[]).await;
    post(&shop, "expired/keep", json!({ "namespace": "carts" })).await;
    for (route, body) in [
        ("keep", json!({ "off": true })),
        ("keep", json!({ "namespace": "carts", "lifetime_ms": 0 })),
        ("keep", json!({ "namespace": "carts", "lifetime_ms": 5_000, "off": true })),
        ("keep", json!({ "namespace": DEADLINES, "off": true })),
        ("take", json!({ "namespace": "x".repeat(65) })),
        ("take", json!({ "namespace": "carts", "user": "ann" })),
        ("take", json!({ "namespace": "carts", "max": 0 })),
        ("take", json!({ "namespace": "carts", "max": 1_u64 << 32 })),
        ("take", json!({ "namespace": "carts", "lease_ms": 0 })),
        ("take", json!({ "namespace": "carts", "wait_ms": u64::MAX })),
        ("ack", json!({ "namespace": "carts", "receipts": ["cart"] })),
        ("ack", json!({ "namespace": "carts", "receipts": vec!["0".repeat(56); 1_001] })),
    ] {
        let path = format!("/v1/expired/{route}");
        assert_eq!(shop.expect_refusal("POST", &path, &body.to_string()).await.0, 400, "{body}");
    }
    store.server.shutdown().await;
}
