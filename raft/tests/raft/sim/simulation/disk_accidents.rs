//! Runs in which disks are full, descriptors run out, and files are shortened or removed. Odd seeds
//! have three nodes, and even ones a single node.
//!
//! No group may stop, and no damaged directory may open. In the end, each idle node must give the
//! space of a deleted value back, and keep that value in no file.

use std::ops::Range;
use std::path::{Path, PathBuf};

use switchboard_engine::internal::fs::{Files, OpenMode, write_atomic};
use switchboard_engine::internal::planted::{NO_DESCRIPTOR_IS_FATAL, SHORT_LOG_OPENS};
use switchboard_engine::{
    Expiry, GroupId,
    internal::{Command, FORMAT_OLDEST_SERVED, ValueKey, ValueOperation, WriteValue},
};
use switchboard_raft::limits::SEGMENT_BYTES_MIN;
use switchboard_raft::planted_bugs::{FULL_DISK_ACCEPTS, PlantedBug};

use super::{SimConfig, Simulation};
use crate::sim::faults::{FaultMix, FaultSchedule, SimFault};
use crate::sim::invariants::{CheckResult, check_history, violation};
use crate::sim::process::{NORMAL_SYNC_MS_MAX, NodeCrash};
use crate::sim::{assert_some_seed_finds, format_repeat_command, number_from_env, seeds_from_env};

/// The shard of the large value, which is overwritten so that the log needs new segments.
const SHARD: GroupId = 1;
const LARGE_TEXT: &str = "large value";
const LARGE_BYTES: usize = 200_000;
const LARGE_INTERVAL_MS: u64 = 50;
/// Long enough for the large value to fill the segments that a log has in stock.
const SHORTAGE_MS: u64 = 4_000;

#[derive(Clone, Copy, Debug)]
pub(super) enum Shortage {
    Space { free_bytes: u64 },
    Descriptors,
}

impl Simulation {
    fn run_disk_phases(&mut self) -> CheckResult {
        self.create_cluster()?;
        self.raise_cluster_format(FORMAT_OLDEST_SERVED)?;
        self.wait_for_marks()?;
        let end_ms = self.now_ms() + self.config.fault_ms;
        while self.now_ms() < end_ms {
            // 100 MiB are less than the reserve.
            let free_bytes = [0, 0, 100 << 20][self.random.below(3) as usize];
            for shortage in [Shortage::Space { free_bytes }, Shortage::Descriptors] {
                self.run_with_shortage(shortage)?;
                self.recover()?;
                self.damage_file()?;
                self.recover()?;
            }
        }
        self.check_space_returns()?;
        check_history(&self.history).map(drop)
    }

    pub(super) fn wait_for_marks(&mut self) -> CheckResult {
        self.run_until("each log has its mark", |it| {
            let is_mark = |path: &PathBuf| path.extension().is_some_and(|it| it == "newest");
            it.processes.iter().all(|process| process.disk.paths().iter().any(is_mark))
        })
    }

    pub(super) fn begin_shortage(&mut self, shortage: Shortage, nodes: Range<usize>) {
        self.trace_event(format_args!("{shortage:?} on {nodes:?}"));
        for disk in self.processes[nodes].iter().map(|process| &process.disk) {
            match shortage {
                Shortage::Space { free_bytes } => disk.set_capacity(Some(disk.used() + free_bytes)),
                Shortage::Descriptors => disk.set_out_of_descriptors(true),
            }
        }
    }

    /// Ends shortages, slow syncs and planned crashes.
    pub(super) fn end_faults_of_disks(&self) {
        for process in &self.processes {
            *process.sync_ms_max.lock() = NORMAL_SYNC_MS_MAX;
            process.disk.crash_at(u64::MAX);
            process.disk.set_capacity(None);
            process.disk.set_out_of_descriptors(false);
        }
    }

