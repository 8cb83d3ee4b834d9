//! The events of a cluster, the exit code of its status, and its backups.

use std::os::unix::{fs::PermissionsExt as _, net::UnixDatagram};
use std::{fs, path::Path};

use serde_json::Value;
use switchboard_api::v1::{
    ValueRef, ValueWrite, WriteValuesRequest, register_request::Kind,
    value_service_client::ValueServiceClient, value_write::Operation,
};
use switchboard_harness::{TestProcess, ask_redis, http_get, parse_json, wait_until};
use switchboard_sdk::{Client, ClientOptions, Load, Registration};

use crate::support::{
    command, run, run_successfully, single_store_args, start_cluster, start_ready, store_flag, text,
};

fn list_events(node: &TestProcess) -> Vec<Value> {
    let output = run(["cluster", "events", "--output=json", &store_flag(node)]);
    let events = output.status.success().then(|| parse_json(&text(&output.stdout)));
    events.and_then(|it| it.as_array().cloned()).unwrap_or_default()
}

fn has_event(node: &TestProcess, start: &str) -> bool {
    list_events(node).iter().any(|event| event["text"].as_str().unwrap().starts_with(start))
}

#[test]
fn lost_nodes_are_events_and_lines_in_the_log_also_without_a_majority() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = start_cluster(dir.path(), 1);
    let through_first = store_flag(&nodes[0]);
    wait_until("a key is made", || run(["key", "create", "shop", &through_first]).status.success());
    wait_until("node 3 has the event", || has_event(&nodes[2], "create the API key shop"));
    nodes[0].kill().unwrap();
    wait_until("node 1 is lost", || has_event(&nodes[2], "node 1 at"));
    nodes[1].wait_for_message("does not answer");
    wait_until("another node leads", || {
        ["node 2 leads shard 0", "node 3 leads shard 0"].iter().any(|it| has_event(&nodes[2], it))
    });
    nodes[1].kill().unwrap();
    wait_until("node 2 is lost", || has_event(&nodes[2], "node 2 at"));
    assert!(has_event(&nodes[2], "create the API key shop"), "it outlives node 1");
}

#[test]
fn events_survive_a_restart_and_a_loop_of_flushes_is_one_event() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = start_ready(command(single_store_args(dir.path())));
    ask_redis(&node, &["SET", "secret-key", "secret-value"]);
    for _ in 0..20 {
        ask_redis(&node, &["FLUSHDB"]);
    }
    node.wait_for_message("FLUSHDB: empty database 0");
    node.terminate().unwrap();
    let node = start_ready(command(single_store_args(dir.path())));
    let events = list_events(&node);
    let flushes = Vec::from_iter(events.iter().filter(|event| event["kind"] == "flush"));
    assert_eq!(flushes.len(), 1, "{events:?}");
    assert_eq!(flushes[0]["count"], 20);
    assert_eq!(flushes[0]["caller"], "Redis client at 127.0.0.1");
    assert!(!format!("{events:?}").contains("secret"));
}

#[test]
fn the_status_fails_and_the_alert_fires_while_writes_are_refused_for_memory() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = command(single_store_args(dir.path()));
    store.env("SWITCHBOARD_LIMITS__VALUE_MEMORY_BYTES_MAX", "1048576");
    let node = start_ready(store);
    let status = ["cluster", "status", &store_flag(&node)];
    run_successfully(status);
    let value = "v".repeat(4_000);
    let mut keys = 0..;
    while !ask_redis(&node, &["SET", &keys.next().unwrap().to_string(), &value]).starts_with("-OOM")
    {
    }
    let output = run(status);
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output.stderr).contains("writes are refused"), "{}", text(&output.stderr));
    wait_for_refusal_metric(&node);
}

/// Waits for the metric on which the alert `SwitchboardClientsRefused` fires.
pub(crate) fn wait_for_refusal_metric(node: &TestProcess) {
    let http = node.address("store-http").unwrap();
    wait_until("the metric shows the refusals", || {
        http_get(http, "/metrics").1.contains("\nswitchboard_cluster_refusing 1\n")
    });
}

