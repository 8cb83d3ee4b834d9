//! Adds advice for the user to the errors of the store.

use switchboard_sdk::Error;

use crate::CommandError;

impl From<Error> for CommandError {
    fn from(error: Error) -> CommandError {
        match error {
            Error::Rejected { reason, message } => {
                CommandError::new(format!("the store refused the request: {message} ({reason})"))
            }
            Error::Retryable { reason, message, .. } => {
                let suffix =
                    if reason.is_empty() { reason.clone() } else { format!(" ({reason})") };
                let error = CommandError::new(format!(
                    "the store is temporarily unable to answer: {message}{suffix}"
                ));
                match retry_help(&reason) {
                    Some(help) => error.with_help(help),
                    None => error,
                }
            }
            Error::OutcomeUnknown { message } => CommandError::new(format!(
                "no answer from the store; the request may or may not have taken effect: {message}"
            ))
            .with_help("check the current state before you repeat the command"),
        }
    }
}

/// Returns advice for a temporary error, or `None` if the error message already includes advice.
fn retry_help(reason: &str) -> Option<&'static str> {
    match reason {
        "NO_CONNECTION" | "NOT_LEADER" | "NO_QUORUM" | "OUT_OF_SERVICE" => Some(
            "nothing was changed; `switchboard cluster status` shows which nodes are unreachable",
        ),
        "NODE_UNREACHABLE" | "NOT_INITIALIZED" | "NOT_YET" | "STOPPING" | "BEHIND"
        | "BACKUP_UNDER_WAY" | "PROBE_UNDER_WAY" => None,
        _ => Some("try again"),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn an_error_names_its_reason_and_gives_help_once() {
        let retryable = |reason: &str| {
            let reason = reason.to_owned();
            let message = "node 4 is down".to_owned();
            CommandError::from(Error::Retryable { reason, retry_after: Duration::ZERO, message })
        };
        let unreachable = retryable("NODE_UNREACHABLE");
        let message = unreachable.message();
        assert!(message.ends_with("node 4 is down (NODE_UNREACHABLE)"), "{message}");
        assert!(!format!("{unreachable:?}").contains("try again"), "{unreachable:?}");
        let leaderless = retryable("NOT_LEADER");
        assert!(format!("{leaderless:?}").contains("cluster status"), "{leaderless:?}");
        assert!(retryable("").message().ends_with("node 4 is down"));
    }
}
