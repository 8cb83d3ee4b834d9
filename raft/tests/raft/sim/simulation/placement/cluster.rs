//! A simulated cluster in which every node runs the controller.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use switchboard_controller::{Controller, PlacementLock};
use switchboard_engine::internal::fs::sim::SimFiles;
use switchboard_engine::{
    GroupId,
    internal::{FORMAT_NEWEST, META_GROUP, MetaState, NodeInfo, group_of_shard},
};
use switchboard_raft::operator::{self, GroupMembers};
use switchboard_raft::{Consistency, Group, NodeId};

use super::commands::OperatorCommand;
use super::host::{SimHost, SmallDisks, UNFIT_NODE, Unfitness, ValueSizes};
use crate::sim::invariants::{CheckResult, Violation, violation};
use crate::sim::process::{NodeCrash, NodeProcess};
use crate::sim::simulation::{GROUPS, Simulation, VoteEvent};

pub(super) const NODES: NodeId = 6;
pub(super) const SHARDS: u32 = 2;
/// How often controllers are started and a lost disk is reported.
const UPKEEP_INTERVAL_MS: u64 = 100;

pub(super) struct ControlledCluster<'a> {
    pub(super) sim: &'a mut Simulation,
    pub(super) replace_after: Duration,
    pub(super) unfitness: Option<Unfitness>,
    pub(super) small_disks: SmallDisks,
    pub(super) value_sizes: Arc<Mutex<ValueSizes>>,
    pub(super) dead: BTreeSet<NodeId>,
    /// The node that has lost its disk, until the others accept its new one.
    pub(super) wiped: Option<NodeId>,
    /// A controller ends with its process.
    controllers: BTreeMap<NodeId, (Weak<Controller>, PlacementLock)>,
}

impl<'a> ControlledCluster<'a> {
    /// Nodes 1 to 3 have all replicas. The others start when they are added.
    pub(super) fn create(sim: &'a mut Simulation) -> Result<Self, Violation> {
        sim.create_cluster()?;
        sim.record_cluster()?;
        let format = FORMAT_NEWEST - sim.random.below(2) as u32;
        sim.raise_cluster_format(format)?;
        for id in sim.node_count() + 1..=NODES {
            let mut spare = NodeProcess::new(id, sim.random.next(), &sim.time, &sim.network, &[]);
            spare.restart_ms = None;
            sim.processes.push(spare);
        }
        sim.processes.iter_mut().for_each(NodeProcess::follow_placement);
        Ok(Self {
            replace_after: Duration::from_secs(2 * sim.random.below(2)),
            unfitness: [Unfitness::Small, Unfitness::Sick]
                .get(sim.random.below(3) as usize)
                .copied(),
            sim,
            small_disks: SmallDisks::default(),
            value_sizes: Arc::default(),
            dead: BTreeSet::new(),
            wiped: None,
            controllers: BTreeMap::new(),
        })
    }

    pub(super) fn process(&mut self, node: NodeId) -> &mut NodeProcess {
        &mut self.sim.processes[node as usize - 1]
    }

    fn leader(&self, group: GroupId) -> Option<Arc<Group>> {
        self.sim.replica(self.sim.leader_index(group)?, group)
    }

    pub(super) fn meta(&self) -> Option<MetaState> {
        self.leader(META_GROUP).map(|group| group.shard().meta(MetaState::clone))
    }

    pub(super) fn settled_members(&self, group: GroupId) -> Option<GroupMembers> {
        operator::settled_members(&*self.leader(group)?)
    }

    pub(super) fn step(&mut self, has_clients: bool) -> CheckResult {
        self.sim.step(has_clients)?;
        if !self.sim.now_ms().is_multiple_of(UPKEEP_INTERVAL_MS) {
            return Ok(());
        }
        self.start_controllers();
        self.report_lost_disk();
        let on_unfit = self.meta().map(|meta| meta.placement().shards_on(UNFIT_NODE));
        match (self.unfitness, on_unfit.unwrap_or_default().first()) {
            (Some(unfitness), Some(shard)) => violation(
                "fit targets",
                format!("shard {shard} goes to a node that is {unfitness:?}"),
            ),
            _ => Ok(()),
        }
    }

