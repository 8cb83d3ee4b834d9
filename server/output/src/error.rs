//! The error of a command.

use std::fmt::Display;
use std::process::ExitCode;

use switchboard_process::telemetry;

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
