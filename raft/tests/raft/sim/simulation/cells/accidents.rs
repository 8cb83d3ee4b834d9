//! Runs in which cells are removed, lost and restored, and in which their old clusters return. Faults
//! and other operators disturb each procedure.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use switchboard_engine::internal::{CellMap, CellPhase, META_GROUP, ShardRange};
use switchboard_raft::planted_bugs::{self, PlantedBug};
use switchboard_raft::simulation::restore_node;
use switchboard_raft::{CellChange, Group, shard_of};

use super::probes::{Probes, USERS, user_name};
use super::{CELLS, NODES, SEEDS_MAX, short_run};
use crate::sim::faults::{FaultSchedule, SimFault};
use crate::sim::invariants::{CheckResult, violation};
use crate::sim::process::{NodeCrash, NodeProcess};
use crate::sim::simulation::restores::write_backup;
use crate::sim::simulation::{SimConfig, Simulation};
use crate::sim::{
    assert_some_seed_finds, fault_mix_from_env, format_repeat_command, seeds_from_env_or,
};

/// Machines for restored clusters, which have one node.
const SPARE_NODES: u64 = 4;
/// How long faults go on during a procedure.
const DISTURBANCE_MS: u64 = 1_000;
const SEPARATION_MS: u64 = 3_000;
const WAIT_MS_MAX: u64 = 40_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Accident {
    /// A cell is emptied and removed.
    Removal,
    /// A cell is lost, and removed by force.
    Loss,
    /// A cell is lost, and restored from any of its backups.
    Restore,
    /// The same with two cells at once.
    DoubleRestore,
    /// A restored cell resumes by force, while a third cell is down.
    ForcedResume,
}

const ACCIDENTS: [Accident; 5] = {
    use Accident::*;
    [Removal, Loss, Restore, DoubleRestore, ForcedResume]
};

struct CellBackup {
    map: CellMap,
    bytes: Vec<u8>,
    /// The indexes of the probes that it has.
    probes: BTreeSet<usize>,
}

struct AccidentRun {
    sim: Simulation,
    schedule: FaultSchedule,
    /// The nodes of each cell. A removed or lost cell has none.
    clusters: [Vec<usize>; 3],
    /// The nodes of replaced and removed clusters.
    retired: Vec<usize>,
    /// Nodes that get no writes, because the operator was warned that these may be lost.
    avoided: Vec<usize>,
    backups: [Vec<CellBackup>; 3],
    probes: Probes,
    disturbed_until_ms: u64,
    /// The cell whose first cluster reaches no other node.
    separated_cell: Option<usize>,
    next_spare: usize,
}

impl AccidentRun {
    fn run(&mut self, accidents: &[Accident]) -> CheckResult {
        self.move_shard(0, 1)?;
        self.move_shard(1, 2)?;
        (0..CELLS.len()).for_each(|cell| self.back_up(cell));
        for accident in accidents {
            self.disturb(self.sim.config.fault_ms)?;
            self.suffer(*accident)?;
            self.bring_retired_back();
            self.disturb(DISTURBANCE_MS / 2)?;
            self.wait_until("all cells agree", Self::do_cells_agree)?;
        }
        self.check_writes()
    }

    /// One shard stays in the restored cell, and one has left it since the backup. The old cluster
    /// returns behind a broken link.
    fn restore_after_a_move(&mut self) -> CheckResult {
        (0..2).try_for_each(|shard| self.move_shard(shard, 1))?;
        self.back_up(1);
        self.move_shard(1, 2)?;
        self.check_writes()?;
        self.restore(&[1], None)?;
        self.return_behind_broken_link(1)?;
        self.check_writes()
    }

    fn move_shard(&mut self, shard: u32, to: usize) -> CheckResult {
        self.command(0, &CellChange::BeginMove { shard, to: CELLS[to].into() })?;
        self.wait_until("the move has ended", |it| {
            it.do_cells_agree() && usize::from(it.list_maps()[0].shards[shard as usize].cell) == to
        })
    }

