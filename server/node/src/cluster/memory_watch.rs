//! Watches the real memory of this node and of the others (`docs/design/shard.md#values`).
//!
//! The result is the limit for the values of each shard, and whether values may grow at all. Only a leader uses
//! it, and puts its decision into the log. So replicas agree even while their nodes know different
//! figures.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use parking_lot::Mutex;
use switchboard_api::alarm;
use switchboard_api::v1::{
    self,
    memory_response::{Machine, Replica},
};
use switchboard_engine::{
    GroupId,
    internal::{
        HandOverPhase, MachineMemory, MemorySample,
        limits::{MEMORY_VALUES_MIN_DIVISOR, VALUE_MEMORY_BYTES_MAX},
    },
};
use switchboard_raft::{Group, NodeId, NodeMemoryLimit};
use switchboard_service::budget::ClientBudget;
use tokio::time::{Instant, sleep, timeout};

use super::{
    memory_shares::{GroupUsage, MemoryShares, list_holdings},
    peers::PeerNodes,
    replicas::Replicas,
};
use crate::limits;

/// How often a node measures its own memory.
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How often a node asks the others for their memory, and how long it waits for them.
const MEMORY_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The pause between these polls while a shard has little room, and has neighbours on other nodes.
const MEMORY_TIGHT_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// While a shard has little room, its share lasts for this time, multiplied by the number of shards.
const MEMORY_TIGHT_SHARE_AGE: Duration = Duration::from_micros(50);

/// Whether a split fits, but soon will not. It copies a shard of `shard_bytes`.
fn is_last_chance_to_split(own: MemorySample, shard_bytes: u64) -> bool {
    shard_bytes >= own.resident_bytes / MEMORY_VALUES_MIN_DIVISOR
        && own.exceeds(shard_bytes, limits::SPLIT_MEMORY_ALARM_PERCENT)
        && !own.exceeds(shard_bytes, limits::MEMORY_FULL_PERCENT)
}

/// What the memory of all nodes allows.
#[derive(Clone)]
pub(crate) struct MemoryAllowance {
    pub(crate) shares: Arc<MemoryShares>,
    /// A node with replicas has no memory for further values.
    pub(crate) is_exhausted: bool,
    /// When a write needs new shares. `None` if they last until the next sample.
    expires_at: Option<Instant>,
}

#[derive(Default)]
struct KnownMemory {
    own: MemorySample,
    /// The most memory that the values on this node have taken since its start.
    value_bytes_peak: u64,
    /// An estimate of the memory of the largest replica on this node.
    largest_shard_bytes: u64,
    /// The memory of each node, as last heard. A node that is down has to fit its replicas later.
    machines: BTreeMap<NodeId, Machine>,
    /// The values of the groups on other nodes, as last heard.
    reported_bytes: BTreeMap<GroupId, u64>,
    /// The other nodes that were exhausted at the last poll.
    exhausted: Vec<NodeId>,
}

pub(crate) struct MemoryWatch {
    replicas: Arc<Replicas>,
    peers: Arc<PeerNodes>,
    machine: MachineMemory,
    /// The configured limit for the values of all shards together, or 0.
    pub(crate) configured_bytes_max: u64,
    /// Sized by the memory that the node has at its start.
    pub(crate) client_budget: Arc<ClientBudget>,
    /// Neither lock is held during I/O, or together with the other.
    known: Mutex<KnownMemory>,
    allowance: Mutex<MemoryAllowance>,
}

fn new_client_budget(machine_bytes: Option<u64>) -> Arc<ClientBudget> {
    let share = machine_bytes.map(|bytes| bytes / limits::CLIENT_MEMORY_DIVISOR);
    let bytes = share.unwrap_or(limits::CLIENT_BYTES_DEFAULT);
    ClientBudget::new(usize::try_from(bytes).unwrap_or(usize::MAX), count_undelivered)
}

