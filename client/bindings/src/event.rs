//! What a messenger reports to the application.

use switchboard_device::Code;
use switchboard_messenger::{MessengerEvent, Update};

use crate::{
    ids::{format_message_id, format_user},
    message::{Message, MessageState},
};

/// An event of a messenger. Later releases may add variants.
#[derive(Debug, uniffi::Enum)]
#[allow(missing_docs, reason = "the comment of a variant describes its fields")]
pub enum Event {
    /// A message was stored: a received one, or one that this user has written on another device.
    Message { message: Message },
    /// A message of this user has reached a state.
    State { conversation: String, id: String, state: MessageState },
    /// A message was refused permanently.
    NotSent { conversation: String, id: String, reason: String },
    /// Messages from `user` were shown on another device.
    Shown { user: String, ids: Vec<String> },
    /// A user has started or stopped typing.
    Typing { user: String, typing: bool },
    /// A watched user has become present or absent.
    Presence { user: String, present: bool },
    /// The device is connected.
    Online,
    /// The device is not connected. If it is `stopped`, it waits for `reconnect`: the login was
    /// refused, or the same device has connected from elsewhere.
    Offline { reason: String, stopped: bool, token_refused: bool },
    /// The server has not stored the push token. The previous one stays in use.
    PushTokenRefused { reason: String },
    /// The device has caught up after connecting: it has stored all messages from its mailbox. It
    /// has also sent all its own messages, except those that wait for a recipient's keys.
    Drained,
    /// No device of `user` encrypts yet. Messages wait until one does.
    WaitingForKeys { user: String },
    /// A user has new devices.
    DevicesAdded { user: String, devices: Vec<u16> },
    /// A user has removed devices.
    DevicesRemoved { user: String, devices: Vec<u16> },
    /// A user has a new key. Compare the safety number, then confirm the key.
    KeyChanged { user: String },
    /// The server has returned keys that are not authentic. They were ignored.
    InvalidKeys { user: String, reason: String },
    /// A message from `user` cannot be read. It was requested again.
    Unreadable { user: String, reason: String },
    /// A message that names `user` as its sender was ignored, because it is not authentic.
    Forged { user: String },
    /// `user` has written a message with a newer release. It appears after an update.
    UpdateNeeded { user: String },
    /// This device is new. Pass the code to `link` on another device of the user. If another device
    /// has the same device number, linking replaces that device.
    NotLinked { code: String, number_taken: bool },
    /// This device belongs to the account.
    Linked,
    /// Another device has removed this one.
    Removed,
    /// Progress of the history transfer to a new device, which may be this device.
    History { device: u16, messages: u64, total: u64, complete: bool },
    /// Another process has changed the database. Load the visible messages again.
    Changed,
    /// The database cannot be written. Nothing is acknowledged or sent until it can.
    StorageFailed { reason: String },
    /// The clock of this device is more than five minutes ahead of the gateway's, or behind it if
    /// the number is negative. Messages show wrong times, and typing and presence do not work.
    WrongClock { ahead_ms: i64 },
}

impl Event {
    /// `None` for an update that this crate does not know.
    pub(crate) fn from_update(update: Update) -> Option<Self> {
        Some(match update {
            Update::Messenger(event) => Self::from_messenger_event(event)?,
            Update::Online => Self::Online,
            Update::Offline { reason, code, replaced, fatal } => {
                let token_refused =
                    matches!(code, Some(Code::Unauthenticated | Code::ExpiredToken));
                Self::Offline { reason, stopped: replaced || fatal, token_refused }
            }
            Update::PushTokenRefused { reason } => Self::PushTokenRefused { reason },
            Update::Drained => Self::Drained,
            Update::Changed => Self::Changed,
            Update::StorageFailed { reason } => Self::StorageFailed { reason },
            _ => return None,
        })
    }

    fn from_messenger_event(event: MessengerEvent) -> Option<Self> {
        use MessengerEvent as Native;
        Some(match event {
            Native::Message(message) => Self::Message { message: message.into() },
            Native::State { conversation, message_id, state } => Self::State {
                conversation: format_user(&conversation),
                id: format_message_id(message_id),
                state: state.into(),
            },
            Native::NotSent { conversation, message_id, reason } => Self::NotSent {
                conversation: format_user(&conversation),
                id: format_message_id(message_id),
                reason,
            },
            Native::ReadOnOtherDevice { conversation, message_ids } => Self::Shown {
                user: format_user(&conversation),
                ids: message_ids.into_iter().map(format_message_id).collect(),
            },
            Native::Typing { user, is_typing } => {
                Self::Typing { user: format_user(&user), typing: is_typing }
            }
            Native::Presence { user, is_present } => {
                Self::Presence { user: format_user(&user), present: is_present }
            }
            Native::WaitingForKeys { user } => Self::WaitingForKeys { user: format_user(&user) },
            Native::DevicesAdded { user, devices } => {
                Self::DevicesAdded { user: format_user(&user), devices }
            }
            Native::DevicesRemoved { user, devices } => {
                Self::DevicesRemoved { user: format_user(&user), devices }
            }
            Native::KeyChanged { user } => Self::KeyChanged { user: format_user(&user) },
            Native::InvalidKeys { user, reason } => {
                Self::InvalidKeys { user: format_user(&user), reason }
            }
            Native::Unreadable { from_user, reason } => {
                Self::Unreadable { user: format_user(&from_user), reason }
            }
            Native::Forged { from_user } => Self::Forged { user: format_user(&from_user) },
            Native::UpdateNeeded { from_user } => {
                Self::UpdateNeeded { user: format_user(&from_user) }
            }
            Native::NotLinked { code, is_number_taken } => {
                Self::NotLinked { code, number_taken: is_number_taken }
            }
            Native::Linked => Self::Linked,
            Native::Removed => Self::Removed,
            Native::History { device, messages, total, is_complete } => {
                Self::History { device, messages, total, complete: is_complete }
            }
            Native::WrongClock { ahead_ms } => Self::WrongClock { ahead_ms },
            _ => return None,
        })
    }
}
