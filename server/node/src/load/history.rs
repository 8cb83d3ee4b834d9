//! The sampled requests of the last minute, in slices of a few seconds.

use std::{
    collections::{BTreeMap, VecDeque},
    hash::Hash,
    net::SocketAddr,
    time::{Duration, Instant},
};

use switchboard_api::{limits::SHARDS_MAX, v1};
use switchboard_engine::internal::KeyRouting;
use switchboard_raft::NodeId;

use super::{
    busiest::{BusiestCounts, sum_busiest},
    request::{ROUTE_BITS, RequestSource, RequestTarget},
};

pub(super) const SLICE_TIME: Duration = Duration::from_secs(5);
/// The slices of a minute, with the current one.
pub(super) const SLICES: usize = 12;
/// The rate of a shard is its mean over this many slices, with the current one.
const RATE_SLICES: usize = 3;
/// The stride is chosen so that a slice gets this many samples.
const SLICE_SAMPLES: u64 = 2_048;
/// An ended slice, and the report of one node, keep this many names of each kind.
const KEPT_NAMES: usize = 64;

/// A target with its route.
type RoutedTarget = (v1::LoadTarget, u32);

struct LoadSlice {
    began_at: Instant,
    requests: u64,
    /// The requests for each of [`SHARDS_MAX`] shards, so that they stay right through a split.
    /// Empty until there is one.
    by_finest_shard: Vec<u32>,
    routes: BusiestCounts<u32>,
    keys: BusiestCounts<RoutedTarget>,
    users: BusiestCounts<RoutedTarget>,
    clients: BusiestCounts<v1::LoadClient>,
    connections: BusiestCounts<(v1::LoadClient, SocketAddr)>,
}

impl LoadSlice {
    fn new(began_at: Instant) -> Self {
        Self {
            began_at,
            requests: 0,
            by_finest_shard: Vec::new(),
            routes: BusiestCounts::default(),
            keys: BusiestCounts::default(),
            users: BusiestCounts::default(),
            clients: BusiestCounts::default(),
            connections: BusiestCounts::default(),
        }
    }

    fn add_source(&mut self, source: &RequestSource, requests: u64) {
        self.requests += requests;
        let client = source.to_client();
        if let Some(address) = source.address {
            self.connections.add((client.clone(), address), requests);
        }
        self.clients.add(client, requests);
    }

    fn add_target(&mut self, target: RequestTarget<'_>, route: u32, requests: u64) {
        self.by_finest_shard.resize(SHARDS_MAX as usize, 0);
        let count = &mut self.by_finest_shard[shard_of_route(route, SHARDS_MAX) as usize];
        *count = count.saturating_add(requests as u32);
        self.routes.add(route, requests);
        if target.key.is_some() {
            self.keys.add((target.to_message(), route), requests);
        }
        if !target.user.is_empty() {
            self.users.add((RequestTarget::user(target.user).to_message(), route), requests);
        }
    }

    fn forget_quiet_names(&mut self) {
        self.routes.keep_busiest(KEPT_NAMES);
        self.keys.keep_busiest(KEPT_NAMES);
        self.users.keep_busiest(KEPT_NAMES);
        self.clients.keep_busiest(KEPT_NAMES);
        self.connections.keep_busiest(KEPT_NAMES);
    }

    /// Each of `shards` that has had requests, with their number.
    fn count_by_shard(&self, shards: u32) -> impl Iterator<Item = (u32, u64)> {
        let chunks = self.by_finest_shard.chunks((SHARDS_MAX / shards) as usize);
        let sums = chunks.map(|counts| counts.iter().copied().map(u64::from).sum());
        (0..).zip(sums).filter(|(_, requests)| *requests > 0)
    }
}

fn shard_of_route(route: u32, shards: u32) -> u32 {
    route >> (ROUTE_BITS - shards.ilog2())
}

pub(super) struct LoadHistory {
    current: LoadSlice,
    /// The newest first.
    ended: VecDeque<LoadSlice>,
    stride: u32,
    /// The samples since the stride was set.
    samples: u64,
}

