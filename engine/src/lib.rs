#![doc = include_str!("../README.md")]
//! # Architecture
//!
//! The engine applies a log of [`Command`]s and returns a [`Reply`] to each command. Applying an
//! entry is deterministic: it reads no clock and no randomness, and time comes from the timestamp
//! of the entry. So replicas that apply the same log have the same state. The engine is synchronous
//! and independent of networks and of Raft.
//!
//! | module | content |
//! |---|---|
//! | `command` | the commands, and how they are encoded in a log entry |
//! | `state` | the state in memory, changed only by `apply` |
//! | `log` | the append log, which all groups of a process share |
//! | `storage` | the files beside the log: checkpoints, message bodies, message ids, backups |
//! | `shard` | one group: its state with its part of the log and its files |
//! | `store` | the embedded library: one shard, with group commit for calling threads |
//! | `fs` | the file system, real or simulated |
//! | `os` | the system calls that differ between operating systems |

#![deny(unsafe_code)]

mod clock;
#[doc(hidden)]
pub mod codec;
pub mod command;
mod deprecated;
mod device;
mod format;
pub mod fs;
pub mod limits;
pub mod log;
mod log_id;
mod os;
#[doc(hidden)]
pub mod planted;
mod position;
mod reply;
mod shard;
mod state;
mod storage;
mod store;

pub use clock::{Clock, ManualClock, SystemClock};
pub use codec::DecodeError;
pub use command::{
    AccessChange, AccessCommand, AccessMark, AccessPolicy, Ack, AddApiKey, ApiKeyId, BeginMoves,
    BudgetCharge, Claim, ClaimKey, ClaimWithToken, Command, EndIncarnation, EndMove, Enqueue,
    EnqueueForDevices, EnqueueFromUser, EntryBuilder, EntryReader, Erase, ForgetPushToken,
    GatewayKind, Init, InitCluster, MessageKind, MoveEnd, MoveStep, NO_PUSH_TOKEN, NodeState,
    NoteMove, PublishKeys, Purge, PushError, RaiseFormat, ReadmitNode, RegisterGateway, Release,
    RemoveApiKey, ReplicaMove, Revoke, Rules, SetDeviceList, SetListedDevices, SetNode,
    SetNodeState, SetPlacement, Sweep, Unregister,
};
#[allow(deprecated)]
pub use deprecated::{
    Acked, Claimed, Enqueued, Located, LocatedOne, Move, Purged, Registered, Released, Status,
    Stored, Swept, Unregistered,
};
pub use device::{ALL_DEVICES, DeviceId, PRIMARY_DEVICE, Session, is_valid_user};
pub use format::{
    FORMAT_ACCESS, FORMAT_API_KEYS, FORMAT_DEVICE_KEYS, FORMAT_FULL_RECEIPT_LIMITS,
    FORMAT_LISTED_DEVICES, FORMAT_NEWEST, FORMAT_OLDEST, FORMAT_PUSH_TOKENS, FORMAT_REVOCATIONS,
    Formats,
};
pub use log_id::{EntryPayload, GroupId, LogId, META_GROUP, group_of_shard};
pub use position::Position;
pub use reply::{
    AckReply, ClaimReply, ClaimedKey, CommandStatus, DeviceEnqueueReply, EnqueueReply, EraseReply,
    KeyClaimReply, PurgeReply, RegisterReply, ReleaseReply, Reply, RevokeReply, SweepReply,
    UnregisterReply,
};
pub use shard::{
    CheckpointError, CheckpointLoadError, ExportError, ExportHeader, FetchError, ImportError, Page,
    PublishedKeys, Restoration, Shard, ShardOpenError, ShardOptions, StoredMessage,
};
#[doc(hidden)]
pub use state::BareUserMap;
pub use state::{
    AccessMarks, AccessStatus, ActiveMove, ApiKeyInfo, ApplyError, ClusterInfo,
    CompactUserPresence, DeviceSessions, GatewayInfo, MailboxHistory, MailboxStat, MetaState,
    NodeInfo, NodeRole, Placement, PublishedKeyStatus, RevokedSessions, SenderAccess,
    SessionRecord, ShardStats, StoredReport, UserPresence,
};
pub use storage::{
    backup, body_files::BodyError, checkpoint::CheckpointMeta, scrub, sections::SectionError,
};
pub use store::{Options, Store, StoreError, StoreOpenError};