#[cfg(target_os = "linux")]
fn count_undelivered(socket: &tokio::net::TcpStream) -> Option<u64> {
    switchboard_engine::internal::os::count_queued_socket_bytes(socket).ok()
}

#[cfg(not(target_os = "linux"))]
fn count_undelivered(_: &tokio::net::TcpStream) -> Option<u64> {
    None
}

impl MemoryWatch {
    pub(crate) fn new(
        replicas: &Arc<Replicas>,
        peers: &Arc<PeerNodes>,
        machine: MachineMemory,
        configured_bytes_max: u64,
    ) -> Arc<Self> {
        let shares = Arc::new(MemoryShares::undivided(VALUE_MEMORY_BYTES_MAX));
        let watch = Self {
            replicas: replicas.clone(),
            peers: peers.clone(),
            client_budget: new_client_budget(machine.total_bytes()),
            machine,
            configured_bytes_max,
            known: Mutex::default(),
            allowance: Mutex::new(MemoryAllowance {
                shares,
                is_exhausted: false,
                expires_at: None,
            }),
        };
        watch.sample_own_memory();
        Arc::new(watch)
    }

    pub(crate) fn allowance(&self) -> MemoryAllowance {
        let allowance = self.allowance.lock().clone();
        let has_expired = allowance.expires_at.is_some_and(|at| at <= Instant::now());
        if has_expired { self.divide_memory() } else { allowance }
    }

    /// The memory of a group's values. Without a replica here, it is the last report of another node.
    pub(crate) fn used_bytes(&self, group: GroupId) -> u64 {
        let own = self.replicas.raft().group(group).filter(|replica| !replica.is_new());
        let own_bytes = own.map(|replica| measure_values(&replica).bytes);
        own_bytes.or_else(|| self.known.lock().reported_bytes.get(&group).copied()).unwrap_or(0)
    }

    /// The memory of this node. `None` if the system does not tell it.
    pub(crate) fn machine_bytes(&self) -> Option<u64> {
        self.known.lock().own.machine_bytes
    }

    /// The limit for the values of all replicas on this node.
    pub(crate) fn own_bytes_max(&self) -> u64 {
        self.choose_limit(self.machine_bytes()).bytes_max
    }

    /// The limit of a node with this memory, if it has the settings of this one.
    fn choose_limit(&self, machine_bytes: Option<u64>) -> NodeMemoryLimit {
        NodeMemoryLimit::new(machine_bytes, self.configured_bytes_max)
    }

    /// Whether the values of this node, or those of the cluster, have almost reached their limit.
    pub(crate) fn is_near_limit(&self) -> bool {
        self.divide_memory().shares.is_near_limit(self.replicas.node_id())
    }

    /// The bytes that this process uses, and those of its machine. 0 stands for unknown.
    pub(crate) fn usage(&self) -> (u64, u64) {
        let own = self.known.lock().own;
        (own.resident_bytes, own.machine_bytes.unwrap_or(0))
    }

    /// Returns the peak of the values' memory. `value_bytes` may be newer than the last sample.
    pub(crate) fn update_value_peak(&self, value_bytes: u64) -> u64 {
        let peak = &mut self.known.lock().value_bytes_peak;
        *peak = value_bytes.max(*peak);
        *peak
    }

    /// The answer to the poll of another node.
    pub(crate) fn report(&self) -> v1::MemoryResponse {
        let describe = |group: &Arc<Group>| Replica {
            group: group.id(),
            value_bytes: measure_values(group).counted_bytes(),
        };
        let replicas = self.replicas.shard_replicas().iter().map(describe).collect();
        let known = self.known.lock();
        let machines = known.machines.values().copied().collect();
        v1::MemoryResponse { machines, is_exhausted: known.own.is_exhausted(), replicas }
    }

