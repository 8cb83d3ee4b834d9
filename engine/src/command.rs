//! The commands that change a shard or the meta group: their types and their encoding.
//!
//! Every replica applies every command. Whether a command is allowed depends only on the command
//! and on the state of the replica. Malformed requests must be refused before they become commands.
//!
//! An [entry](EntryBuilder) of the log contains many commands and one timestamp.

pub mod access;
pub mod api_key;
pub mod cell;
mod cell_map;
mod check;
mod deadline;
pub(crate) mod device;
pub mod device_keys;
mod entry;
mod intent;
pub mod mailbox;
mod mark;
pub mod meta;
mod notice;
pub mod placement;
pub(crate) mod reply;
pub mod revocation;
pub mod session;
pub mod shard;
mod shard_range;
pub mod split;
pub(crate) mod step_effects;
mod table;
pub mod value;
mod value_batch;

pub use crate::limits::ENTRY_HEAD_BYTES;
pub use access::{
    AccessChange, AccessCommand, AccessMark, AccessPolicy, BudgetCharge, EnqueueFromUser,
};
pub use api_key::{AddApiKey, ApiKeyId, RemoveApiKey};
pub use cell::{CellCommand, CellGateways};
pub use cell_map::{CellId, CellInfo, CellMap, CellMove, CellPhase, ShardOwner};
pub use deadline::{DeadlineData, EnqueueWithDeadline, MessageDeadline};
pub use device::{ALL_DEVICES, DeviceId, PRIMARY_DEVICE, Session, is_valid_user};
pub use device_keys::{ClaimKey, EnqueueForDevices, PublishKeys, SetDeviceList, SetListedDevices};
pub use entry::{DecodedCommand, EntryBuilder, EntryReader, PushError};
pub(crate) use entry::{copy_as_paced, read_stamp_ms, set_command_count};
pub use intent::PlacementIntent;
pub use mailbox::{Ack, Enqueue, MessageKind, Purge, RecordHead, RecordRef};
pub use mark::{CancelClaim, MarkId, MarkedCommand};
pub use meta::{EndIncarnation, GatewayKind, InitCluster, RaiseFormat, RegisterGateway, SetNode};
pub use notice::{AckNotices, SetExpiryRule};
pub use placement::{
    BeginMoves, EndMove, MoveEnd, MoveStep, NodeState, NoteMove, ReadmitNode, ReplicaMove,
    SetNodeState, SetPlacement,
};
pub use reply::{
    AckReply, ClaimReply, ClaimedKey, CommandStatus, DeviceEnqueueReply, EnqueueReply, EraseReply,
    KeyClaimReply, PurgeReply, RegisterReply, ReleaseReply, Reply, RevokeReply, SweepReply,
    TabRefusal, UnregisterReply, ValueOutcome, ValueReply,
};
pub use revocation::{ClaimWithToken, Erase, ResumeTab, Revoke};
pub use session::{Claim, ForgetPushToken, NO_PUSH_TOKEN, Release, Sweep, Unregister};
pub use shard::{Init, RequireFormat, Rules};
pub use shard_range::ShardRange;
pub use split::{HandOverCommand, SplitCommand};
pub use step_effects::StepEffects;
pub use value::{FieldAction, ValueCondition, ValueOperation, WriteValue};
pub use value_batch::ValueBatch;
pub(crate) use value_batch::locate_writes;

use bytes::{BufMut, Bytes, BytesMut};

use self::table::{DecodedField as _, UserField as _, commands};
use crate::{
    codec::{ByteReader, DecodeError},
    time::CorrectDate,
    value::Expiry,
};

