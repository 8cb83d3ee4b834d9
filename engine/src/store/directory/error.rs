//! Why a call of the directory fails, and why a connection ends.

use std::fmt;

use thiserror::Error;

use super::{SYSTEM_USER, types::Devices};
use crate::{
    command::DeviceId,
    limits::{
        BODY_BYTES_MAX, DEADLINE_MS_MAX, NAME_BYTES_MAX, NOTE_BYTES_MAX, PUSH_TOKEN_BYTES_MAX,
        USER_BYTES_MAX, WATCHED_USERS_MAX,
    },
    store::error::StoreError,
};

/// Why a call of the directory has failed. Nothing has changed, unless
/// [`Self::may_have_taken_effect`]. Each call is safe to repeat; a message needs its old id for that.
#[derive(Debug, Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the message of each variant explains its fields")]
pub enum DirectoryError {
    /// A user's name is empty or too long.
    #[error("invalid user of {bytes} bytes: a name has 1 to {USER_BYTES_MAX}")]
    InvalidUser { bytes: usize },
    /// [`SYSTEM_USER`] can only send.
    #[error("the user `{SYSTEM_USER}` is reserved for messages of the back end: use another name")]
    ReservedUser,
    /// The number of a connecting or sending device is 0.
    #[error("invalid device {device:?}: numbers begin at 1")]
    InvalidDevice { device: DeviceId },
    /// A gateway's name is empty or too long.
    #[error("invalid gateway name of {bytes} bytes: a name has 1 to {NAME_BYTES_MAX}")]
    InvalidGatewayName { bytes: usize },
    /// This directory has an open gateway with the name.
    #[error("the gateway {name:?} is open already: clone it, or use another name")]
    GatewayNameInUse { name: String },
    /// The body of a message exceeds 64 KiB.
    #[error("the body has {bytes} bytes: the limit is {BODY_BYTES_MAX}")]
    BodyTooLarge { bytes: usize },
    /// A message would expire at once.
    #[error("invalid ttl of 0: a message needs time to arrive")]
    ZeroTtl,
    /// The login is too old or too far ahead to be revoked reliably. The times are Unix milliseconds.
    #[error(
        "invalid login issued at {issued_at_ms} ms, while the time is {now_ms} ms: it must be from \
         the last 30 days, and at most a minute ahead"
    )]
    InvalidLoginTime { issued_at_ms: u64, now_ms: u64 },
    /// A push token is too long, or has a control character.
    #[error(
        "invalid push token of {bytes} bytes: it has at most {PUSH_TOKEN_BYTES_MAX}, and no control \
         characters"
    )]
    InvalidPushToken { bytes: usize },
    /// A watch has too many users.
    #[error("invalid watch of {users} users: it takes at most {WATCHED_USERS_MAX}")]
    InvalidWatchSize { users: usize },
    /// All watches of this directory, or of its node, have as many users as their memory holds.
    #[error(
        "too many watched users: the limit is {users_max} for all watches together, so end some"
    )]
    TooManyWatchedUsers { users_max: u64 },
    /// The sender of a rule is the user who has it.
    #[error("invalid rule of {user} for {user}: name another sender")]
    RuleForOneself { user: Devices },
    /// The message is from another user's connection, or from [`peek`](super::Directory::peek).
    #[error("the message {seq} was not handed out by this connection of {device:?}")]
    NotHandedOut { device: DeviceId, seq: u64 },
    /// The login was issued before a revocation. A time in whole seconds is rounded down, so that
    /// includes a new login from the second of the revocation.
    #[error(
        "the login of {device:?} is revoked: issue a new one, at least a second after the \
         revocation if its time has whole seconds"
    )]
    LoginRevoked { device: DeviceId },
    /// The user has 16 devices by default, and none has been idle for 60 days.
    #[error(
        "{device:?} would be one device too many: use a known number, or remove a device with \
         `remove_device`"
    )]
    TooManyDevices { device: DeviceId },
    /// Only device 1 gets messages before its first connection.
    #[error("unknown device {recipient}: it has never connected, or was removed")]
    UnknownDevice { recipient: Devices },
    /// The recipient's policy or rule refuses the sender.
    #[error("{recipient} accepts no messages from {sender:?}")]
    NotAllowed { sender: DeviceId, recipient: Devices },
    /// No addressed mailbox has room for this sender. Of 10,000 places, one sender gets 2,813, or 7,189
    /// with [`SenderRule::Allowed`](super::SenderRule::Allowed). [`SYSTEM_USER`] gets all.
    #[error(
        "the mailbox of {recipient} is full, or this sender has used up its share of it: send again \
         when it has been read, or raise the share with the sender rule `allowed`"
    )]
    MailboxFull { recipient: Devices },
    /// The user has as many rules as a list holds.
    #[error("{user} has too many rules for senders: remove some")]
    TooManyRules { user: Devices },
    /// The connection no longer holds the device's session.
    #[error("the connection of {device:?} has ended: {reason}")]
    ConnectionEnded { device: DeviceId, reason: ConnectionEnd },
    /// A blocking call has waited for its whole timeout.
    #[error("nothing has arrived within the timeout")]
    TimedOut,
    /// See [`Store::open_read_only`](crate::Store::open_read_only).
    #[error("the store was opened read-only: open it with `Store::open` to write")]
    ReadOnly,
    /// An embedded store belongs to the process that has opened it.
    #[error("the store was opened before this process was forked: use it in the parent")]
    Forked,
    /// The store or the gateway is closed.
    #[error("the store or the gateway is closed")]
    Closed,
    /// The cluster would refuse the call again, for example because of the caller's role.
    #[error("the cluster has refused the call ({reason}): {message}")]
    Rejected { reason: String, message: String },
    /// The store is overloaded, its memory is full, or it has no majority. The call may have taken effect.
    #[error("the store is unavailable, try again later: {message}")]
    Unavailable { message: String },
    /// The disk of an embedded store is full or has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A shared connection could not read the user's encrypted messages.
    #[error(
        "{user} has encryption keys, and so cannot have a shared connection: connect with the number \
         of a device"
    )]
    UserHasKeys { user: Devices },
    /// The time for an acknowledgement is 0, or above 30 days.
    #[error("invalid deadline of {ack_within_ms} ms: must be 1 to {DEADLINE_MS_MAX} ms (30 days)")]
    InvalidDeadline { ack_within_ms: u64 },
    /// The note of a deadline exceeds 1 KiB.
    #[error("the note has {bytes} bytes: the limit is {NOTE_BYTES_MAX}")]
    NoteTooLarge { bytes: usize },
    /// Only the notice of a deadline has a note.
    #[error("a note needs a deadline: set one, or leave the note out")]
    NoteWithoutDeadline,
    /// The notices of missed deadlines take a quarter of the memory for values, that memory is full,
    /// or the recipient has 65,536 open deadlines. The message is not stored. Messages without a
    /// deadline are not affected.
    #[error(
        "no room is left for a deadline, in memory or at this recipient: take and acknowledge the \
         notices of missed ones, or send without a deadline"
    )]
    TooManyDeadlines,
    /// An option of a [take](super::Directory::take_expired) is too small or too large.
    #[error("{what} is {value}: it must be {min} to {max}")]
    InvalidTake { what: &'static str, value: u64, min: u64, max: u64 },
}

impl DirectoryError {
    /// True if the outcome of the call is unknown. False if it was refused and has changed nothing.
    #[must_use]
    pub fn may_have_taken_effect(&self) -> bool {
        match self {
            Self::Unavailable { .. } | Self::Closed => true,
            Self::Store(error) => error.may_have_taken_effect(),
            _ => false,
        }
    }
}

/// Why a connection has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConnectionEnd {
    /// The device has a newer connection, or this shared connection has made room for one.
    Replaced,
    /// The login was revoked, or the device or its user was removed.
    Revoked,
    /// The store has no such session any more. That also stands for a revocation that happened while
    /// the gateway was cut off. A shared connection also ends like this when its mailbox is full.
    Released,
    /// The gateway could not renew its lease. The device should connect again.
    LeaseLost,
    /// The gateway or the store was closed.
    Closed,
}

impl fmt::Display for ConnectionEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Replaced => "the device has a newer connection",
            Self::Revoked => "its login was revoked",
            Self::Released => "its session was released",
            Self::LeaseLost => "the gateway has lost its lease",
            Self::Closed => "the gateway or the store was closed",
        })
    }
}
