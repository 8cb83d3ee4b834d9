//! Runs in which an operator gives random commands while nodes restart, lose their disks or die for good.
//! Every group keeps a majority. Then the manual's commands must end with three sound copies of each shard.

mod cluster;
mod commands;
mod host;
mod lost_copies;
mod uneven_nodes;

use switchboard_controller::planted_bugs;
use switchboard_engine::internal::{
    META_GROUP, MetaState, MoveStep, NodeState, ReplicaMove, group_of_shard,
};
use switchboard_raft::NodeId;

use self::cluster::{ControlledCluster, NODES, SHARDS};
use self::commands::OperatorCommand;
use self::host::UNFIT_NODE;
use super::{SimConfig, run_on_three_nodes};
use crate::sim::faults::FaultMix;
use crate::sim::invariants::{CheckResult, check_history, violation};
use crate::sim::process::NodeCrash;
use crate::sim::{assert_some_seed_finds, format_repeat_command, number_from_env, seeds_from_env};

const FAULT_MS: u64 = 4_000;
/// Three fit nodes must be left.
const DEATHS_MAX: usize = 2;
const REPAIR_MS_MAX: u64 = 40_000;
/// The pause before the operator looks again, and repeats a command.
const OPERATOR_PAUSE_MS: u64 = 200;
/// How many seeds are tried for each planted bug.
const SEEDS_MAX: u64 = 200;

fn list_members(meta: &MetaState) -> Vec<NodeId> {
    meta.nodes().map(|node| node.node_id).collect()
}

impl ControlledCluster<'_> {
    fn run_phases(&mut self) -> CheckResult {
        let spares = UNFIT_NODE..UNFIT_NODE + self.sim.random.below(4);
        // The first round starts the nodes, and the second adds them.
        for _ in 0..2 {
            spares.clone().for_each(|node| self.add(node));
            self.pause()?;
        }
        let end_ms = self.sim.now_ms() + self.sim.config.fault_ms;
        while self.sim.now_ms() < end_ms {
            if self.sim.random.one_in(100) {
                self.give_random_command();
            }
            if self.sim.random.one_in(10) {
                self.inject_random_fault();
            }
            self.step(true)?;
        }
        self.repair("spare nodes", Self::offer_all_nodes)?;
        if !self.replace_after.is_zero() && self.dead.len() == 1 {
            self.repair("replacement without a command", |it, meta| {
                it.are_dead_nodes_replaced(meta)
            })?;
        }
        self.repair("removal of dead nodes", Self::remove_dead_nodes)?;
        self.repair("three sound copies", Self::rebalance)?;
        self.sim.recover()?;
        check_history(&self.sim.history).map(drop)
    }

    fn pause(&mut self) -> CheckResult {
        (0..OPERATOR_PAUSE_MS).try_for_each(|_| self.step(false))
    }

    fn pick(&mut self, nodes: &[NodeId]) -> NodeId {
        nodes[self.sim.random.below(nodes.len() as u64) as usize]
    }

    fn give_random_command(&mut self) -> Option<()> {
        let meta = self.meta()?;
        let members = list_members(&meta);
        let node = self.pick(&members);
        let shard = self.sim.random.below(SHARDS.into()) as u32;
        let source = self.pick(meta.placement().replicas(shard)?);
        let is_fit = node != UNFIT_NODE || self.unfitness.is_none();
        let command = match self.sim.random.below(14) {
            0..=3 => {
                let spare =
                    (1..=NODES).find(|it| !members.contains(it) && !self.dead.contains(it))?;
                self.add(spare);
                return Some(());
            }
            4 | 5 => OperatorCommand::Drain(node),
            6 => OperatorCommand::EndDrain(node),
            7 => OperatorCommand::Rebalance,
            8 => OperatorCommand::Abort(shard),
            9 if self.dead.contains(&node) => OperatorCommand::Remove(node),
            10 if is_fit => OperatorCommand::Move(ReplicaMove { shard, from: 0, to: node }),
            _ if is_fit => OperatorCommand::Move(ReplicaMove { shard, from: source, to: node }),
            _ => return None,
        };
        self.give(command)
    }

    /// Faults at random times hardly ever hit the short steps in which voters change.
    fn inject_random_fault(&mut self) -> Option<()> {
        let meta = self.meta()?;
        let late_move = meta.placement().moves().find(|it| it.step >= MoveStep::Changing);
        if !self.sim.random.one_in(if late_move.is_some() { 10 } else { 150 }) {
            return None;
        }
        let mut candidates = list_members(&meta);
        candidates.extend(late_move.iter().flat_map(|it| [it.replica.to; 3]));
        candidates.retain(|node| *node != 0 && !self.dead.contains(node));
        let node = self.pick(&candidates);
        let can_lose = self.dead.len() < DEATHS_MAX && self.can_lose(node);
        match self.sim.random.below(6) {
            0..=3 if can_lose => self.kill_for_good(node),
            4 if can_lose && self.wiped.is_none() => self.wipe(node),
            5 => {
                let restart_ms = self.sim.now_ms() + self.sim.random.below(4_000);
                self.sim.trace_event(format_args!("operator: node {node} crashes"));
                self.process(node).crash(NodeCrash::PowerCut, restart_ms);
            }
            _ => {}
        }
        Some(())
    }

    /// Repeats `work` until it returns true.
    fn repair(
        &mut self,
        goal: &'static str,
        work: fn(&mut Self, &MetaState) -> bool,
    ) -> CheckResult {
        for _ in 0..REPAIR_MS_MAX / OPERATOR_PAUSE_MS {
            self.pause()?;
            if self.meta().is_some_and(|meta| work(self, &meta)) {
                return Ok(());
            }
        }
        let placement = self.meta().map(|meta| meta.placement().clone());
        let groups = self.sim.describe_groups();
        violation(goal, format!("dead: {:?}, {placement:?}{groups}", self.dead))
    }

    fn offer_all_nodes(&mut self, meta: &MetaState) -> bool {
        let mut is_done = true;
        for node in Vec::from_iter((1..=NODES).filter(|node| !self.dead.contains(node))) {
            if !list_members(meta).contains(&node) {
                self.add(node);
                is_done = false;
            } else if meta.placement().role(node).state == NodeState::Draining {
                self.give(OperatorCommand::EndDrain(node));
                is_done = false;
            }
            is_done &= self.process(node).is_up();
        }
        is_done
    }

    fn are_dead_nodes_replaced(&self, meta: &MetaState) -> bool {
        let mut holders =
            (0..SHARDS).filter_map(|shard| meta.placement().replicas(shard)).flatten();
        !holders.any(|node| self.dead.contains(node)) && self.has_sound_meta_voters()
    }

    fn has_sound_meta_voters(&self) -> bool {
        let members = self.settled_members(META_GROUP);
        members.is_some_and(|it| it.voters.len() >= 3 && it.voters.is_disjoint(&self.dead))
    }

    fn remove_dead_nodes(&mut self, meta: &MetaState) -> bool {
        let mut dead_members = list_members(meta);
        dead_members.retain(|node| self.dead.contains(node));
        for node in &dead_members {
            self.give(match meta.placement().role(*node).state {
                NodeState::Draining => OperatorCommand::Remove(*node),
                _ => OperatorCommand::Drain(*node),
            });
        }
        dead_members.is_empty()
    }

    /// The groups must agree with the placement.
    fn rebalance(&mut self, meta: &MetaState) -> bool {
        let has_three_copies = |shard| {
            let placed = meta.placement().replicas(shard).unwrap_or_default();
            let members = self.settled_members(group_of_shard(shard));
            let is_as_placed =
                members.is_some_and(|it| it.voters.iter().eq(placed) && it.learners.is_empty());
            placed.len() == 3 && is_as_placed
        };
        if !meta.is_placement_settled() || self.wiped.is_some() {
            return false;
        }
        if !(0..SHARDS).all(has_three_copies) {
            self.give(OperatorCommand::Rebalance);
            return false;
        }
        self.has_sound_meta_voters()
    }
}