impl LoadHistory {
    pub(super) fn new(now: Instant) -> Self {
        Self { current: LoadSlice::new(now), ended: VecDeque::new(), stride: 1, samples: 0 }
    }

    /// One request in this many has to be sampled.
    pub(super) fn stride(&self) -> u32 {
        self.stride
    }

    /// Each of `targets` stands for `weight` requests.
    pub(super) fn add(
        &mut self,
        source: &RequestSource,
        targets: &[RequestTarget<'_>],
        routing: KeyRouting,
        weight: u64,
    ) {
        self.current.add_source(source, weight * targets.len() as u64);
        for target in targets {
            if let Some(route) = target.route(routing) {
                self.current.add_target(*target, route, weight);
            }
        }
        // A sudden load must not be sampled in full until the slice ends.
        self.samples += targets.len() as u64;
        if self.samples >= 2 * SLICE_SAMPLES {
            self.stride = self.stride.saturating_mul(4);
            self.samples = 0;
        }
    }

    pub(super) fn end_slice(&mut self, now: Instant) {
        let mut slice = std::mem::replace(&mut self.current, LoadSlice::new(now));
        self.stride = u32::try_from(slice.requests / SLICE_SAMPLES).unwrap_or(u32::MAX).max(1);
        self.samples = 0;
        slice.forget_quiet_names();
        self.ended.push_front(slice);
        self.ended.truncate(SLICES - 1);
    }

    /// The newest first.
    fn slices(&self) -> impl Iterator<Item = &LoadSlice> {
        std::iter::once(&self.current).chain(&self.ended)
    }

    fn find_busiest<N: Eq + Hash>(
        &self,
        counts_of: fn(&LoadSlice) -> &BusiestCounts<N>,
    ) -> Vec<(&N, u64)> {
        sum_busiest(self.slices().flat_map(|slice| counts_of(slice).iter()), KEPT_NAMES)
    }

    /// The report has no slow calls.
    pub(super) fn report(&self, node_id: NodeId, shards: u32, now: Instant) -> v1::LoadReport {
        let shards = shards.clamp(1, SHARDS_MAX);
        let describe = |((target, route), requests): (&RoutedTarget, u64)| v1::BusyTarget {
            target: Some(target.clone()),
            shard: shard_of_route(*route, shards),
            requests,
        };
        v1::LoadReport {
            requests: self.slices().map(|slice| slice.requests).sum(),
            shards: self.report_shards(shards, now),
            keys: self.find_busiest(|slice| &slice.keys).into_iter().map(describe).collect(),
            users: self.find_busiest(|slice| &slice.users).into_iter().map(describe).collect(),
            clients: self.report_clients(node_id),
            ..Default::default()
        }
    }

    fn report_shards(&self, shards: u32, now: Instant) -> Vec<v1::ShardLoad> {
        let rate_since = self.slices().take(RATE_SLICES).last().map_or(now, |it| it.began_at);
        let rate_seconds = now.saturating_duration_since(rate_since).as_secs_f64().max(1.0);
        let mut loads = BTreeMap::new();
        for (age, slice) in self.slices().enumerate() {
            for (shard, requests) in slice.count_by_shard(shards) {
                let load =
                    loads.entry(shard).or_insert(v1::ShardLoad { shard, ..Default::default() });
                load.requests += requests;
                if age < RATE_SLICES {
                    load.requests_per_second += requests as f64 / rate_seconds;
                }
            }
        }
        for (route, requests) in self.find_busiest(|slice| &slice.routes) {
            if let Some(load) = loads.get_mut(&shard_of_route(*route, shards)) {
                load.indivisible_requests = load.indivisible_requests.max(requests);
            }
        }
        loads.into_values().collect()
    }

    fn report_clients(&self, node_id: NodeId) -> Vec<v1::BusyClient> {
        let connections = self.find_busiest(|slice| &slice.connections);
        let mut clients = Vec::new();
        for (client, requests) in self.find_busiest(|slice| &slice.clients) {
            let busiest = connections.iter().find(|((owner, _), _)| owner == client);
            let busiest_connection = busiest.map(|((_, address), requests)| v1::BusyConnection {
                node_id,
                address: address.to_string(),
                requests: *requests,
            });
            let client = Some(client.clone());
            clients.push(v1::BusyClient { client, requests, busiest_connection });
        }
        clients
    }
}

#[cfg(test)]
mod tests {
    use switchboard_raft::shard_of;