#[tokio::test]
async fn a_flush_by_grpc_is_an_event() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_ready(command(single_store_args(dir.path())));
    let address = format!("http://{}", node.address("store-grpc").unwrap());
    let mut values = ValueServiceClient::connect(address).await.unwrap();
    let mut flush = ValueWrite { key: Some(ValueRef::new("secret")), ..ValueWrite::default() };
    flush.set_operation(Operation::FlushShard);
    values.write(WriteValuesRequest { writes: vec![flush] }).await.unwrap();
    let events = list_events(&node);
    let event = events.iter().find(|event| event["kind"] == "flush").expect("an event");
    assert_eq!(event["caller"], "a caller without a certificate");
    assert!(!event.to_string().contains("secret"), "{event}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_name_and_the_alarm_of_a_gateway_start_no_new_line() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_ready(command(single_store_args(dir.path())));
    let address = node.address("store-grpc").unwrap().to_string();
    let client = Client::connect(&[address], ClientOptions::default()).unwrap();
    client.alarms().set("test", Some("one\nforged alarm".to_owned()));
    let _registration = Registration::start(
        client,
        "edge\nforged name",
        "127.0.0.1:1",
        Kind::Gateway,
        Load::default,
    );
    for [group, action] in [["cluster", "status"], ["gateway-ctl", "list"]] {
        let print = || text(&run([group, action, &store_flag(&node)]).stdout);
        wait_until("the alarm is shown", || print().contains("forged alarm"));
        let printed = print();
        assert!(printed.lines().all(|line| !line.trim().starts_with("forged")), "{printed}");
    }
}

#[test]
fn scheduled_backups_are_private_bounded_and_known_to_the_status() {
    let [data, backups] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let node = start_ready(command(single_store_args(&data.path().join("node"))));
    let store = store_flag(&node);
    let status = ["cluster", "status", &store];
    assert!(run_successfully(status).contains("last backup: none"));
    run_successfully(["key", "create", "shop", &store]);
    let foreign = backups.path().join("switchboard-monday.sbb");
    fs::write(&foreign, "").unwrap();
    fs::write(backups.path().join("switchboard-20200101-000000-000.sbb.partial"), "").unwrap();
    let create =
        ["backup", "create", backups.path().to_str().unwrap(), "--keep=2", "--output=json", &store];
    let files = [(); 3]
        .map(|()| parse_json(&run_successfully(create))["file"].as_str().unwrap().to_owned());
    assert_eq!(files.each_ref().map(|it| Path::new(it).exists()), [false, true, true]);
    assert!(foreign.exists() && fs::read_dir(backups.path()).unwrap().count() == 3);
    assert_eq!(fs::metadata(&files[2]).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(run_successfully(status).contains(" ago"));

    let restored = format!("--data={}", data.path().join("restored").display());
    let said = run_successfully(["backup", "restore", &files[2], &restored]);
    assert!(said.contains("revoked later: shop. API keys that were created after"), "{said}");
}

#[test]
fn an_overdue_backup_is_a_warning_until_the_job_runs_again() {
    let data = tempfile::tempdir().unwrap();
    let backups = tempfile::tempdir().unwrap();
    let run_job = |node: &TestProcess| {
        let folder = backups.path().to_str().unwrap();
        run_successfully(["backup", "create", folder, "--keep=7", &store_flag(node)]);
    };
    let mut node = start_ready(command(single_store_args(data.path())));
    run_job(&node);
    node.terminate().unwrap();

    let file = data.path().join("events.json");
    let mut stored = parse_json(&fs::read_to_string(&file).unwrap());
    for event in stored["events"].as_array_mut().unwrap() {
        for field in ["first_at_ms", "at_ms"] {
            event[field] = (event[field].as_u64().unwrap() - 60 * 86_400_000).into();
        }
    }
    fs::write(&file, stored.to_string()).unwrap();
    let node = start_ready(command(single_store_args(data.path())));
    let status = || run_successfully(["cluster", "status", &store_flag(&node)]);
    assert!(status().contains("alarm: node 1: the scheduled backup is overdue"), "{}", status());
    let read_metrics = || http_get(node.address("store-http").unwrap(), "/metrics").1;
    wait_until("the metric has the alarm", || read_metrics().contains("alarm=\"backup\""));
    run_job(&node);
    assert!(!status().contains("overdue"), "{}", status());
}

#[test]
fn a_node_tells_its_service_manager_when_it_listens_and_warns_of_a_stray_space() {
    let dir = tempfile::tempdir().unwrap();
    let [socket, password] = ["notify", "password"].map(|name| dir.path().join(name));
    let manager = UnixDatagram::bind(&socket).unwrap();
    fs::write(&password, "secret \n").unwrap();
    let mut store = command(single_store_args(&dir.path().join("data")));
    store.env("NOTIFY_SOCKET", socket).env("SWITCHBOARD_RESP_PASSWORD_FILE", password);
    let node = start_ready(store);
    let mut message = [0; 16];
    let length = manager.recv(&mut message).unwrap();
    assert_eq!(&message[..length], b"READY=1");
    node.wait_for_message("line 1 of `resp_password_file` begins or ends with a space");
}
