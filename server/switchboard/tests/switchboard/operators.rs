//! Operator commands name the nodes that are unreachable, and work as far as possible without these
//! nodes. In a cluster with certificates, the commands need a certificate with the role operator.
//! An operation continues even if its command and the leader are killed.

use std::sync::{Arc, Mutex};
use std::time::Instant;

use serde_json::Value;
use switchboard_api::device::v1::error::Code;
use switchboard_device::{Device, DeviceOptions, Event};
use switchboard_harness::{
    Signal, TestProcess, dev_args, free_address, parse_json, store_addresses, wait_until,
};

use crate::dev::{read_api_response, request_api};
use crate::support::{
    binary, command, run, run_successfully, start_chat, start_cluster, start_gateway,
    start_process, start_server, start_single_store, start_stores, text, write_conversations,
};
use crate::test_device::TestDevice;

/// Runs a command that must fail, and returns its standard error.
fn run_failing(args: &[&str]) -> String {
    let output = run(args);
    let errors = text(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{args:?}: {errors}");
    errors
}

#[test]
fn commands_work_as_far_as_possible_with_one_of_three_nodes() {
    let dir = tempfile::tempdir().unwrap();
    let mut stores = start_cluster(dir.path(), 2);
    let all = store_addresses(&stores);
    stores[0].kill().unwrap();
    let compared = run(["shard", "compare", "--store", &all, "--output", "json"]);
    let compared: Value = serde_json::from_slice(&compared.stdout).unwrap();
    assert_eq!(compared[0]["outcome"], "unknown", "{compared}");
    assert_eq!(compared[0]["replicas"][0]["reachable"], false, "{compared}");
    assert_eq!(compared[0]["replicas"][1]["reachable"], true, "{compared}");
    stores[1].kill().unwrap();
    // While its lease lasts, a leader accepts a command, whose outcome then really is unknown.
    stores[2].wait_for_message("node is out of service");

    let local = ["session", "locate", "bob", "--read", "local", "--store"];
    for at in [&all, &stores[2].arg("--listen")] {
        let located = run_successfully([&local[..], &[at]].concat());
        assert!(located.contains("offline") && located.contains("ms old"), "{located}");
    }
    let nodes = run_successfully(["node", "list", "--store", &all, "--output", "json"]);
    let nodes: Value = serde_json::from_str(&nodes).unwrap();
    let unreachable = (&nodes[0]["reachable"], &nodes[0]["replicas"], &nodes[0]["log_bytes"]);
    assert_eq!(unreachable, (&false.into(), &2.into(), &Value::Null), "{nodes}");
    assert!(nodes[2]["uptime_ms"].as_u64() > Some(0), "{nodes}");
    let status = run_failing(&["cluster", "status", "--store", &all]);
    assert!(status.contains("unreachable nodes: [1, 2]"), "{status}");
    assert!(status.contains("shards without a leader: [0, 1]"), "{status}");
    for args in [
        &["mailbox", "purge", "bob", "--reason", "test"][..],
        &["shard", "move", "0", "--from", "1", "--to", "4"],
    ] {
        let errors = run_failing(&[args, &["--store", &all]].concat());
        assert!(errors.contains("cluster status"), "{args:?}: {errors}");
        assert!(!errors.contains("may or may not"), "{args:?}: {errors}");
    }
}

#[test]
fn a_node_without_a_cluster_is_distinguished_from_one_that_is_down() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let fixed = ["--data", data.to_str().unwrap()];
    let store = start_server("store", &fixed, &["--listen", "--http"]);
    let at = store.arg("--listen");
    for command in
        [["node", "list"], ["cluster", "status"], ["shard", "list"], ["shard", "compare"]]
    {
        let errors = run_failing(&[&command[..], &["--store", &at]].concat());
        assert!(errors.contains("does not belong to a cluster"), "{command:?}: {errors}");
        assert!(errors.contains("cluster init"), "{command:?}: {errors}");
    }
}

