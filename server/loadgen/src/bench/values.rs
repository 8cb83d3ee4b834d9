//! Measures what web servers send to their session store, by the Redis protocol.

mod connection;
mod requests;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use clap::Args;
use futures::future::LocalBoxFuture;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde::Serialize;
use switchboard_process::redis_protocol::RedisTransport;

use self::connection::VisitorError;
pub use self::requests::ValuesLoad;
use self::requests::{SESSION_BYTES, VisitorGroup, WebTraffic};
use crate::load::{LoadPlan, LoadReport, LoadSettings, run_load};
use crate::options::number;
use crate::{LoadError, ReportRows, RunReport, join_faults};

/// Maximum number of users of `bench values`: their set-up must end within [`VALUES_EXTRA_TTL`].
const VALUES_USERS_MAX: u64 = 100_000;
/// Users whose keys `bench values` creates at the same time.
const VALUES_SETUP_IN_FLIGHT_MAX: usize = 100;
/// How long `bench values` waits for a reply before and after the load.
const VALUES_SETUP_TIMEOUT: Duration = Duration::from_secs(30);
/// The lifetime of a key of `bench values` is the length of the run plus this time.
const VALUES_EXTRA_TTL: Duration = Duration::from_secs(600);

/// The requests of `bench values`.
#[derive(Debug, Clone, Copy, Args)]
pub struct ValuesOptions {
    /// What one request does
    #[arg(long, value_enum, default_value = "visit")]
    pub load: ValuesLoad,
    /// Number of users; each request is that of a random one
    #[arg(long, value_name = "N", default_value_t = 2_000)]
    #[arg(value_parser = number(1, VALUES_USERS_MAX))]
    pub users: u64,
}

/// The report of `bench values`. Field names are JSON keys.
#[derive(Debug, Serialize)]
pub struct ValuesReport {
    load: ValuesLoad,
    #[serde(flatten)]
    figures: LoadReport,
    /// Requests that failed or got no reply, including those of the warm-up.
    errors: u64,
    first_error: Option<String>,
    /// Requests that the hot key has lost, or has counted twice.
    miscounted: u64,
}

/// Creates the keys of the users, and runs the load. There must be at least one transport, and each
/// must be logged in.
pub fn bench_values(
    transports: Vec<Box<dyn RedisTransport>>,
    options: ValuesOptions,
    plan: &LoadPlan,
) -> LocalBoxFuture<'_, Result<ValuesReport, LoadError>> {
    Box::pin(async move {
        let ValuesOptions { load, users } = options;
        let traffic = Arc::new(WebTraffic {
            load,
            users,
            visitors: (transports.len() * plan.in_flight) as u64,
            key_prefix: format!("bench:{:08x}:", rand::random::<u32>()),
            ttl_seconds: (plan.warmup + plan.measured + VALUES_EXTRA_TTL).as_secs().to_string(),
            session: "s".repeat(SESSION_BYTES),
            first_error: OnceLock::new(),
        });
        let groups = prepare_visitors(transports, &traffic).await?;
        let result = run_load(groups.clone(), 1, plan).await;

        let errors = result.totals.refused.values().sum::<u64>() + result.calls_unanswered as u64;
        let miscounted = if load == ValuesLoad::Hot {
            let count = require_reply("read the hot key", groups[0].read_hot_count()).await?;
            find_miscount(count, result.totals.items_since_start, errors)
        } else {
            0
        };
        let settings = LoadSettings {
            command: "values",
            item: "request",
            calls: "redis",
            connections: groups.len(),
            in_flight: plan.in_flight,
            batch: 1,
            users,
            size: None,
        };
        let figures = LoadReport::new(settings, plan, result);
        let first_error = traffic.first_error.get().cloned();
        Ok(ValuesReport { load, figures, errors, first_error, miscounted })
    })
}

async fn prepare_visitors(
    transports: Vec<Box<dyn RedisTransport>>,
    traffic: &Arc<WebTraffic>,
) -> Result<Vec<Arc<VisitorGroup>>, LoadError> {
    let mut groups: Vec<Arc<VisitorGroup>> = Vec::new();
    for transport in transports {
        let group = VisitorGroup::start(transport, traffic.clone());
        groups.push(Arc::new(require_reply("load a script", group).await?));
    }
    let first = &groups[0];
    stream::iter(0..traffic.users)
        .map(|user| require_reply("create the keys of a user", first.prepare_user(user)))
        .buffer_unordered(VALUES_SETUP_IN_FLIGHT_MAX)
        .try_collect::<()>()
        .await?;
    Ok(groups)
}

/// Waits for a request without which the run has no report.
async fn require_reply<T>(
    action: &'static str,
    request: impl Future<Output = Result<T, VisitorError>>,
) -> Result<T, LoadError> {
    let reason = match tokio::time::timeout(VALUES_SETUP_TIMEOUT, request).await {
        Ok(Ok(reply)) => return Ok(reply),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no reply within {VALUES_SETUP_TIMEOUT:?}"),
    };
    Err(LoadError::Redis { action, reason })
}

/// The distance of `count` from the possible counts. A failed request may have taken effect.
fn find_miscount(count: u64, succeeded: u64, failed: u64) -> u64 {
    count.abs_diff(count.clamp(succeeded, succeeded + failed))
}

impl RunReport for ValuesReport {
    fn rows(&self) -> ReportRows {
        let mut rows = self.figures.rows();
        rows.push(("errors".to_owned(), self.errors.to_string()));
        if let Some(error) = &self.first_error {
            rows.push(("first error".to_owned(), error.clone()));
        }
        rows
    }

    fn faults(&self) -> Option<String> {
        let wrong_reads = self.figures.refused.get(VisitorError::WrongValue.status());
        let faults = [
            (wrong_reads.copied().unwrap_or(0) as usize, "reads did not find their session"),
            (self.miscounted as usize, "requests were lost or counted twice in the hot key"),
        ];
        join_faults(faults).or_else(|| self.figures.faults())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hot_key_has_each_success_and_may_have_each_failure() {
        let miscounts = [9, 10, 12, 15].map(|count| find_miscount(count, 10, 2));
        assert_eq!(miscounts, [1, 0, 0, 3]);
    }
}
