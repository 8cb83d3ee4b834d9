//! Keeps each message of this device until a device of its recipient has it, or until it fails.
//!
//! ```text
//!  written ─▶ sent ─┬─ receipt ───────────────────────────────────────────▶ delivered
//!                   ├─ the recipient has a new device, or the store was restored: repeated
//!                   └─ 30 days ─▶ repeated ─ 30 days ─────────────────────▶ failed
//! ```

use std::collections::{BTreeMap, HashMap};

use prost::Message as _;

use super::{
    Change, LocalMessage, MessageKey, MessengerEvent, MessengerOutput, MessengerState,
    contact::Contact,
};
use crate::{
    encryption::{DeviceIdentity, Stamp, StoredRecord, hex},
    limits::{
        DELIVERY_CHECK_AFTER_MS, DELIVERY_CHECKS_PER_TICK_MAX, DELIVERY_WAIT_MS, HOUR_MS,
        REPEATS_PER_MESSAGE_MAX,
    },
};

const RECORD_PREFIX: &str = "undelivered-";

/// It is also the stored form.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct UndeliveredMessage {
    #[prost(bytes = "vec", tag = "1")]
    message_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    to_user: Vec<u8>,
    #[prost(message, required, tag = "3")]
    stamp: Stamp,
    /// When the store got the message or its last repeat, by the servers' clock; 0 before that.
    #[prost(uint64, tag = "4")]
    sent_at_ms: u64,
    /// Whether it was repeated because it had expired.
    #[prost(bool, tag = "5")]
    has_expired: bool,
    /// The devices that it was encrypted for; see [`reader_id`].
    #[prost(fixed64, repeated, tag = "6")]
    readers: Vec<u64>,
    /// The ids of its repeats, which their receipts name.
    #[prost(bytes = "vec", repeated, tag = "7")]
    repeat_ids: Vec<Vec<u8>>,
}

