//! Two clusters meet, on the network or in a folder of backups, and neither loses its only copy.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;

use switchboard_harness::{TIMEOUT, TestProcess, parse_json, wait_until};
use switchboard_sdk::{Client, ClientOptions};
use tokio::runtime::Runtime;

use crate::last_copies::{data_of, expect_reply, has_alarm, restore, salvage};
use crate::support::{
    command, operate, run, single_store_args, start_node, start_nodes, start_ready, text,
};

/// A cluster whose first node was restored from its own directory, while the others were down.
struct RestoredBesideOld {
    restored: TestProcess,
    /// Stopped.
    old: [TestProcess; 2],
    /// As an alarm writes it.
    old_cluster_id: String,
}

impl RestoredBesideOld {
    fn start(dir: &Path, flags: &[&str]) -> Self {
        Self::replace(start_nodes(dir, 1), dir, flags)
    }

    fn replace(nodes: [TestProcess; 3], dir: &Path, flags: &[&str]) -> Self {
        let [mut first, mut second, mut third] = nodes;
        expect_reply(&first, "SET session alice", "+OK");
        wait_until("all nodes have it", || operate(&first, "shard compare").status.success());
        // An orderly stop saves which entries are committed, so the last write is known.
        second.terminate().unwrap();
        third.terminate().unwrap();
        first.kill().unwrap();

        let file = dir.join("last.sbb");
        let data = data_of(&first);
        let backup = parse_json(&text(&salvage(&file, std::slice::from_ref(&data)).stdout));
        let old_cluster_id = backup["cluster_id"].as_str().unwrap().replace('-', "");
        fs::rename(&data, dir.join("before")).unwrap();
        restore(&file, &data);

        Self { restored: start_in_place_of(&first, flags), old: [second, third], old_cluster_id }
    }
}

fn start_in_place_of(node: &TestProcess, flags: &[&str]) -> TestProcess {
    let mut store = command(["store"]);
    for flag in ["--node-id", "--data", "--listen", "--http", "--listen-resp"] {
        store.args([flag, &node.arg(flag)]);
    }
    store.args(flags);
    start_ready(store)
}

/// A program with the SDK that keeps running.
struct RunningProgram {
    client: Client,
    runtime: Runtime,
}

impl RunningProgram {
    fn start(addresses: &[String]) -> Self {
        let runtime = Runtime::new().unwrap();
        let client = runtime.block_on(async {
            let client = Client::connect(addresses, ClientOptions::default()).unwrap();
            client.ready(TIMEOUT).await.unwrap();
            client
        });
        Self { client, runtime }
    }

    #[track_caller]
    fn wait_until_exists(&self, key: &str, exists: bool) {
        wait_until(&format!("the program finds `{key}`: {exists}"), || {
            let read = self.runtime.block_on(self.client.values().get(key));
            read.is_ok_and(|value| value.is_some() == exists)
        });
    }
}

/// Waits for an alarm with all `parts`. Returns it, and whether `cluster status` has succeeded.
#[track_caller]
fn wait_for_alarm(node: &TestProcess, parts: &[&str]) -> (String, bool) {
    let mut found = None;
    wait_until(&format!("an alarm with {parts:?}"), || {
        let status = operate(node, "cluster status");
        let printed = text(&status.stdout);
        let alarm = printed.lines().find(|line| parts.iter().all(|part| line.contains(part)));
        found = alarm.map(|alarm| (alarm.to_owned(), status.status.success()));
        found.is_some()
    });
    found.unwrap()
}

#[track_caller]
fn assert_names_both_clusters(alarm: &str, old_cluster_id: &str) {
    assert!(alarm.contains(&format!("the cluster {old_cluster_id} (last write 2")), "{alarm}");
    assert!(alarm.contains("the restored cluster "), "{alarm}");
    assert_eq!(alarm.matches(" UTC)").count(), 2, "{alarm}");
    assert!(alarm.contains("keep their directories"), "{alarm}");
    assert!(!alarm.contains("empty") && !alarm.contains("--lost-disk"), "{alarm}");
}

