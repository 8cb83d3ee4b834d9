//! The errors of an embedded store.

use std::io;

use thiserror::Error;

use crate::{
    ApplyError, CheckpointError, CommandStatus, FetchError, ShardOpenError,
    log::{AppendError, LogOpenError},
};

/// Why a store cannot be opened.
#[derive(Debug, Error)]
pub enum StoreOpenError {
    /// The log cannot be opened, for example because another process uses the directory.
    #[error(transparent)]
    Log(#[from] LogOpenError),
    /// The state cannot be loaded.
    #[error(transparent)]
    Shard(#[from] ShardOpenError),
    /// The log cannot be written.
    #[error(transparent)]
    Append(#[from] AppendError),
    /// The system could not supply the random key that a new store needs to hash message ids.
    #[error("the operating system provides no random bytes: {0}")]
    Random(#[source] io::Error),
    /// A limit in [`Options::rules`](crate::Options::rules) is out of its range.
    #[error("invalid `rules`: a limit is out of its range")]
    Rules,
    /// A new store cannot be initialized.
    #[error(transparent)]
    Begin(#[from] StoreError),
}

/// Why a call on a store has failed.
#[derive(Debug, Error)]
pub enum StoreError {
    /// The command was refused and nothing has changed.
    #[error("the store refused the command: {status:?}")]
    Refused {
        /// The reason.
        status: CommandStatus,
    },
    /// The log did not accept the command.
    ///
    /// With [`AppendError::DiskFull`], nothing has changed, and calls succeed again once there is
    /// space. Messages and claims are refused when less than the log's reserve is free. Other calls
    /// are refused only when the reserve is used up as well. With [`AppendError::Poisoned`], it is
    /// unknown whether the command is durable.
    #[error(transparent)]
    Append(#[from] AppendError),
    /// A committed entry cannot be applied.
    #[error(transparent)]
    Apply(#[from] ApplyError),
    /// A message cannot be read.
    #[error(transparent)]
    Fetch(#[from] FetchError),
    /// A checkpoint has failed. The newest durable checkpoint remains valid.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    /// An earlier failure has closed the store.
    #[error("the store is closed because of an earlier failure: open it again")]
    Closed,
}
