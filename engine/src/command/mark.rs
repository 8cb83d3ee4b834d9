//! Commands that take effect once, however often and however late they reach the log.

use bytes::{BufMut, BytesMut};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_128;

use super::{
    Command, RecordRef, byte_tag,
    session::{Claim, decode_device, encode_device},
};
use crate::{
    codec::{ByteReader, DecodeError},
    command::{CommandStatus, DeviceId, PRIMARY_DEVICE},
};

/// The tag of [`Command::Marked`].
const MARKED_TAG: u8 = 8;

byte_tag!(
    CommandStatus,
    "status",
    Ok = 0,
    Duplicate = 1,
    Fenced = 2,
    MailboxFull = 3,
    TooLarge = 4,
    Invalid = 5,
    UnknownGateway = 6,
    Overloaded = 7,
    Unavailable = 8
);

/// Identifies one command of one call. All attempts of the call have the same id.
///
/// The id is a hash, so a mark does not keep the name of an erased user. Marks are stored, so a
/// change of these hashes needs a new format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MarkId(pub(crate) [u8; 16]);

impl MarkId {
    /// The id of a command of the call with this `request_id`. `occurrence` counts the equal commands
    /// before it in that call. The command must have passed [`Command::check`].
    #[must_use]
    pub fn of_call(request_id: &[u8], command: &Command, occurrence: u32) -> Self {
        let mut bytes = BytesMut::with_capacity(command.encoded_len() + 4 + request_id.len());
        command.encode(&mut bytes);
        bytes.put_u32_le(occurrence);
        bytes.put_slice(request_id);
        Self::hash(&bytes)
    }

    /// `None` for the connection id 0, whose attempts cannot be recognised.
    #[must_use]
    pub fn of_claim(claim: &Claim) -> Option<Self> {
        Self::of_connection(&claim.device, claim.gateway_id, claim.incarnation, claim.connection_id)
    }

    pub(crate) fn of_connection(
        device: &DeviceId,
        gateway_id: u32,
        incarnation: u64,
        connection_id: u64,
    ) -> Option<Self> {
        if connection_id == 0 {
            return None;
        }
        // No command has the tag 0, so these bytes differ from those of every other call.
        let mut bytes = SmallVec::<[u8; 96]>::from_slice(&[0]);
        bytes.extend_from_slice(&gateway_id.to_le_bytes());
        bytes.extend_from_slice(&incarnation.to_le_bytes());
        bytes.extend_from_slice(&connection_id.to_le_bytes());
        bytes.extend_from_slice(&device.device.to_le_bytes());
        bytes.extend_from_slice(&device.user);
        Some(Self::hash(&bytes))
    }

    fn hash(bytes: &[u8]) -> Self {
        Self(xxh3_128(bytes).to_le_bytes())
    }
}

/// A command that runs only if its id has no mark yet, and then leaves one. Otherwise the reply is
/// [`Reply::Repeat`](crate::command::Reply::Repeat).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MarkedCommand {
    /// The id of the mark.
    pub id: MarkId,
    /// The command of the call. Messages and values have ids of their own, and cannot be marked.
    pub command: Box<Command>,
    /// The status with which the leader has answered the call by itself. The command then does not
    /// run, but its mark keeps every other attempt from running.
    pub answer: Option<CommandStatus>,
    /// For a claim: the Unix time in milliseconds at which its client has made it. Otherwise 0.
    pub called_at_ms: u64,
}

impl MarkedCommand {
    pub(super) fn check(&self) -> Result<(), CommandStatus> {
        match *self.command {
            Command::Tick
            | Command::Claim(_)
            | Command::ClaimWithToken(_)
            | Command::ClaimWithUserToken(_)
            | Command::ClaimShared(_)
            | Command::ClaimSharedWithUserToken(_)
            | Command::ResumeTab(_)
            | Command::Release(_)
            | Command::Unregister(_)
            | Command::ForgetPushToken(_)
            | Command::Revoke(_)
            | Command::RevokeRemovedDevice(_)
            | Command::Erase(_)
            | Command::PublishKeys(_)
            | Command::SetDeviceList(_)
            | Command::Access(..)
            | Command::Ack(_)
            | Command::Purge(_)
            | Command::SetExpiryRule(_)
            | Command::RegisterGateway(_)
            | Command::AddApiKey(_) => self.command.check(),
            _ => Err(CommandStatus::Invalid),
        }
    }

