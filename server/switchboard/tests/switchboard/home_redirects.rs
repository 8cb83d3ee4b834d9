//! Devices that know only the gateway of one cell find the cell of their user.

use switchboard_harness::{TestProcess, wait_until};

use crate::support::{operator_at, start_gateway, start_process, start_single_store};

fn start_ready_gateway(store: &TestProcess) -> TestProcess {
    let mut gateway = start_gateway(&store.arg("--listen"), &["--with-chat", "--chat-port", "0"]);
    gateway.wait_ready().unwrap();
    gateway
}

#[test]
fn devices_follow_their_shard_and_are_served_away_while_its_gateway_is_down() {
    let dir = tempfile::tempdir().unwrap();
    let stores =
        ["a", "b"].map(|name| start_single_store(&dir.path().join(name), &["--shards", "1"]));
    let operate = |command: &str| operator_at(&stores[0]).retry(&format!("cell {command}"));
    operate("init --name a");
    operate(&format!("add --name b --cell-store {}", stores[1].arg("--listen")));
    let [away, mut home] = stores.each_ref().map(start_ready_gateway);
    operate(&format!("set --name b --device-url ws://{}", home.arg("--listen-ws")));
    let start_chat = |user, partner| {
        start_process([
            "device",
            "--as",
            user,
            "--gateway",
            &away.arg("--listen-tcp"),
            "chat",
            partner,
        ])
    };
    let wait_for_devices_at_home = |count: u32| {
        let line = format!("switchboard_gateway_connections {count}\n");
        wait_until(&line, || home.metrics().contains(&line));
    };

    let mut alice = start_chat("alice", "bob");
    alice.write_line("before the move");
    alice.wait_for_line("✓ before the move");
    operate("move --shard 0 --to b");
    wait_for_devices_at_home(1);
    let mut bob = start_chat("bob", "alice");
    assert_eq!(bob.wait_for_line("before the move"), "alice: before the move");
    wait_for_devices_at_home(2);

    home.kill().unwrap();
    alice.write_line("forwarded");
    assert_eq!(bob.wait_for_line("forwarded"), "alice: forwarded");
}
