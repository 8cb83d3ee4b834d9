//! What the clients of this node have done with values in each of the last seconds.
//!
//! A call is counted at the node that the client has asked, and not again at the shard's leader.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use switchboard_api::v1;

use crate::{cluster::replicas::Replicas, latencies::LatencyCounts, limits::ACTIVITY_SECONDS};

/// Number of separate counters for the traffic of values, so that event loops seldom share a lock.
const TRAFFIC_STRIPES: usize = 16;

/// Reads and writes that were answered together.
#[derive(Clone, Copy, Default)]
pub(super) struct AnsweredCalls {
    pub(super) reads: u32,
    pub(super) writes: u32,
    pub(super) hits: u32,
    pub(super) misses: u32,
}

impl AnsweredCalls {
    pub(super) fn add_read(&mut self, is_hit: bool) {
        self.reads += 1;
        if is_hit { self.hits += 1 } else { self.misses += 1 }
    }
}

#[derive(Clone, Default)]
struct TrafficCounts {
    reads: LatencyCounts,
    writes: LatencyCounts,
    hits: u64,
    misses: u64,
    expired: u64,
    refusals: u64,
    redis_clients: u32,
}

impl TrafficCounts {
    /// `later` has the newer number of clients.
    fn merge(&mut self, later: &Self) {
        self.reads.merge(&later.reads);
        self.writes.merge(&later.writes);
        self.hits += later.hits;
        self.misses += later.misses;
        self.expired += later.expired;
        self.refusals += later.refusals;
        self.redis_clients = later.redis_clients;
    }

    fn to_message(&self, seconds: usize) -> v1::ValueTraffic {
        v1::ValueTraffic {
            seconds: seconds as u32,
            reads: self.reads.total(),
            writes: self.writes.total(),
            hits: self.hits,
            misses: self.misses,
            expired: self.expired,
            refusals: self.refusals,
            read_p50_us: self.reads.quantile_us(50),
            read_p99_us: self.reads.quantile_us(99),
            write_p50_us: self.writes.quantile_us(50),
            write_p99_us: self.writes.quantile_us(99),
            redis_clients: self.redis_clients,
        }
    }
}

#[derive(Default)]
struct EndedSeconds {
    /// The oldest first.
    recent: VecDeque<(TrafficCounts, v1::ValueTraffic)>,
    /// Since the start of the node, without latencies.
    totals: v1::ValueTraffic,
}

/// The rates and latencies of values on this node.
pub struct TrafficHistory {
    /// The current second. A lock is held to count one batch of calls.
    stripes: Vec<Mutex<TrafficCounts>>,
    redis_clients: AtomicU32,
    /// The lock is held to add a second, or to read some.
    ended: Mutex<EndedSeconds>,
}

impl TrafficHistory {
    pub(super) fn new() -> Self {
        let stripes = (0..TRAFFIC_STRIPES).map(|_| Mutex::default()).collect();
        Self { stripes, redis_clients: AtomicU32::new(0), ended: Mutex::default() }
    }

