//! Asks senders for the messages that this device could not decrypt, or that never arrived.
//!
//! A request is remembered when a gateway has accepted it, and is repeated after growing pauses.

use std::collections::{BTreeMap, HashMap, HashSet};

use prost::Message as _;

use super::strangers::{self, UnreadableRow};
use crate::{
    encryption::{Notice, StoredRecord, hex},
    limits::{
        MISSING_MESSAGE_AGE_MAX_MS, MISSING_PER_USER_MAX, REQUEST_PAUSES_MS, RESEND_IDS_MAX,
        UNSUPPORTED_PER_USER_MAX,
    },
    messenger::{
        access::AccessState,
        account::Account,
        contacts::{Contact, Contacts},
        io::MessengerIo,
        local_message::{LocalMessage, MessageKey, MessageState},
        output::RowTask,
        sending::Outbox,
    },
};

const RECORD_PREFIX: &str = "requested-";

/// A message in the state [`MessageState::Missing`].
#[derive(Debug)]
struct MissingMessage {
    /// A sequence number: messages that were stored later have higher numbers.
    order: u64,
    conversation: Vec<u8>,
    /// 0 if the message never arrived.
    from_device: u16,
    /// When the store got the message, or when it was missed. Unix milliseconds.
    stored_at_ms: u64,
    /// Whether this process is sending a request for the message.
    is_queued: bool,
    requests: SentRequests,
}

/// A message in the state [`MessageState::Unsupported`].
#[derive(Debug)]
struct UnsupportedMessage {
    body_bytes: usize,
    /// When the store got the message, Unix milliseconds.
    stored_at_ms: u64,
}

fn is_recent(stored_at_ms: u64, now_ms: u64) -> bool {
    now_ms.saturating_sub(stored_at_ms) <= MISSING_MESSAGE_AGE_MAX_MS
}

/// The requests for one message. It is also the stored form.
#[derive(Clone, PartialEq, prost::Message)]
struct SentRequests {
    #[prost(uint32, tag = "1")]
    count: u32,
    /// The time of the last request by the servers' clock; 0 if its answer was lost.
    #[prost(uint64, tag = "2")]
    last_at_ms: u64,
}

impl SentRequests {
    fn is_due(&self, now_ms: u64) -> bool {
        let Some(earlier) = (self.count as usize).checked_sub(1) else { return true };
        REQUEST_PAUSES_MS
            .get(earlier)
            .is_some_and(|pause| now_ms.abs_diff(self.last_at_ms) >= *pause)
    }
}

fn record_name(key: &MessageKey) -> String {
    format!("{RECORD_PREFIX}{}-{}", hex(&key.from_user), hex(&key.message_id))
}

/// The keys of all messages of one sender.
fn keys_of(user: &[u8]) -> std::ops::RangeInclusive<MessageKey> {
    let key = |byte| MessageKey { from_user: user.to_vec(), message_id: [byte; 16] };
    key(0)..=key(u8::MAX)
}

/// The sequence number, the id and the sending device of a message to request.
type DueRequest = (u64, [u8; 16], u16);

/// The messages that have a row in the database, but no text.
#[derive(Debug, Default)]
pub(crate) struct MissingMessages {
    missing: BTreeMap<MessageKey, MissingMessage>,
    /// These are not requested.
    unsupported: HashMap<MessageKey, UnsupportedMessage>,
    last_order: u64,
}

impl MissingMessages {
    pub(crate) fn matches_record(record: &StoredRecord) -> bool {
        record.name.starts_with(RECORD_PREFIX)
    }

    /// Makes the messages match `unfinished`, the rows of the database, and loads their requests
    /// from `records`. Requests that this process is sending stay queued.
    pub(crate) fn load(&mut self, unfinished: &[LocalMessage], mut records: Vec<StoredRecord>) {
        let in_state = |state: MessageState| unfinished.iter().filter(move |it| it.state == state);
        let stored: HashSet<_> = in_state(MessageState::Missing).map(|it| it.key.clone()).collect();
        self.missing.retain(|key, _| stored.contains(key));
        in_state(MessageState::Missing).for_each(|message| self.add(message));
        self.unsupported.clear();
        in_state(MessageState::Unsupported).for_each(|message| self.insert_unsupported(message));
        records.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        for (key, missing) in &mut self.missing {
            let name = record_name(key);
            let record = records.binary_search_by(|it| it.name.cmp(&name)).map(|at| &records[at]);
            let requests = record.ok().and_then(|it| SentRequests::decode(&it.value[..]).ok());
            missing.requests = requests.unwrap_or_default();
        }
    }