    /// Hits one node or all. Half of the shortages overlap with the usual faults.
    fn run_with_shortage(&mut self, shortage: Shortage) -> CheckResult {
        let nodes = self.node_count();
        let start_ms = self.now_ms();
        let only = self.random.one_in(2).then(|| self.random.below(nodes) as usize);
        self.begin_shortage(shortage, only.map_or(0..nodes as usize, |node| node..node + 1));
        let faults_from_ms = start_ms + self.random.below(2) * SHORTAGE_MS;
        let mut faults =
            FaultSchedule::new(self.random.next(), nodes, faults_from_ms, self.config.fault_mix);
        while self.now_ms() < start_ms + SHORTAGE_MS {
            match faults.next_due(self.now_ms()) {
                None | Some(SimFault::ChangeVoters { .. } | SimFault::LoseDisk { .. }) => {}
                Some(fault) => self.inject(fault),
            }
            if self.now_ms().is_multiple_of(LARGE_INTERVAL_MS) {
                let value = LARGE_TEXT.repeat(LARGE_BYTES / LARGE_TEXT.len());
                self.write_large_value(ValueOperation::Put(value.into()));
            }
            self.step(true)?;
        }
        self.end_faults_of_disks();
        Ok(())
    }

    /// Kills a node, and shortens or removes the end of its log or a checkpoint. The node must
    /// refuse to start until the files are back.
    pub(super) fn damage_file(&mut self) -> CheckResult {
        let index = self.random.below(self.node_count()) as usize;
        self.run_until("the node is open", |it| it.processes[index].node().is_some())?;
        let node = self.processes[index].node().expect("it is open");
        let position = node.log().durable_position();
        // Without a purge, the log still has all that a checkpoint has.
        let mut needed: Vec<_> = node.groups().iter().map(|group| group.id()).collect();
        needed.retain(|group| node.log().group_state(*group).purged.is_some());
        drop(node);
        self.processes[index].crash(NodeCrash::Kill, u64::MAX);
        let disk = self.processes[index].disk.clone();
        let segment = |sequence: u64| PathBuf::from(format!("/data/{sequence:016}.log"));
        let newest = segment(position >> 32);
        let next = segment((position >> 32) + 1);
        let paths = disk.paths();
        let checkpoint = paths.iter().rfind(|path| {
            let name = path.file_name().unwrap().to_str().unwrap().strip_suffix(".ckpt");
            let group = name.and_then(|it| it.split('-').next()?.parse().ok());
            group.is_some_and(|group| needed.contains(&group))
        });
        let saved: Vec<_> = [Some(&newest), Some(&next), checkpoint]
            .into_iter()
            .flatten()
            .filter_map(|path| Some((path, disk.content(path)?)))
            .collect();
        let shorten = |path: &Path, bytes| disk.open(path, OpenMode::Write)?.set_size(bytes);
        let used_bytes = position & u64::from(u32::MAX);
        let kind = self.random.below(5);
        self.trace_event(format_args!("damage {kind} on {index}"));
        let damaged = match (kind, checkpoint) {
            (0, Some(path)) => disk.remove(path),
            (1, Some(path)) => shorten(path, disk.content(path).unwrap().len() as u64 - 1),
            (2, _) => disk.remove(&newest).map(|()| drop(disk.remove(&next))),
            _ => shorten(&newest, self.random.below(used_bytes)),
        };
        damaged.expect("the file exists");

        let process = &mut self.processes[index];
        process.start();
        let is_opening = |_: &_| process.node().is_none() && process.open_error().is_none();
        (0..30_000).take_while(is_opening).for_each(|_| process.step());
        if process.open_error().is_none() {
            return violation("detected damage", format!("node {index} opens after damage {kind}"));
        }
        process.crash(NodeCrash::Kill, 0);
        // A start that fails at a checkpoint has already written to the log.
        for (path, content) in saved
            .iter()
            .filter(|it| (Some(it.0) == checkpoint) == (kind < 2 && checkpoint.is_some()))
        {
            let name = path.file_name().unwrap().to_str().unwrap();
            write_atomic(&disk, path.parent().unwrap(), name, content).unwrap();
        }
        Ok(())
    }

