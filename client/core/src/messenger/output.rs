//! What the caller of a [`MessengerState`](super::MessengerState) has to do after each call.

use std::collections::HashSet;

use switchboard_api::device::v1::key_request;

use super::local_message::{LocalMessage, MessageKey, MessageState, SendAttempt};
use crate::{
    content::Annotations,
    encryption::{Stamp, StoredRecord, TimerSetting},
};

/// The result of a call. First store all changes in one transaction, then carry out the actions in
/// order, then show the events. If the transaction fails, do not carry out the actions or show the
/// events. Instead, restore the messenger from the database, and repeat the call later.
#[derive(Debug, Default)]
pub struct MessengerOutput {
    /// What to store.
    pub changes: Vec<Change>,
    /// What to do afterwards.
    pub actions: Vec<Action>,
    /// What to tell the application.
    pub events: Vec<MessengerEvent>,
}

/// A change of the database.
#[derive(Debug)]
pub enum Change {
    /// Stores a record. It replaces the record with the same name.
    PutRecord(StoredRecord),
    /// Deletes a record, if it exists.
    DeleteRecord {
        /// The name.
        name: String,
    },
    /// Adds a message. It replaces an unreadable message with the same key. If a readable message
    /// has that key, nothing changes, and the event for the new message must not be shown.
    AddMessage(LocalMessage),
    /// Adds a message from a history transfer. It sorts before all messages that this device has
    /// received itself. An existing message with the same key stays, unless it could not be read.
    AddHistory {
        /// The position of the message in the history, counted from 1.
        position: u64,
        /// The message.
        message: LocalMessage,
    },
    /// Marks a message of this user as [`MessageState::Refused`].
    Refuse {
        /// The message.
        message: MessageKey,
        /// The reason as text, for [`LocalMessage::refusal`].
        reason: String,
    },
    /// Raises the state of a message. If the message has this state or a higher one, nothing
    /// changes, and an event about the state must not be shown. An unreadable message stays
    /// unreadable: keep the new state aside, for the message that replaces it.
    RaiseState {
        /// The message.
        message: MessageKey,
        /// The new state.
        state: MessageState,
    },
}

/// A network or database operation that the caller has to carry out.
#[derive(Debug, PartialEq)]
pub enum Action {
    /// Send a message. The result goes to
    /// [`MessengerState::accepted`](super::MessengerState::accepted) or
    /// [`MessengerState::refused`](super::MessengerState::refused).
    Send(EncryptedMessage),
    /// Send a signal, with [`DeviceProtocol::signal`](crate::protocol::DeviceProtocol::signal).
    Signal {
        /// The recipient.
        to_user: Vec<u8>,
        /// The encrypted signal.
        body: Vec<u8>,
    },
    /// Ask the store about keys. The response goes to
    /// [`MessengerState::receive_keys`](super::MessengerState::receive_keys).
    RequestKeys {
        /// Identifies the response.
        id: u64,
        /// The request.
        request: key_request::Request,
    },
    /// Acknowledge a received message or receipt.
    Acknowledge {
        /// The seq with which it has arrived.
        seq: u64,
    },
    /// Report messages as read.
    ReportRead {
        /// The sender of the messages.
        from_user: Vec<u8>,
        /// The ids of the messages.
        message_ids: Vec<[u8; 16]>,
    },
    /// Load a message that this user has sent, for
    /// [`MessengerState::send_again`](super::MessengerState::send_again).
    LoadSent {
        /// Identifies the request of the device that needs the message.
        request_id: [u8; 16],
        /// The id of the message.
        message_id: [u8; 16],
    },
    /// Load the next messages of the history, for
    /// [`MessengerState::send_history`](super::MessengerState::send_history).
    LoadHistory {
        /// The device that needs them.
        for_device: u16,
        /// The number of messages that the device already has.
        messages_sent: u64,
    },
}

/// An encrypted message.
#[derive(Debug, PartialEq, Eq)]
pub struct EncryptedMessage {
    /// The id.
    pub message_id: [u8; 16],
    /// The recipient.
    pub to_user: Vec<u8>,
    /// The device of the recipient; 0 for all devices.
    pub to_device: u16,
    /// The envelope.
    pub body: Vec<u8>,
    /// Whether the other devices of this user get a copy.
    pub to_own_devices: bool,
    /// The version of the recipient's device list; `None` for a message to one device.
    pub device_list_version: Option<u64>,
}

