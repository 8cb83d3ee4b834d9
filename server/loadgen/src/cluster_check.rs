//! A short load for `cluster check perf`: claims, look-ups and messages of temporary users, which
//! are removed afterwards.

use std::sync::Arc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use futures::stream::{StreamExt as _, TryStreamExt as _};
use serde::Serialize;
use switchboard_api::v1::{DeviceRef, Read};
use switchboard_sdk::{Client, Lease};

use crate::LoadError;
use crate::bench::{
    ClaimConnection, EnqueueConnection, LocateConnection, StoreConnection, register,
};
use crate::load::users::{UserPool, random_id_prefix};
use crate::load::{LoadPlan, LoadResult, run_load};

/// Number of temporary users: enough to reach every shard of a typical cluster, and to keep all
/// mailboxes below their limit at full speed.
const USERS: u64 = 1_024;
/// The gateway name under which the check registers. All runs use the same name, so they share one
/// registry entry.
const GATEWAY_NAME: &str = "cluster-check-perf";
/// Messages that could not be removed expire after this time.
const TTL: Duration = Duration::from_secs(60);
const BODY_BYTES: usize = 256;
/// Items per call at full speed.
const BATCH_AT_FULL_SPEED: usize = 64;
/// Calls in flight, at a fixed rate and at full speed.
const IN_FLIGHT_AT_RATE: usize = 64;
const IN_FLIGHT_AT_FULL_SPEED: usize = 16;
/// Maximum number of mailboxes that are emptied at the same time.
const REMOVALS_MAX: usize = 8;
/// Expected p99 of claims and messages at a fixed rate.
const WRITE_P99_MS: f64 = 25.0;
/// Expected p99 of look-ups at a fixed rate.
const READ_P99_MS: f64 = 10.0;

/// How much load a check generates.
#[derive(Debug, Clone, Copy)]
pub enum CheckSpeed {
    /// One item per call, at a fixed rate.
    Rate {
        /// Items per second.
        items_per_second: u32,
    },
    /// Batches, sent as fast as the store answers them.
    Full,
}

/// The result of one kind of load. Field names are JSON keys.
#[derive(Debug, Serialize)]
pub struct CheckedLoad {
    /// The kind of items.
    pub what: &'static str,
    /// The requested rate; `None` at full speed.
    pub offered_per_s: Option<f64>,
    /// The rate achieved.
    pub items_per_s: f64,
    /// The median latency.
    pub p50_ms: f64,
    /// The 99th percentile of the latency.
    pub p99_ms: f64,
    /// The expected `p99_ms`; `None` at full speed.
    pub p99_ms_expected: Option<f64>,
    /// Items that were refused or not answered.
    pub refused: u64,
}

impl std::fmt::Display for CheckSpeed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            CheckSpeed::Rate { items_per_second } => write!(f, "{items_per_second} per second"),
            CheckSpeed::Full => f.write_str("full speed"),
        }
    }
}

impl CheckSpeed {
    fn items_per_call(self) -> usize {
        match self {
            CheckSpeed::Rate { .. } => 1,
            CheckSpeed::Full => BATCH_AT_FULL_SPEED,
        }
    }

    fn to_load_plan(self, measured: Duration) -> LoadPlan {
        let (in_flight, items_per_second) = match self {
            CheckSpeed::Rate { items_per_second } => {
                (IN_FLIGHT_AT_RATE, Some(f64::from(items_per_second)))
            }
            CheckSpeed::Full => (IN_FLIGHT_AT_FULL_SPEED, None),
        };
        LoadPlan {
            warmup: Duration::from_millis(500),
            measured,
            in_flight,
            items_per_second,
            server_pids: Vec::new(),
            quiet: true,
        }
    }
}

/// Measures claims, look-ups and messages, each for the time `measured`. Afterwards removes the
/// stored sessions and messages, even after an error or when `interrupted` resolves.
pub async fn check_load(
    client: &Client,
    speed: CheckSpeed,
    measured: Duration,
    interrupted: impl Future<Output = ()>,
) -> Result<Vec<CheckedLoad>, LoadError> {
    let users = create_temporary_users(rand::random());
    let (registration, lease) = register(client, GATEWAY_NAME).await?;
    let results = tokio::select! {
        results = measure(client, &users, lease, speed, measured) => Ok(results),
        () = interrupted => Err(LoadError::Interrupted),
    };
    registration.deregister().await;
    purge_mailboxes(client, &users).await?;
    results
}

