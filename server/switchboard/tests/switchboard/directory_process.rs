//! `switchboard directory` as a child: signals, a parent that dies, and its flags.

use std::{path::Path, process::Stdio, time::SystemTime};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use switchboard_harness::TIMEOUT;
use switchboard_sdk::directory::SYSTEM_USER;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines},
    process::{Child, ChildStdin, ChildStdout, Command},
    time::timeout,
};

use crate::support::{
    command, run, run_successfully, single_store_args, start_ready, store_flag, text,
};

const BINARY: &str = env!("CARGO_BIN_EXE_switchboard");

pub(crate) struct DirectoryChild {
    process: Child,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
}

impl DirectoryChild {
    pub(crate) async fn start(store_flags: &[&str]) -> Self {
        Self::start_with(&mut Command::new(BINARY), store_flags).await
    }

    async fn start_with(command: &mut Command, store_flags: &[&str]) -> Self {
        command.args(["directory", "--name", "edge"]).args(store_flags).env_clear();
        // The variable must not conflict with `--data`, and no log line may reach the output.
        command.env("SWITCHBOARD_STORE", "127.0.0.1:0").env("SWITCHBOARD_LOG__FILTER", "debug");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut process = command.kill_on_drop(true).spawn().unwrap();
        let input = process.stdin.take().unwrap();
        let output = BufReader::new(process.stdout.take().unwrap()).lines();
        let mut child = Self { process, input, output };
        child.expect("ready").await;
        child
    }

    async fn read(&mut self) -> Option<Value> {
        let line = timeout(TIMEOUT, self.output.next_line()).await.unwrap().unwrap()?;
        Some(line.parse().unwrap())
    }

    async fn expect(&mut self, kind: &str) {
        let line = self.read().await.expect("the child has exited");
        assert_eq!(line["type"], kind, "{line}");
    }

    pub(crate) async fn call(&mut self, line: Value, answer: &str) {
        self.input.write_all(format!("{line}\n").as_bytes()).await.unwrap();
        self.expect(answer).await;
    }

    pub(crate) async fn connect(&mut self, connection: u64, user: &str, push_token: Option<&str>) {
        let line = json!({
            "type": "connect",
            "connection": connection,
            "user": user,
            "issued_at_ms": SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() * 1000,
            "push_token": push_token,
        });
        self.call(line, "connected").await;
    }

    #[cfg(target_os = "linux")]
    fn anonymous_bytes(&self) -> u64 {
        crate::memory::read_anonymous_bytes(self.process.id().unwrap())
    }

    fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.process.id().unwrap().cast_signed()).unwrap();
        kill_process(pid, signal).unwrap();
    }
}

fn data_flags(dir: &Path) -> [&str; 2] {
    ["--data", dir.to_str().unwrap()]
}

#[tokio::test]
async fn the_child_outlasts_the_signals_of_a_terminal_and_ends_at_sigterm() {
    let dir = tempfile::tempdir().unwrap();
    let mut child = DirectoryChild::start(&data_flags(dir.path())).await;
    child.signal(Signal::INT);
    child.signal(Signal::HUP);
    child.connect(1, "alice", None).await;
    child.call(json!({"type": "health", "request": 1}), "health").await;
    child.signal(Signal::TERM);
    child.expect("ended").await;
    assert!(timeout(TIMEOUT, child.process.wait()).await.unwrap().unwrap().success());
}

#[tokio::test]
async fn a_killed_parent_leaves_no_child_even_if_another_process_keeps_the_pipe_open() {
    let dir = tempfile::tempdir().unwrap();
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", r#""$0" "$@"; exit"#, BINARY]);
    let mut parent = DirectoryChild::start_with(&mut shell, &data_flags(dir.path())).await;
    parent.connect(1, "alice", None).await;
    parent.signal(Signal::KILL);
    parent.expect("ended").await;
    assert_eq!(parent.read().await, None);
    DirectoryChild::start(&data_flags(dir.path())).await;
}

#[tokio::test]
async fn the_lines_of_a_watch_fail_together_while_the_store_is_away() {
    const LINES: usize = 100;
    let dir = tempfile::tempdir().unwrap();
    let node = start_ready(command(single_store_args(dir.path())));
    let mut child = DirectoryChild::start(&[&store_flag(&node)]).await;
    drop(node);
    let watch = json!({"type": "watch", "request": 1, "users": ["bob"]});
    let unwatch = json!({"type": "unwatch", "request": 1});
    let lines = format!("{}{unwatch}\n", format!("{watch}\n").repeat(LINES));
    child.input.write_all(lines.as_bytes()).await.unwrap();
    let read_answers = async {
        for _ in 0..LINES {
            child.expect("failed").await;
        }
        child.expect("done").await;
    };
    timeout(TIMEOUT, read_answers).await.unwrap();
}

#[tokio::test]
async fn an_own_gateway_raises_no_problem_and_cannot_be_drained() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_ready(command(single_store_args(dir.path())));
    let store = store_flag(&node);
    let _child = DirectoryChild::start(&[&store]).await;
    let status = run_successfully(["cluster", "status", &store]);
    assert!(!status.contains("No chat process"), "{status}");
    let drain = run(["gateway-ctl", "drain", "edge", &store]);
    assert!(!drain.status.success());
    assert!(text(&drain.stderr).contains("own gateway"), "{drain:?}");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn backlogs_stay_in_their_mailboxes_until_the_window_admits_them() {
    const TABS: u64 = 600;
    const TABS_PER_USER: u64 = 15;
    let dir = tempfile::tempdir().unwrap();
    let [data, path] = data_flags(dir.path());
    let mut child = DirectoryChild::start(&[data, path, "--window", "1"]).await;
    for user in 0..TABS / TABS_PER_USER {
        for id in 0..32 {
            let text = "x".repeat(8_000);
            let line = json!({
                "type": "send", "request": 1, "from": SYSTEM_USER, "to": user, "id": id, "text": text,
            });
            child.call(line, "sent").await;
        }
    }
    let bytes_before = child.anonymous_bytes();
    for connection in 0..TABS {
        let line = json!({
            "type": "connect",
            "connection": connection,
            "user": connection / TABS_PER_USER,
            "shared": true,
            "issued_at_ms": SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() * 1000,
        });
        child.call(line, "connected").await;
        child.expect("message").await;
    }
    // A whole page for each connection would take 146 MiB.
    let growth_mib = child.anonymous_bytes().saturating_sub(bytes_before) >> 20;
    assert!(growth_mib < 64, "{growth_mib} MiB");
}

#[tokio::test]
async fn wrong_flags_are_refused_before_any_line() {
    let dir = tempfile::tempdir().unwrap();
    for (flag, reason) in [
        ("--store=127.0.0.1:0", "two stores"),
        ("--name=", "invalid gateway name"),
        ("--window=0", "--window"),
    ] {
        let mut command = Command::new(BINARY);
        command.args(["directory", flag]).args(data_flags(dir.path())).stdin(Stdio::null());
        let output = command.output().await.unwrap();
        assert_eq!(output.status.code(), Some(2), "{output:?}");
        assert!(output.stdout.is_empty());
        assert!(String::from_utf8_lossy(&output.stderr).contains(reason), "{output:?}");
    }
}
