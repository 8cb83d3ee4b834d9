//! The routes of the HTTP API for access lists and reports.

use serde_json::{Value, json};
use switchboard_api::v1::{self, report_service_client::ReportServiceClient};

use crate::{
    harness::start,
    http_api::{BackEnd, assert_valid, create_back_end},
};

fn pair(user: &str, action: &str, other: &str) -> Value {
    json!({ "user": user, "action": action, "other": other })
}

async fn change(shop: &BackEnd, pairs: &[Value]) -> Value {
    let body = json!({ "pairs": pairs }).to_string();
    let results = shop.request("POST", "/v1/access", &body).await.json;
    assert_valid("PairResults", &results);
    results
}

async fn read(shop: &BackEnd, user: &str, query: &str) -> Value {
    let access = shop.request("GET", &format!("/v1/users/{user}/access{query}"), "").await.json;
    assert_valid("Access", &access);
    access
}

#[tokio::test(flavor = "multi_thread")]
async fn each_pair_has_its_own_result_and_allowing_ends_no_block() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let (shop, _) = create_back_end(&store, &[]).await;
    let pairs = [
        json!({ "user": "ann", "action": "forbid", "other_base64": "/w", "mutual": true }),
        pair("ann", "block", "ann"),
        pair("ann", "block", &"é".repeat(33)),
        pair("ann", "block", "bob"),
        pair("ann", "forbid", "bob"),
        pair("ann", "allow", "bob"),
    ];
    let changed = change(&shop, &pairs).await;
    assert_eq!(changed["failed"], 2);
    assert_eq!(changed["results"][1]["problem"]["reason"], "SAME_USER");
    assert_eq!(changed["results"][2]["problem"]["reason"], "USER_LENGTH");
    let entries = json!([
        { "user": "bob", "blocked": true, "allowed": true, "forbidden": false },
        { "user_base64": "/w==", "blocked": false, "allowed": false, "forbidden": true },
    ]);
    assert_eq!(read(&shop, "ann", "").await["entries"], entries);
    assert_eq!(read(&shop, "%FF", "").await["entries"][0]["user"], "ann");

    change(&shop, &[pair("ann", "unblock", "bob"), pair("ann", "clear", "bob")]).await;
    shop.request("POST", "/v1/users/ann/access", r#"{"policy": "allowed_only"}"#).await;
    assert_eq!(read(&shop, "ann", "").await["entries"], json!([entries[1]]));
    // No chat process runs, so the node stores the message itself.
    let message = r#"{"from": "bob", "to": "ann", "text": "hello"}"#;
    let refusal = shop.expect_refusal("POST", "/v1/messages", message).await;
    assert_eq!(refusal, (409, "NOT_ALLOWED".to_owned()));
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_list_is_read_in_pages() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let (shop, _) = create_back_end(&store, &[]).await;
    let pairs: Vec<_> = (0..1_025).map(|n| pair("ann", "allow", &format!("{n:04}"))).collect();
    for batch in pairs.chunks(512) {
        assert_eq!(change(&shop, batch).await["failed"], 0);
    }
    let first = read(&shop, "ann", "").await;
    let query = format!("?cursor={}", first["next_cursor"].as_str().unwrap());
    let last = read(&shop, "ann", &query).await;
    assert_eq!(first["entries"][1_023]["user"], "1023");
    assert_eq!((&last["entries"][0]["user"], &last["next_cursor"]), (&json!("1024"), &Value::Null));
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_malformed_or_unauthorized_request_changes_no_list_and_no_report() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let (shop, _) = create_back_end(&store, &[]).await;
    let id = vec![0; 16].into();
    let reporter = "ann".into();
    let reported_user = vec![0xff].into();
    let report = Some(v1::Report { id, reporter, reported_user, ..Default::default() });
    let mut reports = ReportServiceClient::new(store.channel.clone());
    reports.submit(v1::SubmitReportRequest { report, ..Default::default() }).await.unwrap();
    let before = read(&shop, "ann", "").await;
    let valid = pair("ann", "block", "bob");
    let with = |second: Value| json!({ "pairs": [valid, second] });
    let pairs = "/v1/access";
    let settings = "/v1/users/ann/access";
    for (method, path, body, named) in [
        ("POST", pairs, with(pair("ann", "ban", "bob")), "pairs[1]: action"),
        ("POST", pairs, with(json!({ "user": "ann", "action": "block" })), "`other`"),
        ("POST", pairs, with(json!(["ann", null, "block", "bob", null])), "pairs[1]"),
        ("POST", pairs, json!({ "pairs": vec![&valid; 513] }), "at most 512"),
        ("POST", settings, json!({}), "`policy`"),
        ("POST", settings, json!({ "policy": { "everybody": null } }), "policy"),
        ("POST", settings, json!({ "policy": "everybody", "budget_factor": 0 }), "factor 0"),
        ("POST", settings, json!({ "policy": "everybody", "blocked": ["bob"] }), "`blocked`"),
        ("GET", "/v1/users/ann/access?after=61", Value::Null, "`cursor`"),
        ("GET", "/v1/reports?cursor=61", Value::Null, "`cursor`"),
        ("DELETE", "/v1/users/ann/reports/0", Value::Null, "`id`"),
    ] {
        let refused = shop.request(method, path, &body.to_string()).await;
        assert!(refused.status == 400 && refused.text.contains(named), "{body}: {}", refused.text);
    }
    let (reader, _) = create_back_end(&store, &["users:read"]).await;
    let report = format!("/v1/users/ann/reports/{}", uuid::Uuid::nil());
    for (method, path) in
        [("POST", pairs), ("POST", settings), ("GET", "/v1/reports"), ("DELETE", &report)]
    {
        assert_eq!(reader.expect_refusal(method, path, "").await.0, 403, "{path}");
    }
    assert_eq!(read(&reader, "ann", "").await, before);
    let listed = shop.request("GET", "/v1/reports", "").await.json;
    assert_valid("Reports", &listed);
    assert_eq!(listed["reports"][0]["reported_user_base64"], "/w==");
    store.server.shutdown().await;
}
