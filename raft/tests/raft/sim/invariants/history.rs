//! The invariants that are checked at the end, on the history of the clients' operations.

use std::collections::BTreeMap;

use switchboard_histories::{ClientAction, ClientOutcome, History};

use super::{CheckResult, violation};
use crate::sim::clients::USERS;

const MAILBOX_ORDER: &str = "mailbox order";

/// Mailbox order: every fetch returns messages by ascending seq, and returns each message once. A
/// message keeps its seq. Messages that one sender sent one after the other stay in this order.
pub fn check_mailbox_order(history: &History) -> CheckResult {
    for user in 0..USERS {
        let mut seqs: BTreeMap<u64, u64> = BTreeMap::new();
        for operation in history.operations_of(user) {
            let Some(ClientOutcome::Fetched { messages }) = &operation.outcome else { continue };
            if !messages.is_sorted_by(|one, next| one.0 < next.0) {
                return violation(MAILBOX_ORDER, format!("user {user}: {messages:?}"));
            }
            for (seq, message) in messages {
                let known = *seqs.entry(*message).or_insert(*seq);
                if known != *seq {
                    let details = format!("user {user}: message {message:x} at {known} and {seq}");
                    return violation(MAILBOX_ORDER, details);
                }
            }
        }
        // A client has one message in flight at a time, and its message numbers ascend.
        let by_number: Vec<(u64, u64)> = seqs.into_iter().collect();
        for pair in by_number.windows(2) {
            let [(message, seq), (next_message, next_seq)] = [pair[0], pair[1]];
            let is_same_sender = message >> 32 == next_message >> 32;
            if is_same_sender && seq > next_seq && !was_given_up(history, user, message) {
                let details = format!("user {user}: {message:x} comes after {next_message:x}");
                return violation(MAILBOX_ORDER, details);
            }
        }
    }
    Ok(())
}

/// Whether the sender stopped waiting for the message and continued. Such a message may arrive
/// late.
fn was_given_up(history: &History, user: usize, message: u64) -> bool {
    let enqueue = ClientAction::Enqueue { message };
    let sent = history.operations_of(user).find(|operation| operation.action == enqueue);
    sent.is_none_or(|operation| operation.returned.is_none())
}

/// No lost message: a message whose enqueue was acknowledged is in the mailbox at the end, unless a
/// client has removed it with an `Ack`.
pub fn check_no_lost_message(history: &History) -> CheckResult {
    for user in 0..USERS {
        let acked = history.operations_of(user).filter_map(|operation| match operation.action {
            // An ack whose outcome is unknown may have been applied.
            ClientAction::Ack { up_to_seq, .. }
                if operation.outcome != Some(ClientOutcome::NoEffect) =>
            {
                Some(up_to_seq)
            }
            _ => None,
        });
        let ack_floor = acked.max().unwrap_or(0);
        let Some(mailbox) = last_fetch(history, user) else { continue };
        for operation in history.operations_of(user) {
            let Some(ClientOutcome::Enqueued { seq, .. }) = operation.outcome else { continue };
            let is_in_mailbox = mailbox.iter().any(|(found, _)| *found == seq);
            if !is_in_mailbox && seq > ack_floor {
                let details = format!("user {user}: {:?} at {seq} is missing", operation.action);
                return violation("no lost message", details);
            }
        }
    }
    Ok(())
}

/// The mailbox at the end of the run, after all clients have stopped.
fn last_fetch(history: &History, user: usize) -> Option<&[(u64, u64)]> {
    let fetches = history.operations_of(user).filter_map(|operation| match &operation.outcome {
        Some(ClientOutcome::Fetched { messages }) => Some(messages.as_slice()),
        _ => None,
    });
    fetches.last()
}

const NO_MISSED_MESSAGE: &str = "no missed message";

/// No missed message: an enqueue returns the most recently claimed session.
///
/// If an enqueue returns no session, every later claim comes after the message in the log. The
/// device that claims therefore finds the message with its first fetch.
pub fn check_no_missed_message(history: &History) -> CheckResult {
    for user in 0..USERS {
        let claims: Vec<u64> = history.epochs_by_connection(user).into_values().collect();
        let released: Vec<u64> = history
            .operations_of(user)
            .filter_map(|operation| match operation.action {
                ClientAction::Release { epoch } => Some(epoch),
                _ => None,
            })
            .collect();
        for operation in history.operations_of(user) {
            let Some(ClientOutcome::Enqueued { seq, session, .. }) = &operation.outcome else {
                continue;
            };
            let returned = session.map_or(0, |(epoch, _)| epoch);
            if returned > *seq {
                let details =
                    format!("user {user}: message {seq} got the later session {returned}");
                return violation(NO_MISSED_MESSAGE, details);
            }
            // The newest session may be missing only if it was released.
            let newest = claims.iter().copied().filter(|epoch| epoch < seq).max().unwrap_or(0);
            if newest != returned && !released.contains(&newest) {
                let details =
                    format!("user {user}: message {seq} got session {returned}, not {newest}");
                return violation(NO_MISSED_MESSAGE, details);
            }
        }
    }
    Ok(())
}

/// Positions: an epoch or seq of a user is assigned once, and later epochs and seqs are larger.
pub fn check_positions(history: &History) -> CheckResult {
    for user in 0..USERS {
        let mut positions: Vec<(u64, u64, u64)> = history
            .operations_of(user)
            .filter_map(|operation| {
                let position = match operation.outcome.as_ref()? {
                    ClientOutcome::Enqueued { seq, .. } => *seq,
                    ClientOutcome::Claimed { epoch, .. } => *epoch,
                    _ => return None,
                };
                Some((position, operation.invoked, operation.returned?))
            })
            .collect();
        positions.sort_unstable();
        for pair in positions.windows(2) {
            if pair[0].0 == pair[1].0 {
                let details = format!("user {user}: {} was given out twice", pair[0].0);
                return violation("positions", details);
            }
        }
        // An operation that starts after another one has returned gets the larger position.
        let mut earliest_return = u64::MAX;
        for (position, invoked, returned) in positions.iter().rev() {
            if earliest_return < *invoked {
                let details = format!("user {user}: {position} was given out after a larger one");
                return violation("positions", details);
            }
            earliest_return = earliest_return.min(*returned);
        }
    }
    Ok(())
}
