//! A cluster is backed up under faults, and replaced again and again by a restore of any earlier
//! backup. Some restores are only trials, after which the cluster goes on. Odd seeds have
//! three nodes, and even ones a single node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use switchboard_engine::internal::backup::{BackupWriter, Manifest, Part};
use switchboard_engine::internal::fs::sim::Random;
use switchboard_engine::{
    GroupId,
    internal::{META_GROUP, Shard, planted},
};
use switchboard_histories::ClientOutcome;
use switchboard_raft::simulation::{enter, restore_node};
use switchboard_raft::{Group, NodeId, operator};

use super::{GROUPS, SimConfig, Simulation};
use crate::sim::clients::group_of;
use crate::sim::faults::FaultMix;
use crate::sim::invariants::{CheckResult, Violation, violation};
use crate::sim::process::NodeCrash;
use crate::sim::{assert_some_seed_finds, format_repeat_command, seeds_from_env};

const INVARIANT: &str = "positions after restores";
const RESTORES: u64 = 4;
/// How long each cluster serves between two events.
const FAULT_MS: u64 = 1_000;
/// How many seeds are tried for the planted bug.
const SEEDS_MAX: u64 = 10;

/// The epochs that the clusters of a run have assigned, by group.
#[derive(Default)]
struct AssignedEpochs(BTreeMap<GroupId, BTreeSet<u64>>);

/// The highest epoch of each group when a cluster was restored.
type EpochFloors = BTreeMap<GroupId, u64>;

impl AssignedEpochs {
    fn floors(&self) -> EpochFloors {
        self.0.iter().filter_map(|(group, epochs)| Some((*group, *epochs.last()?))).collect()
    }
}

impl Simulation {
    /// Serves under faults. No epoch may repeat, or lie below one from before this cluster's restore.
    fn serve(&mut self, assigned: &mut AssignedEpochs, floors: &EpochFloors) -> CheckResult {
        let known = self.history.operations.len();
        self.inject_faults()?;
        self.recover()?;
        for operation in &self.history.operations[known..] {
            let Some(ClientOutcome::Claimed { epoch, .. }) = operation.outcome else { continue };
            let group = group_of(operation.user);
            let floor = floors.get(&group).copied().unwrap_or(0);
            if !assigned.0.entry(group).or_default().insert(epoch) || epoch <= floor {
                let details =
                    format!("group {group}: epoch {epoch} repeats or is not above {floor}");
                return violation(INVARIANT, details);
            }
        }
        Ok(())
    }

    fn back_up(&mut self) -> Result<Vec<u8>, Violation> {
        self.run_until("all groups have a leader", |it| {
            GROUPS.iter().all(|id| it.leader_index(*id).is_some())
        })?;
        let shards = GROUPS.len() as u32 - 1;
        let leader = |id| self.replica(self.leader_index(id)?, id);
        let leaders: Vec<_> = (1..=shards).chain([META_GROUP]).filter_map(leader).collect();
        Ok(write_backup(shards, &leaders).expect("no fault is left"))
    }

    /// Restores the backup on the first node of this new simulation, and adds the others as voters.
    fn restore(&mut self, backup: &[u8]) -> CheckResult {
        if let Err(error) = restore_node(backup, &self.processes[0].options()) {
            return violation("restore", format!("{error:?}"));
        }
        self.run_until("the restored node leads", |it| {
            it.processes.iter().all(|process| process.node().is_some())
                && GROUPS.iter().all(|id| it.leader_index(*id) == Some(0))
        })?;
        if self.node_count() == 1 {
            return Ok(());
        }
        let voters: BTreeSet<NodeId> = BTreeSet::from([1, 2, 3]);
        let groups = GROUPS.map(|id| self.replica(0, id).expect("it leads"));
        for group in groups.clone() {
            let voters = voters.clone();
            self.processes[0].spawn(async move {
                while !(operator::add_learner(&group, 2).await
                    && operator::add_learner(&group, 3).await
                    && operator::change_voters(&group, voters.clone()).await)
                {
                    tokio::time::sleep(std::time::Duration::from_millis(100)).await;
                }
            });
        }
        self.run_until("the restored cluster has three voters", |_| {
            let members = groups.iter().map(|group| operator::settled_members(group));
            members.into_iter().all(|it| it.is_some_and(|it| it.voters == voters))
        })
    }
}

