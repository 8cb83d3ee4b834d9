//! Values that expire, the sessions of devices and their mailboxes, in a directory on your disk.
//!
//! | to | start at |
//! |---|---|
//! | open a store | [`Store`], [`Options`] |
//! | read and write values | [`Values`], [`Batch`], [`Expiry`] |
//! | act on each value that expires | [`Values::keep_expired`] |
//! | use values in an async program | [`AsyncStore`], [`AsyncValues`] |
//! | connect devices, and queue messages for them | [`Directory`], or [`directory::blocking`] without futures |
//! | handle a failure | [`ValueError`], [`DirectoryError`], [`StoreError`], [`StoreOpenError`] |
//! | look up another argument or result | [`types`] |
//!
#![doc = include_str!("../README.md")]
// The engine applies a log of `Command`s and returns a `Reply` to each command. Applying an
// entry is deterministic: it reads no clock and no randomness, and time comes from the timestamp
// of the entry. So replicas that apply the same log have the same state. The engine is synchronous
// and independent of networks and of Raft.
//
// | module | content |
// |---|---|
// | `store` | the embedded library: one shard, with group commit for calling threads |
// | `shard` | one group: its state with its part of the log and its files |
// | `command` | the commands and their replies, and how commands are encoded in a log entry |
// | `state` | the state in memory, changed only by `apply` |
// | `value` | keys and values, and their form in memory |
// | `steps` | the values as the leader of a cluster sees them while it executes requests |
// | `log` | the append log, which all groups of a process share |
// | `storage` | the files beside the log: checkpoints, message bodies, message ids, backups |
// | `time` | clocks, log time and dates |
// | `budget` | how background work yields to clients |
// | `fs` | the file system, real or simulated, and the threads that wait for it |
// | `os` | what differs between operating systems and processors |
//
// The root exports only what a user of a store needs. The other crates of this workspace use
// `internal`. A module imports a name from the module that owns it, never through the root.
#![deny(unsafe_code)]

mod budget;
mod codec;
mod command;
mod format;
mod fs;
// Without this module, rustdoc sees its items as private, and warns of each link to them.
#[cfg(not(doc))]
#[doc(hidden)]
pub mod internal;
mod limits;
mod log;
mod os;
mod planted;
mod redacted;
mod shard;
mod state;
#[allow(missing_docs, reason = "only for the crates of this workspace")]
mod steps;
mod storage;
mod store;
mod time;
mod value;

#[doc(no_inline)]
pub use self::directory::{Directory, DirectoryError};
#[doc(no_inline)]
pub use self::types::*;
pub use self::{
    command::{DeviceId, MessageKind},
    store::{
        AsyncStore, AsyncValues, Batch, Durability, Options, Store, StoreError, StoreOpenError,
        TakeOptions, ValueError, Values, directory,
    },
    value::{ExpiredValue, Expiry, UpdateAction, UpdateExpiry, Value},
};

/// Further arguments, results and errors of the calls of [`Store`]. Each can also be imported from
/// the root of the crate.
pub mod types {
    #[doc(inline)]
    pub use crate::{
        codec::DecodeError,
        command::{
            ALL_DEVICES, CommandStatus, EraseReply, PRIMARY_DEVICE, Rules, Session, is_valid_user,
        },
        log::{
            AppendError, FileError, GroupId, LogId, LogOpenError, LogOptions, ReadError,
            WriteMethod,
        },
        shard::{
            CheckpointError, CheckpointLoadError, ExportError, FetchError, ImportError,
            ShardOpenError,
        },
        state::{ApplyError, MailboxStat, ShardStats},
        storage::{
            body_files::BodyError,
            owner::{DirectoryKind, WrongDirectory},
        },
        store::{
            AsyncValueWatch, StoreRestoreError, StoreUsage, UserCursor, ValueEvent, ValueIter,
            ValueWatch,
        },
        time::{Clock, ManualClock, SystemClock},
        value::{
            ExpiryReceipt, Fields, SortedSet, ValueChange, ValueInfo, ValueKind, ValueLimitError,
            ValueStats,
        },
    };
}
