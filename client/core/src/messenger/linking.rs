//! Gives a new device of the same user what it needs: a place in the list of devices, the user's
//! key, and the earlier messages.
//!
//! Each step begins when the store has accepted the previous one, and the progress is stored. So
//! the setup continues after a restart.

use std::collections::HashMap;

use prost::Message as _;
use serde::{Deserialize, Serialize};

use super::{
    access::AccessState,
    account::Account,
    contacts::{Contacts, DeviceSet},
    io::MessengerIo,
    local_message::{LocalMessage, MessageState, SendAttempt, StampedMessage},
    output::{Action, Change, MessengerEvent},
    repair::MissingMessages,
    sending::Outbox,
};
use crate::{
    encryption::{
        ContentKind, DeviceIdentity, Extension, HistoryPart, StoredRecord, UserKeyTransfer,
    },
    limits::{HISTORY_MESSAGE_BYTES_MAX, HISTORY_PART_BYTES},
};

const RECORD_PREFIX: &str = "new-device-";
/// Precedes the mark of a key change in a backup. No encoded message begins with it, so release
/// 0.3.0 skips the entry.
const KEY_CHANGE_PREFIX: &[u8] = &[0];

/// Where the messages of a part come from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PartSource {
    LinkingDevice,
    /// The newest section of a backup. Its contacts are in earlier parts, and its messages have no
    /// positions.
    Backup,
    /// A part of a backup that may add messages between those that are stored.
    BackupSupplement,
}

/// The progress of one setup.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct NewDeviceSetup {
    /// The public keys of the new device.
    identity: Vec<u8>,
    /// The secret of its link code.
    secret: [u8; 16],
    has_user_key: bool,
    messages_sent: u64,
    is_complete: bool,
    /// Whether the current step waits for the store or for the database.
    #[serde(skip)]
    is_busy: bool,
}

/// The new devices of this user that have not yet received the user's key and the whole history.
#[derive(Debug, Default)]
pub(crate) struct DeviceSetups {
    by_device: HashMap<u16, NewDeviceSetup>,
}

impl DeviceSetups {
    pub(crate) fn matches_record(record: &StoredRecord) -> bool {
        record.name.starts_with(RECORD_PREFIX)
    }

    /// `None` if the record is damaged.
    pub(crate) fn add_record(&mut self, record: &StoredRecord) -> Option<()> {
        let device = record.name.strip_prefix(RECORD_PREFIX)?.parse().ok()?;
        self.update(device, serde_json::from_slice(&record.value).ok()?);
        Some(())
    }

    /// Adopts the changes of another process. A setup that began with the same link code keeps the
    /// progress of this process.
    pub(crate) fn refresh(&mut self, mut loaded: Self) {
        for (device, setup) in &mut loaded.by_device {
            if let Some(known) =
                self.by_device.remove(device).filter(|it| it.secret == setup.secret)
            {
                *setup = known;
            }
        }
        *self = loaded;
    }

    fn update(&mut self, device: u16, setup: NewDeviceSetup) {
        if setup.is_complete {
            self.by_device.remove(&device);
        } else {
            self.by_device.insert(device, setup);
        }
    }

    fn store(&mut self, device: u16, setup: NewDeviceSetup, io: &mut MessengerIo) {
        let value = serde_json::to_vec(&setup).expect("bytes can always be written as JSON");
        io.put_record(StoredRecord { name: format!("{RECORD_PREFIX}{device}"), value });
        self.update(device, setup);
    }

    pub(crate) fn contains(&self, device: u16) -> bool {
        self.by_device.contains_key(&device)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_device.is_empty()
    }

    fn devices(&self) -> DeviceSet {
        self.by_device.keys().copied().collect()
    }

    pub(crate) fn begin(
        &mut self,
        identity: DeviceIdentity,
        secret: [u8; 16],
        io: &mut MessengerIo,
    ) {
        let setup = NewDeviceSetup {
            identity: identity.to_bytes(),
            secret,
            has_user_key: false,
            messages_sent: 0,
            is_complete: false,
            is_busy: false,
        };
        self.store(identity.device, setup, io);
    }

