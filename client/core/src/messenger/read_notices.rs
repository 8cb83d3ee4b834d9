//! Tells the other devices of this user which messages were read.
//!
//! A notice is stored when the messages are shown, and deleted when a gateway has accepted it. So a
//! device that is killed in between sends the notice after the next start.
//!
//! One notice at a time is in flight to a device. Messages that are shown meanwhile share the next
//! notice, so that notices use little of this device's rate limit and little space in the other
//! device's mailbox.

use serde::{Deserialize, Serialize};
use switchboard_api::silent_message;

use super::{
    Change, MessageKey, MessageState, MessengerEvent, MessengerState, device_set::DeviceSet,
};
use crate::{
    encryption::{Content, ContentKind, Extension, StoredRecord},
    limits::READ_IDS_MAX,
};

const RECORD_PREFIX: &str = "read-";

/// A notice that no gateway has accepted.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ReadNotice {
    for_device: u16,
    from_user: Vec<u8>,
    message_ids: Vec<[u8; 16]>,
    /// Whether this process is sending the notice.
    #[serde(skip)]
    is_queued: bool,
}

impl ReadNotice {
    pub(super) fn matches_record(record: &StoredRecord) -> bool {
        record.name.starts_with(RECORD_PREFIX)
    }

    fn to_record(&self, id: [u8; 16]) -> StoredRecord {
        let value = serde_json::to_vec(&(id, self)).expect("bytes can always be written as JSON");
        StoredRecord { name: record_name(id), value }
    }

    /// Returns the id and the notice. `None` if the record is damaged.
    pub(super) fn from_record(record: &StoredRecord) -> Option<([u8; 16], Self)> {
        serde_json::from_slice(&record.value).ok()
    }
}

fn record_name(id: [u8; 16]) -> String {
    format!("{RECORD_PREFIX}{}", uuid::Uuid::from_bytes(id))
}

impl MessengerState {
    /// Stores notices for the other devices of this user, and sends them as soon as possible.
    pub(super) fn send_read_notices(&mut self, from_user: &[u8], message_ids: &[[u8; 16]]) {
        let user = self.user.clone();
        let others: Vec<u16> = self.devices(&user).filter(|it| *it != self.device()).collect();
        for for_device in others {
            let mut all_ids = self.take_waiting_notice(for_device, from_user);
            all_ids.extend(message_ids);
            for ids in all_ids.chunks(READ_IDS_MAX) {
                let (from_user, message_ids) = (from_user.to_vec(), ids.to_vec());
                let notice = ReadNotice { for_device, from_user, message_ids, is_queued: false };
                let id = silent_message::id(uuid::Uuid::new_v4().into_bytes());
                self.output.changes.push(Change::PutRecord(notice.to_record(id)));
                self.read_notices.insert(id, notice);
            }
        }
        self.queue_read_notices();
        self.send_waiting(&user);
    }

    /// Deletes a waiting notice that has room for more message ids, and returns the ids in it. The
    /// caller puts these ids into a new notice. Reusing the deleted notice's own id is unsafe,
    /// because an earlier process may already have sent it.
    fn take_waiting_notice(&mut self, for_device: u16, from_user: &[u8]) -> Vec<[u8; 16]> {
        let waiting = self.read_notices.iter().find(|(_, notice)| {
            let has_room = !notice.is_queued && notice.message_ids.len() < READ_IDS_MAX;
            has_room && notice.for_device == for_device && notice.from_user == from_user
        });
        let Some((&id, notice)) = waiting else { return Vec::new() };
        let message_ids = notice.message_ids.clone();
        self.end_read_notice(id);
        message_ids
    }

    /// Queues the next notice for each device that has none in flight.
    pub(super) fn queue_read_notices(&mut self) {
        // While this process is offline, another process with the same database may send the
        // notices.
        if !self.is_online {
            return;
        }
        let (user, mut notices) = (self.user.clone(), std::mem::take(&mut self.read_notices));
        let queued = notices.values().filter(|notice| notice.is_queued);
        let mut busy: DeviceSet = queued.map(|notice| notice.for_device).collect();
        for (id, notice) in notices.iter_mut().filter(|(_, notice)| busy.insert(notice.for_device))
        {
            notice.is_queued = true;
            let (from_user, message_ids) = (notice.from_user.clone(), notice.message_ids.clone());
            let kind = ContentKind::ReadNotice { from_user, message_ids };
            let content = Content::new(&user[..], self.now_ms, kind);
            self.queue(&user, *id, content, Some(notice.for_device), Extension::default());
        }
        self.read_notices = notices;
    }

    /// Deletes the notice that message `message_id` carried, after a gateway has accepted or
    /// permanently refused the message. Returns whether there was such a notice.
    pub(super) fn end_read_notice(&mut self, message_id: [u8; 16]) -> bool {
        let had_notice = self.read_notices.remove(&message_id).is_some();
        if had_notice {
            self.output.changes.push(Change::DeleteRecord { name: record_name(message_id) });
        }
        had_notice
    }

    /// Marks messages as read because another device of this user has shown them. That device sends
    /// the read receipts.
    pub(super) fn accept_read_notice(
        &mut self,
        conversation: Vec<u8>,
        mut message_ids: Vec<[u8; 16]>,
    ) {
        // Do not mark an unreadable message as read: its readable version could then no longer
        // replace it.
        message_ids.retain(|id| {
            let key = MessageKey { from_user: conversation.clone(), message_id: *id };
            !self.missing.contains_key(&key) && !self.unsupported.contains(&key)
        });
        if !message_ids.is_empty() {
            self.raise_received_state(&conversation, &message_ids, MessageState::ReadReported);
            let event = MessengerEvent::ReadOnOtherDevice { conversation, message_ids };
            self.output.events.push(event);
        }
    }
}
