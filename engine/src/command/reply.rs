//! Replies to commands.
//!
//! The kind of a command determines the type of its reply, even if the command is refused. The
//! exceptions are [`Reply::NotAllowed`], [`Reply::TabRefused`], [`Reply::Value`], [`Reply::Repeat`] and
//! [`Reply::EndedTabs`].
//!
//! A group that is not initialised refuses a command with
//! `Unavailable`. A group that does not support the command refuses it with `Invalid`.

use smallvec::SmallVec;

use crate::command::Session;

/// The result of a command. Corresponds to `ItemStatus` in the gRPC API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CommandStatus {
    /// The command was applied.
    Ok,
    /// The message is a repeat: its sender has used this message id within the dedup horizon.
    /// Nothing was stored.
    Duplicate,
    /// The command is based on outdated state, such as an old epoch or version. Nothing changed.
    Fenced,
    /// The mailbox has reached its limit.
    MailboxFull,
    /// The message body is too large.
    TooLarge,
    /// A field of the command is invalid.
    Invalid,
    /// The gateway id or the incarnation is unknown or has ended.
    UnknownGateway,
    /// Refused because of too much load. Nothing changed.
    Overloaded,
    /// The group has not been initialised, or the result is unknown.
    Unavailable,
}

/// The reply to one command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The reply to every command that has no reply type of its own, such as `Init` and `Tick`.
    Done(CommandStatus),
    /// The reply to `Claim`, `ClaimWithToken`, `ClaimShared` or `ResumeTab`.
    Claimed(ClaimReply),
    /// The reply to `Release`.
    Released(ReleaseReply),
    /// The reply to `Unregister`.
    Unregistered(UnregisterReply),
    /// The reply to `Revoke` or `RevokeRemovedDevice`.
    Revoked(RevokeReply),
    /// The reply to `Erase`.
    Erased(EraseReply),
    /// The reply to `Sweep`.
    Swept(SweepReply),
    /// The reply to `ClaimKey`.
    KeyClaimed(KeyClaimReply),
    /// The reply to `Enqueue` or `EnqueueForDevices`.
    Enqueued(EnqueueReply),
    /// The reply to `Ack`.
    Acked(AckReply),
    /// The reply to `Purge`.
    Purged(PurgeReply),
    /// The reply to `RegisterGateway`.
    Registered(RegisterReply),
    /// The reply to `EndIncarnation`.
    Ended(CommandStatus),
    /// The reply to a message of a sender whom the recipient does not allow. Nothing was stored.
    NotAllowed,
    /// The reply to `WriteValue`. A malformed one gets `Done` with its status.
    Value(ValueReply),
    /// Nothing has changed, because another attempt of the same call came first. Holds the reply of
    /// that attempt, or an equivalent one. Observers of changes ignore it.
    Repeat(Box<Reply>),
    /// The reply to a `ClaimShared` or a `ResumeTab` that the user's devices do not allow.
    TabRefused(TabRefusal),
    /// The command has also ended tabs, whose gateways have to learn that.
    EndedTabs {
        /// The reply to the command.
        reply: Box<Reply>,
        /// The sessions of the tabs.
        sessions: Vec<Session>,
    },
}

/// Why a user gets no tab. Marks store these numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TabRefusal {
    /// A device or another tab has the number.
    NumberTaken = 1,
    /// A device of the user has published keys.
    UserHasKeys = 2,
    /// The user has the maximum number of devices, and none of them is a tab.
    TooManyDevices = 3,
    /// The tab to resume is unknown, has expired, was revoked, or has missed a message.
    NotResumable = 4,
}

impl TabRefusal {
    pub(crate) fn from_number(number: u64) -> Option<Self> {
        let all = [Self::NumberTaken, Self::UserHasKeys, Self::TooManyDevices, Self::NotResumable];
        all.into_iter().find(|refusal| *refusal as u64 == number)
    }
}

impl Reply {
    /// The reply for the caller, who need not know which attempt has taken effect, or of ended tabs.
    #[must_use]
    pub fn for_caller(self) -> Self {
        match self {
            Self::Repeat(reply) | Self::EndedTabs { reply, .. } => *reply,
            other => other,
        }
    }

    /// The reply to the command itself, and the sessions of the tabs that it has ended besides.
    #[must_use]
    pub fn split_ended_tabs(&self) -> (&Self, &[Session]) {
        match self {
            Self::EndedTabs { reply, sessions } => (reply, sessions),
            other => (other, &[]),
        }
    }

    /// Leaves only the reply to the command itself.
    pub(crate) fn forget_ended_tabs(&mut self) {
        if let Self::EndedTabs { reply, .. } = self {
            *self = Self::clone(reply);
        }
    }

