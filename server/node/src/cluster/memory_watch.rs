//! Watches the real memory of this node and of the others (`docs/design/values.md`).
//!
//! The result is the default limit for values, and whether values may grow at all. Only a leader uses
//! it, and puts its decision into the log. So replicas agree even while their nodes know different
//! figures.

use std::{collections::BTreeMap, sync::Arc};

use futures::future::join_all;
use parking_lot::Mutex;
use switchboard_api::v1::{self, memory_response::Machine};
use switchboard_engine::{MachineMemory, MetaState, limits::VALUE_MEMORY_BYTES_MAX};
use switchboard_raft::NodeId;
use tokio::time::{Instant, sleep, timeout};

use super::{peers::PeerNodes, replicas::Replicas};
use crate::limits;

/// The memory of this node at one moment.
#[derive(Clone, Copy, Default)]
struct MemorySample {
    /// `None` if the system does not say it.
    machine_bytes: Option<u64>,
    resident_bytes: u64,
    value_bytes: u64,
    /// An estimate of the memory of the largest replica, which a split copies.
    largest_shard_bytes: u64,
}

impl MemorySample {
    fn exceeds(self, further_bytes: u64, percent: u64) -> bool {
        let needed = self.resident_bytes.saturating_add(further_bytes);
        self.machine_bytes.is_some_and(|total| needed > total / 100 * percent)
    }

    fn is_almost_full(self) -> bool {
        self.exceeds(0, limits::MEMORY_FULL_PERCENT)
    }

    /// A node whose memory is taken by other things must not stop the writes of the whole cluster.
    fn is_exhausted(self) -> bool {
        let values_min = self.machine_bytes.unwrap_or(0) / limits::MEMORY_VALUES_MIN_DIVISOR;
        self.is_almost_full() && self.value_bytes >= values_min
    }

    /// Whether a split fits, but soon will not.
    fn is_last_chance_to_split(self) -> bool {
        self.largest_shard_bytes >= self.resident_bytes / limits::MEMORY_VALUES_MIN_DIVISOR
            && self.exceeds(self.largest_shard_bytes, limits::SPLIT_MEMORY_ALARM_PERCENT)
            && !self.exceeds(self.largest_shard_bytes, limits::MEMORY_FULL_PERCENT)
    }
}

/// What the memory of all nodes allows.
#[derive(Clone, Copy)]
pub(crate) struct MemoryAllowance {
    /// The default limit for the values of all shards together.
    pub(crate) default_bytes_max: u64,
    /// A node with replicas has no memory for further values.
    pub(crate) is_exhausted: bool,
}

#[derive(Default)]
struct KnownMemory {
    own: MemorySample,
    /// The memory of each node, as last heard. A node that is down has to fit its replicas later.
    machine_bytes: BTreeMap<NodeId, u64>,
    /// The other nodes that were exhausted at the last poll.
    exhausted: Vec<NodeId>,
}

pub(crate) struct MemoryWatch {
    replicas: Arc<Replicas>,
    peers: Arc<PeerNodes>,
    machine: MachineMemory,
    /// Neither lock is held during I/O, or together with the other.
    known: Mutex<KnownMemory>,
    allowance: Mutex<MemoryAllowance>,
}

impl MemoryWatch {
    pub(crate) fn new(
        replicas: &Arc<Replicas>,
        peers: &Arc<PeerNodes>,
        machine: MachineMemory,
    ) -> Arc<Self> {
        let allowance =
            MemoryAllowance { default_bytes_max: VALUE_MEMORY_BYTES_MAX, is_exhausted: false };
        let watch = Self {
            replicas: replicas.clone(),
            peers: peers.clone(),
            machine,
            known: Mutex::default(),
            allowance: Mutex::new(allowance),
        };
        watch.sample_own_memory();
        Arc::new(watch)
    }

    pub(crate) fn allowance(&self) -> MemoryAllowance {
        *self.allowance.lock()
    }

