//! Lost and damaged disks: the last copy of the data can be saved, and no wrong copy serves.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Output;

use switchboard_engine::{Clock as _, SystemClock};
use switchboard_harness::{
    Signal, TestProcess, ask_redis, http_get, parse_json, try_redis, wait_until,
};

use crate::support::{
    command, operate, run, run_successfully, single_store_args, start_node, start_nodes,
    start_ready, text,
};

pub(crate) fn data_of(node: &TestProcess) -> PathBuf {
    node.arg("--data").into()
}

fn give_lead_to(node: &TestProcess) {
    let line = format!("shard transfer-leader 0 --to {}", node.arg("--node-id"));
    wait_until(&line, || operate(node, &line).status.success());
}

/// The term of shard 0, as soon as it has a leader.
fn read_term(node: &TestProcess) -> u64 {
    let mut term = 0;
    wait_until("the shard has a leader", || {
        let shards = serde_json::from_slice(&operate(node, "shard list --output=json").stdout);
        let shards: serde_json::Value = shards.unwrap_or_default();
        term = shards[0]["term"].as_u64().unwrap_or(0);
        term > 0
    });
    term
}

/// Repeats a command, as a client does, until the reply begins with `start`.
#[track_caller]
pub(crate) fn expect_reply(node: &TestProcess, line: &str, start: &str) {
    let words = Vec::from_iter(line.split(' '));
    wait_until(start, || try_redis(node, &words).is_ok_and(|reply| reply.starts_with(start)));
}

pub(crate) fn has_alarm(node: &TestProcess, name: &str) -> bool {
    let is_raised = |line: &str| line.starts_with("switchboard_alarm{") && line.ends_with(" 1");
    node.metrics().lines().any(|line| is_raised(line) && line.contains(name))
}

/// Leaves out the files that a running node removes meanwhile.
pub(crate) fn read_files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            files.extend(read_files(&path));
        } else if let Ok(bytes) = fs::read(&path) {
            files.insert(path, bytes);
        }
    }
    files
}

pub(crate) fn salvage(file: &Path, dirs: &[PathBuf]) -> Output {
    let mut create = command(["backup", "create", "--output=json"]);
    create.arg(file).args(dirs.iter().map(|dir| format!("--from={}", dir.display())));
    create.output().unwrap()
}

#[track_caller]
fn expect_refusal(file: &Path, dirs: &[PathBuf], reason: &str) {
    let output = salvage(file, dirs);
    let errors = text(&output.stderr);
    assert!(!output.status.success() && errors.contains(reason), "{errors}");
    assert!(!file.exists() && !file.with_added_extension("partial").exists());
}

pub(crate) fn restore(file: &Path, data: &Path) {
    run_successfully([
        "backup",
        "restore",
        file.to_str().unwrap(),
        "--data",
        data.to_str().unwrap(),
    ]);
}

/// Returns what `backup create` has printed, and a new cluster with that backup.
fn salvage_and_start(file: &Path, dirs: &[PathBuf]) -> (Output, TestProcess) {
    let output = salvage(file, dirs);
    assert!(output.status.success(), "{}", text(&output.stderr));
    let data = file.with_extension("restored");
    restore(file, &data);
    (output, start_ready(command(single_store_args(&data))))
}

#[test]
fn the_last_of_three_disks_gives_a_backup_with_the_logout_just_before_the_kill() {
    let dir = tempfile::tempdir().unwrap();
    let [mut first, mut second, mut third] = start_nodes(dir.path(), 2);
    // From here on, each acknowledged write is on both other disks.
    third.kill().unwrap();
    (0..20).for_each(|key| expect_reply(&first, &format!("SET {key} alice"), "+OK"));
    let large = "x".repeat(50_000);
    expect_reply(&first, &format!("SET large {large}"), "+OK");
    expect_reply(&first, "DEL 7", ":");
    first.kill().unwrap();
    second.kill().unwrap();
    let killed_at_ms = SystemClock.unix_ms();

    let [first, second, outdated] = [&first, &second, &third].map(data_of);
    for (name, dirs) in [("alone.sbb", vec![first]), ("newest.sbb", vec![second, outdated])] {
        let file = dir.path().join(name);
        let before = read_files(&dirs[0]);
        let (output, restored) = salvage_and_start(&file, &dirs);
        assert!(read_files(&dirs[0]) == before, "the source has changed");
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(text(&output.stderr).contains("The last ones are uncertain"));
        let last_write_ms = parse_json(&text(&output.stdout))["last_write_ms"].as_u64().unwrap();
        assert!(last_write_ms.abs_diff(killed_at_ms) < 600_000, "{last_write_ms} is not the date");
        assert!(ask_redis(&restored, &["GET", "7"]).starts_with("$-1"));
        assert!(ask_redis(&restored, &["DBSIZE"]).starts_with(":20\r"));
        assert!(ask_redis(&restored, &["GET", "large"]).contains(&large));
    }
}

#[test]
fn a_backup_from_directories_needs_stopped_nodes_of_one_cluster_with_all_shards() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("last.sbb");
    let mut nodes = start_nodes(dir.path(), 2);
    let mut fourth = start_node(dir.path(), 4);
    let add = format!("node add 4 {}", fourth.arg("--listen"));
    wait_until(&add, || operate(&nodes[0], &add).status.success());
    fourth.wait_ready().unwrap();
    expect_refusal(&file, &[data_of(&fourth)], "a node is running on");
    fourth.kill().unwrap();
    nodes.iter_mut().for_each(|node| node.kill().unwrap());
    expect_refusal(&file, &[data_of(&fourth)], "no whole copy of the shards [0, 1]");

    let other = dir.path().join("other");
    expect_refusal(&file, std::slice::from_ref(&other), "cannot read");
    start_ready(command(single_store_args(&other))).kill().unwrap();
    expect_refusal(&file, &[data_of(&nodes[0]), other], "belongs to another cluster");
    salvage_and_start(&file, &[data_of(&fourth), data_of(&nodes[0])]);
}

