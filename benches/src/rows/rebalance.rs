//! C16: what clients feel of a move, a rebalance and a split.
//!
//! Three nodes with the default settings hold 100,000 or 1,000,000 keys or waiting messages of 256 bytes.
//! Web servers send 600 GETs and SETs a second, over six connections to all three. Meanwhile a replica
//! moves to a fourth node, the leader is drained and the cluster rebalanced, and the shard splits in two.
//! A step is measured for at least three seconds. The p99 at rest is the median of three such spans.

pub(super) mod traffic;

use std::time::{Duration, Instant};

use anyhow::Result;

use self::traffic::{AnsweredRequest, SteadyTraffic, fill_keys, latency_ms};
use super::values_redis::RESP_SETTINGS;
use crate::deployment::StoreCluster;
use crate::entry::{ReportEntry, cost};
use crate::measure::median;
use crate::run::BenchRun;
use crate::slow_disk::SlowDisk;

const SPAN_SECONDS: u64 = 3;
const KEYS_BESIDE_MESSAGES: u64 = 10_000;
const FILLED_MESSAGES_PER_SECOND: u64 = 25_000;
const P99_FACTOR_MAX: f64 = 3.0;
const PAUSE_MS_MAX: f64 = 150.0;

/// The name and the commands of each step.
const STEPS: [(&str, &[&str]); 3] = [
    ("move", &["shard move 0 --from 3 --to 4"]),
    ("rebalance", &["node drain 1", "shard rebalance --yes"]),
    ("split", &["shard split --to 2 --force"]),
];

struct StoredData {
    id: &'static str,
    size: u64,
    has_messages: bool,
    has_slow_disk: bool,
}

const VARIANTS: [StoredData; 5] = [
    StoredData { id: "few", size: 100_000, has_messages: false, has_slow_disk: false },
    StoredData { id: "keys", size: 1_000_000, has_messages: false, has_slow_disk: false },
    StoredData { id: "messages", size: 1_000_000, has_messages: true, has_slow_disk: false },
    StoredData { id: "slow_keys", size: 1_000_000, has_messages: false, has_slow_disk: true },
    StoredData { id: "slow_messages", size: 1_000_000, has_messages: true, has_slow_disk: true },
];

struct MeasuredSpan {
    began_at: Instant,
    ended_at: Instant,
    /// How long the commands took.
    seconds: f64,
}

impl MeasuredSpan {
    fn of(run: &BenchRun, cluster: &StoreCluster, commands: &[&str]) -> Result<Self> {
        let began_at = Instant::now();
        commands.iter().try_for_each(|line| cluster.run_command(line))?;
        let duration = began_at.elapsed();
        let duration_min = Duration::from_secs(run.scaled_seconds(SPAN_SECONDS));
        std::thread::sleep(duration_min.saturating_sub(duration));
        Ok(Self { began_at, ended_at: Instant::now(), seconds: duration.as_secs_f64() })
    }

    fn latency_ms(&self, requests: &[AnsweredRequest], quantile: f64) -> f64 {
        latency_ms(requests, self.began_at..self.ended_at, quantile)
    }
}

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let entries: Result<Vec<_>> = VARIANTS.iter().map(|data| measure_steps(run, data)).collect();
    Ok(entries?.concat())
}

fn measure_steps(run: &BenchRun, data: &StoredData) -> Result<Vec<ReportEntry>> {
    let kind = if data.has_messages { "messages" } else { "keys" };
    let disk = if data.has_slow_disk { ", slow disk" } else { "" };
    let name = format!("{} {kind}{disk}", run.scaled(data.size));
    run.print_progress(format_args!("C16: {name}"));
    let slow_disk = data.has_slow_disk.then(|| SlowDisk::compile(run)).transpose()?;
    let settings = Vec::from_iter(slow_disk.iter().map(SlowDisk::variable).chain(RESP_SETTINGS));
    let mut cluster = StoreCluster::start_with_settings::<3>(run, 1, &settings)?;
    let addresses = cluster.resp_addresses()?;
    let keys = fill(&cluster, run.scaled(data.size), data.has_messages)?;
    cluster.add_node(run)?;

    let traffic = SteadyTraffic::start(&addresses.repeat(2), keys)?;
    let rest = || MeasuredSpan::of(run, &cluster, &[]);
    let [_warm_up, rests @ ..] = [rest()?, rest()?, rest()?, rest()?];
    let steps = STEPS.iter().map(|(_, commands)| MeasuredSpan::of(run, &cluster, commands));
    let steps = steps.collect::<Result<Vec<_>>>()?;
    let requests = traffic.stop()?;

    let rest_p99 = median(&mut rests.map(|span| span.latency_ms(&requests, 0.99)));
    let mut entries = Vec::new();
    for ((step, _), span) in STEPS.iter().zip(&steps) {
        let description = format!("{name}: p99 during a {step} of {:.0} s", span.seconds);
        let p99 = span.latency_ms(&requests, 0.99);
        let entry = cost(&format!("C16.{}.{step}", data.id), description, p99, "ms");
        entries.push(entry.baseline("at rest", rest_p99).target_times_peer(P99_FACTOR_MAX));
    }
    let pause = steps.iter().map(|span| span.latency_ms(&requests, 1.0)).fold(0.0, f64::max);
    let description = format!("{name}: the longest wait");
    entries.push(
        cost(&format!("C16.{}.pause", data.id), description, pause, "ms").target(PAUSE_MS_MAX),
    );
    Ok(entries)
}

/// Returns the number of keys.
fn fill(cluster: &StoreCluster, size: u64, has_messages: bool) -> Result<u64> {
    let keys = if has_messages { KEYS_BESIDE_MESSAGES } else { size };
    fill_keys(cluster.resp_addresses()?[0], keys)?;
    if has_messages {
        let seconds = size.div_ceil(FILLED_MESSAGES_PER_SECOND);
        let users = size / 10;
        cluster.run_command(&format!(
            "bench enqueue --rate {FILLED_MESSAGES_PER_SECOND} --seconds {seconds} --warmup 0 \
             --users {users} --size 256 --ttl 3600 --quiet"
        ))?;
    }
    Ok(keys)
}