    /// The name and the text of an alarm, if the memory of this node is short.
    pub(crate) fn alarm(&self) -> Option<(&'static str, String)> {
        let KnownMemory { own, largest_shard_bytes, .. } = *self.known.lock();
        let used = own.resident_bytes >> 20;
        let total = own.machine_bytes? >> 20;
        let usage = format!("this node uses {used} of its {total} MiB of memory");
        if own.is_almost_full() {
            let effect = if own.is_exhausted() { ", so values cannot grow" } else { "" };
            Some((alarm::MEMORY, format!("{usage}{effect}: give it more, or delete data")))
        } else if is_last_chance_to_split(own, largest_shard_bytes)
            && self.replicas.active_split().is_none()
        {
            let text = format!(
                "{usage}, and soon has no room for the copy that a split needs: to grow beyond these \
                 machines, run `switchboard shard split` now"
            );
            Some((alarm::SPLIT_MEMORY, text))
        } else {
            None
        }
    }

    /// Keeps the allowance up to date. Does not return.
    pub(crate) async fn run(self: Arc<Self>) {
        let sample = async {
            loop {
                sleep(MEMORY_CHECK_INTERVAL).await;
                // These files are in the system's memory, so reading them waits for no disk.
                self.sample_own_memory();
            }
        };
        let poll = async {
            loop {
                self.poll_other_nodes().await;
                sleep(self.choose_poll_interval()).await;
            }
        };
        tokio::join!(sample, poll, self.defragment_when_due());
    }

    fn choose_poll_interval(&self) -> Duration {
        let has_all_shards = self.replicas.shard_table().iter().all(Option::is_some);
        if self.allowance.lock().shares.is_tight && !has_all_shards {
            MEMORY_TIGHT_POLL_INTERVAL
        } else {
            MEMORY_POLL_INTERVAL
        }
    }

    fn sample_own_memory(&self) {
        let replicas = self.replicas.shard_replicas();
        let value_bytes = replicas.iter().map(|it| it.shard().value_stats().memory_bytes).sum();
        let largest_shard_bytes = replicas.iter().map(|it| estimate_memory(it)).max().unwrap_or(0);
        let own = self.machine.sample(value_bytes);
        let own_machine = Machine {
            node_id: self.replicas.node_id(),
            memory_bytes: own.machine_bytes.unwrap_or(0),
            value_bytes_max: self.choose_limit(own.machine_bytes).bytes_max,
        };
        let mut known = self.known.lock();
        known.own = own;
        known.value_bytes_peak = known.value_bytes_peak.max(value_bytes);
        known.largest_shard_bytes = largest_shard_bytes;
        // A release before 0.6.0 would take a memory of 0 for true.
        known.machines.extend(own.machine_bytes.map(|_| (own_machine.node_id, own_machine)));
        drop(known);
        self.divide_memory();
    }

    fn divide_memory(&self) -> MemoryAllowance {
        let (shards, holdings) = self.replicas.read_meta(|it| (it.shards(), list_holdings(it)));
        let known = self.known.lock();
        let is_exhausted = known.own.is_exhausted() || !known.exhausted.is_empty();
        let own_limit = self.choose_limit(known.own.machine_bytes);
        let limit_of = |machine: &Machine| {
            let assumed = self.choose_limit(Some(machine.memory_bytes));
            match machine.value_bytes_max {
                0 => assumed,
                bytes_max => NodeMemoryLimit { bytes_max, ..assumed },
            }
        };
        let mut node_limits =
            BTreeMap::from_iter(known.machines.iter().map(|(id, it)| (*id, limit_of(it))));
        node_limits.insert(self.replicas.node_id(), own_limit);
        let to_usage = |(&group, &bytes)| (group, GroupUsage { bytes, has_both_halves: false });
        let mut usage = BTreeMap::from_iter(known.reported_bytes.iter().map(to_usage));
        drop(known);
        // A replica that is being filled does not show the size of its shard yet.
        let whole = self.replicas.shard_replicas().into_iter().filter(|group| !group.is_new());
        usage.extend(whole.map(|group| (group.id(), measure_values(&group))));

        let is_configured = self.configured_bytes_max != 0;
        let shares = MemoryShares::divide(
            own_limit.bytes_max,
            is_configured,
            &node_limits,
            &holdings,
            &usage,
        );
        let age_max = MEMORY_TIGHT_SHARE_AGE * shards;
        let expires_at = shares.is_tight.then(|| Instant::now() + age_max);
        let allowance = MemoryAllowance { shares: Arc::new(shares), is_exhausted, expires_at };
        self.allowance.lock().clone_from(&allowance);
        allowance
    }

