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

use super::{Action, Change, LocalMessage, MessageState, MessengerOutput, MessengerState};
use crate::{
    encryption::{Content, Extension, Notice, Stamp, StoredRecord, Withdrawal},
    limits::{MISSING_PER_USER_MAX, REPEATS_PER_MESSAGE_MAX},
};

const RECORD_PREFIX: &str = "resend-";

/// Another device's request to resend a message that this user has written.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ResendRequest {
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
    pub(super) fn matches_record(record: &StoredRecord) -> bool {
        record.name.starts_with(RECORD_PREFIX)
    }

    fn to_record(&self, request_id: [u8; 16]) -> StoredRecord {
        let value = serde_json::to_vec(&(request_id, self));
        let value = value.expect("bytes can always be written as JSON");
        StoredRecord { name: record_name(request_id), value }
    }

    /// Returns the id and the request. `None` if the record is damaged.
    pub(super) fn from_record(record: &StoredRecord) -> Option<([u8; 16], Self)> {
        serde_json::from_slice(&record.value).ok()
    }
}

fn record_name(request_id: [u8; 16]) -> String {
    format!("{RECORD_PREFIX}{}", uuid::Uuid::from_bytes(request_id))
}

impl MessengerState {
    /// Stores the requests of a device for messages, and begins to answer them.
    pub(super) fn accept_resend_requests(
        &mut self,
        for_user: &[u8],
        for_device: u16,
        message_ids: Vec<[u8; 16]>,
    ) {
        let is_postponed = |it: &&ResendRequest| {
            (&it.for_user[..], it.for_device, it.progress)
                == (for_user, for_device, ResendProgress::AwaitsConfirmedKey)
        };
        let postponed: HashSet<_> =
            self.resend_requests.values().filter(is_postponed).map(|it| it.message_id).collect();
        let new = message_ids.into_iter().filter(|id| !postponed.contains(id));
        for message_id in new.take(self.room_for_resends(for_user)) {
            let for_user = for_user.to_vec();
            let request =
                ResendRequest { message_id, for_user, for_device, progress: ResendProgress::New };
            // The repeated message gets this id, also after a restart.
            let mut request_id = self.next_request_id();
            if request.for_user == self.user {
                // Like a copy, it wakes no device.
                request_id = silent_message::mark(request_id);
            }
            self.output.changes.push(Change::PutRecord(request.to_record(request_id)));
            self.resend_requests.insert(request_id, request);
        }
        self.load_requested_messages();
    }

    pub(super) fn is_resending_to_own_device(&self, message_id: [u8; 16]) -> bool {
        self.resend_requests
            .values()
            .any(|it| it.message_id == message_id && it.for_user == self.user)
    }

    pub(super) fn room_for_resends(&self, user: &[u8]) -> usize {
        let stored = self.resend_requests.values().filter(|it| it.for_user == user).count();
        MISSING_PER_USER_MAX.saturating_sub(stored)
    }

    /// Requests are answered in the order of their ids, so an id begins with a counter.
    fn next_request_id(&self) -> [u8; 16] {
        let counter = |id: &[u8; 16]| u32::from_be_bytes([id[0], id[1], id[2], id[3]]);
        let next =
            self.resend_requests.keys().next_back().map_or(0, |id| counter(id).saturating_add(1));
        let mut id = uuid::Uuid::new_v4().into_bytes();
        id[..4].copy_from_slice(&next.to_be_bytes());
        id
    }

    /// Loads the requested messages that can be sent now, unless this process has loaded them.
    pub(super) fn load_requested_messages(&mut self) {
        if !self.is_online {
            return;
        }
        for (request_id, request) in &mut self.resend_requests {
            let is_due = match request.progress {
                ResendProgress::New => true,
                ResendProgress::Loaded => false,
                ResendProgress::AwaitsConfirmedKey => {
                    let contact = self.contacts.get(&request.for_user);
                    !contact.is_some_and(|contact| contact.has_changed_key())
                }
            };
            if is_due {
                request.progress = ResendProgress::Loaded;
                let (request_id, message_id) = (*request_id, request.message_id);
                self.output.actions.push(Action::LoadSent { request_id, message_id });
            }
        }
    }

    /// Whether a repeat must wait until the user's key is confirmed. A message of release 0.2 has no
    /// stamp, so its time decides.
    pub(super) fn awaits_confirmed_key(
        &mut self,
        user: &[u8],
        content: &Content,
        stamp: Option<&Stamp>,
    ) -> bool {
        if content.repeats.is_none() || user == self.user {
            return false;
        }
        if let Some(stamp) = stamp {
            self.learn_written_for(user, &stamp.user_key, false);
        }
        self.contacts.get(user).is_some_and(|contact| match stamp {
            Some(stamp) => !contact.may_read(&stamp.user_key),
            None => contact.is_before_key_change(content.written_at_ms, self.now_ms),
        })
    }

