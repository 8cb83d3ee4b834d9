//! The errors of a messenger.

use switchboard_api::validate::ValidationError;
use switchboard_core::{
    ContentError, FileError,
    messenger::{LinkCodeError, RecoveryError, RemoveDeviceError, WatchPresenceError, WriteError},
    runtime::CallError,
};
use thiserror::Error;

use crate::database::DatabaseError;

/// Why a call has failed.
#[derive(Debug, Error)]
pub enum MessengerError {
    /// The database cannot be used.
    #[error(transparent)]
    Database(#[from] DatabaseError),
    /// The device would acknowledge messages before they are stored.
    #[error("the device acknowledges messages itself: start it with `manual_ack`")]
    NoManualAck,
    /// The database belongs to another device.
    #[error("the database belongs to another device: {user}/{device}")]
    OtherDevice {
        /// The user id. Bytes that are not printable ASCII are escaped.
        user: String,
        /// The number of the device.
        device: u16,
    },
    /// A user id is empty, too long or not that of another user, or a report or a change of the
    /// access list exceeds a limit.
    #[error(transparent)]
    InvalidUser(ValidationError),
    /// A device was not linked.
    #[error(transparent)]
    Link(#[from] LinkCodeError),
    /// A device was not removed.
    #[error(transparent)]
    Remove(#[from] RemoveDeviceError),
    /// A message was not written.
    #[error(transparent)]
    Write(#[from] WriteError),
    /// The watched users were not changed.
    #[error(transparent)]
    WatchPresence(#[from] WatchPresenceError),
    /// The database could not be written, or data has a reserved form. Nothing was changed.
    #[error("not stored: {reason}")]
    NotStored {
        /// The reason as text.
        reason: String,
    },
    /// The messenger was shut down.
    #[error("the messenger was shut down")]
    Closed,
}

/// Why a call about kinds of content, files or recovery has failed.
#[derive(Debug, Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the errors describe them")]
pub enum ConversationError {
    #[error(transparent)]
    Messenger(#[from] MessengerError),
    #[error(transparent)]
    Content(#[from] ContentError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Recovery(#[from] RecoveryError),
    #[error("cannot use the file: {0}")]
    Io(#[from] std::io::Error),
    #[error("the file has changed during the upload: send it again")]
    FileChanged,
}

impl MessengerError {
    pub(crate) fn from_call(error: CallError) -> Self {
        match error {
            CallError::Write(error) => Self::Write(error),
            CallError::WatchPresence(error) => Self::WatchPresence(error),
            CallError::Invalid(error) => Self::InvalidUser(error),
            CallError::Link(error) => Self::Link(error),
            CallError::Remove(error) => Self::Remove(error),
        }
    }
}