    async fn poll_other_nodes(&self) {
        let own_id = self.replicas.node_id();
        let members = self.replicas.raft().known_nodes();
        let others = members.iter().map(|it| it.node_id).filter(|node| *node != own_id);
        let polls = others.map(|node| async move {
            let response = self.peers.forward(node, v1::MemoryRequest {});
            Some((node, timeout(MEMORY_POLL_INTERVAL, response).await.ok()?.ok()?))
        });
        let responses = join_all(polls).await;
        let mut known = self.known.lock();
        known.exhausted.clear();
        let mut reported_bytes = BTreeMap::new();
        for (node, response) in responses.into_iter().flatten() {
            known.exhausted.extend(response.is_exhausted.then_some(node));
            for machine in response.machines {
                // What a node says of another one may be older than what this node has heard.
                if machine.node_id == node || !known.machines.contains_key(&machine.node_id) {
                    known.machines.insert(machine.node_id, machine);
                }
            }
            for Replica { group, value_bytes } in response.replicas {
                let largest = reported_bytes.entry(group).or_insert(value_bytes);
                *largest = value_bytes.max(*largest);
            }
        }
        known.reported_bytes.extend(reported_bytes);
        known.machines.retain(|node, _| members.iter().any(|it| it.node_id == *node));
    }

    /// Frees the memory that removed values have left between the others. Does not return.
    async fn defragment_when_due(&self) {
        loop {
            sleep(MEMORY_CHECK_INTERVAL).await;
            let own = self.known.lock().own;
            let mut replicas = self.replicas.shard_replicas();
            // A trim makes further holes until it ends.
            replicas.retain(|it| own.is_almost_full() || it.shard().hand_over().is_none());
            let hole_bytes: u64 = replicas.iter().map(|it| it.shard().value_hole_bytes()).sum();
            if !own.is_defragmentation_due(hole_bytes) {
                continue;
            }
            let budget = self.replicas.raft().log().budget();
            let _hurry = own.is_almost_full().then(|| budget.hurry());
            let started = Instant::now();
            for replica in replicas {
                replica.defragment_values().await;
            }
            tracing::info!(hole_bytes, elapsed = ?started.elapsed(), "values defragmented");
        }
    }
}

fn measure_values(group: &Group) -> GroupUsage {
    let hand_over = group.shard().hand_over().filter(|it| !it.is_move());
    GroupUsage {
        bytes: group.shard().value_stats().memory_bytes,
        has_both_halves: hand_over.is_some_and(|it| it.phase != HandOverPhase::Copying),
    }
}

/// The memory that a replica needs. Only its checkpoint tells the size of a shard with messages.
#[must_use]
pub fn estimate_memory(replica: &Group) -> u64 {
    replica.shard().value_stats().memory_bytes.max(replica.shard().checkpoint_file_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_alarm_for_a_split_comes_while_a_copy_of_the_largest_shard_fits() {
        let is_last_chance = |resident_mib: u64, shard_mib: u64| {
            let mut own = MemorySample::default();
            own.machine_bytes = Some(1_000 * MIB);
            own.resident_bytes = resident_mib * MIB;
            is_last_chance_to_split(own, shard_mib * MIB)
        };
        assert!(!is_last_chance(350, 300));
        assert!(is_last_chance(400, 350));
        assert!(!is_last_chance(500, 450));
        assert!(!is_last_chance(800, 1));
    }
}
