//! Errors, with one variant for each way in which an application can react.

use std::fmt::Display;

use switchboard_core::{api::calls::ReadError, text_ids::parse_valid_user};
use switchboard_messenger::{
    self as native, ContentError, ConversationError, DatabaseError, FileError, WriteError,
};
use thiserror::Error;

/// Why a call has failed. The text says what is wrong, and what to do.
#[derive(Debug, Error, uniffi::Error)]
#[uniffi(flat_error)]
pub enum MessengerError {
    /// An argument or an option is not valid.
    #[error("{0}")]
    InvalidArgument(String),
    /// The text or the data has more than 55 KiB.
    #[error("{0}")]
    MessageTooLong(String),
    /// The device was not linked.
    #[error("{0}")]
    LinkRefused(String),
    /// The database was created with another key.
    #[error("{0}")]
    WrongKey(String),
    /// The database belongs to another user or device.
    #[error("{0}")]
    OtherDevice(String),
    /// A newer release has written the database.
    #[error("{0}")]
    DatabaseTooNew(String),
    /// The database is damaged. Delete it, and link the device again.
    #[error("{0}")]
    DatabaseDamaged(String),
    /// The database cannot be read or written now, for example on a full disk. Nothing was changed.
    #[error("{0}")]
    StorageFailed(String),
    /// The operating system has refused a resource, such as a file descriptor.
    #[error("{0}")]
    System(String),
    /// The messenger was shut down.
    #[error("the messenger was shut down")]
    Closed,
}

impl MessengerError {
    pub(crate) fn invalid_argument(reason: impl Display) -> Self {
        Self::InvalidArgument(reason.to_string())
    }
}

pub(crate) fn parse_user(text: &str) -> Result<Vec<u8>, MessengerError> {
    parse_valid_user(text).map_err(MessengerError::InvalidArgument)
}

impl From<ReadError<DatabaseError>> for MessengerError {
    fn from(error: ReadError<DatabaseError>) -> Self {
        match error {
            ReadError::Invalid(reason) => Self::InvalidArgument(reason),
            ReadError::Rows(error) => native::MessengerError::from(error).into(),
        }
    }
}

impl From<native::MessengerError> for MessengerError {
    fn from(error: native::MessengerError) -> Self {
        use native::MessengerError as Native;
        let text = error.to_string();
        match error {
            Native::Database(DatabaseError::WrongKey) => Self::WrongKey(text),
            Native::Database(DatabaseError::TooNew { .. }) => Self::DatabaseTooNew(text),
            Native::Database(DatabaseError::Damaged { .. }) => Self::DatabaseDamaged(text),
            Native::Database(_) | Native::NotStored { .. } => Self::StorageFailed(text),
            Native::OtherDevice { .. } => Self::OtherDevice(text),
            Native::Link(_) => Self::LinkRefused(text),
            Native::Write(WriteError::TooLong { .. }) => Self::MessageTooLong(text),
            Native::NoManualAck
            | Native::InvalidUser(_)
            | Native::WatchPresence(_)
            | Native::Remove(_) => Self::InvalidArgument(text),
            Native::Closed => Self::Closed,
        }
    }
}

/// Why the application has no login token. Any other error from `TokenProvider` is treated like
/// this error.
#[derive(Debug, Error, uniffi::Error)]
pub enum TokenCallbackError {
    /// The messenger asks again after a pause.
    #[error("{reason}")]
    Unavailable {
        /// Becomes a part of the reason in the event `Offline`.
        reason: String,
    },
}

impl From<uniffi::UnexpectedUniFFICallbackError> for TokenCallbackError {
    fn from(error: uniffi::UnexpectedUniFFICallbackError) -> Self {
        Self::Unavailable { reason: error.reason }
    }
}

/// Why a file or a backup was not transferred.
#[derive(Debug, Error, uniffi::Error)]
#[uniffi(flat_error)]
pub enum TransferError {
    /// An argument is not valid, or the file has changed during its upload.
    #[error("{0}")]
    InvalidArgument(String),
    /// The user's quota or the disk of the server is full.
    #[error("{0}")]
    NoRoom(String),
    /// The file has expired or was deleted.
    #[error("{0}")]
    NotFound(String),
    /// A chunk is not authentic, or the file has another digest than its message.
    #[error("{0}")]
    Damaged(String),
    /// The server has refused the file.
    #[error("{0}")]
    Refused(String),
    /// The backup was not written or restored, for example because the recovery key is wrong.
    #[error("{0}")]
    RecoveryFailed(String),
    /// A file or the database of this device cannot be read or written.
    #[error("{0}")]
    StorageFailed(String),
    /// The messenger was shut down.
    #[error("the messenger was shut down")]
    Closed,
}

impl From<MessengerError> for TransferError {
    fn from(error: MessengerError) -> Self {
        match error {
            MessengerError::Closed => Self::Closed,
            MessengerError::InvalidArgument(text) => Self::InvalidArgument(text),
            other => Self::StorageFailed(other.to_string()),
        }
    }
}

impl From<ConversationError> for TransferError {
    fn from(error: ConversationError) -> Self {
        let text = error.to_string();
        match error {
            ConversationError::Messenger(error) => MessengerError::from(error).into(),
            ConversationError::File(FileError::QuotaExceeded | FileError::StorageFull) => {
                Self::NoRoom(text)
            }
            ConversationError::File(FileError::NotFound) => Self::NotFound(text),
            ConversationError::File(FileError::Damaged { .. } | FileError::WrongDigest) => {
                Self::Damaged(text)
            }
            ConversationError::File(_) => Self::Refused(text),
            ConversationError::Recovery(_) => Self::RecoveryFailed(text),
            ConversationError::Io(_) => Self::StorageFailed(text),
            _ => Self::InvalidArgument(text),
        }
    }
}

impl From<ConversationError> for MessengerError {
    fn from(error: ConversationError) -> Self {
        match error {
            ConversationError::Messenger(error) => error.into(),
            ConversationError::Content(ContentError::TooLong) => {
                Self::MessageTooLong(error.to_string())
            }
            _ => Self::invalid_argument(error),
        }
    }
}