/// An event for the application.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MessengerEvent {
    /// A new message of another user, or one that this user has sent from another device.
    Message(LocalMessage),
    /// A message of this device has reached a state.
    State {
        /// The other user of the conversation.
        conversation: Vec<u8>,
        /// The id of the message.
        message_id: [u8; 16],
        /// The state. States may arrive in any order; the highest one is valid.
        state: MessageState,
    },
    /// A message has failed: it was refused or cancelled, or was not delivered in time.
    NotSent {
        /// The other user of the conversation.
        conversation: Vec<u8>,
        /// The id of the message.
        message_id: [u8; 16],
        /// The reason as text.
        reason: String,
    },
    /// This user has read messages on another device. They are no longer unread on this one.
    ReadOnOtherDevice {
        /// The other user of the conversation.
        conversation: Vec<u8>,
        /// The ids of the messages.
        message_ids: Vec<[u8; 16]>,
    },
    /// Another user has begun or stopped typing a message to this user.
    Typing {
        /// The other user.
        user: Vec<u8>,
        /// Whether the user is typing now.
        is_typing: bool,
    },
    /// The presence of a watched user has changed. See
    /// [`MessengerState::watch_presence`](super::MessengerState::watch_presence).
    Presence {
        /// The other user.
        user: Vec<u8>,
        /// Whether a device of the user is known to be connected.
        is_present: bool,
    },
    /// No device of the recipient encrypts. Messages wait until one does.
    WaitingForKeys {
        /// The recipient.
        user: Vec<u8>,
    },
    /// Devices of a user were added, or have new keys.
    DevicesAdded {
        /// The user, possibly the user of this device.
        user: Vec<u8>,
        /// The numbers of the devices.
        devices: Vec<u16>,
    },
    /// Devices of a user were removed.
    DevicesRemoved {
        /// The user, possibly the user of this device.
        user: Vec<u8>,
        /// The numbers of the devices.
        devices: Vec<u16>,
    },
    /// The user has a new key. The user may have lost all devices, or an attacker may be reading
    /// the messages. So both users should compare the safety number.
    KeyChanged {
        /// The user.
        user: Vec<u8>,
    },
    /// The server has returned keys or a list of devices that are not authentic. They were ignored.
    InvalidKeys {
        /// The user.
        user: Vec<u8>,
        /// The reason as text.
        reason: String,
    },
    /// A message cannot be read, because its sending device was removed or replaced. The message
    /// was requested from the sender's other devices. If one of them has it, it arrives as a
    /// [`Self::Message`].
    Unreadable {
        /// The sender.
        from_user: Vec<u8>,
        /// The reason as text.
        reason: String,
    },
    /// A message was ignored, because it is not authentic.
    Forged {
        /// The user that the message names as its sender.
        from_user: Vec<u8>,
    },
    /// A newer release wrote the message. Update the application to read it.
    UpdateNeeded {
        /// The sender.
        from_user: Vec<u8>,
    },
    /// This device does not belong to the account yet. Another device of the user has to pass this
    /// code to [`MessengerState::link`](super::MessengerState::link).
    NotLinked {
        /// The code.
        code: String,
        /// Whether another device of the user already has this device number. Linking replaces that
        /// old device. Until then, the old device's keys and mailbox are left alone.
        is_number_taken: bool,
    },
    /// This device belongs to the account.
    Linked,
    /// Another device of the user has removed this device.
    Removed,
    /// A part of the history has arrived, or was sent to a new device.
    History {
        /// The device that gets the history.
        device: u16,
        /// Number of messages so far.
        messages: u64,
        /// Number of all messages. It grows while further messages arrive.
        total: u64,
        /// Whether this was the last part.
        is_complete: bool,
    },
    /// The clock of this device differs from that of the gateway by more than five minutes.
    /// Messages still arrive, but show wrong times. Typing and presence do not work.
    WrongClock {
        /// How far the clock of this device is ahead; negative if it is behind.
        ahead_ms: i64,
    },
    /// Messages were written for an earlier key of the user. They wait until
    /// [`MessengerState::confirm_key`](super::MessengerState::confirm_key) is called.
    WaitingForConfirmation {
        /// The recipient.
        user: Vec<u8>,
    },
    /// A conversation has a new gap: this device lacks messages, and asks for them.
    GapOpened {
        /// The other user of the conversation.
        conversation: Vec<u8>,
    },
    /// A missing message has arrived, or will not come. A page shows it in its place, which may be
    /// before other messages.
    GapFilled {
        /// The other user of the conversation.
        conversation: Vec<u8>,
    },
    /// This device may have missed messages, and asks other devices about them. It cannot find
    /// those of users whom none of them knows.
    CatchingUp {
        /// The reason as text.
        reason: String,
    },
    /// The recipient does not accept messages from this user. [`Self::NotSent`] follows.
    NotAllowed {
        /// The recipient.
        conversation: Vec<u8>,
        /// The id of the message.
        message_id: [u8; 16],
    },
    /// The [`AccessList`](super::AccessList) has changed, on any device or at the back end.
    AccessChanged,
    /// The server has refused a change of the access list, which is undone.
    AccessRefused {
        /// The reason as text.
        reason: String,
    },
    /// A message was edited, deleted for everyone, or has other reactions. It also follows a new
    /// message that has annotations.
    MessageChanged(LocalMessage, Annotations),
    /// A message was deleted for this user, or has disappeared.
    MessageRemoved {
        /// The other user of the conversation.
        conversation: Vec<u8>,
        /// The message.
        key: MessageKey,
    },
    /// The timer or the muting of a conversation may have changed.
    SettingsChanged {
        /// The other user of the conversation.
        conversation: Vec<u8>,
    },
    /// Content of the application that is not stored.
    Transient(LocalMessage),
    /// The [`RecoveryStatus`](super::RecoveryStatus) has changed.
    RecoveryChanged,
    /// This device is new, and its user has a backup: ask for the recovery key. [`Self::NotLinked`]
    /// follows.
    BackupFound {
        /// Whether the account has devices that could link this one. If not, this device waits
        /// until it is restored, or until the account is reset.
        has_devices: bool,
    },
    /// The server has all reports of this device about a user.
    Reported {
        /// The reported user.
        user: Vec<u8>,
    },
    /// The server has refused a report. It is sent again after an hour, or after a restart.
    ReportDelayed {
        /// The reported user.
        user: Vec<u8>,
        /// The reason as text.
        reason: String,
    },
}

