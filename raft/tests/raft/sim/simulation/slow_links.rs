//! Writes to a cluster whose followers are behind slow links.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use switchboard_engine::internal::Enqueue;
use switchboard_engine::{DeviceId, GroupId, MessageKind, internal::Command};
use switchboard_raft::NodeId;

use super::{SimConfig, Simulation};
use crate::sim::faults::FaultMix;
use crate::sim::slow_link::SlowLink;

/// 10 Mbit/s, with a round trip of 150 ms.
const SLOW_LINK: SlowLink = SlowLink { delay_ms: 75, bytes_per_ms: 1_250 };
/// After this time, the nodes have balanced leadership, and each node leads its share of the
/// groups.
const BALANCED_AFTER_MS: u64 = 12_000;
const IDLE_MS: u64 = 5_000;
const WRITE_MS: u64 = 5_000;
const BODY_BYTES: usize = 1_000;
/// Messages offered to each group per millisecond. This is more than a slow link can carry.
const OFFERED_PER_MS: u64 = 2;
/// How many messages of a group may wait for their commit. No further messages are offered
/// meanwhile.
const IN_FLIGHT_MAX: u64 = 1_000;
/// Minimum commit throughput that the test requires, as a percentage of link capacity. A group has
/// only one entry in flight, so the link is idle for a part of each round trip.
const LINK_USE_MIN_PERCENT: u64 = 60;

/// The outcomes of the writes to one group.
#[derive(Clone, Default)]
struct WriteCounters {
    in_flight: Arc<AtomicU64>,
    committed: Arc<AtomicU64>,
    failed: Arc<AtomicU64>,
}

impl Simulation {
    /// Offers messages to the leader of a group.
    fn write_to(&self, id: GroupId, counters: &WriteCounters) {
        let Some(leader) = self.leader_index(id) else { return };
        let Some(group) = self.replica(leader, id) else { return };
        for number in self.now_ms() * OFFERED_PER_MS..(self.now_ms() + 1) * OFFERED_PER_MS {
            if counters.in_flight.load(Ordering::Relaxed) >= IN_FLIGHT_MAX {
                return;
            }
            let Ok(replies) = group.propose(vec![message(number)]) else { return };
            let counters = counters.clone();
            counters.in_flight.fetch_add(1, Ordering::Relaxed);
            self.processes[leader].spawn(async move {
                let outcome = match replies.await {
                    Ok(_) => &counters.committed,
                    Err(_) => &counters.failed,
                };
                outcome.fetch_add(1, Ordering::Relaxed);
                counters.in_flight.fetch_sub(1, Ordering::Relaxed);
            });
        }
    }

    fn run_for(&mut self, ms: u64, mut each_step: impl FnMut(&Self)) {
        let end_ms = self.now_ms() + ms;
        while self.now_ms() < end_ms {
            each_step(self);
            self.step(false).expect("no invariant is violated");
        }
    }

    fn election_count(&self) -> u64 {
        self.observer.invariants.election_safety.election_count()
    }
}

fn message(number: u64) -> Command {
    let mut message_id = [0; 16];
    message_id[..8].copy_from_slice(&number.to_le_bytes());
    Command::Enqueue(Enqueue {
        to_user: Bytes::from(format!("user-{}", number % 100)),
        to_device: 1,
        message_id,
        from: DeviceId::new("sender", 1),
        ttl_ms: 1_000,
        kind: MessageKind::Content,
        body: Bytes::from(vec![b'x'; BODY_BYTES]),
    })
}

/// Runs a cluster in which these nodes are behind slow links. At first no messages are written, and
/// then more than the links can carry. Returns the commits per second for group 1 (led by node 2)
/// and group 2 (led by node 3).
fn measure_commit_rates(slow_nodes: &[NodeId]) -> BTreeMap<GroupId, u64> {
    let seed = 1;
    let fault_mix = FaultMix::Even;
    let config = SimConfig { seed, fault_ms: 0, fault_mix };
    let _guard = switchboard_raft::simulation::enter(seed);
    let mut simulation = Simulation::new(config);
    simulation.create_cluster().expect("a cluster");
    simulation.run_for(BALANCED_AFTER_MS, |_| ());
    for node in slow_nodes {
        simulation.network.slow_down(*node, SLOW_LINK);
    }
    assert_eq!([1, 2].map(|id| simulation.leader_index(id)), [Some(1), Some(2)]);
    let elections = simulation.election_count();
    simulation.run_for(IDLE_MS, |_| ());
    assert_eq!(simulation.election_count(), elections, "elections without load");

    let groups: BTreeMap<GroupId, WriteCounters> =
        [1, 2].map(|id| (id, WriteCounters::default())).into();
    simulation.run_for(WRITE_MS, |simulation| {
        groups.iter().for_each(|(id, counters)| simulation.write_to(*id, counters));
    });
    assert_eq!(simulation.election_count(), elections, "elections under load");
    let rate = |counters: WriteCounters| {
        assert_eq!(counters.failed.load(Ordering::Relaxed), 0, "failed messages");
        counters.committed.load(Ordering::Relaxed) * 1_000 / WRITE_MS
    };
    let rates = groups.into_iter().map(|(id, counters)| (id, rate(counters))).collect();
    println!("slow nodes {slow_nodes:?}: commits per second of each group: {rates:?}");
    rates
}

/// A group commits with its fast follower. The slow follower does not cause an election.
#[test]
fn one_slow_follower_does_not_slow_down_commits() {
    for (group, rate) in measure_commit_rates(&[1]) {
        let offered = OFFERED_PER_MS * 1_000;
        assert!(rate > offered * 95 / 100, "group {group}: {rate} of {offered} per second");
    }
}

/// Every commit crosses a slow link: group 1 has two slow followers, and group 2 a slow leader.
#[test]
fn two_slow_followers_slow_commits_down_to_the_rate_of_their_links() {
    let link_rate = SLOW_LINK.bytes_per_ms * 1_000 / BODY_BYTES as u64;
    for (group, rate) in measure_commit_rates(&[1, 3]) {
        let rate_min = link_rate * LINK_USE_MIN_PERCENT / 100;
        assert!(rate > rate_min, "group {group}: {rate} of {link_rate} per second");
    }
}
