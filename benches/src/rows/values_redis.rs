//! C20: `redis-benchmark` on one store node, and on three with the client at the leader or at a follower.
//!
//! A million keys have 256 bytes each. The peer is one Redis with `appendfsync always`, so both sync a write
//! before they answer. The [floor](crate::peers::floor) shows what sockets and syncs alone cost.
//!
//! On one node, growth compares with a tenth of the keys, in pipelines, where the network hides
//! least. Last, all keys expire within one second. Meanwhile one client sets and gets another key, until
//! `DBSIZE` shows that the expired keys are freed.

use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::deployment::StoreCluster;
use crate::entry::{ReportEntry, cost, load};
use crate::measure::{Throughput, percentile, timed};
use crate::peers::PeerOutcome;
use crate::peers::floor::FloorServers;
use crate::peers::redis::{DURABLE, RedisClient, RedisServer, RedisValue};
use crate::peers::value_store::{VALUE, unix_ms_after};
use crate::run::BenchRun;

const KEYS: u64 = 1_000_000;
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(120);
/// How long latencies are sampled before the expiry, and between two calls of `DBSIZE`.
const CALM_TIME: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) const RESP_SETTINGS: [(&str, &str); 1] = [("SWITCHBOARD_LISTEN_RESP", "127.0.0.1:0")];

struct RespLoad {
    command: &'static str,
    clients: u64,
    pipeline: u64,
    requests: u64,
    /// The targets of one node and of three, as multiples of the peer's rate.
    times_peer: Option<[f64; 2]>,
}

/// Reads come first, so that no checkpoint or rewrite after the writes disturbs them.
#[rustfmt::skip]
const LOADS: [RespLoad; 5] = [
    RespLoad { command: "get", clients: 50, pipeline: 1, requests: 200_000, times_peer: Some([0.9, 0.8]) },
    RespLoad { command: "get", clients: 50, pipeline: 16, requests: 1_600_000, times_peer: None },
    RespLoad { command: "set", clients: 1, pipeline: 1, requests: 6_000, times_peer: Some([1.05, 0.45]) },
    RespLoad { command: "set", clients: 50, pipeline: 1, requests: 100_000, times_peer: Some([1.2, 0.8]) },
    RespLoad { command: "set", clients: 50, pipeline: 16, requests: 640_000, times_peer: Some([1.5, 0.8]) },
];
/// The indexes of the loads with pipelines.
const GROWTH_LOADS: [usize; 2] = [1, 4];

/// The id, the description and the unit of each figure of the expiry.
const EXPIRY_FIGURES: [(&str, &str, &str); 5] = [
    ("p99", "a SET and a GET while all other keys expire, p99", "ms"),
    ("max", "a SET and a GET while all other keys expire, max", "ms"),
    ("calm", "a SET and a GET before the expiry, p99", "ms"),
    ("calm_max", "a SET and a GET before the expiry, max", "ms"),
    ("freed", "time until all expired keys are freed", "s"),
];