#[test]
fn writes_that_the_majority_has_lost_are_set_aside_and_an_alarm_until_they_are_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let [mut whole, mut forgetful, mut absent] = start_nodes(dir.path(), 1);
    absent.kill().unwrap();
    give_lead_to(&whole);
    expect_reply(&whole, "SET common 1", "+OK");
    forgetful.pause().unwrap();
    let earlier_disk = read_files(&data_of(&forgetful));
    forgetful.signal(Signal::CONT).unwrap();
    (0..10).for_each(|key| expect_reply(&whole, &format!("SET lost-{key} alice"), "+OK"));
    let lost_term = read_term(&whole);
    forgetful.kill().unwrap();
    whole.terminate().unwrap();

    fs::remove_dir_all(data_of(&forgetful)).unwrap();
    for (path, bytes) in earlier_disk {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
    // With these files, the node on the earlier disk might be refused.
    for node in [&whole, &forgetful, &absent] {
        let _ = fs::remove_file(data_of(node).join("disk-history"));
    }
    forgetful.respawn().unwrap();
    absent.restart().unwrap();
    while read_term(&absent) <= lost_term {
        give_lead_to(&forgetful);
        give_lead_to(&absent);
    }
    expect_reply(&absent, "SET later bob", "+OK");
    whole.restart().unwrap();
    wait_until("the alarm is raised", || has_alarm(&whole, "set_aside"));
    wait_until("the replica is rebuilt", || operate(&absent, "shard compare").status.success());

    whole.restart().unwrap();
    wait_until("the alarm outlasts a restart", || has_alarm(&whole, "set_aside"));
    let folder = data_of(&whole).join("set-aside");
    let advice = format!("--from {}`", folder.display());
    wait_until(&advice, || text(&operate(&absent, "cluster status").stdout).contains(&advice));
    expect_reply(&whole, "EXISTS lost-9", ":0");
    let (_, saved) = salvage_and_start(&dir.path().join("lost.sbb"), std::slice::from_ref(&folder));
    assert!(ask_redis(&saved, &["GET", "lost-9"]).contains("alice"));
    fs::remove_dir_all(folder).unwrap();
    wait_until("the alarm ends", || !has_alarm(&whole, "set_aside"));
}

#[test]
fn a_node_that_was_rebuilt_after_damage_in_its_log_starts_again() {
    let dir = tempfile::tempdir().unwrap();
    let [mut damaged, other, _third] = start_nodes(dir.path(), 1);
    let session: String = (0..1_000).map(|_| format!("{:016x}", rand::random::<u64>())).collect();
    give_lead_to(&damaged);
    expect_reply(&damaged, &format!("SET session {session}"), "+OK");
    expect_reply(&damaged, "SET later 1", "+OK");
    // After a restart, no entry is in memory.
    damaged.restart().unwrap();
    give_lead_to(&damaged);
    let part = &session.as_bytes()[..32];
    let mut segments = read_files(&data_of(&damaged));
    segments.retain(|path, _| path.extension().is_some_and(|it| it == "log"));
    let find = |bytes: &[u8]| bytes.windows(part.len()).position(|it| it == part);
    let (path, at) = segments.iter().find_map(|(path, bytes)| Some((path, find(bytes)?))).unwrap();
    fs::File::options().write(true).open(path).unwrap().write_all_at(b"!", at as u64).unwrap();

    let reply = format!("$16000\r\n{session}");
    wait_until("the damaged segment is gone", || {
        operate(&other, "shard transfer-leader 0 --to 1");
        expect_reply(&damaged, "GET session", &reply);
        !path.exists()
    });
    wait_until("the alarm ends", || !has_alarm(&damaged, "damaged"));
    damaged.restart().unwrap();
    expect_reply(&damaged, "GET session", &reply);
}

#[test]
fn a_backup_that_is_restored_into_a_member_does_not_serve_while_its_cluster_runs() {
    let dir = tempfile::tempdir().unwrap();
    let [mut restored, second, third] = start_nodes(dir.path(), 1);
    expect_reply(&second, "SET session alice", "+OK");
    let file = dir.path().join("night.sbb");
    let create = ["backup", "create", file.to_str().unwrap(), "--store", &second.arg("--listen")];
    wait_until("a backup is made", || run(create).status.success());
    expect_reply(&second, "DEL session", ":");
    restored.kill().unwrap();
    fs::remove_dir_all(data_of(&restored)).unwrap();
    restore(&file, &data_of(&restored));
    restored.respawn().unwrap();
    restored.wait_listening(3).unwrap();

    restored.wait_for_message("it has a restored backup");
    expect_reply(&restored, "PING", "-LOADING");
    expect_reply(&restored, "GET session", "-LOADING");
    wait_until("not ready", || http_get(restored.arg("--http"), "/readyz").0.contains(" 503 "));
    drop((second, third));
    expect_reply(&restored, "GET session", "$5\r\nalice");
}

#[test]
fn a_backup_leaves_out_no_copy_that_was_set_aside_without_a_word() {
    let dir = tempfile::tempdir().unwrap();
    for name in ["1-2-30.export", "1-5-70.export"] {
        std::fs::write(dir.path().join(name), "").unwrap();
    }
    let out = tempfile::tempdir().unwrap();
    let file = out.path().join("backup.sbb");
    let output =
        run(["backup", "create", file.to_str().unwrap(), "--from", dir.path().to_str().unwrap()]);
    assert!(text(&output.stderr).contains("several copies of group 1"), "{output:?}");
    assert!(!file.exists());
}
