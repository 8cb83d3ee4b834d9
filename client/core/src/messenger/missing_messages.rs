//! Asks senders for the messages that this device could not decrypt, or that never arrived.
//!
//! A request is remembered when a gateway has accepted it, and is repeated after growing pauses.

use prost::Message as _;

use super::{Change, LocalMessage, MessageKey, MessengerOutput, MessengerState};
use crate::{
    encryption::{Notice, StoredRecord, hex},
    limits::{
        HOUR_MS, MISSING_MESSAGE_AGE_MAX_MS, MISSING_PER_USER_MAX, REQUEST_PAUSES_MS,
        RESEND_IDS_MAX,
    },
};

const RECORD_PREFIX: &str = "requested-";

/// A message in the state [`MessageState::Missing`](super::MessageState).
#[derive(Debug)]
pub(super) struct MissingMessage {
    /// A sequence number: messages that were stored later have higher numbers.
    order: u64,
    conversation: Vec<u8>,
    /// 0 if the message never arrived.
    from_device: u16,
    /// When the store got the message, or when it was missed. Unix milliseconds.
    stored_at_ms: u64,
    /// Whether this process is sending a request for it.
    is_queued: bool,
    pub(super) requests: SentRequests,
}

impl MissingMessage {
    fn is_recent(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.stored_at_ms) <= MISSING_MESSAGE_AGE_MAX_MS
    }
}

/// The requests for one message. It is also the stored form.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct SentRequests {
    #[prost(uint32, tag = "1")]
    count: u32,
    /// By the servers' clock; 0 if the answer was lost.
    #[prost(uint64, tag = "2")]
    last_at_ms: u64,
}

impl SentRequests {
    pub(super) fn matches_record(record: &StoredRecord) -> bool {
        record.name.starts_with(RECORD_PREFIX)
    }

    fn is_due(&self, now_ms: u64) -> bool {
        let Some(earlier) = (self.count as usize).checked_sub(1) else { return true };
        REQUEST_PAUSES_MS
            .get(earlier)
            .is_some_and(|pause| now_ms.abs_diff(self.last_at_ms) >= *pause)
    }
}

pub(super) fn record_name(key: &MessageKey) -> String {
    format!("{RECORD_PREFIX}{}-{}", hex(&key.from_user), hex(&key.message_id))
}

/// The keys of all messages of one sender.
fn keys_of(user: &[u8]) -> std::ops::RangeInclusive<MessageKey> {
    let key = |byte| MessageKey { from_user: user.to_vec(), message_id: [byte; 16] };
    key(0)..=key(u8::MAX)
}

impl MessengerState {
    pub(super) fn add_missing(&mut self, message: &LocalMessage) {
        self.last_order += 1;
        self.missing.entry(message.key.clone()).or_insert(MissingMessage {
            order: self.last_order,
            conversation: message.conversation.clone(),
            from_device: message.from_device,
            stored_at_ms: message.written_at_ms,
            is_queued: false,
            requests: SentRequests::default(),
        });
    }

    /// How many more missing messages of a user this device stores. Each conversation has its own
    /// room, because a contact can name messages of this device's user. Old gaps take none.
    pub(crate) fn room_for_missing(&self, user: &[u8], conversation: &[u8]) -> usize {
        let now_ms = self.server_clock.now_ms();
        let of_user = self.missing.range(keys_of(user));
        let open =
            of_user.filter(|(_, it)| it.conversation == conversation && it.is_recent(now_ms));
        MISSING_PER_USER_MAX.saturating_sub(open.count())
    }

    /// Whether the store has delivered a message that this device could not decrypt.
    pub(super) fn has_arrived_unreadable(&self, key: &MessageKey) -> bool {
        self.missing.get(key).is_some_and(|it| it.from_device != 0)
    }

    pub(super) fn forget_missing(&mut self, key: &MessageKey) {
        if self.missing.remove(key).is_some_and(|missing| missing.requests.count > 0) {
            self.output.changes.push(Change::DeleteRecord { name: record_name(key) });
        }
    }

    /// Requests the messages of new gaps, and forgets those whose gaps were closed.
    pub(crate) fn update_gaps(
        &mut self,
        opened: &[LocalMessage],
        closed: &[MessageKey],
        now_ms: u64,
    ) -> MessengerOutput {
        self.call(now_ms, |messenger| {
            closed.iter().for_each(|key| messenger.forget_missing(key));
            opened.iter().for_each(|message| messenger.add_missing(message));
            messenger.send_all_waiting();
        })
    }

