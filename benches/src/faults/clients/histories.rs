//! Checks guarantee 7: records histories of calls to the store, and searches for an order.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use futures::future::join_all;
use parking_lot::Mutex;
use switchboard_api::v1::register_request::Kind;
use switchboard_histories::grpc_client::{
    ClaimingGateway, HistoryClient, HistoryRound, ReadMode, USERS,
};
use switchboard_histories::{History, Linearizability, check_linearizability};
use switchboard_sdk::{Client, Lease, Load, Registration};

use crate::faults::limits::{HISTORY_CLIENTS, HISTORY_LENGTH, POLL_INTERVAL, RECOVERY_TIMEOUT};
use crate::faults::plan::SeedPlan;
use crate::faults::results::{Guarantee, SeedJournal};

/// Calls per second of all clients, for each message per second of the devices.
const CALLS_PER_MESSAGE: u64 = 3;

/// Checks one history after the other, until `stop` is set.
pub(crate) async fn check_histories(
    client: &Client,
    plan: &SeedPlan,
    journal: &SeedJournal,
    stop: &AtomicBool,
) -> Result<()> {
    // No device uses this gateway, so nothing listens at its address.
    let registration = Registration::start(
        client.clone(),
        "histories",
        "127.0.0.1:9",
        Kind::Gateway,
        Load::default,
    )?;
    let calls_per_second = (plan.messages_per_second * CALLS_PER_MESSAGE) as f64;
    let mut number = 0;
    while !stop.load(Ordering::Relaxed) {
        number += 1;
        let gateway = wait_for_lease(&registration).await?;
        let nodes = client.shard_map().await.map(|map| map.nodes).unwrap_or_default();
        if nodes.is_empty() {
            // No node has answered, or one that waits for its cluster.
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }
        let round = HistoryRound {
            number,
            seed: plan.seed.wrapping_mul(1_000).wrapping_add(number),
            addresses: nodes.into_iter().map(|node| node.address).collect(),
            gateway,
            reads: ReadMode::Linearizable,
            pause_max: Duration::from_secs_f64(2.0 * HISTORY_CLIENTS as f64 / calls_per_second),
        };
        match record_history(&round).await {
            Some(history) if wait_for_lease(&registration).await? == gateway => {
                journal.count("calls in checked histories", history.operations.len() as u64);
                journal.count(
                    "calls with an unknown outcome",
                    history.count_unknown_outcomes() as u64,
                );
                let search =
                    move || (0..USERS).map(|it| check_linearizability(&history, it)).collect();
                record_results(tokio::task::spawn_blocking(search).await?, number, journal);
            }
            _ => journal.count("histories not checked: lease or nodes were gone", USERS as u64),
        }
    }
    Ok(())
}

async fn wait_for_lease(registration: &Registration) -> Result<ClaimingGateway> {
    let mut lease = registration.lease();
    let held = tokio::time::timeout(RECOVERY_TIMEOUT, lease.wait_for(Lease::is_held)).await;
    let held = *held.context("the clients that record histories get no lease")??;
    Ok(ClaimingGateway { id: held.gateway_id, incarnation: held.incarnation })
}

/// Returns `None` if the final state cannot be read from the nodes of the round.
async fn record_history(round: &HistoryRound) -> Option<History> {
    let history = Arc::new(Mutex::new(History::default()));
    let stop = Arc::new(AtomicBool::new(false));
    let client = |id| HistoryClient::new(round, id, history.clone());
    let clients = join_all((1..=HISTORY_CLIENTS).map(|id| client(id).run(stop.clone())));
    let timer = async {
        tokio::time::sleep(HISTORY_LENGTH).await;
        stop.store(true, Ordering::Relaxed);
    };
    tokio::join!(clients, timer);
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    let is_read = client(HISTORY_CLIENTS + 1).read_all_users(deadline).await;
    is_read.then(|| std::mem::take(&mut *history.lock()))
}

fn record_results(results: Vec<Linearizability>, round: u64, journal: &SeedJournal) {
    for (user, result) in results.into_iter().enumerate() {
        match result {
            Linearizability::Linearizable => journal.add_checks(Guarantee::Linearizable, 1),
            Linearizability::Undecided => journal.count("histories not checked: too complex", 1),
            Linearizability::Violated(why) => {
                journal
                    .check(Guarantee::Linearizable, false, || format!("user-{round}-{user} {why}"));
            }
        }
    }
}