fn run_with_controller(config: SimConfig) -> CheckResult {
    run_on_three_nodes(config, |simulation| ControlledCluster::create(simulation)?.run_phases())
}

#[test]
fn each_shard_ends_with_three_sound_copies_whichever_node_dies() {
    let fault_ms = number_from_env("SWITCHBOARD_SIM_MS", FAULT_MS);
    for seed in seeds_from_env() {
        let config = SimConfig { seed, fault_ms, fault_mix: FaultMix::Even };
        if let Err(violation) = run_with_controller(config) {
            panic!("{violation}\n{}", format_repeat_command("three_sound_copies", config));
        }
    }
}

fn assert_seed_passes(seed: u64) {
    let config = SimConfig { seed, fault_ms: FAULT_MS, fault_mix: FaultMix::Even };
    assert_eq!(run_with_controller(config), Ok(()));
}

#[test]
fn restarted_voters_commit_without_the_clocks_of_dead_learners() {
    assert_seed_passes(1608);
}

#[test]
fn a_move_that_loses_both_its_replicas_leaves_neither_in_the_placement() {
    assert_seed_passes(1330);
}

#[test]
fn planted_bugs_of_the_controller_are_found() {
    let stuck = ["replacement without a command", "removal of dead nodes"];
    let unfit = ["fit targets"];
    let mut bugs = vec![
        (planted_bugs::TARGET_WITHOUT_ROOM, 4, &unfit[..]),
        (planted_bugs::SICK_TARGET, 1, &unfit[..]),
    ];
    // These bugs show only when `REPAIR_MS_MAX` has run out.
    if crate::is_full_run() {
        bugs.push((planted_bugs::MOVE_WAITS_FOR_ALL_VOTERS, 1, &stuck[..]));
        bugs.push((planted_bugs::LATE_MOVE_STAYS, 12, &stuck[..]));
        bugs.push((planted_bugs::LOST_COPIES_STAY, 2, &stuck[..1]));
    }
    for (bug, known_seed, invariants) in bugs {
        let _guard = bug.plant();
        assert_some_seed_finds(bug, known_seed, 1..=SEEDS_MAX, |seed| {
            let config = SimConfig { seed, fault_ms: FAULT_MS, fault_mix: FaultMix::Even };
            run_with_controller(config).is_err_and(|it| invariants.contains(&it.invariant))
        });
    }
}