    pub(crate) fn status(&self) -> CommandStatus {
        match self {
            Self::Done(status) | Self::Ended(status) => *status,
            Self::Claimed(reply) => reply.status,
            Self::Released(reply) => reply.status,
            Self::Unregistered(reply) => reply.status,
            Self::Revoked(reply) => reply.status,
            Self::Erased(reply) => reply.status,
            Self::Swept(reply) => reply.status,
            Self::KeyClaimed(reply) => reply.status,
            Self::Enqueued(reply) => reply.status,
            Self::Acked(reply) => reply.status,
            Self::Purged(reply) => reply.status,
            Self::Registered(reply) => reply.status,
            Self::NotAllowed | Self::TabRefused(_) | Self::Value(_) => CommandStatus::Invalid,
            Self::Repeat(reply) | Self::EndedTabs { reply, .. } => reply.status(),
        }
    }
}

/// The reply to `Claim` and `ClaimWithToken`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimReply {
    /// `Ok`; `Invalid` if the user has the maximum number of devices; `Fenced` if the login token
    /// was revoked. In a repeat, `Duplicate` if the claim was cancelled or its session has ended.
    pub status: CommandStatus,
    /// The fencing token of the new session.
    pub epoch: u64,
    /// Log time of the claim, Unix milliseconds.
    pub connected_at_ms: u64,
    /// The session that has ended: the device's previous one, or that of a tab that had to make room.
    pub replaced: Option<Session>,
    /// The highest seq in the mailbox; 0 if it is empty.
    pub tail: u64,
    /// Number of messages in the mailbox.
    pub backlog: u64,
    /// The idle device that was removed to make room for the new device; 0 if no device was
    /// removed.
    pub evicted_device: u16,
}

impl ClaimReply {
    pub(crate) fn refused(status: CommandStatus) -> Self {
        Self {
            status,
            epoch: 0,
            connected_at_ms: 0,
            replaced: None,
            tail: 0,
            backlog: 0,
            evicted_device: 0,
        }
    }
}

/// The reply to `Release`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReleaseReply {
    /// `Ok`, or `Fenced` if the device has no session with this epoch.
    pub status: CommandStatus,
    /// The session that has ended.
    pub session: Option<Session>,
}

/// The reply to `Unregister`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnregisterReply {
    /// `Ok`, even if the device did not exist.
    pub status: CommandStatus,
    /// The session that has ended.
    pub session: Option<Session>,
    /// Number of messages that were removed with the device.
    pub messages: u64,
}

/// The reply to `Revoke` or `RevokeRemovedDevice`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevokeReply {
    /// `Ok`. Before format 10, `Overloaded` if the shard already has
    /// [`REVOCATIONS_MAX`](crate::limits::REVOCATIONS_MAX) revocations.
    pub status: CommandStatus,
    /// Tokens that were issued at this time (Unix milliseconds) or earlier are revoked.
    pub revoked_at_ms: u64,
    /// The revoked sessions, which remain until they are closed and released.
    pub sessions: SmallVec<[Session; 1]>,
}

impl RevokeReply {
    pub(crate) fn refused(status: CommandStatus) -> Self {
        Self { status, revoked_at_ms: 0, sessions: SmallVec::new() }
    }
}

/// The reply to `Erase`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EraseReply {
    /// `Ok`, even if the user had no data. Before format 10, `Overloaded` if the shard already has
    /// as many revocations as `limits::REVOCATIONS_MAX` allows.
    pub status: CommandStatus,
    /// Number of devices that were removed.
    pub devices: u32,
    /// Number of messages that were removed.
    pub messages: u64,
    /// The revoked sessions, which remain until they are closed and released.
    pub sessions: SmallVec<[Session; 1]>,
}

impl EraseReply {
    pub(crate) fn refused(status: CommandStatus) -> Self {
        Self { status, devices: 0, messages: 0, sessions: SmallVec::new() }
    }
}

/// The reply to `Sweep`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SweepReply {
    /// `Ok`, unless the group does not support sweeps.
    pub status: CommandStatus,
    /// Number of sessions removed.
    pub sessions: u32,
    /// The cursor for the next sweep; `None` if all buckets have been visited.
    pub next_cursor: Option<u32>,
}

/// The reply to `ClaimKey`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyClaimReply {
    /// `Ok`, even if the device has published no keys.
    pub status: CommandStatus,
    /// The assigned key; `None` if the device has published no keys.
    pub key: Option<ClaimedKey>,
}

/// Identifies one of the keys that [`Shard::published_keys`](crate::shard::Shard::published_keys) returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClaimedKey {
    /// The position at which the keys were published. If the device has published new keys since
    /// then, this key is gone.
    pub published_at: u64,
    /// Zero-based index of the one-time key. `None` if no one-time key is left for this claimer.
    pub one_time_key: Option<u16>,
    /// Number of one-time keys that are left.
    pub one_time_keys_left: u16,
    /// Whether this claim has used up a one-time key. False for a repeated claim.
    pub is_new: bool,
}