    /// Starts the first cluster of `cell`, and keeps it apart for longer than an election.
    fn return_behind_broken_link(&mut self, cell: usize) -> CheckResult {
        self.bring_retired_back();
        self.separated_cell = Some(cell);
        (0..SEPARATION_MS).try_for_each(|_| self.step())?;
        self.separated_cell = None;
        self.sim.network.heal();
        Ok(())
    }

    /// Checks that all users can write, and have lost only data that an accident may destroy.
    fn check_writes(&mut self) -> CheckResult {
        let since_ms = self.sim.now_ms();
        self.wait_until("all users can write", |it| {
            it.probes.have_all_users_written_since(since_ms) && it.do_cells_agree()
        })?;
        self.probes.check_none_is_lost(&self.sim.processes)
    }

    fn suffer(&mut self, accident: Accident) -> CheckResult {
        let mut cells = self.list_cells();
        let first = self.sim.random.below(cells.len() as u64) as usize;
        cells.rotate_left(first);
        self.sim.trace_event(format_args!("{accident:?} of {cells:?}"));
        let names = vec![CELLS[cells[0]].to_owned()];
        // The losses that are excused come from the maps, so all nodes must show theirs.
        self.disturbed_until_ms = 0;
        self.wait_until("all nodes run", |it| it.list_maps().len() == it.clusters.concat().len())?;
        self.disturbed_until_ms = self.sim.now_ms() + DISTURBANCE_MS;
        match (accident, &cells[..]) {
            (_, [_]) => {}
            (Accident::Removal, &[cell, other, ..]) => {
                let remove = CellChange::Remove { names, force: false };
                let evacuate =
                    (0..4).map(|shard| CellChange::BeginMove { shard, to: CELLS[other].into() });
                self.command_after(other, &evacuate.collect::<Vec<_>>(), &remove)?;
                self.retired.append(&mut self.clusters[cell]);
            }
            (Accident::Loss, &[cell, other, ..]) => {
                let users = self.list_users_at(cell);
                self.lose(cell);
                self.command(other, &CellChange::Remove { names, force: true })?;
                self.excuse(&users, &BTreeSet::new());
            }
            (Accident::DoubleRestore, &[a, b, _]) => self.restore(&[a, b], None)?,
            (Accident::ForcedResume, &[cell, silent, _]) => self.restore(&[cell], Some(silent))?,
            _ => self.restore(&cells[..1], None)?,
        }
        Ok(())
    }

    fn restore(&mut self, cells: &[usize], silent: Option<usize>) -> CheckResult {
        let mut losses = Vec::new();
        for &cell in cells {
            let chosen = self.sim.random.below(self.backups[cell].len() as u64) as usize;
            let backup = &self.backups[cell][chosen];
            let maps = self.list_maps();
            let has_stayed = |user| {
                let version = |map: &CellMap| map.owner(range_of(map, user)).version;
                maps.iter().all(|it| version(it) <= version(&backup.map) && !is_moving(it, user))
            };
            let kept = backup.probes.iter().filter(|it| has_stayed(self.probes.all[**it].user));
            losses.push((chosen, self.list_users_at(cell), kept.copied().collect()));
        }
        cells.iter().for_each(|cell| self.lose(*cell));
        for (&cell, (chosen, ..)) in cells.iter().zip(&losses) {
            // The id of a simulated cluster comes from the time of its restore.
            self.sim.step(false)?;
            let backup = &self.backups[cell][*chosen];
            let spare = self.next_spare;
            let process = &mut self.sim.processes[spare];
            process.disk.kill();
            restore_node(&backup.bytes, &process.options()).expect("a whole backup");
            process.restart_ms = Some(0);
            (self.clusters[cell], self.next_spare) = (vec![spare], spare + 1);
        }
        if let Some(silent) = silent {
            let nodes = self.clusters[silent].clone();
            nodes.iter().for_each(|it| self.sim.processes[*it].crash(NodeCrash::Kill, u64::MAX));
            self.avoided = self.clusters[cells[0]].clone();
            self.resume(cells[0], true)?;
            self.disturb(DISTURBANCE_MS)?;
            nodes.iter().for_each(|it| self.sim.processes[*it].restart_ms = Some(0));
        }
        cells.iter().try_for_each(|cell| self.resume(*cell, false))?;
        self.avoided.clear();
        losses.iter().for_each(|(_, users, kept)| self.excuse(users, kept));
        Ok(())
    }

