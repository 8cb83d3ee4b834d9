//! A file that one gateway accepts can be fetched at every other, or its upload is refused.

use std::fs;
use std::process::Output;

use switchboard_harness::{TestProcess, wait_until};

use crate::support::{command, run, start_ready, start_single_store, store_flag, text};

const DIRECTORY: &str = "SWITCHBOARD_ATTACHMENTS__DIRECTORY";
const NOT_SHARED: &str = "give all gateways the same directory or bucket";

/// A store, and folders for its gateways and devices.
struct FileSite {
    store: TestProcess,
    dir: tempfile::TempDir,
}

impl FileSite {
    fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut store = start_single_store(&dir.path().join("store"), &[]);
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

    fn save(&self, gateway: &TestProcess) -> Output {
        self.run_device("bob", gateway, &["recv", "--save-to", &self.path("saved")])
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

#[test]
fn the_default_folder_takes_no_file_but_those_in_it_stay_readable() {
    let site = FileSite::start();
    let mut gateway = site.start_gateway("one", &[(DIRECTORY, "attachments")]);
    expect_success(&site.save(&gateway));
    expect_success(&site.send(&gateway, "old"));
    gateway.terminate().unwrap();

    let gateway = site.start_gateway("one", &[]);
    site.assert_fetched(&gateway, "old");
    expect_error(&site.send(&gateway, "new"), "set `attachments.directory`");
    expect_error(&site.run_device("bob", &gateway, &["backup"]), "set `attachments.directory`");
    wait_until("the operator sees the cause", || {
        let status = run(["cluster", "status", &store_flag(&site.store)]);
        text(&status.stderr).contains("`attachments.directory`")
    });
}

#[test]
fn a_service_takes_files_only_while_all_gateways_use_its_folder() {
    let site = FileSite::start();
    let one = site.start_gateway("one", &[("STATE_DIRECTORY", &site.path("one"))]);
    expect_success(&site.save(&one));
    expect_success(&site.send(&one, "alone"));

    let mut two = site.start_gateway("two", &[("STATE_DIRECTORY", &site.path("two"))]);
    expect_error(&site.save(&two), NOT_SHARED);
    expect_error(&site.send(&one, "apart"), NOT_SHARED);
    two.terminate().unwrap();

    let shared = site.path("one/attachments");
    let mut two = site.start_gateway("two", &[(DIRECTORY, &shared)]);
    site.assert_fetched(&two, "alone");
    expect_success(&site.send(&two, "together"));
    site.assert_fetched(&one, "together");
    two.terminate().unwrap();

    // What a gateway has used before its restart proves nothing.
    let _two = site.start_gateway("two", &[(DIRECTORY, "elsewhere")]);
    expect_error(&site.send(&one, "moved"), NOT_SHARED);
}
