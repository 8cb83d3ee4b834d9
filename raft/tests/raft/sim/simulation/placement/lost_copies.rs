//! Runs in which a node with copies dies, or its disk hangs or fills, and the operator gives no command.
//! Its copies must come back elsewhere, and each zone must get its copy back once the node is well.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use switchboard_controller::planted_bugs::ELECTION_FORGETS_SILENCE;
use switchboard_engine::internal::{META_GROUP, MetaState, ReplicaMove, group_of_shard};
use switchboard_raft::NodeId;

use super::cluster::{ControlledCluster, NODES, SHARDS};
use super::commands::OperatorCommand;
use crate::sim::faults::FaultMix;
use crate::sim::invariants::{CheckResult, Violation, check_history, violation};
use crate::sim::process::NodeCrash;
use crate::sim::simulation::{SimConfig, run_on_three_nodes};
use crate::sim::{format_repeat_command, seeds_from_env};

/// The node that fails. In each layout of zones, it is the only one of its zone.
const VICTIM: NodeId = 3;
const ZONES: [[&str; NODES as usize]; 3] =
    [[""; 6], ["a", "a", "b", "a", "a", "a"], ["a", "b", "c", "a", "b", "a"]];
const REPLACE_AFTER_MS: u64 = 6_000;
/// Shorter than `REPLACE_AFTER_MS`, so no single leader sees the whole silence.
const LEADERSHIP_MS: u64 = 4_000;
const OUTAGE_MS_MAX: u64 = 30_000;

#[derive(Clone, Copy, Debug)]
enum NodeOutage {
    Dead,
    HungDisk,
    /// The disk has room for all replicas but one.
    FullDisk,
}

impl ControlledCluster<'_> {
    fn set_up(&mut self, zones: [&'static str; NODES as usize]) -> CheckResult {
        self.replace_after = Duration::from_millis(REPLACE_AFTER_MS);
        self.unfitness = None;
        self.repair("spare nodes", Self::offer_all_nodes)?;
        for (node, zone) in (1..).zip(zones) {
            while self.meta().is_none_or(|meta| meta.placement().role(node).zone != zone) {
                self.give(OperatorCommand::SetZone(node, zone));
                self.pause()?;
            }
        }
        self.repair("voters of the meta group", |it, _| it.has_sound_meta_voters())
    }

    fn count_on_victim(&self) -> Option<usize> {
        Some(self.meta()?.placement().shards_on(VICTIM).len())
    }

    fn run_outage(&mut self, outage: NodeOutage, has_restarts: bool) -> CheckResult {
        let zones = ZONES[self.sim.random.below(ZONES.len() as u64) as usize];
        self.sim.trace_event(format_args!("operator: {outage:?} in the zones {zones:?}"));
        self.set_up(zones)?;
        let mut staying = 0;
        match outage {
            NodeOutage::Dead => self.kill_for_good(VICTIM),
            NodeOutage::HungDisk => {
                self.process(VICTIM).is_disk_hung.store(true, Ordering::Relaxed)
            }
            NodeOutage::FullDisk => {
                staying = SHARDS as usize - 1;
                self.small_disks.lock().insert(VICTIM, staying);
            }
        }
        self.wait_for_replacement(staying, has_restarts)?;
        if staying > 0 {
            // The controller would take the next replica after a pause of 10 s.
            (0..13_000).try_for_each(|_| self.step(false))?;
            if self.count_on_victim() != Some(staying) {
                return violation("room", "a node with room has given up a replica".to_owned());
            }
        }

        self.process(VICTIM).is_disk_hung.store(false, Ordering::Relaxed);
        self.small_disks.lock().clear();
        if self.dead.remove(&VICTIM) {
            self.process(VICTIM).start();
        }
        self.repair("copies in all zones", |_, meta| {
            meta.is_placement_settled() && has_copies_in_all_zones(meta)
        })?;
        self.sim.recover()?;
        check_history(&self.sim.history).map(drop)
    }

    fn wait_for_replacement(&mut self, staying: usize, has_restarts: bool) -> CheckResult {
        for elapsed_ms in 1..OUTAGE_MS_MAX {
            self.step(elapsed_ms < REPLACE_AFTER_MS)?;
            if has_restarts && elapsed_ms % LEADERSHIP_MS == 0 {
                self.restart_meta_leader();
            }
            if elapsed_ms % 100 != 0 {
                continue;
            }
            match self.count_on_victim() {
                Some(count) if count < SHARDS as usize && elapsed_ms < REPLACE_AFTER_MS => {
                    return violation("patience", format!("replaced after {elapsed_ms} ms"));
                }
                Some(count) if count == staying => return Ok(()),
                _ => {}
            }
        }
        let placement = self.meta().map(|meta| meta.placement().clone());
        violation("replacement without a command", format!("{placement:?}"))
    }

    fn restart_meta_leader(&mut self) {
        let restart_ms = self.sim.now_ms() + 500;
        if let Some(leader) = self.sim.leader_index(META_GROUP) {
            self.sim.processes[leader].crash(NodeCrash::Kill, restart_ms);
        }
    }

    /// Most nodes run through a long outage of the cluster, but only two of the five voters.
    fn run_downtime(&mut self) -> CheckResult {
        self.set_up(ZONES[0])?;
        self.repair("five voters", |it, _| {
            it.settled_members(META_GROUP).is_some_and(|members| members.voters.len() == 5)
        })?;
        let voters = self.settled_members(META_GROUP).map(|it| it.voters).unwrap_or_default();
        let others = voters.into_iter().filter(|node| *node > VICTIM);
        let end_ms = self.sim.now_ms() + 2 * REPLACE_AFTER_MS;
        for node in others.take(2) {
            self.process(node).crash(NodeCrash::PowerCut, end_ms);
        }
        self.process(VICTIM).crash(NodeCrash::PowerCut, end_ms + REPLACE_AFTER_MS - 1_000);
        while self.sim.now_ms() < end_ms + REPLACE_AFTER_MS + 1_000 {
            self.step(false)?;
        }
        match self.meta() {
            Some(meta) if meta.is_placement_settled() && self.count_on_victim() == Some(2) => {
                Ok(())
            }
            meta => violation("patience", format!("{:?}", meta.map(|it| it.placement().clone()))),
        }
    }

    /// Moves a replica to a node whose syncs take long, while the leader commits all the time.
    fn run_move_to_lagging_node(&mut self) -> CheckResult {
        self.set_up(ZONES[0])?;
        self.process(4).sync_delay_ms.store(400, Ordering::Relaxed);
        let group = group_of_shard(0);
        let leader = self.sim.leader_index(group).map_or(1, |index| index as NodeId + 1);
        let moved = ReplicaMove { shard: 0, from: leader % 3 + 1, to: 4 };
        for elapsed_ms in 0..10_000 {
            self.step(false)?;
            let leader = self.sim.leader_index(group).and_then(|it| self.sim.replica(it, group));
            let Some(leader) = leader else { continue };
            if leader.status().voters.contains(&moved.to) {
                return Ok(());
            }
            drop(leader.propose(vec![switchboard_engine::internal::Command::Tick]));
            if elapsed_ms % 1_000 == 0 {
                self.give(OperatorCommand::Move(moved));
            }
        }
        violation("a move under writes", self.sim.describe_groups())
    }
}

