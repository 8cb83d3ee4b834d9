//! C26: how fast a worker gets the values that expire under a rule.
//!
//! In the *burst*, a million values of 100 bytes expire within one second on one node. Workers take and
//! acknowledge them, and the time counts from the first expiry to the last acknowledgement. Meanwhile
//! web servers send 600 GETs and SETs a second to another namespace. In the *trickle*, 1,000 values expire
//! each second, and the delay counts from an expiry until a waiting worker has its notice.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use futures::future::select_all;
use parking_lot::Mutex;
use switchboard_engine::{AsyncValues, TakeOptions};
use switchboard_sdk::{Client, ClientOptions};
use tokio::runtime::Runtime;

use super::rebalance::traffic::{SteadyTraffic, fill_keys, latency_ms};
use super::values_redis::RESP_SETTINGS;
use crate::deployment::StoreCluster;
use crate::entry::{ReportEntry, cost, rate};
use crate::measure::{percentile, timed};
use crate::peers::redis::RedisClient;
use crate::run::BenchRun;
use crate::slow_disk::SlowDisk;

/// The database 1 of the Redis port.
const NAMESPACE: &str = "1";
const VALUE_BYTES: usize = 100;
const FILL_BATCH: u64 = 2_000;
const BURST_VALUES: u64 = 1_000_000;
const BURST_WORKERS: usize = 2;
const TRICKLE_PER_SECOND: u64 = 1_000;
const TRICKLE_SECONDS: u64 = 10;
const TAKEN_MAX: usize = 1_000;
const OTHER_KEYS: u64 = 10_000;
/// The time between the end of the writes and the first expiry. The p99 at rest is measured in it.
const REST: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(120);

const BURST_PER_SECOND_MIN: f64 = 50_000.0;
const P99_FACTOR_MAX: f64 = 3.0;
const DELAY_MS_MAX: f64 = 250.0;

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let slow_disk = SlowDisk::compile(run)?;
    let mut entries = Vec::new();
    for disk in [None, Some(&slow_disk)] {
        entries.extend(CartShop::start::<1>(run, disk)?.measure_burst(run)?);
        entries.push(CartShop::start::<1>(run, disk)?.measure_trickle(run)?);
        entries.push(CartShop::start::<3>(run, disk)?.measure_trickle(run)?);
    }
    Ok(entries)
}

/// A cluster with a rule, and a client of it.
struct CartShop {
    id: String,
    description: String,
    carts: AsyncValues,
    runtime: Runtime,
    cluster: StoreCluster,
}

impl CartShop {
    fn start<const NODES: usize>(run: &BenchRun, slow_disk: Option<&SlowDisk>) -> Result<Self> {
        let variable = slow_disk.map(SlowDisk::variable);
        let settings = Vec::from_iter(variable.into_iter().chain(RESP_SETTINGS));
        let shards = StoreCluster::DEFAULT_SHARDS;
        let cluster = StoreCluster::start_with_settings::<NODES>(run, shards, &settings)?;
        let runtime = Runtime::new()?;
        let carts = runtime.block_on(connect_and_set_rule(&cluster))?;
        let nodes = if NODES == 1 { "one node" } else { "three nodes" };
        let (id, description) = if slow_disk.is_some() {
            SlowDisk::ensure_used_by(cluster.resp_addresses()?[0])?;
            (format!("slow.{NODES}"), format!("{nodes}, slow disk"))
        } else {
            (format!("local.{NODES}"), nodes.to_owned())
        };
        Ok(Self { id, description, carts, runtime, cluster })
    }

    fn measure_burst(&self, run: &BenchRun) -> Result<[ReportEntry; 2]> {
        let Self { id, description, .. } = self;
        run.print_progress(format_args!("C26: a burst, {description}"));
        let count = run.scaled(BURST_VALUES);
        let address = self.cluster.resp_addresses()?[0];
        fill_keys(address, OTHER_KEYS)?;
        let first_expiry = self.fill(count, Duration::from_secs(1))?;
        let traffic = SteadyTraffic::start(&[address; 6], OTHER_KEYS)?;
        self.take_all(count, BURST_WORKERS)?;
        let burst = first_expiry..Instant::now();
        let requests = traffic.stop()?;

        let per_second = count as f64 / (burst.end - burst.start).as_secs_f64();
        let rest_p99 = latency_ms(&requests, first_expiry - REST / 2..first_expiry, 0.99);
        let p99 = latency_ms(&requests, burst, 0.99);
        let taken = format!("{count} values that expire at once are taken, {description}");
        let others = format!("p99 of other requests meanwhile, {description}");
        Ok([
            rate(&format!("C26.burst.{id}"), taken, per_second).target(BURST_PER_SECOND_MIN),
            cost(&format!("C26.others.{id}"), others, p99, "ms")
                .baseline("at rest", rest_p99)
                .target_times_peer(P99_FACTOR_MAX),
        ])
    }