#[test]
fn a_new_cluster_is_not_advised_while_a_silent_node_may_be_a_member() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let fixed = ["--data", data.to_str().unwrap()];
    let store = start_server("store", &fixed, &["--listen", "--http"]);
    let empty = store.arg("--listen");
    let silent = free_address();
    let errors = run_failing(&["node", "list", "--store", &format!("{empty},{silent}")]);
    assert!(errors.contains(&format!("no answer from a store at {silent},")), "{errors}");
    assert!(errors.contains(&format!("no cluster at {empty}")), "{errors}");
    assert!(!errors.contains("cluster init"), "{errors}");
}

/// The flags for the certificate `name` in `dir`.
fn certificate_flags(dir: &str, name: &str) -> Vec<String> {
    let files = ["ca.pem".to_owned(), format!("{name}.pem"), format!("{name}.key")];
    let flags = ["--cluster-ca", "--cluster-cert", "--cluster-key"];
    let pairs = flags.into_iter().zip(files);
    pairs.flat_map(|(flag, file)| [flag.to_owned(), format!("{dir}/{file}")]).collect()
}

#[test]
fn processes_with_certificates_serve_devices_and_log_nothing_secret() {
    let dir = tempfile::tempdir().unwrap();
    let certs = dir.path().join("certs").display().to_string();
    run_successfully(["cert", "init", "--dir", &certs]);
    for (name, role) in
        [("store", "node"), ("chat", "chat"), ("gateway", "gateway"), ("admin", "operator")]
    {
        run_successfully(["cert", "issue", name, "--role", role, "--dir", &certs]);
    }
    let flags = |name: &str| certificate_flags(&certs, name);
    let settings = format!(
        "cluster_ca = '{certs}/ca.pem'\ncluster_cert = '{certs}/store.pem'\n\
         cluster_key = '{certs}/store.key'\n"
    );
    let admin = flags("admin");
    let admin: Vec<&str> = admin.iter().map(String::as_str).collect();
    let mut stores = start_stores(&settings, dir.path());
    let first = stores[0].arg("--listen");
    start_process(["cluster", "init", "--store", &first, "--peers", &format!("1={first}")])
        .wait_for_message("set --cluster-ca");
    binary().init_cluster(&mut stores, 2, &admin).unwrap();
    let all = store_addresses(&stores);

    let start = |kind: &str, name: &str, more: &[&str]| {
        let any = "127.0.0.1:0";
        let args = [kind, "--name", name, "--store", &all, "--listen", any, "--http", any];
        let args = args.iter().chain(more).map(|arg| (*arg).to_owned()).chain(flags(kind));
        let mut process = start_process(args);
        let addresses = process.wait_ready().unwrap();
        (process, addresses)
    };
    let key = format!("{certs}/login-key");
    let public_key = format!("{certs}/login-key.pub");
    run_successfully(["token", "key", &key]);
    let devices =
        ["--listen-tcp", "127.0.0.1:0", "--listen-ws", "127.0.0.1:0", "--auth-keys", &public_key];
    let (chat, _) = start("chat", "chat-1", &[]);
    let (first, first_addresses) = start("gateway", "gateway-1", &devices);
    let (second, second_addresses) = start("gateway", "gateway-2", &devices);
    let [first_address, second_address] =
        [first_addresses, second_addresses].map(|addresses| addresses["gateway-tcp"].to_string());

    let user = "user-7d1f";
    let sender = "sender-99e3";
    let body = "body-e07b";
    let [user_token, sender_token] = [user, sender].map(|user| {
        run_successfully(["token", "mint", "--user", user, "--key", &key]).trim().to_owned()
    });
    let device = |as_user, gateway| {
        let token = if as_user == user { &user_token } else { &sender_token };
        ["device", "--as", as_user, "--token", token, "--gateway", gateway]
    };
    let mut receiver =
        start_process([&device(user, &first_address)[..], &["recv", "--follow"]].concat());
    let send = |text| [&device(sender, &second_address)[..], &["send", user, text]].concat();
    run_successfully(send(body));
    receiver.wait_for_line(body);
    // When the device logs in at another gateway, its connection to the first gateway ends.
    let mut moved =
        start_process([&device(user, &second_address)[..], &["recv", "--follow"]].concat());
    receiver.wait_for_message("REPLACED");
    run_successfully(send("body-2"));
    moved.wait_for_line("body-2");
    drop((receiver, moved));

    let errors = run_failing(&[&device("thief-41b0", &first_address)[..], &["recv"]].concat());
    assert!(errors.contains("`sub`"), "{errors}");

    let store = ["--store", &all];
    let create = ["key", "create", "shop", "--output", "json"];
    let created = parse_json(&run_successfully([&create, &store[..], &admin].concat()));
    let api = stores[0].arg("--http");
    let api_key = created["secret"].as_str().unwrap();
    let message = format!(r#"{{"to": "{user}", "from": "{sender}", "text": "body-3"}}"#);
    for (request, body) in [
        ("POST /v1/messages".to_owned(), message.as_str()),
        (format!("GET /v1/users/{user}"), ""),
        (format!("POST /v1/users/{user}/revoke"), ""),
        (format!("DELETE /v1/users/{sender}"), ""),
    ] {
        wait_until(&request, || request_api(&api, api_key, &request, body).contains(" 200 OK"));
    }
    let errors = run_failing(&[&device(user, &first_address)[..], &["recv"]].concat());
    assert!(errors.contains("revoked token"), "{errors}");
    run_successfully([&["cluster", "status"], &store[..], &admin].concat());
    let backup = dir.path().join("backup").display().to_string();
    run_successfully([&["backup", "create", &backup], &store[..], &admin].concat());
    run_successfully([&["gateway-ctl", "drain", "gateway-1"], &store[..], &admin].concat());
    let gateway = flags("gateway");
    let gateway: Vec<&str> = gateway.iter().map(String::as_str).collect();
    let errors = run_failing(&[&["node", "list"], &store[..], &gateway].concat());
    assert!(errors.contains("needs the role operator"), "{errors}");
    let node = flags("store");
    let node: Vec<&str> = node.iter().map(String::as_str).collect();
    let errors = run_failing(&[&["key", "create", "shop"], &store[..], &node].concat());
    assert!(errors.contains("has the role node"), "{errors}");
    assert!(errors.contains("--role operator"), "{errors}");
    let errors = run_failing(&[&["node", "list"], &store[..]].concat());
    assert!(errors.contains("--cluster-ca"), "{errors}");

    let mut others = [chat, first, second];
    let mut log = String::new();
    for process in others.iter_mut().chain(&mut stores) {
        assert!(process.terminate().unwrap().success());
        log += &process.stderr();
    }
    for secret in [user, sender, "thief-41b0", &user_token, &sender_token, api_key, "body-"] {
        assert!(!log.contains(secret), "`{secret}` in the log:\n{log}");
    }
    let refusal = "needs the role operator, but the certificate of `gateway` has the role gateway";
    assert!(log.contains(refusal), "{log}");
}

#[test]
fn benchmarks_log_in_where_tokens_and_certificates_are_checked() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    run_successfully(["cert", "init", "--dir", &path("")]);
    let roles = "node,chat,gateway,operator";
    run_successfully(["cert", "issue", "all", "--role", roles, "--dir", &path("")]);
    run_successfully(["cert", "issue", "admin", "--role", "operator", "--dir", &path("")]);
    run_successfully(["token", "key", &path("login-key")]);
    let certificates = certificate_flags(&path(""), "all");
    let certificates: Vec<&str> = certificates.iter().map(String::as_str).collect();
    let admin = certificate_flags(&path(""), "admin");
    let admin: Vec<&str> = admin.iter().map(String::as_str).collect();
    let data = path("data");
    let auth_keys = path("login-key.pub");
    let dev = ["dev", "--free-ports", "--data", &data, "--auth-issuer", "app"];
    let dev = [&dev[..], &["--auth-keys", &auth_keys]].concat();
    let refused = run([&dev[..], &admin].concat());
    assert!(text(&refused.stderr).contains("lacks the role node"), "{refused:?}");
    let mut dev = start_process([&dev[..], &certificates].concat());
    let addresses = dev.wait_ready().unwrap();
    let store = addresses["store-grpc"].to_string();
    let gateway = addresses["gateway-tcp"].to_string();

    let conversations = dir.path().join("conversations.jsonl");
    write_conversations(&conversations, 2, 2, 2);
    let conversations = conversations.display().to_string();
    let tokens = ["--token-key", &path("login-key"), "--token-issuer", "app", "--output", "json"];
    let bench = |arguments: &[&str]| {
        let mut command = command([&["bench"], arguments, &tokens].concat());
        // The gateways that `bench storm` starts read these variables.
        command.env("SWITCHBOARD_AUTH_KEYS", &auth_keys).env("SWITCHBOARD_AUTH_ISSUER", "app");
        let output = command.output().unwrap();
        assert!(output.status.success(), "{arguments:?}: {}", text(&output.stderr));
        serde_json::from_slice::<Value>(&output.stdout).unwrap()
    };
    let cluster = [&["--store", &store][..], &certificates].concat();
    let at_gateway = ["--gateway", &gateway];
    let short = ["--quiet", "--devices", "4", "--seconds", "0.2", "--warmup", "0"];
    let messages = bench(&[&["message"], &short[..], &at_gateway, &cluster].concat());
    assert!(messages["items_per_s"].as_f64() > Some(0.0), "{messages}");
    assert_eq!(messages["servers"].as_array().map(Vec::len), Some(1), "{messages}");
    let idle = ["connections", "--count", "20", "--hold", "0", "--locate"];
    let idle = bench(&[&idle, &at_gateway[..], &cluster].concat());
    assert_eq!((&idle["connections"], &idle["located"]), (&20.into(), &20.into()), "{idle}");
    let replay = bench(
        &[&["replay", &conversations, "--quiet", "--speedup", "100"], &at_gateway[..]].concat(),
    );
    assert_eq!((&replay["delivered"], &replay["lost"]), (&4.into(), &0.into()), "{replay}");
    let storm = ["storm", "--quiet", "--devices", "5", "--gateways", "1", "--calm", "0.1"];
    let storm = bench(&[&storm[..], &cluster].concat());
    assert_eq!((&storm["back"], &storm["lost"]), (&5.into(), &0.into()), "{storm}");
}