    fn check_space_returns(&mut self) -> CheckResult {
        let is_stored = |it: &Self, node| {
            it.replica(node, SHARD).is_some_and(|it| it.shard().find_value(&large_key()).is_some())
        };
        let value = LARGE_TEXT.repeat(LARGE_BYTES / LARGE_TEXT.len());
        for operation in [ValueOperation::Put(value.into()), ValueOperation::Delete] {
            let is_put = matches!(operation, ValueOperation::Put(_));
            self.run_until("the large value is written", |it| {
                if it.now_ms().is_multiple_of(500) {
                    it.write_large_value(operation.clone());
                }
                (0..it.processes.len()).all(|node| is_stored(it, node) == is_put)
            })?;
            if is_put {
                for node in 0..self.processes.len() {
                    self.inject(SimFault::Checkpoint { node, group: SHARD });
                }
            }
            (0..100).try_for_each(|_| self.step(false))?;
        }
        self.run_until("the deleted value has left the disks", |it| {
            let mut disks = it.processes.iter().map(|process| &process.disk);
            it.now_ms().is_multiple_of(3_000)
                && disks.clone().all(|disk| disk.used() < 2 * SEGMENT_BYTES_MIN + 500_000)
                && disks.all(|disk| {
                    let contents = disk.paths().into_iter().filter_map(|path| disk.content(&path));
                    !contents
                        .into_iter()
                        .any(|it| String::from_utf8_lossy(&it).contains(LARGE_TEXT))
                })
        })
    }

    fn write_large_value(&self, operation: ValueOperation) {
        let write = WriteValue::new(large_key(), operation, Expiry::Never);
        if let Some(leader) = self.leader_index(SHARD).and_then(|node| self.replica(node, SHARD)) {
            drop(leader.propose(vec![Command::WriteValue(write)]));
        }
    }
}

fn large_key() -> ValueKey {
    ValueKey::new(b"", b"", b"large").expect("a short key")
}

fn run_with_disk_accidents(config: SimConfig) -> CheckResult {
    let _guard = switchboard_raft::simulation::enter(config.seed);
    let mut simulation = Simulation::new(config);
    simulation.processes.truncate(if config.seed.is_multiple_of(2) { 1 } else { 3 });
    let result = simulation.run_disk_phases();
    for process in &mut simulation.processes {
        process.crash(NodeCrash::Kill, u64::MAX);
    }
    result
}

fn config(seed: u64) -> SimConfig {
    let fault_ms = number_from_env("SWITCHBOARD_SIM_MS", SHORTAGE_MS);
    SimConfig { seed, fault_ms, fault_mix: FaultMix::Even }
}

#[test]
fn nodes_survive_disk_accidents_and_get_their_space_back() {
    for config in seeds_from_env().map(config) {
        if let Err(violation) = run_with_disk_accidents(config) {
            panic!("{violation}\n{}", format_repeat_command("nodes_survive_disk", config));
        }
    }
}

#[test]
fn a_follower_with_little_space_survives_a_burst_of_appends() {
    run_with_disk_accidents(config(23)).unwrap_or_else(|violation| panic!("{violation}"));
}

/// A single node is enough to find these bugs, and takes less time.
fn assert_found(bug: PlantedBug, known_seed: u64, invariant: &str) {
    let _guard = bug.plant();
    assert_some_seed_finds(bug, known_seed, (2..=20).step_by(2), |seed| {
        run_with_disk_accidents(config(seed)).is_err_and(|it| it.invariant == invariant)
    });
}

#[test]
fn accepting_entries_on_a_full_disk_is_found() {
    assert_found(FULL_DISK_ACCEPTS, 2, "availability");
}

#[test]
fn failing_at_a_lack_of_descriptors_is_found() {
    assert_found(NO_DESCRIPTOR_IS_FATAL, 2, "availability");
}

#[test]
fn opening_a_shortened_log_is_found() {
    assert_found(SHORT_LOG_OPENS, 2, "detected damage");
}
