//! Checks guarantee 2: records histories of calls to the key-value store, and searches for an order.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures::future::join_all;
use switchboard_api::v1::CreateApiKeyRequest;
use switchboard_histories::Linearizability;
use switchboard_histories::values::step_client::MultiKeyRound;
use switchboard_histories::values::{KEYS, TimeTolerance, ValueAnswer};
use switchboard_histories::values::{grpc_client::ValueRound, redis_client::RedisAccess};
use switchboard_sdk::Client;
use tokio::time::{sleep, timeout};

use super::coverage::{
    ATOMIC_APPENDS, MULTI_KEY_SCRIPTS, ORDERED_PUBLICATIONS, PIPELINED_STEPS, REDIS_READS,
    VALUE_CALLS, VALUES_UNANSWERED, VALUES_UNDECIDED,
};
use super::{ClientLoad, list_node_addresses};
use crate::limits::{
    HISTORY_CLIENTS, HISTORY_LENGTH, LOG_TIME_AHEAD_MS_MAX, LOG_TIME_BEHIND_MS_MAX, POLL_INTERVAL,
    RECOVERY_TIMEOUT,
};
use crate::results::{Guarantee, SeedJournal};
use crate::testbed::TestHost;

/// Calls per second of all clients, for each message per second of the devices.
const CALLS_PER_MESSAGE: u64 = 2;
/// Clients that make scripts and transactions.
const APPENDING_CLIENTS: u64 = 3;

/// Checks one history after the other, until `stop` is set.
pub(crate) async fn check_values(
    client: &Client,
    load: ClientLoad,
    journal: &SeedJournal,
    stop: &AtomicBool,
) {
    let mut number = 0;
    let mut password = None;
    while !stop.load(Ordering::Relaxed) {
        let addresses = list_node_addresses(client).await;
        if addresses.is_empty() {
            sleep(POLL_INTERVAL).await;
            continue;
        }
        number += 1;
        if password.is_none() {
            password = create_password(client, number).await;
        }
        let Some(redis) = password.clone().and_then(|it| find_redis_access(&addresses, it)) else {
            sleep(POLL_INTERVAL).await;
            continue;
        };
        check_value_round(load, number, addresses, redis, journal, |_| false).await;
    }
}

/// Records and checks one history by gRPC and the Redis protocol. Each needs its own `number`.
/// `may_lag_since` says whether a wrong clock may have delayed log time since an instant.
pub async fn check_value_round(
    load: ClientLoad,
    number: u64,
    addresses: Vec<String>,
    redis: RedisAccess,
    journal: &SeedJournal,
    may_lag_since: impl Fn(Instant) -> bool,
) {
    let calls_per_second = (load.messages_per_second * CALLS_PER_MESSAGE) as f64;
    let pause_max = Duration::from_secs_f64(2.0 * HISTORY_CLIENTS as f64 / calls_per_second);
    let seed = load.seed.wrapping_mul(1_000).wrapping_add(number);
    let (history, appends) = Default::default();
    let round = ValueRound { seed, addresses, redis, pause_max, history, appends };
    let began = Instant::now();
    let clients = (1..=HISTORY_CLIENTS).map(|id| round.run_client(id, began + HISTORY_LENGTH));
    let appenders =
        (1..=APPENDING_CLIENTS).map(|id| round.run_appending_client(id, began + HISTORY_LENGTH));
    let steps = Box::pin(check_steps(&round, began + HISTORY_LENGTH, journal));
    let run = async {
        futures::join!(join_all(clients), join_all(appenders), steps);
        round.read_appends().await
    };
    let Ok(appended) = timeout(HISTORY_LENGTH + RECOVERY_TIMEOUT, run).await else {
        journal.count(VALUES_UNANSWERED, KEYS as u64);
        return;
    };
    check_appends(&round, &appended, journal);
    check_round(&round, may_lag_since(began), journal);
}

pub(crate) async fn create_password(client: &Client, number: u64) -> Option<String> {
    let name = format!("histories-{number}");
    let scopes = vec!["values".to_owned()];
    let request = CreateApiKeyRequest { name, scopes, ..Default::default() };
    client.create_api_key(request).await.ok().map(|it| it.secret)
}

/// An API key is valid in one cell, so only the first cell's nodes are used. They forward.
fn find_redis_access(nodes: &[String], password: String) -> Option<RedisAccess> {
    let hosts = TestHost::STORES.into_iter().filter(|host| nodes.contains(&host.address()));
    let addresses: Vec<_> = hosts.map(TestHost::redis_address).collect();
    (!addresses.is_empty()).then_some(RedisAccess { addresses, password })
}

/// Records and checks pipelines, steps on several keys, and their publications.
async fn check_steps(round: &ValueRound, end: Instant, journal: &SeedJournal) {
    let steps = MultiKeyRound::new(round);
    let checked = steps.run_and_check(end).await;
    let history = steps.history.lock();
    journal.count(PIPELINED_STEPS, history.count_steps() as u64);
    journal.count(MULTI_KEY_SCRIPTS, history.count_committed_scripts() as u64);
    if let Ok(publications) = &checked {
        journal.count(ORDERED_PUBLICATIONS, *publications as u64);
    }
    journal.check(Guarantee::Values, checked.is_ok(), || {
        format!("steps-{} {}", round.seed, checked.err().unwrap_or_default())
    });
}

fn check_appends(round: &ValueRound, appended: &[u8], journal: &SeedJournal) {
    let history = round.appends.lock();
    journal.count(ATOMIC_APPENDS, history.count_appended() as u64);
    let checked = history.check(appended);
    journal.check(Guarantee::Values, checked.is_ok(), || {
        format!("appends-{} {}", round.seed, checked.clone().err().unwrap_or_default())
    });
}

fn check_round(round: &ValueRound, may_lag: bool, journal: &SeedJournal) {
    let mut tolerance =
        TimeTolerance { behind_ms: LOG_TIME_BEHIND_MS_MAX, ahead_ms: LOG_TIME_AHEAD_MS_MAX };
    if may_lag {
        journal.count("histories of values that may expire late: a clock was wrong", KEYS as u64);
        tolerance.behind_ms = u64::MAX;
    }
    let history = round.history.lock();
    journal.count(VALUE_CALLS, history.answers().len() as u64);
    let by_redis = history.answers().filter(|it| matches!(it, ValueAnswer::FoundByRedis(_)));
    journal.count(REDIS_READS, by_redis.count() as u64);
    for key in 0..KEYS {
        match history.check(key, tolerance) {
            Linearizability::Linearizable => journal.add_checks(Guarantee::Values, 1),
            Linearizability::Undecided => journal.count(VALUES_UNDECIDED, 1),
            Linearizability::Violated(why) => {
                journal.check(Guarantee::Values, false, || {
                    format!("value-{}-{key} {why}", round.seed)
                });
            }
        }
    }
}
