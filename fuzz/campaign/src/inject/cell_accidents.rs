//! Removes, loses and restores cells, and lets their old clusters return. That loses data on purpose,
//! so it happens to three cells of one node on loopback, beside the cluster with the traffic.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use rand::seq::SliceRandom as _;
use serde_json::Value;
use switchboard_api::shard_of;
use switchboard_harness::{ErrorOutput, TestProcess};

use super::ServerFaultInjector;
use crate::results::Guarantee;
use crate::testbed::ServerRelease;

/// Holds all files of this fault, and is removed at its end.
const CELLS_DIR: &str = "cells";
const SHARDS: u32 = 4;

/// The highest version that each shard has given to its key.
type KeyVersions = BTreeMap<u32, u64>;

impl ServerFaultInjector<'_> {
    pub(super) fn lose_cells(&mut self) -> Result<String> {
        std::fs::create_dir(CELLS_DIR)?;
        let mut names = ["a", "b", "c"];
        let mut cells = BTreeMap::new();
        for name in names {
            cells.insert(name, self.start_cell(name)?);
        }
        self.run_at(&cells["a"], "cell init --name a")?;
        for name in ["b", "c"] {
            let address = cells[name].arg("--listen");
            self.run_at(&cells["a"], &format!("cell add --name {name} --cell-store {address}"))?;
        }
        names.shuffle(self.random);
        let [lost, restored, emptied] = names;
        for (shard, to) in [lost, restored, emptied, restored].iter().enumerate() {
            self.run_at(&cells["a"], &format!("cell move --shard {shard} --to {to}"))?;
        }
        let mut versions = KeyVersions::new();
        self.check_keys(&cells[emptied], &mut versions, &[0, 1, 2, 3])?;

        // Shard 3 leaves after the backup, and must not come back with it.
        self.run_at(&cells[restored], &format!("backup create {CELLS_DIR}/cell.sbb"))?;
        self.run_at(&cells[lost], &format!("cell move --shard 3 --to {emptied}"))?;
        self.put_key(&cells[lost], 3, &mut versions)?;
        let mut old = cells.remove(restored).context("no such cell")?;
        old.kill()?;
        let restore = format!("backup restore {CELLS_DIR}/cell.sbb --data {CELLS_DIR}/new");
        self.servers.run(ServerRelease::New, &restore)?;
        cells.insert(restored, self.start_cell("new")?);
        self.run_at(&cells[restored], &format!("cell resume --name {restored}"))?;
        self.check_keys(&cells[lost], &mut versions, &[])?;
        self.check_return(old, &mut cells, 1, "replaced")?;

        let mut old = cells.remove(lost).context("no such cell")?;
        old.kill()?;
        self.run_at(&cells[emptied], &format!("cell remove --name {lost} --force"))?;
        self.check_keys(&cells[restored], &mut versions, &[0])?;
        self.check_return(old, &mut cells, 0, "removed")?;

        let remove = format!("cell remove --name {emptied}");
        let early = self.try_at(&cells[restored], &remove);
        self.journal.check(Guarantee::MistakesRefused, early.is_err(), || {
            format!("cell {emptied} was removed with its shards")
        });
        if early.is_err() {
            for shard in 0..SHARDS {
                self.run_at(
                    &cells[emptied],
                    &format!("cell move --shard {shard} --to {restored}"),
                )?;
            }
            self.run_at(&cells[restored], &remove)?;
        }
        self.check_keys(&cells[restored], &mut versions, &[])?;
        cells.values_mut().try_for_each(TestProcess::kill)?;
        std::fs::remove_dir_all(CELLS_DIR)?;
        Ok(format!("cell {restored} is restored, {lost} is lost, and {emptied} is removed"))
    }

    fn start_cell(&self, dir: &str) -> Result<TestProcess> {
        let log = ErrorOutput::File(self.servers.logs.path(format!("cell-{dir}")));
        let binary = self.servers.binary(ServerRelease::New).with_errors(log);
        let binary = binary.with_variables([("SWITCHBOARD_SEGMENT_BYTES", "4194304")]);
        let flags = ["--single", "--shards", &SHARDS.to_string()];
        let mut store = binary.start_store(1, &Path::new(CELLS_DIR).join(dir), &flags)?;
        store.wait_ready()?;
        Ok(store)
    }

    fn try_at(&self, cell: &TestProcess, arguments: &str) -> Result<String> {
        let arguments = format!("{arguments} --output json --store {}", cell.arg("--listen"));
        self.servers.run(ServerRelease::New, &arguments)
    }

    pub(super) fn run_at(&self, cell: &TestProcess, arguments: &str) -> Result<String> {
        self.operator.repeat(&format!("run `{arguments}`"), async |_| self.try_at(cell, arguments))
    }

    fn put_key(&self, cell: &TestProcess, shard: u32, versions: &mut KeyVersions) -> Result<()> {
        let output = self.run_at(cell, &format!("value put {} x", key_in(shard)))?;
        let version = serde_json::from_str::<Value>(&output)?["version"].as_u64();
        let (version, before) = (version.context("no version")?, versions.get(&shard).copied());
        self.journal.check(Guarantee::Backups, Some(version) > before, || {
            format!("shard {shard} of the cells gives the version {version} after {before:?}")
        });
        versions.insert(shard, version);
        Ok(())
    }

    /// Each key has its last version, except that the shards in `empty` have none. Then writes all.
    fn check_keys(
        &self,
        cell: &TestProcess,
        versions: &mut KeyVersions,
        empty: &[u32],
    ) -> Result<()> {
        for shard in 0..SHARDS {
            let output = self.run_at(cell, &format!("value list {}", key_in(shard)))?;
            let expected = versions.get(&shard).filter(|_| !empty.contains(&shard));
            let is_right = match expected {
                Some(version) => output.contains(&version.to_string()),
                None => !output.contains(&key_in(shard)),
            };
            self.journal.check(Guarantee::Backups, is_right, || {
                format!("shard {shard} of the cells should have version {expected:?}: {output}")
            });
            self.put_key(cell, shard, versions)?;
        }
        Ok(())
    }

    /// Starts the old cluster of a cell while all others are down. It must not serve its old shard,
    /// and has to learn its `state` when they are back.
    fn check_return(
        &self,
        mut old: TestProcess,
        cells: &mut BTreeMap<&str, TestProcess>,
        shard: u32,
        state: &str,
    ) -> Result<()> {
        cells.values_mut().try_for_each(TestProcess::kill)?;
        old.respawn()?;
        old.wait_listening(2)?;
        let written = self.try_at(&old, &format!("value put {} stale", key_in(shard)));
        self.journal.check(Guarantee::Backups, written.is_err(), || {
            format!("a {state} cell serves shard {shard} after its return")
        });
        cells.values_mut().try_for_each(TestProcess::respawn)?;
        cells.values_mut().try_for_each(|cell| cell.wait_ready().map(drop))?;
        self.operator.repeat(&format!("see the old cluster {state}"), async |_| {
            let list = self.try_at(&old, "cell list")?;
            ensure!(list.contains(state), "{list}");
            Ok(())
        })?;
        old.kill()
    }
}

fn key_in(shard: u32) -> String {
    let mut keys = (0..).map(|number| format!("key-{number}-of-cells"));
    keys.find(|it| shard_of(it.as_bytes(), SHARDS) == shard).unwrap_or_default()
}