/// In the orders of [`LOADS`] and [`EXPIRY_FIGURES`].
struct RespFigures {
    loads: Vec<Throughput>,
    expiry: [f64; EXPIRY_FIGURES.len()],
}

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let keys = run.scaled(KEYS);
    let node =
        StoreCluster::start_with_settings::<1>(run, StoreCluster::DEFAULT_SHARDS, &RESP_SETTINGS)?;
    let server = |keys| {
        anyhow::Ok(RespServer { run, address: node.resp_addresses()?[0], pids: node.pids(), keys })
    };
    let small = server(keys / 10)?;
    small.fill()?;
    let [few_gets, few_sets] = GROWTH_LOADS.map(|index| small.measure_load(&LOADS[index]));
    let large = server(keys)?;
    let own = large.measure_filled(large.fill()?)?;
    drop(node);
    let redis = PeerOutcome::of_redis("synced", measure_redis(run, keys));
    let [at_leader, at_follower] = measure_three_nodes(run, keys)?;
    let systems = [
        ("", "one node", Some(0), &own.loads),
        (".three", "three nodes", Some(1), &at_leader),
        (".follower", "three nodes, at a follower", None, &at_follower),
    ];
    let floors = [
        (".floor", &systems[0], PeerOutcome::new("floor", measure_floor::<1>(run, keys))),
        (".floor3", &systems[1], PeerOutcome::new("floor, three", measure_floor::<3>(run, keys))),
    ];
    let mut entries = Vec::new();
    for (index, RespLoad { command, clients, pipeline, times_peer, .. }) in
        LOADS.into_iter().enumerate()
    {
        let (id, who) = match clients {
            1 => (format!("C20.{command}.alone"), "1 client".to_owned()),
            _ => (
                format!("C20.{command}.{pipeline}"),
                format!("{clients} clients with {pipeline} in flight"),
            ),
        };
        let entry = |suffix, system, figures: &[Throughput]| {
            let description = format!("{}, {who}", command.to_uppercase());
            load(&format!("{id}{suffix}"), description, figures[index]).system(system)
        };
        for (suffix, system, target, figures) in systems {
            let mut entry =
                entry(suffix, system, figures).peer(&redis, |it| it.loads[index].per_second);
            entry.peer_load = redis.figures.as_ref().ok().map(|it| it.loads[index]);
            entries.push(match times_peer.zip(target) {
                Some((times, target)) => entry.target_times_peer(times[target]),
                None => entry,
            });
        }
        for (suffix, (_, system, _, figures), floor) in &floors {
            let mut entry = entry(suffix, system, figures).peer(floor, |it| it[index].per_second);
            entry.peer_load = floor.figures.as_ref().ok().map(|it| it[index]);
            entries.push(entry);
        }
    }
    let [gets, sets] = GROWTH_LOADS.map(|index| own.loads[index]);
    entries.push(ReportEntry::tenfold_growth("C20.growth.get", "GET", few_gets?, gets));
    entries.push(ReportEntry::tenfold_growth("C20.growth.set", "SET", few_sets?, sets));
    for (index, (id, description, unit)) in EXPIRY_FIGURES.into_iter().enumerate() {
        let entry = cost(&format!("C20.expiry.{id}"), description, own.expiry[index], unit);
        entries.push(entry.peer(&redis, |it| it.expiry[index]));
    }
    Ok(entries)
}

fn measure_redis(run: &BenchRun, keys: u64) -> Result<RespFigures> {
    run.print_progress("C20: Redis");
    let scratch = run.scratch_dir()?;
    let redis = RedisServer::start(scratch.path(), DURABLE)?;
    let server = RespServer { run, address: redis.address, pids: vec![redis.pid()], keys };
    let fill_time = server.fill()?;
    redis.wait_for_rewrite(&mut redis.connect()?)?;
    server.measure_filled(fill_time)
}

/// With the client at the leader of the first shard, and at another node.
fn measure_three_nodes(run: &BenchRun, keys: u64) -> Result<[Vec<Throughput>; 2]> {
    run.print_progress("C20: three nodes");
    let cluster =
        StoreCluster::start_with_settings::<3>(run, StoreCluster::DEFAULT_SHARDS, &RESP_SETTINGS)?;
    let server = |node: usize| {
        anyhow::Ok(RespServer {
            run,
            address: cluster.resp_addresses()?[node],
            pids: cluster.pids(),
            keys,
        })
    };
    server(0)?.fill()?;
    Ok([server(0)?.measure_loads()?, server(1)?.measure_loads()?])
}

fn measure_floor<const NODES: usize>(run: &BenchRun, keys: u64) -> Result<Vec<Throughput>> {
    run.print_progress(format_args!("C20: floor with {NODES} processes"));
    let scratch = run.scratch_dir()?;
    let floor = FloorServers::start::<NODES>(scratch.path())?;
    RespServer { run, address: floor.address, pids: floor.pids(), keys }.measure_loads()
}

struct RespServer<'a> {
    run: &'a BenchRun,
    address: SocketAddr,
    pids: Vec<u32>,
    keys: u64,
}

