//! Runs in which a node returns on an older copy of its disk, at the worst moment: the only other
//! node that has the latest entries is cut off.

use switchboard_engine::internal::FORMAT_OLDEST_SERVED;
use switchboard_engine::internal::fs::sim::SimFiles;
use switchboard_engine::internal::fs::{Files, write_atomic};
use switchboard_raft::planted_bugs;

use super::{SimConfig, Simulation, VoteEvent, run_on_three_nodes};
use crate::sim::faults::{FaultMix, FaultSchedule, SimFault};
use crate::sim::invariants::{CheckResult, check_history, violation};
use crate::sim::process::NodeCrash;
use crate::sim::{assert_some_seed_finds, format_repeat_command, number_from_env, seeds_from_env};

const NODES: usize = 3;
/// Long enough for an election, and for two exchanges of disk reports.
const PHASE_MS: u64 = 2_500;

impl Simulation {
    fn run_old_disk_phases(&mut self) -> CheckResult {
        self.create_cluster()?;
        self.raise_cluster_format(FORMAT_OLDEST_SERVED)?;
        self.survive_crashes_without_old_disks()?;

        let old = self.random.below(NODES as u64) as usize;
        let copy = copy_disk(&self.processes[old].disk, self.random.next());
        self.swap_disk_at_worst_moment(old, copy)?;
        if !self.has_old_disk(old) {
            return violation("identity", "an older copy of a disk is not noticed");
        }

        // The process exits, and the operator gives the node an empty disk.
        self.network.heal();
        self.run_until("the old disk is replaced", |it| {
            it.lose_disk(old);
            it.lost_disk.is_some()
        })?;
        self.recover()?;
        check_history(&self.history).map(drop)
    }

    fn swap_disk_at_worst_moment(&mut self, node: usize, disk: SimFiles) -> CheckResult {
        let lagging = (node + 1) % NODES;
        let current = (node + 2) % NODES;
        self.run_clients(PHASE_MS)?;
        self.inject(SimFault::Isolate { node: lagging, prefer_leader: false, neighbour: None });
        self.run_clients(PHASE_MS)?;
        self.swap_disk(node, disk);
        self.network.heal();
        self.inject(SimFault::Isolate { node: current, prefer_leader: false, neighbour: None });
        self.run_clients(PHASE_MS)
    }

    /// No crash, partition or torn write may look like an older copy.
    fn survive_crashes_without_old_disks(&mut self) -> CheckResult {
        let seed = self.random.next();
        let start_ms = self.now_ms();
        let mut schedule = FaultSchedule::new(seed, NODES as u64, start_ms, self.config.fault_mix);
        while self.now_ms() < start_ms + self.config.fault_ms {
            match schedule.next_due(self.now_ms()) {
                None | Some(SimFault::ChangeVoters { .. } | SimFault::LoseDisk { .. }) => {}
                Some(fault) => self.inject(fault),
            }
            self.step(true)?;
        }
        self.end_faults_of_disks();
        if let Some(node) = (0..NODES).find(|node| self.has_old_disk(*node)) {
            return violation("identity", format!("the current disk of node {node} counts as old"));
        }
        self.recover()
    }

    /// Restarts a node on another disk, and returns the one that it had.
    pub(super) fn swap_disk(&mut self, index: usize, disk: SimFiles) -> SimFiles {
        let process = &mut self.processes[index];
        let now_ms = self.time.now_ms();
        process.crash(NodeCrash::PowerCut, now_ms);
        let lose = |&group| VoteEvent::ReplicaLost { node: process.id, group };
        self.vote_events.lock().extend(self.groups.iter().map(lose));
        std::mem::replace(&mut process.disk, disk)
    }

    pub(super) fn has_old_disk(&self, index: usize) -> bool {
        self.processes[index].node().is_some_and(|node| node.has_old_disk())
    }

    pub(super) fn run_clients(&mut self, ms: u64) -> CheckResult {
        (0..ms).try_for_each(|_| self.step(true))
    }
}

/// A snapshot of the disk of a running machine.
pub(super) fn copy_disk(disk: &SimFiles, seed: u64) -> SimFiles {
    let copy = SimFiles::new(seed);
    for path in disk.paths() {
        let dir = path.parent().unwrap();
        let name = path.file_name().unwrap().to_str().unwrap();
        copy.create_dir_all(dir).unwrap();
        write_atomic(&copy, dir, name, &disk.content(&path).unwrap()).unwrap();
    }
    copy
}

fn run_with_old_disk(config: SimConfig) -> CheckResult {
    run_on_three_nodes(config, Simulation::run_old_disk_phases)
}

fn config(seed: u64, fault_ms: u64) -> SimConfig {
    SimConfig { seed, fault_ms, fault_mix: FaultMix::Even }
}

#[test]
fn an_older_copy_of_a_disk_loses_no_entry() {
    for seed in seeds_from_env() {
        let config = config(seed, number_from_env("SWITCHBOARD_SIM_MS", 3_000));
        if let Err(violation) = run_with_old_disk(config) {
            panic!("{violation}\n{}", format_repeat_command("an_older_copy", config));
        }
    }
}

#[test]
fn letting_an_older_copy_of_a_disk_vote_is_found() {
    let bug = planted_bugs::OLD_DISK_VOTES;
    let _guard = bug.plant();
    let invariants = ["leader completeness", "state machine safety", "election safety"];
    assert_some_seed_finds(bug, 3, 1..=10, |seed| {
        run_with_old_disk(config(seed, 0)).is_err_and(|it| invariants.contains(&it.invariant))
    });
}

#[test]
fn letting_a_node_with_a_new_disk_vote_is_found() {
    let run = || {
        run_on_three_nodes(config(1, 0), |it| {
            it.create_cluster()?;
            let leader = it.leader_index(1).unwrap();
            it.swap_disk_at_worst_moment(leader, SimFiles::new(1))
        })
    };
    assert_eq!(run(), Ok(()));
    let _guard = planted_bugs::LOST_DISK_VOTES.plant();
    let found = run().map_err(|violation| violation.invariant);
    assert!(matches!(found, Err("leader completeness" | "election safety")), "{found:?}");
}
