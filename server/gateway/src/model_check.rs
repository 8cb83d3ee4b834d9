//! A model checker for the guarantee that no accepted message is lost between store and device.
//!
//! It runs the delivery code of this crate and the state machine of the store through all
//! interleavings of events within small bounds, and through random interleavings within larger
//! bounds. Events are: store a message, push it, connect to one of two gateways, release, fetch,
//! acknowledge, end a lease, reconcile, and the death of a chat between storing and pushing. A
//! direct receipt can be lost, be overdue, or reach a sender who crashes before storing it.
//!
//! Real code: the engine's commands, sessions, mailboxes and log on simulated files; the
//! conversations, connection table and delivery service of this crate. Modelled: the order of
//! events, the steps of a chat, and the filter that hides the sessions of ended incarnations.
//! Everything runs in one thread, and a failure prints the transitions that led to it.
//!
//! Checked properties:
//! 1. If no chat died, each accepted message reaches the connected device without reconciliation.
//!    This is why the store looks up sessions in the same step in which it stores a message.
//! 2. If a chat died, each accepted message reaches the device with reconciliation.
//! 3. The device gets each message once, in the order of sending.
//! 4. A look-up returns only the newest session, and no session of an ended incarnation. Requests
//!    with an older epoch remove nothing.
//! 5. A message leaves the mailbox only after the device has received it, and after its receipt
//!    is in the sender's mailbox or on the sender's device.
//!
//! The last tests inject bugs, which the checker must find.

mod bounds;
mod cluster;
mod explorer;
mod store;

use bounds::{ExplorationBounds, InjectedBug};
use explorer::{explore_all, explore_random};

/// Two messages are sent while a device connects: the smallest case in which a message could be
/// lost.
const CONNECT_DURING_SENDS: ExplorationBounds = ExplorationBounds {
    messages: 2,
    connects: [1, 0],
    chat_deaths: 0,
    lease_ends: 0,
    detected_disconnects: 0,
    acks: 0,
    reconciliations: 0,
    direct_receipts: 0,
    receipt_faults: 0,
    all_messages_are_slow: false,
};

/// One message is acknowledged, and its direct receipt meets up to three faults.
const ONE_DIRECT_RECEIPT: ExplorationBounds = ExplorationBounds {
    messages: 1,
    acks: 1,
    direct_receipts: 1,
    receipt_faults: 3,
    ..CONNECT_DURING_SENDS
};

/// Random runs without an injected bug.
const RANDOM_RUNS: u64 = 200;
/// An injected bug must be found within this number of random runs.
const RANDOM_RUNS_WITH_BUG: u64 = 2_000;

fn check_all_interleavings(bounds: ExplorationBounds) {
    if let Err(violation) = explore_all(bounds, None) {
        panic!("{violation}");
    }
}

#[test]
fn no_message_is_lost_while_a_device_connects() {
    check_all_interleavings(CONNECT_DURING_SENDS);
}

#[test]
fn no_message_is_lost_when_a_device_moves_to_another_gateway() {
    check_all_interleavings(ExplorationBounds {
        messages: 1,
        connects: [1, 1],
        detected_disconnects: 1,
        ..ExplorationBounds::default()
    });
}

#[test]
fn no_message_is_lost_when_a_chat_dies_after_storing_it() {
    check_all_interleavings(ExplorationBounds {
        messages: 2,
        connects: [1, 0],
        chat_deaths: 1,
        ..ExplorationBounds::default()
    });
}

#[test]
fn no_message_is_lost_when_a_lease_ends() {
    check_all_interleavings(ExplorationBounds {
        messages: 1,
        connects: [1, 0],
        lease_ends: 1,
        ..ExplorationBounds::default()
    });
}

#[test]
fn no_direct_receipt_is_lost_when_the_recipients_gateway_ends() {
    check_all_interleavings(ExplorationBounds {
        lease_ends: 1,
        receipt_faults: 1,
        ..ONE_DIRECT_RECEIPT
    });
}

#[test]
fn no_direct_receipt_is_lost_when_the_sender_or_the_network_fails() {
    check_all_interleavings(ONE_DIRECT_RECEIPT);
}

#[test]
fn no_message_is_lost_in_random_runs() {
    // `SWITCHBOARD_INTERLEAVINGS` overrides the number of runs, for a longer search.
    let requested = std::env::var("SWITCHBOARD_INTERLEAVINGS").ok();
    let runs = requested.and_then(|runs| runs.parse().ok()).unwrap_or(RANDOM_RUNS);
    for seed in 0..runs {
        if let Err(violation) = explore_random(seed, ExplorationBounds::large(), None) {
            panic!("seed {seed}: {violation}");
        }
    }
}

/// Checks that random runs find the bug, and that the violation mentions `expected`.
/// The search begins at `first_seed` to save time, and then tries all other seeds.
fn check_bug_is_found(bug: InjectedBug, first_seed: u64, expected: &str) {
    let violation = (first_seed..RANDOM_RUNS_WITH_BUG)
        .chain(0..first_seed)
        .find_map(|seed| explore_random(seed, ExplorationBounds::large(), Some(bug)).err())
        .unwrap_or_else(|| panic!("{bug:?} was not found"));
    assert!(violation.contains(expected), "{bug:?} was found as: {violation}");
}

/// Checks that the bug is found in the smallest case, in which nothing else can go wrong.
fn check_bug_is_found_in_smallest_case(bug: InjectedBug) {
    let violation = explore_all(CONNECT_DURING_SENDS, Some(bug)).expect_err("no violation");
    assert!(violation.contains("although no chat died"), "{bug:?} was found as: {violation}");
}

#[test]
fn finds_a_look_up_before_the_enqueue() {
    check_bug_is_found_in_smallest_case(InjectedBug::LookUpBeforeEnqueue);
}

#[test]
fn finds_a_gateway_that_drops_pushes_during_a_claim() {
    check_bug_is_found_in_smallest_case(InjectedBug::PushesDroppedDuringClaim);
}

#[test]
fn finds_a_gateway_without_reconciliation() {
    check_bug_is_found(InjectedBug::NoReconciliation, 1_142, "despite reconciliation");
}

#[test]
fn finds_a_store_that_returns_sessions_of_ended_incarnations() {
    check_bug_is_found(InjectedBug::EndedSessionsReturned, 0, "of an ended incarnation");
}

#[test]
fn finds_a_store_that_accepts_acks_with_an_older_epoch() {
    check_bug_is_found(InjectedBug::AcksNotFenced, 0, "older epoch");
}

#[test]
fn finds_a_gateway_that_takes_a_written_receipt_for_an_acknowledged_one() {
    let bug = Some(InjectedBug::WrittenReceiptsCountAsAcknowledged);
    let violation = explore_all(ONE_DIRECT_RECEIPT, bug).expect_err("no violation");
    assert!(violation.contains("removed without a receipt"), "{violation}");
}

#[test]
fn finds_a_gateway_that_waits_for_a_lost_receipt_forever() {
    let bug = Some(InjectedBug::NoReceiptTimeout);
    let violation = explore_all(ONE_DIRECT_RECEIPT, bug).expect_err("no violation");
    assert!(violation.contains("were not removed"), "{violation}");
}