    pub(crate) fn add(&mut self, message: &LocalMessage) {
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

    pub(crate) fn forget(&mut self, key: &MessageKey, io: &mut MessengerIo) {
        if self.missing.remove(key).is_some_and(|missing| missing.requests.count > 0) {
            io.delete_record(record_name(key));
        }
    }

    /// Forgets a message that was missing or unsupported, because its text has arrived.
    pub(crate) fn fill(&mut self, key: &MessageKey, io: &mut MessengerIo) {
        self.forget(key, io);
        self.unsupported.remove(key);
    }

    pub(crate) fn add_unsupported(&mut self, message: &LocalMessage, io: &mut MessengerIo) {
        self.forget(&message.key, io);
        self.insert_unsupported(message);
    }

    fn insert_unsupported(&mut self, message: &LocalMessage) {
        let body_bytes = message.body.as_bytes().len();
        let stored_at_ms = message.written_at_ms;
        let unsupported = UnsupportedMessage { body_bytes, stored_at_ms };
        self.unsupported.insert(message.key.clone(), unsupported);
    }

    pub(crate) fn has_room_for_unsupported(
        &self,
        user: &[u8],
        body_bytes: usize,
        contacts: &Contacts,
        access: &AccessState,
        io: &MessengerIo,
    ) -> bool {
        if contacts.is_stranger(user) {
            return self.room(user, user, contacts, access, io) >= strangers::cost_of(body_bytes);
        }
        self.unsupported.keys().filter(|it| it.from_user == user).count() < UNSUPPORTED_PER_USER_MAX
    }

    /// How many more missing messages of a user this device stores. Each conversation has its own
    /// room, because a contact can name messages of this device's user. Old gaps take none.
    pub(crate) fn room(
        &self,
        user: &[u8],
        conversation: &[u8],
        contacts: &Contacts,
        access: &AccessState,
        io: &MessengerIo,
    ) -> usize {
        if contacts.is_stranger(conversation) {
            return strangers::room(&self.rows_of_strangers(contacts, access, io), conversation);
        }
        let now_ms = io.server_time_ms();
        let of_user = self.missing.range(keys_of(user));
        let open = of_user.filter(|(_, it)| {
            it.conversation == conversation && is_recent(it.stored_at_ms, now_ms)
        });
        MISSING_PER_USER_MAX.saturating_sub(open.count())
    }

    fn rows_of_strangers(
        &self,
        contacts: &Contacts,
        access: &AccessState,
        io: &MessengerIo,
    ) -> Vec<UnreadableRow<'_>> {
        let gaps = self.missing.iter().map(|(key, it)| (key, &it.conversation, 0, it.stored_at_ms));
        let bodies = self.unsupported.iter();
        let bodies = bodies.map(|(key, it)| (key, &key.from_user, it.body_bytes, it.stored_at_ms));
        let rows = gaps.chain(bodies).filter(|(_, user, ..)| contacts.is_stranger(user));
        rows.map(|(key, conversation, body_bytes, stored_at_ms)| {
            let is_abandoned =
                !is_recent(stored_at_ms, io.server_time_ms()) || access.is_blocked(conversation);
            UnreadableRow { key, conversation, body_bytes, is_abandoned }
        })
        .collect()
    }

    /// Gives up on the messages of strangers that exceed their budget.
    pub(crate) fn drop_surplus(
        &mut self,
        contacts: &Contacts,
        access: &AccessState,
        io: &mut MessengerIo,
    ) {
        for key in strangers::find_surplus(&self.rows_of_strangers(contacts, access, io)) {
            self.fill(&key, io);
            io.add_row_task(RowTask::Discard { key });
        }
    }

