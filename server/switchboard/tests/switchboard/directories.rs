//! Every way to open a directory, on every kind of directory.

use std::collections::BTreeMap;
use std::fs;
use std::io::Cursor;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use switchboard_engine::internal::log::Log;
use switchboard_engine::internal::{fs::RealFiles, owner::read_directory_kind};
use switchboard_engine::{DirectoryKind, Durability, Options, Store, StoreRestoreError};
use switchboard_harness::{TIMEOUT, dev_args, free_addresses, wait_until};
use switchboard_replicated::{ClusterError, ClusterOptions, ReplicatedStore};

use crate::support::{run, run_successfully, start_process, text};

/// Has `cluster.sbb`, `store.backup`, and directories. All that have data have the value `greeting`.
const RELEASE_4: &str = "tests/switchboard/released/directories-0.4.tar.gz";
const STORES_OF_RELEASE_3: &str = "../../engine/tests/engine/store/released/stores-0.3.tar.gz";
const EARLY_NODE: &str = "tests/switchboard/released/data.tar.gz";
const ANY_PORT: &str = "127.0.0.1:0";

fn unpack(archive: &str) -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(archive);
    let tar = Command::new("tar").arg("-xzf").arg(archive).current_dir(&root).status();
    assert!(tar.unwrap().success());
    root
}

/// All files below `dir` with their bytes, and all folders.
fn read_tree(dir: &Path) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
    let mut tree = BTreeMap::new();
    for entry in fs::read_dir(dir).into_iter().flatten() {
        let path = entry.unwrap().path();
        tree.extend(read_tree(&path));
        tree.insert(path.clone(), fs::read(path).ok());
    }
    tree
}

fn alone(dir: &Path) -> ClusterOptions {
    ClusterOptions::new(1, dir, [(1, ANY_PORT)]).start_timeout(TIMEOUT)
}

/// The options of a copy whose peers never answer.
fn one_of_three(dir: &Path) -> ClusterOptions {
    let peers = (1..).zip(free_addresses(3).unwrap());
    ClusterOptions::new(1, dir, peers).start_timeout(Duration::ZERO)
}

fn check_command_fails(args: &[&str], dir: &Path, advice: &str) {
    let output = run([args, &["--data", dir.to_str().unwrap()]].concat());
    let error = text(&output.stderr);
    assert!(!output.status.success() && error.contains(advice), "{args:?} {dir:?}: {error}");
}

fn check_stores_refuse(dir: &Path, kind: DirectoryKind) {
    for opened in [
        Store::open(dir, Options::default()),
        Store::open_with(dir, Options::default(), Durability::Mapped),
        Store::open_read_only(dir, Options::default()),
        Store::open_snapshot(dir, Options::default()),
    ] {
        let error = opened.unwrap_err();
        assert_eq!(error.wrong_directory().map(|wrong| wrong.found), Some(kind), "{error}");
    }
}

async fn check_nodes_refuse(dir: &Path, kind: DirectoryKind) {
    let is_store = kind == DirectoryKind::Store;
    let advice = if is_store { "`Store::open`" } else { "restore again" };
    for options in [alone(dir), one_of_three(dir), one_of_three(dir).join(true)] {
        let error = ReplicatedStore::start(options).await.unwrap_err();
        assert_eq!(matches!(error, ClusterError::WrongDirectory(_)), is_store, "{error}");
        assert!(error.to_string().contains(advice), "{error}");
    }
    let node = ["store", "--listen", ANY_PORT, "--http", ANY_PORT];
    check_command_fails(&node, dir, advice);
    check_command_fails(&[&node[..], &["--single"]].concat(), dir, advice);
    check_command_fails(&["dev", "--free-ports"], dir, advice);
}

fn check_restores_refuse(dir: &Path, kind: DirectoryKind, backups: &Path) {
    let backup = fs::File::open(backups.join("store.backup")).unwrap();
    let found = match Store::restore(dir, Options::default(), backup).unwrap_err() {
        StoreRestoreError::NotEmpty(_) => DirectoryKind::Store,
        StoreRestoreError::Open(error) => error.wrong_directory().unwrap().found,
        error => panic!("{error}"),
    };
    assert_eq!(found, kind);
    for backup in ["cluster.sbb", "store.backup"].map(|name| backups.join(name)) {
        check_command_fails(&["backup", "restore", backup.to_str().unwrap()], dir, "not empty");
    }
}