#[test]
fn a_benchmark_with_a_key_fails_where_tokens_are_not_checked() {
    let dir = tempfile::tempdir().unwrap();
    let key = dir.path().join("login-key").display().to_string();
    run_successfully(["token", "key", &key]);
    let mut dev = start_process(dev_args(&dir.path().join("data")));
    let gateway = dev.wait_ready().unwrap()["gateway-tcp"].to_string();
    let gateway = ["--gateway", &gateway, "--token-key", &key];
    for command in
        [["bench", "message", "--devices", "2"], ["bench", "connections", "--count", "2"]]
    {
        let output = run([&command[..], &gateway].concat());
        let printed = text(&output.stdout) + &text(&output.stderr);
        assert!(!output.status.success() && printed.contains("--auth-keys"), "{printed}");
    }
}

/// Starts a device of alice that logs in with the current value of `token`.
async fn log_in(number: u16, gateway: &TestProcess, token: &Arc<Mutex<String>>) -> TestDevice {
    let address = gateway.arg("--listen-tcp").parse().unwrap();
    let options = DeviceOptions::new("alice", number, vec![address]);
    let token = token.clone();
    let (device, events) = Device::start_with_tokens(options, move || {
        let token = token.lock().unwrap().clone();
        async move { Ok::<_, String>(token) }
    });
    let mut device = TestDevice { device, events, user: "alice".into() };
    retry_until_online(&mut device).await;
    device
}

