//! Programs, scripts and data of the released version keep working with this binary.
//!
//! The folder `released` lists what the released binary offers, one item a line, and has a data
//! directory that it wrote. New items may be added. After a release, this command adds what is new:
//! `UPDATE_RELEASED=1 cargo test -p switchboard released::`. If `SWITCHBOARD_TEST_BINARY`
//! names another binary, the tests check that one.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use switchboard_harness::{TestProcess, dev_args, wait_until};

use crate::earlier_date::run_on_date;
use crate::support::{run_successfully, start_process};

type Items = BTreeSet<String>;

/// Number of messages for Bob in the data directory.
const MESSAGES: usize = 20;

pub(crate) fn released_folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/switchboard/released")
}

fn is_update() -> bool {
    std::env::var_os("UPDATE_RELEASED").is_some()
}

fn read_released_items(list: &str) -> Items {
    let text = std::fs::read_to_string(released_folder().join(list)).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

/// Checks that `offered` contains every item in the file `list`. With `UPDATE_RELEASED`, adds new
/// items to the file instead.
fn check_released_items(list: &str, offered: &Items) {
    let released = read_released_items(list);
    if is_update() {
        let all: Vec<_> = released.union(offered).map(String::as_str).collect();
        std::fs::write(released_folder().join(list), all.join("\n") + "\n").unwrap();
        return;
    }
    assert!(!released.is_empty(), "{list} is empty");
    let missing: Vec<_> = released.difference(offered).collect();
    assert!(missing.is_empty(), "these released items are missing: {missing:#?}");
}

/// A running `dev` in which Alice has written to Bob.
struct Messenger {
    _process: TestProcess,
    addresses: BTreeMap<String, SocketAddr>,
}

impl Messenger {
    fn start(data: &Path) -> Self {
        let mut process = start_process(dev_args(data));
        let addresses = process.wait_ready().unwrap();
        Self { _process: process, addresses }
    }

    fn run_device_command(&self, user: &str, args: &[&str]) -> String {
        let gateway = self.addresses["gateway-tcp"].to_string();
        run_successfully([&["device", "--as", user, "--gateway", &gateway], args].concat())
    }

    /// The body of an HTTP response, or an empty one if the server closed the connection.
    fn get(&self, server: &str, path: &str) -> String {
        let mut stream = TcpStream::connect(self.addresses[server]).unwrap();
        write!(stream, "GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").unwrap();
        let mut response = String::new();
        let _ = stream.read_to_string(&mut response);
        response
    }
}

#[test]
fn commands_and_flags() {
    // The completion script lists each command's flags and subcommands in `opts`, below a label
    // such as `switchboard__shard__move)`.
    let script = run_successfully(["completions", "bash"]);
    let mut command = String::new();
    let mut offered = Items::new();
    for line in script.lines().map(str::trim) {
        if let Some(label) = line.strip_suffix(')').filter(|label| label.starts_with("switchboard"))
        {
            command = label.replace("__subcmd", "").replace("__", " ");
        } else if let Some(words) = line.strip_prefix("opts=\"") {
            let words = words.trim_end_matches('"').split_whitespace();
            let named = words.filter(|word| !word.starts_with(['<', '[']));
            offered.extend(named.map(|word| format!("{command}: {word}")));
        }
    }
    check_released_items("commands.txt", &offered);
}

#[test]
fn configuration_keys() {
    let mut offered = Items::new();
    for command in [&["store", "--data", "data"][..], &["chat"], &["gateway"], &["dev"]] {
        let process = command[0];
        let mut section = String::new();
        for line in run_successfully([command, &["--print-config"]].concat()).lines() {
            let line = line.trim_start_matches("# ");
            if let Some(name) = line.strip_prefix('[') {
                section = format!("{}.", name.trim_end_matches(']'));
            } else if let Some((key, _)) = line.split_once(" = ") {
                offered.insert(format!("{process}: {section}{key}"));
            }
        }
    }
    check_released_items("configuration.txt", &offered);
}

/// The names and types of the fields of a JSON value. A field that is null is left out.
fn collect_fields(path: &str, value: &Value, found: &mut Items) {
    match value {
        Value::Object(object) => {
            for (key, value) in object {
                collect_fields(&format!("{path}.{key}"), value, found);
            }
        }
        Value::Array(items) => {
            items.iter().for_each(|item| collect_fields(&format!("{path}[]"), item, found));
        }
        Value::Null => {}
        Value::Bool(_) => drop(found.insert(format!("{path}: bool"))),
        Value::Number(_) => drop(found.insert(format!("{path}: number"))),
        Value::String(_) => drop(found.insert(format!("{path}: string"))),
    }
}

#[test]
fn routes_metrics_and_json() {
    let data = tempfile::tempdir().unwrap();
    let messenger = Messenger::start(data.path());
    messenger.run_device_command("alice", &["send", "bob", "hello"]);
    messenger.run_device_command("carol", &["send", "bob", "hello again"]);

    let mut json = Items::new();
    let store = messenger.addresses["store-grpc"].to_string();
    for command in [
        &["session", "locate", "bob"][..],
        &["mailbox", "stat", "bob"],
        &["mailbox", "peek", "bob"],
        &["cluster", "status"],
        &["node", "list"],
        &["shard", "list"],
        &["shard", "compare"],
        &["gateway-ctl", "list"],
        &["top", "--once"],
    ] {
        let output = run_successfully([command, &["--store", &store, "--output", "json"]].concat());
        let values = serde_json::Deserializer::from_str(&output).into_iter::<Value>();
        values.for_each(|value| collect_fields(&command.join(" "), &value.unwrap(), &mut json));
    }
    let received = messenger.run_device_command("bob", &["recv"]);
    let first = received.lines().next().expect("two messages wait");
    collect_fields("device recv", &serde_json::from_str(first).unwrap(), &mut json);
    // The lists of the load are empty unless there were recent or slow calls.
    json.retain(|field| !(field.starts_with("top --once.load.") && field.contains("[]")));
    check_released_items("json.txt", &json);

    for server in ["store-http", "gateway-http", "chat-http"] {
        for route in ["/healthz", "/readyz", "/metrics"] {
            let response = messenger.get(server, route);
            assert!(response.starts_with("HTTP/1.1 200"), "{server} {route}: {response}");
        }
    }
    // Some metrics appear only after the first event that they count.
    let wanted = read_released_items("metrics.txt");
    let mut metrics = Items::new();
    let mut collect = || {
        for server in ["store-http", "gateway-http", "chat-http"] {
            let text = messenger.get(server, "/metrics");
            // A counter of errors appears only after its first error, which may not happen in this
            // test.
            let types = text.lines().filter_map(|line| line.strip_prefix("# TYPE "));
            let types = types.filter(|line| !line.contains("_errors_total"));
            metrics.extend(types.map(|line| format!("{server}: {line}")));
        }
        is_update() || wanted.is_subset(&metrics)
    };
    if is_update() {
        collect();
    } else {
        wait_until("all released metrics are served", collect);
    }
    check_released_items("metrics.txt", &metrics);
}

#[test]
fn data_directory() {
    // The day after the archive was made: 2026-12-22.
    run_on_date(1_797_897_600, "released::data_directory", check_data_directory);
}

fn check_data_directory() {
    let archive = released_folder().join("data.tar.gz");
    let data = tempfile::tempdir().unwrap();
    let tar = |args: &[&str]| {
        let status = Command::new("tar").args(args).arg("-C").arg(data.path()).arg(".").status();
        assert!(status.unwrap().success(), "tar {args:?}");
    };
    if is_update() && !archive.exists() {
        let messenger = Messenger::start(data.path());
        for n in 0..MESSAGES {
            messenger.run_device_command("alice", &["send", "bob", &format!("message {n}")]);
        }
        messenger.run_device_command("alice", &["send", "dave", "acknowledged"]);
        messenger.run_device_command("dave", &["recv"]);
        // The process is killed, so that its log ends as after a crash.
        drop(messenger);
        tar(&["--exclude=./lock", "--exclude=./tls", "-cSzf", archive.to_str().unwrap()]);
        return;
    }
    let status = Command::new("tar").arg("-xzf").arg(&archive).arg("-C").arg(data.path()).status();
    assert!(status.unwrap().success(), "the archive can be read");
    let messenger = Messenger::start(data.path());
    let received = messenger.run_device_command("bob", &["recv"]);
    let texts: Vec<String> = received
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap()["text"].as_str().unwrap().into())
        .collect();
    let expected: Vec<_> = (0..MESSAGES).map(|n| format!("message {n}")).collect();
    assert_eq!(texts, expected, "every message is there, once and in order");
    assert_eq!(
        messenger.run_device_command("dave", &["recv"]),
        "",
        "an acknowledged message stays removed"
    );
    let receipts = messenger.run_device_command("alice", &["recv"]);
    assert!(!receipts.contains("\"text\""), "only receipts wait for Alice: {receipts}");
}