fn has_copies_in_all_zones(meta: &MetaState) -> bool {
    let zone_of = |node: NodeId| meta.placement().role(node).zone;
    let zones = BTreeSet::from_iter((1..=NODES).map(zone_of));
    (0..SHARDS).all(|shard| {
        let replicas = meta.placement().replicas(shard).unwrap_or_default();
        replicas.len() == 3 && BTreeSet::from_iter(replicas.iter().copied().map(zone_of)) == zones
    })
}

fn config(seed: u64) -> SimConfig {
    SimConfig { seed, fault_ms: 0, fault_mix: FaultMix::Even }
}

fn run_seed(
    seed: u64,
    run: impl Fn(&mut ControlledCluster<'_>) -> CheckResult,
) -> Result<(), Violation> {
    run_on_three_nodes(config(seed), |simulation| run(&mut ControlledCluster::create(simulation)?))
}

pub(super) fn assert_seeds_pass(
    test: &str,
    run: impl Fn(&mut ControlledCluster<'_>) -> CheckResult,
) {
    for seed in seeds_from_env() {
        if let Err(violation) = run_seed(seed, &run) {
            panic!("{violation}\n{}", format_repeat_command(test, config(seed)));
        }
    }
}

#[test]
fn the_copies_on_a_hung_disk_come_back_elsewhere() {
    assert_seeds_pass("on_a_hung_disk", |it| it.run_outage(NodeOutage::HungDisk, false));
}

#[test]
fn a_full_node_gives_up_replicas_until_it_has_room() {
    assert_seeds_pass("a_full_node_gives", |it| it.run_outage(NodeOutage::FullDisk, false));
}

#[test]
fn restarts_of_the_leader_put_off_no_replacement() {
    assert_seeds_pass("put_off_no_replacement", |it| it.run_outage(NodeOutage::Dead, true));
}

#[test]
fn forgetting_a_silence_in_an_election_is_found() {
    let _guard = ELECTION_FORGETS_SILENCE.plant();
    let result = run_seed(1, |it| it.run_outage(NodeOutage::Dead, true));
    assert!(result.is_err_and(|it| it.invariant == "replacement without a command"));
}

#[test]
fn the_downtime_of_a_cluster_is_no_silence_of_a_node() {
    assert_seeds_pass("the_downtime_of_a_cluster", |it| it.run_downtime());
}

#[test]
fn a_copy_with_many_entries_in_flight_gets_its_vote() {
    assert_seeds_pass("many_entries_in_flight", |it| it.run_move_to_lagging_node());
}