    /// Ends the setup of a device that is removed.
    pub(crate) fn cancel(&mut self, device: u16, io: &mut MessengerIo) {
        if let Some(setup) = self.by_device.remove(&device) {
            self.store(device, NewDeviceSetup { is_complete: true, ..setup }, io);
        }
    }

    pub(crate) fn cancel_all(&mut self, io: &mut MessengerIo) {
        self.devices().iter().for_each(|device| self.cancel(*device, io));
    }

    /// Lets the account add the new devices to the user's list, and remove those that are due.
    pub(crate) fn change_device_list(
        &self,
        account: &mut Account,
        contacts: &Contacts,
        io: &mut MessengerIo,
    ) {
        let setups = self.by_device.values().filter(|setup| !setup.has_user_key);
        let added = setups.filter_map(|setup| DeviceIdentity::from_bytes(&setup.identity));
        account.change_list(added.collect(), contacts, io);
    }

    /// Starts the next step of each setup whose previous step has ended. The user's list must be
    /// current.
    pub(crate) fn start_steps(
        &mut self,
        outbox: &mut Outbox,
        account: &mut Account,
        contacts: &Contacts,
        io: &mut MessengerIo,
    ) {
        for &device in self.devices().iter() {
            let Some(setup) = self.by_device.get_mut(&device).filter(|setup| !setup.is_busy) else {
                continue;
            };
            let identity = DeviceIdentity::from_bytes(&setup.identity);
            if !identity.is_some_and(|it| contacts.own_devices().contains(&it)) {
                // The setup continues with the store's next response about the device list.
                self.change_device_list(account, contacts, io);
            } else if setup.has_user_key {
                setup.is_busy = true;
                io.act(Action::LoadHistory {
                    for_device: device,
                    messages_sent: setup.messages_sent,
                });
            } else if let Some(user_key) = account.user_key() {
                setup.is_busy = true;
                let transfer =
                    UserKeyTransfer { secret: setup.secret, user_key: *user_key.to_bytes() };
                outbox.queue_to_own_device(device, ContentKind::UserKeyTransfer(transfer), io);
            }
        }
    }

    /// Makes the next part of the history for `device`, from as many of `messages` as fit. The part
    /// is the last one only if this device `has_all_messages`. `None` if there is nothing to send
    /// yet.
    pub(crate) fn next_history_part(
        &mut self,
        device: u16,
        (messages, total): (&[Option<StampedMessage>], u64),
        has_all_messages: bool,
        outbox: &Outbox,
        contacts: &Contacts,
        io: &MessengerIo,
    ) -> Option<HistoryPart> {
        if messages.is_empty() && !has_all_messages {
            self.repeat_step(device);
            return None;
        }
        let mut part = HistoryPart {
            messages_sent: self.by_device.get(&device)?.messages_sent,
            messages_total: total,
            messages: Vec::new(),
            contacts: Vec::new(),
            is_last: false,
        };
        let mut bytes = 0;
        for message in messages {
            // A message that is held back is left out. The new device gets a copy when it is sent.
            let sent = message.as_ref().filter(|(message, _)| !outbox.is_held_back(message));
            let encoded = sent.map_or_else(Vec::new, encode_for_history);
            let user = message.as_ref().map_or(&[][..], |(message, _)| &message.conversation[..]);
            let is_included = part.contacts.iter().any(|contact| contact.user == user);
            let contact = if is_included || user == io.user() {
                None
            } else {
                contacts.get(user).and_then(|it| it.to_known(user))
            };
            bytes += encoded.len() + contact.as_ref().map_or(0, |it| it.device_list.len());
            if bytes > HISTORY_PART_BYTES && !part.messages.is_empty() {
                break;
            }
            part.contacts.extend(contact);
            part.messages.push(encoded);
            part.messages_sent += 1;
        }
        let is_everything_sent = part.messages.is_empty() || part.messages_sent >= total;
        part.is_last = has_all_messages && is_everything_sent;
        Some(part)
    }