    pub(super) fn encoded_len(&self) -> usize {
        let answer_len = if self.answer.is_some() { 2 } else { 1 };
        let time_len = if self.command.claim().is_some() { 8 } else { 0 };
        self.id.0.len() + answer_len + self.command.encoded_len() + time_len
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_slice(&self.id.0);
        out.put_u8(u8::from(self.answer.is_some()));
        if let Some(status) = self.answer {
            out.put_u8(status.to_u8());
        }
        self.command.encode(out);
        if self.command.claim().is_some() {
            out.put_u64_le(self.called_at_ms);
        }
    }

    pub(super) fn decode(
        reader: &mut ByteReader,
    ) -> Result<(Self, Option<RecordRef>), DecodeError> {
        let id = MarkId(reader.array()?);
        let has_answer = reader.bool("answer flag")?;
        let answer = if has_answer { Some(CommandStatus::decode(reader)?) } else { None };
        // Nested marks would let a damaged entry exhaust the stack.
        if reader.clone().u8()? == MARKED_TAG {
            let at = reader.offset();
            return Err(DecodeError::Tag { what: "marked command", tag: MARKED_TAG, at });
        }
        let decoded = Command::decode(reader)?;
        let command = Box::new(decoded.command);
        let called_at_ms = if command.claim().is_some() { reader.u64()? } else { 0 };
        Ok((Self { id, command, answer, called_at_ms }, decoded.record))
    }
}

impl Command {
    /// Makes this command take effect at most once.
    #[must_use]
    pub fn with_mark(self, id: MarkId) -> Self {
        self.with_dated_mark(id, 0)
    }

    /// Like [`Self::with_mark`], for a claim. Its mark also keeps the time of the call.
    #[must_use]
    pub fn with_dated_mark(self, id: MarkId, called_at_ms: u64) -> Self {
        Self::Marked(MarkedCommand { id, command: Box::new(self), answer: None, called_at_ms })
    }

    /// Only leaves the mark of this command, with `status` as its result.
    #[must_use]
    pub fn answered_with(self, id: MarkId, status: CommandStatus) -> Self {
        let command = Box::new(self);
        Self::Marked(MarkedCommand { id, command, answer: Some(status), called_at_ms: 0 })
    }

    /// The command inside a [`Command::Marked`]. Any other command returns itself.
    #[must_use]
    pub fn unmarked(&self) -> &Self {
        match self {
            Self::Marked(marked) => &marked.command,
            other => other,
        }
    }

    /// The claim of a command that starts a session, marked or not.
    #[must_use]
    pub fn claim(&self) -> Option<&Claim> {
        match self.unmarked() {
            Self::Claim(claim) => Some(claim),
            Self::ClaimWithToken(login)
            | Self::ClaimWithUserToken(login)
            | Self::ClaimShared(login)
            | Self::ClaimSharedWithUserToken(login) => Some(&login.claim),
            Self::ResumeTab(resume) => Some(&resume.login.claim),
            _ => None,
        }
    }

    /// The device whose waiting messages a claim gets. For a new tab, that is the primary device.
    #[must_use]
    pub fn claimed_mailbox(&self) -> Option<DeviceId> {
        let device = self.claim()?.device.clone();
        let is_shared =
            matches!(self.unmarked(), Self::ClaimShared(_) | Self::ClaimSharedWithUserToken(_));
        Some(if is_shared { DeviceId::new(device.user, PRIMARY_DEVICE) } else { device })
    }
}

/// Takes back a claim: ends the session that it has got, and marks it, so that no later attempt gets one.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CancelClaim {
    /// The device of the claim.
    pub device: DeviceId,
    /// The gateway of the claim.
    pub gateway_id: u32,
    /// The incarnation of that gateway.
    pub incarnation: u64,
    /// The connection of the claim; not 0.
    pub connection_id: u64,
}

impl CancelClaim {
    /// The arguments are those of the claim.
    #[must_use]
    pub fn new(device: DeviceId, gateway_id: u32, incarnation: u64, connection_id: u64) -> Self {
        Self { device, gateway_id, incarnation, connection_id }
    }

    pub(crate) fn mark_id(&self) -> Option<MarkId> {
        MarkId::of_connection(&self.device, self.gateway_id, self.incarnation, self.connection_id)
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        encode_device(out, &self.device);
        out.put_u32_le(self.gateway_id);
        out.put_u64_le(self.incarnation);
        out.put_u64_le(self.connection_id);
    }

    pub(super) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self {
            device: decode_device(reader)?,
            gateway_id: reader.u32()?,
            incarnation: reader.u64()?,
            connection_id: reader.u64()?,
        })
    }
}