/// Reads the log, because `cluster status` may go on from an old node to the restored one.
#[track_caller]
fn wait_for_refusal(old: &TestProcess, old_cluster_id: &str) {
    let restored = old.wait_for_message("the called node belongs to the restored cluster ");
    assert!(restored.contains(" (last write 2"), "{restored}");
    let advice = old.wait_for_message(&format!("{old_cluster_id} (last write 2"));
    assert!(advice.contains("keep their directories"), "{advice}");
    wait_until("the old node has an alarm", || has_alarm(old, "refused"));
}

fn check_that_only_a_majority_stops_a_restored_node(flags: &[&str]) {
    let dir = tempfile::tempdir().unwrap();
    let RestoredBesideOld { restored, old, old_cluster_id } =
        RestoredBesideOld::start(dir.path(), flags);
    let [mut second, mut third] = old;
    expect_reply(&restored, "SET later bob", "+OK");

    second.respawn().unwrap();
    let caller = format!("node 2 at {}", second.arg("--listen"));
    let (alarm, is_serving) = wait_for_alarm(&restored, &[&caller, "shows no majority"]);
    assert!(is_serving, "{alarm}");
    assert_names_both_clusters(&alarm, &old_cluster_id);
    expect_reply(&restored, "GET later", "$3\r\nbob");
    wait_for_refusal(&second, &old_cluster_id);

    third.respawn().unwrap();
    let (alarm, is_serving) = wait_for_alarm(&restored, &["has a majority"]);
    assert!(!is_serving, "{alarm}");
    assert_names_both_clusters(&alarm, &old_cluster_id);
    expect_reply(&restored, "GET later", "-LOADING");

    third.kill().unwrap();
    expect_reply(&restored, "GET later", "$3\r\nbob");
    assert!(!data_of(&restored).join("claimed").exists());
}

#[test]
fn old_nodes_stop_a_restored_one_only_while_they_have_a_majority() {
    check_that_only_a_majority_stops_a_restored_node(&[]);
}

#[test]
fn old_nodes_do_not_end_a_restored_one_that_has_single() {
    check_that_only_a_majority_stops_a_restored_node(&["--single"]);
}

#[test]
fn an_old_cluster_and_a_restored_one_with_members_both_raise_an_alarm() {
    let dir = tempfile::tempdir().unwrap();
    let RestoredBesideOld { restored, mut old, old_cluster_id } =
        RestoredBesideOld::start(dir.path(), &[]);
    let added = start_node(dir.path(), 4);
    let add = format!("node add 4 {}", added.arg("--listen"));
    wait_until(&add, || operate(&restored, &add).status.success());
    expect_reply(&restored, "DEL session", ":");

    for node in &mut old {
        node.respawn().unwrap();
    }
    let (alarm, _) = wait_for_alarm(&restored, &["node 2 at", "node 3 at", "has a majority"]);
    assert_names_both_clusters(&alarm, &old_cluster_id);
    expect_reply(&restored, "GET session", "$-1");
    wait_for_refusal(&old[0], &old_cluster_id);

    drop(old);
    wait_until("the alarm ends", || !has_alarm(&restored, "claimed"));
}

#[test]
fn a_client_returns_from_an_empty_node_that_has_answered_first() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = start_nodes(dir.path(), 1);
    expect_reply(&nodes[0], "SET session alice", "+OK");
    let program = RunningProgram::start(&nodes.each_ref().map(|node| node.arg("--listen")));
    program.wait_until_exists("session", true);
    for node in &mut nodes {
        node.kill().unwrap();
    }
    fs::remove_dir_all(data_of(&nodes[0])).unwrap();
    let _empty = start_in_place_of(&nodes[0], &["--single"]);
    program.wait_until_exists("session", false);

    for node in &mut nodes[1..] {
        node.respawn().unwrap();
    }
    program.wait_until_exists("session", true);
}

