//! Checks each command against the limits that do not depend on the state, and computes its encoded
//! length.
//!
//! The limits are checked before a command is added to an entry, because every replica must be able
//! to decode the log.

use super::{
    Claim, Command, Enqueue, PublishKeys, RegisterGateway, ReplicaMove, ResumeTab, SplitCommand,
};
use crate::{
    codec::varint_len,
    command::{CommandStatus, DeviceId, PRIMARY_DEVICE, is_valid_user},
    format::FORMAT_NEWEST,
    limits::{
        ACK_SEQS_MAX, ADDRESS_BYTES_MAX, BODY_BYTES_MAX, DEVICE_LIST_BYTES_MAX, DEVICES_MAX,
        MESSAGE_ID_BYTES, NAME_BYTES_MAX, NODES_MAX, ONE_TIME_KEYS_MAX, PUSH_TOKEN_BYTES_MAX,
        REASON_BYTES_MAX, SHARDS_MAX, STALLED_BYTES_MAX, ZONE_BYTES_MAX,
    },
};

impl Command {
    /// Checks the limits that do not depend on the state. The error is `Invalid` or `TooLarge`.
    pub fn check(&self) -> Result<(), CommandStatus> {
        match self {
            Self::Claim(c) => check_claim(c),
            Self::ClaimWithToken(c) | Self::ClaimWithUserToken(c) => check_claim(&c.claim),
            Self::ClaimShared(login)
            | Self::ClaimSharedWithUserToken(login)
            | Self::ResumeTab(ResumeTab { login, .. }) => check_tab_claim(&login.claim),
            Self::ForgetPushToken(c) => {
                check_device(&c.device)?;
                check_at_most(c.push_token.len(), PUSH_TOKEN_BYTES_MAX)
            }
            Self::Marked(c) => c.check(),
            Self::CancelClaim(c) if c.connection_id == 0 => Err(CommandStatus::Invalid),
            Self::CancelClaim(c) => check_device(&c.device),
            Self::Release(c) => check_device(&c.device),
            Self::Unregister(c) => check_device(&c.device),
            Self::Revoke(c) | Self::RevokeRemovedDevice(c) => check_user(&c.device.user),
            Self::Erase(c) => check_user(&c.user),
            Self::PublishKeys(c) => check_keys(c),
            Self::ClaimKey(c) => {
                check_device(&c.device)?;
                check_device(&c.claimer)
            }
            Self::SetDeviceList(c) => {
                check_user(&c.user)?;
                if c.version == 0 {
                    return Err(CommandStatus::Invalid);
                }
                check_at_most(c.list.len(), DEVICE_LIST_BYTES_MAX)
            }
            Self::SetListedDevices(c) => {
                check_user(&c.user)?;
                check_at_most(c.devices.len(), DEVICES_MAX.into())
            }
            Self::Enqueue(c) => check_enqueue(c),
            Self::EnqueueForDevices(c) => check_enqueue(&c.enqueue),
            Self::EnqueueFromUser(c) => check_enqueue(&c.enqueue),
            Self::EnqueueWithDeadline(c) => check_enqueue(&c.enqueue).and(c.check_deadline()),
            Self::Access(user, c) if c.is_valid() => check_user(user),
            Self::Access(..) => Err(CommandStatus::Invalid),
            Self::WriteValue(c) => c.check(),
            Self::WriteBatch(c) => c.check(),
            Self::StepEffects(c) => c.check(),
            Self::SetExpiryRule(c) => c.check(),
            Self::AckNotices(c) => c.check(),
            Self::Ack(c) => {
                check_device(&c.device)?;
                check_at_most(c.seqs.len(), ACK_SEQS_MAX)
            }
            Self::Purge(c) => {
                check_device(&c.device)?;
                check_at_most(c.reason.len(), REASON_BYTES_MAX)
            }
            Self::SetNode(c) => check_text(&c.address, ADDRESS_BYTES_MAX),
            Self::RegisterGateway(RegisterGateway { name, address, .. }) => {
                check_text(name, NAME_BYTES_MAX)?;
                check_text(address, ADDRESS_BYTES_MAX)
            }
            Self::SetNodeState(c) => check_at_most(c.zone.len(), ZONE_BYTES_MAX),
            Self::SetPlacement(c) => check_at_most(c.replicas.len(), NODES_MAX),
            Self::BeginMoves(c) => check_at_most(c.moves.len(), SHARDS_MAX as usize),
            Self::NoteMove(c) => check_at_most(c.stalled.len(), STALLED_BYTES_MAX),
            Self::Cell(c) => c.is_valid().then_some(()).ok_or(CommandStatus::Invalid),
            Self::SetIntent(c) => c.is_valid().then_some(()).ok_or(CommandStatus::Invalid),
            Self::AddApiKey(c) => check_text(&c.name, NAME_BYTES_MAX),
            Self::RequireFormat(c) => check_at_most(c.format as usize, FORMAT_NEWEST as usize),
            Self::Init(_)
            | Self::SetRules(_)
            | Self::Sweep(_)
            | Self::Tick
            | Self::UseHashTags
            | Self::CorrectDate(_)
            | Self::InitCluster(_)
            | Self::EndMove(_)
            | Self::ReadmitNode(_)
            | Self::RemoveApiKey(_)
            | Self::HandOver(_)
            | Self::Split(_)
            | Self::EndIncarnation(_)
            | Self::RaiseFormat(_) => Ok(()),
        }
    }

