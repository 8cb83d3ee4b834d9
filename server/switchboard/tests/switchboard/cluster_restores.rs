//! A backup becomes a whole cluster, or one node.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde_json::Value;
use switchboard_engine::internal::Position;
use switchboard_engine::internal::{FORMAT_OLDEST_SERVED, replayed::FORMAT_VALUES};
use switchboard_harness::{TestProcess, free_addresses, parse_json, wait_until};

use crate::last_copies::{read_files, salvage};
use crate::released::released_folder;
use crate::support::{
    command, operator_at, run_successfully, server_binary, spawn, start_single_store, text,
};

const KEYS: [&str; 8] = ["ann", "bob", "carol", "dave", "eve", "frank", "grace", "heidi"];

/// Repeats a command until it succeeds, and returns its output.
fn ask(node: &TestProcess, line: &str) -> String {
    text(&operator_at(node).retry(line).stdout)
}

fn ask_json(node: &TestProcess, line: &str) -> Value {
    parse_json(&ask(node, &format!("{line} --output=json")))
}

fn list_field(list: &Value, field: &str) -> Vec<Value> {
    list.as_array().unwrap().iter().map(|item| item[field].clone()).collect()
}

/// Backs up a node in the zone `a` that has [`KEYS`].
fn make_backup(dir: &Path, shards: u32) -> PathBuf {
    let mut node = start_single_store(&dir.join("original"), &["--shards", &shards.to_string()]);
    node.wait_ready().unwrap();
    ask(&node, &format!("node add 1 {} --zone a", node.arg("--listen")));
    for key in KEYS {
        ask(&node, &format!("value put {key} {key}"));
    }
    let file = dir.join("backup.sbb");
    ask(&node, &format!("backup create {}", file.display()));
    file
}

fn restore(file: &Path, flags: &str) -> Output {
    let mut restore = command(["backup", "restore", "--output=json"]);
    restore.arg(file).args(flags.split_whitespace()).output().unwrap()
}

fn node_command(id: usize, data: &Path, address: SocketAddr) -> Command {
    let mut store = command(["store", "--http", "127.0.0.1:0", "--node-id", &id.to_string()]);
    store.args(["--listen", &address.to_string(), "--data", data.to_str().unwrap()]);
    store
}

/// The directories of a cluster that has not started yet.
struct RestoredDirectories {
    out: PathBuf,
    addresses: Vec<SocketAddr>,
}

impl RestoredDirectories {
    fn create(file: &Path, out: PathBuf, nodes: usize, flags: &str) -> Self {
        let addresses = free_addresses(nodes).unwrap();
        let peers = (1..).zip(&addresses).map(|(id, address)| format!("{id}={address}"));
        let peers = Vec::from_iter(peers).join(",");
        let output = restore(file, &format!("--peers {peers} --out {} {flags}", out.display()));
        assert!(output.status.success(), "{}", text(&output.stderr));
        let advises_rebalance = text(&output.stdout).contains("shard rebalance");
        assert_eq!(advises_rebalance, nodes > 3, "fewer nodes have all shards");
        Self { out, addresses }
    }

    fn data(&self, id: usize) -> PathBuf {
        self.out.join(format!("node-{id}"))
    }

    fn spawn(&self) -> Vec<TestProcess> {
        let start =
            |(id, address): (usize, &SocketAddr)| spawn(node_command(id, &self.data(id), *address));
        Vec::from_iter((1..).zip(&self.addresses).map(start))
    }

    fn start(&self) -> Vec<TestProcess> {
        let mut nodes = self.spawn();
        for node in &mut nodes {
            node.wait_ready().unwrap();
        }
        nodes
    }
}

#[test]
fn restored_nodes_start_as_a_whole_cluster_that_outlasts_a_zone() {
    let dir = tempfile::tempdir().unwrap();
    let file = make_backup(dir.path(), 4);
    let restored =
        RestoredDirectories::create(&file, dir.path().join("out"), 4, "--zone 2=a,3=b,4=c");
    let mut nodes = restored.start();

    let members = ask_json(&nodes[0], "node list");
    assert_eq!(list_field(&members, "zone"), ["a", "a", "b", "c"], "node 1 keeps its zone");
    assert_eq!(list_field(&members, "meta_voter"), [true, false, true, true]);
    let mut counts = [0; 4];
    for replicas in list_field(&ask_json(&nodes[0], "shard list"), "replicas") {
        for id in list_field(&replicas, "node_id") {
            counts[id.as_u64().unwrap() as usize - 1] += 1;
        }
    }
    assert_eq!(counts, [2, 2, 4, 4]);
    ask(&nodes[0], "shard compare");
    wait_until("the status has no problem", || {
        ask_json(&nodes[0], "cluster status")["problems"] == Value::Array(Vec::new())
    });

    nodes[0].kill().unwrap();
    nodes[1].kill().unwrap();
    for key in KEYS {
        assert_eq!(ask(&nodes[2], &format!("value get {key}")), key);
        ask(&nodes[2], &format!("value put {key} new"));
    }
    // A restored node also starts a second time, and a restored cluster takes new members.
    nodes[0].respawn().unwrap();
    nodes[1].respawn().unwrap();
    let added = server_binary("store").start_store(5, &dir.path().join("added"), &[]).unwrap();
    let add = |zone: &str| format!("node add 5 {} --zone {zone}", added.arg("--listen"));
    let refused = crate::support::operate(&nodes[2], &add("B"));
    assert!(text(&refused.stderr).contains("only in case or spaces"), "{refused:?}");
    assert_eq!(list_field(&ask_json(&nodes[2], "node list"), "zone").len(), 4);
    ask(&nodes[2], &add("b"));
    ask(&nodes[2], "node drain 3 --wait");
    ask(&added, "shard compare");
    assert_eq!(ask(&added, "value get ann"), "new");
}

