//! The report about idle connections, in JSON and human-readable form.

use serde::Serialize;

use crate::usage::kernel::SlabGrowth;
use crate::{ReportRows, RunReport};

/// Number of slab caches listed in the human-readable report.
const CACHES_SHOWN: usize = 5;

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
    pub(super) memory: MemoryReport,
    /// Results of the final message exchange; `None` if no messages were sent.
    pub talked: Option<RingReport>,
    /// Users whose session was found; `None` if they were not looked up.
    pub located: Option<usize>,
}

/// Memory before the connections were opened, and while they were idle.
#[derive(Debug, Serialize)]
pub(super) struct MemoryReport {
    pub(super) rss_before_bytes: Option<u64>,
    pub(super) rss_after_bytes: Option<u64>,
    /// Total growth of the kernel's slab caches, in bytes.
    pub(super) kernel_bytes: Option<i64>,
    /// The caches that have grown most.
    pub(super) kernel_caches: Vec<SlabGrowth>,
    pub(super) available_before_bytes: Option<u64>,
    pub(super) available_after_bytes: Option<u64>,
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
    pub(super) fn gateway_bytes_per_connection(&self, connections: usize) -> Option<f64> {
        let (before, after) = self.rss_before_bytes.zip(self.rss_after_bytes)?;
        (connections > 0).then(|| (after as f64 - before as f64) / connections as f64)
    }

    pub(super) fn kernel_bytes_per_connection(&self, connections: usize) -> Option<f64> {
        if connections == 0 {
            return None;
        }
        Some(self.kernel_bytes? as f64 / connections as f64)
    }
}

impl RingReport {
    pub(super) fn new(devices: usize, accepted: usize, mut delivered_us: Vec<u64>) -> RingReport {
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
