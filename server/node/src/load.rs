//! What keeps this node busy: a sample of its clients' requests, and their slowest calls.
//!
//! ```text
//!  Redis, gRPC, HTTP ─┬─ one request in `stride` ─▶ history.rs ────┬─▶ report.rs: all nodes
//!                     └─ above the threshold ─────▶ slow_calls.rs ─┘
//! ```
//! Any other request reads two atomics, and takes no lock and no allocation. The stride follows the
//! load, so a quiet node counts every request.
//!
//! A request is counted at the node that the client has called, because only that node knows the
//! client. Keys and users are secrets: they must not reach the status, events, metrics or the log.

mod busiest;
mod history;
mod report;
pub(crate) mod request;
mod slow_calls;

use std::{
    cell::Cell,
    iter::StepBy,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use futures::future::join_all;
use parking_lot::Mutex;
use switchboard_api::v1;
use switchboard_engine::internal::MetaState;
use switchboard_raft::NodeId;
use switchboard_service::grpc::Caller;
use tokio::time::{sleep, timeout};

use self::{
    history::{LoadHistory, SLICE_TIME},
    request::{RequestSource, RequestTarget, TargetCopy},
    slow_calls::SlowCallLog,
};
use crate::{
    cluster::{holding::Destination, peers::PeerNodes, replicas::Replicas},
    limits::SLOW_CALL_TIME,
};

/// Maximum number of samples from one call.
const CALL_SAMPLES_MAX: usize = 64;
/// How long a report waits for another node.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Records the load of this node, and collects that of the others.
pub struct LoadMonitor {
    replicas: Arc<Replicas>,
    peers: Arc<PeerNodes>,
    /// The lock is held to add the samples of one call, to end a slice, or to build a report.
    history: Mutex<LoadHistory>,
    /// A copy of [`LoadHistory::stride`].
    stride: AtomicU32,
    /// The lock is held to add one call, or to copy some.
    slow_calls: Mutex<SlowCallLog>,
    /// A copy of [`SlowCallLog::threshold_us`], so that a shorter call need not take the lock.
    slow_threshold_us: AtomicU64,
}

/// The items of a call that are sampled.
#[derive(Clone, Copy)]
pub struct SampledItems {
    first: usize,
    len: usize,
    /// Each sampled item stands for this many.
    stride: usize,
}

impl SampledItems {
    /// Gives each of `len` items the same chance of one in `stride`.
    ///
    /// The thread's position on a circle advances by the golden ratio. Unlike a counter, it cannot
    /// fall into step with a client that repeats a pattern of commands.
    #[inline]
    fn draw(len: usize, stride: usize) -> Option<Self> {
        const GOLDEN_RATIO: u32 = 0x9e37_79b9;
        thread_local! {
            static POSITION: Cell<u32> = const { Cell::new(0) };
        }
        let position = POSITION.get().wrapping_add(GOLDEN_RATIO);
        POSITION.set(position);
        let stride = stride.max(len.div_ceil(CALL_SAMPLES_MAX));
        let first = ((u64::from(position) * stride as u64) >> u32::BITS) as usize;
        (first < len).then_some(Self { first, len, stride })
    }

    pub fn positions(self) -> StepBy<Range<usize>> {
        (self.first..self.len).step_by(self.stride)
    }
}

impl LoadMonitor {
    pub(crate) fn new(replicas: &Arc<Replicas>, peers: &Arc<PeerNodes>) -> Arc<Self> {
        let history = LoadHistory::new(Instant::now());
        let slow_calls = SlowCallLog::default();
        Arc::new(Self {
            replicas: replicas.clone(),
            peers: peers.clone(),
            stride: AtomicU32::new(history.stride()),
            history: Mutex::new(history),
            slow_threshold_us: AtomicU64::new(slow_calls.threshold_us()),
            slow_calls: Mutex::new(slow_calls),
        })
    }

    /// Chooses among the `len` items of a call. The caller passes the result to [`Self::count`].
    #[inline]
    pub fn draw(&self, len: usize) -> Option<SampledItems> {
        SampledItems::draw(len, self.stride.load(Relaxed) as usize)
    }

    /// `targets` are those of the sampled items that are requests.
    pub fn count(
        &self,
        sampled: SampledItems,
        source: &RequestSource,
        targets: &[RequestTarget<'_>],
    ) {
        let routing = self.replicas.read_meta(MetaState::key_routing);
        let mut history = self.history.lock();
        history.add(source, targets, routing, sampled.stride as u64);
        self.stride.store(history.stride(), Relaxed);
    }

    /// True if the caller has to pass such a call to [`Self::record_slow_call`].
    #[inline]
    pub fn is_slow(&self, duration: Duration) -> bool {
        duration >= SLOW_CALL_TIME
            && duration >= Duration::from_micros(self.slow_threshold_us.load(Relaxed))
    }

    pub fn record_slow_call(
        &self,
        command: &str,
        duration: Duration,
        source: &RequestSource,
        target: v1::LoadTarget,
    ) {
        let call = v1::SlowCall {
            node_id: self.replicas.node_id(),
            at_ms: self.replicas.clock().unix_ms(),
            duration_us: u64::try_from(duration.as_micros()).unwrap_or(u64::MAX),
            command: command.to_owned(),
            target: Some(target),
            client: Some(source.to_client()),
            address: source.address.map(|it| it.to_string()).unwrap_or_default(),
            ..Default::default()
        };
        self.change_slow_calls(|log| log.add(call, Instant::now()));
    }

    /// Samples the items of a call by gRPC. `caller` is `None` in the node's own process.
    #[inline]
    pub fn sample<T>(
        &self,
        caller: Option<&Caller>,
        items: &[T],
        target_of: impl Fn(&T) -> RequestTarget<'_>,
    ) {
        if let Some(sampled) = self.draw(items.len()) {
            let targets = Vec::from_iter(sampled.positions().map(|at| target_of(&items[at])));
            self.count(sampled, &RequestSource::of_caller(caller), &targets);
        }
    }

    /// Like [`Self::sample`], and times the call until the result is dropped.
    #[inline]
    pub fn begin_call<'a, T>(
        &'a self,
        method: &'static str,
        caller: Option<&'a Caller>,
        items: &[T],
        target_of: impl Fn(&T) -> RequestTarget<'_>,
    ) -> CallTimer<'a> {
        self.sample(caller, items, &target_of);
        let target = TargetCopy::new(items.first().map(target_of).unwrap_or_default());
        CallTimer { monitor: self, method, caller, target, began_at: Instant::now() }
    }

    /// Like [`Self::begin_call`], for a call with one destination. `None` unless that is a user.
    pub fn begin_call_to<'a>(
        &'a self,
        method: &'static str,
        caller: Option<&'a Caller>,
        destination: Destination<'_>,
    ) -> Option<CallTimer<'a>> {
        let Destination::UserLeader(user) = destination else { return None };
        Some(self.begin_call(method, caller, &[user], |user| RequestTarget::user(user)))
    }

    /// The slow calls of this node's clients, the newest first.
    pub fn list_slow_calls(&self) -> Vec<v1::SlowCall> {
        self.slow_calls.lock().list_newest()
    }

    pub fn forget_slow_calls(&self) {
        self.change_slow_calls(SlowCallLog::clear);
    }

    fn change_slow_calls(&self, change: impl FnOnce(&mut SlowCallLog)) {
        let mut log = self.slow_calls.lock();
        change(&mut log);
        self.slow_threshold_us.store(log.threshold_us(), Relaxed);
    }

    /// Ends one slice of the history after the other. Does not return.
    pub(crate) async fn end_slices(self: Arc<Self>) {
        loop {
            sleep(SLICE_TIME).await;
            let now = Instant::now();
            self.change_slow_calls(|log| log.end_slice(now));
            let mut history = self.history.lock();
            history.end_slice(now);
            self.stride.store(history.stride(), Relaxed);
        }
    }

    /// The load of this node's clients.
    pub fn report(&self) -> v1::LoadReport {
        let now = Instant::now();
        let shards = self.replicas.shard_count().unwrap_or(1);
        let slow_calls = self.slow_calls.lock().list_slowest(now);
        let report = self.history.lock().report(self.replicas.node_id(), shards, now);
        v1::LoadReport { slow_calls, ..report }
    }

    /// The load of all nodes of this cell. It names the nodes that do not tell theirs.
    pub async fn collect(&self) -> v1::LoadReport {
        let mut nodes = self.replicas.raft().known_nodes();
        nodes.retain(|node| node.node_id != self.replicas.node_id());
        let mut reports = join_all(nodes.iter().map(|node| self.ask_node(node.node_id))).await;
        reports.push(self.report());
        report::merge(reports)
    }

    async fn ask_node(&self, node: NodeId) -> v1::LoadReport {
        match timeout(REPORT_TIMEOUT, self.peers.forward(node, v1::GetLoadRequest {})).await {
            Ok(Ok(report)) => report,
            _ => v1::LoadReport { silent_node_ids: vec![node], ..Default::default() },
        }
    }
}