/// Waits for a login, however many attempts fail before it.
async fn retry_until_online(device: &mut TestDevice) {
    while !matches!(device.next_event().await, Event::Online { .. }) {}
}

/// Checks that the gateway disconnects the device, and refuses its token from then on.
async fn expect_revoked(device: &mut TestDevice) {
    loop {
        if let Event::Offline { code, .. } = device.next_event().await {
            assert_eq!(code, Some(Code::Unauthenticated));
            break;
        }
    }
    device.device.go_online();
    loop {
        match device.next_event().await {
            Event::Online { .. } => panic!("the device is back with a revoked token"),
            Event::Offline { code, fatal: true, .. } => {
                return assert_eq!(code, Some(Code::Unauthenticated));
            }
            _ => {}
        }
    }
}

/// The leader of the only shard, and the log index that each of its replicas has applied.
fn query_leader_and_applied_indexes(stores: &str) -> (usize, Vec<u64>) {
    let shards = run_successfully(["shard", "list", "--store", stores, "--output", "json"]);
    let shards: Value = serde_json::from_str(&shards).unwrap();
    let replicas = shards[0]["replicas"].as_array().unwrap().iter();
    let applied = replicas.map(|replica| replica["applied_index"].as_u64().unwrap()).collect();
    (shards[0]["leader"].as_u64().unwrap() as usize, applied)
}