    fn resume(&mut self, cell: usize, force: bool) -> CheckResult {
        let others = self.list_cells().into_iter().filter(|it| *it != cell);
        let nodes = others.map(|it| format!("node-{}", self.clusters[it][0] + 1));
        let name = CELLS[cell].into();
        let address = nodes.collect::<Vec<_>>().join(",");
        self.command(cell, &CellChange::Resume { name, address, force })
    }

    fn lose(&mut self, cell: usize) {
        for node in std::mem::take(&mut self.clusters[cell]) {
            self.sim.processes[node].crash(NodeCrash::PowerCut, u64::MAX);
            self.retired.push(node);
        }
    }

    /// The clusters come back on their old disks, at times behind a broken link.
    fn bring_retired_back(&mut self) {
        for node in self.retired.clone() {
            if !self.sim.processes[node].is_up() {
                self.sim.processes[node].restart_ms = Some(0);
                if self.sim.random.one_in(4) {
                    self.sim.separate_cell(node / 3);
                }
            }
        }
    }

    fn excuse(&mut self, users: &[usize], kept: &BTreeSet<usize>) {
        for (index, probe) in self.probes.all.iter_mut().enumerate() {
            probe.is_excused |= users.contains(&probe.user) && !kept.contains(&index);
        }
    }

    /// The users whose shard the cell owns, gives or takes, in the map of any node.
    fn list_users_at(&self, cell: usize) -> Vec<usize> {
        let maps = self.list_maps();
        let is_at = |map: &CellMap, user| {
            let range = range_of(map, user);
            let ends =
                map.moves().filter(|it| it.range() == range).flat_map(|it| [map.own, it.partner]);
            ends.chain([map.owner(range).cell]).any(|it| usize::from(it) == cell)
        };
        (0..USERS).filter(|user| maps.iter().any(|map| is_at(map, *user))).collect()
    }

    /// Does nothing at a moment at which the store refuses a backup.
    fn back_up(&mut self, cell: usize) {
        let newest = |id| {
            let replicas = self.clusters[cell].iter().filter_map(|it| self.sim.replica(*it, id));
            replicas.max_by_key(|it| it.shard().applied())
        };
        let Some(meta) = newest(META_GROUP) else { return };
        let state = meta.shard().meta(Clone::clone);
        let is_ready = |map: &&CellMap| map.phase == CellPhase::Serving && state.split().is_none();
        let Some(map) = state.cells().filter(is_ready).cloned() else { return };
        let served = state.shard_groups().filter(|it| state.serves(it.0));
        let is_whole = |it: &Arc<Group>| {
            let range = it.shard().range();
            let is_empty = it.shard().applied().is_none();
            !is_empty && range != ShardRange::NONE && range.shards() <= state.shards()
        };
        let groups: Option<Vec<_>> = served.map(|(_, id)| newest(id).filter(is_whole)).collect();
        let Some(groups) = groups else { return };
        let Some(bytes) = write_backup(state.shards(), &[&groups[..], &[meta]].concat()) else {
            return;
        };
        let is_saved = |index: &usize| {
            groups.iter().any(|it| it.shard().find_value(&self.probes.all[*index].key).is_some())
        };
        let probes = (0..self.probes.all.len()).filter(is_saved).collect();
        self.backups[cell].push(CellBackup { map, bytes, probes });
    }

    fn command(&mut self, cell: usize, change: &CellChange) -> CheckResult {
        self.command_after(cell, &[], change)
    }

