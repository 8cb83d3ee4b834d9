//! The errors of an embedded store.

use std::{io, path::PathBuf};

use thiserror::Error;

use crate::{
    command::CommandStatus,
    limits::{
        BATCH_WRITES_MAX, DEDUP_SLICES, DEVICES_MAX, EXPIRY_RULES_MAX, MAILBOX_RECEIPTS_DIVISOR,
        TTL_MS_MAX, USER_VALUES_MAX,
    },
    log::{AppendError, LogOpenError},
    shard::{CheckpointError, FetchError, ImportError, NoExpiryRule, ShardOpenError},
    state::ApplyError,
    storage::owner::WrongDirectory,
    value::ValueLimitError,
};

/// Why a store cannot be opened.
#[derive(Debug, Error)]
pub enum StoreOpenError {
    /// The log cannot be opened, for example because another process uses the directory.
    #[error(transparent)]
    Log(#[from] LogOpenError),
    /// The state cannot be loaded, or the directory [has another owner](Self::wrong_directory).
    #[error(transparent)]
    Shard(#[from] ShardOpenError),
    /// The log cannot be written.
    #[error(transparent)]
    Append(#[from] AppendError),
    /// The system could not supply the random key that a new store needs to hash message ids.
    #[error("the operating system provides no random bytes: {0}")]
    Random(#[source] io::Error),
    /// A limit in [`Options::rules`](crate::Options::rules) is out of its range.
    #[error("invalid `rules`: a limit is out of its range. {}", describe_rule_ranges())]
    Rules,
    /// A new store cannot be initialized.
    #[error(transparent)]
    Begin(#[from] StoreError),
}

impl StoreOpenError {
    /// What the directory holds, if it was refused because it is not that of an embedded store.
    #[must_use]
    pub fn wrong_directory(&self) -> Option<&WrongDirectory> {
        match self {
            Self::Shard(ShardOpenError::WrongDirectory(wrong)) => Some(wrong),
            _ => None,
        }
    }
}

impl From<WrongDirectory> for StoreOpenError {
    fn from(wrong: WrongDirectory) -> Self {
        Self::Shard(wrong.into())
    }
}

/// Why a call on a store has failed.
#[derive(Debug, Error)]
pub enum StoreError {
    /// The command was refused and nothing has changed. With [`CommandStatus::Overloaded`], the memory is
    /// full, or the log may need a new file while the process has no free file descriptor: try again later.
    /// A read-only store refuses each change as [`CommandStatus::Invalid`].
    #[error("the store refused the command: {status:?}{}", explain_refusal(*.status))]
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
    /// An earlier failure or a panic has closed the store, or the caller is a forked child of the process
    /// that has opened it. In a child, nothing has changed.
    #[error("the store is closed because of an earlier failure or a fork: open it again")]
    Closed,
}

impl StoreError {
    pub(super) fn may_have_taken_effect(&self) -> bool {
        match self {
            Self::Append(error) => !has_left_log_unchanged(error),
            Self::Apply(_) | Self::Closed => true,
            _ => false,
        }
    }
}

/// [`StoreError::Refused`] is released and has only a status, so this names each possible cause.
fn explain_refusal(status: CommandStatus) -> String {
    if status == CommandStatus::Overloaded {
        return ". It lacks memory, disk space or file descriptors: try again later".to_owned();
    }
    if status != CommandStatus::Invalid {
        return String::new();
    }
    format!(
        ". Either the store is read-only, as each snapshot is, or the call exceeds a limit. {}",
        describe_rule_ranges()
    )
}

fn describe_rule_ranges() -> String {
    format!(
        "`Rules` need: `mailbox_messages_max` and `mailbox_bytes_max` from \
         {MAILBOX_RECEIPTS_DIVISOR}, `devices_max` 1 to {DEVICES_MAX}, `ttl_ms_max` 1 to \
         {TTL_MS_MAX}, `device_idle_ms` from `ttl_ms_max`, `dedup_horizon_ms` from 1, and \
         `dedup_ids_max` from {DEDUP_SLICES}"
    )
}

/// Why a call on values has failed. Nothing has changed, unless [`Self::may_have_taken_effect`].
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ValueError {
    /// A part of the request exceeds its limit.
    #[error(transparent)]
    TooLong(#[from] ValueLimitError),
    /// The user is empty, or the call needs one.
    #[error("no user is selected: pass a name of 1 to 64 bytes to `of_user`")]
    NoUser,
    /// The value does not have the expected version.
    #[error("the value has version {version}, not the expected one: read it again")]
    Conflict {
        /// The current version; 0 if there is no value.
        version: u64,
    },
    /// The value cannot be incremented.
    #[error("the value is not a decimal number of 64 bits")]
    NotAnInteger,
    /// The result of an increment is out of range.
    #[error("the sum does not fit a signed number of 64 bits")]
    Overflow,
    /// See [`Store::set_value_memory_limit`](crate::Store::set_value_memory_limit).
    #[error(
        "the values have reached their memory limit of {bytes_max} bytes: delete some or raise it"
    )]
    MemoryFull {
        /// The limit.
        bytes_max: u64,
    },
    /// The user cannot have a further value.
    #[error("the user has {USER_VALUES_MAX} values in this namespace: delete some")]
    UserFull,
    /// Later changes are missing. Start a new watch, and then scan.
    #[error("the watch has ended: too many changes were unread, or the store was closed")]
    WatchEnded,
    /// The batch exceeds its limit.
    #[error("the batch has {count} writes: the limit is {BATCH_WRITES_MAX}")]
    TooManyWrites {
        /// Its writes and conditions.
        count: usize,
    },
    /// In a cluster, only the values of one key or of one user are always in one shard.
    #[error("the batch has several keys without a common user: select one with `of_user`")]
    ScatteredBatch,
    /// The value is not the JSON of the requested type.
    #[error("the value is not the JSON of a `{expected}`: see its line {line}, column {column}")]
    WrongType {
        /// The name of the type.
        expected: &'static str,
        /// Where decoding has stopped, from 1.
        line: usize,
        /// From 1.
        column: usize,
    },
    /// The value has no form in JSON that can be read again: a map whose keys are lists, a float that
    /// is not finite, or more than 127 levels of nesting.
    #[error("the value cannot be encoded as JSON: {reason}")]
    NotEncodable {
        /// The message of the encoder.
        reason: String,
    },
    /// See [`Store::open_read_only`](crate::Store::open_read_only).
    #[error("the store was opened read-only: open it with `Store::open` to write")]
    ReadOnly,
    /// A replicated or remote store has refused the call or given no answer, for example without a
    /// majority of its nodes. [`Self::may_have_taken_effect`] tells which.
    #[error(transparent)]
    Cluster(Box<dyn std::error::Error + Send + Sync>),
    /// The disk is full or has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The caller is a forked child of the process that has opened the store.
    #[error("the store was opened before this process was forked: open it after the fork")]
    Forked,
    /// The namespace lacks the rule of [`Values::keep_expired`](crate::Values::keep_expired), at least in
    /// one shard.
    #[error(
        "the namespace {namespace:?} does not keep its expired values: call `keep_expired` first"
    )]
    NotKeepingExpired {
        /// Its name, as text.
        namespace: String,
    },
    /// The namespace takes no new value for now. Try again when workers have caught up.
    #[error(
        "the expired values of the namespace {namespace:?} take a quarter of the memory limit: take and \
         acknowledge them, or discard them"
    )]
    TooManyExpired {
        /// Its name, as text.
        namespace: String,
    },
    /// No further namespace can keep its expired values.
    #[error(
        "{EXPIRY_RULES_MAX} namespaces keep their expired values already: end one of these rules"
    )]
    TooManyRules,
    /// A call for expired values was made on the values of one user.
    #[error("a user is selected, but expired values are kept for all users: leave out `of_user`")]
    UserSelected,
    /// The namespace has the deadlines of messages.
    #[error(
        "the namespace is reserved for the deadlines of messages: its notices can only be taken and \
         acknowledged, in Rust through `Directory`"
    )]
    ReservedNamespace,
    /// An argument is too small or too large.
    #[error("{what} is {value}: it must be {min} to {max}")]
    #[non_exhaustive]
    OutOfRange {
        /// The argument and its unit.
        what: &'static str,
        /// What the caller has passed.
        value: u64,
        /// The lowest allowed value.
        min: u64,
        /// The highest allowed value.
        max: u64,
    },
    /// The text is not that of an [`ExpiryReceipt`](crate::ExpiryReceipt).
    #[error("invalid receipt: pass it exactly as the take has returned it")]
    InvalidReceipt,
    /// The store is closing, so a worker should stop.
    #[error("the take has ended, because the store is closing")]
    TakeEnded,
}

