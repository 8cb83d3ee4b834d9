//! Runs in which an operator splits two shards into eight, and now and then aborts that, while faults are
//! injected and clients use mailboxes and values.

use switchboard_engine::internal::{
    Command, HandOverPhase, InitCluster, MetaState, SetNode, SetPlacement, SplitCommand, planted,
};
use switchboard_raft::planted_bugs;

use super::{SimConfig, Simulation};
use crate::sim::faults::{FaultMix, FaultSchedule, SimFault};
use crate::sim::invariants::{CheckResult, check_history};
use crate::sim::process::NodeCrash;
use crate::sim::value_clients::ValueClients;
use crate::sim::{
    DEFAULT_FAULT_MS, assert_some_seed_finds, fault_mix_from_env, format_repeat_command,
    number_from_env, seeds_from_env,
};

pub(super) const SHARDS: u32 = 8;
const NODES: usize = 3;
/// How many seeds are tried for each planted bug.
const SEEDS_MAX: u64 = 40;

impl Simulation {
    pub(super) fn run_split_phases(&mut self) -> CheckResult {
        self.create_cluster()?;
        self.record_cluster()?;
        self.split_under_faults()?;
        self.network.heal();
        self.run_until("the split has ended", |it| {
            it.repeat_in_meta_group(|| vec![Command::Split(SplitCommand::Begin(SHARDS))]);
            it.holds_on_all_nodes(|meta| meta.shards() == SHARDS && meta.split().is_none())
        })?;
        self.recover()?;
        check_history(&self.history)?;
        self.check_values()
    }

    pub(super) fn record_cluster(&mut self) -> CheckResult {
        let init =
            Command::InitCluster(InitCluster { cluster_id: [1; 16], shards: 2, generation: 0 });
        let nodes = self.processes.iter().map(|process| {
            let info = process.node().expect("open").node_info();
            Command::SetNode(SetNode {
                node_id: info.node_id,
                address: info.address,
                disk_id: info.disk_id,
            })
        });
        let placement = [0, 1]
            .map(|shard| Command::SetPlacement(SetPlacement { shard, replicas: vec![1, 2, 3] }));
        let commands: Vec<_> = [init].into_iter().chain(nodes).chain(placement).collect();
        self.run_until("the cluster is recorded", |it| {
            it.repeat_in_meta_group(|| commands.clone());
            it.holds_on_all_nodes(|meta| meta.shards() > 0)
        })?;
        self.flush_logs();
        Ok(())
    }

    /// A node that forgot the number of shards would route as in the runs without splits.
    pub(super) fn flush_logs(&self) {
        self.processes
            .iter()
            .for_each(|it| it.node().expect("open").log().flush().expect("no fault yet"));
    }

    fn split_under_faults(&mut self) -> CheckResult {
        let seed = self.random.next();
        let start_ms = self.now_ms();
        let mut schedule =
            FaultSchedule::new(seed, NODES as u64, start_ms + 500, self.config.fault_mix);
        while self.now_ms() < start_ms + self.config.fault_ms {
            let step = if self.random.one_in(3) {
                SplitCommand::Abort
            } else {
                SplitCommand::Begin(SHARDS)
            };
            self.repeat_in_meta_group(|| vec![Command::Split(step)]);
            let node = self.random.below(NODES as u64) as usize;
            let group = 1 + self.random.below(SHARDS.into()) as u32;
            match schedule.next_due(self.now_ms()) {
                // No replica moves during a split.
                Some(
                    SimFault::ChangeVoters { .. }
                    | SimFault::RecreateReplica { .. }
                    | SimFault::LoseDisk { .. },
                ) => {
                    self.inject(SimFault::Checkpoint { node, group });
                }
                Some(fault) => self.inject(fault),
                None => self.disturb_seal(node, group),
            }
            self.step(true)?;
        }
        Ok(())
    }

    /// Faults at random times hardly ever hit the few milliseconds between seal and takeover.
    pub(super) fn disturb_seal(&mut self, node: usize, group: u32) {
        let hand_over = self.replica(node, group).and_then(|it| it.shard().hand_over());
        if hand_over.is_some_and(|it| it.phase == HandOverPhase::Sealed) && self.random.one_in(30) {
            let operation = 1 + self.random.below(10);
            self.inject(SimFault::CrashDuringDiskOperation { node, operation });
        }
    }

    fn repeat_in_meta_group(&self, commands: impl FnOnce() -> Vec<Command>) {
        if self.now_ms().is_multiple_of(200)
            && let Some(meta) = self.leader_index(0).and_then(|it| self.replica(it, 0))
        {
            drop(meta.propose(commands()));
        }
    }

    fn holds_on_all_nodes(&self, holds: impl Fn(&MetaState) -> bool) -> bool {
        (0..NODES).all(|node| self.replica(node, 0).is_some_and(|it| it.shard().meta(&holds)))
    }
}

fn run_with_splits(config: SimConfig) -> CheckResult {
    let _guard = switchboard_raft::simulation::enter(config.seed);
    let mut simulation = Simulation::new(config);
    simulation.processes.truncate(NODES);
    simulation.groups = (0..=SHARDS).collect();
    simulation.value_clients = ValueClients::new(&mut simulation.random, true);
    let result = simulation.run_split_phases();
    for process in &mut simulation.processes {
        process.crash(NodeCrash::Kill, u64::MAX);
    }
    result
}

#[test]
fn splits_keep_every_invariant_under_faults() {
    let fault_ms = number_from_env("SWITCHBOARD_SIM_MS", DEFAULT_FAULT_MS / 2);
    let fault_mix = fault_mix_from_env();
    for seed in seeds_from_env() {
        let config = SimConfig { seed, fault_ms, fault_mix };
        if let Err(violation) = run_with_splits(config) {
            panic!("{violation}\n{}", format_repeat_command("splits_keep", config));
        }
    }
}

#[test]
fn planted_bugs_of_a_hand_over_are_found() {
    for (bug, known_seed, invariants) in [
        (planted::WRITE_AFTER_SEAL, 1, &["no lost message", "positions", "linearizability"][..]),
        (planted_bugs::READ_AFTER_SEAL, 1, &["linearizability", "no missed message"]),
        (planted_bugs::STALE_SUCCESSOR, 1, &["replicas agree", "no lost message"]),
    ] {
        let _guard = bug.plant();
        assert_some_seed_finds(bug, known_seed, 1..=SEEDS_MAX, |seed| {
            let config = SimConfig { seed, fault_ms: 3_000, fault_mix: FaultMix::Even };
            let result = run_with_splits(config);
            println!("{bug:?}, seed {seed}: {:?}", result.as_ref().map_err(|it| it.invariant));
            result.is_err_and(|it| invariants.contains(&it.invariant))
        });
    }
}
