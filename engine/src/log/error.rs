//! Errors of the log, one type for each operation.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use thiserror::Error;

use crate::log::{GroupId, LogId};

/// An operation on a file or directory that failed.
#[derive(Clone, Debug, Error)]
#[error("cannot {action} {}: {error}", .path.display())]
pub struct FileError {
    /// The operation, such as `write`.
    pub action: &'static str,
    /// The file or directory.
    pub path: PathBuf,
    /// The error of the operating system.
    #[source]
    pub error: Arc<io::Error>,
}

impl FileError {
    pub(crate) fn new(action: &'static str, path: impl Into<PathBuf>, error: io::Error) -> Self {
        Self { action, path: path.into(), error: Arc::new(error) }
    }
}

/// Why a log cannot be opened. All errors except [`LogOpenError::Fault`] leave the files of the log
/// unchanged.
#[derive(Debug, Error)]
pub enum LogOpenError {
    /// An option has an invalid value.
    #[error("invalid option `{option}`: {why}")]
    Options {
        /// Name of the option.
        option: &'static str,
        /// What is wrong with its value.
        why: String,
    },
    /// Another process, or another log of this process, has the directory open.
    #[error("{} is in use by another process, or is still open in this one", .dir.display())]
    InUse {
        /// The directory.
        dir: PathBuf,
    },
    /// Durable data is damaged.
    #[error(
        "{} is corrupt at offset {offset}: {what}; nothing was changed, \
         `switchboard log inspect {}` shows the content", .file.display(), .dir.display()
    )]
    Corrupt {
        /// The directory of the log.
        dir: PathBuf,
        /// The damaged file.
        file: PathBuf,
        /// Offset of the damage in bytes.
        offset: u64,
        /// What is wrong there.
        what: String,
    },
    /// A file of the log is missing.
    #[error(
        "{} is missing: {what}; `switchboard log inspect {}` shows the content of the directory",
        .file.display(), .dir.display()
    )]
    Missing {
        /// The directory of the log.
        dir: PathBuf,
        /// The file, or a pattern such as `*.log`.
        file: PathBuf,
        /// The evidence that the file once existed.
        what: String,
    },
    /// A newer build wrote the log.
    #[error(
        "{} has format version {found}, this build reads up to {known}: use the newer build",
        .file.display()
    )]
    Version {
        /// The file.
        file: PathBuf,
        /// Its version.
        found: u8,
        /// The newest version that this build can read.
        known: u8,
    },
    /// The disk id of the directory differs from [`LogOptions::disk_id`](super::LogOptions), or
    /// from the disk id in a segment.
    #[error("{} has another disk id than expected", .dir.display())]
    DiskId {
        /// The directory.
        dir: PathBuf,
    },
    /// A file operation failed.
    #[error(transparent)]
    Fault(#[from] FileError),
}

/// Why an append failed.
#[derive(Clone, Debug, Error)]
pub enum AppendError {
    /// A write or sync failed. The log accepts no appends until it is opened again. The records of
    /// this append may or may not be on disk: reopen the log and read them to find out.
    #[error("log is closed after a failed write or sync, restart to recover it: {0}")]
    Poisoned(FileError),
    /// The log was shut down.
    #[error("log is shut down")]
    Closed,
    /// The entry does not follow the last entry of the group. Nothing was appended.
    #[error(
        "entry {id} of group {group} does not follow the last entry{}",
        .last.map(|last| format!(" {last}")).unwrap_or_default()
    )]
    OutOfOrder {
        /// The group.
        group: GroupId,
        /// The refused entry.
        id: LogId,
        /// The last entry of the group.
        last: Option<LogId>,
    },
    /// A payload is too large. Nothing was appended.
    #[error("record of group {group} has {bytes} bytes, the maximum is {bytes_max}")]
    TooLarge {
        /// The group.
        group: GroupId,
        /// Bytes of the payload.
        bytes: usize,
        /// The maximum.
        bytes_max: usize,
    },
    /// The log has too many groups. Nothing was appended.
    #[error("too many groups: the log cannot add group {group} to the maximum of {groups_max}")]
    TooManyGroups {
        /// The refused group.
        group: GroupId,
        /// The maximum, which depends on the size of a segment.
        groups_max: usize,
    },
    /// The disk has no space for entries. Other records are still accepted. Nothing was appended.
    #[error(
        "disk is full: the next segment of the log needs {needed_bytes} bytes with its reserve, \
         {free_bytes} are free"
    )]
    DiskFull {
        /// Bytes that must be free before entries are accepted again: a segment and half of the
        /// reserve. A store accepts messages and claims only while the whole reserve is free.
        needed_bytes: u64,
        /// Bytes that were free.
        free_bytes: u64,
    },
    /// A simulated log (`WriterMode::Stepped`) has no space for another segment. The records stay
    /// queued.
    #[error("disk is full: the records stay queued until there is space for another segment")]
    Stalled,
    /// The write queue has reached its byte limit. Nothing was appended.
    #[error("log queue is full: {bytes} bytes wait to be written, the maximum is {bytes_max}")]
    QueueFull {
        /// Bytes in the queue.
        bytes: usize,
        /// The maximum.
        bytes_max: usize,
    },
}

/// Why an entry cannot be read.
#[derive(Clone, Debug, Error)]
pub enum ReadError {
    /// The group has no entry at the index.
    #[error("group {group} has no entry {index}")]
    NoEntry {
        /// The group.
        group: GroupId,
        /// The index.
        index: u64,
    },
    /// The requested part is not within the payload.
    #[error("bytes {offset}..+{len} exceed the payload of {bytes} bytes")]
    OutOfBounds {
        /// Offset of the part.
        offset: usize,
        /// Length of the part.
        len: usize,
        /// Length of the payload.
        bytes: usize,
    },
    /// The entry is damaged on the disk.
    #[error("{} is corrupt at offset {offset}: {what}", .file.display())]
    Corrupt {
        /// The file.
        file: PathBuf,
        /// Offset in bytes.
        offset: u64,
        /// What is wrong there.
        what: &'static str,
    },
    /// A file operation failed.
    #[error(transparent)]
    Fault(#[from] FileError),
}
