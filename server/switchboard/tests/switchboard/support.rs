//! Runs the binary under test through `switchboard-harness`. The functions here panic if they fail.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use switchboard_harness::{
    ErrorOutput, Operator, TIMEOUT, TestBinary, TestProcess, dev_args, is_full_run,
};

/// Nodes of a test cluster.
pub(crate) const NODES: u32 = 3;

/// The binary under test, without the `SWITCHBOARD_*` variables of this process.
/// `SWITCHBOARD_TEST_BINARY` names another one, such as a release build.
pub(crate) fn binary() -> TestBinary {
    let path = std::env::var_os("SWITCHBOARD_TEST_BINARY");
    TestBinary::new(path.unwrap_or_else(|| env!("CARGO_BIN_EXE_switchboard").into()))
        .retain_variables(|name| !name.starts_with("SWITCHBOARD_"))
        .with_errors(ErrorOutput::Temporary)
}

/// The binary for a command, or for a server such as `store-1`. Except in a full run, a store gets
/// the smallest segments, because it fills two of them with zeros when it starts.
fn binary_for(name: &str) -> TestBinary {
    let has_log = name.starts_with("store") || name == "dev";
    if has_log && !is_full_run() {
        binary().with_variables([("SWITCHBOARD_SEGMENT_BYTES", "4194304")])
    } else {
        binary()
    }
}

/// The binary for one server. If `SWITCHBOARD_TEST_LOGS` names a directory, a file there keeps the
/// server's standard error across restarts.
pub(crate) fn server_binary(name: &str) -> TestBinary {
    static SERVERS: AtomicU32 = AtomicU32::new(0);
    let Some(dir) = std::env::var_os("SWITCHBOARD_TEST_LOGS").map(PathBuf::from) else {
        return binary_for(name);
    };
    std::fs::create_dir_all(&dir).expect("the directory can be created");
    let run = std::process::id();
    let number = SERVERS.fetch_add(1, Ordering::Relaxed);
    binary_for(name).with_errors(ErrorOutput::File(dir.join(format!("{run}-{number}-{name}.log"))))
}

