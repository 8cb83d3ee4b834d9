//! Checks guarantee 3: records histories of calls to the store, and searches for an order.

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
use switchboard_histories::{
    ClientAction, ClientOutcome, History, Linearizability, check_linearizability,
};
use switchboard_sdk::{Client, Lease, Load, Registration};

use super::coverage::{USERS_UNDECIDED, USERS_UNREAD};
use super::{ClientLoad, list_node_addresses};
use crate::limits::{HISTORY_CLIENTS, HISTORY_LENGTH, POLL_INTERVAL, RECOVERY_TIMEOUT};
use crate::results::{Guarantee, SeedJournal};

/// Calls per second of all clients, for each message per second of the devices.
const CALLS_PER_MESSAGE: u64 = 3;

/// Checks one history after the other, until `stop` is set.
pub async fn check_histories(
    client: &Client,
    load: ClientLoad,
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
    let calls_per_second = (load.messages_per_second * CALLS_PER_MESSAGE) as f64;
    let mut number = 0;
    while !stop.load(Ordering::Relaxed) {
        number += 1;
        let gateway = wait_for_lease(&registration).await?;
        let addresses = list_node_addresses(client).await;
        if addresses.is_empty() {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }
        let round = HistoryRound {
            number,
            seed: load.seed.wrapping_mul(1_000).wrapping_add(number),
            addresses,
            gateway,
            reads: ReadMode::Linearizable,
            pause_max: Duration::from_secs_f64(2.0 * HISTORY_CLIENTS as f64 / calls_per_second),
        };
        let Some(mut history) = record_history(&round).await else {
            journal.count(USERS_UNREAD, USERS as u64);
            continue;
        };
        if wait_for_lease(&registration).await? != gateway {
            journal.count("histories checked without sessions: the lease ended", USERS as u64);
            remove_sessions(&mut history);
        }
        journal.count("calls in checked histories", history.operations.len() as u64);
        journal.count("calls with an unknown outcome", history.count_unknown_outcomes() as u64);
        let search = move || (0..USERS).map(|user| check_user(&history, user)).collect();
        record_results(tokio::task::spawn_blocking(search).await?, number, journal);
    }
    Ok(())
}

/// A violation gets the user's whole history, because a seed does not repeat the timing of a run.
fn check_user(history: &History, user: usize) -> Linearizability {
    let mut result = check_linearizability(history, user);
    if let Linearizability::Violated(description) = &mut result {
        description.extend(history.operations_of(user).map(|operation| format!("\n{operation:?}")));
    }
    result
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

/// Keeps only what a history says about mailboxes. The model does not know that the end of a lease
/// hides sessions, and leases end in just those outages that may lose messages.
fn remove_sessions(history: &mut History) {
    history.operations.retain_mut(|operation| {
        if let Some(ClientOutcome::Enqueued { session, .. }) = &mut operation.outcome {
            *session = None;
        }
        match &mut operation.action {
            ClientAction::Ack { epoch, .. } => {
                *epoch = 0;
                if operation.outcome == Some(ClientOutcome::FencedWhileHeld) {
                    operation.outcome = Some(ClientOutcome::Unknown);
                    operation.returned = None;
                }
                operation.outcome != Some(ClientOutcome::AckFenced)
            }
            ClientAction::Enqueue { .. } | ClientAction::Fetch | ClientAction::Stat => true,
            ClientAction::Claim { .. } | ClientAction::Release { .. } | ClientAction::Locate => {
                false
            }
        }
    });
}

fn record_results(results: Vec<Linearizability>, round: u64, journal: &SeedJournal) {
    for (user, result) in results.into_iter().enumerate() {
        match result {
            Linearizability::Linearizable => journal.add_checks(Guarantee::Linearizable, 1),
            Linearizability::Undecided => journal.count(USERS_UNDECIDED, 1),
            Linearizability::Violated(why) => {
                journal
                    .check(Guarantee::Linearizable, false, || format!("user-{round}-{user} {why}"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_violation_lists_the_operations_that_led_to_it() {
        let mut history = History::default();
        let enqueue = history.invoke(0, ClientAction::Enqueue { message: 7 });
        history.finish(enqueue, ClientOutcome::Enqueued { seq: 20, prev_seq: 0, session: None });
        let fetch = history.invoke(0, ClientAction::Fetch);
        history.finish(fetch, ClientOutcome::Fetched { messages: Vec::new() });
        let Linearizability::Violated(description) = check_user(&history, 0) else {
            panic!("the lost message was not noticed");
        };
        assert!(description.contains("Enqueue { message: 7 }"), "{description}");
    }

    #[test]
    fn without_sessions_a_hidden_session_is_no_violation_but_a_lost_message_is() {
        for (messages, is_linearizable) in [(vec![(20, 7)], true), (Vec::new(), false)] {
            let mut history = History::default();
            for (action, outcome) in [
                (
                    ClientAction::Claim { connection: 1 },
                    ClientOutcome::Claimed { epoch: 10, backlog: 0, tail: 0 },
                ),
                (
                    ClientAction::Enqueue { message: 7 },
                    ClientOutcome::Enqueued { seq: 20, prev_seq: 0, session: Some((10, 1)) },
                ),
                (ClientAction::Locate, ClientOutcome::Located { session: None }),
                (ClientAction::Ack { epoch: 10, up_to_seq: 20 }, ClientOutcome::AckFenced),
                (ClientAction::Fetch, ClientOutcome::Fetched { messages }),
            ] {
                let operation = history.invoke(0, action);
                history.finish(operation, outcome);
            }
            remove_sessions(&mut history);
            let result = check_linearizability(&history, 0);
            assert_eq!(result == Linearizability::Linearizable, is_linearizable, "{result:?}");
        }
    }
}
