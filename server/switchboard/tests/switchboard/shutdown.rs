//! Servers stop cleanly, even if the processes that they depend on are gone or their output is not
//! read. A server whose shutdown hangs ends itself with a failure, so the exit code shows that.

use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};

use switchboard_harness::{ChildProcess, Signal, TIMEOUT, dev_args, wait_until};

use crate::support::{command, run, spawn, start_process};

fn store_command(data: &Path) -> Command {
    let mut store = command(["store", "--single", "--shards", "1", "--listen", "127.0.0.1:0"]);
    store.args(["--http", "127.0.0.1:0", "--data"]).arg(data);
    store
}

/// Waits until the store in `data` answers, and returns its address.
fn wait_for_answer(data: &Path) -> String {
    let mut store = None;
    wait_until("the store answers", || {
        let bytes = std::fs::read(data.join("addresses.json")).unwrap_or_default();
        let addresses: serde_json::Value = serde_json::from_slice(&bytes).unwrap_or_default();
        store = addresses["store-grpc"].as_str().map(str::to_owned);
        store
            .as_ref()
            .is_some_and(|store| run(["cluster", "status", "--store", store]).status.success())
    });
    store.expect("the store has an address")
}

/// Asks a process to stop, and kills it if that takes too long.
fn terminate(process: &mut ChildProcess) -> ExitStatus {
    process.terminate(TIMEOUT).expect("the process is a child")
}

#[test]
fn a_gateway_and_a_chat_stop_cleanly_without_their_store() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = spawn(store_command(dir.path()));
    let store_address = store.wait_ready().unwrap()["store-grpc"].to_string();
    let any_port = "127.0.0.1:0";
    let listen = ["--listen", any_port, "--http", any_port, "--store", &store_address];
    let devices = ["--listen-tcp", any_port, "--listen-ws", any_port, "--accept-any-token"];
    let mut gateway =
        start_process(["gateway", "--name", "g"].iter().chain(&listen).chain(&devices));
    let mut chat = start_process(["chat", "--name", "c"].iter().chain(&listen));
    let gateway_address = gateway.wait_ready().unwrap()["gateway-tcp"].to_string();
    chat.wait_ready().unwrap();
    let mut device = start_process([
        "device",
        "--as",
        "alice",
        "--gateway",
        &gateway_address,
        "recv",
        "--follow",
    ]);
    store.kill().unwrap();
    assert!(gateway.terminate().unwrap().success(), "{}", gateway.stderr());
    assert!(chat.terminate().unwrap().success(), "{}", chat.stderr());
    device.kill().unwrap();
}

#[test]
fn a_store_whose_log_is_not_read_works_and_stops_cleanly() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = store_command(dir.path());
    store.env("SWITCHBOARD_LOG__FILTER", "trace");
    let mut store =
        ChildProcess::spawn(store.stdout(Stdio::null()).stderr(Stdio::piped())).unwrap();
    let unread = store.take_stderr().expect("piped");
    let address = wait_for_answer(dir.path());
    // The store cannot write further lines when less than a page of the 64 KiB pipe is free.
    wait_until("the store has filled its log", || {
        assert!(run(["session", "locate", "alice", "--store", &address]).status.success());
        rustix::io::ioctl_fionread(&unread).unwrap() >= 60 * 1024
    });
    for _ in 0..5 {
        assert!(run(["session", "locate", "alice", "--store", &address]).status.success());
    }
    assert!(terminate(&mut store).success());
    drop(unread);
}

#[test]
fn a_store_whose_output_pipes_are_closed_works_and_stops_cleanly() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = store_command(dir.path());
    store.env("SWITCHBOARD_LOG__FILTER", "debug");
    let mut store =
        ChildProcess::spawn(store.stdout(Stdio::piped()).stderr(Stdio::piped())).unwrap();
    drop((store.take_stdout(), store.take_stderr()));
    let address = wait_for_answer(dir.path());
    assert!(run(["session", "locate", "alice", "--store", &address]).status.success());
    assert!(terminate(&mut store).success());
}

/// `systemctl reload` sends SIGHUP, and so does a terminal that is closed.
#[test]
fn sighup_ends_no_server() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = spawn(store_command(&dir.path().join("store")));
    let store_address = store.wait_ready().unwrap()["store-grpc"].to_string();
    let any_port = "127.0.0.1:0";
    let listen = ["--listen", any_port, "--http", any_port, "--store", &store_address];
    let devices = ["--listen-tcp", any_port, "--listen-ws", any_port, "--accept-any-token"];
    let gateway = start_process(["gateway"].iter().chain(&listen).chain(&devices));
    let chat = start_process(["chat"].iter().chain(&listen));
    let dev = start_process(dev_args(&dir.path().join("dev")));
    for mut server in [gateway, chat, dev] {
        server.wait_ready().unwrap();
        server.signal(Signal::HUP).unwrap();
        assert!(server.terminate().unwrap().success(), "{}", server.stderr());
    }
    store.signal(Signal::HUP).unwrap();
    assert!(store.terminate().unwrap().success(), "{}", store.stderr());
}
