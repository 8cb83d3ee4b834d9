//! Tests `switchboard dev` with other commands: chats, messages to offline users, operator
//! commands, restarts.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use switchboard_harness::{dev_args, http_get, parse_json, wait_until};

use crate::support::{
    DevServer, binary, command, run, run_successfully, spawn, spawn_on_terminal, start_process,
    text, write_conversations,
};

#[test]
fn a_printed_command_quotes_a_data_directory_with_a_space() {
    let dir = tempfile::tempdir().unwrap();
    let dev = DevServer::start_with(&dir.path().join("my data"), &[]);
    let expected = format!("'{}/my data/tls/ca.pem'", dir.path().display());
    assert_eq!(dev.process.wait_for_message(" --ca "), expected);
}

#[test]
fn two_users_chat_and_see_marks() {
    let data = tempfile::tempdir().unwrap();
    let dev = DevServer::start(data.path());
    let mut alice = start_process(dev.device_args("alice", &["chat", "bob"]));
    let mut bob = start_process(dev.device_args("bob", &["chat", "alice"]));
    alice.write_line("hello bob");
    assert_eq!(bob.wait_for_line("hello"), "alice: hello bob");
    alice.wait_for_line("✓✓ read hello bob");
    bob.write_line("hello alice");
    assert_eq!(alice.wait_for_line("hello alice"), "bob: hello alice");
    bob.wait_for_line("✓✓ read hello alice");
    alice.write_line("/quit");
    assert!(alice.wait().unwrap().success());
}

#[test]
fn a_piped_chat_skips_only_the_line_that_is_not_utf_8() {
    let data = tempfile::tempdir().unwrap();
    let dev = DevServer::start(&data.path().join("dev"));
    let input = data.path().join("input");
    std::fs::write(&input, b"one\ngr\xfcn\nthree\n").unwrap();
    let mut chat = command(dev.device_args("alice", &["chat", "bob"]));
    let ended = chat.stdin(std::fs::File::open(input).unwrap()).output().unwrap();
    assert!(!ended.status.success() && text(&ended.stderr).contains("not UTF-8"), "{ended:?}");
    let received = run_successfully(dev.device_args("bob", &["recv"]));
    let texts: Vec<_> = received.lines().map(|line| parse_json(line)["text"].clone()).collect();
    assert_eq!(texts, ["one", "three"]);
}

#[test]
fn a_mailbox_command_names_the_devices_that_it_does_not_cover() {
    let data = tempfile::tempdir().unwrap();
    let dev = DevServer::start(data.path());
    run_successfully(dev.device_args("bob/7", &["recv"]));
    let store = dev.address("store-grpc");
    let notices = |name| text(&run(["mailbox", "stat", name, "--store", &store]).stderr);
    assert!(notices("bob").contains("bob also has 7"));
    assert_eq!(notices("bob/7"), "");
}

#[test]
fn a_message_for_one_device_reaches_no_other_through_a_gateway() {
    let data = tempfile::tempdir().unwrap();
    let dev = DevServer::start(data.path());
    run_successfully(dev.device_args("app", &["send", "home/1", "open the door"]));
    run_successfully(dev.device_args("app", &["send", "home", "welcome"]));
    let texts = |device| {
        let received = run_successfully(dev.device_args(device, &["recv"]));
        Vec::from_iter(received.lines().map(|line| parse_json(line)["text"].clone()))
    };
    assert_eq!(texts("home/2"), ["welcome"]);
    assert_eq!(texts("home/1"), ["open the door", "welcome"]);
}

#[test]
fn dev_runs_in_a_shell_with_the_certificate_of_an_operator() {
    let data = tempfile::tempdir().unwrap();
    let certs = tempfile::tempdir().unwrap();
    let path = |file: &str| certs.path().join(file).display().to_string();
    run_successfully(["cert", "init", "--dir", &path("")]);
    run_successfully(["cert", "issue", "admin", "--role", "operator", "--dir", &path("")]);
    let mut dev = command(dev_args(data.path()));
    dev.env("SWITCHBOARD_CLUSTER_CA", path("ca.pem"));
    dev.env("SWITCHBOARD_CLUSTER_CERT", path("admin.pem"));
    dev.env("SWITCHBOARD_CLUSTER_KEY", path("admin.key"));
    let mut process = spawn(dev);
    let addresses = process.wait_ready().unwrap();
    let dev = DevServer { process, addresses };
    run_successfully(dev.device_args("alice", &["send", "bob", "hello"]));
}

