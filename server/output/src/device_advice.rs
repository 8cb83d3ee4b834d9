//! Adds advice for the user to the errors of `device --data` commands.

use std::path::Path;

use switchboard_messenger::{ConversationError, DatabaseError, MessengerError};

use crate::CommandError;

impl From<MessengerError> for CommandError {
    fn from(error: MessengerError) -> CommandError {
        let result = match &error {
            MessengerError::Write(_)
            | MessengerError::Remove(_)
            | MessengerError::InvalidUser(_) => CommandError::usage(&error),
            _ => CommandError::new(&error),
        };
        with_advice(result, &error)
    }
}

impl From<ConversationError> for CommandError {
    fn from(error: ConversationError) -> CommandError {
        match error {
            ConversationError::Messenger(error) => error.into(),
            ConversationError::Content(error) => CommandError::usage(error),
            error => CommandError::new(error),
        }
    }
}

/// The error for a directory that cannot be used.
pub fn cannot_open_error(data: &Path, error: &MessengerError) -> CommandError {
    with_advice(CommandError::new(format!("cannot open {}: {error}", data.display())), error)
}

fn with_advice(result: CommandError, error: &MessengerError) -> CommandError {
    let advice = match error {
        MessengerError::OtherDevice { .. } => "each device needs a directory of its own",
        MessengerError::Database(DatabaseError::WrongKey) => {
            "restore the file `key` that belongs to this database"
        }
        MessengerError::Database(DatabaseError::Damaged { .. }) => {
            "start with an empty directory: another device of the user can link it, and `reset` \
             starts without one"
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
