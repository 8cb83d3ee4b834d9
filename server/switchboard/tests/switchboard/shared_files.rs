//! A file that one gateway accepts can be fetched at every other, or its upload is refused.

use std::fs;
use std::process::Output;

use switchboard_harness::{TestProcess, wait_until};

use crate::support::{
    command, run, start_ready, start_single_store, store_flag, text, write_store_config,
};

const DIRECTORY: &str = "SWITCHBOARD_ATTACHMENTS__DIRECTORY";
const NOT_SHARED: &str = "give all gateways the same directory or bucket";

/// A store, and folders for its gateways and devices.
struct FileSite {
    store: TestProcess,
    dir: tempfile::TempDir,
}

impl FileSite {
    fn start() -> Self {
        Self::start_with("")
    }

    fn start_with(store_settings: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let config = write_store_config(store_settings, dir.path());
        let mut store = start_single_store(&dir.path().join("store"), &["--config", &config]);
        store.wait_ready().unwrap();
        Self { store, dir }
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    /// Starts a gateway in a working directory of its own, as on another machine.
    fn start_gateway(&self, name: &str, variables: &[(&str, &str)]) -> TestProcess {
        fs::create_dir_all(self.path(name)).unwrap();
        let mut gateway = command(["gateway", "--with-chat", "--accept-any-token", "--name", name]);
        for listener in ["--listen", "--listen-tcp", "--listen-ws", "--http"] {
            gateway.args([listener, "127.0.0.1:0"]);
        }
        gateway.arg(store_flag(&self.store)).current_dir(self.path(name));
        gateway.env_remove("STATE_DIRECTORY").env("SWITCHBOARD_ATTACHMENTS__RESERVE_BYTES", "0");
        gateway.envs(variables.iter().copied());
        start_ready(gateway)
    }

    fn run_device(&self, user: &str, gateway: &TestProcess, args: &[&str]) -> Output {
        let gateway = gateway.address("gateway-tcp").unwrap().to_string();
        let device = ["device", "--as", user, "--gateway", &gateway, "--data", &self.path(user)];
        run([&device, args].concat())
    }

    /// Alice sends Bob a file whose content is its name.
    fn send(&self, gateway: &TestProcess, name: &str) -> Output {
        fs::write(self.path(name), name).unwrap();
        self.run_device("alice", gateway, &["send", "bob", "--file", &self.path(name)])
    }

    /// Bob saves all files that he has got.
    fn save(&self, gateway: &TestProcess) -> Output {
        expect_success(&self.run_device("bob", gateway, &["recv"]));
        self.run_device("bob", gateway, &["history", "alice", "--save-to", &self.path("saved")])
    }

    #[track_caller]
    fn assert_fetched(&self, gateway: &TestProcess, name: &str) {
        expect_success(&self.save(gateway));
        assert_eq!(fs::read_to_string(self.path(&format!("saved/{name}"))).unwrap(), name);
    }
}

#[track_caller]
fn expect_success(output: &Output) {
    assert!(output.status.success(), "{output:?}");
}

#[track_caller]
fn expect_error(output: &Output, part: &str) {
    assert!(!output.status.success() && text(&output.stderr).contains(part), "{output:?}");
}

/// A gateway learns of another one a moment after that one is ready.
fn wait_for_refusal(request: impl Fn() -> Output) {
    wait_until("the gateway names another storage as the cause", || {
        let output = request();
        !output.status.success() && text(&output.stderr).contains(NOT_SHARED)
    });
}

#[test]
fn the_default_folder_takes_no_file_but_those_in_it_stay_readable() {
    let site = FileSite::start();
    let mut gateway = site.start_gateway("one", &[(DIRECTORY, "attachments")]);
    expect_success(&site.run_device("bob", &gateway, &["recv"]));
    expect_success(&site.send(&gateway, "old"));
    gateway.terminate().unwrap();

    let gateway = site.start_gateway("one", &[]);
    site.assert_fetched(&gateway, "old");
    expect_error(&site.send(&gateway, "new"), "set `attachments.directory`");
    expect_error(&site.run_device("bob", &gateway, &["backup"]), "storage for files has failed");
    wait_until("the operator sees the cause", || {
        let status = run(["cluster", "status", &store_flag(&site.store)]);
        text(&status.stderr).contains("`attachments.directory`")
    });
}

#[test]
fn a_service_takes_files_only_while_all_gateways_use_its_folder() {
    let site = FileSite::start();
    let one = site.start_gateway("one", &[("STATE_DIRECTORY", &site.path("one"))]);
    expect_success(&site.run_device("bob", &one, &["recv"]));
    expect_success(&site.send(&one, "alone"));

    let mut two = site.start_gateway("two", &[("STATE_DIRECTORY", &site.path("two"))]);
    wait_for_refusal(|| site.save(&two));
    wait_for_refusal(|| site.send(&one, "apart"));
    two.terminate().unwrap();

    let shared = site.path("one/attachments");
    let mut two = site.start_gateway("two", &[(DIRECTORY, &shared)]);
    site.assert_fetched(&two, "alone");
    expect_success(&site.send(&two, "together"));
    site.assert_fetched(&one, "together");
    two.terminate().unwrap();

    // What a gateway has used before its restart proves nothing.
    let _two = site.start_gateway("two", &[(DIRECTORY, "elsewhere")]);
    wait_for_refusal(|| site.send(&one, "moved"));
}

#[test]
fn a_crashed_gateway_that_was_alone_keeps_no_file_from_its_replacement() {
    // The crashed gateway counts as live until the test ends.
    let site = FileSite::start_with("lease_ms = 600000");
    let shared = site.path("shared");
    let mut crashed = site.start_gateway("one", &[(DIRECTORY, &shared)]);
    wait_until("the gateway has signed in", || {
        let folders = fs::read_dir(site.path("shared/gateways")).into_iter().flatten().flatten();
        folders.flat_map(|folder| fs::read_dir(folder.path()).unwrap()).count() == 1
    });
    crashed.kill().unwrap();

    let replacement = site.start_gateway("two", &[(DIRECTORY, &shared)]);
    expect_success(&site.run_device("bob", &replacement, &["recv"]));
    expect_success(&site.send(&replacement, "after"));
    site.assert_fetched(&replacement, "after");
}
