//! What an application learns of a backup or a restore.

use switchboard_api::device::v1::{
    FileResponse, error::Code, file_response::Outcome, key_response::Response,
};
use thiserror::Error;

/// Why a backup was not written or restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error, prost::Enumeration)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the texts describe them")]
pub enum RecoveryError {
    #[error("the server has refused the backup, or this device")]
    Refused = 0,
    #[error("not a recovery key: check it for typing errors")]
    MalformedKey = 1,
    #[error("wrong recovery key: the backup of this user has another one")]
    WrongKey = 2,
    #[error("this user has no backup")]
    NoBackup = 3,
    #[error("the account was reset after the backup: link this device, or reset the account again")]
    AccountReset = 4,
    #[error("the account has 16 devices: restore with the number of a lost one")]
    TooManyDevices = 5,
    #[error("this device does not have the account and its history yet")]
    NotLinked = 6,
    #[error("the server has no room for the backup")]
    NoRoom = 7,
    #[error("parts of the backup are missing or damaged: the rest is restored")]
    Incomplete = 8,
    #[error(
        "this user has a backup with another recovery key: restore it, or replace it by asking for a new key"
    )]
    BackupExists = 9,
    #[error("the server's storage for files has failed, or is not set up")]
    StorageFailed = 10,
    #[error("the server or its storage does not answer")]
    Unavailable = 11,
}

/// The state of recovery on one device.
#[derive(Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecoveryStatus {
    /// The recovery key. `None` while recovery is off.
    pub key: Option<String>,
    /// Whether a backup or a restore that the application has asked for is still running.
    pub is_busy: bool,
    /// Whether this device has changes that the backup lacks.
    pub is_behind: bool,
    /// Why the last backup or restore has failed.
    pub failure: Option<RecoveryError>,
}

impl std::fmt::Debug for RecoveryStatus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RecoveryStatus").field("failure", &self.failure).finish_non_exhaustive()
    }
}

pub(super) fn check_response(
    response: Result<Response, String>,
) -> Result<FileResponse, RecoveryError> {
    let response = match response {
        Ok(Response::File(response)) => response,
        Ok(Response::Error(error)) if error.code() == Code::Internal => {
            return Err(RecoveryError::StorageFailed);
        }
        _ => return Err(RecoveryError::Refused),
    };
    match Outcome::try_from(response.outcome).or(Err(RecoveryError::Refused))? {
        Outcome::QuotaExceeded | Outcome::StorageFull => Err(RecoveryError::NoRoom),
        Outcome::Done | Outcome::NotFound | Outcome::Conflict => Ok(response),
    }
}
