//! Events and results for the application.

use std::fmt;

use bytes::Bytes;
use switchboard_api::{
    device::v1::{error::Code, receipt},
    v1::MailboxHistory,
};

/// The message is *sent*: it is durable on a majority of store nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Accepted {
    /// When the message was stored, Unix milliseconds.
    pub at_ms: u64,
    /// Whether an earlier attempt had already stored the message.
    pub duplicate: bool,
}

/// Why a message was not sent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// A gateway refused the message permanently.
    #[error("message refused ({}): {message}", code.as_str_name())]
    Refused {
        /// The reason.
        code: Code,
        /// The reason as text.
        message: String,
    },
    /// The outbox is full.
    #[error("outbox full: wait until messages are accepted")]
    OutboxFull,
    /// The device was shut down before a gateway accepted the message.
    #[error("device shut down before the message was accepted")]
    Closed,
}

/// A received message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incoming {
    /// Unique among the messages of its sender.
    pub message_id: [u8; 16],
    /// The user who sent the message.
    pub from_user: Bytes,
    /// The device that sent the message.
    pub from_device: u16,
    /// The position in the mailbox of this device, with which the message is acknowledged.
    pub seq: u64,
    /// When the message was stored, Unix milliseconds.
    pub enqueued_at_ms: u64,
    /// The time at which the message expires, Unix milliseconds.
    pub expires_at_ms: u64,
    /// The contents, which servers do not interpret.
    pub body: Bytes,
}

/// An event of a device. Events arrive in the order in which they happened.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// The device is connected to a gateway.
    Online {
        /// The fencing token of the gateway session. Each new session has a higher token.
        epoch: u64,
        /// Messages that were waiting in the mailbox.
        backlog: u64,
        /// The clock of the gateway, Unix milliseconds.
        server_time_ms: u64,
    },
    /// The device is connected, but its push token was not stored. It is woken up with its previous
    /// push token, if it has one.
    PushTokenRefused {
        /// The reason as text.
        reason: String,
    },
    /// The connection has ended, or an attempt to connect has failed.
    Offline {
        /// The reason as text.
        reason: String,
        /// The error of the gateway, if it sent one.
        code: Option<Code>,
        /// A newer connection of the same device has replaced this one. The device reconnects only
        /// after `Device::go_online`.
        replaced: bool,
        /// The error is permanent. The device reconnects only after `Device::go_online`.
        fatal: bool,
    },
    /// The message is *sent*. The future that `send` returned resolves too.
    Accepted {
        /// The id of the message.
        message_id: [u8; 16],
        /// When the message was stored, Unix milliseconds.
        at_ms: u64,
        /// Whether an earlier attempt had already stored the message.
        duplicate: bool,
    },
    /// The message was refused permanently, and removed from the outbox.
    Refused {
        /// The id of the message.
        message_id: [u8; 16],
        /// The reason.
        code: Code,
        /// The reason as text.
        message: String,
    },
    /// A received message. Each message arrives at most once.
    Message(Incoming),
    /// A message of this device was delivered or read.
    Receipt {
        /// The id of the message.
        message_id: [u8; 16],
        /// Delivered or read. Receipts may arrive in any order; the highest state is valid.
        state: receipt::State,
        /// The user who received the message.
        by_user: Bytes,
        /// The device that received the message.
        by_device: u16,
        /// The time at which the message was delivered or read, Unix milliseconds.
        at_ms: u64,
        /// The number with which the receipt is acknowledged after `Device::hold_receipts`. The
        /// seqs of receipts have no order.
        seq: u64,
    },
    /// Read receipts that this device has sent are durable.
    ReadAccepted {
        /// The ids of the messages.
        ids: Vec<[u8; 16]>,
    },
    /// All messages that were waiting when the device connected have arrived.
    Drained,
    /// Few one-time keys of this device are left at the store. A device that has published no keys
    /// does not get this event.
    KeysLow {
        /// The number of keys that are left.
        one_time_keys: u32,
    },
    /// A signal of another device. Signals are neither stored nor acknowledged, and may be lost.
    Signal {
        /// The user who sent the signal.
        from_user: Bytes,
        /// The device that sent the signal.
        from_device: u16,
        /// The contents, which servers do not interpret.
        body: Bytes,
    },
    /// The login token was not renewed. The device asks for another one until the current one
    /// expires.
    RenewalFailed {
        /// The reason as text.
        reason: String,
    },
    /// The access list or the policy of this user has changed.
    AccessChanged {
        /// Differs after each change.
        version: u64,
    },
    /// Only for a messenger: these messages wait for an unreachable recipient. They will be sent
    /// without a copy for the user's other devices.
    #[doc(hidden)]
    Postponed { ids: Vec<[u8; 16]> },
    /// Only for a messenger: a request for the keys of this user waits until the user is reachable.
    #[doc(hidden)]
    KeysUnreachable { user: Bytes },
}

/// The state of a device's public keys at the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyStatus {
    /// Number of one-time keys that are left.
    pub one_time_keys: u32,
    /// Version of the user's signed device list; 0 if there is none.
    pub device_list_version: u64,
}

/// What a `Welcome` says about a device.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default)]
pub struct Login {
    /// The number of the device; 0 before the first login.
    pub device: u16,
    /// The state of its keys.
    pub key_status: KeyStatus,
    /// `None` if the servers keep no such history.
    pub mailbox_history: Option<MailboxHistory>,
    /// The version of the user's access list; 0 if there is none.
    pub access_version: u64,
}

/// Counters since the start of the device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeviceStats {
    /// Successful connections.
    pub connects: u64,
    /// Received messages dropped as duplicates.
    pub repeats_dropped: u64,
    /// Received receipts dropped as duplicates.
    pub receipt_repeats: u64,
    /// Sent messages that an earlier attempt had already stored.
    pub duplicates_answered: u64,
    /// Messages that were sent again.
    pub resends: u64,
    /// Messages in the outbox.
    pub outbox: usize,
    /// Read receipts that no gateway has accepted yet.
    pub reads_pending: usize,
}

/// Gets the result of a request, once. It is called while the protocol state is in use, so it must
/// not block.
pub struct Callback<T>(Box<dyn FnOnce(T) + Send>);

impl<T> Callback<T> {
    /// Wraps a function.
    pub fn new(function: impl FnOnce(T) + Send + 'static) -> Self {
        Self(Box::new(function))
    }

    pub(super) fn call(self, result: T) {
        (self.0)(result);
    }
}

impl<T> fmt::Debug for Callback<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Callback")
    }
}