impl From<NoExpiryRule> for ValueError {
    fn from(NoExpiryRule(namespace): NoExpiryRule) -> Self {
        Self::NotKeepingExpired { namespace: String::from_utf8_lossy(&namespace).into_owned() }
    }
}

/// In [`ValueError::Cluster`], marks a write that the cluster may have applied.
#[derive(Debug, Error)]
#[error("{0}")]
struct UnknownOutcomeError(String);

impl ValueError {
    /// True if the outcome of a write is unknown: read the value before you repeat an increment or an
    /// update. False if the call was refused and has changed nothing. For `clear`, which takes several
    /// steps, this describes the step that has failed.
    #[must_use]
    pub fn may_have_taken_effect(&self) -> bool {
        match self {
            Self::Cluster(cause) => cause.is::<UnknownOutcomeError>(),
            Self::Store(error) => error.may_have_taken_effect(),
            _ => false,
        }
    }
}

/// A [`ValueError::Cluster`] for a write that may have taken effect.
#[must_use]
pub fn unknown_outcome(message: String) -> ValueError {
    ValueError::Cluster(Box::new(UnknownOutcomeError(message)))
}

impl StoreError {
    /// True if the store lacks disk space or file descriptors for now. Nothing has changed.
    pub(super) fn is_shortage(&self) -> bool {
        matches!(
            self,
            Self::Append(AppendError::DiskFull { .. } | AppendError::QueueFull { .. })
                | Self::Refused { status: CommandStatus::Overloaded }
        )
    }
}

/// Whether it is certain that a failed append has written nothing.
pub(super) fn has_left_log_unchanged(error: &AppendError) -> bool {
    match error {
        AppendError::DiskFull { .. }
        | AppendError::QueueFull { .. }
        | AppendError::TooLarge { .. }
        | AppendError::TooManyGroups { .. }
        | AppendError::OutOfOrder { .. } => true,
        AppendError::Poisoned(_) | AppendError::Closed | AppendError::Stalled => false,
    }
}

/// Why a backup was not restored.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StoreRestoreError {
    /// A restore never overwrites data.
    #[error("{0} has a store already: restore into a new directory")]
    NotEmpty(PathBuf),
    /// The backup was not made by [`Store::back_up`](crate::Store::back_up).
    #[error("the backup is that of a cluster: restore it with `switchboard backup restore`")]
    ClusterBackup,
    /// The backup cannot be read twice.
    #[error("cannot seek in the backup: {0}")]
    Seek(#[from] io::Error),
    /// The backup is damaged, or cannot be written to the directory.
    #[error(transparent)]
    Import(#[from] ImportError),
    /// The directory cannot be opened.
    #[error(transparent)]
    Open(#[from] StoreOpenError),
}
