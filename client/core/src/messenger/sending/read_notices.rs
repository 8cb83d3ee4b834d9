//! Tells the other devices of this user which messages were read, and when their timers started.
//!
//! A notice is stored when the messages are shown, and deleted when a gateway has accepted it. So a
//! device that is killed in between sends the notice after the next start.
//!
//! One notice at a time is in flight to a device. Messages that are shown meanwhile share the next
//! notice, so that notices use little of this device's rate limit and little space in the other
//! device's mailbox.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};
use switchboard_api::silent_message;

use super::outbox::Outbox;
use crate::{
    encryption::{Content, ContentKind, Extension, Notice, StoredRecord, TimerStart, TimerStarts},
    limits::READ_IDS_MAX,
    messenger::{contacts::DeviceSet, io::MessengerIo, local_message::MessageKey},
};

const RECORD_PREFIX: &str = "read-";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadNoticeKind {
    /// The messages are no longer unread.
    Read,
    /// The timers of the messages run. They may stay unread on the other device.
    TimerStarts,
}

/// A notice that no gateway has accepted.
#[derive(Debug, Serialize, Deserialize)]
struct ReadNotice {
    for_device: u16,
    from_user: Vec<u8>,
    message_ids: Vec<[u8; 16]>,
    /// True for [`ReadNoticeKind::TimerStarts`].
    #[serde(default)]
    starts_timers: bool,
    /// Whether this process is sending the notice.
    #[serde(skip)]
    is_queued: bool,
}

impl ReadNotice {
    fn to_record(&self, id: [u8; 16]) -> StoredRecord {
        let value = serde_json::to_vec(&(id, self)).expect("bytes can always be written as JSON");
        StoredRecord { name: record_name(id), value }
    }
}

fn record_name(id: [u8; 16]) -> String {
    format!("{RECORD_PREFIX}{}", uuid::Uuid::from_bytes(id))
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct ReadNotices {
    /// Keyed by the id of the message that carries the notice.
    notices: HashMap<[u8; 16], ReadNotice>,
}

impl ReadNotices {
    pub(crate) fn matches_record(record: &StoredRecord) -> bool {
        record.name.starts_with(RECORD_PREFIX)
    }

    /// `None` if the record is damaged.
    pub(crate) fn add_record(&mut self, record: &StoredRecord) -> Option<()> {
        let (id, notice) = serde_json::from_slice(&record.value).ok()?;
        self.notices.insert(id, notice);
        Some(())
    }

    /// Adopts the changes of another process. Notices that this process is sending stay queued.
    pub(crate) fn refresh(&mut self, mut loaded: Self) {
        for (id, notice) in &mut loaded.notices {
            notice.is_queued = self.notices.get(id).is_some_and(|known| known.is_queued);
        }
        *self = loaded;
    }

    /// Stores notices for one other device of this user.
    pub(crate) fn add(
        &mut self,
        for_device: u16,
        kind: ReadNoticeKind,
        from_user: &[u8],
        message_ids: &[[u8; 16]],
        io: &mut MessengerIo,
    ) {
        let starts_timers = kind == ReadNoticeKind::TimerStarts;
        let mut all_ids = self.take_waiting(for_device, starts_timers, from_user, io);
        all_ids.extend(message_ids);
        for ids in all_ids.chunks(READ_IDS_MAX) {
            let from_user = from_user.to_vec();
            let message_ids = ids.to_vec();
            let notice =
                ReadNotice { for_device, from_user, message_ids, starts_timers, is_queued: false };
            let id = silent_message::id(uuid::Uuid::new_v4().into_bytes());
            io.put_record(notice.to_record(id));
            self.notices.insert(id, notice);
        }
    }

    /// Deletes a waiting notice that has room for more message ids, and returns the ids in it. The
    /// caller puts these ids into a new notice. Reusing the deleted notice's own id is unsafe,
    /// because an earlier process may already have sent it.
    fn take_waiting(
        &mut self,
        for_device: u16,
        starts_timers: bool,
        from_user: &[u8],
        io: &mut MessengerIo,
    ) -> Vec<[u8; 16]> {
        let waiting = self.notices.iter().find(|(_, notice)| {
            let has_room = !notice.is_queued && notice.message_ids.len() < READ_IDS_MAX;
            has_room
                && notice.starts_timers == starts_timers
                && notice.for_device == for_device
                && notice.from_user == from_user
        });
        let Some((&id, notice)) = waiting else { return Vec::new() };
        let message_ids = notice.message_ids.clone();
        self.end(id, io);
        message_ids
    }

    /// Queues the next notice for each device that has none in flight. `find_start_ms` gives the
    /// start of a timer. That is looked up only now, because a login corrects it.
    pub(crate) fn queue_next(
        &mut self,
        find_start_ms: impl Fn(&MessageKey) -> u64,
        outbox: &mut Outbox,
        io: &MessengerIo,
    ) {
        // While this process is offline, another process with the same database may send the
        // notices.
        if !io.is_online() {
            return;
        }
        let queued = self.notices.values().filter(|notice| notice.is_queued);
        let mut busy: DeviceSet = queued.map(|notice| notice.for_device).collect();
        for (id, notice) in self.notices.iter_mut().filter(|(_, it)| busy.insert(it.for_device)) {
            notice.is_queued = true;
            let from_user = notice.from_user.clone();
            let mut extension = Extension::default();
            let kind = if notice.starts_timers {
                let mut starts = Vec::new();
                for &message_id in &notice.message_ids {
                    let key = MessageKey { from_user: from_user.clone(), message_id };
                    let at_ms = find_start_ms(&key);
                    starts.push(TimerStart::new(key, at_ms));
                }
                extension.notice = Some(Notice::TimerStarts(TimerStarts { starts }));
                ContentKind::Resend { message_ids: Vec::new() }
            } else {
                ContentKind::ReadNotice { from_user, message_ids: notice.message_ids.clone() }
            };
            let content = Content::new(io.user(), io.now_ms(), kind);
            outbox.queue(io.user(), *id, content, Some(notice.for_device), extension, io);
        }
    }

    /// Deletes the notice that message `message_id` carried, after a gateway has accepted or
    /// permanently refused the message. Returns whether there was such a notice.
    pub(crate) fn end(&mut self, message_id: [u8; 16], io: &mut MessengerIo) -> bool {
        let had_notice = self.notices.remove(&message_id).is_some();
        if had_notice {
            io.delete_record(record_name(message_id));
        }
        had_notice
    }
}