    fn own_stripe(&self) -> MutexGuard<'_, TrafficCounts> {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local! {
            static STRIPE: usize = THREADS.fetch_add(1, Ordering::Relaxed) % TRAFFIC_STRIPES;
        }
        self.stripes[STRIPE.with(|stripe| *stripe)].lock()
    }

    pub(super) fn count_calls(&self, calls: AnsweredCalls, latency: Duration) {
        let mut counts = self.own_stripe();
        counts.reads.add(latency, calls.reads);
        counts.writes.add(latency, calls.writes);
        counts.hits += u64::from(calls.hits);
        counts.misses += u64::from(calls.misses);
    }

    /// Counts errors that were sent to clients.
    pub fn count_refusals(&self, count: usize) {
        if count > 0 {
            self.own_stripe().refusals += count as u64;
        }
    }

    pub fn add_redis_client(&self) {
        self.redis_clients.fetch_add(1, Ordering::Relaxed);
    }

    pub fn remove_redis_client(&self) {
        self.redis_clients.fetch_sub(1, Ordering::Relaxed);
    }

    /// Ends one second of the history after the other. Does not return.
    pub(crate) async fn record(self: Arc<Self>, replicas: Arc<Replicas>) {
        let mut expired_by_group = BTreeMap::new();
        let mut ticks = tokio::time::interval(Duration::from_secs(1));
        ticks.tick().await;
        loop {
            ticks.tick().await;
            let before = std::mem::take(&mut expired_by_group);
            let mut expired = 0;
            for group in replicas.shard_replicas() {
                let values = group.shard().count_expired_values();
                let notices = group.shard().count_dropped_notices();
                expired_by_group.insert(group.id(), (values, notices));
                // Every replica frees the value, so only one may count it.
                if group.is_leader() {
                    let (values_before, notices_before) =
                        before.get(&group.id()).copied().unwrap_or((0, 0));
                    expired += values.saturating_sub(values_before);
                    metrics::counter!("switchboard_store_dropped_notices_total")
                        .increment(notices.saturating_sub(notices_before));
                }
            }
            self.end_second(expired);
        }
    }

    fn end_second(&self, expired: u64) {
        let mut second = TrafficCounts { expired, ..TrafficCounts::default() };
        for stripe in &self.stripes {
            let counts = std::mem::take(&mut *stripe.lock());
            second.merge(&counts);
        }
        second.redis_clients = self.redis_clients.load(Ordering::Relaxed);
        let message = second.to_message(1);
        let mut ended = self.ended.lock();
        ended.totals.reads += message.reads;
        ended.totals.writes += message.writes;
        ended.totals.hits += message.hits;
        ended.totals.misses += message.misses;
        ended.totals.expired += message.expired;
        ended.totals.refusals += message.refusals;
        if ended.recent.len() == ACTIVITY_SECONDS {
            ended.recent.pop_front();
        }
        ended.recent.push_back((second, message));
    }

    /// Each of the last seconds, the oldest first.
    pub fn list_seconds(&self) -> Vec<v1::ValueTraffic> {
        self.ended.lock().recent.iter().map(|(_, message)| *message).collect()
    }

    /// The last `seconds` together, or fewer on a node that has just started.
    pub fn sum_of_last(&self, seconds: usize) -> v1::ValueTraffic {
        let ended = self.ended.lock();
        let seconds = seconds.min(ended.recent.len());
        let mut sum = TrafficCounts::default();
        for (counts, _) in ended.recent.range(ended.recent.len() - seconds..) {
            sum.merge(counts);
        }
        sum.to_message(seconds)
    }

    /// The counts since the start of the node, without latencies.
    pub fn totals(&self) -> v1::ValueTraffic {
        self.ended.lock().totals
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seconds_are_summed_with_the_quantiles_of_all_their_calls() {
        let history = TrafficHistory::new();
        let reads = AnsweredCalls { reads: 90, hits: 60, misses: 30, writes: 0 };
        history.count_calls(reads, Duration::from_millis(1));
        history.add_redis_client();
        history.end_second(3);
        let slow = AnsweredCalls { reads: 10, writes: 2, ..AnsweredCalls::default() };
        history.count_calls(slow, Duration::from_millis(400));
        history.count_refusals(1);
        history.end_second(0);

        let sum = history.sum_of_last(5);
        assert_eq!((sum.seconds, sum.reads, sum.writes, sum.redis_clients), (2, 100, 2, 1));
        assert_eq!((sum.hits, sum.misses, sum.expired, sum.refusals), (60, 30, 3, 1));
        assert_eq!((sum.read_p50_us, sum.read_p99_us), (960, 393_216));
        assert_eq!(history.sum_of_last(1).reads, 10);

        (0..ACTIVITY_SECONDS).for_each(|_| history.end_second(0));
        assert!(history.list_seconds().iter().all(|second| second.reads == 0));
        assert_eq!(history.totals().reads, 100);
    }
}