/// The command `switchboard ARGS`.
pub(crate) fn command(args: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Command {
    let args = Vec::from_iter(args);
    let name = args.first().and_then(|name| name.as_ref().to_str()).unwrap_or_default();
    binary_for(name).command(&args)
}

/// Starts `switchboard ARGS`, without waiting for it.
#[track_caller]
pub(crate) fn start_process(args: impl IntoIterator<Item = impl AsRef<OsStr>>) -> TestProcess {
    spawn(command(args))
}

/// Starts any command, without waiting for it.
#[track_caller]
pub(crate) fn spawn(command: Command) -> TestProcess {
    TestProcess::spawn(command, &ErrorOutput::Temporary, TIMEOUT).unwrap()
}

/// Starts a line of the shell, whose input and outputs are a terminal.
#[track_caller]
pub(crate) fn spawn_on_terminal(line: &str) -> TestProcess {
    let version = Command::new("script").arg("--version").output();
    version.expect("`script` gives the command a terminal: install util-linux");
    let mut script = Command::new("script");
    if cfg!(target_os = "linux") {
        script.args(["--quiet", "--return", "--command", line, "/dev/null"]);
    } else {
        script.args(["-q", "/dev/null", "sh", "-c", line]);
    }
    spawn(script)
}

/// Starts a server with a free address for each flag in `address_flags`, and waits until it listens.
#[track_caller]
pub(crate) fn start_server(kind: &str, args: &[&str], address_flags: &[&str]) -> TestProcess {
    server_binary(kind).start_server(&[&[kind], args].concat(), address_flags).unwrap()
}

/// Starts a store that is a cluster of its own, and waits until it listens.
#[track_caller]
pub(crate) fn start_single_store(data: &Path, flags: &[&str]) -> TestProcess {
    server_binary("store").start_single_store(data, flags).unwrap()
}

/// Starts a chat for the stores at `store`, and waits until it listens.
#[track_caller]
pub(crate) fn start_chat(store: &str, flags: &[&str]) -> TestProcess {
    server_binary("chat").start_chat(store, flags).unwrap()
}

/// Starts a gateway for the stores at `store`, and waits until it listens.
#[track_caller]
pub(crate) fn start_gateway(store: &str, flags: &[&str]) -> TestProcess {
    server_binary("gateway").start_gateway(store, flags).unwrap()
}

/// The arguments of a store of one node with a Redis port, on ports that the system chooses.
pub(crate) fn single_store_args(data: &Path) -> Vec<String> {
    let flags = "store --single --listen 127.0.0.1:0 --http 127.0.0.1:0 --listen-resp 127.0.0.1:0";
    let data = format!("--data={}", data.display());
    flags.split(' ').map(str::to_owned).chain([data]).collect()
}

/// Starts any server, and waits until it is ready.
pub(crate) fn start_ready(command: Command) -> TestProcess {
    let mut node = spawn(command);
    node.wait_ready().unwrap();
    node
}

pub(crate) fn store_flag(node: &TestProcess) -> String {
    format!("--store={}", node.address("store-grpc").unwrap())
}

/// Starts a store with a Redis port. The store does not belong to a cluster yet.
pub(crate) fn start_node(dir: &Path, id: usize) -> TestProcess {
    let data = dir.join(format!("store-{id}"));
    let args = ["--node-id", &id.to_string(), "--data", data.to_str().unwrap()];
    start_server("store", &args, &["--listen", "--http", "--listen-resp"])
}

/// Starts a cluster of three stores with Redis ports.
pub(crate) fn start_nodes(dir: &Path, shards: u32) -> [TestProcess; 3] {
    let mut nodes = [1, 2, 3].map(|id| start_node(dir, id));
    binary().init_cluster(&mut nodes, shards, &[]).unwrap();
    nodes
}

/// Starts a cluster of three stores.
pub(crate) fn start_cluster(data: &Path, shards: u32) -> Vec<TestProcess> {
    start_cluster_with_settings("", data, shards)
}

/// Like [`start_cluster`], with settings for all stores in TOML.
pub(crate) fn start_cluster_with_settings(
    settings: &str,
    data: &Path,
    shards: u32,
) -> Vec<TestProcess> {
    let mut stores = start_stores(settings, data);
    binary().init_cluster(&mut stores, shards, &[]).unwrap();
    stores
}

/// Starts three stores that do not belong to a cluster yet.
pub(crate) fn start_stores(settings: &str, data: &Path) -> Vec<TestProcess> {
    let config = write_store_config(settings, data);
    let start = |node: u32| {
        let name = format!("store-{node}");
        server_binary(&name).start_store(node.into(), &data.join(&name), &["--config", &config])
    };
    (1..=NODES).map(|node| start(node).unwrap()).collect()
}

/// Writes `store.toml` in `dir`, and returns its path.
pub(crate) fn write_store_config(settings: &str, dir: &Path) -> String {
    let config = dir.join("store.toml");
    std::fs::write(&config, settings).expect("the configuration can be written");
    config.display().to_string()
}

/// A running `switchboard dev`.
pub(crate) struct DevServer {
    pub(crate) process: TestProcess,
    pub(crate) addresses: BTreeMap<String, SocketAddr>,
}

impl DevServer {
    pub(crate) fn start(data: &Path) -> DevServer {
        DevServer::start_with(data, &[])
    }

    pub(crate) fn start_with(data: &Path, flags: &[&str]) -> DevServer {
        let flags = flags.iter().map(|flag| (*flag).to_owned());
        let mut process = start_process(dev_args(data).into_iter().chain(flags));
        let addresses = process.wait_ready().unwrap();
        DevServer { process, addresses }
    }

    pub(crate) fn address(&self, name: &str) -> String {
        self.addresses[name].to_string()
    }

    /// The arguments of a `device` command of a user.
    pub(crate) fn device_args(&self, user: &str, args: &[&str]) -> Vec<String> {
        let gateway = self.address("gateway-tcp");
        let mut all = vec!["device", "--as", user, "--gateway", &gateway];
        all.extend(args);
        all.into_iter().map(str::to_owned).collect()
    }
}

/// An operator who knows only this node.
pub(crate) fn operator_at(node: &TestProcess) -> Operator {
    Operator::new(binary(), node.arg("--listen"))
}

/// Runs an operator's command once through a node. The command may fail.
pub(crate) fn operate(node: &TestProcess, line: &str) -> Output {
    operator_at(node).run(line)
}

/// Runs the binary and waits for it to exit.
pub(crate) fn run(args: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Output {
    command(args).stdin(Stdio::null()).output().expect("the binary starts")
}

/// Runs the binary and returns its standard output. Panics if it fails.
pub(crate) fn run_successfully(args: impl IntoIterator<Item = impl AsRef<OsStr>>) -> String {
    let output = run(args);
    let stdout = text(&output.stdout);
    let stderr = text(&output.stderr);
    assert!(output.status.success(), "{}\n{stdout}\n{stderr}", output.status);
    stdout
}

/// Compiles C code into a library for `LD_PRELOAD`, in a new folder below `dir`.
pub(crate) fn build_preloaded_library(dir: &Path, code: &str) -> PathBuf {
    let folder = tempfile::tempdir_in(dir).unwrap().keep();
    let source = folder.join("library.c");
    let library = folder.join("library.so");
    std::fs::write(&source, code).unwrap();
    let mut compile = Command::new("cc");
    compile.args(["-shared", "-fPIC", "-o"]).args([&library, &source]).arg("-ldl");
    assert!(compile.status().unwrap().success());
    library
}

/// Converts a process's output to a string.
pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// The value of an environment variable, or a default.
pub(crate) fn env_or<T: std::str::FromStr>(name: &str, default: T) -> T {
    std::env::var(name).ok().and_then(|value| value.parse().ok()).unwrap_or(default)
}

/// Writes a file of conversations for `bench replay`, in which every user talks to several others.
pub(crate) fn write_conversations(
    path: &Path,
    users: usize,
    conversations: usize,
    messages: usize,
) {
    let mut lines = String::new();
    for conversation in 0..conversations {
        let one = conversation % users;
        let other = (one + 1 + conversation / users % (users - 1)) % users;
        for n in 0..messages {
            // The users alternate after one to three messages.
            let (from, to) =
                if n / (1 + conversation % 3) % 2 == 0 { (one, other) } else { (other, one) };
            let text = match n % 7 {
                0 => String::new(),
                1 => "é".repeat(n),
                _ => format!("message {n} of conversation {conversation}"),
            };
            let line = serde_json::json!({
                "conversation": format!("c{conversation}"), "n": n, "at": n,
                "from": format!("user-{from}"), "to": format!("user-{to}"), "text": text,
            });
            lines.push_str(&format!("{line}\n"));
        }
    }
    std::fs::write(path, lines).expect("the file can be written");
}