/// A number is not enough, because a new device may have that of an old one.
fn reader_id(device: &DeviceIdentity) -> u64 {
    device.agreement_key.as_bytes().first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

#[derive(Debug, Default)]
pub(super) struct UndeliveredMessages {
    /// By recipient and id. Ids are usually in the order of writing.
    messages: BTreeMap<(Vec<u8>, [u8; 16]), UndeliveredMessage>,
    /// The message that each repeat stands for.
    originals: HashMap<[u8; 16], [u8; 16]>,
}

impl UndeliveredMessages {
    pub(super) fn matches_record(record: &StoredRecord) -> bool {
        record.name.starts_with(RECORD_PREFIX)
    }

    /// `None` if the record is damaged.
    pub(super) fn add_record(&mut self, record: &StoredRecord) -> Option<()> {
        let message = UndeliveredMessage::decode(&record.value[..]).ok()?;
        let id = message.message_id[..].try_into().ok()?;
        for repeat_id in &message.repeat_ids {
            self.originals.insert(repeat_id[..].try_into().ok()?, id);
        }
        self.messages.insert((message.to_user.clone(), id), message);
        Some(())
    }

    pub(super) fn stamp(&self, to_user: &[u8], id: [u8; 16]) -> Option<Stamp> {
        self.messages.get(&(to_user.to_vec(), id)).map(|message| message.stamp.clone())
    }

    /// The id of the message that a receipt is about.
    pub(super) fn original(&self, id: [u8; 16]) -> [u8; 16] {
        self.originals.get(&id).copied().unwrap_or(id)
    }

    /// The messages to a user that the store has accepted.
    fn sent_to(&self, user: &[u8]) -> Vec<([u8; 16], UndeliveredMessage)> {
        let to_user =
            self.messages.range((user.to_vec(), [0; 16])..=(user.to_vec(), [u8::MAX; 16]));
        let sent = to_user.filter(|(_, message)| message.sent_at_ms > 0);
        sent.map(|((_, id), message)| (*id, message.clone())).collect()
    }
}

fn record_name(id: [u8; 16]) -> String {
    format!("{RECORD_PREFIX}{}", hex(&id))
}

impl MessengerState {
    pub(crate) fn own_key(&self, message_id: [u8; 16]) -> MessageKey {
        MessageKey { from_user: self.user.clone(), message_id }
    }

    /// The message that a receipt is about. The id may be that of a repeat.
    pub(crate) fn receipt_key(&self, message_id: [u8; 16]) -> MessageKey {
        self.own_key(self.undelivered.original(message_id))
    }

    /// Whether this device is trying to deliver a message.
    pub(crate) fn is_delivering(&self, to_user: &[u8], id: [u8; 16]) -> bool {
        self.undelivered.stamp(to_user, id).is_some()
    }

    /// Begins to keep a message that was written, or that the application retries.
    pub(super) fn keep_until_delivered(&mut self, to_user: &[u8], id: [u8; 16], stamp: Stamp) {
        self.store_stamp(self.own_key(id), stamp.clone());
        let (message_id, to) = (id.to_vec(), to_user.to_vec());
        let message =
            UndeliveredMessage { message_id, to_user: to.clone(), stamp, ..<_>::default() };
        self.undelivered.messages.insert((to, id), message);
        self.change_undelivered(to_user, id, |_| true);
    }

    /// Stores a message if it is undelivered and `change` returns true.
    fn change_undelivered(
        &mut self,
        to_user: &[u8],
        id: [u8; 16],
        change: impl FnOnce(&mut UndeliveredMessage) -> bool,
    ) {
        if let Some(message) = self.undelivered.messages.get_mut(&(to_user.to_vec(), id))
            && change(message)
        {
            let record = StoredRecord { name: record_name(id), value: message.encode_to_vec() };
            self.output.changes.push(Change::PutRecord(record));
        }
    }

    pub(super) fn record_encryption(
        &mut self,
        to_user: &[u8],
        id: [u8; 16],
        stamp: &Stamp,
        readers: &[DeviceIdentity],
    ) {
        let is_stamp_changed = self.undelivered.stamp(to_user, id).is_some_and(|old| old != *stamp);
        if is_stamp_changed {
            self.store_stamp(self.own_key(id), stamp.clone());
        }
        self.change_undelivered(to_user, id, |message| {
            message.stamp = stamp.clone();
            // The store may have an earlier attempt, which new devices cannot read.
            if message.readers.is_empty() {
                message.readers = readers.iter().map(reader_id).collect();
            }
            true
        });
    }

    /// The store has refused the message, because its recipient has other devices now.
    pub(super) fn forget_readers(&mut self, to_user: &[u8], id: [u8; 16]) {
        self.change_undelivered(to_user, id, |message| {
            !std::mem::take(&mut message.readers).is_empty()
        });
    }

    pub(super) fn record_acceptance(&mut self, to_user: &[u8], id: [u8; 16]) {
        if to_user == self.user {
            // The user has the message on this device.
            return self.forget_undelivered(to_user, id);
        }
        let now_ms = self.server_clock.now_ms().max(1);
        self.change_undelivered(to_user, id, |message| {
            message.sent_at_ms = now_ms;
            true
        });
    }

    pub(super) fn record_repeat(&mut self, to_user: &[u8], id: [u8; 16], repeat_id: [u8; 16]) {
        let mut is_new = false;
        self.change_undelivered(to_user, id, |message| {
            is_new = message.repeat_ids.len() < REPEATS_PER_MESSAGE_MAX as usize
                && !message.repeat_ids.iter().any(|known| *known == repeat_id);
            message.repeat_ids.extend(is_new.then(|| repeat_id.to_vec()));
            is_new
        });
        self.undelivered.originals.extend(is_new.then_some((repeat_id, id)));
    }

    pub(super) fn forget_undelivered(&mut self, to_user: &[u8], id: [u8; 16]) {
        let Some(message) = self.undelivered.messages.remove(&(to_user.to_vec(), id)) else {
            return;
        };
        for repeat_id in message.repeat_ids.iter().filter_map(|id| id.first_chunk::<16>()) {
            self.undelivered.originals.remove(repeat_id);
        }
        self.output.changes.push(Change::DeleteRecord { name: record_name(id) });
    }

    /// Makes the next check repeat undelivered messages: those to one device, or all of them.
    pub(super) fn doubt_deliveries(&mut self, device: Option<(&[u8], &DeviceIdentity)>) {
        let keys = self.undelivered.messages.keys();
        let keys = keys.filter(|(user, _)| device.is_none_or(|(doubted, _)| doubted == user));
        for (user, id) in keys.cloned().collect::<Vec<_>>() {
            self.contacts.entry(user.clone()).or_default().checked_at_ms = 0;
            self.change_undelivered(&user, id, |message| {
                message.readers.retain(|id| device.is_some_and(|(_, it)| reader_id(it) != *id));
                true
            });
        }
    }

    /// Looks up the recipients of undelivered messages. Their receipts may be in the mailbox, so it
    /// must have arrived.
    pub(super) fn look_up_undelivered(&mut self) {
        if !self.is_online || !self.is_mailbox_drained || !self.is_linked() {
            return;
        }
        let now_ms = self.server_clock.now_ms();
        let is_due = |message: &&UndeliveredMessage| {
            let is_old = now_ms.abs_diff(message.sent_at_ms) >= DELIVERY_CHECK_AFTER_MS;
            let checked_at_ms =
                self.contacts.get(&message.to_user).map_or(0, |it| it.checked_at_ms);
            let is_doubted = is_old || message.readers.is_empty();
            message.sent_at_ms > 0 && is_doubted && now_ms.abs_diff(checked_at_ms) >= HOUR_MS
        };
        let due = self.undelivered.messages.values().filter(is_due);
        let mut users: Vec<&Vec<u8>> = due.map(|message| &message.to_user).collect();
        users.dedup();
        let users: Vec<_> = users.into_iter().take(DELIVERY_CHECKS_PER_TICK_MAX).cloned().collect();
        users.iter().for_each(|user| self.look_up_hourly(user));
    }

    pub(super) fn look_up_hourly(&mut self, user: &[u8]) {
        let now_ms = self.server_clock.now_ms();
        let contact = self.contacts.entry(user.to_vec()).or_default();
        if now_ms.abs_diff(contact.checked_at_ms) >= HOUR_MS {
            contact.checked_at_ms = now_ms;
            self.look_up_devices(user);
        }
    }

    /// Repeats or gives up the undelivered messages to a user whose list of devices is current.
    pub(super) fn check_undelivered(&mut self, user: &[u8]) {
        if self.access.is_blocked(user) {
            // The user's receipts do not arrive, so the messages may be delivered.
            return;
        }
        let now_ms = self.server_clock.now_ms();
        let has_all_receipts = self.is_mailbox_drained && self.held.is_empty();
        let (mut room, mut repeats) = (self.room_for_resends(user), Vec::new());
        for (id, message) in self.undelivered.sent_to(user) {
            let Some(contact) = self.contacts.get(user) else { return };
            let has_expired =
                has_all_receipts && now_ms.saturating_sub(message.sent_at_ms) >= DELIVERY_WAIT_MS;
            if let Some(reason) = find_obstacle(contact, &message, has_expired) {
                if has_expired {
                    self.give_up(user, id, reason.to_owned());
                }
                continue;
            }
            let devices = contact.devices().to_vec();
            let is_new = |it: &DeviceIdentity| !message.readers.contains(&reader_id(it));
            // The first receipt ends all repeats, and the other devices may have lost the message.
            let is_repeated = has_expired || devices.iter().any(is_new);
            let lacking = if is_repeated { devices.len() } else { 0 };
            // The next check continues here.
            let Some(rest) = room.checked_sub(lacking) else { break };
            room = rest;
            self.change_undelivered(user, id, |message| {
                message.readers = devices.iter().map(reader_id).collect();
                message.has_expired |= has_expired;
                if is_repeated {
                    message.sent_at_ms = now_ms;
                }
                is_repeated
            });
            repeats.extend(is_repeated.then_some(id));
        }
        if !repeats.is_empty() {
            for device in self.other_devices(user) {
                self.accept_resend_requests(user, device, repeats.clone());
            }
        }
    }

    /// Marks a message of this device as failed, and tells the user's other devices.
    pub(super) fn give_up(&mut self, to_user: &[u8], message_id: [u8; 16], reason: String) {
        self.forget_undelivered(to_user, message_id);
        // A stored request outlives this process. The answer to it is a withdrawal.
        let user = self.user.clone();
        for device in self.other_devices(&user) {
            self.accept_resend_requests(&user, device, vec![message_id]);
        }
        let (message, conversation) = (self.own_key(message_id), to_user.to_vec());
        self.output.changes.push(Change::Refuse { message, reason: reason.clone() });
        self.output.events.push(MessengerEvent::NotSent { conversation, message_id, reason });
    }

    /// Sends a failed message again. If its recipient has a new key, it waits for the confirmation.
    pub(crate) fn retry(
        &mut self,
        message: &LocalMessage,
        stamp: Option<Stamp>,
        now_ms: u64,
    ) -> MessengerOutput {
        self.call(now_ms, |messenger| {
            let to_user = &message.conversation;
            let mut stamp = Stamp { repeats: 0, ..stamp.unwrap_or_default() };
            // Only the writer counts, so that a number means one attempt. A device has the number 0
            // before its first login.
            if [0, messenger.device()].contains(&message.from_device) {
                stamp.retries = stamp.retries.saturating_add(1);
            }
            messenger.learn_written_for(to_user, &stamp.user_key, false);
            messenger.keep_until_delivered(to_user, message.key.message_id, stamp);
            messenger.queue_stored(message);
            messenger.send_waiting(to_user);
        })
    }
}

/// Why a message cannot be repeated.
fn find_obstacle(
    contact: &Contact,
    message: &UndeliveredMessage,
    has_expired: bool,
) -> Option<&'static str> {
    if contact.has_no_usable_list {
        Some("the recipient has no device any more")
    } else if !contact.may_read(&message.stamp.user_key) {
        Some("the recipient has a new key, which was not confirmed")
    } else {
        (has_expired && message.has_expired)
            .then_some("no device of the recipient has received it in time")
    }
}
