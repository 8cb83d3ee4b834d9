//! Keeps each message of this device until a device of its recipient has it, or until it fails.
//!
//! ```text
//!  written ─▶ sent ─┬─ receipt ───────────────────────────────────────────▶ delivered
//!                   ├─ the recipient has a new device, or the store was restored: repeated
//!                   └─ 30 days ─▶ repeated ─ 30 days ─────────────────────▶ failed
//! ```

use std::collections::{BTreeMap, HashMap};

use prost::Message as _;

use crate::{
    encryption::{DeviceIdentity, Stamp, StoredRecord, hex},
    limits::{DELIVERY_WAIT_MS, REPEATS_PER_MESSAGE_MAX},
    messenger::{
        access::AccessState,
        contacts::{Contact, Contacts},
        io::MessengerIo,
        local_message::MessageState,
    },
};

/// A message that is not delivered after this time makes the sender look for new devices of the
/// recipient, once an hour.
const DELIVERY_CHECK_AFTER_MS: u64 = 60_000;

/// Recipients of undelivered messages that are looked up at one tick.
const DELIVERY_CHECKS_PER_TICK_MAX: usize = 64;

const RECORD_PREFIX: &str = "undelivered-";

/// A message without a receipt. This is also its stored form.
#[derive(Clone, PartialEq, prost::Message)]
struct UndeliveredMessage {
    #[prost(bytes = "vec", tag = "1")]
    message_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    to_user: Vec<u8>,
    #[prost(message, required, tag = "3")]
    stamp: Stamp,
    /// When the store got the message or its last repeat, by the servers' clock; 0 before that.
    #[prost(uint64, tag = "4")]
    sent_at_ms: u64,
    /// True if the message expired in the mailbox and was sent again.
    #[prost(bool, tag = "5")]
    has_expired: bool,
    /// The devices for which the message was encrypted; see [`reader_id`].
    #[prost(fixed64, repeated, tag = "6")]
    readers: Vec<u64>,
    /// The ids under which the message was repeated. Receipts may name them.
    #[prost(bytes = "vec", repeated, tag = "7")]
    repeat_ids: Vec<Vec<u8>>,
}

impl UndeliveredMessage {
    fn store(&self, io: &mut MessengerIo) {
        io.put_record(StoredRecord {
            name: record_name(&self.message_id),
            value: self.encode_to_vec(),
        });
    }
}