#[test]
fn messages_to_an_offline_user_are_kept_in_order_over_a_restart() {
    let data = tempfile::tempdir().unwrap();
    let mut dev = DevServer::start(data.path());
    for n in 0..5 {
        let sent = run_successfully(
            dev.device_args("alice", &["send", "bob", &format!("message {n}"), "--output", "json"]),
        );
        assert_eq!(parse_json(&sent)["duplicate"], false);
    }
    run_successfully(dev.device_args("carol/2", &["send", "bob", ""]));
    assert!(dev.process.terminate().unwrap().success(), "SIGTERM stops it cleanly");
    assert!(!data.path().join("addresses.json").exists());

    let dev = DevServer::start(data.path());
    let received = run_successfully(dev.device_args("bob", &["recv"]));
    let lines: Vec<_> = received.lines().map(parse_json).collect();
    assert_eq!(lines.len(), 6, "{received}");
    for (n, line) in lines.iter().take(5).enumerate() {
        assert_eq!(line["text"], format!("message {n}"));
        assert_eq!(line["from"], "alice");
        assert!(line["seq"].as_u64().is_some() && line["sent_at_ms"].as_u64().is_some());
        assert_eq!(line["message_id"].as_str().map(str::len), Some(36));
    }
    assert_eq!((&lines[5]["text"], &lines[5]["from_device"]), (&"".into(), &2.into()));
    let seqs: Vec<_> = lines.iter().map(|line| line["seq"].as_u64().unwrap()).collect();
    assert!(seqs.windows(2).all(|pair| pair[0] < pair[1]), "{seqs:?}");
    assert_eq!(
        run_successfully(dev.device_args("bob", &["recv"])),
        "",
        "acknowledged messages are removed"
    );
}

#[test]
fn a_websocket_device_receives_from_a_tcp_device() {
    let data = tempfile::tempdir().unwrap();
    let dev = DevServer::start(data.path());
    let websocket = format!("ws://{}", dev.address("gateway-ws"));
    run_successfully(dev.device_args("alice", &["send", "bob", "over two transports"]));
    let received = run_successfully(["device", "--as", "bob", "--gateway", &websocket, "recv"]);
    assert_eq!(parse_json(&received)["text"], "over two transports");
}

#[test]
fn even_the_most_detailed_log_has_no_tokens_and_no_messages() {
    let data = tempfile::tempdir().unwrap();
    let mut dev = command(dev_args(data.path()));
    dev.env("SWITCHBOARD_LOG__FILTER", "trace");
    let mut process = spawn(dev);
    let addresses = process.wait_ready().unwrap();
    let websocket = format!("ws://{}", addresses["gateway-ws"]);
    for gateway in [addresses["gateway-tcp"].to_string(), websocket] {
        let device =
            |user| ["device", "--as", user, "--token", "token-52ac", "--gateway", &gateway];
        run_successfully([&device("alice")[..], &["send", "bob", "body-e07b"]].concat());
        let received = run_successfully([&device("bob")[..], &["recv"]].concat());
        assert!(received.contains("body-e07b"), "{received}");
    }
    let api_key = std::fs::read_to_string(data.path().join("api-key")).unwrap();
    let api = addresses["store-http"].to_string();
    let api_key = api_key.trim();
    let message = r#"{"to": "bob", "text": "body-e07b"}"#;
    read_api_response(&request_api(&api, api_key, "POST /v1/messages", message));
    assert!(process.terminate().unwrap().success());
    let log = process.stderr();
    assert!(log.contains("TRACE"));
    for secret in ["token-52ac", "body-e07b", api_key] {
        let hexadecimal: String = secret.bytes().map(|byte| format!("{byte:02x}")).collect();
        for text in [secret, &hexadecimal] {
            let line = log.lines().find(|line| line.contains(text));
            assert_eq!(line, None, "`{secret}` is in the log");
        }
    }
}

