#![doc = include_str!("../README.md")]
//! # Where to start
//!
//! | to | see |
//! |---|---|
//! | open a store | [`Store`], with [`Options::default`] or some changed [`Options`] |
//! | read and write values | [`Values`], [`Batch`], [`Expiry`] |
//! | do the same in an async program | [`AsyncStore`], [`AsyncValues`] |
//! | connect devices, and queue messages for them | [`directory`] |
//! | handle a failure | [`ValueError`], [`StoreError`], [`StoreOpenError`] |
//! | look up another argument or result | [`types`] |

// The engine applies a log of `Command`s and returns a `Reply` to each command. Applying an
// entry is deterministic: it reads no clock and no randomness, and time comes from the timestamp
// of the entry. So replicas that apply the same log have the same state. The engine is synchronous
// and independent of networks and of Raft.
//
// | module | content |
// |---|---|
// | `command` | the commands, and how they are encoded in a log entry |
// | `state` | the state in memory, changed only by `apply` |
// | `log` | the append log, which all groups of a process share |
// | `storage` | the files beside the log: checkpoints, message bodies, message ids, backups |
// | `shard` | one group: its state with its part of the log and its files |
// | `read_pool` | the threads on which clients' reads wait for the disk |
// | `budget` | how background work yields to clients |
// | `compaction` | when the space of deleted data is given back |
// | `store` | the embedded library: one shard, with group commit for calling threads |
// | `fs` | the file system, real or simulated |
// | `os` | the system calls that differ between operating systems |
//
// The documentation shows only what a user of a store needs. Other public items are hidden: they
// serve the other crates of this workspace, or programs that replicate the state themselves.
// A type in a signature of another library is also hidden where it is defined. Otherwise that
// library's documentation links to a missing page.

#![deny(unsafe_code)]

#[doc(hidden)]
pub mod budget;
mod cell_map;
mod clock;
#[doc(hidden)]
pub mod codec;
#[doc(hidden)]
pub mod command;
mod compaction;
mod dates;
mod device;
mod format;
#[doc(hidden)]
pub mod fs;
#[doc(hidden)]
pub mod gather;
#[doc(hidden)]
pub mod limits;
#[doc(hidden)]
pub mod log;
mod log_id;
mod machine_memory;
mod memory_trim;
#[doc(hidden)]
pub mod os;
#[doc(hidden)]
pub mod planted;
mod position;
mod prefetch;
#[doc(hidden)]
pub mod read_pool;
mod redacted;
mod reply;
mod shard;
mod shard_range;
mod state;
#[doc(hidden)]
#[allow(missing_docs, reason = "only for the crates of this workspace")]
pub mod steps;
mod storage;
mod store;
mod suspends;
#[doc(hidden)]
#[allow(missing_docs, reason = "only for the crates of this workspace")]
pub mod timekeeper;
mod value;

#[doc(no_inline)]
pub use self::directory::{Directory, DirectoryError};
#[doc(inline)]
pub use command::{Enqueue, MessageKind};
pub use device::DeviceId;
#[doc(hidden)]
pub use machine_memory::{MachineMemory, MemorySample};
#[doc(hidden)]
pub use storage::owner;
#[doc(inline)]
pub use store::directory;
pub use store::{
    AsyncStore, AsyncValues, Batch, Durability, Options, Store, StoreError, StoreOpenError,
    ValueError, Values,
};
#[doc(hidden)]
pub use store::{BackendFuture, UpdateTurn, UpdateTurns, ValueBackend};
#[doc(hidden)]
pub use suspends::suspended_time;
pub use value::{Expiry, UpdateAction, UpdateExpiry, Value};

#[doc(hidden)]
pub use self::replication::*;
#[doc(no_inline)]
pub use self::types::*;

/// Further arguments, results and errors of the calls of [`Store`]. Each can also be imported from
/// the root of the crate.
pub mod types {
    #[doc(inline)]
    pub use crate::{
        clock::{Clock, ManualClock, SystemClock},
        codec::DecodeError,
        command::{Ack, Rules},
        device::{ALL_DEVICES, PRIMARY_DEVICE, Session, is_valid_user},
        log::{AppendError, FileError, LogOpenError, LogOptions, ReadError, WriteMethod},
        log_id::{GroupId, LogId},
        reply::{
            AckReply, ClaimReply, CommandStatus, DeviceEnqueueReply, EnqueueReply, EraseReply,
            PurgeReply, UnregisterReply,
        },
        shard::{
            CheckpointError, CheckpointLoadError, ExportError, FetchError, ImportError, Page,
            ShardOpenError, StoredMessage,
        },
        state::{ApplyError, MailboxStat, SessionRecord, ShardStats, UserPresence},
        storage::{
            body_files::BodyError,
            owner::{DirectoryKind, WrongDirectory},
        },
        store::{
            AsyncValueWatch, StoreRestoreError, StoreUsage, UserCursor, ValueEvent, ValueIter,
            ValueWatch,
        },
        value::{
            Fields, SortedSet, ValueChange, ValueInfo, ValueKind, ValueLimitError, ValueStats,
        },
    };
}

