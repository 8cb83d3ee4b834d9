//! Runs in which one node of three is sick and keeps running, while clients work.
//!
//! | invariant | demands |
//! |---|---|
//! | service | every ready node gets an answer for every shard within 10 s |
//! | hand-over | a sick node leads nothing after 5 s |
//! | repair | soon after the sickness, all replicas are whole and equal |

mod probes;

use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::Duration;

use switchboard_engine::internal::fs::sim::Random;
use switchboard_engine::{
    Expiry, GroupId,
    internal::{Command, FORMAT_OLDEST_SERVED, RaiseFormat},
};
use switchboard_raft::planted_bugs::{self, PlantedBug};
use switchboard_raft::{NodeId, Sickness};

use self::probes::{LARGE_BYTES, ServiceProbes, can_read_kept_value, key, put};
use super::disk_accidents::Shortage;
use super::old_disk::copy_disk;
use super::{GROUPS, SimConfig, Simulation, run_on_three_nodes};
use crate::sim::faults::{FaultMix, SimFault};
use crate::sim::invariants::{CheckResult, check_history, violation};
use crate::sim::process::NodeCrash;
use crate::sim::{format_repeat_command, seeds_from_env};

const NODES: usize = 3;
const SHARD: GroupId = 1;
const HAND_OVER_MS_MAX: u64 = 5_000;
const REPAIR_MS_MAX: u64 = 12_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SimSickness {
    HungDisk,
    FullDisk,
    CutLink,
    CutOff,
    /// In the file with a large value.
    FlippedBit,
    FlippedCheckpoint,
    FlippedSegment,
    /// The replica applies an entry differently from the others.
    WrongState,
    /// The two other nodes lose entries that this one has applied.
    OwnHistory,
}

use SimSickness::*;

const SICKNESSES: [SimSickness; 9] = [
    HungDisk,
    FullDisk,
    CutLink,
    CutOff,
    FlippedBit,
    FlippedCheckpoint,
    FlippedSegment,
    WrongState,
    OwnHistory,
];

#[derive(Clone, Copy, Debug)]
struct SickRun {
    seed: u64,
    sickness: SimSickness,
    hits_leader: bool,
    /// Another node restarts during the sickness.
    has_restart: bool,
}

impl SickRun {
    fn of_seed(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let sickness = SICKNESSES[seed as usize % SICKNESSES.len()];
        Self { seed, sickness, hits_leader: !random.one_in(3), has_restart: random.one_in(2) }
    }

    fn on_leader(sickness: SimSickness) -> Self {
        Self { seed: 1, sickness, hits_leader: true, has_restart: false }
    }

    fn config(self) -> SimConfig {
        let seed = self.seed;
        let fault_mix = FaultMix::Even;
        SimConfig { seed, fault_ms: 0, fault_mix }
    }

    fn run(self) -> CheckResult {
        run_on_three_nodes(self.config(), |simulation| {
            // A comparison of hashes would hide it if the history were not noticed.
            if self.sickness == OwnHistory {
                for process in &mut simulation.processes {
                    process.check_interval = Duration::from_secs(1 << 30);
                }
            }
            simulation.run_sick_phases(self)
        })
    }
}

impl Simulation {
    fn run_sick_phases(&mut self, run: SickRun) -> CheckResult {
        self.create_cluster()?;
        for shard in &GROUPS[1..] {
            self.commit_everywhere(
                *shard,
                &Command::RaiseFormat(RaiseFormat { to: FORMAT_OLDEST_SERVED }),
            )?;
        }
        self.run_clients(500)?;
        let leader = self.leader_index(SHARD).unwrap_or(0);
        let sick = if run.hits_leader { leader } else { (leader + 1) % NODES };
        self.trace_event(format_args!("{run:?} on {sick}"));
        self.begin_sickness(run.sickness, sick)?;
        self.serve_while_sick(run, sick)?;

        self.processes[sick].is_disk_hung.store(false, Ordering::Relaxed);
        self.end_faults_of_disks();
        self.network.heal();
        self.wait_for_repair()?;
        if run.sickness == OwnHistory {
            return Ok(());
        }
        self.is_observing = true;
        self.recover()?;
        check_history(&self.history).map(drop)
    }

