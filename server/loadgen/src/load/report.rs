//! The report of a load run, in JSON and human-readable form.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;
use serde::Serialize;

use super::runner::{LoadPlan, LoadResult};
use crate::usage::processes::UsageDelta;
use crate::{ReportRows, RunReport};

/// The options of a run. They are included in its report.
#[derive(Debug, Clone, Serialize)]
pub struct LoadSettings {
    /// The subcommand of `switchboard bench`.
    pub command: &'static str,
    /// What one item is: `message`, `claim`, `user` or `request`.
    pub item: &'static str,
    /// How calls travel: `stream`, `unary`, `device` or `redis`.
    pub calls: &'static str,
    /// Connections over which calls are made.
    pub connections: usize,
    /// Calls in flight on each connection.
    pub in_flight: usize,
    /// Items per call.
    pub batch: usize,
    /// Number of users that the items refer to.
    pub users: u64,
    /// Size of each message body in bytes; `None` if the items have no body.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<usize>,
}

/// The report of a run. Field names are JSON keys.
#[derive(Debug, Serialize)]
pub struct LoadReport {
    /// The options of the run.
    #[serde(flatten)]
    pub settings: LoadSettings,
    /// `closed` or `open`.
    pub r#loop: &'static str,
    /// Length of the warm-up, which is not measured.
    pub warmup_seconds: f64,
    /// Length of the measured window. If no item succeeded in time, it includes the late answers.
    pub seconds: f64,
    /// Items that succeeded within the measured window.
    pub items: u64,
    /// Items done per second.
    pub items_per_s: f64,
    /// Open loop: the requested rate.
    pub offered_per_s: Option<f64>,
    /// Number of answered calls that the latency statistics cover.
    pub calls_answered: u64,
    /// Open loop: calls that were due and never started.
    pub calls_missed: u64,
    /// Calls that were still not answered ten seconds after the end of the run.
    pub calls_unanswered: u64,
    /// Number of failed items, by status. Includes items of the warm-up.
    pub refused: BTreeMap<&'static str, u64>,
    /// Time from the moment at which a call was due until its answer.
    pub latency_ms: LatencySummary,
    /// Only for `bench message`: the time from the first attempt to send a message until the
    /// gateway had accepted it. Includes messages of the warm-up.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sent_ms: Option<LatencySummary>,
    /// Like `sent_ms`, but from the last attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub taken_ms: Option<LatencySummary>,
    /// Only for `bench message`: the number of retries caused by an overloaded server.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sent_again: Option<u64>,
    /// Only for `bench message`: accepted messages that were still undelivered after a grace period
    /// at the end of the run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub safe_and_lost: Option<usize>,
    /// The latency histogram. Each bucket is a pair: its upper bound in milliseconds, and its
    /// number of calls. The counts are not cumulative.
    pub histogram: Vec<(f64, u64)>,
    /// CPU time of all server processes per item, in microseconds.
    pub server_cpu_us_per_item: Option<f64>,
    /// CPU time of this process per item, in microseconds.
    pub client_cpu_us_per_item: Option<f64>,
    /// CPU and memory usage of each server process.
    pub servers: Vec<UsageDelta>,
}

/// Quantiles of a latency, in milliseconds.
#[derive(Debug, Clone, Default, Serialize)]
pub struct LatencySummary {
    /// The average.
    pub mean: f64,
    /// The median.
    pub p50: f64,
    /// 90 % of the calls take at most this long.
    pub p90: f64,
    /// 99 % of the calls take at most this long.
    pub p99: f64,
    /// 99.9 % of the calls take at most this long.
    pub p999: f64,
    /// The slowest call.
    pub max: f64,
}

impl LatencySummary {
    pub(crate) fn new(latency_us: &Histogram<u64>) -> LatencySummary {
        let at = |quantile: f64| latency_us.value_at_quantile(quantile) as f64 / 1e3;
        LatencySummary {
            mean: latency_us.mean() / 1e3,
            p50: at(0.5),
            p90: at(0.9),
            p99: at(0.99),
            p999: at(0.999),
            max: latency_us.max() as f64 / 1e3,
        }
    }
}

impl std::fmt::Display for LatencySummary {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let LatencySummary { mean, p50, p90, p99, p999, max } = self;
        write!(
            f,
            "mean {mean:.2}  p50 {p50:.2}  p90 {p90:.2}  p99 {p99:.2}  p99.9 {p999:.2}  max \
             {max:.2}"
        )
    }
}

impl LoadReport {
    pub(crate) fn new(settings: LoadSettings, plan: &LoadPlan, result: LoadResult) -> LoadReport {
        let LoadResult {
            totals,
            measured,
            calls_missed,
            calls_unanswered,
            servers,
            own_cpu_seconds,
        } = result;
        let seconds = measured.as_secs_f64();
        let per_item =
            |cpu_seconds: f64| (totals.items > 0).then(|| cpu_seconds * 1e6 / totals.items as f64);
        let server_cpu_us_per_item = if servers.is_empty() {
            None
        } else {
            per_item(servers.iter().map(|server| server.cpu_seconds).sum())
        };
        LoadReport {
            r#loop: if plan.items_per_second.is_some() { "open" } else { "closed" },
            warmup_seconds: plan.warmup.as_secs_f64(),
            seconds,
            items: totals.items,
            items_per_s: totals.items as f64 / seconds,
            offered_per_s: plan.items_per_second,
            calls_answered: totals.calls,
            calls_missed,
            calls_unanswered: calls_unanswered as u64,
            latency_ms: LatencySummary::new(&totals.latency_us),
            sent_ms: None,
            taken_ms: None,
            sent_again: None,
            safe_and_lost: None,
            histogram: to_report_buckets(&totals.latency_us),
            server_cpu_us_per_item,
            client_cpu_us_per_item: per_item(own_cpu_seconds),
            servers,
            refused: totals.refused,
            settings,
        }
    }
}