#[test]
fn a_cell_resumes_on_more_nodes_than_a_shard_has_replicas_also_a_second_time() {
    let dir = tempfile::tempdir().unwrap();
    let mut first = start_single_store(&dir.path().join("first"), &["--shards", "4"]);
    let mut lost = start_single_store(&dir.path().join("lost"), &[]);
    first.wait_ready().unwrap();
    lost.wait_ready().unwrap();
    ask(&first, "cell init --name a");
    ask(&first, &format!("cell add --name b --cell-store {}", lost.arg("--listen")));
    for shard in 0..4 {
        ask(&first, &format!("cell move --shard {shard} --to b"));
    }
    for key in KEYS {
        ask(&first, &format!("value put {key} {key}"));
    }
    let file = dir.path().join("backup.sbb");
    ask(&lost, &format!("backup create {}", file.display()));
    lost.kill().unwrap();

    // The second attempt begins with the generation of the first, which each shard has to leave.
    let mut last_generation = 0;
    for attempt in ["first-attempt", "second-attempt"] {
        let nodes = RestoredDirectories::create(&file, dir.path().join(attempt), 4, "").spawn();
        ask(&nodes[0], "cell resume --name b");
        let mut generations = Vec::new();
        for key in KEYS {
            assert_eq!(ask(&first, &format!("value get {key}")), key);
            let stored = ask_json(&first, &format!("value put {key} new"));
            let version = stored["version"].as_u64().unwrap();
            generations.push(Position::clamped(version).generation());
        }
        assert!(generations.iter().all(|it| *it > last_generation), "{generations:?}");
        last_generation = generations.into_iter().max().unwrap();
    }
}

#[test]
fn a_node_does_not_start_on_the_directory_of_another_one() {
    let dir = tempfile::tempdir().unwrap();
    let file = make_backup(dir.path(), 1);
    let restored = RestoredDirectories::create(&file, dir.path().join("out"), 2, "");
    let mut swapped = spawn(node_command(1, &restored.data(2), restored.addresses[0]));
    swapped.wait_for_message("the data directory is that of node 2, not of node 1");
    assert!(!swapped.wait().unwrap().success());
    assert_eq!(ask(&restored.start()[1], "value get ann"), "ann");
}

#[test]
fn a_node_founds_no_empty_cluster_above_its_restored_directory() {
    let dir = tempfile::tempdir().unwrap();
    let file = make_backup(dir.path(), 1);
    let restored = RestoredDirectories::create(&file, dir.path().join("out"), 1, "");
    let before = read_files(&restored.out);
    let mut above = spawn(node_command(1, &restored.out, restored.addresses[0]));
    above.wait_for_message("one level too deep");
    assert!(!above.wait().unwrap().success());
    assert!(read_files(&restored.out) == before);
}