    /// Repeats a command at a cell until it succeeds, and tries `first` before each attempt.
    fn command_after(
        &mut self,
        cell: usize,
        first: &[CellChange],
        change: &CellChange,
    ) -> CheckResult {
        let nodes = &self.clusters[cell];
        let index = nodes[self.sim.random.below(nodes.len() as u64) as usize];
        let done = Arc::new(OnceLock::new());
        let mut start = None;
        let error = Arc::new(parking_lot::Mutex::new(None));
        let result = self.wait_until("a command succeeds", |it| {
            let process = &it.sim.processes[index];
            if let Some(node) = process.node()
                && start != Some(process.starts)
            {
                start = Some(process.starts);
                let first = first.to_vec();
                let change = change.clone();
                let done = done.clone();
                let error = error.clone();
                process.spawn(async move {
                    while let Err(failure) = node.change_cells(change.clone(), 0).await {
                        *error.lock() = Some(failure);
                        for change in &first {
                            drop(node.change_cells(change.clone(), 0).await);
                        }
                        tokio::time::sleep(Duration::from_millis(50)).await;
                    }
                    done.get_or_init(|| ());
                });
            }
            done.get().is_some()
        });
        result.inspect_err(|_| println!("{change:?}: {:?}", error.lock()))
    }

    fn disturb(&mut self, ms: u64) -> CheckResult {
        self.disturbed_until_ms = self.sim.now_ms() + ms;
        (0..ms).try_for_each(|_| self.step())
    }

    fn wait_until(&mut self, condition: &str, mut holds: impl FnMut(&Self) -> bool) -> CheckResult {
        for _ in 0..WAIT_MS_MAX {
            if holds(self) {
                return Ok(());
            }
            self.step()?;
        }
        violation("recovery", format!("not true after {WAIT_MS_MAX} ms: {condition}"))
    }

    fn step(&mut self) -> CheckResult {
        let now_ms = self.sim.now_ms();
        let fault = self.schedule.next_due(now_ms);
        if now_ms < self.disturbed_until_ms {
            self.inject(fault);
        } else if now_ms == self.disturbed_until_ms + 1 || fault.is_some() {
            self.sim.network.heal();
        }
        if let Some(cell) = self.separated_cell {
            self.sim.separate_cell(cell);
        }
        if now_ms.is_multiple_of(20) {
            self.record_restored_nodes();
            let user = self.sim.random.below(USERS as u64) as usize;
            let processes = self.sim.processes.iter().enumerate();
            for (_, process) in processes.filter(|(index, _)| !self.avoided.contains(index)) {
                self.probes.write(process, user, now_ms);
            }
        }
        self.sim.step(false)?;
        self.probes.check_new(&self.retired, now_ms)
    }

    fn inject(&mut self, fault: Option<SimFault>) {
        let node = self.sim.random.below(self.sim.node_count()) as usize;
        match fault {
            // A cluster of one node survives neither a wrong clock nor the loss of its disk.
            Some(SimFault::LoseDisk { .. } | SimFault::SetClockError { .. }) => {
                self.sim.separate_cell(node / 3);
            }
            Some(SimFault::ChangeVoters { .. } | SimFault::RecreateReplica { .. }) => {
                self.sim.inject(SimFault::Checkpoint { node, group: META_GROUP });
            }
            Some(SimFault::TransferLeader { .. } | SimFault::SetSyncTime { .. }) => {}
            Some(SimFault::CrashDuringDiskOperation { node, .. })
                if !self.sim.processes[node].is_up() => {}
            Some(fault) => self.sim.inject(fault),
            None if self.sim.random.one_in(200) => self.back_up(node % CELLS.len()),
            None if self.sim.random.one_in(30) => {
                let map = self.sim.processes[node].node().and_then(|it| it.cell_map().ok());
                if map.is_some_and(|it| it.is_active()) {
                    self.sim.act_as_operator(node);
                }
            }
            None => {}
        }
    }

    /// Does what `store --single` does at the start of a restored node.
    fn record_restored_nodes(&self) {
        for process in &self.sim.processes[NODES as usize..] {
            if let Some(node) = process.node().filter(|it| it.known_nodes().is_empty()) {
                let shards = node.shard_count().unwrap_or(0);
                process.spawn(async move { drop(node.bootstrap_single_node(shards).await) });
            }
        }
    }

