//! The commands that change a shard or the meta group: their types and their encoding.
//!
//! Every replica applies every command. Whether a command is allowed depends only on the command
//! and on the state of the replica. Malformed requests must be refused before they become commands.
//!
//! An [entry](EntryBuilder) of the log contains many commands and one timestamp.

pub mod access;
pub mod api_key;
mod byte_tag;
mod check;
pub mod device_keys;
mod entry;
pub mod mailbox;
pub mod meta;
pub mod placement;
mod refusal;
pub mod revocation;
pub mod session;
pub mod shard;

pub use crate::limits::ENTRY_HEAD_BYTES;
pub use access::{
    AccessChange, AccessCommand, AccessMark, AccessPolicy, BudgetCharge, EnqueueFromUser,
};
pub use api_key::{AddApiKey, ApiKeyId, RemoveApiKey};
pub use device_keys::{ClaimKey, EnqueueForDevices, PublishKeys, SetDeviceList, SetListedDevices};
pub use entry::{DecodedCommand, EntryBuilder, EntryReader, PushError};
pub use mailbox::{Ack, Enqueue, MessageKind, Purge, RecordHead, RecordRef};
pub use meta::{EndIncarnation, GatewayKind, InitCluster, RaiseFormat, RegisterGateway, SetNode};
pub use placement::{
    BeginMoves, EndMove, MoveEnd, MoveStep, NodeState, NoteMove, ReadmitNode, ReplicaMove,
    SetNodeState, SetPlacement,
};
pub use revocation::{ClaimWithToken, Erase, Revoke};
pub use session::{Claim, ForgetPushToken, NO_PUSH_TOKEN, Release, Sweep, Unregister};
pub use shard::{Init, Rules};

use bytes::{BufMut, Bytes, BytesMut};

use crate::codec::{ByteReader, DecodeError, put_bytes_with_u8_len};

/// A change of the state of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Initializes a shard, or starts a new generation of its log.
    Init(Init),
    /// Changes the limits of a shard.
    SetRules(Rules),
    /// Starts a session for a device that has connected to a gateway.
    Claim(Claim),
    /// Like `Claim`, but refused if the device's login token has been revoked.
    ClaimWithToken(ClaimWithToken),
    /// Ends the session of a device that has disconnected.
    Release(Release),
    /// Removes a device.
    Unregister(Unregister),
    /// Removes a push token that the push service no longer accepts.
    ForgetPushToken(ForgetPushToken),
    /// Revokes the login tokens of a device or of a user.
    Revoke(Revoke),
    /// Removes the stored data of a user.
    Erase(Erase),
    /// Removes sessions of ended gateway incarnations.
    Sweep(Sweep),
    /// Replaces the keys that a device has published.
    PublishKeys(PublishKeys),
    /// Assigns a one-time key of a device to another device.
    ClaimKey(ClaimKey),
    /// Replaces the signed list of a user's devices.
    SetDeviceList(SetDeviceList),
    /// Stores a message for one device or for all devices of a user.
    Enqueue(Enqueue),
    /// Like `Enqueue`, but refused unless the sender used the recipient's current device list.
    EnqueueForDevices(EnqueueForDevices),
    /// Removes messages that a device has received.
    Ack(Ack),
    /// Empties a mailbox, on request of an operator.
    Purge(Purge),
    /// Only advances log time, through the timestamp of the entry that carries it.
    Tick,
    /// Initializes the meta group.
    InitCluster(InitCluster),
    /// Adds or changes a node.
    SetNode(SetNode),
    /// Starts a new incarnation of a gateway or chat process.
    RegisterGateway(RegisterGateway),
    /// Ends an incarnation, and with it all its sessions.
    EndIncarnation(EndIncarnation),
    /// Raises the active format of the cluster or of a shard.
    RaiseFormat(RaiseFormat),
    /// Changes the state and zone of a node.
    SetNodeState(SetNodeState),
    /// Records the replicas of a shard.
    SetPlacement(SetPlacement),
    /// Begins moves of replicas.
    BeginMoves(BeginMoves),
    /// Records the progress of a move.
    NoteMove(NoteMove),
    /// Ends a move, or asks to abort it.
    EndMove(EndMove),
    /// Readmits a node that has lost its disk.
    ReadmitNode(ReadmitNode),
    /// Adds an API key.
    AddApiKey(AddApiKey),
    /// Removes an API key.
    RemoveApiKey(RemoveApiKey),
    /// Tells the shard which devices a user's signed list contains.
    SetListedDevices(SetListedDevices),
    /// Like `Enqueue`, but subject to the recipient's policy and to the sender's share.
    EnqueueFromUser(EnqueueFromUser),
    /// Changes the access list, the budgets or the reports of the given user.
    Access(Bytes, AccessCommand),
}

