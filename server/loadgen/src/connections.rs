//! Measures the memory that idle connections use.
//!
//! ```text
//!   this process ──stdin, stdout──▶ workers ══ connections ══▶ gateways
//!        ├── memory of the gateways and of the kernel, before and after
//!        └── at the end: messages between some devices, look-ups of all users
//! ```
//! The system limits the open files of a process, so several worker processes hold the connections.

mod idle_devices;

use std::{
    collections::{BTreeSet, HashMap},
    path::PathBuf,
    time::{Duration, Instant},
};

use clap::Args;
use futures::future::LocalBoxFuture;
use idle_devices::{IdleDevices, Login};
use rand::{RngExt as _, seq::SliceRandom as _};
use serde::{Deserialize, Serialize};
use switchboard_api::{limits::ITEMS_PER_BATCH_MAX, v1::Read};
use switchboard_device::Trust;
use switchboard_sdk::Client;
use tokio::time::sleep;

use crate::{
    LoadError, LoginTokens, ReportRows, RunReport,
    limits::{CONCURRENT_LOGINS_MAX, FAULT_EXAMPLES_MAX, IDLE_CONNECTIONS_PER_WORKER_MAX},
    load::{SourceAddresses, users::prefixed_user},
    options::{GatewayOptions, seconds},
    usage::{
        kernel::{self, SlabGrowth},
        processes,
    },
    worker::{WorkerProcess, print_report, stdin_lines},
};

/// How long messages between devices may take to arrive.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(20);
/// Interval at which workers are asked whether the messages have arrived.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The input line that tells a worker to open its connections.
const CONNECT_REQUEST: &str = "connect";
/// The input line that asks a worker for a report.
const REPORT_REQUEST: &str = "report";
/// Number of slab caches listed in the human-readable report.
const CACHES_SHOWN: usize = 5;

/// The connections to open.
#[derive(Debug, Clone, Args)]
pub struct ConnectionOptions {
    /// Number of connections
    #[arg(long = "count", value_name = "N", default_value_t = 1_000)]
    pub devices: usize,
    /// Where the devices connect.
    #[command(flatten)]
    pub gateways: GatewayOptions,
    /// Trust gateways whose certificate was signed by the CA in this PEM file [default: the CAs
    /// that the system trusts]
    #[arg(long, value_name = "FILE", env = "SWITCHBOARD_CA")]
    pub ca: Option<PathBuf>,
    /// Prefix of user names; must differ between concurrent runs
    #[arg(long = "prefix", default_value = "idle")]
    pub user_prefix: String,
    /// Number of connections that each process opens at the same time
    #[arg(long = "opening", value_name = "N", default_value_t = 64)]
    pub concurrent_logins: usize,
}

/// Options of the measurement.
#[derive(Debug, Clone, Args)]
pub struct MeasurementOptions {
    /// Gateway processes on this machine whose memory is measured
    #[arg(long = "pid", value_name = "PID[,PID]", value_delimiter = ',')]
    pub gateway_pids: Vec<u32>,
    /// Number of processes that hold the connections; 0: as many as the limit of open files
    /// requires
    #[arg(long = "processes", value_name = "N", default_value_t = 0)]
    pub worker_processes: usize,
    /// How long connections are idle before memory is read, in seconds or with a unit
    #[arg(long, value_name = "TIME", default_value = "3", value_parser = seconds)]
    pub hold: Duration,
    /// Number of random devices that send each other a message at the end
    #[arg(long = "talk", value_name = "N", default_value_t = 0)]
    pub messages: usize,
}

/// The devices of one worker process.
#[derive(Debug, Clone, Copy)]
pub struct WorkerShare {
    /// The index of the worker's first device.
    pub first_device: usize,
    /// How many devices the worker runs.
    pub devices: usize,
    /// Maximum number of connections that the worker opens concurrently.
    pub concurrent_logins: usize,
}

/// A worker's status. The worker sends it when it is ready to connect, when all its connections are
/// open, on request, and before it exits.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct WorkerReport {
    open: usize,
    failures: Vec<String>,
    /// Number of messages from this worker's devices that gateways accepted.
    accepted: usize,
    /// Latencies of the messages delivered to this worker's devices.
    delivered_us: Vec<u64>,
}

type ConnectionWorker = WorkerProcess<WorkerReport>;

