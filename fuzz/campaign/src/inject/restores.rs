//! Restores backups in any order, as trials and for good. That loses data on purpose, so it happens to
//! a messenger of one node on loopback, beside the cluster with the traffic.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use rand::RngExt as _;
use serde_json::Value;
use switchboard_harness::{ErrorOutput, TestProcess, dev_args};

use super::ServerFaultInjector;
use crate::limits::{SWEEP_INTERVAL_MS, SWEEP_WAIT};
use crate::results::Guarantee;

/// Holds all files of this fault, and is removed at its end.
const RESTORES_DIR: &str = "restores";
const STORAGE_DIR: &str = "restores/storage";
/// The first two restores use the oldest backup, so each run returns to an older state.
const RESTORES: usize = 3;
const BACKUP_DAYS: u32 = 7;

struct SavedState {
    file: String,
    /// The version of the key.
    version: u64,
    /// The attachments that the backup refers to.
    folders: BTreeSet<PathBuf>,
}

impl ServerFaultInjector<'_> {
    pub(super) fn restore_in_any_order(&mut self) -> Result<String> {
        std::fs::create_dir(RESTORES_DIR)?;
        let mut live = self.start_messenger("first", BACKUP_DAYS)?;
        let mut backups = Vec::new();
        let mut order = Vec::new();
        let mut highest = 0;
        for number in (0..RESTORES).take_while(|_| !self.journal.has_violations()) {
            let user = format!("user-{number}");
            let file = format!("{RESTORES_DIR}/{number}.sbb");
            self.send_file(&live, &user)?;
            self.operator.repeat("see the storage marked", async |_| {
                ensure!(Path::new(STORAGE_DIR).join("owner").exists(), "it has no mark");
                Ok(())
            })?;
            let version = self.put_rising(&live, &mut highest)?;
            self.operate(&live, &format!("backup create {file}"))?;
            backups.push(SavedState { file, version, folders: list_attachments()? });

            self.send_file(&live, &format!("late-{number}"))?;
            self.put_rising(&live, &mut highest)?;
            self.operate(&live, &format!("user erase {user} --yes"))?;
            std::thread::sleep(SWEEP_WAIT);
            self.check_trial(&backups[number], number)?;

            let chosen = if number < 2 { 0 } else { self.random.random_range(0..=number) };
            live.kill()?;
            live = self.start_restored(&backups[chosen], &format!("live-{number}"), BACKUP_DAYS)?;
            self.operate(&live, "backup claim-files")?;
            std::thread::sleep(SWEEP_WAIT);
            for SavedState { file, folders, .. } in &backups {
                self.check_attachments(folders, &format!("the recent backup {file} needs them"))?;
            }
            order.push(chosen);
        }
        self.put_rising(&live, &mut highest)?;
        live.kill()?;
        std::fs::remove_dir_all(RESTORES_DIR)?;
        Ok(format!("the backups {order:?} are restored, each after a trial"))
    }

    /// The copy keeps nothing for backups, so only the storage's mark protects the files.
    fn check_trial(&self, backup: &SavedState, number: usize) -> Result<()> {
        let before = list_attachments()?;
        let mut copy = self.start_restored(backup, &format!("trial-{number}"), 0)?;
        std::thread::sleep(SWEEP_WAIT);
        copy.kill()?;
        self.check_attachments(&before, "a trial restore has run beside their cluster")
    }

    fn check_attachments(&self, expected: &BTreeSet<PathBuf>, context: &str) -> Result<()> {
        let missing = expected - &list_attachments()?;
        self.journal.check(Guarantee::Backups, missing.is_empty(), || {
            format!("attachments are deleted, and {context}: {missing:?}")
        });
        Ok(())
    }

    fn start_restored(&self, backup: &SavedState, dir: &str, days: u32) -> Result<TestProcess> {
        let SavedState { file, version, .. } = backup;
        let restore = format!("backup restore {file} --data {RESTORES_DIR}/{dir}");
        self.servers.run(&restore)?;
        let messenger = self.start_messenger(dir, days)?;
        let listed = self.operate(&messenger, "value list key")?;
        self.journal.check(Guarantee::Backups, listed.contains(&version.to_string()), || {
            format!("{file} has the version {version}, but is restored as {listed}")
        });
        Ok(messenger)
    }

    fn start_messenger(&self, dir: &str, backup_days: u32) -> Result<TestProcess> {
        let log = ErrorOutput::File(self.servers.logs.path(format!("restores-{dir}")));
        let binary = self.servers.binary().with_errors(log).with_variables([
            ("SWITCHBOARD_SEGMENT_BYTES", "4194304"),
            ("SWITCHBOARD_ATTACHMENTS__DIRECTORY", STORAGE_DIR),
            ("SWITCHBOARD_ATTACHMENTS__RESERVE_BYTES", "0"),
            ("SWITCHBOARD_ATTACHMENTS__SWEEP_MS", &SWEEP_INTERVAL_MS.to_string()),
            ("SWITCHBOARD_ATTACHMENTS__BACKUP_DAYS", &backup_days.to_string()),
        ]);
        let mut arguments = dev_args(&Path::new(RESTORES_DIR).join(dir));
        arguments.extend(["--shards".into(), "2".into()]);
        binary.start_ready(arguments)
    }

    fn operate(&self, messenger: &TestProcess, arguments: &str) -> Result<String> {
        let store = messenger.address("store-grpc")?;
        self.servers.run(&format!("{arguments} --output json --store {store}"))
    }

    /// Lets a new user send a file to another new one.
    fn send_file(&self, messenger: &TestProcess, user: &str) -> Result<()> {
        let gateway = messenger.address("gateway-tcp")?;
        let file = format!("{RESTORES_DIR}/file");
        std::fs::write(&file, user)?;
        let reader = format!("reader-of-{user}");
        for (user, words) in [(&*reader, "recv"), (user, &format!("send {reader} --file {file}"))] {
            let device = format!("--as {user} --gateway {gateway} --data {RESTORES_DIR}/{user}");
            self.servers.run(&format!("device {device} {words}"))?;
        }
        Ok(())
    }

    /// Writes the key, and returns its version.
    fn put_rising(&self, messenger: &TestProcess, highest: &mut u64) -> Result<u64> {
        let output = self.operate(messenger, "value put key x")?;
        let version = serde_json::from_str::<Value>(&output)?["version"].as_u64();
        let version = version.context("no version")?;
        self.journal.check(Guarantee::Backups, version > *highest, || {
            format!("the version {version} after a restore is not above the earlier {highest}")
        });
        *highest = version.max(*highest);
        Ok(version)
    }
}

/// The folder of each attachment in the storage.
fn list_attachments() -> Result<BTreeSet<PathBuf>> {
    let mut folders = BTreeSet::new();
    for group in std::fs::read_dir(STORAGE_DIR)? {
        // A sweep may remove a group meanwhile.
        let entries = std::fs::read_dir(group?.path()).into_iter().flatten().flatten();
        let files =
            entries.filter(|it| it.file_name().to_string_lossy().starts_with("attachment-"));
        folders.extend(files.map(|it| it.path()));
    }
    Ok(folders)
}