/// The first byte of an encoded command. A value must never be reused for another command.
mod tag {
    pub(super) const INIT: u8 = 1;
    pub(super) const SET_RULES: u8 = 2;
    pub(super) const TICK: u8 = 3;
    pub(super) const CLAIM: u8 = 16;
    pub(super) const RELEASE: u8 = 17;
    pub(super) const UNREGISTER: u8 = 18;
    pub(super) const SWEEP: u8 = 19;
    pub(super) const FORGET_PUSH_TOKEN: u8 = 20;
    pub(super) const CLAIM_WITH_TOKEN: u8 = 21;
    pub(super) const REVOKE: u8 = 22;
    pub(super) const ERASE: u8 = 23;
    pub(super) const PUBLISH_KEYS: u8 = 24;
    pub(super) const CLAIM_KEY: u8 = 25;
    pub(super) const SET_DEVICE_LIST: u8 = 26;
    pub(super) const SET_LISTED_DEVICES: u8 = 27;
    pub(super) const ACCESS: u8 = 28;
    pub(super) const ENQUEUE: u8 = 32;
    pub(super) const ACK: u8 = 33;
    pub(super) const PURGE: u8 = 34;
    pub(super) const ENQUEUE_FOR_DEVICES: u8 = 35;
    pub(super) const ENQUEUE_FROM_USER: u8 = 36;
    pub(super) const INIT_CLUSTER: u8 = 48;
    pub(super) const SET_NODE: u8 = 49;
    pub(super) const REGISTER_GATEWAY: u8 = 50;
    pub(super) const END_INCARNATION: u8 = 51;
    pub(super) const RAISE_FORMAT: u8 = 63;
    pub(super) const SET_NODE_STATE: u8 = 52;
    pub(super) const SET_PLACEMENT: u8 = 53;
    pub(super) const BEGIN_MOVES: u8 = 54;
    pub(super) const NOTE_MOVE: u8 = 55;
    pub(super) const END_MOVE: u8 = 56;
    pub(super) const READMIT_NODE: u8 = 57;
    pub(super) const ADD_API_KEY: u8 = 58;
    pub(super) const REMOVE_API_KEY: u8 = 59;
}