#[test]
fn one_old_node_makes_no_tie_and_a_client_returns_when_the_restore_is_given_up() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = start_nodes(dir.path(), 1);
    let addresses = nodes.each_ref().map(|node| node.arg("--listen"));
    let program = RunningProgram::start(&addresses);
    let RestoredBesideOld { mut restored, mut old, old_cluster_id } =
        RestoredBesideOld::replace(nodes, dir.path(), &[]);
    expect_reply(&restored, "SET later bob", "+OK");
    program.wait_until_exists("later", true);

    old[0].respawn().unwrap();
    wait_for_refusal(&old[0], &old_cluster_id);
    RunningProgram::start(&addresses).wait_until_exists("later", true);

    old[1].respawn().unwrap();
    restored.kill().unwrap();
    program.wait_until_exists("later", false);
    program.wait_until_exists("session", true);
}

fn back_up(node: &TestProcess, target: &Path, flags: &[&str]) -> Output {
    let store = format!("--store={}", node.address("store-grpc").unwrap());
    run([&["backup", "create", target.to_str().unwrap(), "--output=json", &store], flags].concat())
}

/// Makes a backup with `--keep=1`. Returns the file and the warnings.
fn back_up_and_keep_one(node: &TestProcess, folder: &Path) -> (PathBuf, String) {
    let output = back_up(node, folder, &["--keep=1"]);
    assert!(output.status.success(), "{output:?}");
    let created = parse_json(&text(&output.stdout));
    (created["file"].as_str().unwrap().into(), text(&output.stderr))
}

#[test]
fn keep_deletes_only_backups_of_its_own_cluster_and_names_the_others() {
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path().join("backups");
    fs::create_dir(&folder).unwrap();
    let original = start_ready(command(single_store_args(&dir.path().join("original"))));
    let (of_original, _) = back_up_and_keep_one(&original, &folder);
    restore(&of_original, &dir.path().join("restored"));
    let restored = start_ready(command(single_store_args(&dir.path().join("restored"))));
    let (of_restored, _) = back_up_and_keep_one(&restored, &folder);

    let dated =
        |day: u32, end: &str| folder.join(format!("switchboard-2020010{day}-000000-000{end}"));
    let own_partial = dated(1, ".sbb.partial");
    fs::copy(&of_restored, &own_partial).unwrap();
    let other_partial = dated(2, ".sbb.partial");
    fs::copy(&of_original, &other_partial).unwrap();
    let unreadable = dated(3, ".sbb");
    fs::write(&unreadable, "encrypted by the operator").unwrap();
    let subfolder = dated(4, ".sbb");
    fs::create_dir(&subfolder).unwrap();

    let (newest, warnings) = back_up_and_keep_one(&restored, &folder);
    assert!(newest.exists() && !of_restored.exists() && !own_partial.exists());
    for left in [of_original, other_partial, unreadable, subfolder] {
        assert!(left.exists(), "{}", left.display());
        assert!(warnings.contains(&format!("--keep leaves {}:", left.display())), "{warnings}");
    }
    assert_eq!(warnings.matches("a backup of another cluster").count(), 2, "{warnings}");
}

#[test]
fn no_error_advises_to_remove_a_backup_or_a_folder_of_them() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("monday.sbb");
    fs::write(&file, "the only copy").unwrap();
    for (target, cause) in [(dir.path(), "is a directory"), (&file, "already exists")] {
        let output = run(["backup", "create", target.to_str().unwrap()]);
        let errors = text(&output.stderr);
        assert!(!output.status.success() && errors.contains(cause), "{errors}");
        assert!(!errors.contains("remove") && !errors.contains("delete"), "{errors}");
    }
    assert_eq!(fs::read_to_string(&file).unwrap(), "the only copy");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
}
