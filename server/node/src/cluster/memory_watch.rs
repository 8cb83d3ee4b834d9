//! Watches the real memory of this node and of the others (`docs/design/shard.md#memory`).
//!
//! The result is how far each shard may grow. Only a leader uses it, before a command enters the log. So
//! replicas agree even while their nodes know different figures.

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
        Command, MachineMemory, MemorySample, Shard, StateMemory, limits::MEMORY_STATE_MIN_DIVISOR,
    },
};
use switchboard_raft::{Group, SplitMemory};
use switchboard_service::budget::ClientBudget;
use tokio::time::{Instant, sleep, timeout};

use super::{
    memory_alarm::{MemoryPressure, MemoryRefusal, RecentLows},
    memory_allowance::measure_group,
    memory_shares::{GroupUsage, MemoryShares, list_holdings},
    memory_sizes::MemorySizes,
    notice_limits::mark_full_namespaces,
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
/// The allocator keeps the buffers of a burst for a moment. So a state within the default limit stops growing
/// only when its process has been full for this time.
const MEMORY_BURST_TIME: Duration = Duration::from_secs(2);
/// A checkpoint or a snapshot keeps a copy of each user who changes meanwhile. So they do not yield to clients
/// while the process uses more of its memory.
const MEMORY_HURRY_PERCENT: u64 = 85;
/// A refused value counts as a refusal for at most this time.
const VALUE_REFUSAL_TIME: Duration = Duration::from_secs(60);
/// How far the log time of a full shard may lag before the leader proposes a tick.
const FULL_SHARD_TICK_MS: u64 = 1_000;

/// Whether a split fits, but soon will not. It copies a shard of `shard_bytes`.
fn is_last_chance_to_split(own: MemorySample, shard_bytes: u64, split: SplitMemory) -> bool {
    let is_tight = split.check_within(2, limits::SPLIT_MEMORY_ALARM_PERCENT).is_err()
        || own.exceeds(shard_bytes, limits::SPLIT_MEMORY_ALARM_PERCENT);
    let fits = split.check(2).is_ok() && !own.exceeds(shard_bytes, limits::MEMORY_FULL_PERCENT);
    shard_bytes >= own.resident_bytes / MEMORY_STATE_MIN_DIVISOR && is_tight && fits
}

/// A value can be refused while some room is left, which is too small for it.
#[derive(Clone, Copy)]
struct RefusedValue {
    at: Instant,
    room_bytes: i64,
}

#[derive(Default)]
struct OwnMemory {
    sample: MemorySample,
    /// Since when each sample has found the process exhausted.
    exhausted_since: Option<Instant>,
    /// The most memory that the values on this node have taken since its start.
    value_bytes_peak: u64,
    /// The memory of the largest replica on this node.
    largest_shard_bytes: u64,
    refused_value: Option<RefusedValue>,
    lows: RecentLows,
}

impl OwnMemory {
    /// Returns true if the state must stop growing.
    fn add_sample(&mut self, sample: MemorySample, now: Instant) -> bool {
        self.sample = sample;
        self.value_bytes_peak = self.value_bytes_peak.max(sample.value_bytes);
        if !sample.is_exhausted() {
            self.exhausted_since = None;
            return false;
        }
        let default_bytes = sample.machine_bytes.map_or(0, MachineMemory::share_for_state);
        let since = *self.exhausted_since.get_or_insert(now);
        sample.state_bytes > default_bytes || now >= since + MEMORY_BURST_TIME
    }
}

pub(crate) struct MemoryWatch {
    replicas: Arc<Replicas>,
    peers: Arc<PeerNodes>,
    machine: MachineMemory,
    sizes_at_start: MemorySizes,
    /// Sized by the memory that the node has at its start.
    pub(crate) client_budget: Arc<ClientBudget>,
    /// The lock is not held during I/O, or together with another one.
    own: Mutex<OwnMemory>,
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
        replicas.memory.reports.lock().configured_bytes_max = configured_bytes_max;
        let sizes_at_start = MemorySizes::load(replicas.raft(), peers);
        replicas.memory.reports.lock().machines.extend(sizes_at_start.machines());
        let watch = Self {
            replicas: replicas.clone(),
            peers: peers.clone(),
            client_budget: new_client_budget(machine.total_bytes()),
            machine,
            sizes_at_start,
            own: Mutex::default(),
        };
        watch.sample_own_memory();
        Arc::new(watch)
    }

    /// The memory of a group's values. Without a replica here, it is the last report of another node.
    pub(crate) fn used_bytes(&self, group: GroupId) -> u64 {
        let own = self.replicas.raft().group(group).filter(|replica| !replica.is_new());
        let own_bytes = own.map(|replica| replica.shard().value_stats().memory_bytes);
        let reported_bytes =
            || Some(self.replicas.memory.reports.lock().usage.get(&group)?.value_bytes);
        own_bytes.or_else(reported_bytes).unwrap_or(0)
    }

    /// The memory of this node. `None` if the system does not tell it.
    pub(crate) fn machine_bytes(&self) -> Option<u64> {
        self.own.lock().sample.machine_bytes
    }

    /// The limit for the values of all replicas on this node.
    pub(crate) fn own_bytes_max(&self) -> u64 {
        self.replicas.memory.reports.lock().own_limit().bytes_max
    }

    pub(crate) fn note_refused_value(&self) {
        let shares = self.replicas.memory_shares();
        let room_bytes = shares.state_growth_min.min(shares.value_growth_min);
        self.own.lock().refused_value = Some(RefusedValue { at: Instant::now(), room_bytes });
    }

    /// True while new data is refused. The alarm `memory` says why.
    pub(crate) fn refuses_data(&self) -> bool {
        self.find_refusal(&self.divide_memory()).is_some()
    }

    fn pressure(&self) -> MemoryPressure {
        let shares = self.divide_memory();
        let node_id = self.replicas.node_id();
        let (groups, all_groups) = self.replicas.read_meta(|meta| {
            let all_groups = meta.shard_groups().filter(|(shard, _)| meta.serves(*shard)).count();
            (list_holdings(meta).get(&node_id).map_or(0, |groups| groups.len()), all_groups)
        });
        let own_limit = self.replicas.memory.reports.lock().own_limit();
        let stored = self.replicas.shard_replicas().iter().map(|it| count_memory(it)).sum();
        let refusal = self.find_refusal(&shares);
        let own = self.own.lock();
        MemoryPressure {
            stored,
            stored_bytes_max: own_limit.state_bytes_for(groups, all_groups.max(1)),
            values_near_limit: shares.are_values_near_limit(node_id),
            growth: own.lows.measure_growth(stored),
            process: own.sample,
            refusal,
        }
    }

    fn find_refusal(&self, shares: &MemoryShares) -> Option<MemoryRefusal> {
        let room_bytes = shares.state_growth_min.min(shares.value_growth_min);
        let refuses_values = self.own.lock().refused_value.is_some_and(|refused| {
            refused.at.elapsed() < VALUE_REFUSAL_TIME && room_bytes <= refused.room_bytes
        });
        if shares.is_exhausted {
            Some(MemoryRefusal::Resident)
        } else if shares.is_state_full() || (refuses_values && room_bytes < shares.value_growth_min)
        {
            Some(MemoryRefusal::State)
        } else if refuses_values {
            Some(MemoryRefusal::Values)
        } else {
            shares.are_marks_full().then_some(MemoryRefusal::Marks)
        }
    }

    /// The bytes that this process uses, and those of its machine. 0 stands for unknown.
    pub(crate) fn usage(&self) -> (u64, u64) {
        let own = self.own.lock().sample;
        (own.resident_bytes, own.machine_bytes.unwrap_or(0))
    }

    /// Returns the peak of the values' memory. `value_bytes` may be newer than the last sample.
    pub(crate) fn update_value_peak(&self, value_bytes: u64) -> u64 {
        let peak = &mut self.own.lock().value_bytes_peak;
        *peak = value_bytes.max(*peak);
        *peak
    }

    /// The answer to the poll of another node.
    pub(crate) fn report(&self) -> v1::MemoryResponse {
        let describe = |group: &Arc<Group>| {
            let usage = measure_group(group);
            Replica {
                group: group.id(),
                value_bytes: usage.counted_value_bytes(),
                other_bytes: usage.counted_other_bytes(),
            }
        };
        let replicas = self.replicas.shard_replicas().iter().map(describe).collect();
        let reports = self.replicas.memory.reports.lock();
        let machines = reports.machines.values().copied().collect();
        v1::MemoryResponse { machines, is_exhausted: reports.is_exhausted, replicas }
    }

    /// The names and the texts of the alarms about the memory of stored data.
    pub(crate) fn alarms(&self) -> impl Iterator<Item = (&'static str, String)> + use<> {
        let shortage = self.pressure().explain().map(|text| (alarm::MEMORY, text));
        let split = self.explain_last_split().map(|text| (alarm::SPLIT_MEMORY, text));
        shortage.into_iter().chain(split)
    }

    fn explain_last_split(&self) -> Option<String> {
        let OwnMemory { sample: own, largest_shard_bytes, .. } = *self.own.lock();
        if !is_last_chance_to_split(own, largest_shard_bytes, self.replicas.raft().split_memory())
            || self.replicas.active_split().is_some()
        {
            return None;
        }
        Some(format!(
            "this node uses {} of its {} MiB of memory, and soon has no room for the copy that a split \
             needs: to grow beyond these machines, run `switchboard shard split` now",
            own.resident_bytes >> 20,
            own.machine_bytes? >> 20
        ))
    }

    /// Keeps the shares up to date. Does not return.
    pub(crate) async fn run(self: Arc<Self>) {
        let sample = async {
            let budget = self.replicas.raft().log().budget();
            loop {
                let is_short = self.own.lock().sample.exceeds(0, MEMORY_HURRY_PERCENT);
                let _hurry = is_short.then(|| budget.hurry());
                sleep(MEMORY_CHECK_INTERVAL).await;
                // These files are in the system's memory, so reading them waits for no disk.
                self.sample_own_memory();
                self.bound_copies();
                self.tick_full_shards();
                mark_full_namespaces(&self.replicas);
            }
        };
        let poll = async {
            loop {
                self.poll_other_nodes().await;
                sleep(self.choose_poll_interval()).await;
            }
        };
        let save = self.sizes_at_start.clone().keep_up_to_date(&self.replicas, &self.peers);
        tokio::join!(sample, poll, save, self.defragment_when_due());
    }

    fn choose_poll_interval(&self) -> Duration {
        let has_all_shards = self.replicas.shard_table().iter().all(Option::is_some);
        if !has_all_shards && self.replicas.memory_shares().is_tight {
            MEMORY_TIGHT_POLL_INTERVAL
        } else {
            MEMORY_POLL_INTERVAL
        }
    }

    fn sample_own_memory(&self) {
        let replicas =
            Vec::from_iter(self.replicas.shard_replicas().iter().map(|it| it.shard().memory()));
        let stored: StateMemory = replicas.iter().copied().sum();
        let sample = self.machine.sample(stored.total(), stored.values);
        self.replicas.raft().fit_to_machine(sample.machine_bytes);
        let mut own = self.own.lock();
        let is_exhausted = own.add_sample(sample, Instant::now());
        own.lows.add_sample(stored, Instant::now());
        own.largest_shard_bytes = replicas.iter().map(|it| it.total()).max().unwrap_or(0);
        drop(own);

        let mut reports = self.replicas.memory.reports.lock();
        reports.is_exhausted = is_exhausted;
        reports.own_machine_bytes = sample.machine_bytes;
        if let Some(memory_bytes) = sample.machine_bytes {
            let node_id = self.replicas.node_id();
            let value_bytes_max = reports.own_limit().bytes_max;
            reports.machines.insert(node_id, Machine { node_id, memory_bytes, value_bytes_max });
        }
        drop(reports);
        self.divide_memory();
    }

    fn divide_memory(&self) -> Arc<MemoryShares> {
        self.replicas.memory.divide(self.replicas.raft())
    }

    fn bound_copies(&self) {
        let own = self.own.lock().sample;
        let replicas = self.replicas.shard_replicas();
        Shard::bound_copies(replicas.iter().map(|it| &**it.shard()), own);
    }

    /// Only an entry forgets old message ids, and a full shard may get none.
    fn tick_full_shards(&self) {
        if self.find_refusal(&self.replicas.memory_shares()).is_none() {
            return;
        }
        for group in self.replicas.shard_replicas() {
            let is_due = group.is_leader()
                && group.shard().memory().message_ids > 0
                && group.shard().log_time_ms() + FULL_SHARD_TICK_MS <= group.log_time_now_ms();
            if is_due {
                // The next sample repeats a tick that has failed.
                drop(group.propose(vec![Command::Tick]));
            }
        }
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
        // After a restart, the replica of the meta group may not show all members yet.
        let saved = self.peers.membership();
        let all_members = || members.iter().chain(saved.iter().flat_map(|it| &it.members));
        let mut reports = self.replicas.memory.reports.lock();
        reports.is_other_exhausted = false;
        let mut usage = BTreeMap::<GroupId, GroupUsage>::new();
        for (node, response) in responses.into_iter().flatten() {
            reports.is_other_exhausted |= response.is_exhausted;
            for machine in response.machines {
                reports.add_machine(node, machine);
            }
            for Replica { group, value_bytes, other_bytes } in response.replicas {
                let largest = usage.entry(group).or_default();
                largest.value_bytes = largest.value_bytes.max(value_bytes);
                largest.other_bytes = largest.other_bytes.max(other_bytes);
            }
        }
        reports.usage.extend(usage);
        reports.machines.retain(|node, _| all_members().any(|it| it.node_id == *node));
    }

    /// Frees the memory that removed values have left between the others. Does not return.
    async fn defragment_when_due(&self) {
        loop {
            sleep(MEMORY_CHECK_INTERVAL).await;
            let own = self.own.lock().sample;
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

/// What a replica counts against the limit of its node.
fn count_memory(replica: &Group) -> StateMemory {
    let stored = replica.shard().memory();
    if measure_group(replica).has_both_halves { stored.halved() } else { stored }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_burst_that_fills_the_process_for_a_moment_stops_no_state_within_its_limit() {
        let start = Instant::now();
        let mut own = OwnMemory::default();
        let mut stops = |at_ms, resident_mib: u64, state_mib: u64| {
            let mut sample = MemorySample::default();
            sample.machine_bytes = Some(1_000 * MIB);
            sample.resident_bytes = resident_mib * MIB;
            sample.state_bytes = state_mib * MIB;
            own.add_sample(sample, start + Duration::from_millis(at_ms))
        };
        assert!(!stops(0, 950, 500) && !stops(1_900, 950, 500) && !stops(2_000, 600, 500));
        assert!(!stops(2_100, 950, 500) && stops(4_100, 950, 500));
        assert!(!stops(4_200, 890, 800) && stops(4_300, 910, 800));
    }

    #[test]
    fn the_alarm_for_a_split_comes_while_a_copy_of_the_largest_shard_fits() {
        let is_last_chance = |resident_mib: u64, shard_mib: u64| {
            let mut own = MemorySample::default();
            own.machine_bytes = Some(1_000 * MIB);
            own.resident_bytes = resident_mib * MIB;
            let mut split = SplitMemory::new(1_000 * MIB);
            split.add_replica(shard_mib * MIB, 0);
            is_last_chance_to_split(own, shard_mib * MIB, split)
        };
        assert!(!is_last_chance(350, 280));
        assert!(is_last_chance(400, 350));
        assert!(!is_last_chance(500, 450));
        assert!(!is_last_chance(800, 1));
        assert!(is_last_chance(330, 320), "the reserve of the process counts");
        assert!(!is_last_chance(420, 400), "this split would be refused");
    }
}