    /// Length of the encoded command in an entry.
    pub fn encoded_len(&self) -> usize {
        const TAG: usize = 1;
        const RULES: usize = 4 + 8 + 2 + 8 + 8 + 8 + 4;
        let number_len = |number: u16| varint_len(u64::from(number));
        let device_len = |id: &DeviceId| number_len(id.device) + 1 + id.user.len();
        let claim_len = |c: &Claim| device_len(&c.device) + 4 + 8 + 8 + 2 + c.push_token.len();
        let enqueue_len = |c: &Enqueue| {
            let record = 1 + MESSAGE_ID_BYTES + device_len(&c.from) + c.body.len();
            let lens = varint_len(c.ttl_ms) + varint_len(record as u64);
            number_len(c.to_device) + 1 + c.to_user.len() + lens + record
        };
        TAG + match self {
            Self::Init(_) => 1 + 16 + RULES,
            Self::SetRules(_) => RULES,
            Self::Claim(c) => claim_len(c),
            Self::ClaimWithToken(c)
            | Self::ClaimWithUserToken(c)
            | Self::ClaimShared(c)
            | Self::ClaimSharedWithUserToken(c) => 8 + claim_len(&c.claim),
            Self::ResumeTab(c) => 1 + 8 + claim_len(&c.login.claim),
            Self::ForgetPushToken(c) => device_len(&c.device) + 2 + c.push_token.len(),
            Self::Marked(c) => c.encoded_len(),
            Self::CancelClaim(c) => device_len(&c.device) + 4 + 8 + 8,
            Self::Release(c) => device_len(&c.device) + 8,
            Self::Unregister(c) => device_len(&c.device),
            Self::Revoke(c) | Self::RevokeRemovedDevice(c) => device_len(&c.device),
            Self::Erase(c) => 1 + c.user.len(),
            Self::Sweep(_) => 4 + 8 + 4 + 4,
            Self::PublishKeys(c) => {
                let record = c.record_len();
                number_len(c.one_time_keys) + varint_len(record as u64) + record
            }
            Self::ClaimKey(c) => device_len(&c.device) + device_len(&c.claimer) + MESSAGE_ID_BYTES,
            Self::SetDeviceList(c) => {
                let versions = varint_len(c.previous_version) + varint_len(c.version);
                1 + c.user.len() + versions + 2 + c.list.len()
            }
            Self::SetListedDevices(c) => {
                1 + c.user.len() + varint_len(c.version) + 2 + 2 * c.devices.len()
            }
            Self::Enqueue(c) => enqueue_len(c),
            Self::EnqueueForDevices(c) => {
                varint_len(c.device_list_version) + enqueue_len(&c.enqueue)
            }
            Self::EnqueueFromUser(c) => {
                2 + c.device_list_version.map_or(0, varint_len) + enqueue_len(&c.enqueue)
            }
            Self::EnqueueWithDeadline(c) => c.head_len() + enqueue_len(&c.enqueue),
            Self::Access(user, c) => 1 + user.len() + c.encoded_len(),
            Self::Ack(c) => {
                let seqs = c.seqs.iter().map(|seq| varint_len(*seq)).sum::<usize>();
                let floor = varint_len(c.epoch) + varint_len(c.up_to_seq);
                device_len(&c.device) + floor + varint_len(c.seqs.len() as u64) + seqs
            }
            Self::Purge(c) => device_len(&c.device) + 2 + c.reason.len(),
            Self::WriteValue(c) => c.encoded_len(),
            Self::WriteBatch(c) => c.encoded_len(),
            Self::StepEffects(c) => c.encoded_len(),
            Self::SetExpiryRule(c) => c.encoded_len(),
            Self::AckNotices(c) => c.encoded_len(),
            Self::Tick | Self::UseHashTags => 0,
            Self::CorrectDate(_) => 8,
            Self::InitCluster(_) => 16 + 4 + 1,
            Self::SetNode(c) => 8 + 2 + c.address.len() + 16,
            Self::RegisterGateway(c) => 1 + 2 + c.name.len() + 2 + c.address.len(),
            Self::EndIncarnation(_) => 4 + 8,
            Self::RaiseFormat(_) | Self::RequireFormat(_) => 4,
            Self::SetNodeState(c) => 8 + 1 + 2 + c.zone.len(),
            Self::SetPlacement(c) => 4 + 4 + 8 * c.replicas.len(),
            Self::BeginMoves(c) => 8 + 4 + ReplicaMove::BYTES * c.moves.len(),
            Self::NoteMove(c) => 4 + 8 + 1 + 2 + c.stalled.len(),
            Self::EndMove(_) => 4 + 8 + 1,
            Self::ReadmitNode(_) => 8 + 16 + 1,
            Self::AddApiKey(c) => 32 + 4 + 2 + c.name.len(),
            Self::RemoveApiKey(_) => 8,
            Self::HandOver(c) => c.encoded_len(),
            Self::Split(_) => SplitCommand::BYTES,
            Self::Cell(c) => c.encoded_len(),
            Self::SetIntent(c) => c.encoded_len(),
        }
    }
}