/// The backup of these replicas, or `None` if the disk of one has crashed.
pub(super) fn write_backup(shards: u32, replicas: &[Arc<Group>]) -> Option<Vec<u8>> {
    let manifest =
        Manifest { cluster_id: [0; 16], shards, created_at_ms: 0, made_by: String::new() };
    let mut bytes = Vec::new();
    let groups: Vec<_> = replicas.iter().map(|it| it.id()).collect();
    let mut backup = BackupWriter::with_groups(&mut bytes, &manifest, &groups).expect("memory");
    for replica in replicas {
        let mut export = Vec::new();
        replica.shard().export(&mut export).ok()?;
        let header = Shard::read_export_header(&mut &export[..]).expect("a whole export");
        let at = header.at.expect("the group has applied entries");
        let part = Part { group: replica.id(), at, generation: header.generation };
        backup.begin_part(&part).expect("memory");
        backup.write_part(&export).expect("memory");
        backup.end_part().expect("memory");
    }
    backup.finish().expect("memory");
    Some(bytes)
}

/// Ends its processes when it is dropped.
struct RunningCluster {
    simulation: Simulation,
    floors: EpochFloors,
}

impl Drop for RunningCluster {
    fn drop(&mut self) {
        for process in &mut self.simulation.processes {
            process.crash(NodeCrash::Kill, u64::MAX);
        }
    }
}

/// Returns the number of epochs that were checked.
fn run_with_restores(config: SimConfig) -> Result<usize, Violation> {
    let _guard = enter(config.seed);
    let mut random = Random::new(config.seed);
    let mut assigned = AssignedEpochs::default();
    let create = |seed| {
        let mut simulation = Simulation::new(SimConfig { seed, ..config });
        simulation.processes.truncate(if config.seed.is_multiple_of(2) { 1 } else { 3 });
        simulation
    };
    let mut live = RunningCluster { simulation: create(config.seed), floors: EpochFloors::new() };
    live.simulation.create_cluster()?;
    let mut backups = Vec::new();
    let mut now_ms = 0;
    for _ in 0..RESTORES {
        backups.push(live.simulation.back_up()?);
        live.simulation.serve(&mut assigned, &live.floors)?;

        // Each simulation has a clock of its own, which stands still while another one runs.
        now_ms = live.simulation.now_ms().max(now_ms);
        let simulation = create(random.next());
        simulation.time.advance(now_ms);
        let mut copy = RunningCluster { simulation, floors: assigned.floors() };
        copy.simulation.restore(&backups[random.below(backups.len() as u64) as usize])?;
        copy.simulation.serve(&mut assigned, &copy.floors)?;
        now_ms = copy.simulation.now_ms();
        let is_trial = random.one_in(3);
        if !is_trial {
            live = copy;
        }
    }
    Ok(assigned.0.values().map(BTreeSet::len).sum())
}

fn config_of(seed: u64) -> SimConfig {
    SimConfig { seed, fault_ms: FAULT_MS, fault_mix: FaultMix::Even }
}

#[test]
fn positions_never_repeat_in_any_order_of_restores() {
    for config in seeds_from_env().map(config_of) {
        let epochs = run_with_restores(config).unwrap_or_else(|violation| {
            panic!("{violation}\n{}", format_repeat_command("positions_never_repeat", config))
        });
        assert!(epochs > 0, "too few claims to test anything");
    }
}

#[test]
fn restoring_without_the_date_is_found() {
    let bug = planted::RESTORE_WITHOUT_DATE;
    let _guard = bug.plant();
    // A single node is enough, and takes less time.
    let even_seeds = (1..=SEEDS_MAX).map(|number| 2 * number);
    assert_some_seed_finds(bug, 2, even_seeds, |seed| {
        run_with_restores(config_of(seed)).is_err_and(|it| it.invariant == INVARIANT)
    });
}