/// Returns the leader's id. A node knows no leader during an election or just after its restart.
fn wait_for_leader(stores: &str) -> usize {
    let mut leader = 0;
    wait_until("a leader is known", || {
        (leader, _) = query_leader_and_applied_indexes(stores);
        leader != 0
    });
    leader
}

/// True if the node leads a shard with revoked sessions that their gateways have yet to close.
fn has_revoked_sessions(store: &TestProcess) -> bool {
    let metrics = store.metrics();
    let name = "switchboard_store_revoked_sessions ";
    metrics.lines().filter_map(|line| line.strip_prefix(name)).any(|count| count != "0")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_user_is_disconnected_everywhere_even_if_the_leader_dies() {
    let dir = tempfile::tempdir().unwrap();
    let mut stores = start_cluster(dir.path(), 1);
    let all = store_addresses(&stores);
    let key = dir.path().join("login-key").display().to_string();
    run_successfully(["token", "key", &key]);
    let public_key = format!("{key}.pub");
    let mint = || {
        let token = run_successfully(["token", "mint", "--user", "alice", "--key", &key]);
        token.trim().to_owned()
    };
    let start = |number| {
        let name = format!("gateway-{number}");
        let mut gateway = start_gateway(&all, &["--name", &name, "--auth-keys", &public_key]);
        gateway.wait_ready().unwrap();
        gateway
    };
    let gateways: Vec<TestProcess> = (1..=3).map(start).collect();
    let token = Arc::new(Mutex::new(mint()));
    let mut devices = Vec::new();
    for (number, gateway) in (1..=5).zip(gateways.iter().cycle()) {
        devices.push(log_in(number, gateway, &token).await);
    }
    let revoke = ["user", "revoke", "alice", "--store", &all, "--output", "json"];
    let started = Instant::now();
    let revoked: Value = serde_json::from_str(&run_successfully(revoke)).unwrap();
    assert_eq!(revoked["connections"], 5, "{revoked}");
    eprintln!("five connections closed after {:?}", started.elapsed());
    for device in &mut devices {
        expect_revoked(device).await;
    }
    *token.lock().unwrap() = mint();
    for device in &mut devices {
        device.device.go_online();
        retry_until_online(device).await;
    }

    // The gateways are paused. They continue only after the revocation is in the log, and the
    // command and the leader have been killed.
    let (_, before) = query_leader_and_applied_indexes(&all);
    let before = before.into_iter().max();
    gateways.iter().for_each(|gateway| gateway.pause().unwrap());
    let mut command = start_process(revoke);
    // A new leader raises the applied indexes too, so they alone do not show the revocation.
    wait_until("the leader has the revocation", || stores.iter().any(has_revoked_sessions));
    wait_until("every replica has the revocation", || {
        query_leader_and_applied_indexes(&all).1.into_iter().min() > before
    });
    command.kill().unwrap();
    let leader = wait_for_leader(&all);
    stores[leader - 1].kill().unwrap();
    gateways.iter().for_each(|gateway| gateway.signal(Signal::CONT).unwrap());
    let started = Instant::now();
    for device in &mut devices {
        expect_revoked(device).await;
    }
    eprintln!("five connections closed {:?} after the death of the leader", started.elapsed());
}

#[test]
fn a_chat_process_warns_that_events_are_lost() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let mut store = start_single_store(&dir.path().join("data"), &[]);
    store.wait_ready().unwrap();
    // No process listens at this address.
    let webhook = free_address();
    std::fs::write(path("secret"), "0123456789abcdef".repeat(4)).unwrap();
    let settings = format!(
        "[push]\nattempts_max = 1\n\n[events]\nwebhook = 'http://{webhook}/'\n\
         webhook_secret_file = '{}'\n",
        path("secret")
    );
    std::fs::write(path("chat.toml"), settings).unwrap();
    let address = store.arg("--listen");
    let mut chat = start_chat(&address, &["--config", &path("chat.toml"), "--name", "chat-1"]);
    chat.wait_ready().unwrap();
    let created =
        run_successfully(["key", "create", "shop", "--store", &address, "--output", "json"]);
    let key = parse_json(&created)["secret"].as_str().unwrap().to_owned();
    let message = r#"{"to": "bob", "text": "hello"}"#;
    let sent = request_api(&store.arg("--http"), &key, "POST /v1/messages", message);
    read_api_response(&sent);
    chat.wait_for_message("HTTP requests fail");
    chat.wait_for_message("events lost");
}