fn check_device(id: &DeviceId) -> Result<(), CommandStatus> {
    if id.is_valid() { Ok(()) } else { Err(CommandStatus::Invalid) }
}

fn check_user(user: &[u8]) -> Result<(), CommandStatus> {
    if is_valid_user(user) { Ok(()) } else { Err(CommandStatus::Invalid) }
}

fn check_claim(c: &Claim) -> Result<(), CommandStatus> {
    check_device(&c.device)?;
    check_at_most(c.push_token.len(), PUSH_TOKEN_BYTES_MAX)
}

fn check_tab_claim(c: &Claim) -> Result<(), CommandStatus> {
    if c.device.device == PRIMARY_DEVICE { Err(CommandStatus::Invalid) } else { check_claim(c) }
}

fn check_at_most(count: usize, max: usize) -> Result<(), CommandStatus> {
    if count <= max { Ok(()) } else { Err(CommandStatus::Invalid) }
}

fn check_text(text: &str, max: usize) -> Result<(), CommandStatus> {
    if !text.is_empty() && text.len() <= max { Ok(()) } else { Err(CommandStatus::Invalid) }
}

fn check_keys(c: &PublishKeys) -> Result<(), CommandStatus> {
    check_device(&c.device)?;
    check_at_most(c.one_time_keys.into(), ONE_TIME_KEYS_MAX)?;
    if c.keys.len() > BODY_BYTES_MAX { Err(CommandStatus::TooLarge) } else { Ok(()) }
}

fn check_enqueue(c: &Enqueue) -> Result<(), CommandStatus> {
    check_device(&c.from)?;
    check_user(&c.to_user)?;
    if c.body.len() > BODY_BYTES_MAX { Err(CommandStatus::TooLarge) } else { Ok(()) }
}
