//! Why content was refused, or a file was not transferred.

use thiserror::Error;

/// Why content was refused. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the texts describe them")]
pub enum ContentError {
    #[error("no such message on this device: it may be deleted")]
    NoSuchMessage,
    #[error(
        "no such message of this user: only the author can edit a message or delete it for everyone"
    )]
    NotAuthor,
    #[error("the message cannot be edited: it is neither a text nor a file")]
    NotEditable,
    #[error("the reaction is too long: use up to 64 bytes")]
    ReactionTooLong,
    #[error("the message is too long: use up to 55 KiB, with its thumbnail or data")]
    TooLong,
    #[error("invalid kind or media type: use 1 to 255 bytes")]
    InvalidKind,
    #[error("invalid file name: use 1 to 255 bytes, without a path")]
    InvalidFileName,
    #[error(
        "the data has the form of an edit or a deletion: send it as content of the application"
    )]
    ReservedData,
    #[error("the file is too large: use up to 2 GiB, and a thumbnail of up to 32 KiB")]
    FileTooLarge,
    #[error("the upload was cancelled")]
    Cancelled,
}

/// Why a file was not transferred.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the texts describe them")]
pub enum FileError {
    #[error("the file or a part of it is not at the server: it has expired or was deleted")]
    NotFound,
    #[error("the file is damaged: chunk {chunk} is not authentic")]
    Damaged { chunk: u32 },
    #[error(
        "the quota for attachments is used up: delete some for everyone, or wait until they expire"
    )]
    QuotaExceeded,
    #[error("the disk of the server is full: try again later")]
    StorageFull,
    #[error("the server has refused the file: {reason}")]
    Refused { reason: String },
}
