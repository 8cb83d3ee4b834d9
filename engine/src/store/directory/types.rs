//! The arguments and results of calls: devices, their sessions, and messages.

use std::{
    fmt,
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::Bytes;

use crate::{
    command::{ALL_DEVICES, DeviceId, MessageKind, Session},
    shard::StoredMessage,
};

/// All devices of a user, as in `"bob"`, or one of them, as in `("bob", 2)`.
#[derive(Clone, PartialEq, Eq)]
pub struct Devices(DeviceId);

impl Devices {
    /// The user's name.
    #[must_use]
    pub fn user(&self) -> &[u8] {
        &self.0.user
    }

    /// The number of the device. `None` for all devices.
    #[must_use]
    pub fn number(&self) -> Option<u16> {
        Some(self.0.device).filter(|number| *number != ALL_DEVICES)
    }

    pub(super) fn into_id(self) -> DeviceId {
        self.0
    }
}

impl From<Bytes> for Devices {
    fn from(user: Bytes) -> Self {
        Self(DeviceId::new(user, ALL_DEVICES))
    }
}

impl<U: AsRef<[u8]> + ?Sized> From<&U> for Devices {
    fn from(user: &U) -> Self {
        Bytes::copy_from_slice(user.as_ref()).into()
    }
}

impl From<String> for Devices {
    fn from(user: String) -> Self {
        Bytes::from(user).into()
    }
}

impl<U: AsRef<[u8]>> From<(U, u16)> for Devices {
    fn from(device: (U, u16)) -> Self {
        Self(device.into())
    }
}

impl From<DeviceId> for Devices {
    fn from(device: DeviceId) -> Self {
        Self(device)
    }
}

impl fmt::Display for Devices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.number() {
            Some(_) => write!(f, "{:?}", self.0),
            None => write!(f, "{}", self.user().escape_ascii()),
        }
    }
}

impl fmt::Debug for Devices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Where a device is connected.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeviceSession {
    /// The connected device.
    pub device: DeviceId,
    /// The name of its gateway. It is the gateway's number if the store knows no name, as in a
    /// snapshot or in another cell.
    pub gateway: Arc<str>,
    /// The incarnation of the gateway. In a cluster, it is higher after each registration.
    pub incarnation: u64,
    /// A fencing token: each later session of the device has a higher one.
    pub epoch: u64,
    /// When the device has connected, by the store's clock.
    pub connected_at: SystemTime,
}

/// Builds the session that a backend reports.
#[must_use]
pub fn device_session(session: Session, gateway: Arc<str>) -> DeviceSession {
    let Session { device, incarnation, epoch, connected_at_ms, .. } = session;
    DeviceSession {
        device,
        gateway,
        incarnation,
        epoch,
        connected_at: to_system_time(connected_at_ms),
    }
}

/// A device that the store knows, from [`Directory::devices`](super::Directory::devices).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeviceStatus {
    /// The user and the number of the device.
    pub device: DeviceId,
    /// True if the device has a session at a gateway.
    pub is_connected: bool,
    /// When the device has last connected or disconnected. The store keeps this time for device 1
    /// only while that device has a session, messages, keys or a push token.
    pub last_seen: Option<SystemTime>,
    /// The number of messages that the device has not acknowledged, including receipts.
    pub waiting_messages: u64,
}

/// Builds the status that a backend reports. A `last_seen_ms` of 0 stands for an unknown time.
#[must_use]
pub fn device_status(
    device: DeviceId,
    is_connected: bool,
    last_seen_ms: u64,
    waiting_messages: u64,
) -> DeviceStatus {
    let last_seen = (last_seen_ms > 0).then(|| to_system_time(last_seen_ms));
    DeviceStatus { device, is_connected, last_seen, waiting_messages }
}

/// A message from [`Connection::next`](super::Connection::next) or
/// [`Directory::peek`](super::Directory::peek). It stays in the mailbox until a connection that has
/// handed it out acknowledges it.
#[derive(Clone)]
pub struct Message {
    pub(super) stored: StoredMessage,
    /// `None` for a message from `peek`.
    pub(super) receiver: Option<MessageReceiver>,
}

/// The connection that has handed out a message.
#[derive(Clone)]
pub(super) struct MessageReceiver {
    pub(super) connection_id: u64,
    pub(super) user: Bytes,
}

impl Message {
    /// The id that the sender has chosen. A device recognises a message that it gets again by sender
    /// and id.
    #[must_use]
    pub fn id(&self) -> u128 {
        u128::from_be_bytes(self.stored.message_id)
    }

    /// The device that has sent the message.
    #[must_use]
    pub fn sender(&self) -> &DeviceId {
        &self.stored.from
    }

    /// The bytes that were sent.
    #[must_use]
    pub fn body(&self) -> &Bytes {
        &self.stored.body
    }

    /// In a cluster, the devices of Switchboard's own gateways also send receipts. Acknowledge them
    /// like any message.
    #[must_use]
    pub fn kind(&self) -> MessageKind {
        self.stored.kind
    }

    /// The position in the mailbox. Later messages have higher ones, with gaps.
    #[must_use]
    pub fn seq(&self) -> u64 {
        self.stored.seq
    }

    /// When the store has accepted the message.
    #[must_use]
    pub fn sent_at(&self) -> SystemTime {
        to_system_time(self.stored.enqueued_at_ms)
    }

    /// When the store removes the message, unless it is acknowledged before.
    #[must_use]
    pub fn expires_at(&self) -> SystemTime {
        to_system_time(self.stored.expires_at_ms)
    }
}

/// Does not print the body.
impl fmt::Debug for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Message(seq {}, {} bytes)", self.seq(), self.body().len())
    }
}

/// What the store says about a message that it has accepted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SendOutcome {
    /// True if the store had the message already: from an earlier call, or from an attempt of this
    /// call whose answer was lost.
    pub is_repeat: bool,
    /// The recipient's devices that miss the message, because their mailboxes are full. At least one
    /// other device has it. Empty for a repeat. To send it to them later, use a new id.
    pub full_mailboxes: Vec<u16>,
    /// When the store removes the message, unless it is acknowledged before. That is sooner than the ttl
    /// has asked for, if that exceeds the store's limit. `None` for a repeat.
    pub expires_at: Option<SystemTime>,
}

/// How a user treats the messages of one sender.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum SenderRule {
    /// The user's policy decides.
    #[default]
    Unset,
    /// They arrive under every policy, and may fill a larger share of a mailbox.
    Allowed,
    /// They are accepted and discarded, so the sender does not notice.
    Blocked,
    /// They are refused with [`NotAllowed`](super::DirectoryError::NotAllowed).
    Forbidden,
}

pub(super) fn to_system_time(unix_ms: u64) -> SystemTime {
    let time = SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(unix_ms));
    time.unwrap_or(SystemTime::UNIX_EPOCH)
}
