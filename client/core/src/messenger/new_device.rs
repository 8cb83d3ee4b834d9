//! Gives a new device of the same user what it needs: a place in the list of devices, the user's
//! key, and the earlier messages.
//!
//! Each step begins when the store has accepted the previous one, and the progress is stored. So
//! the setup continues after a restart.

use prost::Message as _;
use serde::{Deserialize, Serialize};

use super::{
    Action, Change, LocalMessage, MessageState, MessengerEvent, MessengerOutput, MessengerState,
    SendAttempt, StampedMessage,
    device_set::DeviceSet,
    link_code::{LinkCode, LinkCodeError},
};
use crate::{
    encryption::{
        Content, ContentKind, DeviceIdentity, Extension, HistoryPart, KnownContact, StoredRecord,
        UserKeyTransfer,
    },
    limits::{DEVICES_PER_USER_MAX, HISTORY_MESSAGE_BYTES_MAX, HISTORY_PART_BYTES},
};

const RECORD_PREFIX: &str = "new-device-";

/// The progress of one setup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct NewDeviceSetup {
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

impl NewDeviceSetup {
    fn to_record(&self, device: u16) -> StoredRecord {
        let value = serde_json::to_vec(self).expect("bytes can always be written as JSON");
        StoredRecord { name: format!("{RECORD_PREFIX}{device}"), value }
    }

    pub(super) fn matches_record(record: &StoredRecord) -> bool {
        record.name.starts_with(RECORD_PREFIX)
    }

    /// Whether both setups began with the same link code.
    pub(super) fn has_same_code(&self, other: &Self) -> bool {
        self.secret == other.secret
    }

