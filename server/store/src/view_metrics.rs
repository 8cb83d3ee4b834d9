//! The view of the cluster as metrics. One node reports them, so that the cluster is asked only once.

use std::sync::Arc;

use metrics::{describe_gauge, gauge};
use parking_lot::Mutex;
use switchboard_admin::{
    Admin,
    view::{ClusterProblem, Severity, find_problems, summary::StoreSummary},
};
use switchboard_process::metrics::report_at_scrapes;

use crate::limits::METRICS_VIEW_INTERVAL;

/// Does not return.
pub(crate) async fn report_view(admin: Arc<Admin>) {
    let latest = Arc::new(Mutex::new(None));
    let scraped = latest.clone();
    let report = report_at_scrapes(move || {
        if let Some((store, problems)) = &*scraped.lock() {
            set_gauges(store, Vec::as_slice(problems));
        }
    });
    let collect = async {
        loop {
            tokio::time::sleep(METRICS_VIEW_INTERVAL).await;
            let mut figures = None;
            if admin.history_keeper.is_spokesman() {
                let view = admin.collect_view().await;
                figures = Some((view.store.clone(), find_problems(&view)));
            }
            *latest.lock() = figures;
        }
    };
    tokio::join!(report, collect);
}

fn set_gauges(store: &StoreSummary, problems: &[ClusterProblem]) {
    describe_gauge!("switchboard_cluster_problems", "Problems of the cluster, by severity.");
    for (severity, label) in [
        (Severity::Critical, "critical"),
        (Severity::Warning, "warning"),
        (Severity::Notice, "notice"),
    ] {
        let count = problems.iter().filter(|problem| problem.severity == severity).count();
        gauge!("switchboard_cluster_problems", "severity" => label).set(count as f64);
    }
    describe_gauge!("switchboard_cluster_failing", "1 while `cluster status` fails.");
    let is_failing = problems.iter().any(|problem| problem.is_failure);
    gauge!("switchboard_cluster_failing").set(u8::from(is_failing));
    if let Some(at_ms) = store.last_backup_ms {
        describe_gauge!(
            "switchboard_cluster_last_backup_timestamp_seconds",
            "When the newest complete backup was made, in Unix seconds."
        );
        gauge!("switchboard_cluster_last_backup_timestamp_seconds").set(at_ms as f64 / 1e3);
    }
}
