//! The error of a `device` command, with advice for the errors of the messenger.

use std::fmt::Display;
use std::path::Path;

use switchboard_device::GatewayAddress;
use switchboard_messenger::{ConversationError, DatabaseError, MessengerError};
use switchboard_output::CommandError;

use crate::wrong_port::find_wrong_port;

/// A [`CommandError`] into which `?` also converts the errors of the messenger.
#[derive(Debug)]
pub(crate) struct DeviceError {
    error: CommandError,
    /// True if no gateway has answered, so that an address may be wrong.
    is_unanswered: bool,
}

impl DeviceError {
    /// Creates an error for a failed command (exit code 1).
    pub(crate) fn new(message: impl Display) -> DeviceError {
        CommandError::new(message).into()
    }

    /// Creates an error for invalid arguments (exit code 2).
    pub(crate) fn usage(message: impl Display) -> DeviceError {
        CommandError::usage(message).into()
    }

    /// Creates the error for a connection on which no gateway has answered.
    pub(crate) fn unanswered(reason: &str) -> DeviceError {
        DeviceError { error: CommandError::new(reason), is_unanswered: true }
    }

    /// Adds advice on the `gateways` to the error of an unanswered connection. The advice of a
    /// command stays, because it may say that a message is stored and must not be sent again.
    pub(crate) async fn explain_addresses(self, gateways: &[GatewayAddress]) -> CommandError {
        let other_gateway = "start a gateway with `switchboard dev`, or give the address of another \
                             gateway with --gateway";
        if !self.is_unanswered {
            self.error
        } else if let Some(message) = find_wrong_port(gateways).await {
            self.error.with_message(message).or_help(other_gateway)
        } else if gateways.iter().any(GatewayAddress::is_secure) {
            self.error.or_help(format!(
                "if the gateway's certificate is not trusted, pass its CA with --ca. Otherwise \
                 {other_gateway}"
            ))
        } else {
            self.error.or_help(other_gateway)
        }
    }

    /// Adds a hint that tells the user what to do.
    pub(crate) fn with_help(self, help: impl Into<String>) -> DeviceError {
        DeviceError { error: self.error.with_help(help), ..self }
    }

    pub(crate) fn message(&self) -> &str {
        self.error.message()
    }
}

impl From<CommandError> for DeviceError {
    fn from(error: CommandError) -> DeviceError {
        DeviceError { error, is_unanswered: false }
    }
}

impl From<DeviceError> for CommandError {
    fn from(error: DeviceError) -> CommandError {
        error.error
    }
}

impl From<MessengerError> for DeviceError {
    fn from(error: MessengerError) -> DeviceError {
        let result = match &error {
            MessengerError::Write(_)
            | MessengerError::Remove(_)
            | MessengerError::InvalidUser(_) => DeviceError::usage(&error),
            _ => DeviceError::new(&error),
        };
        with_advice(result, &error)
    }
}

impl From<ConversationError> for DeviceError {
    fn from(error: ConversationError) -> DeviceError {
        match error {
            ConversationError::Messenger(error) => error.into(),
            ConversationError::Content(error) => DeviceError::usage(error),
            error => DeviceError::new(error),
        }
    }
}

/// The error for a directory that cannot be used.
pub(crate) fn cannot_open_error(data: &Path, error: &MessengerError) -> DeviceError {
    with_advice(DeviceError::new(format!("cannot open {}: {error}", data.display())), error)
}

fn with_advice(result: DeviceError, error: &MessengerError) -> DeviceError {
    let advice = match error {
        MessengerError::OtherDevice { .. } => "each device needs a directory of its own",
        MessengerError::Database(DatabaseError::WrongKey) => {
            "restore the file `key` that belongs to this database"
        }
        MessengerError::Database(DatabaseError::Damaged { .. }) => {
            "keep this directory, and give --data a new one. Another device of the user can link \
             it, or `restore --recovery-key KEY` brings the account back. Use `reset` only without \
             both: it gives up the conversations"
        }
        MessengerError::Database(DatabaseError::ReadOnly { .. }) => {
            "make the directory and its files writable"
        }
        MessengerError::Database(DatabaseError::Full) => "free some space, and try again",
        _ => return result,
    };
    result.with_help(advice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_fits_the_error() {
        let other = MessengerError::OtherDevice { user: "bob".to_owned(), device: 1 };
        for (error, advice) in [
            (other, "a directory of its own"),
            (DatabaseError::WrongKey.into(), "restore the file `key`"),
            (DatabaseError::Damaged { reason: "a byte".to_owned() }.into(), "`reset`"),
            (DatabaseError::ReadOnly { reason: "a flag".to_owned() }.into(), "writable"),
            (DatabaseError::TooNew { found: 9 }.into(), "help: None"),
        ] {
            let shown = format!("{:?}", cannot_open_error(Path::new("./bob"), &error));
            assert!(shown.contains(advice), "{shown}");
        }
    }
}