    fn list_cells(&self) -> Vec<usize> {
        (0..CELLS.len()).filter(|it| !self.clusters[*it].is_empty()).collect()
    }

    fn list_maps(&self) -> Vec<CellMap> {
        let nodes = self.clusters.concat().into_iter();
        nodes.filter_map(|it| self.sim.processes[it].node()?.cell_map().ok()).collect()
    }

    /// Also demands that each shard has one group, and that no group is left over.
    fn do_cells_agree(&self) -> bool {
        let nodes = self.clusters.concat();
        let maps = self.list_maps();
        let groups = nodes.iter().filter_map(|it| self.sim.processes[*it].node());
        let groups: BTreeSet<_> = groups.flat_map(|it| it.groups()).map(|it| it.id()).collect();
        let owners = |map: &CellMap| map.shards.iter().map(|it| it.cell).collect::<Vec<_>>();
        maps.len() == nodes.len()
            && groups.len() == maps[0].shards.len() + 1
            && maps.iter().all(|map| {
                map.phase == CellPhase::Serving
                    && map.moves().count() == 0
                    && map.remaining().map(|it| usize::from(it.0)).eq(self.list_cells())
                    && map.shards.iter().all(|it| (it.cell == map.own) == it.group.is_some())
                    && owners(map) == owners(&maps[0])
            })
    }
}

fn range_of(map: &CellMap, user: usize) -> ShardRange {
    let shards = map.shards.len() as u32;
    ShardRange::new(shard_of(&user_name(user), shards), shards).expect("a shard of the map")
}

fn is_moving(map: &CellMap, user: usize) -> bool {
    map.moves().any(|it| it.range() == range_of(map, user))
}

fn with_cells(
    config: SimConfig,
    test: impl FnOnce(&mut AccidentRun) -> CheckResult,
) -> CheckResult {
    let _guard = switchboard_raft::simulation::enter(config.seed);
    let mut sim = Simulation::new(config);
    let mut spares: Vec<_> = (1..=NODES + SPARE_NODES)
        .map(|id| NodeProcess::new(id, sim.random.next(), &sim.time, &sim.network, &[]))
        .collect();
    sim.processes = spares.drain(..NODES as usize).collect();
    spares.iter_mut().for_each(|it| it.restart_ms = Some(u64::MAX));
    // A restore forks the logs, so replicas of one group may differ.
    (sim.groups, sim.clients) = Default::default();
    sim.create_cells()?;
    sim.processes.append(&mut spares);
    let mut run = AccidentRun {
        schedule: FaultSchedule::new(sim.random.next(), sim.node_count(), 0, config.fault_mix),
        sim,
        clusters: [vec![0, 1, 2], vec![3, 4, 5], vec![6, 7, 8]],
        retired: Vec::new(),
        avoided: Vec::new(),
        backups: Default::default(),
        probes: Probes::default(),
        disturbed_until_ms: 0,
        separated_cell: None,
        next_spare: NODES as usize,
    };
    let result = test(&mut run);
    if result.is_err() && std::env::var_os("SWITCHBOARD_SIM_SEEDS").is_some() {
        run.list_maps().iter().for_each(|map| println!("{map:?}"));
    }
    run.sim.processes.iter_mut().for_each(|it| it.crash(NodeCrash::Kill, u64::MAX));
    result
}

/// Any 25 seeds in a row have all pairs of accidents, and any three have each accident.
#[test]
fn cells_survive_accidents_under_faults() {
    let failures = seeds_from_env_or(3).filter_map(|seed| {
        let config =
            SimConfig { fault_ms: 1_000, fault_mix: fault_mix_from_env(), ..short_run(seed) };
        let accidents = [2 * seed, 2 * seed + 1 + seed / 5].map(|it| ACCIDENTS[it as usize % 5]);
        let violation = with_cells(config, |it| it.run(&accidents)).err()?;
        let repeat = format_repeat_command("cells_survive", config);
        Some(format!("{accidents:?}: {violation}\n{repeat}"))
    });
    assert_eq!(failures.inspect(|it| println!("{it}")).count(), 0);
}

