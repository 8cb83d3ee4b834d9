//! Runs with two or three cells of three nodes. Operators at all nodes move shards, abort moves and split the shards,
//! while faults are injected and clients use mailboxes and values.

mod accidents;
mod clocks;
mod disks;
mod probes;

use std::collections::BTreeSet;
use std::time::Duration;

use switchboard_engine::internal::{
    CellMap, CellPhase, Command, FORMAT_NEWEST, FORMAT_OLDEST_SERVED, META_GROUP, RaiseFormat,
    SplitCommand, planted,
};
use switchboard_raft::{CellChange, planted_bugs};

use super::{SimConfig, Simulation};
use crate::sim::faults::{FaultMix, FaultSchedule, SimFault};
use crate::sim::invariants::{CheckResult, Violation, check_history, violation};
use crate::sim::process::{NodeCrash, NodeProcess};
use crate::sim::value_clients::ValueClients;
use crate::sim::{
    DEFAULT_FAULT_MS, assert_some_seed_finds, fault_mix_from_env, format_repeat_command,
    number_from_env, seeds_from_env,
};

const CELLS: [&str; 3] = ["a", "b", "c"];
/// The nodes of all three cells.
const NODES: u64 = 9;
/// How many seeds are tried for each planted bug.
const SEEDS_MAX: u64 = 80;
/// About one seed in four moves no shard, so fewer random seeds may all have no move.
const SAMPLE_SEEDS_MIN: usize = 10;
/// Milliseconds between two comparisons of the maps, which have to be copied for that.
const OWNER_CHECK_INTERVAL_MS: u64 = 4;

type Disturbance<T> = fn(&mut Simulation) -> Result<T, Violation>;

impl Simulation {
    /// Without the spare machines.
    fn count_nodes_of_cells(&self) -> usize {
        self.node_count().min(NODES) as usize
    }

    fn run_cell_phases<T>(&mut self, disturb: Disturbance<T>) -> Result<T, Violation> {
        self.create_cells()?;
        let outcome = disturb(self)?;
        self.network.heal();
        self.end_meta_lag();
        let mut quiet_ms = 0;
        // Longer than a change of an operator can still be on its way.
        self.run_until("all cells agree", |it| {
            quiet_ms = if it.do_cells_agree() { quiet_ms + 1 } else { 0 };
            quiet_ms > 2_000
        })?;
        self.groups = self.list_groups();
        self.recover()?;
        check_history(&self.history)?;
        self.check_values().map(|()| outcome)
    }

    /// Two cells have the format of the release before, and three have the newest.
    fn create_cells(&mut self) -> CheckResult {
        let nodes = self.count_nodes_of_cells();
        let format = if nodes < NODES as usize { FORMAT_OLDEST_SERVED } else { FORMAT_NEWEST };
        self.run_until("all nodes are open", |it| {
            it.processes[..nodes].iter().all(|it| it.node().is_some())
        })?;
        for (cell, processes) in self.processes[..nodes].chunks(3).enumerate() {
            let members: Vec<_> =
                processes.iter().filter_map(|it| Some(it.node()?.node_info())).collect();
            let node = processes[0].node().expect("open");
            processes[0].spawn(async move {
                node.bootstrap_cluster([cell as u8; 16], 2, &members).await.expect("no fault yet");
                node.add_cluster_members().await.expect("no fault yet");
                drop(node.meta().propose(vec![Command::RaiseFormat(RaiseFormat { to: format })]));
                let init = CellChange::Init { name: CELLS[0].into(), device_urls: vec![] };
                let add = |cell: usize| CellChange::Add {
                    name: CELLS[cell].into(),
                    device_urls: vec![],
                    address: format!("node-{}", 3 * cell + 2),
                };
                for change in [init, add(1), add(2)].into_iter().take(nodes / 3) {
                    while cell == 0 && node.change_cells(change.clone(), 0).await.is_err() {
                        tokio::time::sleep(Duration::from_millis(50)).await;
                    }
                }
            });
        }
        self.run_until("all cells serve", |it| it.do_cells_agree())?;
        self.flush_logs();
        Ok(())
    }

