//! Keeps the shares of the memory up to date, for the writes that this node admits.
//!
//! While memory is ample, the shares are computed only when the memory is sampled. Near a limit, a
//! write computes them again unless they are very recent.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use switchboard_api::v1::memory_response::Machine;
use switchboard_engine::{
    GroupId,
    internal::{HandOverPhase, MemoryGauge, limits::VALUE_MEMORY_BYTES_MAX},
};
use switchboard_raft::{Group, Node, NodeId, NodeMemoryLimit};
use tokio::time::Instant;

use super::memory_shares::{GroupUsage, MemoryShares, MemorySurvey, list_holdings};

/// While a shard has little room, its share lasts for this time, multiplied by the number of shards.
const MEMORY_TIGHT_SHARE_AGE: Duration = Duration::from_micros(50);
/// The same for a cluster of one shard. No other shard takes its room away.
const MEMORY_ONLY_SHARE_AGE: Duration = Duration::from_millis(1);
/// While one thread makes new shares, the others use the old ones for at most this time.
const MEMORY_DIVISION_WAIT_MAX: Duration = Duration::from_millis(1);

/// What this node has measured or heard. The usage of its own replicas is read when it is needed.
#[derive(Default)]
pub(super) struct MemoryReports {
    /// The configured limit for the values of all shards together, or 0.
    pub(super) configured_bytes_max: u64,
    /// The memory of this node. `None` if the system does not tell it.
    pub(super) own_machine_bytes: Option<u64>,
    pub(super) is_exhausted: bool,
    /// The memory of each node, as last heard. A node that is down has to fit its replicas later.
    pub(super) machines: BTreeMap<NodeId, Machine>,
    /// The groups on other nodes, as last heard.
    pub(super) usage: BTreeMap<GroupId, GroupUsage>,
    /// True if another node was exhausted at the last poll.
    pub(super) is_other_exhausted: bool,
}

impl MemoryReports {
    pub(super) fn own_limit(&self) -> NodeMemoryLimit {
        NodeMemoryLimit::new(self.own_machine_bytes, self.configured_bytes_max)
    }

    /// Adds what the node `teller` reports about itself or about another node.
    pub(super) fn add_machine(&mut self, teller: NodeId, machine: Machine) {
        // What a node says of another one may be older than what this node has heard. A size from
        // the disk, which has no limit for values, may be older too. Then the smaller one is safe.
        let is_better = self.machines.get(&machine.node_id).is_none_or(|known| {
            known.value_bytes_max == 0 && machine.memory_bytes <= known.memory_bytes
        });
        if machine.node_id == teller || is_better {
            self.machines.insert(machine.node_id, machine);
        }
    }

    fn limit_of(&self, machine: &Machine) -> NodeMemoryLimit {
        let assumed = NodeMemoryLimit::new(Some(machine.memory_bytes), self.configured_bytes_max);
        match machine.value_bytes_max {
            0 => assumed,
            bytes_max => NodeMemoryLimit { bytes_max, ..assumed },
        }
    }
}

struct DatedShares {
    shares: Arc<MemoryShares>,
    measured_at: Option<Instant>,
    /// When a write needs new shares. `None` if they last until the next sample.
    expires_at: Option<Instant>,
}

#[derive(Default)]
struct NodeGauges {
    by_node: BTreeMap<NodeId, MemoryGauge>,
    /// The groups whose usage is known, and whether this node leads each. If this changes, a node's sum may
    /// have jumped past its reserve without any write of this node.
    groups: Vec<(GroupId, bool)>,
}

/// No lock is held during I/O, or together with another one.
pub(crate) struct MemoryAllowance {
    pub(super) reports: Mutex<MemoryReports>,
    gauges: Mutex<NodeGauges>,
    current: Mutex<DatedShares>,
}

impl Default for MemoryAllowance {
    fn default() -> Self {
        let shares = Arc::new(MemoryShares::undivided(VALUE_MEMORY_BYTES_MAX));
        let current = Mutex::new(DatedShares { shares, measured_at: None, expires_at: None });
        Self { reports: Mutex::default(), gauges: Mutex::default(), current }
    }
}

impl MemoryAllowance {
    pub(super) fn shares(&self, raft: &Node) -> Arc<MemoryShares> {
        let mut current = self.current.lock();
        if current.expires_at.is_none_or(|at| at > Instant::now()) {
            return current.shares.clone();
        }
        current.expires_at = Some(Instant::now() + MEMORY_DIVISION_WAIT_MAX);
        drop(current);
        self.divide(raft)
    }

    /// Makes new shares.
    pub(super) fn divide(&self, raft: &Node) -> Arc<MemoryShares> {
        let measured_at = Some(Instant::now());
        let (shards, holdings) = raft.meta().shard().meta(|it| (it.shards(), list_holdings(it)));
        let reports = self.reports.lock();
        let own_limit = reports.own_limit();
        let mut survey = MemorySurvey {
            is_configured: reports.configured_bytes_max != 0,
            limits: reports.machines.iter().map(|(id, it)| (*id, reports.limit_of(it))).collect(),
            holdings,
            usage: reports.usage.clone(),
            is_exhausted: reports.is_exhausted || reports.is_other_exhausted,
        };
        drop(reports);
        survey.limits.insert(raft.node_id(), own_limit);
        let table = raft.shard_table();
        // A replica that is being filled does not show the size of its shard yet.
        let whole = || table.iter().flatten().filter(|group| !group.is_new());
        survey.usage.extend(whole().map(|group| (group.id(), measure_group(group))));
        let mut groups = BTreeMap::from_iter(survey.usage.keys().map(|group| (*group, false)));
        groups.extend(whole().map(|group| (group.id(), group.is_leader())));

        let mut gauges = self.gauges.lock();
        let groups = Vec::from_iter(groups);
        if gauges.groups != groups {
            gauges.groups = groups;
            gauges.by_node.retain(|node, _| survey.holdings.contains_key(node));
            gauges.by_node.values_mut().for_each(MemoryGauge::note_possible_jump);
        }
        let shares = MemoryShares::divide(own_limit.bytes_max, &survey, &mut gauges.by_node);
        drop(gauges);
        let age_max =
            if shards > 1 { MEMORY_TIGHT_SHARE_AGE * shards } else { MEMORY_ONLY_SHARE_AGE };
        let expires_at = shares.is_tight.then(|| Instant::now() + age_max);
        let shares = Arc::new(shares);
        let mut current = self.current.lock();
        // Another thread may have measured later, and finished sooner.
        if current.measured_at <= measured_at {
            *current = DatedShares { shares, measured_at, expires_at };
        }
        current.shares.clone()
    }
}

/// True if the group has been split, and still has data that the other half counts too.
pub(super) fn has_both_halves(group: &Group) -> bool {
    group.shard().hand_over().is_some_and(|it| !it.is_move() && it.phase != HandOverPhase::Copying)
}

pub(super) fn measure_group(group: &Group) -> GroupUsage {
    let stored = group.shard().memory();
    GroupUsage {
        value_bytes: stored.values,
        other_bytes: stored.total() - stored.values,
        mark_bytes: stored.marks,
        record_bytes: stored.record_bytes(),
        has_both_halves: has_both_halves(group),
    }
}
