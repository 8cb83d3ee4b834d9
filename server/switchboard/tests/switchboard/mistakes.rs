//! The mistakes of a newcomer: each is named, and each long wait says what it waits for.

use std::path::Path;
use std::process::Command;

use switchboard_harness::{TestProcess, free_address};

use crate::support::{
    DevServer, command, operate, spawn, start_cluster, start_node, start_process,
    start_single_store, store_flag, text,
};

/// A command line, and words of its error. `$name` stands for the address of that listener of `dev`,
/// and `$new` for a node with the id 2 that has no cluster.
const MISTAKES: &[(&str, &str)] = &[
    ("value get k --store http://$store-grpc", "must be HOST:PORT without a scheme"),
    ("node add 2 127.0.0.1", "must be HOST:PORT without a scheme"),
    ("node add 2=$new", "as in `node add 4 10.0.0.4:7400`"),
    ("node add 3 $new", "found node 2: correct the id or the address"),
    ("node add 2 $store-resp", "$store-resp is not the gRPC port of a store: it speaks the Redis"),
    ("node add 2 $gateway-grpc", "it speaks the gRPC of another server"),
    ("node add 2 $gateway-tcp", "it speaks the protocol between devices and gateways"),
    ("node remove 1", "node 1 is the last one: all data would be lost"),
    ("cluster init --store $store-http --peers 2=$new", "$store-http is not the gRPC port"),
    ("cluster init --store $new --peers 2=$new,3=$gateway-ws", "cannot reach node 3: $gateway-ws"),
    ("cluster init --peers 1=http://$store-grpc", "must have the form ID=HOST:PORT"),
    ("cluster init --store $new --peers 1=$store-grpc,2=$new", "run `switchboard node add`"),
    ("cell add --name us --cell-store $new", "`switchboard cell init` makes it the first one"),
    ("store --data new --listen 7400", "such as 127.0.0.1:7400"),
    ("store --data new --listen node-1:7500", "A host name belongs in `advertise`"),
    ("store --data new --peers 2=a:1,3=b:1", "lacks this node, 1: add it, or correct --node-id"),
    ("store --data=~/data", "the path ~/data begins with `~`"),
    ("store --config wrong.toml", "`data` in wrong.toml begins with `~`"),
    ("store --config wrong.toml", "\"2G\" must be a number of bytes, or a size such as 512MiB"),
    ("store --config wrong.toml", "`peers` in wrong.toml: must be a list"),
    ("store --config wrong.toml", "\"7401\" must be an IP address and a port"),
    ("store --data notes.txt", "notes.txt is a file, not a directory"),
    ("store --data dev --listen localhost:0 --http localhost:0", "may be running already"),
    ("gateway --auth-keys=~/keys.pem", "`auth_keys` begins with `~`"),
    ("cert init --dir=~/certs", "the path ~/certs begins with `~`"),
    ("backup restore notes.txt --data new", "a whole file of `switchboard backup create`"),
    ("bench message --gateway $store-resp", "that port speaks the Redis protocol"),
    ("value import --from redis://$store-http", "this one speaks HTTP"),
    ("device --as ann --gateway $store-grpc send bob hi", "speaks the gRPC of a store"),
    ("device --as ann --gateway $gateway-ws send bob hi", "write ws://$gateway-ws"),
    ("device --as ann --gateway ws://$gateway-tcp send bob hi", "write tcp://$gateway-tcp"),
    ("device --as ann --gateway $gateway-tls --data ann send bob hi", "write tls://$gateway-tls"),
];

const WRONG_SETTINGS: &str = r#"
data = "~/data"
peers = "1=a:1,2=b:1"
http = 7401
log_bytes_max = "2G"
"#;

fn command_in(dir: &Path, line: &str) -> Command {
    let mut command = command(line.split(' '));
    command.current_dir(dir);
    command
}

#[test]
fn each_mistake_of_a_newcomer_is_named_and_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("notes.txt"), "not a backup").unwrap();
    std::fs::write(dir.path().join("wrong.toml"), WRONG_SETTINGS).unwrap();
    let dev = DevServer::start_with(&dir.path().join("dev"), &["--listen-resp", "127.0.0.1:0"]);
    let new = start_node(dir.path(), 2);
    let fill_in = |template: &str| {
        let mut text = template.replace("$new", &new.arg("--listen"));
        for (name, address) in &dev.addresses {
            text = text.replace(&format!("${name}"), &address.to_string());
        }
        text
    };
    for (line, words) in MISTAKES {
        let mut command = command_in(dir.path(), &fill_in(line));
        let output = command.env("SWITCHBOARD_STORE", dev.address("store-grpc")).output().unwrap();
        let errors = text(&output.stderr);
        assert!(!output.status.success() && errors.contains(&fill_in(words)), "{line}: {errors}");
    }
    assert!(!dir.path().join("~").exists());
    assert!(text(&operate(&new, "node list").stderr).contains("does not belong to a cluster"));
}