/// Identifies a device by its key, because a new device may have the number of an old one.
fn reader_id(device: &DeviceIdentity) -> u64 {
    device.agreement_key.as_bytes().first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

fn record_name(id: &[u8]) -> String {
    format!("{RECORD_PREFIX}{}", hex(id))
}

/// The result of [`UndeliveredMessages::review`].
#[derive(Default)]
pub(crate) struct DeliveryReview {
    /// The messages to send again to all devices of the recipient.
    pub(crate) repeats: Vec<[u8; 16]>,
    /// The messages to give up, each with the reason.
    pub(crate) failures: Vec<([u8; 16], &'static str)>,
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct UndeliveredMessages {
    /// By recipient and id. Ids are usually in the order of writing.
    messages: BTreeMap<(Vec<u8>, [u8; 16]), UndeliveredMessage>,
    /// The message that each repeat stands for.
    originals: HashMap<[u8; 16], [u8; 16]>,
}

impl UndeliveredMessages {
    pub(crate) fn matches_record(record: &StoredRecord) -> bool {
        record.name.starts_with(RECORD_PREFIX)
    }

    /// `None` if the record is damaged.
    pub(crate) fn add_record(&mut self, record: &StoredRecord) -> Option<()> {
        let message = UndeliveredMessage::decode(&record.value[..]).ok()?;
        let id = message.message_id[..].try_into().ok()?;
        for repeat_id in &message.repeat_ids {
            self.originals.insert(repeat_id[..].try_into().ok()?, id);
        }
        self.messages.insert((message.to_user.clone(), id), message);
        Some(())
    }

    pub(crate) fn stamp(&self, to_user: &[u8], id: [u8; 16]) -> Option<Stamp> {
        self.messages.get(&(to_user.to_vec(), id)).map(|message| message.stamp.clone())
    }

    /// The id of the message that a receipt is about.
    pub(crate) fn original(&self, id: [u8; 16]) -> [u8; 16] {
        self.originals.get(&id).copied().unwrap_or(id)
    }

    /// Begins to keep a message that was written, or that the application retries.
    pub(crate) fn keep(
        &mut self,
        to_user: &[u8],
        id: [u8; 16],
        stamp: Stamp,
        io: &mut MessengerIo,
    ) {
        io.store_stamp(io.own_key(id), stamp.clone());
        let message_id = id.to_vec();
        let to = to_user.to_vec();
        let message =
            UndeliveredMessage { message_id, to_user: to.clone(), stamp, ..<_>::default() };
        message.store(io);
        self.messages.insert((to, id), message);
    }

    fn get_mut(&mut self, to_user: &[u8], id: [u8; 16]) -> Option<&mut UndeliveredMessage> {
        self.messages.get_mut(&(to_user.to_vec(), id))
    }

    pub(crate) fn record_encryption(
        &mut self,
        to_user: &[u8],
        id: [u8; 16],
        stamp: &Stamp,
        readers: &[DeviceIdentity],
        io: &mut MessengerIo,
    ) {
        let Some(message) = self.get_mut(to_user, id) else { return };
        if message.stamp != *stamp {
            message.stamp = stamp.clone();
            io.store_stamp(io.own_key(id), stamp.clone());
        }
        // The store may have an earlier attempt, which new devices cannot read.
        if message.readers.is_empty() {
            message.readers = readers.iter().map(reader_id).collect();
        }
        message.store(io);
    }

    /// Call it when the store has refused the message because its recipient has other devices now.
    pub(crate) fn forget_readers(&mut self, to_user: &[u8], id: [u8; 16], io: &mut MessengerIo) {
        if let Some(message) = self.get_mut(to_user, id).filter(|it| !it.readers.is_empty()) {
            message.readers.clear();
            message.store(io);
        }
    }

    /// Marks a message as `Sent`. Call it when the message is durable at the store, or when no
    /// other device needs it.
    pub(crate) fn confirm_sent(&mut self, to_user: &[u8], id: [u8; 16], io: &mut MessengerIo) {
        if to_user == io.user() {
            // The user has the message on this device.
            self.forget(to_user, id, io);
        } else if let Some(message) = self.get_mut(to_user, id) {
            message.sent_at_ms = io.server_time_ms().max(1);
            message.store(io);
        }
        io.raise_sent_state(to_user.to_vec(), id, MessageState::Sent);
    }

    pub(crate) fn record_repeat(
        &mut self,
        to_user: &[u8],
        id: [u8; 16],
        repeat_id: [u8; 16],
        io: &mut MessengerIo,
    ) {
        if let Some(message) = self.get_mut(to_user, id)
            && message.repeat_ids.len() < REPEATS_PER_MESSAGE_MAX as usize
            && !message.repeat_ids.iter().any(|known| *known == repeat_id)
        {
            message.repeat_ids.push(repeat_id.to_vec());
            message.store(io);
            self.originals.insert(repeat_id, id);
        }
    }

    pub(crate) fn forget(&mut self, to_user: &[u8], id: [u8; 16], io: &mut MessengerIo) {
        let Some(message) = self.messages.remove(&(to_user.to_vec(), id)) else { return };
        for repeat_id in message.repeat_ids.iter().filter_map(|id| id.first_chunk::<16>()) {
            self.originals.remove(repeat_id);
        }
        io.delete_record(record_name(&id));
    }

    /// Makes the next review repeat the messages to one device, or with `None` all messages.
    pub(crate) fn doubt_deliveries(
        &mut self,
        device: Option<(&[u8], &DeviceIdentity)>,
        contacts: &mut Contacts,
        io: &mut MessengerIo,
    ) {
        for ((user, _), message) in &mut self.messages {
            if device.is_none_or(|(doubted, _)| doubted == user) {
                contacts.make_hourly_look_up_due(user);
                message.readers.retain(|id| device.is_some_and(|(_, it)| reader_id(it) != *id));
                message.store(io);
            }
        }
    }

    /// Looks up the recipients of messages that are overdue or doubted.
    pub(crate) fn look_up_recipients(
        &self,
        contacts: &mut Contacts,
        access: &AccessState,
        io: &mut MessengerIo,
    ) {
        let is_due = |message: &&UndeliveredMessage| {
            let is_old =
                io.server_time_ms().abs_diff(message.sent_at_ms) >= DELIVERY_CHECK_AFTER_MS;
            let is_doubted = is_old || message.readers.is_empty();
            message.sent_at_ms > 0
                && is_doubted
                && contacts.is_hourly_look_up_due(&message.to_user, io)
        };
        let mut users: Vec<&Vec<u8>> =
            self.messages.values().filter(is_due).map(|it| &it.to_user).collect();
        users.dedup();
        for user in users.into_iter().take(DELIVERY_CHECKS_PER_TICK_MAX) {
            contacts.look_up_hourly(user, access, io);
        }
    }

    /// Decides which messages to a user are repeated or given up. The user's list must be current.
    /// Each repeat takes one unit of `room` for each device.
    pub(crate) fn review(
        &mut self,
        user: &[u8],
        contact: &Contact,
        has_all_receipts: bool,
        mut room: usize,
        io: &mut MessengerIo,
    ) -> DeliveryReview {
        let now_ms = io.server_time_ms();
        let devices = contact.devices();
        let mut review = DeliveryReview::default();
        let to_user = (user.to_vec(), [0; 16])..=(user.to_vec(), [u8::MAX; 16]);
        for ((_, id), message) in
            self.messages.range_mut(to_user).filter(|(_, it)| it.sent_at_ms > 0)
        {
            let has_expired =
                has_all_receipts && now_ms.saturating_sub(message.sent_at_ms) >= DELIVERY_WAIT_MS;
            if let Some(reason) = find_obstacle(contact, message, has_expired) {
                review.failures.extend(has_expired.then_some((*id, reason)));
                continue;
            }
            let is_new = |it: &DeviceIdentity| !message.readers.contains(&reader_id(it));
            // All devices get the repeat: the first receipt ends all repeats, and the other devices
            // may have lost the message.
            let is_repeated = has_expired || devices.iter().any(is_new);
            let lacking = if is_repeated { devices.len() } else { 0 };
            // The next review continues here.
            let Some(rest) = room.checked_sub(lacking) else { break };
            room = rest;
            message.readers = devices.iter().map(reader_id).collect();
            if is_repeated {
                message.has_expired |= has_expired;
                message.sent_at_ms = now_ms;
                message.store(io);
                review.repeats.push(*id);
            }
        }
        review
    }
}

/// Why a message cannot be repeated.
fn find_obstacle(
    contact: &Contact,
    message: &UndeliveredMessage,
    has_expired: bool,
) -> Option<&'static str> {
    if contact.has_no_usable_list() {
        Some("the recipient has no device any more")
    } else if !contact.may_read(&message.stamp.user_key) {
        Some("the recipient has a new key, which was not confirmed")
    } else {
        (has_expired && message.has_expired)
            .then_some("no device of the recipient has received it in time")
    }
}