impl Command {
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::Init(c) => put_tagged(out, tag::INIT, |out| c.encode(out)),
            Self::SetRules(c) => put_tagged(out, tag::SET_RULES, |out| c.encode(out)),
            Self::Claim(c) => put_tagged(out, tag::CLAIM, |out| c.encode(out)),
            Self::ClaimWithToken(c) => put_tagged(out, tag::CLAIM_WITH_TOKEN, |out| c.encode(out)),
            Self::Release(c) => put_tagged(out, tag::RELEASE, |out| c.encode(out)),
            Self::Unregister(c) => put_tagged(out, tag::UNREGISTER, |out| c.encode(out)),
            Self::ForgetPushToken(c) => {
                put_tagged(out, tag::FORGET_PUSH_TOKEN, |out| c.encode(out));
            }
            Self::Revoke(c) => put_tagged(out, tag::REVOKE, |out| c.encode(out)),
            Self::Erase(c) => put_tagged(out, tag::ERASE, |out| c.encode(out)),
            Self::Sweep(c) => put_tagged(out, tag::SWEEP, |out| c.encode(out)),
            Self::PublishKeys(c) => put_tagged(out, tag::PUBLISH_KEYS, |out| c.encode(out)),
            Self::ClaimKey(c) => put_tagged(out, tag::CLAIM_KEY, |out| c.encode(out)),
            Self::SetDeviceList(c) => put_tagged(out, tag::SET_DEVICE_LIST, |out| c.encode(out)),
            Self::SetListedDevices(c) => {
                put_tagged(out, tag::SET_LISTED_DEVICES, |out| c.encode(out));
            }
            Self::Enqueue(c) => put_tagged(out, tag::ENQUEUE, |out| c.encode(out)),
            Self::EnqueueForDevices(c) => {
                put_tagged(out, tag::ENQUEUE_FOR_DEVICES, |out| c.encode(out));
            }
            Self::EnqueueFromUser(c) => {
                put_tagged(out, tag::ENQUEUE_FROM_USER, |out| c.encode(out))
            }
            Self::Access(user, c) => put_tagged(out, tag::ACCESS, |out| {
                put_bytes_with_u8_len(out, user);
                c.encode(out);
            }),
            Self::Ack(c) => put_tagged(out, tag::ACK, |out| c.encode(out)),
            Self::Purge(c) => put_tagged(out, tag::PURGE, |out| c.encode(out)),
            Self::Tick => out.put_u8(tag::TICK),
            Self::InitCluster(c) => put_tagged(out, tag::INIT_CLUSTER, |out| c.encode(out)),
            Self::SetNode(c) => put_tagged(out, tag::SET_NODE, |out| c.encode(out)),
            Self::RegisterGateway(c) => put_tagged(out, tag::REGISTER_GATEWAY, |out| c.encode(out)),
            Self::EndIncarnation(c) => put_tagged(out, tag::END_INCARNATION, |out| c.encode(out)),
            Self::RaiseFormat(c) => put_tagged(out, tag::RAISE_FORMAT, |out| c.encode(out)),
            Self::SetNodeState(c) => put_tagged(out, tag::SET_NODE_STATE, |out| c.encode(out)),
            Self::SetPlacement(c) => put_tagged(out, tag::SET_PLACEMENT, |out| c.encode(out)),
            Self::BeginMoves(c) => put_tagged(out, tag::BEGIN_MOVES, |out| c.encode(out)),
            Self::NoteMove(c) => put_tagged(out, tag::NOTE_MOVE, |out| c.encode(out)),
            Self::EndMove(c) => put_tagged(out, tag::END_MOVE, |out| c.encode(out)),
            Self::ReadmitNode(c) => put_tagged(out, tag::READMIT_NODE, |out| c.encode(out)),
            Self::AddApiKey(c) => put_tagged(out, tag::ADD_API_KEY, |out| c.encode(out)),
            Self::RemoveApiKey(c) => put_tagged(out, tag::REMOVE_API_KEY, |out| c.encode(out)),
        }
    }

    fn decode(reader: &mut ByteReader) -> Result<DecodedCommand, DecodeError> {
        let at = reader.offset();
        let mut record = None;
        let command = match reader.u8()? {
            tag::INIT => Self::Init(Init::decode(reader)?),
            tag::SET_RULES => Self::SetRules(Rules::decode(reader)?),
            tag::CLAIM => Self::Claim(Claim::decode(reader)?),
            tag::CLAIM_WITH_TOKEN => Self::ClaimWithToken(ClaimWithToken::decode(reader)?),
            tag::RELEASE => Self::Release(Release::decode(reader)?),
            tag::UNREGISTER => Self::Unregister(Unregister::decode(reader)?),
            tag::FORGET_PUSH_TOKEN => Self::ForgetPushToken(ForgetPushToken::decode(reader)?),
            tag::REVOKE => Self::Revoke(Revoke::decode(reader)?),
            tag::ERASE => Self::Erase(Erase::decode(reader)?),
            tag::SWEEP => Self::Sweep(Sweep::decode(reader)?),
            tag::ENQUEUE => {
                let (command, record_ref) = Enqueue::decode(reader)?;
                record = Some(record_ref);
                Self::Enqueue(command)
            }
            tag::ENQUEUE_FOR_DEVICES => {
                let (command, record_ref) = EnqueueForDevices::decode(reader)?;
                record = Some(record_ref);
                Self::EnqueueForDevices(command)
            }
            tag::ENQUEUE_FROM_USER => {
                let (command, record_ref) = EnqueueFromUser::decode(reader)?;
                record = Some(record_ref);
                Self::EnqueueFromUser(command)
            }
            tag::ACCESS => {
                Self::Access(session::decode_user(reader)?, AccessCommand::decode(reader)?)
            }
            tag::PUBLISH_KEYS => {
                let (command, record_ref) = PublishKeys::decode(reader)?;
                record = Some(record_ref);
                Self::PublishKeys(command)
            }
            tag::CLAIM_KEY => Self::ClaimKey(ClaimKey::decode(reader)?),
            tag::SET_DEVICE_LIST => Self::SetDeviceList(SetDeviceList::decode(reader)?),
            tag::SET_LISTED_DEVICES => Self::SetListedDevices(SetListedDevices::decode(reader)?),
            tag::ACK => Self::Ack(Ack::decode(reader)?),
            tag::PURGE => Self::Purge(Purge::decode(reader)?),
            tag::TICK => Self::Tick,
            tag::INIT_CLUSTER => Self::InitCluster(InitCluster::decode(reader)?),
            tag::SET_NODE => Self::SetNode(SetNode::decode(reader)?),
            tag::REGISTER_GATEWAY => Self::RegisterGateway(RegisterGateway::decode(reader)?),
            tag::END_INCARNATION => Self::EndIncarnation(EndIncarnation::decode(reader)?),
            tag::RAISE_FORMAT => Self::RaiseFormat(RaiseFormat::decode(reader)?),
            tag::SET_NODE_STATE => Self::SetNodeState(SetNodeState::decode(reader)?),
            tag::SET_PLACEMENT => Self::SetPlacement(SetPlacement::decode(reader)?),
            tag::BEGIN_MOVES => Self::BeginMoves(BeginMoves::decode(reader)?),
            tag::NOTE_MOVE => Self::NoteMove(NoteMove::decode(reader)?),
            tag::END_MOVE => Self::EndMove(EndMove::decode(reader)?),
            tag::READMIT_NODE => Self::ReadmitNode(ReadmitNode::decode(reader)?),
            tag::ADD_API_KEY => Self::AddApiKey(AddApiKey::decode(reader)?),
            tag::REMOVE_API_KEY => Self::RemoveApiKey(RemoveApiKey::decode(reader)?),
            tag => return Err(DecodeError::Tag { what: "command", tag, at }),
        };
        Ok(DecodedCommand { command, record })
    }
}

fn put_tagged(out: &mut BytesMut, tag: u8, put_fields: impl FnOnce(&mut BytesMut)) {
    out.put_u8(tag);
    put_fields(out);
}
