//! The console's page and routes, and who may call them. `scripts/console` tests it in a browser.

use serde_json::{Value, json};
use switchboard_api::v1::{NodeInfo, register_request::Kind};
use switchboard_harness::RespClient;

use crate::{
    cluster::{TestStores, send},
    harness::{TestStore, address, config, device, member_config, start, start_configured},
    http_api::{ApiResponse, BackEnd, assert_valid, create_back_end, send_request, wait_for_key},
    retries::{wait_for, wait_until},
    shard_moves::start_with_spare_node,
    values::connect,
};

/// What the console sends without a key. A proxy on the node's machine can send the same.
const LOCAL: &str = "Host: localhost:7401\r\nSwitchboard-Console: 1";
/// The routes of the console, with their scopes.
const ROUTES: [(&str, &str, &str); 9] = [
    ("GET", "/v1/cluster/load", "cluster:read"),
    ("GET", "/v1/cluster/overview", "cluster:read"),
    ("POST", "/v1/cluster/plans", "cluster:read"),
    ("GET", "/v1/cluster/mailboxes", "users:read"),
    ("GET", "/v1/users/bob", "users:read"),
    ("POST", "/v1/cluster/actions", "cluster:operate"),
    ("POST", "/v1/cluster/keys/find", "values"),
    ("POST", "/v1/cluster/keys/show", "values"),
    ("POST", "/v1/cluster/keys/delete", "values"),
];
/// The routes that need no key under `/local`.
const KEYLESS_ROUTES: [(&str, &str); 3] =
    [("GET", "/v1/cluster"), ("GET", "/v1/cluster/overview"), ("POST", "/v1/cluster/plans")];

async fn request(store: &TestStore, route: (&str, &str), headers: &str) -> ApiResponse {
    send_request(address(&store.server, "store-http"), route, headers, "").await
}

/// An operator who has signed in.
async fn sign_in(store: &TestStore) -> BackEnd {
    create_back_end(store, &["cluster:read", "cluster:operate", "users:read", "values"]).await.0
}

async fn post(operator: &BackEnd, route: &str, body: &Value) -> ApiResponse {
    let headers = format!("Host: store\r\nAuthorization: Bearer {}", operator.key);
    let path = format!("/v1/cluster/{route}");
    send_request(operator.store, ("POST", &path), &headers, &body.to_string()).await
}

/// Waits for an overview that meets the condition. Checks each against its schema.
async fn wait_for_overview(operator: &BackEnd, condition: impl Fn(&Value) -> bool) -> Value {
    wait_for("the overview meets the condition", async || {
        let overview = operator.request("GET", "/v1/cluster/overview", "").await.json;
        assert_valid("Overview", &overview);
        condition(&overview).then_some(overview)
    })
    .await
}

/// Plans an action, and repeats that while a leader is missing.
async fn plan(operator: &BackEnd, action: &Value) -> ApiResponse {
    wait_for("a plan or a refusal", async || {
        Some(post(operator, "plans", &json!({ "action": action })).await)
            .filter(|r| r.status != 503)
    })
    .await
}

/// Waits until an action is possible. On a busy machine, a node may seem to be down for a moment.
async fn wait_for_plan(operator: &BackEnd, action: &Value) -> Value {
    let plan = async || Some(plan(operator, action).await).filter(|plan| plan.status == 200);
    wait_for("a plan", plan).await.json
}

/// Plans and executes an action, and returns its plan. Starts again after an election.
async fn execute(operator: &BackEnd, action: &Value) -> Value {
    wait_for("the action is carried out", async || {
        let plan = wait_for_plan(operator, action).await;
        let body = json!({ "action": action, "plan_id": plan["plan_id"] });
        let done = post(operator, "actions", &body).await;
        (done.status == 200).then(|| {
            assert_valid("Plan", &plan);
            assert_valid("AuditRecord", &done.json);
            plan
        })
    })
    .await
}

fn list(array: &Value) -> &[Value] {
    array.as_array().expect("an array")
}