    fn begin_sickness(&mut self, sickness: SimSickness, node: usize) -> CheckResult {
        match sickness {
            HungDisk => self.processes[node].is_disk_hung.store(true, Ordering::Relaxed),
            FullDisk => {
                // 100 MiB are less than the reserve.
                let free_bytes = self.random.below(2) * (100 << 20);
                self.begin_shortage(Shortage::Space { free_bytes }, node..node + 1);
            }
            CutLink => {
                let other = self.leader_index(SHARD).filter(|leader| *leader != node);
                let [one, other] =
                    [node, other.unwrap_or((node + 1) % NODES)].map(|it| it as NodeId + 1);
                self.network.cut_link(one, other);
                self.network.cut_link(other, one);
            }
            CutOff => {
                self.inject(SimFault::Isolate { node, prefer_leader: false, neighbour: None })
            }
            FlippedBit => self.flip_bit(node, "old")?,
            FlippedCheckpoint => self.flip_bit(node, "ckpt")?,
            FlippedSegment => self.flip_bit(node, "log")?,
            WrongState => {
                self.is_observing = false;
                self.processes[node].own_bug = Some(planted_bugs::APPLY_BY_WALL_CLOCK);
                let expiry = Expiry::AfterMs(3_600_000);
                self.commit_everywhere(SHARD, &put("expiring", vec![1], expiry))?;
                self.processes[node].own_bug = None;
            }
            OwnHistory => self.make_others_forget(node)?,
        }
        Ok(())
    }

    /// Waits until all running nodes have applied a command.
    fn commit_everywhere(&mut self, group: GroupId, command: &Command) -> CheckResult {
        self.commit(group, command)?;
        self.run_clients(50)
    }

    /// Stores the kept value, and damages it or its key in a file with this extension.
    fn flip_bit(&mut self, node: usize, extension: &str) -> CheckResult {
        let data = Vec::from_iter((0..LARGE_BYTES).map(|_| self.random.next() as u8));
        self.commit_everywhere(SHARD, &put("kept", data.clone(), Expiry::Never))?;
        let group = self.replica(node, SHARD).expect("the node is up");
        assert!(group.shard().find_value(&key("kept")).is_some());
        if extension != "log" {
            self.inject(SimFault::Checkpoint { node, group: SHARD });
        }
        let part = if extension == "ckpt" { b"kept" } else { &data[100..132] };
        self.run_until("the kept value is in a file", |it| {
            let disk = &it.processes[node].disk;
            let has_extension = |path: &PathBuf| path.extension().is_some_and(|it| it == extension);
            let found = disk.paths().into_iter().filter(has_extension).find_map(|path| {
                let offset = disk.content(&path)?.windows(part.len()).position(|it| it == part)?;
                Some((path, offset as u64))
            });
            found.map(|(path, offset)| disk.flip(&path, offset, 1)).is_some()
        })
    }

    /// One of the others is down, and the second one returns on an older copy of its disk.
    fn make_others_forget(&mut self, whole: usize) -> CheckResult {
        let forgetful = (whole + 1) % NODES;
        let absent = (whole + 2) % NODES;
        self.is_observing = false;
        self.processes[absent].crash(NodeCrash::Kill, u64::MAX);
        self.commit_everywhere(SHARD, &Command::Tick)?;
        let copy = copy_disk(&self.processes[forgetful].disk, self.random.next());
        self.commit_everywhere(SHARD, &put("forgotten", vec![1], Expiry::Never))?;
        self.run_clients(1_000)?;
        self.processes[whole].crash(NodeCrash::Kill, u64::MAX);
        self.swap_disk(forgetful, copy);
        self.processes[absent].restart_ms = Some(0);
        self.commit_everywhere(SHARD, &put("later", vec![2], Expiry::Never))?;
        self.processes[whole].restart_ms = Some(0);
        Ok(())
    }

