//! No lost message: a message whose enqueue was acknowledged is in the mailbox at the end, unless a
//! client has removed it with an `Ack`.

use switchboard_histories::{ClientAction, ClientOutcome, History};

use super::{CheckResult, violation};
use crate::clients::USERS;

pub fn check(history: &History) -> CheckResult {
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