/// Converts the histogram to the report's buckets. Each upper bound is about 10 % higher than the
/// previous one.
fn to_report_buckets(latency_us: &Histogram<u64>) -> Vec<(f64, u64)> {
    latency_us
        .iter_log(100, 1.1)
        .map(|step| (step.value_iterated_to() as f64 / 1e3, step.count_since_last_iteration()))
        .filter(|(_, calls)| *calls > 0)
        .collect()
}

impl RunReport for LoadReport {
    fn faults(&self) -> Option<String> {
        if self.items == 0 {
            let refused: Vec<String> =
                self.refused.iter().map(|(status, items)| format!("{items} {status}")).collect();
            return Some(format!("no {} succeeded: {}", self.settings.item, refused.join(", ")));
        }
        let lost = self.safe_and_lost.filter(|lost| *lost > 0)?;
        Some(format!("{lost} accepted messages did not arrive"))
    }

    fn rows(&self) -> ReportRows {
        let settings = &self.settings;
        let item = settings.item;
        let mut rows = Vec::new();
        let mut row = |label: &str, value: String| rows.push((label.to_owned(), value));
        let shape = format!(
            "{} loop, {} connections x {} calls of {} by {}",
            self.r#loop, settings.connections, settings.in_flight, settings.batch, settings.calls
        );
        row("load", shape);
        row(&format!("{item}s per second"), format!("{:.0}", self.items_per_s));
        if let Some(offered) = self.offered_per_s {
            row("offered per second", format!("{offered:.0}"));
        }
        row("latency of a call, ms", self.latency_ms.to_string());
        if let Some(sent) = &self.sent_ms {
            row("until accepted, ms", sent.to_string());
        }
        if let Some(taken) = &self.taken_ms
            && self.sent_again > Some(0)
        {
            row("until accepted, from the last attempt, ms", taken.to_string());
        }
        if let Some(repeated) = self.sent_again.filter(|repeated| *repeated > 0) {
            row("sent again after a refusal", repeated.to_string());
        }
        if let Some(lost) = self.safe_and_lost {
            row("accepted but not delivered", lost.to_string());
        }
        for (process, us) in [
            ("servers", self.server_cpu_us_per_item),
            ("this process", self.client_cpu_us_per_item),
        ] {
            if let Some(us) = us {
                row(&format!("CPU of {process}, µs per {item}"), format!("{us:.2}"));
            }
        }
        for server in &self.servers {
            let UsageDelta { pid, name, cpu_seconds, rss_bytes, .. } = server;
            let cores = cpu_seconds / self.seconds;
            let mib = rss_bytes >> 20;
            row(&format!("{name} ({pid})"), format!("{cores:.2} cores, {mib} MiB resident"));
        }
        for (status, items) in &self.refused {
            row(&format!("{item}s refused with {status}"), items.to_string());
        }
        if self.calls_missed > 0 {
            row("calls due that never started", self.calls_missed.to_string());
        }
        if self.calls_unanswered > 0 {
            row("calls without an answer", self.calls_unanswered.to_string());
        }
        rows
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::totals::CallTotals;
    use super::*;

    fn sample_result() -> LoadResult {
        let mut totals = CallTotals::new();
        totals.items = 20_000;
        totals.calls = 200;
        for us in 1..=200 {
            totals.latency_us.saturating_record(us * 100);
        }
        let server = UsageDelta {
            pid: 7,
            name: "switchboard".to_owned(),
            cpu_seconds: 0.1,
            rss_bytes_before: 1 << 20,
            rss_bytes: 2 << 20,
        };
        LoadResult {
            totals,
            measured: Duration::from_secs(2),
            calls_missed: 3,
            calls_unanswered: 0,
            servers: vec![server],
            own_cpu_seconds: 0.2,
        }
    }

    #[test]
    fn a_report_has_rates_and_the_cost_of_an_item() {
        let settings = LoadSettings {
            command: "enqueue",
            item: "message",
            calls: "stream",
            connections: 1,
            in_flight: 2,
            batch: 100,
            users: 10,
            size: Some(256),
        };
        let plan = LoadPlan {
            warmup: Duration::ZERO,
            measured: Duration::from_secs(2),
            in_flight: 2,
            items_per_second: Some(20_000.0),
            server_pids: vec![7],
            quiet: true,
        };
        let report = LoadReport::new(settings, &plan, sample_result());
        assert_eq!(report.items_per_s, 10_000.0);
        assert_eq!(report.offered_per_s, Some(20_000.0));
        assert_eq!(report.server_cpu_us_per_item, Some(5.0));
        assert_eq!(report.client_cpu_us_per_item, Some(10.0));
        assert!((report.latency_ms.p50 - 10.0).abs() < 0.1, "{:?}", report.latency_ms);
        let counted: u64 = report.histogram.iter().map(|(_, calls)| calls).sum();
        assert_eq!(counted, 200);
        let json = serde_json::to_value(&report).unwrap();
        assert_eq!(json["command"], "enqueue");
        assert_eq!(json["loop"], "open");
        assert!(report.rows().iter().any(|(label, _)| label == "calls due that never started"));
    }
}