/// Tries every opening that is not meant for `kind`.
async fn check_others_refuse(dir: &Path, kind: DirectoryKind, backups: &Path) {
    let before = read_tree(dir);
    assert_eq!(read_directory_kind(&RealFiles, dir).unwrap(), kind, "{dir:?}");
    if kind != DirectoryKind::Store {
        check_stores_refuse(dir, kind);
    }
    if matches!(kind, DirectoryKind::Store | DirectoryKind::UnfinishedRestore) {
        check_nodes_refuse(dir, kind).await;
    }
    check_restores_refuse(dir, kind, backups);
    if kind != DirectoryKind::Store {
        let grown = backups.join("grown");
        let error = ReplicatedStore::start(alone(&grown).grow_from(dir)).await.unwrap_err();
        assert!(matches!(error, ClusterError::WrongDirectory(wrong) if wrong.found == kind));
        check_command_fails(&["backup", "restore", dir.to_str().unwrap()], &grown, "a node");
        assert!(!grown.exists());
    }
    assert!(read_tree(dir) == before, "{dir:?} has changed");
    assert!(Log::is_closed(&RealFiles, dir));
}

async fn check_node_greets(options: ClusterOptions) {
    let node = ReplicatedStore::start(options).await.unwrap();
    assert_eq!(*node.get("greeting").await.unwrap().unwrap(), *b"hello");
    node.close().await.unwrap();
}