/// The reply to `Enqueue` and `EnqueueForDevices`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EnqueueReply {
    /// `Ok` if the message was stored for at least one device. `Fenced` if the recipient's device
    /// list is not at the version given in the command.
    /// A blocked sender gets `Ok` with no device and no session.
    pub status: CommandStatus,
    /// The result for each device. For a duplicate, only devices that still have the original
    /// message are listed.
    pub stored: SmallVec<[DeviceEnqueueReply; 1]>,
    /// The sessions of the addressed devices at the moment of the enqueue.
    pub sessions: SmallVec<[Session; 1]>,
    /// Log time of the enqueue. For a duplicate, this is the log time of the original message, or 0
    /// if no mailbox contains that message.
    pub enqueued_at_ms: u64,
    /// Time at which the message expires. For a duplicate, this is the time at which the original
    /// message expires, or 0 if no mailbox contains that message.
    pub expires_at_ms: u64,
    /// Number of older messages dropped to make room for this one, summed over all devices. See
    /// `Rules::drop_oldest`.
    pub dropped: u32,
}

impl EnqueueReply {
    pub(crate) fn refused(status: CommandStatus) -> Self {
        Self {
            status,
            stored: SmallVec::new(),
            sessions: SmallVec::new(),
            enqueued_at_ms: 0,
            expires_at_ms: 0,
            dropped: 0,
        }
    }
}

/// The result of an enqueue for one device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeviceEnqueueReply {
    /// The device number.
    pub device: u16,
    /// Seq of the message; 0 if it was refused.
    pub seq: u64,
    /// Seq of the previous message in this mailbox; 0 if the mailbox was empty or the message is a
    /// duplicate.
    pub prev_seq: u64,
    /// `Ok`, `Duplicate` or `MailboxFull`.
    pub status: CommandStatus,
    /// True if the device is a tab, which has a copy of the primary device's message.
    pub is_tab: bool,
}

/// The reply to `Ack`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AckReply {
    /// `Ok`, or `Fenced`.
    pub status: CommandStatus,
    /// All messages that remain in the mailbox have a seq above this value.
    pub ack_floor: u64,
    /// Number of messages removed.
    pub removed: u32,
}

impl AckReply {
    pub(crate) fn refused(status: CommandStatus) -> Self {
        Self { status, ack_floor: 0, removed: 0 }
    }
}

/// The reply to `Purge`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PurgeReply {
    /// `Ok`, or `Invalid`.
    pub status: CommandStatus,
    /// Number of messages removed.
    pub messages: u64,
    /// Total body bytes of the removed messages.
    pub bytes: u64,
}

/// The reply to `RegisterGateway`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RegisterReply {
    /// `Ok`, or `Invalid`.
    pub status: CommandStatus,
    /// The id of the process, 1 or higher.
    pub gateway_id: u32,
    /// The new incarnation, higher than all previous ones.
    pub incarnation: u64,
}

/// The reply to `WriteValue`.
#[derive(Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ValueReply {
    /// Only `Applied` has changed anything.
    pub outcome: ValueOutcome,
    /// The version of the value after the write, even a refused one; 0 if there is no value.
    pub version: u64,
    /// The sum of an increment, or the number of values that `DeleteAll` has removed.
    pub number: i64,
}

/// Leaves out the number, which can be the value of a counter.
impl std::fmt::Debug for ValueReply {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ValueReply")
            .field("outcome", &self.outcome)
            .field("version", &self.version)
            .finish_non_exhaustive()
    }
}

impl ValueReply {
    pub(crate) fn new(outcome: ValueOutcome, version: u64) -> Self {
        Self { outcome, version, number: 0 }
    }
}

/// Whether a write has taken effect, or why not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ValueOutcome {
    /// It has.
    Applied,
    /// There is no value to delete or to touch, or no field to add or to remove.
    NotFound,
    /// The version differs, or the condition does not hold.
    ConditionFailed,
    /// The value to increment is not a decimal number of 64 bits.
    NotAnInteger,
    /// The sum does not fit 64 bits.
    Overflow,
    /// The shard's values would exceed their memory limit.
    MemoryFull,
    /// The user has [`USER_VALUES_MAX`](crate::limits::USER_VALUES_MAX) values in this namespace.
    UserFull,
    /// The request id was used with a higher sequence number.
    Superseded,
    /// The operation is for another [kind](crate::ValueKind) of value.
    WrongKind,
    /// The hash or the set would exceed [`FIELDS_BYTES_MAX`](crate::limits::FIELDS_BYTES_MAX).
    TooManyFields,
    /// The value is new, and the notices of its namespace have reached
    /// [their share](crate::limits::NOTICE_MEMORY_DIVISOR) of the memory.
    TooManyExpired,
}