/// The work on rows that accompanies one [`MessengerOutput`]. Only
/// [`Runtime`](crate::runtime::Runtime) does it. A device with another database does not notice
/// gaps, but still repeats its own messages until they are delivered.
#[derive(Debug, Default)]
pub(crate) struct RowWork {
    /// For the messages that the output adds, or for stored ones.
    pub(crate) stamps: Vec<(MessageKey, Stamp)>,
    /// To do after the changes of the output.
    pub(crate) tasks: Vec<RowTask>,
    /// The users who have just been blocked.
    pub(crate) blocked: Vec<Vec<u8>>,
    /// The messages of the output that may belong before others that are stored already.
    pub(crate) late: HashSet<MessageKey>,
}

/// A user and the number of a device.
pub(crate) type DeviceAddress = (Vec<u8>, u16);

#[derive(Debug)]
pub(crate) enum RowTask {
    /// The message that is acknowledged with `seq` was not read. It counts as delivered only if its
    /// text was stored before.
    Unreadable { seq: u64, key: MessageKey, from_device: u16 },
    /// The sender has given up on a message.
    Withdraw { key: MessageKey, stamp: Option<Stamp> },
    /// This device gives up on a message without text.
    Discard { key: MessageKey },
    /// Another device has reported a failure or a retry.
    MergeAttempt { key: MessageKey, attempt: SendAttempt },
    /// Finds the ids that precede a message in its chain, for `send_earlier_ids`.
    FindEarlier { asker: DeviceAddress, message_id: [u8; 16] },
    /// Leaves a gap for each message of a chain that is not stored. `message_ids` is newest first.
    AddEarlier { from_user: Vec<u8>, message_ids: Vec<[u8; 16]> },
    /// Finds the last message of each chain, for `send_heads`.
    FindHeads { asker: DeviceAddress },
    /// Leaves a gap for each of these messages that is not stored.
    AddHeads { sender: DeviceAddress, missing: Vec<LocalMessage> },
    /// A message has this state on another device. It gets the state when it arrives here.
    KeepProgress { conversation: Vec<u8>, key: MessageKey, state: MessageState },
    /// This user has named the timer of the conversation.
    AdoptTimer { user: Vec<u8>, timer: TimerSetting },
    /// Another device has shown a message by this time of the servers. `is_awaited`: the message is
    /// known to disappear, so the time matters even if it has not arrived.
    ContinueTimer { key: MessageKey, started_at_ms: u64, is_awaited: bool },
}
