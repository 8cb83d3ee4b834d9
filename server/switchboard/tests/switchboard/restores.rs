//! What a restore does to the files of the cluster that was backed up, and what a backup counts.

use std::{fs, path::Path};

use switchboard_harness::{parse_json, wait_until};

use crate::{
    encrypted_devices::LinkedDevices,
    support::{DevServer, operator_at, run_successfully, start_single_store, text},
};

/// Servers that share one storage for files, and devices that use the first of them.
struct SharedStorage {
    devices: LinkedDevices,
    dir: tempfile::TempDir,
}

fn path_in(dir: &Path, name: &str) -> String {
    dir.join(name).display().to_string()
}

fn operate(dev: &DevServer, line: &str) -> String {
    run_successfully(line.split(' ').chain(["--store", &dev.address("store-grpc")]))
}

impl SharedStorage {
    fn start(settings: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let config = path_in(dir.path(), "dev.toml");
        let files = path_in(dir.path(), "files");
        let shared = format!("directory = '{files}'\nreserve_bytes = 0\nsweep_ms = 100");
        fs::write(&config, format!("[attachments]\n{shared}\n{settings}")).unwrap();
        let devices = LinkedDevices::start_with(&["--config", &config]);
        devices.receive("bob");
        Self { devices, dir }
    }

    fn path(&self, name: &str) -> String {
        path_in(self.dir.path(), name)
    }

    fn send_file(&self, name: &str) {
        fs::write(self.path(name), name).unwrap();
        self.devices.run("alice", &["send", "bob", "--file", &self.path(name)]);
    }

    fn count_folders(&self, prefix: &str) -> usize {
        let list = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten();
        let folders = list(self.path("files").as_ref()).flat_map(|group| list(&group.path()));
        folders.filter(|it| text(it.file_name().as_encoded_bytes()).starts_with(prefix)).count()
    }

    fn back_up(&self) {
        operate(&self.devices.dev, &format!("backup create {}", self.path("backup")));
    }

    fn start_copy(&self) -> DevServer {
        let data = self.path("copy");
        run_successfully(["backup", "restore", &self.path("backup"), "--data", &data]);
        DevServer::start_with(data.as_ref(), &["--config", &self.path("dev.toml")])
    }
}

#[test]
fn a_trial_restore_deletes_no_files_until_the_operator_gives_it_the_storage() {
    let live = SharedStorage::start("backup_days = 0");
    live.send_file("old.txt");
    wait_until("the storage is marked", || live.dir.path().join("files/owner").exists());
    live.back_up();
    live.send_file("new.txt");

    let copy = live.start_copy();
    copy.process.wait_for_message("belongs to another cluster");
    live.devices.run("bob", &["recv", "--save-to", &live.path("saved")]);
    assert_eq!(fs::read_to_string(live.path("saved/new.txt")).unwrap(), "new.txt");

    operate(&copy, "backup claim-files");
    wait_until("the copy deletes the file that it does not know", || {
        live.count_folders("attachment-") == 1
    });
    live.devices.dev.process.wait_for_message("belongs to another cluster");
}

#[test]
fn a_recovery_key_brings_back_what_the_backup_of_the_store_knew() {
    let mut storage = SharedStorage::start("");
    storage.devices.run("alice", &["send", "bob", "before"]);
    storage.devices.receive("bob");
    let key = parse_json(&storage.devices.run("bob", &["backup", "--output", "json"]));
    storage.back_up();
    storage.devices.run("alice", &["send", "bob", "after"]);
    storage.devices.receive("bob");
    storage.devices.run("bob", &["backup"]);

    storage.devices.dev.process.kill().unwrap();
    storage.devices.dev = storage.start_copy();
    let devices = &storage.devices;
    fs::remove_dir_all(devices.data.path().join("bob")).unwrap();
    devices.run("bob", &["restore", "--recovery-key", key["recovery_key"].as_str().unwrap()]);
    assert_eq!(parse_json(&devices.run("bob", &["history", "alice"]))["text"], "before");
}

#[test]
fn backup_verify_and_shard_list_count_values() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start_single_store(&dir.path().join("data"), &["--shards", "2"]);
    store.wait_ready().unwrap();
    let operate = |line: &str| operator_at(&store).json(line);
    for name in ["a 1", "b 1 --namespace other", "c 1 --user ann"] {
        operate(&format!("value put {name}"));
    }
    let sum = |list: &serde_json::Value| -> u64 {
        list.as_array().unwrap().iter().map(|it| it["values"].as_u64().unwrap()).sum()
    };
    assert_eq!(sum(&operate("shard list")), 3);
    let backup = path_in(dir.path(), "backup");
    operate(&format!("backup create {backup}"));
    let verified = parse_json(&run_successfully(["backup", "verify", &backup, "--output", "json"]));
    assert_eq!((verified["values"].as_u64(), sum(&verified["groups"])), (Some(3), 3));
}