fn has_problem(overview: &Value, problem: &str) -> bool {
    list(&overview["attention"]).iter().any(|item| item["problem"] == problem)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_has_a_strict_policy_and_the_status_table_for_programs() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let page = request(&store, ("GET", "/"), "Host: store").await;
    assert!(page.head.contains("content-security-policy: default-src 'none'; script-src 'self';"));
    assert!(page.head.contains("frame-ancestors 'none'"), "{}", page.head);
    assert_eq!(page.text.find("<h1"), page.text.find("<h1>Node 1</h1><p>version "));
    let table = page.text.split_once("<table>").unwrap().1.split_once("</table>").unwrap().0;
    assert!(table.starts_with("<tr><th>shard<th>term<th>leader<th>applied<th>checkpoint"));
    assert_eq!((table.matches("<tr><td>").count(), page.text.matches("<table").count()), (4, 1));

    for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/console")).unwrap() {
        let name = file.unwrap().file_name().into_string().unwrap();
        let served = request(&store, ("GET", &format!("/console/{name}")), "Host: store").await;
        let is_served = !matches!(name.as_str(), "index.html" | "tests");
        assert_eq!(served.status, if is_served { 200 } else { 404 }, "{name}");
    }
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_route_needs_a_key_with_its_scope_even_on_loopback() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    for granted in ["cluster:read", "users:read", "cluster:operate", "values"] {
        let (operator, _) = create_back_end(&store, &[granted]).await;
        for (method, path, scope) in ROUTES {
            let status = operator.request(method, path, "").await.status;
            // An empty body is invalid, but it is read only if the key is accepted.
            let accepted = if method == "GET" { 200 } else { 400 };
            assert_eq!(status, if scope == granted { accepted } else { 403 }, "{granted} {path}");
            assert_eq!(request(&store, (method, path), LOCAL).await.status, 401, "{path}");
        }
    }
    let (shop, _) = create_back_end(&store, &[]).await;
    let refusal = shop.expect_refusal("POST", "/v1/cluster/actions", "").await;
    assert_eq!(refusal, (403, "MISSING_SCOPE".to_owned()), "default scopes allow no actions");
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_of_other_sites_cannot_read_the_state_of_the_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let own_origin = format!("{LOCAL}\r\nOrigin: http://localhost:7401");
    let foreign = [
        "Host: localhost:7401".to_owned(),
        "Host: rebound.example:7401\r\nSwitchboard-Console: 1".to_owned(),
        format!("{LOCAL}\r\nOrigin: http://localhost:8080"),
        format!("{LOCAL}\r\nOrigin: null"),
    ];
    for (method, path) in KEYLESS_ROUTES {
        let path = format!("/local{path}");
        let status = request(&store, (method, &path), &own_origin).await.status;
        assert_eq!(status, if method == "GET" { 200 } else { 400 }, "{path}");
        for headers in &foreign {
            let refused = request(&store, (method, &path), headers).await;
            assert_eq!(refused.status, 401, "{path} {headers}");
        }
        let preflight = request(&store, ("OPTIONS", &path), &foreign[2]).await;
        assert!(preflight.status == 405 && !preflight.head.contains("access-control"), "{path}");
    }
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_data_and_actions_need_a_key_even_behind_a_proxy_that_adds_no_header() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let api = request(&store, ("GET", "/v1/openapi.json"), LOCAL).await.json;
    let mut refused = 0;
    for (path, operations) in api["paths"].as_object().unwrap() {
        for method in ["GET", "POST", "PUT", "DELETE"] {
            let is_keyless = KEYLESS_ROUTES.contains(&(method, path)) || path.contains("openapi");
            if is_keyless || operations.get(method.to_lowercase()).is_none() {
                continue;
            }
            let path = format!("/local{}", path.replace(['{', '}'], ""));
            let response = request(&store, (method, &path), LOCAL).await;
            assert_eq!(response.status, 401, "{method} {path}");
            assert!(response.text.contains("switchboard key create"), "{}", response.text);
            refused += 1;
        }
    }
    assert!(refused > 20, "{refused}");
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_key_no_page_names_a_key_a_value_a_user_or_a_caller() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let mut redis = RespClient::connect(&store).await;
    let steps = "CLIENT SETNAME secret-client => OK
                 FLUSHDB => OK
                 SET secret-key secret-value => OK";
    redis.expect(steps).await;
    let gateway = store.register("edge", Kind::Gateway).await;
    store.claim(gateway, device("secret-user", 1), 1).await;
    send(&mut store, "secret-user", 1).await;
    let operator = sign_in(&store).await;
    let shown = post(&operator, "keys/show", &json!({ "key": "secret-key" })).await;
    assert_eq!(shown.json["text"], "secret-value");
    // Whoever guesses a key can recognize its hash.
    let hash = switchboard_store::hex(&switchboard_store::hash_key("secret-key")[..8]);
    wait_for_overview(&operator, |overview| overview["events"].to_string().contains(&hash)).await;

    for path in ["/", "/metrics", "/local/v1/cluster", "/local/v1/cluster/overview"] {
        let text = request(&store, ("GET", path), LOCAL).await.text;
        assert!(text.contains("shard"), "{path}: {text}");
        for secret in ["secret-", &hash, "shop"] {
            assert!(!text.contains(secret), "{path} has {secret}: {text}");
        }
    }
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn impossible_actions_are_refused_with_a_reason() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let operator = sign_in(&store).await;
    for (action, status, reason) in [
        (json!({ "type": "explode" }), 400, "INVALID_JSON"),
        (json!({ "type": "rebalance", "node": 1 }), 400, "INVALID_JSON"),
        (json!({ "type": "move", "shard": 0, "from": 1, "to": 0 }), 400, "INVALID_JSON"),
        (json!({ "type": "move", "shard": 9, "from": 1, "to": 2 }), 404, "UNKNOWN_SHARD"),
        (json!({ "type": "move", "shard": 0, "from": 1, "to": 2 }), 404, "UNKNOWN_NODE"),
        (json!({ "type": "drain", "node": 2 }), 404, "UNKNOWN_NODE"),
        (json!({ "type": "drain", "node": 1 }), 409, "NOWHERE_TO_GO"),
        (json!({ "type": "stop_drain", "node": 1 }), 409, "NOTHING_TO_DO"),
        (json!({ "type": "rebalance" }), 409, "NOTHING_TO_DO"),
        (json!({ "type": "rebalance", "node": null }), 409, "NOTHING_TO_DO"),
        (json!({ "type": "abort_move", "shard": 0 }), 409, "NO_MOVE"),
        (json!({ "type": "step_down", "node": 1, "shard": 4 }), 404, "UNKNOWN_SHARD"),
        (json!({ "type": "step_down", "node": 1 }), 409, "NO_SUCCESSOR"),
    ] {
        let refused = plan(&operator, &action).await;
        assert_eq!((refused.status, &refused.json["reason"]), (status, &json!(reason)), "{action}");
    }
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_action_does_what_its_plan_showed_and_is_audited() {
    let nodes = start_with_spare_node().await;
    let first = &sign_in(&nodes.stores[0]).await;
    let second = &nodes.stores[1];
    wait_for_overview(first, |overview| has_problem(overview, "Node 4 has no replicas")).await;
    let action = json!({ "type": "move", "shard": 2, "from": 3, "to": 4 });
    let other_plan = wait_for_plan(first, &json!({ "type": "rebalance" })).await;
    assert_eq!(list(&other_plan["moves"]).len(), 3, "{other_plan}");
    let mismatch = json!({ "action": action, "plan_id": other_plan["plan_id"] });
    wait_until("another plan is refused", async || {
        let refused = post(first, "actions", &mismatch).await;
        assert_ne!(refused.status, 200);
        refused.json["reason"] == "PLAN_OUTDATED"
    })
    .await;
    let unchanged = wait_for_overview(first, |_| true).await;
    assert_eq!((&unchanged["moves"], &unchanged["audit"]), (&json!([]), &json!([])));

    // One node plans, and another one executes.
    let plan = wait_for_plan(first, &action).await;
    assert_eq!(plan["moves"], json!([{ "shard": 2, "from": 3, "to": 4 }]));
    let (operator, id) = create_back_end(&nodes.stores[0], &["cluster:operate"]).await;
    let operator = BackEnd { store: address(&second.server, "store-http"), ..operator };
    let body = json!({ "action": action, "plan_id": plan["plan_id"] }).to_string();
    // An answer can get lost in an election, so the audit trail shows whether the move has begun.
    let audited = wait_for("the action is audited", async || {
        operator.request("POST", "/v1/cluster/actions", &body).await;
        let overview = wait_for_overview(first, |_| true).await;
        let has_begun = !list(&overview["moves"]).is_empty()
            || overview["shards"][2]["replicas"][2]["node"] == 4;
        let first_entry = list(&overview["audit"]).first().cloned();
        if has_begun { first_entry } else { None }
    })
    .await;
    assert_eq!(audited["summary"], "Move shard 2 from node 3 to node 4");
    assert_eq!(audited["caller"], format!("shop (key {id})"));
    assert_eq!(audited["node"], 2);
    wait_for_overview(first, |overview| {
        let replicas = list(&overview["shards"][2]["replicas"]).iter();
        replicas.map(|replica| &replica["node"]).eq(&[json!(1), json!(2), json!(4)])
    })
    .await;
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_steps_down_and_is_drained() {
    let nodes = start_with_spare_node().await;
    let first = &sign_in(&nodes.stores[0]).await;
    let before = wait_for_overview(first, |view| {
        list(&view["shards"]).iter().all(|shard| !shard["leader"].is_null())
    })
    .await;
    let plan = execute(first, &json!({ "type": "step_down", "node": 2 })).await;
    let shard = plan["transfers"][0]["shard"].as_u64().unwrap() as usize;
    assert!(list(&plan["transfers"]).iter().all(|t| t["from"] == 2 && t["to"] != 2), "{plan}");
    // Leaderships return by themselves, so the term shows that there was a transfer.
    let term = |overview: &Value| overview["shards"][shard]["term"].as_u64();
    wait_for_overview(first, |overview| term(overview) > term(&before)).await;

    execute(first, &json!({ "type": "drain", "node": 3 })).await;
    let drained = wait_for_overview(first, |view| has_problem(view, "Node 3 is drained")).await;
    assert_eq!(drained["audit"][0]["caller"], drained["caller"]);
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_node_of_three_still_shows_the_cluster_and_its_mailboxes() {
    let mut nodes = TestStores::start().await;
    let store = &mut nodes.stores[0];
    let gateway = store.register("edge", Kind::Gateway).await;
    store.claim(gateway, device("bob", 1), 1).await;
    for (n, user) in (0..).zip(["bob", "<b>", "bob", "carol", "bob", "<b>"]) {
        send(store, user, n).await;
    }
    let operator = &sign_in(store).await;
    nodes.assert_equal_replicas().await;
    wait_until("bob is found at his gateway", async || {
        let bob = operator.request("GET", "/v1/users/bob", "").await.json;
        bob["devices"][0]["gateway"] == "edge" && bob["shard"].is_u64()
    })
    .await;
    wait_for_overview(operator, |overview| {
        let seconds = list(&overview["activity"]).iter().flat_map(|node| list(&node["stored"]));
        let shards = list(&overview["shards"]);
        seconds.filter_map(Value::as_u64).sum::<u64>() > 0
            && shards.iter().filter_map(|shard| shard["messages"].as_u64()).sum::<u64>() == 6
    })
    .await;
    let wait_for_mailboxes = async |store: &TestStore| {
        wait_for_key(store, &operator.key).await;
        let store = address(&store.server, "store-http");
        let operator = BackEnd { store, key: operator.key.clone() };
        wait_until("the deepest mailboxes are listed", async || {
            let found = operator.request("GET", "/v1/cluster/mailboxes", "").await.json;
            assert_valid("DeepestMailboxes", &found);
            let depths =
                list(&found["mailboxes"]).iter().map(|m| json!([m["user"], m["messages"]]));
            depths.eq([json!(["bob", 3]), json!(["<b>", 2]), json!(["carol", 1])])
                && found["shards_missing"] == 0
        })
        .await;
    };
    wait_for_mailboxes(&nodes.stores[1]).await;

    for stopped in nodes.stores.drain(1..) {
        stopped.server.shutdown().await;
    }
    let store = &nodes.stores[0];
    let stopped = "No majority for shards 0, 1, 2 and 3";
    let overview =
        wait_for_overview(operator, |view| has_problem(view, "Node 3 does not answer")).await;
    assert_eq!(overview["attention"][0]["problem"], stopped);
    assert_eq!(overview["meta_leader"], Value::Null);
    let edge = &overview["gateways"][0];
    assert_eq!((&edge["name"], &edge["connections"]), (&json!("edge"), &Value::Null));
    wait_for_mailboxes(store).await;
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_without_a_messenger_is_healthy_and_shows_its_values_and_their_traffic() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let operator = sign_in(&store).await;
    let mut redis = RespClient::connect(&store).await;
    for line in ["SET a 1", "SET b 2", "SET gone 3 PX 1", "GET a", "EXISTS b", "GET c", "HGET a f"]
    {
        redis.call(line).await;
    }
    let total = |overview: &Value, name: &str| -> u64 {
        list(&overview["activity"][0][name]).iter().map(|count| count.as_u64().unwrap()).sum()
    };
    let totals = |overview: &Value| ["reads", "expired", "refusals"].map(|it| total(overview, it));
    let overview = wait_for_overview(&operator, |overview| totals(overview) == [4, 1, 1]).await;
    assert_eq!(overview["attention"], json!([]));
    assert_eq!(overview["tolerance"], "No node may fail");
    let figures =
        ["keys", "redis_clients", "has_messenger"].map(|name| overview["store"][name].clone());
    assert_eq!(figures, [json!(2), json!(1), json!(false)]);
    assert_eq!(["writes", "misses"].map(|name| total(&overview, name)), [3, 1]);
    assert!(total(&overview, "hits") >= 2 && total(&overview, "write_p99_us") > 0, "{overview}");

    store.register("gateway-1", Kind::Gateway).await;
    wait_for_overview(&operator, |it| has_problem(it, "No chat process is registered")).await;
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_are_found_by_prefix_and_each_look_and_deletion_is_audited() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let mut redis = RespClient::connect(&store).await;
    let operator = sign_in(&store).await;
    let secret = "session:0123456789abcdef0123456789abcdef";
    for number in 0..60 {
        redis.call(&format!("SET page:{number:02} v")).await;
    }
    let long = "é".repeat(40_000);
    redis.call_with(&[b"SET", secret.as_bytes(), long.as_bytes(), b"EX", b"3600"]).await;
    redis.call_with(&[b"HSET", b"session:\xff\n", b"<b>", b"\xfe"]).await;
    let call = async |route: &str, body: Value, schema: &str| {
        let answer = post(&operator, &format!("keys/{route}"), &body).await.json;
        assert_valid(schema, &answer);
        answer
    };

    let first = call("find", json!({ "prefix": "page:" }), "FoundKeys").await;
    let second =
        call("find", json!({ "prefix": "page:", "after": first["after"] }), "FoundKeys").await;
    assert_eq!([&first, &second].map(|page| list(&page["keys"]).len()), [50, 10]);
    let found = call("find", json!({ "prefix": "session:" }), "FoundKeys").await;
    let [string, hash] = list(&found["keys"]) else { panic!("{found}") };
    assert_eq!((&string["kind"], &string["bytes"]), (&json!("string"), &json!(80_000)));
    assert!(string["ttl_ms"].as_u64() > Some(0) && string.get("text").is_none(), "{string}");
    assert_eq!((&hash["kind"], &hash["ttl_ms"]), (&json!("hash"), &Value::Null));

    let shown = call("show", json!({ "key": secret }), "ShownValue").await;
    assert_eq!((&shown["text"], &shown["complete"]), (&json!("é".repeat(32_768)), &json!(false)));
    let name = json!({ "key_base64": hash["key_base64"] });
    let shown = call("show", name.clone(), "ShownValue").await;
    assert_eq!(shown["fields"], json!([{ "name": "<b>", "text_base64": "/g==" }]));
    for had_value in [true, false] {
        assert_eq!(call("delete", name.clone(), "AuditRecord").await["deleted"], had_value);
    }
    assert_eq!(post(&operator, "keys/show", &name).await.status, 404);

    redis.call("ZADD limit 1.5 first").await;
    let shown = call("show", json!({ "key": "limit" }), "ShownValue").await;
    assert_eq!(shown["kind"], "sorted_set");
    assert_eq!(shown["fields"], json!([{ "name": "first", "text": "1.5" }]));

    redis.call_with(&[b"SET", b"", b"of the empty key"]).await;
    assert_eq!(call("show", json!({ "key": "" }), "ShownValue").await["text"], "of the empty key");

    let audit = wait_for_overview(&operator, |_| true).await["audit"].to_string();
    let hash = switchboard_store::hex(&switchboard_store::hash_key(secret)[..8]);
    assert!(audit.contains(&format!("Show the value of the key with SHA-256 {hash}")), "{audit}");
    assert!(
        audit.contains("Delete the key with SHA-256") && !audit.contains("session:"),
        "{audit}"
    );
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_rebalance_of_the_console_makes_all_missing_copies() {
    let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let config = switchboard_store::StoreConfig { shards: 1, ..config(dirs[0].path()) };
    let mut stores = vec![start_configured(config).await.unwrap()];
    for (node_id, dir) in (2..).zip(&dirs[1..]) {
        stores.push(start_configured(member_config(dir.path(), node_id)).await.unwrap());
        let address = address(&stores[stores.len() - 1].server, "store-grpc").to_string();
        let client = connect(&stores[0]);
        let node = NodeInfo { node_id, address };
        wait_until("the node is added", async || {
            client.add_node(node.clone(), "", false).await.is_ok()
        })
        .await;
    }
    let operator = sign_in(&stores[0]).await;
    wait_for_overview(&operator, |overview| has_problem(overview, "Copies are missing")).await;
    execute(&operator, &json!({ "type": "rebalance" })).await;
    wait_for_overview(&operator, |overview| {
        overview["tolerance"] == "1 node may fail" && !has_problem(overview, "Copies are missing")
    })
    .await;
    for store in stores {
        store.server.shutdown().await;
    }
}
