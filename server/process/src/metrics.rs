//! The metrics recorder of the process, and its output for Prometheus.
//!
//! The macros of the crate `metrics` use a global recorder. So if several servers run in one
//! process, `/metrics` of each server shows the metrics of all servers.

mod process_metrics;

use std::sync::{Arc, OnceLock, Weak};

use metrics::{describe_gauge, gauge};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use parking_lot::Mutex;

use crate::Readiness;

pub use self::process_metrics::read_resident_bytes;

/// Buckets of histograms whose name ends in `_seconds`: 50 µs to 10 s.
const SECONDS_BUCKETS: &[f64] = &[
    0.000_05, 0.000_1, 0.000_2, 0.000_3, 0.000_5, 0.001, 0.002, 0.003, 0.005, 0.01, 0.02, 0.03,
    0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0,
];

/// Buckets of histograms whose name ends in `_items`: sizes of batches.
const ITEMS_BUCKETS: &[f64] = &[
    1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1024.0, 2048.0, 4096.0, 8192.0,
    16384.0, 65536.0,
];

static RECORDER: OnceLock<PrometheusHandle> = OnceLock::new();

/// Returns the recorder. Installs it at the first call.
pub fn recorder() -> &'static PrometheusHandle {
    RECORDER.get_or_init(|| {
        let recorder = new_recorder_builder().build_recorder();
        let handle = recorder.handle();
        if metrics::set_global_recorder(recorder).is_err() {
            tracing::warn!("/metrics will be empty: another metrics recorder is installed");
        }
        process_metrics::describe();
        handle
    })
}

fn new_recorder_builder() -> PrometheusBuilder {
    let mut builder = PrometheusBuilder::new();
    for (suffix, buckets) in [("_seconds", SECONDS_BUCKETS), ("_items", ITEMS_BUCKETS)] {
        builder = builder
            .set_buckets_for_metric(Matcher::Suffix(suffix.to_owned()), buckets)
            .expect("the lists of buckets are not empty");
    }
    builder
}

/// Returns the text of `/metrics`.
pub fn render() -> String {
    let recorder = recorder();
    process_metrics::update();
    recorder.render()
        + &render_sources()
        + &process_metrics::render_cpu_seconds().unwrap_or_default()
}

type ReportMetrics = dyn Fn() + Send + Sync;

/// The sources of all servers in this process. Locked during a scrape, so that no scrape keeps a
/// dropped source alive for another.
///
/// The global recorder keeps every series until the process ends. A source writes to a new recorder
/// each time, so a series disappears with its subject, such as a replica that has moved away.
static SOURCES: Mutex<Vec<Weak<ReportMetrics>>> = Mutex::new(Vec::new());

/// Calls `report` at each scrape, until the future is dropped. `report` describes and sets its
/// metrics with the usual macros. No other code may use their names.
pub async fn report_at_scrapes(report: impl Fn() + Send + Sync + 'static) {
    let source: Arc<ReportMetrics> = Arc::new(report);
    {
        let mut sources = SOURCES.lock();
        sources.retain(|source| source.strong_count() > 0);
        sources.push(Arc::downgrade(&source));
    }
    std::future::pending().await
}

/// Reports whether a server is ready, and the names of its alarms, until the future is dropped.
/// `server` is `store`, `chat` or `gateway`.
pub async fn report_health(
    server: &'static str,
    readiness: Readiness,
    alarm_names: impl Fn() -> Vec<&'static str> + Send + Sync + 'static,
) {
    report_at_scrapes(move || {
        describe_gauge!("switchboard_ready", "1 while /readyz answers 200, otherwise 0.");
        describe_gauge!("switchboard_alarm", "1 for each alarm that is raised.");
        gauge!("switchboard_ready", "server" => server).set(u8::from(readiness.is_ready()));
        for name in alarm_names() {
            gauge!("switchboard_alarm", "server" => server, "alarm" => name).set(1);
        }
    })
    .await;
}

/// Returns the metrics of all sources in the text format of Prometheus.
fn render_sources() -> String {
    let recorder = PrometheusBuilder::new().build_recorder();
    metrics::with_local_recorder(&recorder, || {
        for report in SOURCES.lock().iter().filter_map(Weak::upgrade) {
            report();
        }
    });
    recorder.handle().render()
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn servers_in_one_process_share_the_recorder() {
        recorder();
        recorder();
        metrics::counter!("switchboard_test_total", "server" => "a").increment(2);
        metrics::counter!("switchboard_test_total", "server" => "b").increment(3);
        metrics::histogram!("switchboard_test_seconds").record(0.000_25);
        let text = render();
        assert!(text.contains("switchboard_test_total{server=\"a\"} 2"), "{text}");
        assert!(text.contains("switchboard_test_total{server=\"b\"} 3"), "{text}");
        assert!(text.contains("switchboard_test_seconds_bucket{le=\"0.0003\"} 1"), "{text}");
        let has_memory = text.contains("process_resident_memory_bytes");
        assert_eq!(has_memory, cfg!(target_os = "linux"), "{text}");
        assert!(text.contains("process_open_fds"), "{text}");
        assert!(text.contains("# TYPE process_cpu_seconds_total counter"), "{text}");
    }

    #[test]
    fn a_series_disappears_with_its_subject_and_with_its_server() {
        let readiness = Readiness::new();
        let alarms = Arc::new(Mutex::new(vec!["clock"]));
        let names = alarms.clone();
        let mut server =
            Box::pin(report_health("a", readiness.clone(), move || names.lock().clone()));
        assert!(server.as_mut().now_or_never().is_none());
        assert!(render_sources().contains("switchboard_ready{server=\"a\"} 0\n"));
        assert!(render_sources().contains("switchboard_alarm{server=\"a\",alarm=\"clock\"} 1\n"));
        readiness.set(true);
        alarms.lock().clear();
        assert!(render_sources().contains("switchboard_ready{server=\"a\"} 1\n"));
        assert!(!render_sources().contains("switchboard_alarm"));
        drop(server);
        assert!(!render_sources().contains("switchboard_ready"));
    }
}
