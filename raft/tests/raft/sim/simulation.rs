//! A simulated cluster with its clients and faults, on one thread and from one seed.
//!
//! ```text
//!  each step of 1 ms:  deliver messages ─▶ run the nodes ─▶ faults ─▶ clients ─▶ check invariants
//! ```
//! Time advances only in these steps. A run has four phases: the cluster is created; clients work
//! while faults are injected; all faults are repaired, and the cluster has to recover in bounded
//! time; finally, the history of the clients is checked.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use switchboard_engine::internal::fs::sim::Random;
use switchboard_engine::{Clock, GroupId};
use switchboard_histories::History;
use switchboard_raft::{Group, NodeId, ReplicaRole};

use self::disk_replacement::DiskReplacement;
use self::fault_injection::MembershipChange;
use crate::sim::clients::SimClient;
use crate::sim::clock::SimTime;
use crate::sim::counters::RunCounters;
use crate::sim::faults::{FaultMix, FaultSchedule};
use crate::sim::invariants::{CheckResult, Violation, check_history};
use crate::sim::network::SimNetwork;
use crate::sim::observer::ReplicaObserver;
use crate::sim::process::{NodeCrash, NodeProcess, STEP_MS};
use crate::sim::step_clients::StepClients;
use crate::sim::trace::EventTrace;
use crate::sim::value_clients::ValueClients;

mod cells;
mod clock_accidents;
mod disk_accidents;
mod disk_replacement;
mod fault_injection;
mod lost_majority;
mod message_delivery;
mod old_disk;
mod phases;
mod placement;
mod restores;
mod sick_nodes;
mod slow_disks;
mod slow_links;
mod splits;
mod steps;
mod values;

/// The meta group and two shards.
const GROUPS: [GroupId; 3] = [0, 1, 2];
const CLIENTS: u64 = 5;
/// Milliseconds between checks of the replicas.
const CHECK_INTERVAL_MS: u64 = 3;
/// Milliseconds between checks of the whole state of the replicas.
const STATE_CHECK_INTERVAL_MS: u64 = 150;

#[derive(Clone, Copy, Debug)]
pub struct SimConfig {
    pub seed: u64,
    /// How long faults are injected, in simulated milliseconds.
    pub fault_ms: u64,
    pub fault_mix: FaultMix,
}

/// The result of a run.
#[derive(Debug)]
pub struct RunResult {
    pub violation: Option<Violation>,
    pub counters: RunCounters,
    pub trace: EventTrace,
}

pub fn run(config: SimConfig) -> RunResult {
    run_with_trace(config, false)
}

pub fn run_with_trace(config: SimConfig, traces_messages: bool) -> RunResult {
    let _guard = switchboard_raft::simulation::enter(config.seed);
    let mut simulation = Simulation::new(config);
    simulation.traces_messages = traces_messages;
    let violation = simulation.run_phases().err();
    let mut counters = simulation.counters;
    counters.elections = simulation.observer.invariants.election_safety.election_count();
    counters.truncations = simulation.observer.truncations;
    counters.recreated_replicas = simulation.recreated_replicas.load(Ordering::Relaxed);
    counters.operations = simulation.history.operations.len() as u64;
    counters.unknown_outcomes = simulation.history.count_unknown_outcomes() as u64;
    counters.simulated_ms = simulation.time.now_ms();
    for process in &mut simulation.processes {
        process.crash(NodeCrash::Kill, u64::MAX);
    }
    RunResult { violation, counters, trace: simulation.trace }
}

fn run_on_three_nodes(
    config: SimConfig,
    run: impl FnOnce(&mut Simulation) -> CheckResult,
) -> CheckResult {
    let _guard = switchboard_raft::simulation::enter(config.seed);
    let mut simulation = Simulation::new(config);
    simulation.processes.truncate(3);
    let result = run(&mut simulation);
    for process in &mut simulation.processes {
        process.crash(NodeCrash::Kill, u64::MAX);
    }
    result
}

/// An input to the vote durability check.
enum VoteEvent {
    Granted {
        by: (NodeId, GroupId),
        vote: (u64, NodeId),
        process_start: u64,
    },
    /// The replica was dropped, or lost with its disk.
    ReplicaLost {
        node: NodeId,
        group: GroupId,
    },
}

