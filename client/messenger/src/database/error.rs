//! Sorts the errors of SQLite by what an application can do about them.

use rusqlite::{ErrorCode, ffi::SQLITE_IOERR_SHMSIZE};
use switchboard_core::StoredStateError;
use thiserror::Error;

/// Why the database cannot be used.
#[derive(Debug, Error)]
pub enum DatabaseError {
    /// The key is not the one with which the database was created.
    #[error("wrong key: the database was created with another one")]
    WrongKey,
    /// The database was written by a newer release.
    #[error("database version {found} is not supported: update this application")]
    TooNew {
        /// The version of the tables in the file.
        found: i64,
    },
    /// The file is damaged. Messages at the server and on other devices are not affected.
    #[error("the database is damaged: {reason}")]
    Damaged {
        /// What was found.
        reason: String,
    },
    /// The disk is full. All acknowledged messages are stored.
    #[error("no space is left on the disk")]
    Full,
    /// The file or its directory cannot be written.
    #[error("the database is read-only: {reason}")]
    ReadOnly {
        /// The error of SQLite.
        reason: String,
    },
    /// The file cannot be opened, read or written.
    #[error("cannot access the file of the database: {reason}")]
    Io {
        /// The error of SQLite.
        reason: String,
    },
    /// Any other error.
    #[error("cannot use the database: {0}")]
    Sqlite(rusqlite::Error),
}

impl From<StoredStateError> for DatabaseError {
    fn from(error: StoredStateError) -> Self {
        Self::Damaged { reason: error.to_string() }
    }
}

impl From<rusqlite::Error> for DatabaseError {
    fn from(error: rusqlite::Error) -> Self {
        use ErrorCode::{
            CannotOpen, DatabaseCorrupt, DiskFull, NotADatabase, PermissionDenied, ReadOnly,
            SystemIoFailure,
        };
        let reason = error.to_string();
        // On a full disk, opening fails when SQLite enlarges the index of its log.
        let extended_code = error.sqlite_error().map(|it| i32::from(it.extended_code));
        let cannot_grow = extended_code == Some(SQLITE_IOERR_SHMSIZE);
        match error.sqlite_error_code() {
            Some(DiskFull) => Self::Full,
            Some(SystemIoFailure) if cannot_grow => Self::Full,
            Some(DatabaseCorrupt | NotADatabase) => Self::Damaged { reason },
            Some(ReadOnly) => Self::ReadOnly { reason },
            Some(CannotOpen | PermissionDenied | SystemIoFailure) => Self::Io { reason },
            _ => Self::Sqlite(error),
        }
    }
}
