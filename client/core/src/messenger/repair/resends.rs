//! Sends messages again to devices that lack them.
//!
//! A request is stored when it is acknowledged, and deleted when a gateway has accepted the
//! repeated message. So a device that is killed in between sends the message after the next start.
//!
//! If the key of the requesting user has changed, earlier messages are repeated only after the
//! person who uses this device has confirmed the change. Otherwise a server could present a false
//! key, and request the whole conversation.

use std::collections::HashSet;

use serde::{Deserialize, Serialize};
use switchboard_api::silent_message;

use crate::{
    encryption::{Extension, Notice, Stamp, StoredRecord, Withdrawal},
    limits::{MISSING_PER_USER_MAX, REPEATS_PER_MESSAGE_MAX},
    messenger::{
        contacts::{Contact, Contacts},
        io::MessengerIo,
        local_message::{LocalMessage, MessageState},
        output::Action,
        sending::{Outbox, UndeliveredMessages},
    },
};

const RECORD_PREFIX: &str = "resend-";

/// Another device's request to resend a message that this user has written.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ResendRequest {
    message_id: [u8; 16],
    for_user: Vec<u8>,
    for_device: u16,
    #[serde(skip)]
    progress: ResendProgress,
}

/// What this process has done for a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ResendProgress {
    #[default]
    New,
    /// The message is being loaded or sent.
    Loaded,
    /// The message is older than an unconfirmed change of the requesting user's key.
    AwaitsConfirmedKey,
}

impl ResendRequest {
    fn to_record(&self, request_id: [u8; 16]) -> StoredRecord {
        let value = serde_json::to_vec(&(request_id, self));
        let value = value.expect("bytes can always be written as JSON");
        StoredRecord { name: record_name(request_id), value }
    }
}

fn record_name(request_id: [u8; 16]) -> String {
    format!("{RECORD_PREFIX}{}", uuid::Uuid::from_bytes(request_id))
}

