//! The error of a command, with advice for the errors of the store.

use std::{fmt::Display, process::ExitCode};

use switchboard_process::telemetry;
use switchboard_sdk::Error;

/// Adds context to an error: a description of the operation that failed.
pub trait ErrorContext<T> {
    /// Converts the error to a `CommandError` that includes `failure`, such as `cannot start the
    /// store`.
    fn context(self, failure: impl Display) -> Result<T, CommandError>;
}

impl<T, E: Display> ErrorContext<T> for Result<T, E> {
    fn context(self, failure: impl Display) -> Result<T, CommandError> {
        self.map_err(|error| CommandError::new(format!("{failure}: {error}")))
    }
}

/// Why a command failed, and what to do.
#[derive(Debug)]
pub struct CommandError {
    exit_code: u8,
    message: String,
    help: Option<String>,
}

impl CommandError {
    /// Creates an error for a failed command (exit code 1).
    pub fn new(message: impl Display) -> CommandError {
        CommandError { exit_code: 1, message: message.to_string(), help: None }
    }

    /// Creates an error for invalid arguments or configuration (exit code 2).
    pub fn usage(message: impl Display) -> CommandError {
        CommandError { exit_code: 2, message: message.to_string(), help: None }
    }

    /// Creates the error for a failed write to standard output.
    pub fn write_output(error: &std::io::Error) -> CommandError {
        match error.kind() {
            std::io::ErrorKind::BrokenPipe => CommandError::new(""),
            _ => CommandError::new(format!("cannot write to standard output: {error}")),
        }
    }

    /// Adds a hint that tells the user what to do.
    pub fn with_help(mut self, help: impl Into<String>) -> CommandError {
        self.help = Some(help.into());
        self
    }

    /// Like [`Self::with_help`], but keeps a hint that the error has already.
    pub fn or_help(mut self, help: impl Into<String>) -> CommandError {
        self.help.get_or_insert_with(|| help.into());
        self
    }

    /// Replaces the message, and keeps the hint and the exit code.
    pub fn with_message(self, message: impl Display) -> CommandError {
        CommandError { message: message.to_string(), ..self }
    }

    /// What went wrong.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Prints the error and returns the exit code.
    pub fn report(&self) -> ExitCode {
        if !self.message.is_empty() {
            telemetry::print(&format!("error: {}", self.message));
        }
        if let Some(help) = &self.help {
            telemetry::print(&format!("help: {help}"));
        }
        ExitCode::from(self.exit_code)
    }
}

impl From<serde_json::Error> for CommandError {
    fn from(error: serde_json::Error) -> CommandError {
        CommandError::new(format!("cannot encode the result as JSON: {error}"))
    }
}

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