fn measure<'a>(
    client: &'a Client,
    users: &'a UserPool,
    lease: Lease,
    speed: CheckSpeed,
    measured: Duration,
) -> LocalBoxFuture<'a, Vec<CheckedLoad>> {
    Box::pin(async move {
        let plan = speed.to_load_plan(measured);
        let batch = speed.items_per_call();
        let connection = || StoreConnection::Stream(client.clone());
        let claims = ClaimConnection { client: client.clone(), lease, users: users.clone(), batch };
        let lookups = LocateConnection {
            connection: connection(),
            users: users.clone(),
            batch,
            read: Read::Lease,
            has_sessions: false,
        };
        let messages = EnqueueConnection {
            connection: connection(),
            id_prefix: random_id_prefix(),
            users: users.clone(),
            batch,
            ttl_ms: TTL.as_millis() as u64,
            body_bytes: BODY_BYTES,
        };
        let claims = run_load(vec![Arc::new(claims)], batch, &plan).await;
        let lookups = run_load(vec![Arc::new(lookups)], batch, &plan).await;
        let messages = run_load(vec![Arc::new(messages)], batch, &plan).await;
        vec![
            CheckedLoad::new("claims", WRITE_P99_MS, speed, claims),
            CheckedLoad::new("look-ups", READ_P99_MS, speed, lookups),
            CheckedLoad::new("messages of 256 B", WRITE_P99_MS, speed, messages),
        ]
    })
}

/// Creates a pool of users whose names contain `run`.
fn create_temporary_users(run: u64) -> UserPool {
    UserPool::with_prefix(format!("check-perf-{run:016x}-"), USERS)
}

/// Empties all mailboxes, after which the store keeps nothing about these users.
async fn purge_mailboxes(client: &Client, users: &UserPool) -> Result<(), LoadError> {
    let purge = |user| async {
        let device = DeviceRef { user, device: 1 };
        client.purge(device, "cluster check perf").await.map(drop)
    };
    let purged = futures::stream::iter(users.batches(REMOVALS_MAX).flatten().map(purge));
    let purged = purged.buffer_unordered(REMOVALS_MAX).try_collect().await;
    purged.map_err(|source| LoadError::Cleanup { expire_after: TTL, source })
}

impl CheckedLoad {
    fn new(
        what: &'static str,
        p99_ms_expected: f64,
        speed: CheckSpeed,
        result: LoadResult,
    ) -> CheckedLoad {
        let LoadResult { totals, measured, calls_missed, calls_unanswered, .. } = result;
        let at = |quantile: f64| totals.latency_us.value_at_quantile(quantile) as f64 / 1e3;
        let rate = match speed {
            CheckSpeed::Rate { items_per_second } => Some(f64::from(items_per_second)),
            CheckSpeed::Full => None,
        };
        CheckedLoad {
            what,
            offered_per_s: rate,
            items_per_s: totals.items as f64 / measured.as_secs_f64(),
            p50_ms: at(0.5),
            p99_ms: at(0.99),
            p99_ms_expected: rate.map(|_| p99_ms_expected),
            refused: totals.refused.values().sum::<u64>() + calls_missed + calls_unanswered as u64,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use bytes::Bytes;

    use super::*;

    #[test]
    fn users_are_unique_to_a_run_and_have_valid_names() {
        let names = |run| create_temporary_users(run).batches(USERS as usize).flatten();
        let users: HashSet<Bytes> = names(1).collect();
        assert_eq!(users.len() as u64, USERS);
        assert!(names(2).all(|user| !users.contains(&user)));
        let is_valid = |user: Bytes| user.len() <= switchboard_api::limits::USER_BYTES_MAX;
        assert!(names(u64::MAX).all(is_valid));
        let chosen: Vec<Bytes> = create_temporary_users(1).choose(99, 8).collect();
        assert!(chosen.len() == 8 && chosen.iter().all(|user| users.contains(user)));
    }
}