// A new command gets a row here. The compiler then asks for its limits and for its arm in `apply`.
// A tag is the first byte of an encoded command, and must never be reused.
commands! {
    /// Initializes a shard, or starts a new generation of its log.
    1 Init(c: Init);
    /// Changes the limits of a shard.
    2 SetRules(c: Rules);
    /// Starts a session for a device that has connected to a gateway.
    16 Claim(c: Claim), shard: &c.device.user, stores: true,
        refusal: |status| Reply::Claimed(ClaimReply::refused(status));
    /// Like `Claim`, but refused if the device's login token has been revoked.
    21 ClaimWithToken(c: ClaimWithToken), shard: &c.claim.device.user, stores: true,
        refusal: |status| Reply::Claimed(ClaimReply::refused(status));
    /// Ends the session of a device that has disconnected.
    17 Release(c: Release), shard: &c.device.user,
        refusal: |status| Reply::Released(ReleaseReply { status, session: None });
    /// Removes a device.
    18 Unregister(c: Unregister), shard: &c.device.user,
        refusal: |status|
            Reply::Unregistered(UnregisterReply { status, session: None, messages: 0 });
    /// Removes a push token that the push service no longer accepts.
    20 ForgetPushToken(c: ForgetPushToken), shard: &c.device.user;
    /// Revokes the login tokens of a device or of a user.
    22 Revoke(c: Revoke), shard: &c.device.user,
        refusal: |status| Reply::Revoked(RevokeReply::refused(status));
    /// Removes the stored data of a user.
    23 Erase(c: Erase), shard: &c.user,
        refusal: |status| Reply::Erased(EraseReply::refused(status));
    /// Removes sessions of ended gateway incarnations.
    19 Sweep(c: Sweep),
        refusal: |status| Reply::Swept(SweepReply { status, sessions: 0, next_cursor: None });
    /// Replaces the keys that a device has published.
    24 PublishKeys(c: PublishKeys), shard: &c.device.user, stores: true;
    /// Assigns a one-time key of a device to another device.
    25 ClaimKey(c: ClaimKey), shard: &c.device.user,
        refusal: |status| Reply::KeyClaimed(KeyClaimReply { status, key: None });
    /// Replaces the signed list of a user's devices.
    26 SetDeviceList(c: SetDeviceList), shard: &c.user, stores: true;
    /// Stores a message for one device or for all devices of a user.
    32 Enqueue(c: Enqueue), shard: &c.to_user, stores: true,
        refusal: |status| Reply::Enqueued(EnqueueReply::refused(status));
    /// Like `Enqueue`, but refused unless the sender used the recipient's current device list.
    35 EnqueueForDevices(c: EnqueueForDevices), shard: &c.enqueue.to_user, stores: true,
        refusal: |status| Reply::Enqueued(EnqueueReply::refused(status));
    /// Removes messages that a device has received.
    33 Ack(c: Ack), shard: &c.device.user,
        refusal: |status| Reply::Acked(AckReply::refused(status));
    /// Empties a mailbox, on request of an operator.
    34 Purge(c: Purge), shard: &c.device.user,
        refusal: |status| Reply::Purged(PurgeReply { status, messages: 0, bytes: 0 });
    /// Only advances log time, through the timestamp of the entry that carries it.
    3 Tick;
    /// Changes the date, without letting time pass.
    5 CorrectDate(c: CorrectDate);
    /// Initializes the meta group.
    48 InitCluster(c: InitCluster);
    /// Adds or changes a node.
    49 SetNode(c: SetNode);
    /// Starts a new incarnation of a gateway or chat process.
    50 RegisterGateway(c: RegisterGateway),
        refusal: |status|
            Reply::Registered(RegisterReply { status, gateway_id: 0, incarnation: 0 });
    /// Ends an incarnation, and with it all its sessions.
    51 EndIncarnation(c: EndIncarnation), refusal: Reply::Ended;
    /// Raises the active format of the cluster or of a shard.
    63 RaiseFormat(c: RaiseFormat);
    /// Changes the state and zone of a node.
    52 SetNodeState(c: SetNodeState);
    /// Records the replicas of a shard.
    53 SetPlacement(c: SetPlacement);
    /// Begins moves of replicas.
    54 BeginMoves(c: BeginMoves);
    /// Records the progress of a move.
    55 NoteMove(c: NoteMove);
    /// Ends a move, or asks to abort it.
    56 EndMove(c: EndMove);
    /// Readmits a node that has lost its disk.
    57 ReadmitNode(c: ReadmitNode);
    /// Adds an API key.
    58 AddApiKey(c: AddApiKey);
    /// Removes an API key.
    59 RemoveApiKey(c: RemoveApiKey);
    /// Tells the shard which devices a user's signed list contains.
    27 SetListedDevices(c: SetListedDevices), shard: &c.user, stores: true;
    /// Like `Enqueue`, but subject to the recipient's policy and to the sender's share.
    36 EnqueueFromUser(c: EnqueueFromUser), shard: &c.enqueue.to_user, stores: true,
        refusal: |status| Reply::Enqueued(EnqueueReply::refused(status));
    /// Like the other enqueues, and gives a notice unless a device acknowledges the message in time.
    64 EnqueueWithDeadline(c: EnqueueWithDeadline), shard: &c.enqueue.to_user, stores: true,
        refusal: |status| Reply::Enqueued(EnqueueReply::refused(status));
    /// Changes the access list, the budgets or the reports of the given user.
    28 Access(user: Bytes, c: AccessCommand), shard: user,
        stores: matches!(c, AccessCommand::AddReport(..));
    /// Changes a value of the key-value store.
    40 WriteValue(c: WriteValue), shard: c.key.routing_key(), stores: c.stores_data();
    /// Changes several values at once.
    41 WriteBatch(c: ValueBatch), shard: c.routing_key(),
        stores: c.writes.iter().any(WriteValue::stores_data);
    /// Takes a step in handing a shard's users, or half of them, over to a new group.
    4 HandOver(c: HandOverCommand);
    /// Begins, continues or aborts the doubling of the shards.
    60 Split(c: SplitCommand);
    /// Records the owners of the shards, or the gateways of another cell.
    61 Cell(c: CellCommand);
    /// Commits what the leader has executed.
    42 StepEffects(c: StepEffects), shard: c.routing_key(),
        stores: c.writes.iter().any(WriteValue::stores_data);
    /// Lets a namespace keep its expired values, or ends that.
    43 SetExpiryRule(c: SetExpiryRule);
    /// Deletes notices of expired values that a worker has handled.
    44 AckNotices(c: AckNotices);
    /// Tells a shard before its hand-over that the cluster places values by their hash tags.
    6 UseHashTags;
    /// Replaces what the controller has been asked to do.
    62 SetIntent(c: PlacementIntent);
    /// Raises the format of an embedded store, and keeps releases out that lack this format.
    7 RequireFormat(c: RequireFormat);
    /// Runs another command, unless an earlier attempt of the same call has run it.
    8 Marked(c: MarkedCommand), shard: c.command.routing_key()?,
        stores: c.answer.is_none() && c.command.stores_data(),
        refusal: |status| c.command.build_refusal(status);
    /// Takes back a claim that its gateway has given up.
    29 CancelClaim(c: CancelClaim), shard: &c.device.user,
        refusal: |status| Reply::Released(ReleaseReply { status, session: None });
    /// Starts a shared connection, as a tab with the claim's device number. A token's time of 0 is not
    /// checked.
    30 ClaimShared(c: ClaimWithToken), shard: &c.claim.device.user, stores: true,
        refusal: |status| Reply::Claimed(ClaimReply::refused(status));
    /// Like `Revoke`, for a device that its own user has removed. Such revocations are counted apart.
    31 RevokeRemovedDevice(c: Revoke), shard: &c.device.user,
        refusal: |status| Reply::Revoked(RevokeReply::refused(status));
    /// Like `ClaimWithToken`, for a *user token*, which names no device. Any device could have held that
    /// token, so a `Revoke` of any device of the user covers it.
    37 ClaimWithUserToken(c: ClaimWithToken), shard: &c.claim.device.user, stores: true,
        refusal: |status| Reply::Claimed(ClaimReply::refused(status));
    /// Like `ClaimShared`, for a user token.
    38 ClaimSharedWithUserToken(c: ClaimWithToken), shard: &c.claim.device.user, stores: true,
        refusal: |status| Reply::Claimed(ClaimReply::refused(status));
    /// Starts a new session for an earlier tab, which has kept its mailbox.
    39 ResumeTab(c: ResumeTab), shard: &c.login.claim.device.user, stores: true,
        refusal: |status| Reply::Claimed(ClaimReply::refused(status));
}