    /// Whether a message is missing or unsupported.
    pub(crate) fn contains(&self, key: &MessageKey) -> bool {
        self.missing.contains_key(key) || self.unsupported.contains_key(key)
    }

    /// Whether the store has delivered a message that this device could not decrypt.
    pub(crate) fn has_arrived_unreadable(&self, key: &MessageKey) -> bool {
        self.missing.get(key).is_some_and(|it| it.from_device != 0)
    }

    /// Queues the requests that are due. Old messages are not requested: the devices that had them
    /// may be lost.
    pub(crate) fn queue_requests(
        &mut self,
        outbox: &mut Outbox,
        account: &Account,
        contacts: &mut Contacts,
        access: &AccessState,
        io: &mut MessengerIo,
    ) {
        // Only a linked device knows the other devices of its user.
        if !io.is_online() || !account.is_linked(contacts) {
            return;
        }
        let now_ms = io.server_time_ms();
        let awaits_history = account.awaits_history(contacts);
        // The keys are in the order of their senders.
        let mut due = Vec::<(Vec<u8>, Vec<DueRequest>)>::new();
        for (key, missing) in &mut self.missing {
            let may_be_in_history = awaits_history && missing.from_device == 0;
            if !missing.is_queued
                && !access.is_blocked(&key.from_user)
                && is_recent(missing.stored_at_ms, now_ms)
                && !may_be_in_history
                && missing.requests.is_due(now_ms)
            {
                // The request waits for the list of the sender's devices.
                missing.is_queued =
                    contacts.get(&key.from_user).is_some_and(|it| it.key().is_some());
                let request = (missing.order, key.message_id, missing.from_device);
                match due.last_mut().filter(|(user, _)| *user == key.from_user) {
                    Some((_, requests)) => requests.push(request),
                    None => due.push((key.from_user.clone(), vec![request])),
                }
            }
        }
        for (user, mut requests) in due {
            requests.sort_unstable();
            // A device whose message could not be decrypted gets a new encryption session.
            for (.., device) in requests.iter().filter(|(.., device)| *device != 0) {
                contacts.lose_session(&user, *device);
            }
            let contact = contacts.get(&user);
            if contact.is_some_and(|it| it.key().is_some()) {
                // The original device may be lost, so all devices of the sender are asked.
                request_from(&user, &account.other_devices(&user, contacts), &requests, outbox, io);
            } else if !contact.is_some_and(Contact::has_no_usable_list) {
                contacts.look_up_for_repair(&user, access, io);
            }
        }
    }

    /// Remembers a request after the gateway has answered it for all devices of the sender.
    pub(crate) fn record_request(
        &mut self,
        user: &[u8],
        message_ids: &[[u8; 16]],
        io: &mut MessengerIo,
    ) {
        for message_id in message_ids {
            let key = MessageKey { from_user: user.to_vec(), message_id: *message_id };
            let Some(missing) = self.missing.get_mut(&key).filter(|it| it.is_queued) else {
                continue;
            };
            missing.is_queued = false;
            missing.requests =
                SentRequests { count: missing.requests.count + 1, last_at_ms: io.server_time_ms() };
            io.put_record(StoredRecord {
                name: record_name(&key),
                value: missing.requests.encode_to_vec(),
            });
        }
    }

    /// Ends the pause before the next request for the missing messages of a user.
    pub(crate) fn request_again_soon(&mut self, user: &[u8]) {
        self.missing.range_mut(keys_of(user)).for_each(|(_, it)| it.requests.last_at_ms = 0);
    }
}

fn request_from(
    user: &[u8],
    devices: &[u16],
    requests: &[DueRequest],
    outbox: &mut Outbox,
    io: &MessengerIo,
) {
    // More messages may be missing before the oldest one.
    let mut notice = Some(Notice::AskEarlier(requests[0].1.to_vec()));
    for part in requests.chunks(RESEND_IDS_MAX) {
        let message_ids: Vec<[u8; 16]> = part.iter().map(|(_, id, _)| *id).collect();
        for device in devices {
            outbox.queue_request(user, *device, message_ids.clone(), notice.clone(), None, io);
        }
        notice = None;
    }
}