fn restore(backup: &Path, dir: &Path) {
    run_successfully([
        "backup",
        "restore",
        backup.to_str().unwrap(),
        "--data",
        dir.to_str().unwrap(),
    ]);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_store_opens_the_directory_of_a_store() {
    let released = unpack(RELEASE_4);
    let root = released.path();
    let store = Store::open(root.join("store-of-today"), Options::default()).unwrap();
    store.put("greeting", "hello", None).unwrap();
    store.compact().unwrap();
    store.close().unwrap();
    fs::remove_file(root.join("store-closed/lock")).unwrap();

    // A node of 0.4.0 has failed to start in `visited`, and left its files there.
    for name in ["of-today", "closed", "compacted", "killed", "restored", "visited"] {
        let dir = root.join(format!("store-{name}"));
        check_others_refuse(&dir, DirectoryKind::Store, root).await;
        let before = read_tree(&dir);
        check_node_greets(alone(&root.join(format!("grown-{name}"))).grow_from(&dir)).await;
        assert!(read_tree(&dir) == before, "growing has changed {name}");
        let snapshot = Store::open_snapshot(&dir, Options::default()).unwrap();
        assert_eq!(*snapshot.get("greeting").unwrap().unwrap(), *b"hello", "{name}");
        let store = Store::open(&dir, Options::default()).unwrap();
        assert_eq!(*store.get("greeting").unwrap().unwrap(), *b"hello", "{name}");
    }
    let earlier = unpack(STORES_OF_RELEASE_3);
    for entry in fs::read_dir(&earlier).unwrap() {
        check_others_refuse(&entry.unwrap().path(), DirectoryKind::Store, root).await;
    }
}

#[test]
fn commands_read_and_back_up_a_running_store() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("data");
    let data = dir.to_str().unwrap();
    let store = Store::open_with(&dir, Options::default(), Durability::Mapped).unwrap();
    let large = "x".repeat(9_000);
    store.put("greeting", "hello", None).unwrap();
    store.put("gone", "v", Duration::ZERO).unwrap();
    let logins = store.values().in_namespace("logins").of_user("ann");
    let version = logins.put("phone", &large, Duration::from_secs(3_600)).unwrap();

    assert_eq!(run_successfully(["value", "get", "greeting", "--data", data]), "hello");
    let scope = ["--namespace", "logins", "--user", "ann", "--data", data];
    assert_eq!(run_successfully([&["value", "get", "phone"][..], &scope].concat()), large);
    let listed = run_successfully([&["value", "list", "--output", "json"][..], &scope].concat());
    let listed: serde_json::Value = serde_json::from_str(&listed).unwrap();
    let expires_at_ms = logins.get("phone").unwrap().unwrap().info().expires_at_ms();
    let expected = serde_json::json!([{
        "key": "phone",
        "kind": "string",
        "bytes": 9_000,
        "version": version,
        "version_str": version.to_string(),
        "expires_at_ms": expires_at_ms,
    }]);
    assert_eq!(listed, expected);
    check_command_fails(&["value", "get", "gone"], &dir, "has no value");
    check_command_fails(&["value", "list"], &root.path().join("typo"), "must exist");
    check_command_fails(&["value", "list", "--store", ANY_PORT], &dir, "two stores");

    let backup = root.path().join("store.backup");
    run_successfully(["backup", "create", backup.to_str().unwrap(), "--from", data]);
    store.delete("greeting").unwrap();
    run_successfully(["backup", "verify", backup.to_str().unwrap()]);
    let backup = fs::File::open(backup).unwrap();
    let restored = Store::restore(root.path().join("copy"), Options::default(), backup).unwrap();
    assert_eq!(*restored.get("greeting").unwrap().unwrap(), *b"hello");
    assert_eq!(restored.value_stats().values, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_node_opens_the_directory_of_a_node() {
    let released = unpack(RELEASE_4);
    let root = released.path();
    let node = ReplicatedStore::start(alone(&root.join("node-of-today"))).await.unwrap();
    node.put("greeting", "hello", None).await.unwrap();
    check_command_fails(&["value", "list"], &root.join("node-of-today"), "with --store");
    node.close().await.unwrap();
    for name in ["node-of-today", "node-single", "node-killed"] {
        check_others_refuse(&root.join(name), DirectoryKind::Node, root).await;
        check_node_greets(alone(&root.join(name))).await;
    }
    check_others_refuse(&root.join("node-member"), DirectoryKind::Node, root).await;
    check_others_refuse(unpack(EARLY_NODE).path(), DirectoryKind::Node, root).await;

    ReplicatedStore::start(one_of_three(&root.join("waiting-today"))).await.unwrap_err();
    for name in ["waiting-today", "node-waiting"] {
        check_others_refuse(&root.join(name), DirectoryKind::NewNode, root).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_opens_a_restored_directory_until_the_restore_is_finished() {
    let released = unpack(RELEASE_4);
    let root = released.path();
    let dir = root.join("restored");
    restore(&root.join("cluster.sbb"), &dir);
    fs::write(dir.join("restoring"), "").unwrap();
    check_others_refuse(&dir, DirectoryKind::UnfinishedRestore, root).await;
    fs::remove_file(dir.join("restoring")).unwrap();
    check_others_refuse(&dir, DirectoryKind::Node, root).await;
    check_node_greets(alone(&dir)).await;

    let backup = Cursor::new(fs::read(root.join("cluster.sbb")).unwrap());
    let restored = Store::restore(root.join("new"), Options::default(), backup);
    assert!(matches!(restored, Err(StoreRestoreError::ClusterBackup)));
    assert!(!root.join("new").exists());
}

#[tokio::test]
async fn a_start_that_fails_at_a_damaged_shard_frees_the_directory() {
    let released = unpack(RELEASE_4);
    let dir = released.path().join("restored");
    restore(&released.path().join("cluster.sbb"), &dir);
    for (checkpoint, bytes) in read_tree(&dir.join("checkpoints")) {
        fs::write(&checkpoint, "damaged").unwrap();
        ReplicatedStore::start(alone(&dir)).await.unwrap_err();
        assert!(Log::is_closed(&RealFiles, &dir), "{checkpoint:?}");
        fs::write(&checkpoint, bytes.unwrap()).unwrap();
    }
    let renumbered = ClusterOptions::new(2, &dir, [(2, ANY_PORT)]);
    ReplicatedStore::start(renumbered).await.unwrap_err();
    assert!(Log::is_closed(&RealFiles, &dir));
    check_node_greets(alone(&dir)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_keeps_the_files_of_other_programs() {
    let dir = tempfile::tempdir().unwrap();
    let names = ["snapshots/monday.tar", "checkpoints/1-model.bin", "bodies/1/a.txt", "ids/0/b"];
    let paths = names.map(|name| dir.path().join(name));
    for path in &paths {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "not ours").unwrap();
    }
    ReplicatedStore::start(alone(dir.path())).await.unwrap().close().await.unwrap();
    assert!(paths.iter().all(|path| path.exists()));

    let other = tempfile::tempdir().unwrap();
    let log = other.path().join("0000000000000001.log");
    fs::write(&log, "not ours").unwrap();
    Store::open(&other, Options::default()).unwrap_err();
    assert_eq!(fs::read(log).unwrap(), b"not ours");
}

#[test]
fn a_refused_process_leaves_the_addresses_of_the_running_one() {
    let dir = tempfile::tempdir().unwrap();
    let mut running = start_process(dev_args(dir.path()));
    running.wait_ready().unwrap();
    check_command_fails(&["store", "--listen", ANY_PORT, "--http", ANY_PORT], dir.path(), "in use");
    assert!(dir.path().join("addresses.json").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_verify_and_restore_the_backup_of_a_store() {
    let released = unpack(RELEASE_4);
    let root = released.path();
    let backup = root.join("store.backup");
    let report = run_successfully(["backup", "verify", backup.to_str().unwrap(), "--output=json"]);
    assert_eq!(serde_json::from_str::<serde_json::Value>(&report).unwrap()["values"], 1);

    let dir = root.join("volume");
    let cut = root.join("cut.backup");
    fs::write(&cut, fs::read(&backup).unwrap().split_last().unwrap().1).unwrap();
    check_command_fails(&["backup", "restore", cut.to_str().unwrap()], &dir, "damaged");
    assert!(!dir.exists());

    fs::create_dir_all(dir.join("lost+found")).unwrap();
    restore(&backup, &dir);
    // This is what an interruption just before the end leaves.
    fs::write(dir.join("store-import"), "").unwrap();
    check_nodes_refuse(&dir, DirectoryKind::UnfinishedRestore).await;
    restore(&backup, &dir);
    check_others_refuse(&dir, DirectoryKind::NewNode, root).await;
    let renumbered = ReplicatedStore::start(ClusterOptions::new(2, &dir, [(2, ANY_PORT)])).await;
    assert!(renumbered.unwrap_err().to_string().contains("imported for node 1"));
    check_node_greets(alone(&dir).shards(4)).await;
}

#[test]
fn a_restore_tells_its_own_lock_file_from_that_of_another_database() {
    let released = unpack(RELEASE_4);
    let root = released.path();
    let dir = root.join("target");
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("lock"), "").unwrap();
    fs::write(dir.join("journal"), "not ours").unwrap();
    let before = read_tree(&dir);
    for source in ["cluster.sbb", "store.backup", "store-closed"].map(|name| root.join(name)) {
        check_command_fails(&["backup", "restore", source.to_str().unwrap()], &dir, "not empty");
    }
    assert!(read_tree(&dir) == before);

    fs::remove_file(dir.join("journal")).unwrap();
    restore(&root.join("store.backup"), &dir);
}

#[tokio::test]
async fn no_node_grows_inside_the_store_that_its_user_will_remove() {
    let released = unpack(RELEASE_4);
    let source = released.path().join("store-closed");
    let link = released.path().join("link");
    std::os::unix::fs::symlink(&source, &link).unwrap();
    let before = read_tree(&source);
    for dir in [source.join("cluster"), link.join("nodes/1")] {
        check_command_fails(&["backup", "restore", source.to_str().unwrap()], &dir, "lies inside");
        let error = ReplicatedStore::start(alone(&dir).grow_from(&source)).await.unwrap_err();
        assert!(matches!(error, ClusterError::InvalidOption { option: "dir", .. }), "{error}");
    }
    assert!(read_tree(&source) == before);
}

#[test]
fn a_wrong_path_is_not_reported_as_a_damaged_backup_or_a_missing_target() {
    let root = tempfile::tempdir().unwrap();
    let missing = root.path().join("missing.sbb");
    let missing = missing.to_str().unwrap();
    let advice = format!("cannot open {missing}");
    check_command_fails(&["backup", "restore", missing], &root.path().join("new"), &advice);

    let output = run(["backup", "verify", root.path().to_str().unwrap()]);
    assert!(!output.status.success() && text(&output.stderr).contains("log scrub"), "{output:?}");
}

#[test]
fn only_the_server_that_has_imported_a_store_founds_its_cluster() {
    let released = unpack(RELEASE_4);
    let root = released.path();
    restore(&root.join("store-killed"), &root.join("1"));
    let addresses: Vec<_> = free_addresses(3).unwrap().iter().map(ToString::to_string).collect();
    let mut peers = Vec::new();
    let mut servers = Vec::new();
    for (id, address) in ["1", "2", "3"].into_iter().zip(&addresses) {
        let data = format!("--data={}", root.join(id).display());
        servers.push(start_process([
            "store",
            &data,
            "--node-id",
            id,
            "--listen",
            address,
            "--http",
            ANY_PORT,
        ]));
        peers.push(format!("{id}={address}"));
    }
    let init_at =
        |address: &str| run(["cluster", "init", "--peers", &peers.join(","), "--store", address]);
    wait_until("node 2 names the founder", || {
        text(&init_at(&addresses[1]).stderr).contains("node 1 has the data of an embedded store")
    });
    wait_until("node 1 founds the cluster", || init_at(&addresses[0]).status.success());
    drop(servers.remove(0));
    wait_until("the others have the value", || {
        text(&run(["value", "get", "greeting", "--store", &addresses[2]]).stdout).contains("hello")
    });
}