    fn measure_trickle(&self, run: &BenchRun) -> Result<ReportEntry> {
        let Self { id, description, .. } = self;
        run.print_progress(format_args!("C26: a trickle, {description}"));
        let seconds = run.scaled_seconds(TRICKLE_SECONDS);
        let count = seconds * TRICKLE_PER_SECOND;
        self.fill(count, Duration::from_secs(seconds))?;
        let p99 = percentile(&mut self.take_all(count, 1)?, 0.99).as_secs_f64() * 1e3;
        let description = format!("from an expiry to a waiting worker, p99, {description}");
        Ok(cost(&format!("C26.delay.{id}"), description, p99, "ms").target(DELAY_MS_MAX))
    }

    /// Writes values whose expiries are spread evenly over `span`. Returns the time of the first.
    fn fill(&self, count: u64, span: Duration) -> Result<Instant> {
        // The expiries must lie after the last write, so a sample tells how long the writes take.
        let sample = count / 10;
        let ((), seconds) = timed(|| self.write(sample, |_| SystemTime::now() + TIMEOUT))?;
        let lead = Duration::from_secs_f64(seconds * 20.0) + REST;
        let first_expiry = Instant::now() + lead;
        let date = SystemTime::now() + lead;
        self.write(count, |number| date + span.mul_f64(number as f64 / count as f64))?;
        ensure!(Instant::now() + REST / 2 < first_expiry, "the writes took too long: run it again");
        Ok(first_expiry)
    }

    fn write(&self, count: u64, expiry: impl Fn(u64) -> SystemTime) -> Result<()> {
        let mut client = RedisClient::connect(self.cluster.resp_addresses()?[0])?;
        client.call(&[b"SELECT", NAMESPACE.as_bytes()])?;
        for number in 0..count {
            let key = format!("cart:{number:010}");
            let at = expiry(number).duration_since(UNIX_EPOCH)?.as_millis().to_string();
            client.push(&[b"SET", key.as_bytes(), &[b'v'; VALUE_BYTES], b"PXAT", at.as_bytes()])?;
            if number % FILL_BATCH == 0 {
                client.complete()?;
            }
        }
        client.complete()
    }

    /// Returns the delay of each notice, once `count` are acknowledged.
    fn take_all(&self, count: u64, workers: usize) -> Result<Vec<Duration>> {
        let acknowledged = AtomicU64::new(0);
        let delays = Mutex::new(Vec::new());
        let work = || async {
            while acknowledged.load(Ordering::Relaxed) < count {
                let notices = self.carts.take_expired(TakeOptions::new().max(TAKEN_MAX)).await?;
                let now = SystemTime::now().duration_since(UNIX_EPOCH)?;
                let expiries = notices.iter().map(|it| Duration::from_millis(it.expired_at_ms()));
                delays.lock().extend(expiries.map(|expiry| now.saturating_sub(expiry)));
                self.carts.ack_expired(&notices).await?;
                acknowledged.fetch_add(notices.len() as u64, Ordering::Relaxed);
            }
            anyhow::Ok(())
        };
        // The first worker that sees the end stops the others, whose takes would wait.
        let first = select_all((0..workers).map(|_| Box::pin(work())));
        let ended = self.runtime.block_on(async { tokio::time::timeout(TIMEOUT, first).await });
        ended.context("some notices are missing")?.0?;
        let delays = delays.into_inner();
        ensure!(delays.len() as u64 == count, "{count} values gave {} notices", delays.len());
        Ok(delays)
    }
}

async fn connect_and_set_rule(cluster: &StoreCluster) -> Result<AsyncValues> {
    let addresses: Vec<String> = cluster.addresses().split(',').map(str::to_owned).collect();
    let client = Client::connect(&addresses, ClientOptions::default())?;
    client.ready(TIMEOUT).await?;
    let carts = client.values().in_namespace(NAMESPACE);
    carts.keep_expired(Duration::from_hours(1)).await?;
    Ok(carts)
}