impl Command {
    /// The message of a command that stores one. Other commands have none.
    #[must_use]
    pub fn message(&self) -> Option<&Enqueue> {
        match self {
            Self::Enqueue(message) => Some(message),
            Self::EnqueueForDevices(command) => Some(&command.enqueue),
            Self::EnqueueFromUser(command) => Some(&command.enqueue),
            Self::EnqueueWithDeadline(command) => Some(&command.enqueue),
            _ => None,
        }
    }

    /// The writes of a `WriteValue`, a `WriteBatch` or `StepEffects`. Other commands have none.
    #[must_use]
    pub fn value_writes(&self) -> &[WriteValue] {
        match self {
            Self::WriteValue(write) => std::slice::from_ref(write),
            Self::WriteBatch(batch) => &batch.writes,
            Self::StepEffects(effects) => &effects.writes,
            _ => &[],
        }
    }

    /// Like [`Self::value_writes`], but without the effects of steps, which are final.
    pub fn value_writes_mut(&mut self) -> &mut [WriteValue] {
        match self {
            Self::WriteValue(write) => std::slice::from_mut(write),
            Self::WriteBatch(batch) => &mut batch.writes,
            _ => &mut [],
        }
    }

    /// Adds `by_ms` to each lifetime that the command states, of values and of messages.
    pub fn extend_lifetimes(&mut self, by_ms: u64) {
        for write in self.value_writes_mut() {
            if let Expiry::AfterMs(ttl_ms @ 1..) = &mut write.expiry {
                *ttl_ms = ttl_ms.saturating_add(by_ms);
            }
        }
        let message = match self {
            Self::Enqueue(message) => message,
            Self::EnqueueForDevices(command) => &mut command.enqueue,
            Self::EnqueueFromUser(command) => &mut command.enqueue,
            Self::EnqueueWithDeadline(EnqueueWithDeadline { deadline, enqueue, .. }) => {
                deadline.ack_within_ms = deadline.ack_within_ms.saturating_add(by_ms);
                enqueue
            }
            _ => return,
        };
        if message.ttl_ms > 0 {
            message.ttl_ms = message.ttl_ms.saturating_add(by_ms);
        }
    }

    /// Adds an offset to each absolute expiry, which turns a date into log time.
    pub fn shift_expiry_dates(&mut self, offset_ms: i64) {
        for write in self.value_writes_mut() {
            if let Expiry::AtMs(at_ms) = &mut write.expiry {
                *at_ms = at_ms.saturating_add_signed(offset_ms);
            }
        }
    }
}

/// Encodes an enum without fields as one byte, by implementing `to_u8` and `decode`. `$what` names
/// the value in errors. A tag must never be reused for another variant.
macro_rules! byte_tag {
    ($type:ident, $what:literal, $($variant:ident = $tag:literal),+) => {
        impl $type {
            pub(crate) fn to_u8(self) -> u8 {
                match self { $(Self::$variant => $tag),+ }
            }

            pub(crate) fn decode(
                reader: &mut $crate::codec::ByteReader,
            ) -> Result<Self, $crate::codec::DecodeError> {
                let at = reader.offset();
                match reader.u8()? {
                    $($tag => Ok(Self::$variant),)+
                    tag => Err($crate::codec::DecodeError::Tag { what: $what, tag, at }),
                }
            }
        }
    };
}

use byte_tag;
