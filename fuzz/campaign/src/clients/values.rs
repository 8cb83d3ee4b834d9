//! Checks guarantee 12: records histories of calls to the key-value store, and searches for an order.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures::future::join_all;
use parking_lot::Mutex;
use switchboard_histories::Linearizability;
use switchboard_histories::values::{KEYS, TimeTolerance, grpc_client::ValueRound};
use switchboard_sdk::Client;
use tokio::time::{sleep, timeout};

use super::list_node_addresses;
use crate::limits::{
    CLOCK_STEP_EFFECT, HISTORY_CLIENTS, HISTORY_LENGTH, LOG_TIME_AHEAD_MS_MAX,
    LOG_TIME_BEHIND_MS_MAX, POLL_INTERVAL, RECOVERY_TIMEOUT,
};
use crate::plan::SeedPlan;
use crate::results::{Guarantee, SeedJournal};

/// Calls per second of all clients, for each message per second of the devices.
const CALLS_PER_MESSAGE: u64 = 2;

/// Checks one history after the other, from when `has_new_format` is set until `stop` is set.
pub(crate) async fn check_values(
    client: &Client,
    plan: &SeedPlan,
    journal: &SeedJournal,
    last_clock_step: &Mutex<Option<Instant>>,
    has_new_format: &AtomicBool,
    stop: &AtomicBool,
) {
    let calls_per_second = (plan.messages_per_second * CALLS_PER_MESSAGE) as f64;
    let pause_max = Duration::from_secs_f64(2.0 * HISTORY_CLIENTS as f64 / calls_per_second);
    let mut seed = plan.seed.wrapping_mul(1_000);
    while !stop.load(Ordering::Relaxed) {
        let addresses = list_node_addresses(client).await;
        if addresses.is_empty() || !has_new_format.load(Ordering::Relaxed) {
            sleep(POLL_INTERVAL).await;
            continue;
        }
        seed = seed.wrapping_add(1);
        let round = ValueRound { seed, addresses, pause_max, history: Mutex::default() };
        let began = Instant::now();
        let clients = (1..=HISTORY_CLIENTS).map(|id| round.run_client(id, began + HISTORY_LENGTH));
        if timeout(HISTORY_LENGTH + RECOVERY_TIMEOUT, join_all(clients)).await.is_err() {
            journal.count("histories of values not checked: a call got no answer", KEYS as u64);
            continue;
        }
        let may_lag = last_clock_step.lock().is_some_and(|at| at + CLOCK_STEP_EFFECT > began);
        check_round(&round, may_lag, journal);
    }
}

fn check_round(round: &ValueRound, may_lag: bool, journal: &SeedJournal) {
    let mut tolerance =
        TimeTolerance { behind_ms: LOG_TIME_BEHIND_MS_MAX, ahead_ms: LOG_TIME_AHEAD_MS_MAX };
    if may_lag {
        journal.count("histories of values that may expire late: a clock was wrong", KEYS as u64);
        tolerance.behind_ms = u64::MAX;
    }
    let history = round.history.lock();
    journal.count("calls in checked histories of values", history.answers().len() as u64);
    for key in 0..KEYS {
        match history.check(key, tolerance) {
            Linearizability::Linearizable => journal.add_checks(Guarantee::Values, 1),
            Linearizability::Undecided => {
                journal.count("histories of values not checked: too complex", 1)
            }
            Linearizability::Violated(why) => {
                journal.check(Guarantee::Values, false, || {
                    format!("value-{}-{key} {why}", round.seed)
                });
            }
        }
    }
}