/// Opens connections from worker processes and measures them. `worker_arguments` returns the
/// command-line arguments that make a child process call [`run_worker`]. If a store client is
/// given, all users are looked up at the end.
pub async fn measure_connections(
    options: &ConnectionOptions,
    measurement: &MeasurementOptions,
    tokens: &LoginTokens,
    worker_arguments: impl Fn(WorkerShare) -> Vec<String>,
    store: Option<&Client>,
) -> Result<ConnectionReport, LoadError> {
    let rss_before_bytes = resident_bytes(&measurement.gateway_pids)?;
    let slabs_before = kernel::slab_caches();
    let available_before_bytes = kernel::available_bytes();
    let start = |share| ConnectionWorker::start(&worker_arguments(share), tokens.shared_token());
    let shares = divide_among_workers(options, measurement.worker_processes);
    let mut workers = shares.into_iter().map(start).collect::<Result<Vec<_>, _>>()?;
    for worker in &mut workers {
        worker.next().await?;
    }
    let started = Instant::now();
    for worker in &mut workers {
        worker.send(CONNECT_REQUEST)?;
    }
    let mut connections = 0;
    let mut failures = Vec::new();
    for worker in &mut workers {
        let report = worker.next().await?;
        connections += report.open;
        failures.extend(report.failures.iter().cloned());
    }
    let seconds = started.elapsed().as_secs_f64();
    sleep(measurement.hold).await;
    let (kernel_bytes, kernel_caches) = kernel::slab_caches().growth_since(&slabs_before);
    let memory = MemoryReport {
        rss_before_bytes,
        rss_after_bytes: resident_bytes(&measurement.gateway_pids)?,
        kernel_bytes: (!kernel_caches.is_empty()).then_some(kernel_bytes),
        kernel_caches,
        available_before_bytes,
        available_after_bytes: kernel::available_bytes(),
    };
    let talked = match measurement.messages.min(options.devices) {
        0 | 1 => None,
        messages => Some(exchange_messages(&mut workers, options.devices, messages).await?),
    };
    let located = match store {
        Some(store) => Some(count_located(store, options).await?),
        None => None,
    };
    let processes = workers.len();
    let still_open = finish_workers(workers).await?;
    failures.truncate(FAULT_EXAMPLES_MAX);
    Ok(ConnectionReport {
        gateways: options.gateways.addresses.iter().map(ToString::to_string).collect(),
        connections,
        failed: options.devices - connections,
        failures,
        lost: connections.saturating_sub(still_open),
        processes,
        seconds,
        logins_per_second: connections as f64 / seconds,
        held_seconds: measurement.hold.as_secs_f64(),
        bytes_per_connection: memory.gateway_bytes_per_connection(connections),
        kernel_bytes_per_connection: memory.kernel_bytes_per_connection(connections),
        memory,
        talked,
        located,
    })
}

fn divide_among_workers(options: &ConnectionOptions, processes: usize) -> Vec<WorkerShare> {
    let required = options.devices.div_ceil(IDLE_CONNECTIONS_PER_WORKER_MAX).max(1);
    let processes = if processes == 0 { required } else { processes };
    let devices_each = options.devices.div_ceil(processes).max(1);
    let concurrent_logins = options.concurrent_logins.min(CONCURRENT_LOGINS_MAX / processes).max(1);
    let share = |first_device| WorkerShare {
        first_device,
        devices: devices_each.min(options.devices - first_device),
        concurrent_logins,
    };
    (0..options.devices).step_by(devices_each).map(share).collect()
}

/// Returns the total resident memory of the processes in `pids`, or `None` if `pids` is empty.
fn resident_bytes(pids: &[u32]) -> Result<Option<u64>, LoadError> {
    let usage = |pid: &u32| processes::usage(*pid).ok_or(LoadError::NoSuchProcess(*pid));
    let usages = pids.iter().map(usage).collect::<Result<Vec<_>, _>>()?;
    Ok((!usages.is_empty()).then(|| usages.iter().map(|usage| usage.rss_bytes).sum()))
}