    use super::*;

    fn add_key(history: &mut LoadHistory, port: u16, key: &[u8], weight: u64) {
        let address = Some(SocketAddr::from(([10, 0, 0, 1], port)));
        let source = RequestSource { interface: "redis", address, name: String::new() };
        let target = RequestTarget { key: Some(key), ..RequestTarget::default() };
        history.add(&source, &[target], KeyRouting::HashTag, weight);
    }

    #[test]
    fn rates_cover_the_last_slices_and_counts_the_last_minute() {
        let start = Instant::now();
        let mut history = LoadHistory::new(start);
        add_key(&mut history, 1, b"hot", 1_000);
        for ended in 1..=SLICES {
            let now = start + SLICE_TIME * ended as u32;
            let report = history.report(1, 1, now);
            let seconds = (SLICE_TIME * ended as u32).as_secs_f64();
            let rate = if ended <= RATE_SLICES { 1_000.0 / seconds } else { 0.0 };
            assert_eq!(report.shards[0].requests_per_second, rate);
            assert_eq!(report.keys[0].requests, 1_000);
            history.end_slice(now);
        }
        assert_eq!(history.report(1, 1, start), v1::LoadReport::default());
    }

    #[test]
    fn requests_follow_their_keys_through_a_split() {
        let mut history = LoadHistory::new(Instant::now());
        for key in [b"{alice}:a", b"{alice}:b"] {
            add_key(&mut history, 1, key, 5);
        }
        for shards in [1, 2, 16, SHARDS_MAX] {
            let report = history.report(1, shards, Instant::now());
            let [load] = report.shards[..] else { panic!("{report:?}") };
            assert_eq!([load.shard, report.keys[0].shard], [shard_of(b"alice", shards); 2]);
            assert_eq!((load.requests, load.indivisible_requests), (10, 10), "one hash tag");
        }
    }

    #[test]
    fn long_keys_are_cut_but_counted_apart() {
        let mut history = LoadHistory::new(Instant::now());
        for (end, weight) in [("a", 1), ("b", 2)] {
            add_key(&mut history, 1, format!("{{tag}}{}{end}", "é".repeat(497)).as_bytes(), weight);
        }
        let keys = history.report(1, 1, Instant::now()).keys;
        assert_eq!(Vec::from_iter(keys.iter().map(|key| key.requests)), [2, 1]);
        let target = keys[0].target.clone().unwrap();
        assert_eq!(
            (target.key.unwrap().len(), target.key_bytes),
            (127, 1_000),
            "a whole character"
        );
    }

    #[test]
    fn a_client_is_found_even_if_each_of_its_requests_has_a_new_connection() {
        let mut history = LoadHistory::new(Instant::now());
        add_key(&mut history, 7, b"key", 10);
        for port in 1_000..4_000 {
            add_key(&mut history, port, b"key", 1);
        }
        let clients = history.report(2, 1, Instant::now()).clients;
        let busiest = v1::BusyConnection { node_id: 2, address: "10.0.0.1:7".into(), requests: 10 };
        assert_eq!((clients.len(), clients[0].requests), (1, 3_010));
        assert_eq!(clients[0].busiest_connection, Some(busiest));
    }

    #[test]
    fn the_stride_rises_within_a_burst_and_falls_after_it() {
        const REQUESTS: u64 = 5_000_000;
        let mut history = LoadHistory::new(Instant::now());
        for samples_max in [12 * SLICE_SAMPLES, SLICE_SAMPLES + 1] {
            let mut samples = 0;
            while history.current.requests < REQUESTS {
                let weight = history.stride().into();
                add_key(&mut history, 1, b"key", weight);
                samples += 1;
            }
            assert!(samples <= samples_max, "{samples}");
            history.end_slice(Instant::now());
        }
        history.end_slice(Instant::now());
        assert_eq!(history.stride(), 1);
    }
}