#[test]
fn a_restore_with_bad_input_names_the_cause_and_changes_no_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = make_backup(dir.path(), 1);
    let bytes = fs::read(&file).unwrap();
    let cut = dir.path().join("cut.sbb");
    fs::write(&cut, &bytes[..bytes.len() - 1]).unwrap();
    let embedded = dir.path().join("embedded.sbb");
    let store = switchboard_engine::Store::open(dir.path().join("store"), Default::default());
    store.unwrap().back_up(&mut fs::File::create(&embedded).unwrap()).unwrap();
    let out = dir.path().join("out");
    fs::create_dir_all(out.join("node-9")).unwrap();
    fs::write(out.join("node-9/notes"), "mine").unwrap();
    fs::create_dir(out.join("node-8")).unwrap();
    symlink("node-8", out.join("node-7")).unwrap();
    symlink("missing", out.join("node-6")).unwrap();
    let stream = PathBuf::from("/dev/null");
    let before = read_files(&out);

    let long_zone = format!("--peers 1=a:1 --zone 1={}", "z".repeat(65));
    for (file, flags, code, cause) in [
        (&file, "--peers 1=a:1,1=b:1", 2, "two nodes have the id 1"),
        (&file, "--peers 1=a:1,2=a:1", 2, "two nodes have the address a:1"),
        (&file, "--peers 1=a:1,2=A:01", 2, "two nodes have the address A:01"),
        (&file, "--peers 1=a:1;2=b:1", 2, "must have commas between its nodes"),
        (&file, "--peers 1=a:00", 2, "invalid address `a:00`"),
        (&file, "--peers 1=0.0.0.0:7400", 2, "invalid address `0.0.0.0:7400`"),
        (&file, "--peers 4294967296=a:1", 2, "is too high"),
        (&file, "--peers 1=a:1 --zone 2=b", 2, "node 2 has a zone, but is not among the peers"),
        (&file, "--peers 1=a:1 --zone 1=a,1=b", 2, "node 1 has two zones"),
        (&file, "--peers 2=a:1,3=b:1 --zone 2=x,3=X", 2, "only in case or spaces"),
        (&file, "--peers 1=a:1,2=b:1 --zone 2=A", 1, "only in case or spaces"),
        (&file, "--peers 1=a:1 --prepared .", 2, "cannot be used with"),
        (&file, "--prepared .", 2, "has no folder of a node"),
        (&file, &long_zone, 2, "longer than 64 bytes"),
        (&file, "--peers 1=a:1 --data x", 2, "cannot be used with"),
        (&file, "", 2, "--peers"),
        (&file, "--peers 1=a:1,9=b:1", 1, "node-9 is not empty"),
        (&file, "--peers 1=a:1,7=b:1,8=c:1", 1, "another node has the same directory"),
        (&file, "--peers 1=a:1,6=b:1", 1, "the target of this link does not exist"),
        (&stream, "--peers 1=a:1", 1, "is not a regular file"),
        (&cut, "--peers 1=a:1", 1, "byte"),
        (&embedded, "--peers 1=a:1", 1, "that of an embedded store"),
    ] {
        let refused = restore(file, &format!("{flags} --out {}", out.display()));
        let errors = text(&refused.stderr);
        assert!(refused.status.code() == Some(code) && errors.contains(cause), "{flags}: {errors}");
        assert!(read_files(&out) == before && !out.join("node-1").exists(), "{flags}");
    }
}

#[test]
fn a_restore_onto_one_node_warns_of_its_memory_and_of_the_peers() {
    let dir = tempfile::tempdir().unwrap();
    let file = make_backup(dir.path(), 1);
    let restored = restore(&file, &format!("--node-id 4 --data {}/new", dir.path().display()));
    let warnings = text(&restored.stderr);
    assert!(restored.status.success(), "{warnings}");
    assert!(warnings.contains("node 4 gets all shards. They need about "), "{warnings}");
    assert!(warnings.contains("node 4 must be among the `peers`"), "{warnings}");
}

/// The users and messages of each shard in a backup.
fn count_contents(file: &Path) -> Vec<[Value; 3]> {
    let verify = ["backup", "verify", "--output=json", file.to_str().unwrap()];
    let verified = parse_json(&run_successfully(verify));
    let count = |it: &Value| ["group", "users", "messages"].map(|name| it[name].clone());
    let mut groups = Vec::from_iter(verified["groups"].as_array().unwrap().iter().map(count));
    groups.sort_by_key(|[group, ..]| group.as_u64());
    groups
}

/// Messages expire, so they are counted before a node has run.
fn assert_has_contents(file: &Path, dirs: &[PathBuf]) {
    let copy = dirs[0].with_extension("sbb");
    let salvaged = salvage(&copy, dirs);
    assert!(salvaged.status.success(), "{}", text(&salvaged.stderr));
    assert_eq!(count_contents(&copy), count_contents(file), "{}", file.display());
}

/// A backup in an old format rises to that of the release before, and no further.
fn assert_serves_after_rise(node: &TestProcess, format: u32) {
    ask(node, "value put after rise");
    assert_eq!(ask_json(node, "cluster upgrade --dry-run")["format_before"], FORMAT_OLDEST_SERVED);
    ask(node, "shard compare");
    if format >= FORMAT_VALUES {
        assert_eq!(ask(node, "value get greeting"), "hello");
    }
    ask(node, "cluster upgrade");
    ask(node, "value put after restore");
}

/// `released/backups.tar.gz` has a backup in the newest format of each release. That of format 6 is the
/// one in `directories-0.4.tar.gz`. `scripts/released-data` has made the others.
#[test]
fn the_backups_of_every_release_restore_onto_one_node_and_as_a_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let mut unpack = Command::new("tar");
    unpack.arg("-xzf").arg(released_folder().join("backups.tar.gz")).arg("-C").arg(dir.path());
    assert!(unpack.status().unwrap().success());
    for format in [1, 3, 5, 6, 7, 8, 9, 10] {
        let file = dir.path().join(format!("format-{format}.sbb"));
        let out = dir.path().join(format!("out-{format}"));
        let cluster = RestoredDirectories::create(&file, out, 3, "--zone 1=a,2=b,3=c");
        assert_has_contents(&file, &[cluster.data(2)]);
        let nodes = cluster.start();
        assert_serves_after_rise(&nodes[0], format);
        drop(nodes);

        let data = cluster.out.join("single");
        assert!(restore(&file, &format!("--data {}", data.display())).status.success());
        assert_has_contents(&file, std::slice::from_ref(&data));
        let node = start_single_store(&data, &[]);
        assert_serves_after_rise(&node, format);
        drop(node);
        fs::remove_dir_all(&cluster.out).unwrap();
    }
}