#[test]
fn operator_commands_show_sessions_mailboxes_and_processes() {
    let data = tempfile::tempdir().unwrap();
    let dev = DevServer::start(data.path());
    let store = dev.address("store-grpc");
    let run_json = |args: &[&str]| {
        let mut all = args.to_vec();
        all.extend(["--store", &store, "--output", "json"]);
        parse_json(&run_successfully(all))
    };
    let written = std::fs::read_to_string(data.path().join("addresses.json")).unwrap();
    let written: BTreeMap<String, SocketAddr> = serde_json::from_str(&written).unwrap();
    assert_eq!(written, dev.addresses);

    run_successfully(dev.device_args("alice", &["send", "bob", "hello"]));
    assert_eq!(run_json(&["mailbox", "stat", "bob"])["messages"], 1);
    let peeked = run_json(&["mailbox", "peek", "bob"]);
    assert_eq!(peeked[0]["from"], "alice");
    assert_eq!(
        run_json(&["session", "locate", "bob"])["sessions"].as_array().map(Vec::len),
        Some(0)
    );
    let mut bob = start_process(dev.device_args("bob", &["recv", "--follow"]));
    bob.wait_for_line("hello");
    let located = run_json(&["session", "locate", "bob"]);
    assert_eq!(located["sessions"][0]["device"], 1, "{located}");
    let processes = run_json(&["gateway-ctl", "list"]);
    let kinds: Vec<_> = processes.as_array().unwrap().iter().map(|p| p["kind"].clone()).collect();
    assert_eq!(kinds, ["gateway", "chat"], "{processes}");
    assert!(bob.terminate().unwrap().code().is_some() || !bob.is_running());

    run_successfully(dev.device_args("alice", &["send", "carol", "unwanted"]));
    assert_eq!(run_json(&["mailbox", "purge", "carol", "--reason", "test"])["messages"], 1);
    assert_eq!(run_json(&["mailbox", "stat", "carol"])["messages"], 0);
}

#[test]
fn a_small_replay_loses_nothing() {
    let data = tempfile::tempdir().unwrap();
    let dev = DevServer::start(data.path());
    let file = data.path().join("conversations.jsonl");
    write_conversations(&file, 12, 30, 20);
    let gateway = dev.address("gateway-tcp");
    let websocket = format!("ws://{}", dev.address("gateway-ws"));
    let report = run_successfully([
        "bench",
        "replay",
        file.to_str().unwrap(),
        "--gateway",
        &format!("{gateway},{websocket}"),
        "--speedup",
        "20",
        "--offline-mean",
        "1",
        "--output",
        "json",
        "--quiet",
    ]);
    let report = parse_json(&report);
    assert_eq!(report["messages"], 600, "{report}");
    for (field, wanted) in [
        ("accepted", 600),
        ("delivered", 600),
        ("lost", 0),
        ("out_of_order", 0),
        ("shown_twice", 0),
        ("body_mismatches", 0),
        ("receipts_delivered", 600),
        ("receipts_delivered_missing", 0),
        ("receipts_read_missing", 0),
    ] {
        assert_eq!(report[field], wanted, "{field}: {report}");
    }
    assert!(report["receipts_read"].as_u64() > Some(0), "{report}");
}

#[test]
fn a_user_is_deleted_only_if_the_question_is_answered_with_yes() {
    let data = tempfile::tempdir().unwrap();
    let dev = DevServer::start(data.path());
    run_successfully(dev.device_args("bob", &["recv"]));
    run_successfully(dev.device_args("alice", &["send", "bob", "hello"]));
    let store = dev.address("store-grpc");
    let erase = format!("'{}' user erase bob --store {store}", binary().path().display());
    let count_messages = || {
        let stat = ["mailbox", "stat", "bob", "--store", &store, "--output", "json"];
        parse_json(&run_successfully(stat))["messages"].as_u64()
    };
    for (answer, is_deleted) in [("n", false), ("", false), ("Yes", true)] {
        let mut command = spawn_on_terminal(&erase);
        let warning = command.wait_for_line("This deletes everything");
        assert!(warning.contains("bob: 1 devices (0 connected)"), "{warning}");
        assert!(warning.contains("1 waiting messages"), "{warning}");
        command.write_line(answer);
        assert_eq!(command.wait().unwrap().success(), is_deleted, "answer `{answer}`");
        assert_eq!(count_messages(), Some(u64::from(!is_deleted)), "answer `{answer}`");
    }
    let without_terminal = run(["user", "erase", "bob", "--store", &store]);
    assert_eq!(without_terminal.status.code(), Some(2));
    assert!(text(&without_terminal.stderr).contains("--yes"), "{without_terminal:?}");
}