    /// The bytes that this process uses, and those of its machine. 0 stands for unknown.
    pub(crate) fn usage(&self) -> (u64, u64) {
        let own = self.known.lock().own;
        (own.resident_bytes, own.machine_bytes.unwrap_or(0))
    }

    /// The answer to the poll of another node.
    pub(crate) fn report(&self) -> v1::MemoryResponse {
        let known = self.known.lock();
        let machine = |(&node_id, &memory_bytes)| Machine { node_id, memory_bytes };
        let machines = known.machine_bytes.iter().map(machine).collect();
        v1::MemoryResponse { machines, is_exhausted: known.own.is_exhausted() }
    }

    /// The name and the text of an alarm, if the memory of this node is short.
    pub(crate) fn alarm(&self) -> Option<(&'static str, String)> {
        let own = self.known.lock().own;
        let (used, total) = (own.resident_bytes >> 20, own.machine_bytes? >> 20);
        let usage = format!("this node uses {used} of its {total} MiB of memory");
        if own.is_almost_full() {
            let effect = if own.is_exhausted() { ", so values cannot grow" } else { "" };
            Some(("memory", format!("{usage}{effect}: give it more, or delete data")))
        } else if own.is_last_chance_to_split() && self.replicas.active_split().is_none() {
            let text = format!(
                "{usage}, and soon has no room for the copy that a split needs: to grow beyond these \
                 machines, run `switchboard shard split` now"
            );
            Some(("split_memory", text))
        } else {
            None
        }
    }

    /// Keeps the allowance up to date. Does not return.
    pub(crate) async fn run(self: Arc<Self>) {
        let sample = async {
            loop {
                sleep(limits::MEMORY_CHECK_INTERVAL).await;
                // These files are in the system's memory, so reading them waits for no disk.
                self.sample_own_memory();
            }
        };
        let poll = async {
            loop {
                self.poll_other_nodes().await;
                sleep(limits::MEMORY_POLL_INTERVAL).await;
            }
        };
        tokio::join!(sample, poll, self.defragment_when_due());
    }

    fn sample_own_memory(&self) {
        let mut own = MemorySample {
            machine_bytes: self.machine.total_bytes(),
            resident_bytes: self.machine.resident_bytes().unwrap_or(0),
            ..MemorySample::default()
        };
        for replica in self.replicas.shard_replicas() {
            let value_bytes = replica.shard().value_stats().memory_bytes;
            own.value_bytes += value_bytes;
            // Only its checkpoint tells the size of a shard with messages.
            let shard_bytes = value_bytes.max(replica.shard().checkpoint_file_bytes());
            own.largest_shard_bytes = own.largest_shard_bytes.max(shard_bytes);
        }
        let own_id = self.replicas.node_id();
        let (shards, counts) = self.replicas.read_meta(|it| (it.shards(), count_replicas(it)));
        let mut known = self.known.lock();
        known.own = own;
        known.machine_bytes.extend(own.machine_bytes.map(|bytes| (own_id, bytes)));
        let limit_of = |(node, count): (&NodeId, &u32)| {
            Some(default_limit(*known.machine_bytes.get(node)?, *count, shards))
        };
        let lowest = counts.iter().filter_map(limit_of).min();
        let own_limit = || own.machine_bytes.map(|bytes| default_limit(bytes, 1, 1));
        let allowance = MemoryAllowance {
            default_bytes_max: lowest.or_else(own_limit).unwrap_or(VALUE_MEMORY_BYTES_MAX),
            is_exhausted: own.is_exhausted() || !known.exhausted.is_empty(),
        };
        drop(known);
        *self.allowance.lock() = allowance;
    }