/// Makes random devices send one message each, to the next device in a ring.
async fn exchange_messages(
    workers: &mut [ConnectionWorker],
    devices: usize,
    messages: usize,
) -> Result<RingReport, LoadError> {
    let recipients = serde_json::to_string(&build_random_ring(devices, messages))
        .map_err(|error| LoadError::Report(error.into()))?;
    for worker in workers.iter_mut() {
        worker.send(&recipients)?;
    }
    let started = Instant::now();
    loop {
        let mut accepted = 0;
        let mut delivered_us = Vec::new();
        for worker in workers.iter_mut() {
            worker.send(REPORT_REQUEST)?;
            let report = worker.next().await?;
            accepted += report.accepted;
            delivered_us.extend(&report.delivered_us);
        }
        if delivered_us.len() >= messages || started.elapsed() > DELIVERY_TIMEOUT {
            return Ok(RingReport::new(messages, accepted, delivered_us));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Arranges `len` random devices in a ring. Returns a map from each device to its recipient, the
/// next device in the ring.
fn build_random_ring(devices: usize, len: usize) -> HashMap<usize, usize> {
    let mut random = rand::rng();
    let mut chosen = BTreeSet::new();
    while chosen.len() < len {
        chosen.insert(random.random_range(0..devices));
    }
    let mut ring: Vec<usize> = chosen.into_iter().collect();
    ring.shuffle(&mut random);
    let recipients = ring.iter().cycle().skip(1);
    ring.iter().copied().zip(recipients.copied()).collect()
}

/// Counts the users for whom the store has a session.
async fn count_located(store: &Client, options: &ConnectionOptions) -> Result<usize, LoadError> {
    let mut located = 0;
    for first in (0..options.devices).step_by(ITEMS_PER_BATCH_MAX) {
        let numbers = first..options.devices.min(first + ITEMS_PER_BATCH_MAX);
        let users = numbers.map(|number| prefixed_user(&options.user_prefix, number)).collect();
        let results = store.locate(users, Read::Lease).await?.results;
        located += results.iter().filter(|result| !result.sessions.is_empty()).count();
    }
    Ok(located)
}

/// Stops the workers and returns how many connections were still open.
async fn finish_workers(mut workers: Vec<ConnectionWorker>) -> Result<usize, LoadError> {
    // All workers close their connections at the same time.
    workers.iter_mut().for_each(ConnectionWorker::finish);
    let mut open = 0;
    for worker in &mut workers {
        open += worker.next().await?.open;
    }
    Ok(open)
}

/// Opens the connections of one worker, beginning with device `first_device`, and keeps them open
/// until standard input ends.
pub fn run_worker(
    options: ConnectionOptions,
    first_device: usize,
    tokens: LoginTokens,
) -> LocalBoxFuture<'static, Result<(), LoadError>> {
    Box::pin(async move {
        let trust = options.ca.as_deref().map(Trust::authority).transpose()?;
        let sources = SourceAddresses::for_gateways(&options.gateways.addresses);
        let device_tokens = tokens.tokens(&options.user_prefix, first_device, options.devices)?;
        let mut lines = stdin_lines();
        print_report(&WorkerReport::default())?;
        if lines.recv().await.is_none() {
            return Ok(());
        }
        let login = Login { options, first_device, tokens, device_tokens, trust, sources };
        let mut devices = IdleDevices::connect(login).await;
        print_report(&devices.report())?;
        devices.failures.clear();
        while let Some(line) = lines.recv().await {
            match serde_json::from_str::<HashMap<usize, usize>>(&line) {
                Ok(recipients) => devices.send_messages(recipients),
                Err(_) => print_report(&devices.report())?,
            }
        }
        print_report(&devices.report())
    })
}

/// The report. Field names are JSON keys.
#[derive(Debug, Serialize)]
pub struct ConnectionReport {
    /// The addresses of the gateways.
    pub gateways: Vec<String>,
    /// Connections opened.
    pub connections: usize,
    /// Connections that could not be opened.
    pub failed: usize,
    /// Error messages for some of the failed connections.
    pub failures: Vec<String>,
    /// Connections that ended before the end of the run.
    pub lost: usize,
    /// Worker processes.
    pub processes: usize,
    /// How long it took to open the connections.
    pub seconds: f64,
    /// Connections opened per second.
    pub logins_per_second: f64,
    /// How long the connections were idle.
    pub held_seconds: f64,
    /// Gateway memory per connection; `None` if no gateway process was measured.
    pub bytes_per_connection: Option<f64>,
    /// Kernel memory per connection. Includes both ends of a connection if both are on this
    /// machine.
    pub kernel_bytes_per_connection: Option<f64>,
    #[serde(flatten)]
    memory: MemoryReport,
    /// Results of the final message exchange; `None` if no messages were sent.
    pub talked: Option<RingReport>,
    /// Users whose session was found; `None` if they were not looked up.
    pub located: Option<usize>,
}

/// Memory before the connections were opened, and while they were idle.
#[derive(Debug, Serialize)]
struct MemoryReport {
    rss_before_bytes: Option<u64>,
    rss_after_bytes: Option<u64>,
    /// Total growth of the kernel's slab caches, in bytes.
    kernel_bytes: Option<i64>,
    /// The caches that have grown most.
    kernel_caches: Vec<SlabGrowth>,
    available_before_bytes: Option<u64>,
    available_after_bytes: Option<u64>,
}

/// Messages that devices sent to each other in a ring.
#[derive(Debug, Serialize)]
pub struct RingReport {
    /// Devices of the ring, each of which sent one message.
    pub devices: usize,
    /// Messages accepted.
    pub accepted: usize,
    /// Messages delivered.
    pub arrived: usize,
    /// The median of the latencies.
    pub p50_ms: f64,
    /// The 99th percentile of the latency.
    pub p99_ms: f64,
    /// The highest latency.
    pub max_ms: f64,
}

impl MemoryReport {
    fn gateway_bytes_per_connection(&self, connections: usize) -> Option<f64> {
        let (before, after) = self.rss_before_bytes.zip(self.rss_after_bytes)?;
        (connections > 0).then(|| (after as f64 - before as f64) / connections as f64)
    }

    fn kernel_bytes_per_connection(&self, connections: usize) -> Option<f64> {
        if connections == 0 {
            return None;
        }
        Some(self.kernel_bytes? as f64 / connections as f64)
    }
}

impl RingReport {
    fn new(devices: usize, accepted: usize, mut delivered_us: Vec<u64>) -> RingReport {
        delivered_us.sort_unstable();
        let at = |quantile: f64| crate::quantile(&delivered_us, quantile) as f64 / 1e3;
        let p50_ms = at(0.5);
        let p99_ms = at(0.99);
        let max_ms = at(1.0);
        RingReport { devices, accepted, arrived: delivered_us.len(), p50_ms, p99_ms, max_ms }
    }
}

impl RunReport for ConnectionReport {
    fn faults(&self) -> Option<String> {
        let undelivered = self.talked.as_ref().map_or(0, |ring| ring.devices - ring.arrived);
        let unlocated = self.located.map_or(0, |located| self.connections.saturating_sub(located));
        let faults = crate::join_faults([
            (self.failed, "connections failed"),
            (self.lost, "connections were lost"),
            (undelivered, "messages did not arrive"),
            (unlocated, "devices were not found by look-ups"),
        ])?;
        let reason = self.failures.first().map(|reason| format!(": {reason}"));
        Some(faults + &reason.unwrap_or_default())
    }

    fn rows(&self) -> ReportRows {
        let mut rows = Vec::new();
        let mut row = |label: &str, value: String| rows.push((label.to_owned(), value));
        let mib = |bytes: u64| format!("{:.1} MiB", bytes as f64 / 1_048_576.0);
        let gateways = match self.gateways.as_slice() {
            [gateway] => gateway.clone(),
            several => several.len().to_string(),
        };
        row("gateways", gateways);
        row("open", self.connections.to_string());
        row("failed or lost", (self.failed + self.lost).to_string());
        row("logins per second", format!("{:.0}", self.logins_per_second));
        if let Some((each, total)) = self.bytes_per_connection.zip(self.memory.rss_after_bytes) {
            row("memory of gateways", format!("{each:.0} B each, {} in total", mib(total)));
        }
        if let Some(each) = self.kernel_bytes_per_connection {
            row("memory of the kernel", format!("{each:.0} B each"));
        }
        for growth in self.memory.kernel_caches.iter().take(CACHES_SHOWN) {
            row(&format!("  {}", growth.cache), mib(growth.bytes));
        }
        if let Some(RingReport { devices, arrived, p50_ms, p99_ms, .. }) = &self.talked {
            let value =
                format!("{arrived} of {devices} arrived, p50 {p50_ms:.2} ms, p99 {p99_ms:.2} ms");
            row("messages between devices", value);
        }
        if let Some(located) = self.located {
            row("found by look-ups", located.to_string());
        }
        rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_share_all_devices_within_their_limits() {
        let options = ConnectionOptions {
            devices: 40_000,
            gateways: GatewayOptions::default(),
            ca: None,
            user_prefix: String::new(),
            concurrent_logins: 1_000,
        };
        let shares = divide_among_workers(&options, 0);
        assert_eq!(shares.len(), 3);
        assert_eq!(shares.iter().map(|share| share.devices).sum::<usize>(), 40_000);
        for share in shares {
            assert!(share.devices <= IDLE_CONNECTIONS_PER_WORKER_MAX);
            assert_eq!(share.concurrent_logins, CONCURRENT_LOGINS_MAX / 3);
        }
        assert_eq!(divide_among_workers(&options, 5).len(), 5);
    }

    #[test]
    fn in_a_ring_each_device_sends_and_receives_once() {
        let ring = build_random_ring(50, 20);
        let recipients: BTreeSet<_> = ring.values().collect();
        assert_eq!((ring.len(), recipients.len()), (20, 20));
        assert!(ring.iter().all(|(sender, recipient)| sender != recipient));
    }
}
