//! C20: `redis-benchmark` with 50 clients on one store node, with and without pipelines.
//!
//! A million keys have 256 bytes each. The peer is Redis with `appendfsync always`, so both sync a write
//! before they answer. Growth compares with a tenth of the keys, in pipelines, where the network hides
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
use crate::peers::redis::{DURABLE, RedisClient, RedisServer, RedisValue};
use crate::peers::value_store::{VALUE, unix_ms_after};
use crate::run::BenchRun;

const KEYS: u64 = 1_000_000;
const SHARDS: u32 = 16;
const CLIENTS: u64 = 50;
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(120);
/// How long latencies are sampled before the expiry, and between two calls of `DBSIZE`.
const CALM_TIME: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

struct RespLoad {
    command: &'static str,
    pipeline: u64,
    requests: u64,
    times_peer: f64,
}

/// Reads come first, so that no checkpoint or rewrite after the writes disturbs them.
const LOADS: [RespLoad; 4] = [
    RespLoad { command: "get", pipeline: 1, requests: 200_000, times_peer: 1.0 },
    RespLoad { command: "get", pipeline: 16, requests: 1_600_000, times_peer: 1.0 },
    RespLoad { command: "set", pipeline: 1, requests: 100_000, times_peer: 1.5 },
    RespLoad { command: "set", pipeline: 16, requests: 640_000, times_peer: 1.5 },
];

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
    let settings = [("SWITCHBOARD_LISTEN_RESP", "127.0.0.1:0")];
    let node = StoreCluster::start_with_settings::<1>(run, SHARDS, &settings)?;
    let fill = |keys| FilledServer::fill(run, node.resp_address()?, node.pids()[0], keys);
    let small = fill(keys / 10)?;
    let (few_gets, few_sets) = (small.measure_load(&LOADS[1])?, small.measure_load(&LOADS[3])?);
    let own = fill(keys)?.measure()?;
    drop(node);
    let redis = PeerOutcome::new("Redis, synced", measure_redis(run, keys));
    let mut entries = Vec::new();
    for (index, RespLoad { command, pipeline, times_peer, .. }) in LOADS.into_iter().enumerate() {
        let description =
            format!("{}, {CLIENTS} clients with {pipeline} in flight", command.to_uppercase());
        let mut entry = load(&format!("C20.{command}.{pipeline}"), description, own.loads[index]);
        entry.peer_load = redis.figures.as_ref().ok().map(|it| it.loads[index]);
        entries.push(
            entry.peer(&redis, |it| it.loads[index].per_second).target_times_peer(times_peer),
        );
    }
    entries.push(ReportEntry::tenfold_growth("C20.growth.get", "GET", few_gets, own.loads[1]));
    entries.push(ReportEntry::tenfold_growth("C20.growth.set", "SET", few_sets, own.loads[3]));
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
    let filled = FilledServer::fill(run, redis.address, redis.pid(), keys)?;
    redis.wait_for_rewrite(&mut redis.connect()?)?;
    filled.measure()
}

/// A server that has every key that `redis-benchmark` asks for.
struct FilledServer<'a> {
    run: &'a BenchRun,
    address: SocketAddr,
    pid: u32,
    keys: u64,
    fill_time: Duration,
}

impl<'a> FilledServer<'a> {
    fn fill(run: &'a BenchRun, address: SocketAddr, pid: u32, keys: u64) -> Result<Self> {
        run.print_progress(format_args!("C20: {keys} keys"));
        let (mut client, started) = (RedisClient::connect(address)?, Instant::now());
        client.run_batches(keys, |client, n| client.push(&[b"SET", &key_of(n), &VALUE]))?;
        Ok(Self { run, address, pid, keys, fill_time: started.elapsed() })
    }

    fn measure(&self) -> Result<RespFigures> {
        let loads = LOADS.iter().map(|load| self.measure_load(load)).collect::<Result<_>>()?;
        Ok(RespFigures { loads, expiry: self.measure_expiry()? })
    }

    fn measure_load(&self, load: &RespLoad) -> Result<Throughput> {
        let RespLoad { command, pipeline, .. } = load;
        let (host, port) = (self.address.ip(), self.address.port());
        let (requests, keys, bytes) = (self.run.scaled(load.requests), self.keys, VALUE.len());
        let arguments = format!(
            "-h {host} -p {port} -t {command} -c {CLIENTS} -P {pipeline} -n {requests} -r {keys} \
             -d {bytes} --csv"
        );
        let mut csv = String::new();
        let Throughput { cpu_us, .. } = Throughput::measure(&[self.pid], |_| {
            let mut benchmark = Command::new("redis-benchmark");
            let output = benchmark.args(arguments.split(' ')).stdin(Stdio::null()).output();
            let output = output.context("cannot run redis-benchmark")?;
            let errors = String::from_utf8_lossy(&output.stderr);
            ensure!(output.status.success(), "redis-benchmark failed: {}", errors.trim());
            csv = String::from_utf8(output.stdout)?;
            Ok(requests)
        })?;
        let numbers: Vec<f64> = csv.split('"').filter_map(|field| field.parse().ok()).collect();
        let [per_second, _mean, _min, p50_ms, _p95, p99_ms, _max] = numbers[..] else {
            bail!("unexpected output of redis-benchmark: {csv}");
        };
        let figures = Throughput { per_second, cpu_us, p50_ms, p99_ms };
        self.run.print_progress(format_args!("C20: {command}, {pipeline} in flight: {figures}"));
        Ok(figures)
    }

    fn measure_expiry(&self) -> Result<[f64; EXPIRY_FIGURES.len()]> {
        let mut client = RedisClient::connect(self.address)?;
        // Setting the expiries takes about as long as the fill.
        let delay = 2 * (self.fill_time + CALM_TIME);
        let (begins, first_ms) = (Instant::now() + delay, unix_ms_after(delay));
        client.run_batches(self.keys, |client, n| {
            client.push(&[b"PEXPIREAT", &key_of(n), (first_ms + n % 1_000).to_string().as_bytes()])
        })?;
        ensure!(Instant::now() < begins, "setting the expiries took more than {delay:?}");
        std::thread::sleep((begins - CALM_TIME).saturating_duration_since(Instant::now()));
        let (mut calm, mut during) = (time_calls(&mut client, begins)?, Vec::new());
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
        let ([p99, max], [calm_p99, calm_max]) = (summarize(&mut during), summarize(&mut calm));
        Ok([p99, max, calm_p99, calm_max, freed])
    }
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
