//! Sends messages again to devices that could not decrypt them.
//!
//! A request is stored when it is acknowledged, and deleted when a gateway has accepted the
//! repeated message. So a device that is killed in between sends the message after the next start.
//!
//! If the key of the requesting user has changed, earlier messages are repeated only after the
//! person who uses this device has confirmed the change. Otherwise a server could present a false
//! key, and request the whole conversation.

use serde::{Deserialize, Serialize};

use super::{Action, Change, LocalMessage, MessengerOutput, MessengerState};
use crate::encryption::{Content, StoredRecord};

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
        for message_id in message_ids {
            // A device repeats its requests after each start.
            let is_known = |request: &ResendRequest| {
                request.progress == ResendProgress::AwaitsConfirmedKey
                    && (request.message_id, request.for_device) == (message_id, for_device)
                    && request.for_user == for_user
            };
            if self.resend_requests.values().any(is_known) {
                continue;
            }
            let for_user = for_user.to_vec();
            let request =
                ResendRequest { message_id, for_user, for_device, progress: ResendProgress::New };
            // The repeated message gets this id, also after a restart.
            let request_id = *uuid::Uuid::new_v4().as_bytes();
            self.output.changes.push(Change::PutRecord(request.to_record(request_id)));
            self.resend_requests.insert(request_id, request);
        }
        self.load_requested_messages();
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

    /// Whether this resend must wait, because the user's key changed after the original message and
    /// the change is not confirmed.
    pub(super) fn awaits_confirmed_key(&self, user: &[u8], content: &Content) -> bool {
        let contact = self.contacts.get(user).filter(|_| user != self.user);
        content.repeats.is_some()
            && contact.is_some_and(|it| it.is_before_key_change(content.written_at_ms, self.now_ms))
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
        self.call(now_ms, |messenger| {
            let Some(request) = messenger.resend_requests.get(&request_id) else { return };
            let (for_user, for_device) = (request.for_user.clone(), request.for_device);
            // Only the recipient and the user's own devices may have a message.
            let is_reader = |message: &&LocalMessage| {
                for_user == messenger.user || message.conversation == for_user
            };
            let Some(mut content) = message.filter(is_reader).and_then(LocalMessage::content)
            else {
                return messenger.end_resend_request(request_id);
            };
            content.repeats = Some(request.message_id);
            messenger.queue(&for_user, request_id, content, Some(for_device), false);
            messenger.send_waiting(&for_user);
        })
    }

    /// If the message was a resend, deletes the request for it. Called when a gateway has accepted
    /// or permanently refused the message.
    pub(super) fn end_resend_request(&mut self, message_id: [u8; 16]) {
        if self.resend_requests.remove(&message_id).is_some() {
            self.output.changes.push(Change::DeleteRecord { name: record_name(message_id) });
        }
    }
}