    /// Queues the requests that are due. Old messages are not requested: the devices that had them
    /// may be lost.
    pub(super) fn request_missing_messages(&mut self) {
        // Only a linked device knows the other devices of its user.
        if !self.is_online || !self.is_linked() {
            return;
        }
        let (now_ms, awaits_history) = (self.server_clock.now_ms(), self.awaits_history());
        // The keys are in the order of their senders.
        let mut due = Vec::<(Vec<u8>, Vec<_>)>::new();
        for (key, missing) in &mut self.missing {
            let may_be_in_history = awaits_history && missing.from_device == 0;
            if !missing.is_queued
                && !self.access.is_blocked(&key.from_user)
                && missing.is_recent(now_ms)
                && !may_be_in_history
                && missing.requests.is_due(now_ms)
            {
                // The request waits for the list of the sender's devices.
                missing.is_queued =
                    self.contacts.get(&key.from_user).is_some_and(|it| it.key().is_some());
                let request = (missing.order, key.message_id, missing.from_device);
                match due.last_mut().filter(|(user, _)| *user == key.from_user) {
                    Some((_, requests)) => requests.push(request),
                    None => due.push((key.from_user.clone(), vec![request])),
                }
            }
        }
        for (user, mut requests) in due {
            requests.sort_unstable();
            self.request_again(&user, &requests);
        }
    }

    /// All devices of the sending user are asked, because the original device may be lost. A device
    /// whose message could not be decrypted gets a new encryption session.
    fn request_again(&mut self, user: &[u8], requests: &[(u64, [u8; 16], u16)]) {
        let senders = requests.iter().map(|(.., device)| *device).filter(|device| *device != 0);
        let contact = self.contacts.entry(user.to_vec()).or_default();
        contact.with_lost_session.extend(senders);
        if contact.key().is_none() {
            if !contact.has_no_usable_list {
                self.look_up_devices(user);
            }
            return;
        }
        let devices = self.other_devices(user);
        // More messages may be missing before the oldest one.
        let mut notice = Some(Notice::AskEarlier(requests[0].1.to_vec()));
        for part in requests.chunks(RESEND_IDS_MAX) {
            let message_ids: Vec<[u8; 16]> = part.iter().map(|(_, id, _)| *id).collect();
            for device in &devices {
                self.queue_request(user, *device, message_ids.clone(), notice.clone(), None);
            }
            notice = None;
        }
    }

    /// Remembers a request after the gateway has answered it for all devices of the sender.
    pub(super) fn record_request(&mut self, user: &[u8], message_ids: &[[u8; 16]]) {
        let now_ms = self.server_clock.now_ms();
        for message_id in message_ids {
            let key = MessageKey { from_user: user.to_vec(), message_id: *message_id };
            let Some(missing) = self.missing.get_mut(&key).filter(|it| it.is_queued) else {
                continue;
            };
            missing.is_queued = false;
            missing.requests =
                SentRequests { count: missing.requests.count + 1, last_at_ms: now_ms };
            let value = missing.requests.encode_to_vec();
            self.output
                .changes
                .push(Change::PutRecord(StoredRecord { name: record_name(&key), value }));
        }
    }

    /// Ends the pause before the next request for the missing messages of a user.
    pub(super) fn request_again_soon(&mut self, user: &[u8]) {
        self.missing.range_mut(keys_of(user)).for_each(|(_, it)| it.requests.last_at_ms = 0);
    }

    /// Handles a request or a repeated message that could not be decrypted. Both devices then ask
    /// again for what they lack, in a new encryption session.
    pub(super) fn repair_session(&mut self, user: &[u8], device: u16) {
        let is_known = self.other_devices(user).contains(&device);
        let (now_ms, contact) = (self.now_ms, self.contacts.entry(user.to_vec()).or_default());
        if is_known && contact.allow_repair(now_ms) {
            contact.with_lost_session.insert(device);
            self.queue_request(user, device, Vec::new(), Some(Notice::SessionLost(true)), None);
            self.catch_up_after_restart(user);
            self.request_again_soon(user);
            self.send_all_waiting();
        }
    }

    /// The store may hand out keys that an old copy of the database lacks, or that were used before
    /// the store was restored. Call it when a message cannot be decrypted.
    pub(super) fn replace_doubtful_keys(&mut self) {
        let is_old = self.now_ms.abs_diff(self.account.published_at_ms()) >= HOUR_MS;
        if is_old && self.is_online && self.is_linked() && self.owns_mailbox() {
            self.publish_keys(None);
        }
    }
}