/// The state of a run. Nodes are indexed from 0, and have ids from 1.
struct Simulation {
    config: SimConfig,
    /// The groups that are checked.
    groups: Vec<GroupId>,
    time: SimTime,
    network: SimNetwork,
    processes: Vec<NodeProcess>,
    clients: Vec<SimClient>,
    history: History,
    /// Has clients only in the runs that test values.
    value_clients: ValueClients,
    step_clients: StepClients,
    observer: ReplicaObserver,
    /// False while a fault has broken the invariants of replicas on purpose.
    is_observing: bool,
    trace: EventTrace,
    counters: RunCounters,
    random: Random,
    /// Whether events are printed: `SWITCHBOARD_SIM_TRACE`.
    prints_events: bool,
    /// Whether the trace has every message. Formatting them is slow.
    traces_messages: bool,
    membership_change: Option<MembershipChange>,
    /// A leader, and the learner that it is about to make a voter.
    promotion: Arc<Mutex<Option<(usize, usize)>>>,
    /// The node whose clock was skewed last, and when its peers' readings of the skewed clock
    /// expire.
    last_wrong_clock: Option<(usize, u64)>,
    /// How far log time may be ahead of the clocks, because most of them were wrong.
    log_time_lead_ms: u64,
    lost_disk: Option<DiskReplacement>,
    recreated_replicas: Arc<AtomicU64>,
    /// Events since the last step, in order.
    vote_events: Arc<Mutex<Vec<VoteEvent>>>,
}

impl Simulation {
    fn new(config: SimConfig) -> Self {
        let mut random = Random::new(config.seed);
        let time = SimTime::default();
        let network = SimNetwork::new(time.clone(), random.next());
        // Either three nodes, or five nodes of which only three have replicas at first.
        let nodes = if config.seed.is_multiple_of(2) { 5 } else { 3 };
        let processes = (1..=nodes)
            .map(|id| NodeProcess::new(id, random.next(), &time, &network, &GROUPS))
            .collect();
        let clients = (1..=CLIENTS).map(|id| SimClient::new(id, random.next())).collect();
        Self {
            config,
            groups: GROUPS.into(),
            time,
            network,
            processes,
            clients,
            history: History::default(),
            value_clients: ValueClients::default(),
            step_clients: StepClients::default(),
            observer: ReplicaObserver::default(),
            is_observing: true,
            trace: EventTrace::default(),
            counters: RunCounters::default(),
            random,
            prints_events: std::env::var_os("SWITCHBOARD_SIM_TRACE").is_some(),
            traces_messages: false,
            membership_change: None,
            promotion: Arc::default(),
            last_wrong_clock: None,
            log_time_lead_ms: 0,
            lost_disk: None,
            recreated_replicas: Arc::default(),
            vote_events: Arc::default(),
        }
    }

    fn run_phases(&mut self) -> CheckResult {
        self.create_cluster()?;
        self.inject_faults()?;
        self.recover()?;
        self.counters.undecided_histories = check_history(&self.history)?;
        Ok(())
    }

    fn inject_faults(&mut self) -> CheckResult {
        let SimConfig { fault_ms, fault_mix, .. } = self.config;
        let seed = self.random.next();
        let start_ms = self.now_ms() + 500;
        let mut schedule = FaultSchedule::new(seed, self.node_count(), start_ms, fault_mix);
        if fault_mix == FaultMix::ManyBlackouts {
            // Slow syncs make crashes between a write and its sync more likely.
            for process in &self.processes {
                *process.sync_ms_max.lock() = 100;
            }
        }
        let end_ms = self.now_ms() + fault_ms;
        while self.now_ms() < end_ms {
            let promotion = self.promotion.lock().take();
            let split = promotion.and_then(|nodes| schedule.split_at_promotion(nodes));
            if let Some(fault) = split.or_else(|| schedule.next_due(self.now_ms())) {
                self.inject(fault);
            }
            self.step(true)?;
        }
        Ok(())
    }