/// Whether a repeat of a message gives its recipient something new to read. All devices of the
/// sender are asked, and may answer late. Only the one that waits for the receipt can tell.
fn has_news(message: &LocalMessage, undelivered: &UndeliveredMessages) -> bool {
    let id = message.key.message_id;
    silent_message::mark(id) != id
        && message.amendment().is_none()
        && undelivered.stamp(&message.conversation, id).is_some()
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct ResendRequests {
    /// Sorted by the id that the resent message gets. A B-tree would make the web package larger.
    requests: Vec<([u8; 16], ResendRequest)>,
}

impl ResendRequests {
    pub(crate) fn matches_record(record: &StoredRecord) -> bool {
        record.name.starts_with(RECORD_PREFIX)
    }

    /// `None` if the record is damaged.
    pub(crate) fn add_record(&mut self, record: &StoredRecord) -> Option<()> {
        let (id, request) = serde_json::from_slice(&record.value).ok()?;
        self.insert(id, request);
        Some(())
    }

    fn search(&self, request_id: &[u8; 16]) -> Result<usize, usize> {
        self.requests.binary_search_by(|(id, _)| id.cmp(request_id))
    }

    fn get(&self, request_id: &[u8; 16]) -> Option<&ResendRequest> {
        Some(&self.requests[self.search(request_id).ok()?].1)
    }

    fn values(&self) -> impl Iterator<Item = &ResendRequest> {
        self.requests.iter().map(|(_, request)| request)
    }

    fn insert(&mut self, request_id: [u8; 16], request: ResendRequest) {
        if let Err(position) = self.search(&request_id) {
            self.requests.insert(position, (request_id, request));
        }
    }

    fn remove(&mut self, request_id: &[u8; 16]) -> Option<ResendRequest> {
        Some(self.requests.remove(self.search(request_id).ok()?).1)
    }

    /// Adopts the changes of another process, and keeps the progress of this one.
    pub(crate) fn refresh(&mut self, mut loaded: Self) {
        for (id, request) in &mut loaded.requests {
            request.progress = self.get(id).map(|it| it.progress).unwrap_or_default();
        }
        *self = loaded;
    }

    /// Stores the requests of a device for messages, and begins to answer them.
    pub(crate) fn accept(
        &mut self,
        for_user: &[u8],
        for_device: u16,
        message_ids: &[[u8; 16]],
        contacts: &Contacts,
        io: &mut MessengerIo,
    ) {
        let is_postponed = |it: &&ResendRequest| {
            (&it.for_user[..], it.for_device, it.progress)
                == (for_user, for_device, ResendProgress::AwaitsConfirmedKey)
        };
        let postponed: HashSet<_> =
            self.values().filter(is_postponed).map(|it| it.message_id).collect();
        let new = message_ids.iter().filter(|id| !postponed.contains(*id));
        for &message_id in new.take(self.room(for_user)) {
            let for_user = for_user.to_vec();
            let request =
                ResendRequest { message_id, for_user, for_device, progress: ResendProgress::New };
            // The repeated message gets this id, also after a restart.
            let mut request_id = self.next_request_id();
            if request.for_user == io.user() {
                // Like a copy, it wakes no device.
                request_id = silent_message::mark(request_id);
            }
            io.put_record(request.to_record(request_id));
            self.insert(request_id, request);
        }
        self.load_messages(contacts, io);
    }

    pub(crate) fn is_resending(&self, for_user: &[u8], message_id: [u8; 16]) -> bool {
        self.values().any(|it| it.message_id == message_id && it.for_user == for_user)
    }

    /// How many more requests of a user this device stores.
    pub(crate) fn room(&self, user: &[u8]) -> usize {
        let stored = self.values().filter(|it| it.for_user == user).count();
        MISSING_PER_USER_MAX.saturating_sub(stored)
    }

    /// Requests are answered in the order of their ids, so an id begins with a counter.
    fn next_request_id(&self) -> [u8; 16] {
        let counter = |id: &[u8; 16]| u32::from_be_bytes([id[0], id[1], id[2], id[3]]);
        let next = self.requests.last().map_or(0, |(id, _)| counter(id).saturating_add(1));
        let mut id = uuid::Uuid::new_v4().into_bytes();
        id[..4].copy_from_slice(&next.to_be_bytes());
        id
    }

    /// Loads the requested messages that can be sent now, unless this process has loaded them.
    pub(crate) fn load_messages(&mut self, contacts: &Contacts, io: &mut MessengerIo) {
        if !io.is_online() {
            return;
        }
        for (request_id, request) in &mut self.requests {
            let is_due = match request.progress {
                ResendProgress::New => true,
                ResendProgress::Loaded => false,
                ResendProgress::AwaitsConfirmedKey => {
                    !contacts.get(&request.for_user).is_some_and(Contact::has_changed_key)
                }
            };
            if is_due {
                request.progress = ResendProgress::Loaded;
                io.act(Action::LoadSent {
                    request_id: *request_id,
                    message_id: request.message_id,
                });
            }
        }
    }

    /// Postpones a request until the user's new key is confirmed. The message is then loaded again.
    pub(crate) fn postpone(&mut self, request_id: [u8; 16]) {
        if let Ok(position) = self.search(&request_id) {
            self.requests[position].1.progress = ResendProgress::AwaitsConfirmedKey;
        }
    }

    /// The user who has sent a request.
    pub(crate) fn requester(&self, request_id: [u8; 16]) -> Option<Vec<u8>> {
        Some(self.get(&request_id)?.for_user.clone())
    }

    /// Queues the loaded message or its withdrawal. Ends or postpones the request if the device may
    /// not have the message.
    pub(crate) fn answer(
        &mut self,
        request_id: [u8; 16],
        (message, stamp): (&LocalMessage, Option<Stamp>),
        outbox: &mut Outbox,
        undelivered: &mut UndeliveredMessages,
        contacts: &mut Contacts,
        io: &mut MessengerIo,
    ) {
        let Some(request) = self.get(&request_id) else { return };
        let &ResendRequest { message_id, ref for_user, for_device, .. } = request;
        let is_own = for_user == io.user();
        let is_refused = message.state == MessageState::Refused;
        // Only the recipient and the user's own devices may have a message.
        let is_reader = message.is_encrypted && (is_own || message.conversation == *for_user);
        let is_used_up =
            !is_own && stamp.as_ref().is_some_and(|it| it.repeats >= REPEATS_PER_MESSAGE_MAX);
        let content = if is_reader && !is_used_up { message.content() } else { None };
        let Some(mut content) = content else {
            return self.end(request_id, io);
        };
        content.repeats = Some(message_id);
        if !is_refused && contacts.awaits_confirmed_key(for_user, &content, stamp.as_ref(), io) {
            return self.postpone(request_id);
        }
        if is_own && outbox.is_held_back(message) {
            // The other device would show the message as sent. It gets a copy when that is true.
            return self.end(request_id, io);
        }
        if !is_own && let Some(stamp) = stamp.clone() {
            io.store_stamp(message.key.clone(), Stamp { repeats: stamp.repeats + 1, ..stamp });
        }
        if is_refused {
            let reason =
                if is_own { message.refusal.clone().unwrap_or_default() } else { String::new() };
            let notice = Notice::Withdrawal(Withdrawal { message_id: message_id.to_vec(), reason });
            return outbox.queue_request(for_user, for_device, Vec::new(), Some(notice), stamp, io);
        }
        let for_user = for_user.clone();
        let request_id =
            if has_news(message, undelivered) { request_id } else { self.silence(request_id, io) };
        undelivered.record_repeat(&for_user, message_id, request_id, io);
        outbox.queue(
            &for_user,
            request_id,
            content,
            Some(for_device),
            Extension { stamp, notice: None },
            io,
        );
    }

    /// Gives a request the id of a message that wakes no device, and returns that id.
    fn silence(&mut self, request_id: [u8; 16], io: &mut MessengerIo) -> [u8; 16] {
        let silent_id = silent_message::mark(request_id);
        if silent_id != request_id
            && let Some(request) = self.remove(&request_id)
        {
            io.delete_record(record_name(request_id));
            io.put_record(request.to_record(silent_id));
            self.insert(silent_id, request);
        }
        silent_id
    }

    /// Deletes the requests of a device that a withdrawal has answered.
    pub(crate) fn end_withdrawn(
        &mut self,
        user: &[u8],
        device: u16,
        message_id: &[u8],
        io: &mut MessengerIo,
    ) {
        let is_answered = |it: &ResendRequest| {
            it.message_id == message_id && it.for_user == user && it.for_device == device
        };
        let answered = self.requests.iter().filter(|(_, request)| is_answered(request));
        for request_id in answered.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.end(request_id, io);
        }
    }

    /// If a message was a resend, deletes the request for it. Called when a gateway has accepted or
    /// permanently refused the message.
    pub(crate) fn end(&mut self, message_id: [u8; 16], io: &mut MessengerIo) {
        if self.remove(&message_id).is_some() {
            io.delete_record(record_name(message_id));
        }
    }
}
