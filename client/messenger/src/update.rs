//! What a messenger reports.

use switchboard_core::{messenger::MessengerEvent, runtime::RuntimeEvent};
use switchboard_device::{Code, Event};

use crate::database::FileDescription;

/// An event for the application.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Update {
    /// An event of a conversation or of the account.
    Messenger(MessengerEvent),
    /// The device is connected.
    Online,
    /// The device is not connected. The fields are those of [`Event::Offline`].
    Offline {
        /// The reason as text.
        reason: String,
        /// The error of the gateway, if it sent one.
        code: Option<Code>,
        /// A newer connection of the same device has replaced this one.
        replaced: bool,
        /// The device connects again only on request.
        fatal: bool,
    },
    /// The device is connected, but its push token was not stored.
    PushTokenRefused {
        /// The reason as text.
        reason: String,
    },
    /// The device has caught up after connecting. It has stored all messages from its mailbox, and
    /// has requested the unreadable ones again. It has also sent all its own messages, except those
    /// to users without keys.
    Drained,
    /// Another process has changed the database. It may have stored messages that were not reported
    /// here.
    Changed,
    /// The database could not be written. Nothing is acknowledged or sent until it can.
    StorageFailed {
        /// The reason as text.
        reason: String,
    },
    /// A queued file was not sent.
    FileFailed(QueuedFile),
    /// The login token was not renewed. The device asks for another one until the current one
    /// expires.
    RenewalFailed {
        /// The reason as text.
        reason: String,
    },
}

/// A file that waits on this device.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueuedFile {
    /// The id that its message will have.
    pub message_id: [u8; 16],
    /// The recipient.
    pub to_user: Vec<u8>,
    /// The name of the file.
    pub name: String,
    /// The text of its message.
    pub caption: String,
    /// The size.
    pub bytes: u64,
    /// How much this process has uploaded.
    pub sent_bytes: u64,
    /// Why the file was not sent. It stays in the queue until it is retried or cancelled.
    pub failure: Option<String>,
}

impl QueuedFile {
    pub(crate) fn new(message_id: [u8; 16], description: FileDescription, sent_bytes: u64) -> Self {
        let FileDescription { to_user, file, caption, failure, .. } = description;
        let name = file.name;
        let bytes = file.bytes;
        Self { message_id, to_user, name, caption, bytes, sent_bytes, failure }
    }
}

impl Update {
    /// `None` for an event that the runtime has to handle first.
    pub(crate) fn from_connection(event: &Event) -> Option<Self> {
        Some(match event {
            Event::Online { .. } => Self::Online,
            &Event::Offline { ref reason, code, replaced, fatal } => {
                Self::Offline { reason: reason.clone(), code, replaced, fatal }
            }
            Event::PushTokenRefused { reason } => Self::PushTokenRefused { reason: reason.clone() },
            Event::RenewalFailed { reason } => Self::RenewalFailed { reason: reason.clone() },
            _ => return None,
        })
    }

    pub(crate) fn from_runtime(event: RuntimeEvent) -> Option<Self> {
        match event {
            RuntimeEvent::Messenger(event) => Some(Self::Messenger(event)),
            RuntimeEvent::Drained => Some(Self::Drained),
            RuntimeEvent::Changed => Some(Self::Changed),
            // The result of the call has told the application.
            RuntimeEvent::Written(_) | RuntimeEvent::Shown(..) => None,
        }
    }
}