    fn now_ms(&self) -> u64 {
        self.time.now_ms()
    }

    fn node_count(&self) -> u64 {
        self.processes.len() as u64
    }

    /// Advances everything by one step. Clients start new operations only if `may_start` is set.
    fn step(&mut self, may_start: bool) -> CheckResult {
        self.time.advance(STEP_MS);
        let now_ms = self.now_ms();
        self.restart_due_processes(now_ms);
        while let Some(message) = self.network.next_arrived() {
            self.deliver(message);
        }
        for process in &self.processes {
            process.step();
        }
        self.end_processes_with_crashed_disks(now_ms);
        let nodes = self.node_count();
        for client in &mut self.clients {
            client.step(now_ms, &mut self.history, &self.network, nodes, may_start);
        }
        self.value_clients.step(self.time.true_unix_ms(), &self.processes, may_start);
        self.step_clients.step(now_ms, &self.processes, may_start)?;
        self.finish_membership_change();
        self.check_vote_events()?;
        self.continue_disk_replacement();
        if self.is_observing && now_ms.is_multiple_of(CHECK_INTERVAL_MS) {
            self.check_replicas(now_ms.is_multiple_of(STATE_CHECK_INTERVAL_MS))?;
        }
        Ok(())
    }

    fn restart_due_processes(&mut self, now_ms: u64) {
        for index in 0..self.processes.len() {
            let process = &self.processes[index];
            if !process.is_up() && process.restart_ms.is_some_and(|restart| restart <= now_ms) {
                self.trace_event(format_args!("start {index}"));
                // To cut off a torn frame, a start needs room for a segment.
                self.processes[index].disk.set_capacity(None);
                self.processes[index].start();
            }
        }
    }

    /// Ends each process whose disk has reached a scheduled crash.
    fn end_processes_with_crashed_disks(&mut self, now_ms: u64) {
        for index in 0..self.processes.len() {
            if self.processes[index].is_up() && self.processes[index].disk.is_down() {
                self.counters.crashes += 1;
                let restart_ms = now_ms + self.random.below(600);
                let kind =
                    if self.random.one_in(2) { NodeCrash::Kill } else { NodeCrash::PowerCut };
                self.trace_event(format_args!("crash {index} {kind:?}"));
                self.processes[index].crash(kind, restart_ms);
            }
        }
    }

    fn trace_event(&mut self, event: std::fmt::Arguments<'_>) {
        let now_ms = self.time.now_ms();
        if self.prints_events {
            println!("{now_ms} {event}");
        }
        self.trace.add(format_args!("{now_ms} {event}"));
    }

    fn check_vote_events(&mut self) -> CheckResult {
        let votes = &mut self.observer.invariants.vote_durability;
        for event in self.vote_events.lock().drain(..) {
            match event {
                VoteEvent::Granted { by, vote, process_start } => {
                    votes.check_granted(by, vote, process_start)?;
                }
                VoteEvent::ReplicaLost { node, group } => votes.forget_replica(node, group),
            }
        }
        Ok(())
    }

    fn check_replicas(&mut self, with_state: bool) -> CheckResult {
        let mut clocks: Vec<u64> =
            self.processes.iter().map(|process| process.clock.unix_ms()).collect();
        clocks.sort_unstable();
        let median_ms = clocks[clocks.len() / 2] + self.log_time_lead_ms;
        for process in &self.processes {
            self.observer.check(process, &self.groups, median_ms, with_state)?;
        }
        Ok(())
    }

    /// The replica of a group on the node of this index.
    fn replica(&self, index: usize, group: GroupId) -> Option<Arc<Group>> {
        self.processes.get(index)?.node()?.group(group)
    }

    /// The index of the node that leads a group. If several nodes believe that they lead, returns
    /// the one with the highest term.
    fn leader_index(&self, group: GroupId) -> Option<usize> {
        let led_term = |index: &usize| {
            let status = self.replica(*index, group).map(|replica| replica.status());
            status.filter(|s| s.role == ReplicaRole::Leader).map(|s| (s.term, *index))
        };
        (0..self.processes.len()).filter_map(|index| led_term(&index)).max().map(|(_, index)| index)
    }
}
