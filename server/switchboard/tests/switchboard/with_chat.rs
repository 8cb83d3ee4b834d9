//! Tests `gateway --with-chat`.

use switchboard_harness::TestProcess;

use crate::support::{run, start_gateway, start_process, start_single_store, text};

const GATEWAY_ADDRESS_FLAGS: [&str; 4] = ["--listen", "--listen-tcp", "--listen-ws", "--http"];

fn start_chat_command(gateway: &TestProcess, user: &str, partner: &str) -> TestProcess {
    let address = gateway.arg("--listen-tcp");
    start_process(["device", "--as", user, "--gateway", &address, "chat", partner])
}

#[test]
fn devices_of_two_gateways_talk_without_a_separate_chat_process() {
    let data = tempfile::tempdir().unwrap();
    let store = start_single_store(data.path(), &["--shards", "2"]);
    let [mut first, mut second] = ["gateway-1", "gateway-2"].map(|name| {
        start_gateway(&store.arg("--listen"), &["--name", name, "--with-chat", "--chat-port", "0"])
    });
    assert!(first.wait_ready().unwrap().contains_key("chat-grpc"));
    second.wait_ready().unwrap();
    let mut alice = start_chat_command(&first, "alice", "bob");
    let mut bob = start_chat_command(&second, "bob", "alice");
    alice.write_line("hello bob");
    assert_eq!(bob.wait_for_line("hello bob"), "alice: hello bob");
    alice.wait_for_line("✓✓ read hello bob");

    second.kill().unwrap();
    alice.write_line("are you there");
    alice.wait_for_line("✓ are you there");
    second.restart().unwrap();
    assert_eq!(bob.wait_for_line("are you there"), "alice: are you there");
    assert!(first.terminate().unwrap().success());
}

#[test]
fn with_port_0_in_listen_the_chat_of_each_gateway_gets_a_free_port() {
    let data = tempfile::tempdir().unwrap();
    let store = start_single_store(data.path(), &["--shards", "2"]);
    let address = store.arg("--listen");
    let mut args = vec!["gateway", "--with-chat", "--accept-any-token", "--store", &address];
    args.extend(GATEWAY_ADDRESS_FLAGS.iter().flat_map(|flag| [*flag, "127.0.0.1:0"]));
    let mut first = start_process(&args);
    let mut second = start_process(&args);
    assert_ne!(first.wait_ready().unwrap()["chat-grpc"], second.wait_ready().unwrap()["chat-grpc"]);
}

#[test]
fn a_wrong_setting_of_the_chat_is_named_before_anything_starts() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("chat.toml");
    std::fs::write(&file, "receipt_merge_ms = 5000\n").unwrap();
    let output = run(["gateway", "--with-chat", "--chat-config", file.to_str().unwrap()]);
    assert_eq!(output.status.code(), Some(2));
    assert!(text(&output.stderr).contains("receipt_merge_ms"), "{}", text(&output.stderr));
}