    /// Returns how many groups have served a shard.
    fn move_under_faults(&mut self) -> Result<usize, Violation> {
        let seed = self.random.next();
        let start_ms = self.now_ms();
        let mut schedule =
            FaultSchedule::new(seed, self.node_count(), start_ms + 500, self.config.fault_mix);
        let mut seen = BTreeSet::new();
        while self.now_ms() < start_ms + self.config.fault_ms {
            self.groups = self.list_groups();
            seen.extend(self.groups.iter().copied());
            let node = self.random.below(self.node_count()) as usize;
            let group = self.groups.get(self.random.below(4) as usize).copied().unwrap_or(0);
            match schedule.next_due(self.now_ms()) {
                Some(
                    SimFault::ChangeVoters { .. }
                    | SimFault::RecreateReplica { .. }
                    | SimFault::TransferLeader { .. },
                ) => {
                    self.inject(SimFault::Checkpoint { node, group });
                }
                Some(SimFault::LoseDisk { .. }) => self.separate_cell(node / 3),
                Some(fault) => self.inject(fault),
                None if self.random.one_in(400) => {
                    self.end_meta_lag();
                    self.network.exclude(node as u64 + 1, META_GROUP);
                }
                None if self.random.one_in(40) => self.act_as_operator(node),
                None => self.disturb_seal(node, group),
            }
            self.step(true)?;
            if self.now_ms().is_multiple_of(OWNER_CHECK_INTERVAL_MS) {
                self.check_one_owner()?;
            }
        }
        Ok(seen.len())
    }

    fn end_meta_lag(&self) {
        (1..=self.node_count()).for_each(|node| self.network.include(node, META_GROUP));
    }

    /// Cuts one node off from its meta group during a move, and then splits the moved shard.
    fn split_after_missed_end_of_move(&mut self) -> CheckResult {
        let first = self.processes[0].node().expect("open");
        self.processes[0].spawn(async move {
            let change = CellChange::BeginMove { shard: 0, to: CELLS[1].into() };
            while first.change_cells(change.clone(), 0).await.is_err() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        });
        self.run_until("the last node of b knows the move", |it| {
            it.list_maps()[5].arrival.is_some()
        })?;
        self.network.exclude(6, META_GROUP);
        self.run_until("the move has ended", |it| it.list_maps()[3].arrival.is_none())?;
        let meta = self.replica(3, META_GROUP).expect("open");
        drop(meta.propose(vec![Command::Split(SplitCommand::Begin(4))]).expect("the leader"));
        (0..1_000).try_for_each(|_| self.step(true))
    }

    /// Cuts the first cluster of a cell off from all other nodes.
    fn separate_cell(&self, cell: usize) {
        let (inside, outside): (Vec<_>, Vec<_>) =
            (1..=self.node_count()).partition(|id| (id - 1) / 3 == cell as u64);
        for (a, b) in inside.iter().flat_map(|a| outside.iter().map(move |b| (*a, *b))) {
            self.network.cut_link(a, b);
            self.network.cut_link(b, a);
        }
    }

    fn act_as_operator(&mut self, index: usize) {
        let Some(node) = self.processes[index].node() else { return };
        let shard = self.random.below(node.shard_count().unwrap_or(1).into()) as u32;
        let cells = self.count_nodes_of_cells() / 3;
        let change = match self.random.below(10) {
            0 => return drop(node.meta().propose(vec![Command::Split(SplitCommand::Begin(4))])),
            1..4 => CellChange::AbortMove { shard },
            other => CellChange::BeginMove { shard, to: CELLS[other as usize % cells].into() },
        };
        self.processes[index].spawn(async move { drop(node.change_cells(change, 0).await) });
    }

    fn list_maps(&self) -> Vec<CellMap> {
        self.processes.iter().filter_map(|it| it.node()?.cell_map().ok()).collect()
    }

    /// Without the meta groups, which have the same id.
    fn list_groups(&self) -> Vec<u32> {
        let groups = self.processes.iter().filter_map(NodeProcess::node).flat_map(|it| it.groups());
        groups
            .map(|it| it.id())
            .filter(|id| *id != 0)
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect()
    }

    fn check_one_owner(&self) -> CheckResult {
        let mut owners = std::collections::BTreeMap::new();
        for map in self.list_maps() {
            for (shard, it) in map.shards.iter().enumerate() {
                if *owners.entry((map.shards.len(), shard, it.version)).or_insert(it.cell)
                    != it.cell
                {
                    return violation(
                        "one owner",
                        format!("shard {shard}, version {}", it.version),
                    );
                }
            }
        }
        Ok(())
    }