    async fn poll_other_nodes(&self) {
        let own_id = self.replicas.node_id();
        let members = self.replicas.raft().known_nodes();
        let others = members.iter().map(|it| it.node_id).filter(|node| *node != own_id);
        let polls = others.map(|node| async move {
            let response = self.peers.forward(node, v1::MemoryRequest {});
            // A node of an earlier release answers with an error.
            Some((node, timeout(limits::MEMORY_POLL_INTERVAL, response).await.ok()?.ok()?))
        });
        let responses = join_all(polls).await;
        let mut known = self.known.lock();
        known.exhausted.clear();
        for (node, response) in responses.into_iter().flatten() {
            known.exhausted.extend(response.is_exhausted.then_some(node));
            for Machine { node_id, memory_bytes } in response.machines {
                // What a node says of another one may be older than what this node has heard.
                if node_id == node || !known.machine_bytes.contains_key(&node_id) {
                    known.machine_bytes.insert(node_id, memory_bytes);
                }
            }
        }
        known.machine_bytes.retain(|node, _| members.iter().any(|it| it.node_id == *node));
    }

    /// Frees the memory that removed values have left between the others. Does not return.
    async fn defragment_when_due(&self) {
        loop {
            sleep(limits::MEMORY_CHECK_INTERVAL).await;
            let own = self.known.lock().own;
            let replicas = self.replicas.shard_replicas();
            let hole_bytes: u64 = replicas.iter().map(|it| it.shard().value_hole_bytes()).sum();
            let divisor = if own.is_almost_full() {
                limits::URGENT_HOLES_DIVISOR
            } else {
                limits::HOLES_DIVISOR
            };
            if hole_bytes < limits::HOLE_BYTES_MIN.max(own.value_bytes / divisor) {
                continue;
            }
            let started = Instant::now();
            for replica in replicas {
                replica.defragment_values().await;
            }
            tracing::info!(hole_bytes, elapsed = ?started.elapsed(), "values defragmented");
        }
    }
}

/// How many replicas of shards each node has, or is about to get.
fn count_replicas(meta: &MetaState) -> BTreeMap<NodeId, u32> {
    let placement = meta.placement();
    let placed =
        (0..meta.shards()).filter_map(|shard| placement.replicas(shard)).flatten().copied();
    let mut counts = BTreeMap::new();
    for node in placed.chain(placement.moves().map(|it| it.replica.to)) {
        *counts.entry(node).or_default() += 1;
    }
    counts
}

/// The limit for all `shards` with which a machine holds its `replicas` of them.
fn default_limit(machine_bytes: u64, replicas: u32, shards: u32) -> u64 {
    let value_bytes = MachineMemory::share_for_values(machine_bytes);
    (value_bytes / u64::from(replicas)).saturating_mul(shards.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn sample(resident_mib: u64, value_mib: u64) -> MemorySample {
        MemorySample {
            machine_bytes: Some(1_000 * MIB),
            resident_bytes: resident_mib * MIB,
            value_bytes: value_mib * MIB,
            largest_shard_bytes: value_mib * MIB,
        }
    }

    #[test]
    fn the_default_limit_grows_as_the_share_of_a_node_shrinks() {
        assert_eq!(default_limit(1_128 * MIB, 1, 1), 660 * MIB);
        assert_eq!(default_limit(1_128 * MIB, 16, 16), 660 * MIB);
        assert_eq!(default_limit(1_128 * MIB, 8, 16), 1_320 * MIB);
        assert_eq!(default_limit(100 * MIB, 1, 1), 33 * MIB);
    }

    #[test]
    fn only_a_node_that_is_full_of_values_stops_their_growth() {
        assert!(!sample(890, 500).is_exhausted());
        assert!(sample(910, 500).is_exhausted());
        assert!(!sample(910, 10).is_exhausted());
        assert!(!MemorySample { machine_bytes: None, ..sample(910, 500) }.is_exhausted());
    }

    #[test]
    fn the_alarm_for_a_split_comes_while_a_copy_of_the_largest_shard_fits() {
        assert!(!sample(350, 300).is_last_chance_to_split());
        assert!(sample(400, 350).is_last_chance_to_split());
        assert!(!sample(500, 450).is_last_chance_to_split());
        assert!(!sample(800, 1).is_last_chance_to_split());
    }
}