/// Calls the HTTP API with the key of `dev`.
pub(crate) fn call_api(
    dev: &DevServer,
    data: &Path,
    request_line: &str,
    body: &str,
) -> serde_json::Value {
    let key = std::fs::read_to_string(data.join("api-key")).unwrap();
    let response = request_api(&dev.address("store-http"), key.trim(), request_line, body);
    read_api_response(&response)
}

/// Sends a request to the HTTP API at an address, and returns the whole response.
pub(crate) fn request_api(address: &str, key: &str, request_line: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    let length = body.len();
    let head = format!("Authorization: Bearer {key}\r\nContent-Length: {length}\r\n");
    write!(stream, "{request_line} HTTP/1.0\r\n{head}\r\n{body}").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

/// Asserts that the response has status 200, and parses its JSON body.
pub(crate) fn read_api_response(response: &str) -> serde_json::Value {
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    assert!(head.contains(" 200 "), "{response}");
    parse_json(body)
}

#[test]
fn a_back_end_reaches_a_connected_device_at_once() {
    let data = tempfile::tempdir().unwrap();
    let dev = DevServer::start(data.path());
    let mut bob = start_process(dev.device_args("bob", &["recv", "--follow"]));
    wait_until("bob is connected", || {
        call_api(&dev, data.path(), "GET /v1/users/bob", "")["connected"] == true
    });
    let message = r#"{"to": "bob", "text": "your order has shipped"}"#;
    let sent = call_api(&dev, data.path(), "POST /v1/messages", message);
    assert_eq!(sent["online"], true, "{sent}");
    let received = parse_json(&bob.wait_for_line("your order"));
    // Without a push, reconciliation would have found the message. It may also run beside a push.
    wait_until("the message did not need reconciliation", || {
        let (_, metrics) = http_get(dev.address("store-http"), "/metrics");
        metrics.contains("switchboard_gateway_reconciled_total 0")
            || metrics.contains(r#"switchboard_gateway_pushes_total{outcome="taken"} 1"#)
    });
    assert_eq!(received["from"], "switchboard:system");
    assert_eq!(received["message_id"], sent["id"]);
    wait_until("the message is acknowledged", || {
        call_api(&dev, data.path(), "GET /v1/users/bob", "")["messages"] == 0
    });
    let store = dev.address("store-grpc");
    let system = ["mailbox", "stat", "switchboard:system", "--store", &store, "--output", "json"];
    assert_eq!(parse_json(&run_successfully(system))["messages"], 0, "receipts are dropped");
    let listed = run_successfully(["key", "list", "--store", &store, "--output", "json"]);
    assert_eq!(parse_json(&listed)[0]["name"], "dev");
}

/// Requests a token from an example back end, and returns the raw HTTP response.
fn request_token(url: &str, body: &str) -> String {
    let address = url.trim_start_matches("http://").trim_end_matches("/token");
    let mut stream = TcpStream::connect(address).unwrap();
    write!(stream, "POST /token HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

#[test]
fn back_ends_in_other_languages_log_their_users_in_and_write_to_them() {
    let data = tempfile::tempdir().unwrap();
    let [secret, key, public_key] = ["login-secret", "login-key", "login-key.pub"]
        .map(|name| data.path().join(name).display().to_string());
    std::fs::write(&secret, "0123456789abcdef".repeat(4) + "\n").unwrap();
    run_successfully(["token", "key", &key]);
    let flags = ["--auth-secret-file", &secret, "--auth-keys", &public_key];
    let dev = DevServer::start_with(&data.path().join("data"), &flags);

    let refused = run(dev.device_args("alice", &["recv"]));
    assert!(!refused.status.success());
    assert!(text(&refused.stderr).contains("switchboard token mint"), "{}", text(&refused.stderr));
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/examples");
    for (program, example, key) in
        [("python3", "backend.py", &secret), ("node", "backend.mjs", &key)]
    {
        if Command::new(program).arg("--version").output().is_err() {
            eprintln!("{example} is not tested: {program} is not installed");
            continue;
        }
        let mut backend = Command::new(program);
        backend.arg(examples.join(example)).arg(key).arg("0").arg(data.path().join("data/api-key"));
        backend.env("SWITCHBOARD_API", format!("http://{}", dev.address("store-http")));
        let mut backend = spawn(backend);
        let url = backend.wait_for_line("http://");
        for (body, status) in [
            (r#"{"user": "alice", "password": "builder"}"#, " 401 "),
            (r#"{"user": "carol", "password": "undefined"}"#, " 401 "),
            (r#"{"user": "alice"}"#, " 400 "),
            ("null", " 400 "),
            ("alice", " 400 "),
        ] {
            let response = request_token(&url, body);
            assert!(response.lines().next().unwrap().contains(status), "{body}: {response}");
        }
        let login = r#"{"user": "alice", "device": 1, "password": "wonderland"}"#;
        let response = request_token(&url, login);
        let (_, body) = response.split_once("\r\n\r\n").unwrap();
        let token = parse_json(body)["token"].as_str().unwrap().to_owned();
        let received = run_successfully(dev.device_args("alice", &["--token", &token, "recv"]));
        assert_eq!(parse_json(&received)["text"], "Somebody has logged in to your account");
        for other in ["alice/2", "bob"] {
            let refused = run(dev.device_args(other, &["--token", &token, "recv"]));
            assert!(!refused.status.success(), "{other}");
        }
    }
}

#[test]
fn the_printed_commands_log_in_where_tokens_are_checked() {
    let dir = tempfile::tempdir().unwrap();
    let key = dir.path().join("login-key");
    let data = dir.path().join("it's data");
    run_successfully(["token", "key", key.to_str().unwrap()]);
    let public_key = format!("{}.pub", key.display());
    let flags = ["--auth-keys", &public_key, "--auth-issuer", "my app"];
    let dev = DevServer::start_with(&data, &flags);
    let printed = dev.process.wait_for_message("In another terminal:");
    assert!(printed.contains("token mint"), "{printed}");
    symlink(binary().path(), dir.path().join("switchboard")).unwrap();
    let path = format!("{}:{}", dir.path().display(), std::env::var("PATH").unwrap());
    let mut shell = Command::new("sh");
    let output = shell.env("PATH", path).args(["-c", &printed.replace("chat bob", "recv")]);
    let output = output.output().unwrap();
    assert!(output.status.success(), "{printed}: {}", text(&output.stderr));
}

#[test]
fn the_printed_commands_put_and_get_a_value() {
    let data = tempfile::tempdir().unwrap();
    let dev = DevServer::start(data.path());
    let run_printed = |label| {
        let printed = dev.process.wait_for_message(label);
        assert!(printed.contains(&dev.address("store-grpc")), "{printed}");
        run_successfully(printed.strip_prefix("switchboard ").unwrap().split(' '))
    };
    run_printed("Put a value:");
    assert_eq!(run_printed("and get it:"), "hello");
}

#[test]
fn every_served_metric_has_its_help_text() {
    let data = tempfile::tempdir().unwrap();
    let dev = DevServer::start(data.path());
    let read_metrics = || http_get(dev.address("store-http"), "/metrics").1;
    wait_until("the node reports its state", || read_metrics().contains("switchboard_store_term"));
    let metrics = read_metrics();
    let types = metrics.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
    let bare: Vec<_> = types.filter(|name| !metrics.contains(&format!("# HELP {name} "))).collect();
    assert!(bare.is_empty(), "{bare:?}");
}