    /// Ends when all ready nodes have served after the time for a hand-over.
    fn serve_while_sick(&mut self, run: SickRun, sick: usize) -> CheckResult {
        let probes = ServiceProbes::default();
        let mut since_ms = self.now_ms();
        let restart_ms = run.has_restart.then(|| since_ms + 1_000 + self.random.below(3_000));
        while self.probe_service(&probes, since_ms)? < since_ms + HAND_OVER_MS_MAX {
            if Some(self.now_ms()) == restart_ms {
                let node = (sick + 1 + self.random.below(2) as usize) % NODES;
                since_ms = self.now_ms();
                self.processes[node].crash(NodeCrash::Kill, since_ms + self.random.below(500));
            }
            self.step(true)?;
        }
        let leads = |group: &GroupId| self.replica(sick, *group).is_some_and(|it| it.is_leader());
        match GROUPS.into_iter().find(leads) {
            Some(group) if matches!(run.sickness, HungDisk | FullDisk | CutLink) => {
                violation("hand-over", format!("node {sick} still leads group {group}"))
            }
            _ => Ok(()),
        }
    }

    fn wait_for_repair(&mut self) -> CheckResult {
        let deadline_ms = self.now_ms() + REPAIR_MS_MAX;
        while !(self.now_ms().is_multiple_of(100) && self.are_all_whole()) {
            if self.now_ms() > deadline_ms {
                let nodes = self.processes.iter().map(|it| it.node().map(|node| node.health()));
                let findings = Vec::from_iter(nodes);
                let groups = self.describe_groups();
                return violation("repair", format!("{findings:?}{groups}"));
            }
            // Hashes are compared only while entries are applied.
            let leader = self.leader_index(SHARD).and_then(|leader| self.replica(leader, SHARD));
            if let Some(leader) = leader
                && self.now_ms() % 500 == 1
            {
                drop(leader.propose(vec![Command::Tick]));
            }
            self.step(false)?;
        }
        Ok(())
    }

    /// It reads no file through a shard, because that would show a replica its damage.
    fn are_all_whole(&self) -> bool {
        let agree = |group: &GroupId| {
            let hash = |node| self.replica(node, *group).map(|it| it.shard().state_hash());
            (1..NODES).all(|node| hash(node) == hash(0))
        };
        let is_whole = |node: usize| {
            let process = &self.processes[node];
            let scrubbed = switchboard_engine::internal::scrub::scrub(
                &process.disk,
                "/data".as_ref(),
                1,
                &|_| {},
            );
            process.node().is_some_and(|it| it.health().is_empty())
                && scrubbed.is_ok_and(|report| report.faults.is_empty())
                && self.replica(node, SHARD).is_some_and(|it| can_read_kept_value(&it))
        };
        GROUPS.iter().all(agree) && (0..NODES).all(is_whole)
    }
}

fn assert_harmless(run: SickRun) {
    if let Err(violation) = run.run() {
        panic!("{violation}\n{run:?}\n{}", format_repeat_command("one_sick_node", run.config()));
    }
}

#[test]
fn one_sick_node_of_three_harms_nobody() {
    seeds_from_env().map(SickRun::of_seed).for_each(assert_harmless);
}

#[test]
fn a_replica_that_has_heard_of_a_lost_commit_skips_no_entry() {
    assert_harmless(SickRun::of_seed(314));
}

#[test]
fn two_nodes_serve_after_a_restart_beside_a_leader_whose_disk_hangs() {
    assert_harmless(SickRun { has_restart: true, ..SickRun::on_leader(HungDisk) });
}

#[test]
fn a_damaged_replica_is_rebuilt_whether_a_read_or_a_scrub_finds_it() {
    assert_harmless(SickRun::on_leader(FlippedBit));
    assert_harmless(SickRun { hits_leader: false, ..SickRun::on_leader(FlippedBit) });
}

#[test]
fn a_damaged_checkpoint_or_segment_is_written_again() {
    assert_harmless(SickRun::on_leader(FlippedCheckpoint));
    assert_harmless(SickRun::on_leader(FlippedSegment));
}

#[test]
fn a_replica_with_another_hash_is_rebuilt() {
    assert_harmless(SickRun::on_leader(WrongState));
}