/// Records its call when it is dropped, if that was slow. So a call counts even if its client gives up.
#[must_use]
pub struct CallTimer<'a> {
    monitor: &'a LoadMonitor,
    method: &'static str,
    caller: Option<&'a Caller>,
    target: TargetCopy,
    began_at: Instant,
}

impl Drop for CallTimer<'_> {
    fn drop(&mut self) {
        let duration = self.began_at.elapsed();
        if self.monitor.is_slow(duration) {
            let source = RequestSource::of_caller(self.caller);
            self.monitor.record_slow_call(self.method, duration, &source, self.target.to_message());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The estimate for each of `kinds` calls that take turns, each with `len` items.
    fn estimate(kinds: usize, len: usize, stride: usize, rounds: usize) -> Vec<usize> {
        let mut estimates = vec![0; kinds];
        for call in 0..rounds * kinds {
            if let Some(sampled) = SampledItems::draw(len, stride) {
                assert!(sampled.positions().len() <= CALL_SAMPLES_MAX);
                estimates[call % kinds] += sampled.positions().len() * sampled.stride;
            }
        }
        estimates
    }

    #[test]
    fn each_call_of_a_repeated_pattern_gets_its_share_of_the_samples() {
        const ROUNDS: usize = 20_000;
        for (kinds, len, stride) in [(1, 1, 1), (2, 1, 64), (8, 3, 64), (5, 1_000, 1), (3, 7, 100)]
        {
            let truth = ROUNDS * len;
            for estimate in estimate(kinds, len, stride, ROUNDS) {
                assert!(estimate.abs_diff(truth) <= truth / 20, "{estimate} for {truth}");
            }
        }
        assert!(SampledItems::draw(0, 1).is_none());
    }
}