/// For programs that replicate the state themselves: a [`Shard`] applies the [`Command`]s of a
/// [`Log`](crate::log::Log).
#[doc(hidden)]
pub mod replication {
    pub use crate::{
        cell_map::{CellId, CellInfo, CellMap, CellMove, CellPhase, ShardOwner},
        codec::DecodeError,
        command::{
            AccessChange, AccessCommand, AccessMark, AccessPolicy, AddApiKey, ApiKeyId, BeginMoves,
            BudgetCharge, CancelClaim, CellCommand, CellGateways, Claim, ClaimKey, ClaimWithToken,
            Command, EndIncarnation, EndMove, EnqueueForDevices, EnqueueFromUser, EntryBuilder,
            EntryReader, Erase, FieldAction, ForgetPushToken, GatewayKind, HandOverCommand, Init,
            InitCluster, MarkId, MarkedCommand, MoveEnd, MoveStep, NO_PUSH_TOKEN, NodeState,
            NoteMove, PlacementIntent, PublishKeys, Purge, PushError, RaiseFormat, ReadmitNode,
            RegisterGateway, Release, RemoveApiKey, ReplicaMove, RequireFormat, Revoke,
            SetDeviceList, SetListedDevices, SetNode, SetNodeState, SetPlacement, SplitCommand,
            StepEffects, Sweep, Unregister, ValueBatch, ValueCondition, ValueOperation, WriteValue,
        },
        compaction::CompactionSchedule,
        dates::{Calendar, CorrectDate},
        format::{
            FORMAT_ACCESS, FORMAT_API_KEYS, FORMAT_BATCHES, FORMAT_CALL_MARKS, FORMAT_CELL_REMOVAL,
            FORMAT_CELLS, FORMAT_COMPACT_VALUES, FORMAT_DATES, FORMAT_DEFAULT_SHARDS,
            FORMAT_DEVICE_KEYS, FORMAT_DISK_HISTORY, FORMAT_FIELDS, FORMAT_FULL_RECEIPT_LIMITS,
            FORMAT_HASH_TAGS, FORMAT_INTENT, FORMAT_LISTED_DEVICES, FORMAT_LONG_KEYS, FORMAT_MUTES,
            FORMAT_NEWEST, FORMAT_NEWEST_MARK, FORMAT_OLDEST, FORMAT_PUSH_TOKENS,
            FORMAT_REVOCATIONS, FORMAT_SORTED_SETS, FORMAT_SPLITS, FORMAT_STEPS, FORMAT_VALUES,
            FormatFeature, Formats,
        },
        log_id::{EntryPayload, GroupId, LogId, META_GROUP, group_of_shard},
        position::Position,
        reply::{
            ClaimedKey, KeyClaimReply, RegisterReply, ReleaseReply, Reply, RevokeReply, SweepReply,
            TabRefusal, ValueOutcome, ValueReply,
        },
        shard::{
            ChangeQueue, ChangeQueueOptions, CheckpointLoadError, ExportHeader, ImportError,
            PendingStateHash, PublishedKeys, Restoration, Shard, ShardOpenError, ShardOptions,
            SharedChangeLimit,
        },
        shard_range::ShardRange,
        state::{
            AccessMarks, AccessStatus, ActiveMove, ApiKeyInfo, ApplyError, ClusterInfo,
            CompactUserPresence, DeviceSessions, GatewayInfo, HandOver, HandOverPhase, LoginStatus,
            MailboxHistory, MetaState, NodeInfo, NodeRole, Placement, PublishedKeyStatus,
            RevokedSessions, SenderAccess, ShardSplit, StoredReport, ValueDraft, ValuePage,
            ValueSubscription, parse_integer,
        },
        storage::{
            backup, body_files::BodyError, checkpoint::CheckpointMeta, hold_data_dir, scrub,
            sections::SectionError,
        },
        value::{Fields, KeyRouting, NamespaceStats, SortedSet, ValueKey},
    };
}