    fn start_controllers(&mut self) {
        for process in &self.sim.processes {
            let (running, lock) = self.controllers.entry(process.id).or_default();
            let Some(node) = process.node() else { continue };
            if running.strong_count() > 0 {
                continue;
            }
            let host = Arc::new(SimHost {
                node: node.clone(),
                network: self.sim.network.clone(),
                unfitness: self.unfitness,
                small_disks: self.small_disks.clone(),
                value_sizes: self.value_sizes.clone(),
            });
            let controller = Controller::new(node, host, self.replace_after, lock.clone());
            *running = Arc::downgrade(&controller);
            process.spawn(controller.run());
        }
    }

    /// `None` if the meta group has no leader.
    pub(super) fn is_rebalancing(&self) -> Option<bool> {
        let leader = self.sim.processes[self.sim.leader_index(META_GROUP)?].id;
        let (controller, _) = self.controllers.get(&leader)?;
        Some(controller.upgrade()?.intent().is_rebalancing)
    }

    /// The command is lost if the meta group has no leader.
    pub(super) fn give(&mut self, command: OperatorCommand) -> Option<()> {
        self.sim.trace_event(format_args!("operator: {command:?}"));
        let process = &self.sim.processes[self.sim.leader_index(META_GROUP)?];
        let meta = process.node()?.meta().clone();
        let (controller, lock) = self.controllers.get(&process.id)?.clone();
        let controller = controller.upgrade()?;
        process.spawn(async move {
            let _placement = lock.lock().await;
            if meta.barrier(Consistency::Lease).await.is_ok() {
                drop(command.run(&controller, &meta).await);
            }
        });
        Some(())
    }

    /// The first call starts the node, and a later one makes it a member.
    pub(super) fn add(&mut self, node: NodeId) {
        if self.process(node).starts == 0 {
            self.process(node).start();
        } else if let Some(open) = self.process(node).node() {
            self.give(OperatorCommand::Add(open.node_info()));
        }
    }

    /// Whether each group keeps a majority without the node, before and after the moves in progress.
    pub(super) fn can_lose(&self, node: NodeId) -> bool {
        let Some(meta) = self.meta() else { return false };
        let Some(meta_members) = self.settled_members(META_GROUP) else { return false };
        let mut voter_sets = vec![meta_members.voters];
        for shard in 0..SHARDS {
            let placed = meta.placement().replicas(shard).unwrap_or_default();
            let mut voters = BTreeSet::from_iter(placed.iter().copied());
            voter_sets.push(voters.clone());
            if let Some(moving) = meta.placement().move_of(shard) {
                voters.remove(&moving.replica.from);
                voters.extend(Some(moving.replica.to).filter(|to| *to != 0));
                voter_sets.push(voters);
            }
            let Some(leader) = self.leader(group_of_shard(shard)) else { return false };
            voter_sets.push(leader.status().voters.into_iter().collect());
        }
        let is_left =
            |it: &&NodeId| **it != node && !self.dead.contains(it) && self.wiped != Some(**it);
        voter_sets.iter().all(|voters| voters.iter().filter(is_left).count() * 2 > voters.len())
    }

    pub(super) fn kill_for_good(&mut self, node: NodeId) {
        self.sim.trace_event(format_args!("operator: node {node} is dead"));
        self.process(node).crash(NodeCrash::PowerCut, 0);
        self.process(node).restart_ms = None;
        self.dead.insert(node);
        self.wiped.take_if(|wiped| *wiped == node);
    }

    pub(super) fn wipe(&mut self, node: NodeId) {
        self.sim.trace_event(format_args!("operator: node {node} has lost its disk"));
        self.process(node).crash(NodeCrash::PowerCut, 0);
        self.process(node).disk = SimFiles::new(self.sim.random.next());
        self.sim
            .vote_events
            .lock()
            .extend(GROUPS.map(|group| VoteEvent::ReplicaLost { node, group }));
        // A real transport refuses a member with an unknown disk.
        for other in 1..=NODES {
            self.sim.network.cut_link(node, other);
            self.sim.network.cut_link(other, node);
        }
        self.wiped = Some(node);
    }

    fn report_lost_disk(&mut self) -> Option<()> {
        let info: NodeInfo = self.process(self.wiped?).node()?.node_info();
        let meta = self.meta()?;
        if meta.nodes().any(|member| *member == info) {
            self.sim.network.heal();
            self.wiped = None;
        } else if !meta.placement().is_returning(info.node_id) {
            self.give(OperatorCommand::ReportLostDisk(info));
        }
        Some(())
    }
}