#[test]
fn sizes_localhost_and_an_existing_folder_with_a_tilde_are_accepted() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("~")).unwrap();
    let mut store = command_in(dir.path(), "store --data=~/data --print-config");
    store.env("SWITCHBOARD_LISTEN", "localhost:7500");
    store.env("SWITCHBOARD_LIMITS__VALUE_MEMORY_BYTES_MAX", "2GB");
    let output = store.output().unwrap();
    let printed = text(&output.stdout);
    for line in ["data = \"~/data\"", "listen = \"127.0.0.1:7500\"", "bytes_max = 2000000000"] {
        assert!(printed.contains(line), "{printed}{}", text(&output.stderr));
    }
}

#[test]
fn a_log_level_called_warning_is_refused_and_the_levels_are_named() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = command_in(dir.path(), "store --single --data data --listen 127.0.0.1:0");
    store.env("SWITCHBOARD_LOG__FILTER", "warning");
    let mut store = spawn(store);
    assert_eq!(store.wait().unwrap().code(), Some(2));
    let errors = store.stderr();
    assert!(errors.contains("unknown level `warning`: use off, error, warn,"), "{errors}");
}

#[test]
fn a_node_that_is_added_by_its_http_port_is_refused_with_that_address() {
    let dir = tempfile::tempdir().unwrap();
    let mut first = start_single_store(&dir.path().join("first"), &[]);
    first.wait_ready().unwrap();
    let second = start_node(dir.path(), 2);
    let http = second.arg("--http");
    let errors = text(&operate(&first, &format!("node add 2 {http}")).stderr);
    let expected = format!("{http} is not the gRPC port of a store: it speaks HTTP");
    assert!(errors.contains(&expected), "{errors}");
}

#[test]
fn init_names_the_node_that_has_not_started_and_ends_when_it_has() {
    let dir = tempfile::tempdir().unwrap();
    let first = start_node(dir.path(), 1);
    let late = free_address();
    let peers = format!("1={},2={late}", first.arg("--listen"));
    let mut init = start_process(["cluster", "init", &store_flag(&first), "--peers", &peers]);
    init.wait_for_message(&format!("waiting for node 2: nothing answers at {late}"));

    let line = format!("store --node-id 2 --data late --listen {late} --http 127.0.0.1:0");
    let _second = spawn(command_in(dir.path(), &line));
    assert!(init.wait().unwrap().success(), "{}", init.stderr());
}

#[test]
fn servers_and_commands_say_what_they_wait_for() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_node(dir.path(), 2);
    let http = node.arg("--http");
    let own = free_address();
    let closed = free_address();
    let start = |line: String| spawn(command_in(dir.path(), &line));
    let wrong_port = format!("{http} is not the gRPC port of a store: it speaks HTTP");
    let waits: [(TestProcess, String); 4] = [
        (
            start(format!(
                "store --data one --listen {own} --http 127.0.0.1:0 --peers 1={own},2={http}"
            )),
            format!("not formed yet: cannot reach node 2: {wrong_port}"),
        ),
        (
            start(format!("chat --store {http} --listen 127.0.0.1:0 --http 127.0.0.1:0")),
            format!("waiting for the store: {wrong_port}"),
        ),
        (
            start(format!("value get k --store {closed}")),
            format!("waiting for the store: nothing answers at {closed}"),
        ),
        (
            start(format!("value put k --store {closed}")),
            "waiting for the value on standard input".to_owned(),
        ),
    ];
    for (process, message) in &waits {
        process.wait_for_message(message);
    }
    node.wait_for_message("waiting for a majority of this node's cluster");
}

#[test]
fn a_restart_without_the_node_id_names_that_flag_and_keeps_the_data() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = start_cluster(dir.path(), 1);
    assert!(operate(&nodes[0], "value put greeting hello").status.success());
    nodes[1].terminate().unwrap();

    let line = "store --data store-2 --listen 127.0.0.1:0 --http 127.0.0.1:0";
    let errors = text(&command_in(dir.path(), line).output().unwrap().stderr);
    assert!(errors.contains("start the node with `--node-id 2`"), "{errors}");
    assert!(!errors.contains("free space"), "{errors}");

    nodes[1].restart().unwrap();
    assert_eq!(text(&operate(&nodes[1], "value get greeting").stdout).trim(), "hello");
}
