//! Why a request about a file has failed.

use std::io::{self, ErrorKind};

use switchboard_api::device::v1::file_response::Outcome;

#[derive(Debug, thiserror::Error)]
pub(crate) enum FileRequestError {
    #[error("invalid request about a file: {0}")]
    Invalid(&'static str),
    #[error("{}", .0.as_str_name())]
    Refused(Outcome),
    #[error(transparent)]
    Store(#[from] switchboard_sdk::Error),
    #[error(transparent)]
    Chunks(io::Error),
}

impl From<Outcome> for FileRequestError {
    fn from(outcome: Outcome) -> Self {
        Self::Refused(outcome)
    }
}

impl From<io::Error> for FileRequestError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Outcome::StorageFull.into(),
            _ => Self::Chunks(error),
        }
    }
}