impl RespServer<'_> {
    /// Writes every key that `redis-benchmark` asks for. Returns how long that took.
    fn fill(&self) -> Result<Duration> {
        self.run.print_progress(format_args!("C20: {} keys", self.keys));
        let mut client = RedisClient::connect(self.address)?;
        let started = Instant::now();
        client.run_batches(self.keys, |client, n| client.push(&[b"SET", &key_of(n), &VALUE]))?;
        Ok(started.elapsed())
    }

    fn measure_filled(&self, fill_time: Duration) -> Result<RespFigures> {
        Ok(RespFigures { loads: self.measure_loads()?, expiry: self.measure_expiry(fill_time)? })
    }

    fn measure_loads(&self) -> Result<Vec<Throughput>> {
        LOADS.iter().map(|load| self.measure_load(load)).collect()
    }

    fn measure_load(&self, load: &RespLoad) -> Result<Throughput> {
        let RespLoad { command, clients, pipeline, .. } = load;
        let requests = self.run.scaled(load.requests);
        let keys = self.keys;
        let bytes = VALUE.len();
        let options = format!("-t {command} -c {clients} -P {pipeline} -r {keys} -d {bytes}");
        let figures = run_benchmark(self.address, &self.pids, requests, options.split(' '))?;
        self.run.print_progress(format_args!("C20: {command}, {clients} x {pipeline}: {figures}"));
        Ok(figures)
    }

    fn measure_expiry(&self, fill_time: Duration) -> Result<[f64; EXPIRY_FIGURES.len()]> {
        let mut client = RedisClient::connect(self.address)?;
        // Setting the expiries takes about as long as the fill.
        let delay = 2 * (fill_time + CALM_TIME);
        let begins = Instant::now() + delay;
        let first_ms = unix_ms_after(delay);
        client.run_batches(self.keys, |client, n| {
            client.push(&[b"PEXPIREAT", &key_of(n), (first_ms + n % 1_000).to_string().as_bytes()])
        })?;
        ensure!(Instant::now() < begins, "setting the expiries took more than {delay:?}");
        std::thread::sleep((begins - CALM_TIME).saturating_duration_since(Instant::now()));
        let mut calm = time_calls(&mut client, begins)?;
        let mut during = Vec::new();
        let mut is_freed = false;
        while !is_freed {
            ensure!(begins.elapsed() < EXPIRY_TIMEOUT, "keys remain after {EXPIRY_TIMEOUT:?}");
            during.extend(time_calls(&mut client, Instant::now() + POLL_INTERVAL)?);
            // A pause may also hit this call.
            let (size, seconds) = timed(|| client.call(&[b"DBSIZE"]))?;
            during.push(Duration::from_secs_f64(seconds));
            is_freed = size == RedisValue::Number(1);
        }
        let freed = begins.elapsed().as_secs_f64();
        let summarize = |samples: &mut [Duration]| {
            [0.99, 1.0].map(|quantile| percentile(samples, quantile).as_secs_f64() * 1e3)
        };
        let [p99, max] = summarize(&mut during);
        let [calm_p99, calm_max] = summarize(&mut calm);
        Ok([p99, max, calm_p99, calm_max, freed])
    }
}

/// Runs `redis-benchmark`. `pids` are the processes whose CPU time counts.
fn run_benchmark<'a>(
    address: SocketAddr,
    pids: &[u32],
    requests: u64,
    arguments: impl IntoIterator<Item = &'a str>,
) -> Result<Throughput> {
    let mut benchmark = Command::new("redis-benchmark");
    let common = format!("-h {} -p {} -n {requests} --csv", address.ip(), address.port());
    benchmark.args(common.split(' ')).args(arguments).stdin(Stdio::null());
    let mut csv = String::new();
    let Throughput { cpu_us, .. } = Throughput::measure(pids, |_| {
        let output = benchmark.output().context("cannot run redis-benchmark")?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "redis-benchmark failed: {}", errors.trim());
        csv = String::from_utf8(output.stdout)?;
        Ok(requests)
    })?;
    let numbers: Vec<f64> = csv.split('"').filter_map(|field| field.parse().ok()).collect();
    let [per_second, _mean, _min, p50_ms, _p95, p99_ms, _max] = numbers[..] else {
        bail!("unexpected output of redis-benchmark: {csv}");
    };
    Ok(Throughput { per_second, cpu_us, p50_ms, p99_ms })
}

fn time_calls(client: &mut RedisClient, end: Instant) -> Result<Vec<Duration>> {
    let mut latencies = Vec::new();
    while Instant::now() < end {
        let started = Instant::now();
        client.call(&[b"SET", b"other", &VALUE])?;
        ensure!(client.call(&[b"GET", b"other"])? != RedisValue::Nil, "a value is missing");
        latencies.push(started.elapsed());
    }
    Ok(latencies)
}

/// The name that `redis-benchmark` gives a key.
fn key_of(number: u64) -> Vec<u8> {
    format!("key:{number:012}").into_bytes()
}
