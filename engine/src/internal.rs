//! What the other crates of Switchboard need of the engine. Any release may change it.

pub use crate::{
    command::{
        AccessChange, AccessCommand, AccessMark, AccessPolicy, Ack, AckNotices, AckReply,
        AddApiKey, ApiKeyId, BeginMoves, BudgetCharge, CancelClaim, CellCommand, CellGateways,
        CellId, CellInfo, CellMap, CellMove, CellPhase, Claim, ClaimKey, ClaimReply,
        ClaimWithToken, ClaimedKey, Command, DeadlineData, DeviceEnqueueReply, EndIncarnation,
        EndMove, Enqueue, EnqueueForDevices, EnqueueFromUser, EnqueueReply, EnqueueWithDeadline,
        EntryBuilder, EntryReader, Erase, FieldAction, ForgetPushToken, GatewayKind,
        HandOverCommand, Init, InitCluster, KeyClaimReply, MarkId, MarkedCommand, MessageDeadline,
        MoveEnd, MoveStep, NO_PUSH_TOKEN, NodeState, NoteMove, PlacementIntent, PublishKeys, Purge,
        PurgeReply, PushError, RaiseFormat, ReadmitNode, RegisterGateway, RegisterReply, Release,
        ReleaseReply, RemoveApiKey, ReplicaMove, Reply, RequireFormat, ResumeTab, Revoke,
        RevokeReply, SetDeviceList, SetExpiryRule, SetListedDevices, SetNode, SetNodeState,
        SetPlacement, ShardOwner, ShardRange, SplitCommand, StepEffects, Sweep, SweepReply,
        TabRefusal, Unregister, UnregisterReply, ValueBatch, ValueCondition, ValueOperation,
        ValueOutcome, ValueReply, WriteValue,
    },
    format::{
        FORMAT_NEWEST, FORMAT_OLDEST, FORMAT_OLDEST_SERVED, FormatFeature, Formats, replayed,
    },
    fs::read_pool,
    log::{EntryPayload, META_GROUP, Position, gather, group_of_shard},
    os::{MachineMemory, MemorySample},
    shard::{
        ChangeQueue, ChangeQueueOptions, CompactionSchedule, ExpiryRuleStatus, ExportHeader,
        LeasedNotices, NoExpiryRule, NoticePage, Page, PendingStateHash, PublishedKeys,
        Restoration, Shard, ShardOptions, SharedChangeLimit, StoredMessage, TakeRequest,
    },
    state::{
        AccessMarks, AccessStatus, ActiveMove, ApiKeyInfo, ClusterInfo, CompactUserPresence,
        DeviceSessions, GatewayInfo, HandOver, HandOverPhase, LoginStatus, MailboxHistory,
        MemoryGauge, MemoryLevel, MemoryLevels, MetaState, NodeInfo, NodeRole, Placement,
        PublishedKeyStatus, RevokedSessions, SenderAccess, SessionRecord, ShardSplit, StateMemory,
        StoredReport, UserPresence, ValueDraft, ValuePage, ValueSubscription, format_bytes,
        parse_integer,
    },
    storage::{
        backup, checkpoint::CheckpointMeta, hold_data_dir, owner, scrub, sections::SectionError,
    },
    store::{
        BackendFuture, StoreCommands, UpdateTurn, UpdateTurns, ValueBackend, ack_command,
        check_expiry_rule, cluster_values, list_infos, store_format, unknown_outcome, value_event,
        value_watch, with_stale_backend,
    },
    time::{Calendar, CorrectDate, suspended_time, timekeeper},
    value::{
        KeyRouting, NamespaceStats, NoticeId, NoticeInfo, ValueKey, expired_value,
        receipt_routing_hash, remote_value,
    },
};

pub mod budget {
    pub use crate::budget::*;
}

pub mod codec {
    pub use crate::codec::*;
}

pub mod command {
    pub use crate::command::*;
}

pub mod directory_backend {
    pub use crate::store::directory::{backend::*, connection::WindowedConnection};
}

pub mod fs {
    pub use crate::fs::*;
}

pub mod limits {
    pub use crate::limits::*;
}

pub mod log {
    pub use crate::log::*;
}

pub mod os {
    pub use crate::os::*;
}

pub mod planted {
    pub use crate::planted::*;
}

pub mod steps {
    pub use crate::steps::*;
}