    /// Returns the device and its setup, `Some(None)` if the setup is complete, and `None` if the
    /// record is damaged.
    pub(super) fn from_record(record: &StoredRecord) -> Option<Option<(u16, Self)>> {
        let device = record.name.strip_prefix(RECORD_PREFIX)?.parse().ok()?;
        let setup: Self = serde_json::from_slice(&record.value).ok()?;
        Some((!setup.is_complete).then_some((device, setup)))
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
pub(super) fn encode_for_history((message, stamp): &StampedMessage) -> Vec<u8> {
    let mut encoded = message.encode();
    encoded.extend(Extension { stamp: stamp.clone(), notice: None }.encode_to_vec());
    encoded.push(state_at_new_device(message.state) as u8);
    match encoded.len() > HISTORY_MESSAGE_BYTES_MAX {
        true => Vec::new(),
        false => encoded,
    }
}

impl MessengerState {
    /// Adds a new device to the account, and passes the user's key and the history to it. `code` is
    /// its [link code](Self::link_code). It replaces a device with the same number.
    ///
    /// # Errors
    /// See [`LinkCodeError`].
    pub fn link(&mut self, code: &str, now_ms: u64) -> Result<MessengerOutput, LinkCodeError> {
        let LinkCode { identity, secret, session_key, user } = LinkCode::decode(code)?;
        if user != self.user {
            return Err(LinkCodeError::OtherUser { user: user.escape_ascii().to_string() });
        }
        if identity == self.keyring.identity() {
            return Err(LinkCodeError::OwnCode);
        }
        if identity.device == self.device() {
            return Err(LinkCodeError::SameNumber { device: identity.device });
        }
        if !self.is_linked() {
            return Err(LinkCodeError::NotLinked);
        }
        if let Some(source) = self.account.history_source().filter(|_| self.awaits_history()) {
            return Err(LinkCodeError::HistoryIncomplete { device: source.device });
        }
        let others = self.own_devices().iter().filter(|it| it.device != identity.device).count();
        if others >= DEVICES_PER_USER_MAX {
            return Err(LinkCodeError::TooManyDevices);
        }
        let started = self.keyring.start_session_with_trusted_key(&user, &identity, session_key);
        started.map_err(|_| LinkCodeError::Malformed)?;
        Ok(self.call(now_ms, |messenger| messenger.begin_setup(identity, secret)))
    }

    /// Whether the device that has linked this one still has to send a part of the history.
    pub(super) fn awaits_history(&self) -> bool {
        self.account.history_source().is_some_and(|source| self.own_devices().contains(&source))
    }

    fn begin_setup(&mut self, identity: DeviceIdentity, secret: [u8; 16]) {
        self.account.end_removal(identity.device);
        let own = self.contacts.entry(self.user.clone()).or_default();
        own.with_lost_session.remove(&identity.device);
        let setup = NewDeviceSetup {
            identity: identity.to_bytes(),
            secret,
            has_user_key: false,
            messages_sent: 0,
            is_complete: false,
            is_busy: false,
        };
        self.store_setup(identity.device, setup);
        self.continue_setups();
    }

    /// Ends the setup of a device that is removed.
    pub(super) fn cancel_setup(&mut self, device: u16) {
        if let Some(setup) = self.setups.get(&device).cloned() {
            self.store_setup(device, NewDeviceSetup { is_complete: true, ..setup });
        }
    }

    fn store_setup(&mut self, device: u16, setup: NewDeviceSetup) {
        self.output.changes.push(Change::PutRecord(setup.to_record(device)));
        if setup.is_complete {
            self.setups.remove(&device);
        } else {
            self.setups.insert(device, setup);
        }
    }

    /// Starts the next step of each setup whose previous step has ended.
    pub(super) fn continue_setups(&mut self) {
        if !self.is_online || !self.is_linked() || !self.is_own_list_current() {
            return;
        }
        let user = self.user.clone();
        let devices: DeviceSet = self.setups.keys().copied().collect();
        for &device in devices.iter() {
            let Some(setup) = self.setups.get(&device).filter(|setup| !setup.is_busy) else {
                continue;
            };
            let (messages_sent, secret) = (setup.messages_sent, setup.secret);
            let identity = DeviceIdentity::from_bytes(&setup.identity);
            if !self.own_devices().iter().any(|known| Some(*known) == identity) {
                // The setup continues with the store's next response about the device list.
                self.change_device_list();
                continue;
            }
            if setup.has_user_key {
                let load = Action::LoadHistory { for_device: device, messages_sent };
                self.output.actions.push(load);
            } else {
                let Some(user_key) = self.account.user_key().map(|key| *key.to_bytes()) else {
                    continue;
                };
                let kind = ContentKind::UserKeyTransfer(UserKeyTransfer { secret, user_key });
                self.queue_to_device(&user, device, Content::new(&user[..], self.now_ms, kind));
            }
            if let Some(setup) = self.setups.get_mut(&device) {
                setup.is_busy = true;
            }
        }
        self.send_waiting(&user);
    }

    /// The devices that have to be added to the list.
    pub(super) fn devices_to_add(&self) -> Vec<DeviceIdentity> {
        let identities = self.setups.values().filter(|setup| !setup.has_user_key);
        identities.filter_map(|setup| DeviceIdentity::from_bytes(&setup.identity)).collect()
    }

    /// Sends the next part of the history, after [`Action::LoadHistory`]. `messages` has the next
    /// messages, with `None` in place of each damaged one. As many of them are sent as fit into one
    /// part. `total` is the number of all messages.
    pub fn send_history(
        &mut self,
        for_device: u16,
        messages: &[Option<LocalMessage>],
        total: u64,
        now_ms: u64,
    ) -> MessengerOutput {
        let stamped: Vec<_> = messages.iter().map(|it| it.clone().map(|it| (it, None))).collect();
        self.send_stamped_history(for_device, &stamped, total, now_ms)
    }

    pub(crate) fn send_stamped_history(
        &mut self,
        for_device: u16,
        messages: &[Option<StampedMessage>],
        total: u64,
        now_ms: u64,
    ) -> MessengerOutput {
        self.call(now_ms, |messenger| {
            // The new device does not get copies of messages that were in this device's mailbox
            // before the linking. So the last part of the history waits until this device has
            // received them.
            let has_all_messages = messenger.is_mailbox_drained && messenger.held.is_empty();
            if messages.is_empty() && !has_all_messages {
                return messenger.repeat_setup(for_device);
            }
            let Some(setup) = messenger.setups.get(&for_device) else { return };
            let mut part = HistoryPart {
                messages_sent: setup.messages_sent,
                messages_total: total,
                messages: Vec::new(),
                contacts: Vec::new(),
                is_last: false,
            };
            let mut bytes = 0;
            for message in messages {
                // The new device gets a copy of a message that is held back when it is sent.
                let sent = message.as_ref().filter(|(message, _)| !messenger.is_held_back(message));
                let encoded = sent.map_or_else(Vec::new, encode_for_history);
                let user =
                    message.as_ref().map_or(&[][..], |(message, _)| &message.conversation[..]);
                let is_included = part.contacts.iter().any(|contact| contact.user == user);
                let contact = match is_included || user == messenger.user {
                    true => None,
                    false => messenger.contacts.get(user).and_then(|it| it.to_known(user)),
                };
                let contact_bytes = contact.as_ref().map_or(0, |it| it.device_list.len());
                bytes += encoded.len() + contact_bytes;
                if bytes > HISTORY_PART_BYTES && !part.messages.is_empty() {
                    break;
                }
                part.contacts.extend(contact);
                part.messages.push(encoded);
                part.messages_sent += 1;
            }
            let is_everything_sent = part.messages.is_empty() || part.messages_sent >= total;
            part.is_last = has_all_messages && is_everything_sent;
            let user = messenger.user.clone();
            let content = Content::new(&user[..], now_ms, ContentKind::History(part));
            messenger.queue_to_device(&user, for_device, content);
            messenger.send_waiting(&user);
        })
    }

    /// Advances the setup of `device` after the store has accepted the user key transfer or a part
    /// of the history.
    pub(super) fn confirm_setup(&mut self, device: u16, kind: &ContentKind) {
        let Some(mut setup) = self.setups.get(&device).cloned() else { return };
        setup.is_busy = false;
        match kind {
            ContentKind::UserKeyTransfer(transfer) if transfer.secret == setup.secret => {
                setup.has_user_key = true;
                self.share_unblocks();
            }
            ContentKind::History(part) if setup.has_user_key => {
                (setup.messages_sent, setup.is_complete) = (part.messages_sent, part.is_last);
                self.report_history(device, part);
            }
            // The message is not a setup step, or belongs to an earlier setup.
            _ => return,
        }
        self.store_setup(device, setup);
        self.continue_setups();
    }

    /// Makes the next tick repeat the current setup step of `device`. Called when the store has
    /// refused the step's message, for example because the mailbox is full.
    pub(super) fn repeat_setup(&mut self, device: u16) {
        if let Some(setup) = self.setups.get_mut(&device) {
            setup.is_busy = false;
        }
    }

    /// Stores a part of the history that another device of this user has sent.
    pub(super) fn receive_history(&mut self, part: &HistoryPart, from_device: u16) {
        part.contacts.iter().for_each(|contact| self.learn_contact(contact.clone()));
        self.import_messages(part, false);
        if part.is_last {
            self.account.set_history_source(None);
            self.catch_up_after_history(from_device);
        }
        self.report_history(self.device(), part);
        self.send_all_waiting();
    }

    /// A backup has its contacts in earlier parts, and its messages have no positions.
    pub(super) fn import_messages(&mut self, part: &HistoryPart, is_backup: bool) {
        let first = (part.messages_sent + 1).saturating_sub(part.messages.len() as u64);
        for (position, bytes) in (first..).zip(&part.messages) {
            let Some((state, message)) = bytes.split_last() else { continue };
            let state = MessageState::from_number(*state).unwrap_or(MessageState::ReadReported);
            let stamp = Extension::decode(message).ok().and_then(|extension| extension.stamp);
            let Some(message) = LocalMessage::decode(message, state) else { continue };
            self.learn_attempt(&message.key, SendAttempt::last_of(&message, stamp.as_ref()));
            if let Some(stamp) = stamp {
                let user = &message.conversation;
                let is_confirmed =
                    part.contacts.iter().any(|it| it.user == *user && !it.has_changed_key);
                // A confirmation on the other device is about the key that it knows.
                let is_confirmed = (is_confirmed
                    || (is_backup && self.devices(user).next().is_some()))
                    && !self.has_changed_key(user);
                self.learn_written_for(user, &stamp.user_key, is_confirmed);
                self.store_stamp(message.key.clone(), stamp);
            }
            if state == MessageState::Missing {
                self.add_missing(&message);
            } else {
                self.forget_missing(&message.key);
            }
            if state == MessageState::Unsupported {
                self.unsupported.insert(message.key.clone());
            }
            self.remember_recipient(&message);
            let position = if is_backup { 1 } else { position };
            self.output.changes.push(Change::AddHistory { position, message });
        }
    }

    pub(super) fn learn_contact(&mut self, known: KnownContact) {
        let user = known.user.clone();
        if user == self.user {
            return;
        }
        let now_ms = self.key_change_time_ms();
        let contact = self.contacts.entry(user.clone()).or_default();
        let was_changed = contact.has_changed_key();
        // Only a faulty sender includes an invalid device list. Skip the contact, whose list is
        // then fetched from the store.
        if contact.import_known(known, now_ms).is_err() {
            return;
        }
        self.store_contact(&user);
        if self.has_changed_key(&user) && !was_changed {
            self.output.events.push(MessengerEvent::KeyChanged { user });
        }
    }

    fn report_history(&mut self, device: u16, part: &HistoryPart) {
        let (messages, total) = (part.messages_sent, part.messages_total);
        let event = MessengerEvent::History { device, messages, total, is_complete: part.is_last };
        self.output.events.push(event);
    }
}