    /// Also demands that no group is left over.
    fn do_cells_agree(&self) -> bool {
        let maps = self.list_maps();
        let owners = |map: &CellMap| map.shards.iter().map(|it| it.cell).collect::<Vec<_>>();
        maps.len() == self.count_nodes_of_cells()
            && self.list_groups().len() == maps[0].shards.len()
            && maps.iter().all(|it| {
                it.phase == CellPhase::Serving
                    && it.cells.len() == maps.len() / 3
                    && it.moves().count() == 0
                    && owners(it) == owners(&maps[0])
            })
    }
}

/// Every third seed has three cells.
fn run_with_cells<T>(config: SimConfig, disturb: Disturbance<T>) -> Result<T, Violation> {
    let _guard = switchboard_raft::simulation::enter(config.seed);
    let mut it = Simulation::new(config);
    let nodes = if config.seed.is_multiple_of(3) { NODES } else { 6 };
    it.processes = (1..=nodes)
        .map(|id| NodeProcess::new(id, it.random.next(), &it.time, &it.network, &[]))
        .collect();
    it.groups.clear();
    it.value_clients = ValueClients::new(&mut it.random, true);
    let result = it.run_cell_phases(disturb).inspect_err(|_| println!("{:?}", it.list_maps()));
    for process in &mut it.processes {
        process.crash(NodeCrash::Kill, u64::MAX);
    }
    result
}

fn short_run(seed: u64) -> SimConfig {
    SimConfig { seed, fault_ms: 2_000, fault_mix: FaultMix::Even }
}

#[test]
fn cells_keep_every_invariant_under_faults() {
    let fault_ms = number_from_env("SWITCHBOARD_SIM_MS", DEFAULT_FAULT_MS / 2);
    let fault_mix = fault_mix_from_env();
    let groups = seeds_from_env().map(|seed| {
        let config = SimConfig { seed, fault_ms, fault_mix };
        run_with_cells(config, Simulation::move_under_faults)
            .unwrap_or_else(|it| panic!("{it}\n{}", format_repeat_command("cells_keep", config)))
    });
    let groups: Vec<_> = groups.collect();
    println!("groups: {groups:?}");
    let has_moves = groups.iter().any(|count| *count > 4);
    let is_small_sample = seeds_from_env().start != 1 && groups.len() < SAMPLE_SEEDS_MIN;
    assert!(has_moves || is_small_sample, "too few moves to test anything");
}

#[test]
fn a_node_that_missed_the_end_of_a_move_does_not_end_the_next_split() {
    run_with_cells(short_run(1), Simulation::split_after_missed_end_of_move)
        .unwrap_or_else(|it| panic!("{it}"));
}

#[test]
fn runs_with_cells_and_the_same_seed_are_identical() {
    let trace = || {
        run_with_cells(short_run(7), |it| {
            it.traces_messages = true;
            it.move_under_faults().map(|_| it.trace.hash())
        })
    };
    assert_eq!(trace(), trace());
}

#[test]
fn planted_bugs_of_a_move_between_cells_are_found() {
    let lost = &[
        "no lost message",
        "positions",
        "linearizability",
        "linearizability of values",
        "replicas agree",
    ][..];
    let mut bugs =
        vec![(planted::WRITE_AFTER_SEAL, 1, lost), (planted_bugs::STALE_SUCCESSOR, 1, lost)];
    // This bug shows only when the time for the recovery has run out.
    if crate::is_full_run() {
        bugs.push((planted_bugs::DROP_BEFORE_TAKEOVER, 14, &["recovery"][..]));
    }
    for (bug, known_seed, invariants) in bugs {
        let _guard = bug.plant();
        let seeds = (1..=SEEDS_MAX).filter(|seed| !seed.is_multiple_of(3));
        assert_some_seed_finds(bug, known_seed, seeds, |seed| {
            let result = run_with_cells(short_run(seed), Simulation::move_under_faults);
            println!("{bug:?}, seed {seed}: {:?}", result.as_ref().map_err(|it| it.invariant));
            result.is_err_and(|it| invariants.contains(&it.invariant))
        });
    }
}