    /// Advances the setup of `device` after the store has accepted the user key transfer or a part
    /// of the history. Returns false if the message is no step of the current setup.
    pub(crate) fn confirm_step(
        &mut self,
        device: u16,
        kind: &ContentKind,
        access: &mut AccessState,
        io: &mut MessengerIo,
    ) -> bool {
        let Some(mut setup) = self.by_device.get(&device).cloned() else { return false };
        setup.is_busy = false;
        match kind {
            ContentKind::UserKeyTransfer(transfer) if transfer.secret == setup.secret => {
                setup.has_user_key = true;
                access.share_unblocks(io);
            }
            ContentKind::History(part) if setup.has_user_key => {
                setup.messages_sent = part.messages_sent;
                setup.is_complete = part.is_last;
                report_history(device, part, io);
            }
            _ => return false,
        }
        self.store(device, setup, io);
        true
    }

    /// Makes the next tick repeat the current setup step of `device`. Called when the store has
    /// refused the step's message, for example because the mailbox is full.
    pub(crate) fn repeat_step(&mut self, device: u16) {
        if let Some(setup) = self.by_device.get_mut(&device) {
            setup.is_busy = false;
        }
    }
}

/// The state that a message gets on the new device. The new device must not repeat read
/// receipts, or send messages that still wait on another device.
fn state_at_new_device(state: MessageState) -> MessageState {
    match state {
        MessageState::Waiting => MessageState::Sent,
        MessageState::Shown => MessageState::ReadReported,
        other => other,
    }
}

/// Encodes a message with its state. Returns an empty entry, which the new device skips, if the
/// message is too long. Only unencrypted messages can be that long.
pub(crate) fn encode_for_history((message, stamp): &StampedMessage) -> Vec<u8> {
    let mut encoded = message.encode();
    if message.is_key_change() {
        return [KEY_CHANGE_PREFIX, &encoded].concat();
    }
    encoded.extend(Extension { stamp: stamp.clone(), notice: None }.encode_to_vec());
    encoded.push(state_at_new_device(message.state) as u8);
    if encoded.len() > HISTORY_MESSAGE_BYTES_MAX { Vec::new() } else { encoded }
}

/// Stores the messages of a part of the history or of a backup.
pub(crate) fn import_messages(
    part: &HistoryPart,
    source: PartSource,
    missing: &mut MissingMessages,
    contacts: &mut Contacts,
    io: &mut MessengerIo,
) {
    let first = (part.messages_sent + 1).saturating_sub(part.messages.len() as u64);
    let is_backup = source != PartSource::LinkingDevice;
    for (position, bytes) in (first..).zip(&part.messages) {
        let position = if is_backup { 1 } else { position };
        if let Some(mark) = bytes.strip_prefix(KEY_CHANGE_PREFIX) {
            // Each device has marks of its own for the same changes.
            if source == PartSource::Backup
                && let Some(mark) = LocalMessage::decode(mark, MessageState::Missing)
            {
                io.change(Change::AddHistory { position, message: mark.into_key_change() });
            }
            continue;
        }
        let Some((state, message)) = bytes.split_last() else { continue };
        let state = MessageState::from_number(*state).unwrap_or(MessageState::ReadReported);
        let stamp = Extension::decode(message).ok().and_then(|extension| extension.stamp);
        let Some(message) = LocalMessage::decode(message, state) else { continue };
        io.learn_attempt(&message.key, SendAttempt::last_of(&message, stamp.as_ref()));
        if let Some(stamp) = stamp {
            let user = &message.conversation;
            let is_confirmed =
                part.contacts.iter().any(|it| it.user == *user && !it.has_changed_key);
            // The other device has confirmed the key that it knows. A newer key stays unconfirmed.
            let is_confirmed = (is_confirmed || (is_backup && !contacts.devices(user).is_empty()))
                && !contacts.has_changed_key(user);
            contacts.learn_written_for(user, &stamp.user_key, is_confirmed, io);
            io.store_stamp(message.key.clone(), stamp);
        }
        match state {
            MessageState::Missing => missing.add(&message),
            MessageState::Unsupported => missing.add_unsupported(&message, io),
            _ => missing.forget(&message.key, io),
        }
        contacts.remember_recipient(&message, io);
        if source == PartSource::BackupSupplement {
            io.note_late(&message.key);
        }
        io.change(Change::AddHistory { position, message });
    }
}

/// Reports the progress of the history transfer to `device`.
pub(crate) fn report_history(device: u16, part: &HistoryPart, io: &mut MessengerIo) {
    let messages = part.messages_sent;
    let total = part.messages_total;
    io.emit(MessengerEvent::History { device, messages, total, is_complete: part.is_last });
}