#[test]
fn a_replica_never_keeps_a_history_of_its_own() {
    assert_harmless(SickRun::on_leader(OwnHistory));
}

#[test]
fn nobody_steps_back_and_no_alarm_flaps_while_all_disks_are_slow_alike() {
    let run = |it: &mut Simulation| {
        it.create_cluster()?;
        let mut has_alarm = [false; NODES];
        for time_ms in 0..8_000 {
            // Each sync takes 2.5 s, and the disks end theirs at different moments.
            for (process, offset_ms) in it.processes.iter().zip([0, 700, 1_400]) {
                process
                    .is_disk_hung
                    .store((time_ms + offset_ms) % 2_500 < 2_495, Ordering::Relaxed);
            }
            it.step(true)?;
            let mut replicas = (0..NODES).filter_map(|node| it.replica(node, SHARD));
            assert!(!replicas.any(|it| it.is_withdrawn()), "after {time_ms} ms");
            for (process, had_alarm) in it.processes.iter().zip(&mut has_alarm) {
                let findings = process.call_node(|node| node.health()).unwrap();
                let stall = Sickness::DiskStalled { is_alone: false };
                let is_raised = findings.iter().any(|it| it.sickness == stall);
                assert!(is_raised || !*had_alarm, "the alarm ends after {time_ms} ms");
                *had_alarm = is_raised;
            }
        }
        assert!(has_alarm.contains(&true));
        Ok(())
    };
    assert_eq!(run_on_three_nodes(SickRun::of_seed(1).config(), run), Ok(()));
}

#[test]
fn a_longer_election_timeout_delays_elections_but_lengthens_no_lease() {
    let run = |it: &mut Simulation| {
        it.processes.iter_mut().for_each(|it| it.election_timeout = Duration::from_secs(1));
        it.create_cluster()?;
        let node = it.leader_index(SHARD).unwrap();
        let has_lease = |it: &Simulation| {
            it.processes[node].call_node(|it| it.group(SHARD).unwrap().has_lease()) == Some(true)
        };
        it.run_until("the leader has a lease", |it| has_lease(it))?;
        it.inject(SimFault::Isolate { node, prefer_leader: false, neighbour: None });
        it.run_clients(410)?;
        assert!(!has_lease(it));
        it.run_clients(1_500)?;
        assert_eq!(it.leader_index(SHARD), Some(node));
        it.run_until("another node leads", |it| it.leader_index(SHARD) != Some(node))
    };
    assert_eq!(run_on_three_nodes(SickRun::of_seed(1).config(), run), Ok(()));
}

fn assert_found(bug: PlantedBug, run: SickRun, invariant: &str) {
    let _guard = bug.plant();
    assert_eq!(run.run().map_err(|violation| violation.invariant), Err(invariant));
}

#[test]
fn overlooking_a_hung_disk_is_found() {
    assert_found(planted_bugs::STALL_GOES_UNSEEN, SickRun::on_leader(HungDisk), "hand-over");
}

#[test]
fn overlooking_a_cut_link_is_found() {
    assert_found(planted_bugs::CUT_LINK_GOES_UNSEEN, SickRun::on_leader(CutLink), "service");
}

#[test]
fn leading_with_a_full_disk_is_found() {
    assert_found(planted_bugs::SICK_LEADER_STAYS, SickRun::on_leader(FullDisk), "hand-over");
}

#[test]
fn keeping_a_damaged_replica_is_found() {
    assert_found(planted_bugs::DAMAGED_REPLICA_SERVES, SickRun::on_leader(FlippedBit), "repair");
}

#[test]
fn ignoring_the_hash_of_the_majority_is_found() {
    assert_found(planted_bugs::WRONG_HASH_SERVES, SickRun::on_leader(WrongState), "repair");
}

#[test]
fn truncating_committed_entries_is_found() {
    let _guard = planted_bugs::COMMITTED_ENTRIES_GO.plant();
    let found = SickRun::on_leader(OwnHistory).run().map_err(|violation| violation.invariant);
    assert!(matches!(found, Err("service" | "repair")), "{found:?}");
}