    /// The time to remember for a change of a user's key. The later of the two clocks is safe: it
    /// only makes more messages wait for the confirmation.
    pub(super) fn key_change_time_ms(&self) -> u64 {
        self.now_ms.max(self.server_clock.now_ms())
    }

    /// Postpones a request until the user's new key is confirmed. The message is then loaded again.
    pub(super) fn postpone_resend(&mut self, request_id: [u8; 16]) {
        if let Some(request) = self.resend_requests.get_mut(&request_id) {
            request.progress = ResendProgress::AwaitsConfirmedKey;
        }
    }

    /// Sends a message again to the device that has requested it, after [`Action::LoadSent`].
    /// `message` is `None` if this user has not sent such a message.
    pub fn send_again(
        &mut self,
        request_id: [u8; 16],
        message: Option<&LocalMessage>,
        now_ms: u64,
    ) -> MessengerOutput {
        let stamp =
            message.and_then(|it| self.undelivered.stamp(&it.conversation, it.key.message_id));
        self.send_stamped_again(request_id, message, stamp, now_ms)
    }

    pub(crate) fn send_stamped_again(
        &mut self,
        request_id: [u8; 16],
        message: Option<&LocalMessage>,
        stamp: Option<Stamp>,
        now_ms: u64,
    ) -> MessengerOutput {
        self.call(now_ms, |messenger| {
            let Some(request) = messenger.resend_requests.get(&request_id).cloned() else { return };
            let is_own = request.for_user == messenger.user;
            // Only the recipient and the user's own devices may have a message.
            let is_reader = |it: &&LocalMessage| {
                it.is_encrypted && (is_own || it.conversation == request.for_user)
            };
            let is_used_up =
                !is_own && stamp.as_ref().is_some_and(|it| it.repeats >= REPEATS_PER_MESSAGE_MAX);
            match message.filter(is_reader).filter(|_| !is_used_up) {
                Some(message) => messenger.answer_request(request_id, &request, message, stamp),
                None => messenger.end_resend_request(request_id),
            }
            messenger.send_waiting(&request.for_user);
        })
    }

    fn answer_request(
        &mut self,
        request_id: [u8; 16],
        request: &ResendRequest,
        message: &LocalMessage,
        stamp: Option<Stamp>,
    ) {
        let ResendRequest { message_id, for_user, for_device, .. } = request;
        let Some(mut content) = message.content() else {
            return self.end_resend_request(request_id);
        };
        content.repeats = Some(*message_id);
        let (is_own, is_refused) = (*for_user == self.user, message.state == MessageState::Refused);
        if !is_refused && self.awaits_confirmed_key(for_user, &content, stamp.as_ref()) {
            return self.postpone_resend(request_id);
        }
        if is_own && self.is_held_back(message) {
            // The other device would show it as sent. It gets a copy when that is true.
            return self.end_resend_request(request_id);
        }
        if let Some(stamp) = stamp.clone().filter(|_| !is_own) {
            self.store_stamp(message.key.clone(), Stamp { repeats: stamp.repeats + 1, ..stamp });
        }
        if is_refused {
            let reason = message.refusal.clone().filter(|_| is_own).unwrap_or_default();
            let notice = Notice::Withdrawal(Withdrawal { message_id: message_id.to_vec(), reason });
            return self.queue_request(for_user, *for_device, Vec::new(), Some(notice), stamp);
        }
        self.record_repeat(for_user, *message_id, request_id);
        self.queue(
            for_user,
            request_id,
            content,
            Some(*for_device),
            Extension { stamp, notice: None },
        );
    }

    /// Deletes the requests of a device that a withdrawal has answered.
    pub(super) fn end_withdrawn_requests(&mut self, user: &[u8], device: u16, message_id: &[u8]) {
        let is_answered = |it: &ResendRequest| {
            it.message_id == message_id && it.for_user == user && it.for_device == device
        };
        let answered = self.resend_requests.iter().filter(|(_, request)| is_answered(request));
        for request_id in answered.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.end_resend_request(request_id);
        }
    }

    /// If the message was a resend, deletes the request for it. Called when a gateway has accepted
    /// or permanently refused the message.
    pub(super) fn end_resend_request(&mut self, message_id: [u8; 16]) {
        if self.resend_requests.remove(&message_id).is_some() {
            self.output.changes.push(Change::DeleteRecord { name: record_name(message_id) });
        }
    }
}
