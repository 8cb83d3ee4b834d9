//! Metrics that are read from the state of a server at each scrape.
//!
//! The global recorder keeps every series until the process ends. A source writes to a new recorder
//! each time, so a series disappears with its subject, such as a replica that has moved away.

use std::sync::{Arc, Weak};

use metrics::{describe_gauge, gauge};
use metrics_exporter_prometheus::PrometheusBuilder;
use parking_lot::Mutex;

use crate::Readiness;

type ReportMetrics = dyn Fn() + Send + Sync;

/// The sources of all servers in this process. Locked during a scrape, so that no scrape keeps a
/// dropped source alive for another.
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
pub(super) fn render() -> String {
    let recorder = PrometheusBuilder::new().build_recorder();
    metrics::with_local_recorder(&recorder, || {
        SOURCES.lock().iter().filter_map(Weak::upgrade).for_each(|report| report());
    });
    recorder.handle().render()
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn a_series_disappears_with_its_subject_and_with_its_server() {
        let readiness = Readiness::new();
        let alarms = Arc::new(Mutex::new(vec!["clock"]));
        let names = alarms.clone();
        let mut server =
            Box::pin(report_health("a", readiness.clone(), move || names.lock().clone()));
        assert!(server.as_mut().now_or_never().is_none());
        assert!(render().contains("switchboard_ready{server=\"a\"} 0\n"));
        assert!(render().contains("switchboard_alarm{server=\"a\",alarm=\"clock\"} 1\n"));
        readiness.set(true);
        alarms.lock().clear();
        assert!(render().contains("switchboard_ready{server=\"a\"} 1\n"));
        assert!(!render().contains("switchboard_alarm"));
        drop(server);
        assert!(!render().contains("switchboard_ready"));
    }
}
