//! The errors of a shard: one enum for each operation.

use std::{io, path::PathBuf};

use thiserror::Error;

use crate::fs::{is_file_reused, lacks_space};
use crate::{
    codec::DecodeError,
    limits::GENERATION_MAX,
    log::{AppendError, GroupId, LogId, ReadError},
    state::ApplyError,
    storage::{
        body_files::BodyError, owner::WrongDirectory, sections::SectionError,
        state_sections::StateLoadError,
    },
};

/// Why a shard cannot be opened.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ShardOpenError {
    /// A directory cannot be created, listed or cleaned up.
    #[error("cannot prepare the data directory {dir}: {source}")]
    Directory {
        /// The data directory.
        dir: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The newest checkpoint is damaged. It is not repaired: restore the file, or replace the
    /// replica.
    #[error("cannot load the checkpoint {path}: {source}")]
    Checkpoint {
        /// The checkpoint file.
        path: PathBuf,
        /// Offset and kind of the damage.
        source: CheckpointLoadError,
    },
    /// The log refers to a checkpoint whose file is missing.
    #[error("the checkpoint of group {group} at {at} is missing in {dir}")]
    CheckpointMissing {
        /// The group.
        group: GroupId,
        /// The last log entry in the missing checkpoint.
        at: LogId,
        /// The directory of checkpoints.
        dir: PathBuf,
    },
    /// Entries between the checkpoint and the start of the log are missing.
    #[error("log entry {needed} of group {group} is missing: the log begins at entry {first}")]
    Gap {
        /// The group.
        group: GroupId,
        /// Index of the first missing entry.
        needed: u64,
        /// Index of the first entry in the log.
        first: u64,
    },
    /// Committed entries at the end of the log are missing.
    #[error("log entry {needed} of group {group} is missing, but {committed} is committed")]
    Missing {
        /// The group.
        group: GroupId,
        /// Index of the first missing entry.
        needed: u64,
        /// The last committed entry.
        committed: LogId,
    },
    /// The log cannot be read.
    #[error(transparent)]
    Log(#[from] ReadError),
    /// A committed entry cannot be applied.
    #[error(transparent)]
    Apply(#[from] ApplyError),
    /// A body file is missing or cut short, or their directory cannot be opened.
    #[error(transparent)]
    Bodies(#[from] BodyError),
    /// The directory has another owner.
    #[error(transparent)]
    WrongDirectory(#[from] WrongDirectory),
}

impl ShardOpenError {
    /// Whether data on the disk is damaged or missing. Returns false for an I/O error, which may be
    /// temporary. Also returns false for intact data that cannot be decoded, which a newer build
    /// may have written.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Directory { .. } | Self::WrongDirectory(_) => false,
            Self::Checkpoint { source: CheckpointLoadError(source), .. } => source.is_damage(),
            Self::CheckpointMissing { .. } | Self::Gap { .. } | Self::Missing { .. } => true,
            Self::Log(error) => {
                matches!(error, ReadError::Corrupt { .. } | ReadError::NoEntry { .. })
            }
            Self::Apply(error) => matches!(error, ApplyError::OutOfOrder { .. }),
            Self::Bodies(error) => matches!(error, BodyError::Damaged { .. }),
        }
    }
}

/// Why the state in a checkpoint or export cannot be loaded.
#[derive(Debug, Error)]
#[error(transparent)]
pub struct CheckpointLoadError(#[from] StateLoadError);

/// Why the messages of a mailbox cannot be read.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum FetchError {
    /// A message cannot be read from the log.
    #[error(transparent)]
    Log(ReadError),
    /// A message cannot be read from a body file.
    #[error(transparent)]
    Bodies(BodyError),
    /// The CRC of a message record is correct, but the record cannot be decoded.
    #[error("cannot decode the record of message {seq}: {source}")]
    Record {
        /// The seq of the message.
        seq: u64,
        /// The error within the record.
        source: DecodeError,
    },
    /// The message expired before a checkpoint could copy its body.
    #[error("message {seq} has expired, and its body has been removed")]
    Gone {
        /// The seq of the message.
        seq: u64,
    },
    /// The writer has reused or removed a file since [`Store::open_snapshot`](crate::Store::open_snapshot).
    /// Nothing is damaged.
    #[error("the snapshot is outdated, because the store has reused {path}: open it again")]
    SnapshotOutdated {
        /// The file.
        path: PathBuf,
    },
}

impl From<ReadError> for FetchError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Fault(fault) if is_file_reused(&fault.error) => {
                Self::SnapshotOutdated { path: fault.path }
            }
            error => Self::Log(error),
        }
    }
}

impl From<BodyError> for FetchError {
    fn from(error: BodyError) -> Self {
        match error {
            BodyError::Io { path, source, .. } if is_file_reused(&source) => {
                Self::SnapshotOutdated { path }
            }
            error => Self::Bodies(error),
        }
    }
}

/// Why a checkpoint has failed. The newest durable checkpoint remains valid.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum CheckpointError {
    /// No entry has been applied, so there is no state to save.
    #[error("cannot take a checkpoint before an entry has been applied")]
    Empty,
    /// The shard is being closed or removed, so it takes no further checkpoint.
    #[error("the replica is being closed, or removed from this node")]
    Ended,
    /// A message body cannot be read.
    #[error("cannot copy a message body: {0}")]
    Message(#[from] FetchError),
    /// A body file cannot be written.
    #[error(transparent)]
    Bodies(#[from] BodyError),
    /// The checkpoint file or an id file cannot be written.
    #[error("cannot write the checkpoint: {0}")]
    Write(#[from] io::Error),
    /// The log did not accept the checkpoint record.
    #[error(transparent)]
    Log(#[from] AppendError),
}

impl CheckpointError {
    /// Whether the only cause is a full disk.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        match self {
            Self::Bodies(BodyError::Io { source, .. }) | Self::Write(source) => lacks_space(source),
            Self::Log(AppendError::DiskFull { .. }) => true,
            _ => false,
        }
    }
}

/// Why an export has failed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ExportError {
    /// A message body cannot be read.
    #[error("cannot export a message body: {0}")]
    Message(#[from] FetchError),
    /// The output stream has failed.
    #[error("cannot write the export: {0}")]
    Write(#[from] io::Error),
}

/// Why an import has failed. The old state remains, with one exception: if only the removal of old
/// files has failed, the imported state is in use.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ImportError {
    /// The input is not a complete export of this group.
    #[error("cannot load the export: {0}")]
    Load(#[from] CheckpointLoadError),
    /// A message record does not have the length or the CRC that the export states.
    #[error("the record of message {seq} in the export is damaged")]
    Record {
        /// The seq of the message.
        seq: u64,
    },
    /// The export ends before the last entry that this replica has applied.
    #[error("the export ends at {at:?}, but this replica has already applied {applied}")]
    Behind {
        /// The last log entry in the export.
        at: Option<LogId>,
        /// The last entry that this replica has applied.
        applied: LogId,
    },
    /// The generation for a restored state is too high, or not above the generation of the backup.
    #[error(
        "invalid generation {asked}: must be above {found}, the generation of the backup, and at \
         most {GENERATION_MAX}"
    )]
    Generation {
        /// The generation of the backup.
        found: u8,
        /// The requested generation.
        asked: u8,
    },
    /// The imported state cannot be made durable.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
}

impl From<StateLoadError> for ImportError {
    fn from(error: StateLoadError) -> Self {
        Self::Load(error.into())
    }
}

impl From<SectionError> for ImportError {
    fn from(error: SectionError) -> Self {
        Self::Load(StateLoadError::from(error).into())
    }
}
