//! The HTTP API for back ends, over real connections.

use std::{net::SocketAddr, os::unix::fs::PermissionsExt as _};

use serde_json::{Value, json};
use switchboard_api::{
    shard_of,
    v1::{self, api_key_service_client::ApiKeyServiceClient},
};
use switchboard_node::check_api_key;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};
use tonic::{Code, transport::Channel};

use crate::{
    cluster::TestStores,
    harness::{TestStore, address, assert_error, device, start},
    json_schema,
    retries::{expect_refusal, retry_unavailable, wait_for, wait_until},
};

const UUID: &str = "0198c5a0-7c1e-7000-8000-0123456789ab";

/// A response: status, headers in lower case, and body.
pub(crate) struct ApiResponse {
    pub(crate) status: u16,
    pub(crate) head: String,
    pub(crate) text: String,
    /// `Null` if the body is not JSON.
    pub(crate) json: Value,
}

/// Sends a request. `headers` are lines, without a line break at the end.
pub(crate) async fn send_request(
    store: SocketAddr,
    (method, path): (&str, &str),
    headers: &str,
    body: &str,
) -> ApiResponse {
    let mut stream = TcpStream::connect(store).await.unwrap();
    let request = format!(
        "{method} {path} HTTP/1.1\r\n{headers}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n\
         {body}",
        body.len()
    );
    // The server may answer a request that is too large before it has read all of it.
    let _ = stream.write_all(request.as_bytes()).await;
    let mut response = Vec::new();
    let _ = stream.read_to_end(&mut response).await;
    let response = String::from_utf8(response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").expect("a whole response");
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    let json = serde_json::from_str(body).unwrap_or_default();
    ApiResponse { status, head: head.to_lowercase(), text: body.to_owned(), json }
}

/// A back end with a key.
pub(crate) struct BackEnd {
    pub(crate) store: SocketAddr,
    pub(crate) key: String,
}

impl BackEnd {
    /// Repeats the request while a leader is missing.
    pub(crate) async fn request(&self, method: &str, path: &str, body: &str) -> ApiResponse {
        let headers = format!("Host: store\r\nAuthorization: Bearer {}", self.key);
        let response = wait_for("the store is available", async || {
            let response = send_request(self.store, (method, path), &headers, body).await;
            let ApiResponse { status, head, .. } = &response;
            let is_temporary = matches!(status, 429 | 503);
            assert_eq!(head.contains("retry-after: "), is_temporary, "{head}");
            (response.status != 503).then_some(response)
        })
        .await;
        assert!(!response.json.is_null(), "not JSON: {}", response.text);
        response
    }

    async fn send(&self, message: Value) -> ApiResponse {
        self.request("POST", "/v1/messages", &message.to_string()).await
    }

    /// Sends a request that must fail, and returns its HTTP status and reason.
    pub(crate) async fn expect_refusal(
        &self,
        method: &str,
        path: &str,
        body: &str,
    ) -> (u16, String) {
        let response = self.request(method, path, body).await;
        let ApiResponse { status, head, json, .. } = response;
        assert!(head.contains("content-type: application/problem+json"), "{head}");
        assert_valid("Problem", &json);
        assert_eq!(json["status"], status);
        (status, json["reason"].as_str().unwrap().to_owned())
    }
}

/// Checks a response against its schema in `openapi.json`.
#[track_caller]
pub(crate) fn assert_valid(schema: &str, json: &Value) {
    let description = include_str!("../../../http/src/openapi.json");
    let description: Value = serde_json::from_str(description).unwrap();
    let rules = &description["components"]["schemas"][schema];
    let faults = json_schema::find_faults(&description, rules, json);
    assert!(faults.is_empty(), "{schema}: {faults:?}");
}

pub(crate) fn api_key_client(store: &TestStore) -> ApiKeyServiceClient<Channel> {
    ApiKeyServiceClient::new(store.channel.clone())
}

/// A follower of the meta group learns of a key a moment after its creation.
pub(crate) async fn wait_for_key(store: &TestStore, key: &str) {
    let replicas = &store.server.node().replicas;
    wait_until("the node knows the key", async || check_api_key(replicas, key).is_some()).await;
}

/// Creates a key. Returns a back end that uses it, and the id of the key.
pub(crate) async fn create_back_end(store: &TestStore, scopes: &[&str]) -> (BackEnd, String) {
    let scopes = scopes.iter().map(|scope| (*scope).to_owned()).collect();
    let request = v1::CreateApiKeyRequest { name: "shop".to_owned(), scopes, ..Default::default() };
    let mut keys = api_key_client(store);
    let created = retry_unavailable(async || keys.create(request.clone()).await).await.into_inner();
    wait_for_key(store, &created.secret).await;
    let store = address(&store.server, "store-http");
    (BackEnd { store, key: created.secret }, created.key.unwrap().id)
}

#[tokio::test(flavor = "multi_thread")]
async fn null_means_that_a_field_is_not_set() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let (shop, _) = create_back_end(&store, &[]).await;
    for (request, body) in [
        ("POST /v1/messages", r#"{"to":"bob","text":"hi","from":null,"id":null,"ttl_ms":null}"#),
        (
            "POST /v1/access",
            r#"{"pairs":[{"user":"a","action":"allow","other":"b","mutual":null}]}"#,
        ),
        ("POST /v1/users/bob/access", r#"{"policy":"everybody","budget_factor":null}"#),
        ("POST /v1/users/bob/revoke", r#"{"device":null}"#),
        ("POST /v1/users/bob/revoke", "null"),
        ("DELETE /v1/users/bob", r#"{"device":null}"#),
    ] {
        let (method, path) = request.split_once(' ').unwrap();
        let response = shop.request(method, path, body).await;
        assert_eq!(response.status, 200, "{request} {body}: {}", response.text);
    }
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_is_stored_once_and_counted_for_its_recipient() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let (shop, _) = create_back_end(&store, &[]).await;
    let order = json!({ "to": "bob", "text": "shipped", "id": "order 4711" });
    let sent = shop.send(order.clone()).await;
    assert_eq!(sent.status, 200, "{}", sent.json);
    assert_valid("SentMessage", &sent.json);
    assert_eq!((&sent.json["duplicate"], &sent.json["online"]), (&json!(false), &json!(false)));
    let again = shop.send(order).await.json;
    assert_eq!((&again["duplicate"], &again["id"]), (&json!(true), &sent.json["id"]));
    let binary = json!({ "to": "bob", "from": "alice", "body_base64": "AP8=", "ttl_ms": 60_000 });
    assert_eq!(shop.send(binary).await.status, 200);

    let messages = store.fetch(device("bob", 1)).await.messages;
    let found: Vec<_> =
        messages.iter().map(|m| (&m.from.as_ref().unwrap().user[..], &m.body[..])).collect();
    assert_eq!(found, [(&b"switchboard:system"[..], &b"shipped"[..]), (b"alice", b"\0\xff")]);
    let bob = shop.request("GET", "/v1/users/bob", "").await.json;
    assert_valid("User", &bob);
    assert_eq!(
        (&bob["user"], &bob["messages"], &bob["connected"]),
        (&json!("bob"), &json!(2), &json!(false))
    );
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_with_the_same_id_reach_each_recipient() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let (shop, _) = create_back_end(&store, &[]).await;
    // Ids are deduplicated per shard. With more users than shards, some users must share a shard.
    for (round, id) in (1..).zip(["welcome", "40be4e59b9a2a2b5dffb918c0e86b3d7", UUID]) {
        for user in (0..12).map(|n| format!("user-{n}")) {
            for is_repeat in [false, true] {
                let sent = shop.send(json!({ "to": user, "text": "welcome", "id": id })).await;
                assert_eq!((sent.status, &sent.json["duplicate"]), (200, &json!(is_repeat)));
            }
            let found = shop.request("GET", &format!("/v1/users/{user}"), "").await.json;
            assert_eq!(found["messages"], round, "{id}: {found}");
        }
    }
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_uuid_that_another_node_has_sent_is_a_repeat_only_for_its_recipient() {
    // A change of leaders can lose an answer. The send is then repeated, and reported as a repeat.
    let nodes = TestStores::start_with_steady_leaders().await;
    let (first, _) = create_back_end(&nodes.stores[0], &[]).await;
    let store = address(&nodes.stores[1].server, "store-http");
    let second = BackEnd { store, key: first.key.clone() };
    for back_end in [&first, &second] {
        wait_until("the key works", async || {
            back_end.request("GET", "/v1/users/bob", "").await.status == 200
        })
        .await;
    }
    let message = |to: &str| json!({ "to": to, "text": "welcome", "id": UUID });
    assert_eq!(first.send(message("bob")).await.json["id"], UUID);
    assert_eq!(second.send(message("bob")).await.json["duplicate"], true);
    let shard = |user: &str| shard_of(user.as_bytes(), 4_096);
    let neighbour = (0..).map(|n| format!("user-{n}")).find(|user| shard(user) == shard("bob"));
    let body = message(&neighbour.unwrap());
    for is_repeat in [false, true] {
        let sent = second.send(body.clone()).await.json;
        assert_eq!((&sent["id"], &sent["duplicate"]), (&json!(UUID), &json!(is_repeat)));
    }
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_with_a_part_that_would_be_ignored_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let (shop, _) = create_back_end(&store, &[]).await;
    assert_eq!(shop.send(json!({ "to": "bob", "text": "hello" })).await.status, 200);
    for (method, path, body, named) in [
        ("DELETE", "/v1/users/bob?device=2", "", "`device`"),
        ("DELETE", "/v1/users/bob", r#"{"device":2}"#, "`device`"),
        ("DELETE", "/v1/users/bob", "device=2", "JSON"),
        ("POST", "/v1/users/bob/revoke?device=2", "", "`device`"),
        ("POST", "/v1/users/bob/revoke", "[2]", "array"),
        ("POST", "/v1/users/bob/revoke", r#"{"device":"2"}"#, "device: "),
        ("POST", "/v1/users/bob/revoke", r#"{"device":2.5}"#, "device: "),
        ("POST", "/v1/messages?dry_run", r#"{"to":"bob","text":"hi"}"#, "`dry_run`"),
        ("POST", "/v1/messages", r#"{"to":42,"text":"hi"}"#, "to: "),
        ("POST", "/v1/messages", r#"{"to":"bob","text":"a"}{"to":"bob"}"#, "trailing"),
        ("POST", "/v1/cluster/plans", r#"{"action":["drain",1]}"#, "action: "),
    ] {
        let ApiResponse { status, text, .. } = shop.request(method, path, body).await;
        assert!(status == 400 && text.contains(named), "{path} {body}: {text}");
    }
    assert_eq!(shop.request("GET", "/v1/users/bob?_=1", "").await.json["messages"], 1);
    assert_eq!(shop.request("DELETE", "/v1/users/bob?", "{}").await.status, 200);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_is_revoked_and_erased() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let (shop, _) = create_back_end(&store, &[]).await;
    assert_eq!(shop.send(json!({ "to": "bob", "text": "hello" })).await.status, 200);
    for body in ["", "{}", r#"{"device":2}"#, r#"{"device":2.0}"#] {
        let revoked = shop.request("POST", "/v1/users/bob/revoke", body).await;
        assert_valid("Revoked", &revoked.json);
        assert!(revoked.status == 200 && revoked.json["sessions"] == 0, "{}", revoked.json);
    }
    let refusal = shop.expect_refusal("POST", "/v1/users/bob/revoke", r#"{"device":0}"#).await;
    assert_eq!(refusal, (400, "DEVICE_RANGE".to_owned()));
    assert_valid("Revoked", &shop.request("DELETE", "/v1/users/bob/devices/2", "").await.json);
    let refusal = shop.expect_refusal("DELETE", "/v1/users/bob/devices/0", "").await;
    assert_eq!(refusal, (400, "DEVICE_RANGE".to_owned()));
    let erased = shop.request("DELETE", "/v1/users/bob", "").await;
    assert_valid("Erased", &erased.json);
    assert!(erased.status == 200 && erased.json["messages"] == 1, "{}", erased.json);
    assert_eq!(shop.request("GET", "/v1/users/bob", "").await.json["messages"], 0);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn user_ids_may_be_any_bytes() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let (shop, _) = create_back_end(&store, &[]).await;
    for (sent, path, found) in [
        (json!({ "to": "a/b ü" }), "a%2Fb%20%C3%BC", json!({ "user": "a/b ü" })),
        (json!({ "to_base64": "/wA=" }), "%ff%00", json!({ "user_base64": "/wA=" })),
    ] {
        let mut message = sent;
        message["text"] = "hello".into();
        assert_eq!(shop.send(message).await.status, 200);
        let user = shop.request("GET", &format!("/v1/users/{path}"), "").await.json;
        assert_valid("User", &user);
        let (key, id) = found.as_object().unwrap().iter().next().unwrap();
        assert_eq!((&user[key], &user["messages"]), (id, &json!(1)), "{user}");
    }
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_requests_get_a_problem_with_a_reason() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let (shop, _) = create_back_end(&store, &[]).await;
    let too_long = json!({ "to": "bob", "text": "x".repeat(65_537) }).to_string();
    let escaped = json!({ "to": "bob", "text": "\u{1}".repeat(65_536) }).to_string();
    for (body, status, reason) in [
        ("", 400, "INVALID_JSON"),
        (r#"{"to":"bob","txt":"hi"}"#, 400, "INVALID_JSON"),
        (r#"{"text":"hi"}"#, 400, "MISSING_FIELD"),
        (r#"{"to":"bob"}"#, 400, "MISSING_FIELD"),
        (r#"{"to":"bob","text":"hi","body_base64":""}"#, 400, "AMBIGUOUS_FIELDS"),
        (r#"{"to":"bob","body_base64":"?"}"#, 400, "INVALID_BASE64"),
        (r#"{"to":"","text":"hi"}"#, 400, "USER_LENGTH"),
        (r#"{"to":"switchboard:system","text":"hi"}"#, 400, "RESERVED_USER"),
        (r#"{"to":"bob","text":"hi","id":""}"#, 400, "TEXT_LENGTH"),
        (&too_long, 413, "BODY_TOO_LARGE"),
        (&"x".repeat(600_000), 413, "REQUEST_TOO_LARGE"),
    ] {
        let found = shop.expect_refusal("POST", "/v1/messages", body).await;
        assert_eq!(found, (status, reason.to_owned()), "{}", &body[..body.len().min(60)]);
    }
    assert_eq!(shop.request("POST", "/v1/messages", &escaped).await.status, 200);
    let long_id = format!("/v1/users/{}", "x".repeat(65));
    for (method, path, status, reason) in [
        ("GET", long_id.as_str(), 400, "USER_LENGTH"),
        ("GET", "/v1/nothing", 404, "UNKNOWN_ROUTE"),
        ("PUT", "/v1/messages", 405, "METHOD_NOT_ALLOWED"),
    ] {
        assert_eq!(
            shop.expect_refusal(method, path, "").await,
            (status, reason.to_owned()),
            "{path}"
        );
    }
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_allows_only_its_scopes_and_wrong_keys_are_limited() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let (monitor, _) = create_back_end(&store, &["cluster:read"]).await;
    let cluster = monitor.request("GET", "/v1/cluster", "").await;
    assert_valid("Cluster", &cluster.json);
    assert_eq!((cluster.status, &cluster.json["healthy"]), (200, &json!(true)));
    let refusal = monitor.expect_refusal("GET", "/v1/users/bob", "").await;
    assert_eq!(refusal, (403, "MISSING_SCOPE".to_owned()));
    assert_eq!(monitor.request("GET", "/v1/openapi.json", "").await.status, 200);

    let stranger = BackEnd { key: monitor.key.replace("sb_", "sb_0"), ..monitor };
    let wrong = stranger.request("GET", "/v1/cluster", "").await;
    assert!(
        wrong.status == 401 && wrong.head.contains("www-authenticate: bearer"),
        "{}",
        wrong.head
    );
    wait_until("wrong keys are limited", async || {
        let (status, _) = stranger.expect_refusal("GET", "/v1/cluster", "").await;
        status == 429
    })
    .await;
    let (valid, _) = create_back_end(&store, &[]).await;
    assert_eq!(valid.request("GET", "/v1/cluster", "").await.status, 200, "others are not limited");
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_works_at_every_node_until_it_is_revoked() {
    let nodes = TestStores::start().await;
    let (first, id) = create_back_end(&nodes.stores[0], &[]).await;
    let at_each = |store: &TestStore| BackEnd {
        store: address(&store.server, "store-http"),
        key: first.key.clone(),
    };
    let back_ends: Vec<_> = nodes.stores.iter().map(at_each).collect();
    for back_end in &back_ends {
        wait_until("the key works", async || {
            back_end.request("GET", "/v1/users/bob", "").await.status == 200
        })
        .await;
    }
    let mut keys = api_key_client(&nodes.stores[2]);
    let listed = retry_unavailable(async || keys.list(v1::ListApiKeysRequest {}).await).await;
    let listed = listed.into_inner().keys;
    assert_eq!((listed.len(), &listed[0].id, listed[0].scopes.len()), (1, &id, 8));
    let revocation = v1::RevokeApiKeyRequest { id };
    retry_unavailable(async || keys.revoke(revocation.clone()).await).await;
    for back_end in &back_ends {
        wait_until("the key is refused", async || {
            back_end.request("GET", "/v1/users/bob", "").await.status != 200
        })
        .await;
    }
    let again = expect_refusal(async || keys.revoke(revocation.clone()).await).await;
    assert_error(&again, Code::NotFound, "UNKNOWN_API_KEY", false);
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_key_in_a_file_is_private_and_replaced_only_if_it_does_not_work() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let file = dir.path().join("api-key");
    let ensure = async || {
        store.server.ensure_api_key("dev", &file).await.unwrap();
        std::fs::read_to_string(&file).unwrap()
    };
    let key = ensure().await;
    assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(ensure().await, key);
    let id =
        api_key_client(&store).list(v1::ListApiKeysRequest {}).await.unwrap().into_inner().keys[0]
            .id
            .clone();
    api_key_client(&store).revoke(v1::RevokeApiKeyRequest { id }).await.unwrap();
    assert_ne!(ensure().await, key, "a revoked key stays revoked");
    store.server.shutdown().await;
}