#[test]
fn a_back_end_revokes_and_erases_users_while_the_leader_is_dead() {
    let dir = tempfile::tempdir().unwrap();
    let mut stores = start_cluster(dir.path(), 1);
    let all = store_addresses(&stores);
    let created = run_successfully(["key", "create", "shop", "--store", &all, "--output", "json"]);
    let key = parse_json(&created)["secret"].as_str().unwrap().to_owned();
    wait_until("every node knows the key", || {
        let request =
            |store: &TestProcess| request_api(&store.arg("--http"), &key, "GET /v1/cluster", "");
        stores.iter().all(|store| request(store).contains(" 200 "))
    });
    for (request, count) in
        [("POST /v1/users/alice/revoke", "sessions"), ("DELETE /v1/users/alice", "devices")]
    {
        let leader = wait_for_leader(&all);
        // Nodes have the ids 1 to 3, so this is the index of another node.
        let other = stores[leader % stores.len()].arg("--http");
        stores[leader - 1].kill().unwrap();
        let answer = read_api_response(&request_api(&other, &key, request, ""));
        assert!(answer[count].is_u64(), "{answer}");
        stores[leader - 1].restart().unwrap();
    }
}

#[test]
fn commands_work_while_the_first_node_is_down_or_has_an_empty_disk() {
    use crate::support::{run, start_cluster, text};

    let dir = tempfile::tempdir().unwrap();
    let mut stores = start_cluster(dir.path(), 1);
    let addresses = switchboard_harness::store_addresses(&stores);
    let succeeds = |args: &[&str], expected: &str| {
        switchboard_harness::wait_until(&args.join(" "), || {
            let output = run([args, &["--store", &addresses]].concat());
            output.status.success() && text(&output.stdout).contains(expected)
        });
    };
    let first = dir.path().join("first.sbb");
    let second = dir.path().join("second.sbb");
    stores[0].kill().unwrap();
    succeeds(&["backup", "create", first.to_str().unwrap()], "first.sbb");
    std::fs::remove_dir_all(dir.path().join("store-1")).unwrap();
    stores[0].respawn().unwrap();
    stores[0].wait_listening(2).unwrap();
    succeeds(&["backup", "create", second.to_str().unwrap()], "second.sbb");
    succeeds(&["node", "list"], &stores[2].arg("--listen"));
    succeeds(&["shard", "transfer-leader", "0", "--to", "2"], "");
    succeeds(&["key", "create", "made-by-a-member"], "");
    succeeds(&["key", "list"], "made-by-a-member");
}