/// With this seed, the heir has given a shard to the lost cell, and the third cell has split.
#[test]
fn a_move_to_a_lost_cell_does_not_keep_the_heir_from_splitting() {
    let config = SimConfig { fault_ms: 1_000, ..short_run(91) };
    assert_eq!(with_cells(config, |it| it.run(&[Accident::Restore, Accident::Loss])), Ok(()));
}

#[test]
fn nodes_restart_one_by_one_while_another_cell_is_down() {
    let result = with_cells(short_run(1), |it| {
        it.lose(2);
        for node in 0..3 {
            it.sim.processes[node].crash(NodeCrash::Kill, 0);
            it.wait_until("the node serves", |it| {
                let node = it.sim.processes[node].node();
                node.is_some_and(|it| it.cell_map().is_ok() && !it.is_waiting_for_cells())
            })?;
        }
        let since_ms = it.sim.now_ms();
        it.wait_until("all users can write", |it| it.probes.have_all_users_written_since(since_ms))
    });
    assert_eq!(result, Ok(()));
}

#[test]
fn a_node_that_has_outlived_its_removed_cell_does_not_vouch_for_it() {
    let result = with_cells(short_run(1), |it| {
        (0..2).for_each(|node| it.sim.processes[node].crash(NodeCrash::Kill, u64::MAX));
        it.command(1, &CellChange::Remove { names: vec![CELLS[0].into()], force: true })?;
        it.retired.append(&mut it.clusters[0]);
        it.wait_until("the last node has doubts", |it| {
            it.sim.processes[2].node().is_some_and(|it| it.is_waiting_for_cells())
        })?;
        it.return_behind_broken_link(0)?;
        let is_led = (0..3).any(|node| it.sim.replica(node, 1).is_some_and(|it| it.is_leader()));
        if is_led { Ok(()) } else { violation("recovery", "the old shard has no leader") }
    });
    assert_eq!(result, Ok(()));
}

fn assert_found(bug: PlantedBug, known_seed: u64, accident: Accident, invariant: &str) {
    let _guard = bug.plant();
    assert_some_seed_finds(bug, known_seed, 1..=SEEDS_MAX, |seed| {
        let config = SimConfig { fault_ms: 1_000, ..short_run(seed) };
        let result = with_cells(config, |it| it.run(&[accident]));
        println!("{bug:?}, seed {seed}: {result:?}");
        result.is_err_and(|it| it.invariant == invariant)
    });
}

#[test]
fn removing_a_cell_with_shards_is_found() {
    assert_found(planted_bugs::LEAVE_WITH_SHARDS, 1, Accident::Removal, "no lost value");
}

#[test]
fn repeating_the_positions_of_a_lost_cell_is_found() {
    assert_found(planted_bugs::LOST_SHARD_REPEATS, 1, Accident::Loss, "positions");
}

#[test]
fn a_restored_cell_takes_over_what_has_stayed_and_its_old_cluster_serves_nothing() {
    assert_eq!(with_cells(short_run(1), AccidentRun::restore_after_a_move), Ok(()));
}

fn assert_found_after_restore(bug: PlantedBug, invariants: &[&str]) {
    let _guard = bug.plant();
    let result = with_cells(short_run(1), AccidentRun::restore_after_a_move);
    assert!(result.as_ref().is_err_and(|it| invariants.contains(&it.invariant)), "{result:?}");
}

#[test]
fn resuming_a_cell_with_the_map_of_its_backup_is_found() {
    assert_found_after_restore(planted_bugs::RESUME_WITH_OLD_MAP, &["no lost value", "positions"]);
}

#[test]
fn a_replaced_cell_that_serves_at_its_return_is_found() {
    assert_found_after_restore(planted_bugs::RETURN_WITHOUT_ASKING, &["one owner"]);
}
