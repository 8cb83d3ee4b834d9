//! No missed message: an enqueue returns the most recently claimed session.
//!
//! If an enqueue returns no session, every later claim comes after the message in the log. The
//! device that claims therefore finds the message with its first fetch.

use switchboard_histories::{ClientAction, ClientOutcome, History};

use super::{CheckResult, violation};
use crate::clients::USERS;

const NAME: &str = "no missed message";

pub fn check(history: &History) -> CheckResult {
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
                return violation(NAME, details);
            }
            // The newest session may be missing only if it was released.
            let newest = claims.iter().copied().filter(|epoch| epoch < seq).max().unwrap_or(0);
            if newest != returned && !released.contains(&newest) {
                let details =
                    format!("user {user}: message {seq} got session {returned}, not {newest}");
                return violation(NAME, details);
            }
        }
    }
    Ok(())
}
