//! Reading pages of a mailbox, with the message bodies.

use std::sync::Arc;

use bytes::Bytes;

use super::{FetchError, Shard};
use crate::{
    command::{DeviceId, MessageKind, RecordHead},
    limits::{FETCH_BYTES_MAX, FETCH_MESSAGES_MAX},
    log::PinnedEntry,
    redacted::redacted_debug,
    state::{MailboxPage, MessageLocation, QueuedMessage, ReplicatedState},
    storage::body_files::MappedBodyFile,
    time::Calendar,
};

/// A message in a mailbox.
#[derive(Clone, PartialEq, Eq)]
pub struct StoredMessage {
    /// The id chosen by the sending device.
    pub message_id: [u8; 16],
    /// The sending device.
    pub from: DeviceId,
    /// The position of the message in the mailbox.
    pub seq: u64,
    /// The highest seq in the mailbox just before this message was enqueued. 0 if the mailbox was
    /// empty.
    pub prev_seq: u64,
    /// The time at which the message was enqueued, in log time (Unix milliseconds).
    pub enqueued_at_ms: u64,
    /// The time at which the message expires, in log time (Unix milliseconds).
    pub expires_at_ms: u64,
    /// Content or receipt.
    pub kind: MessageKind,
    /// The opaque body. It may share its allocation with the other messages of its log entry, so copy
    /// it before storing it for long.
    pub body: Bytes,
}

redacted_debug!(
    StoredMessage { message_id, from, seq, prev_seq, enqueued_at_ms, expires_at_ms, kind }
    redacted { body }
);

/// A page of a mailbox, in order of seq.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// Messages that are neither expired nor acknowledged.
    pub messages: Vec<StoredMessage>,
    /// Whether the mailbox has more messages after this page.
    pub more: bool,
    /// The highest seq in the mailbox, which may lie beyond this page: acknowledging it would remove
    /// messages that were not read. 0 if the mailbox is empty.
    pub tail: u64,
}

/// The keys that a device has published.
#[derive(Clone, PartialEq, Eq)]
pub struct PublishedKeys {
    /// The position at which they were published, as in [`ClaimedKey`](crate::command::ClaimedKey).
    pub published_at: u64,
    /// The bytes of the [`PublishKeys`](crate::command::PublishKeys) command.
    pub keys: Bytes,
}

redacted_debug!(PublishedKeys { published_at } redacted { keys });

/// The bytes that contain a message record. They stay readable while this value exists.
pub(super) enum PinnedBody {
    InLog(PinnedEntry),
    InBodyFile(Arc<MappedBodyFile>),
}

/// The part of a mailbox that a fetch asks for.
#[derive(Clone, Copy)]
pub(crate) struct PageBounds {
    pub(crate) after_seq: u64,
    pub(crate) messages_max: usize,
    pub(crate) bytes_max: usize,
    pub(crate) now_ms: u64,
}

impl PageBounds {
    /// Lists the messages of the page, each with the result of `pin`.
    pub(super) fn visit<P, E>(
        self,
        state: &ReplicatedState,
        device: &DeviceId,
        pin: impl FnMut(&QueuedMessage) -> Result<P, E>,
    ) -> Result<(MailboxPage<P>, Calendar), E> {
        let page = state.mailboxes().read_mailbox_page(
            device,
            self.after_seq,
            self.messages_max.min(FETCH_MESSAGES_MAX),
            self.bytes_max.min(FETCH_BYTES_MAX),
            self.now_ms,
            pin,
        )?;
        Ok((page, state.calendar()))
    }
}

impl Shard {
    /// Reads messages with a seq above `after_seq`: at most `messages_max` messages and `bytes_max`
    /// bytes of bodies, but at least one message if there is any. The limits are capped at 1,024
    /// messages and 4 MiB. Bodies that are not in memory are read from the disk, which blocks the
    /// calling thread.
    ///
    /// # Errors
    /// See [`FetchError`]. If one message cannot be read, the whole call fails.
    pub fn fetch(
        &self,
        device: &DeviceId,
        after_seq: u64,
        messages_max: usize,
        bytes_max: usize,
    ) -> Result<Page, FetchError> {
        self.fetch_at(device, after_seq, messages_max, bytes_max, 0)
    }

    /// Like [`Self::fetch`], without the messages that have expired by the log time `now_ms`. The
    /// shard's own log time stands still between entries.
    pub fn fetch_at(
        &self,
        device: &DeviceId,
        after_seq: u64,
        messages_max: usize,
        bytes_max: usize,
        now_ms: u64,
    ) -> Result<Page, FetchError> {
        self.budget.note_reads(1);
        self.read_page(device, after_seq, messages_max, bytes_max, now_ms).map(|(page, _)| page)
    }

    /// Like [`Self::fetch_at`]. Also returns whether a message has expired since the last entry.
    pub(crate) fn read_page(
        &self,
        device: &DeviceId,
        after_seq: u64,
        messages_max: usize,
        bytes_max: usize,
        now_ms: u64,
    ) -> Result<(Page, bool), FetchError> {
        let bounds = PageBounds { after_seq, messages_max, bytes_max, now_ms };
        let (slice, calendar) = loop {
            let state = self.state.load();
            match bounds.visit(&state, device, |message| self.pin_body(message)) {
                Ok(pinned) => break pinned,
                // An import has replaced the state meanwhile and may have removed the files of the
                // old state. The loop repeats only after another import, and imports are rare.
                Err(_) if !Arc::ptr_eq(&state, &self.state()) => {}
                Err(error) => {
                    self.note_failed_read(&error);
                    return Err(error);
                }
            }
        };
        self.read_pinned_page(&slice, &calendar)
    }

    pub(super) fn read_pinned_page(
        &self,
        slice: &MailboxPage<PinnedBody>,
        calendar: &Calendar,
    ) -> Result<(Page, bool), FetchError> {
        // Records in the log lie far apart. In a body file, those of a mailbox are neighbours.
        for (queued, pinned) in &slice.messages {
            if let PinnedBody::InLog(entry) = pinned
                && let MessageLocation::InLog { offset, .. } = queued.location()
            {
                entry.prefetch_part(offset as usize, queued.record_len());
            }
        }
        let mut messages = Vec::with_capacity(slice.messages.len());
        for (queued, pinned) in &slice.messages {
            let mut message = self.read_message(queued, pinned)?;
            calendar.convert_message(&mut message.enqueued_at_ms, &mut message.expires_at_ms);
            messages.push(message);
        }
        Ok((Page { messages, more: slice.more, tail: slice.tail }, slice.has_newly_expired))
    }

    /// Reads the keys that a device has published; `None` if there are none. Keys that are not in
    /// memory are read from the disk, which blocks the calling thread.
    ///
    /// # Errors
    /// See [`FetchError`].
    pub fn published_keys(&self, device: &DeviceId) -> Result<Option<PublishedKeys>, FetchError> {
        let found = loop {
            let state = self.state();
            match state.device_keys().published_keys(device, |record| self.pin_body(record)) {
                Ok(found) => break found,
                // An import has replaced the state, as in `fetch`.
                Err(_) if !Arc::ptr_eq(&state, &self.state()) => {}
                Err(error) => {
                    self.note_failed_read(&error);
                    return Err(error);
                }
            }
        };
        found.map(|(record, pinned)| self.read_pinned_keys(&record, &pinned)).transpose()
    }

    pub(super) fn read_pinned_keys(
        &self,
        record: &QueuedMessage,
        pinned: &PinnedBody,
    ) -> Result<PublishedKeys, FetchError> {
        let StoredMessage { seq, body, .. } = self.read_message(record, pinned)?;
        Ok(PublishedKeys { published_at: seq, keys: body })
    }

    /// Keeps a message's record readable while a checkpoint moves it or removes its file.
    pub(super) fn pin_body(&self, message: &QueuedMessage) -> Result<PinnedBody, FetchError> {
        match message.location() {
            MessageLocation::InLog { index, .. } => {
                Ok(PinnedBody::InLog(self.log.pin_entry(self.group, index)?))
            }
            MessageLocation::InBodyFile { file, .. } => {
                Ok(PinnedBody::InBodyFile(self.body_files.map_file(file)?))
            }
            MessageLocation::Expired => Err(FetchError::Gone { seq: message.seq() }),
        }
    }

    /// Reads the record of a message and verifies its CRC.
    pub(super) fn read_record(
        &self,
        message: &QueuedMessage,
        pinned: &PinnedBody,
    ) -> Result<Bytes, FetchError> {
        let len = message.record_len();
        let crc = message.crc;
        match (pinned, message.location()) {
            (PinnedBody::InLog(entry), MessageLocation::InLog { offset, .. }) => {
                Ok(entry.part(offset as usize, len, crc)?)
            }
            (PinnedBody::InBodyFile(file), MessageLocation::InBodyFile { offset, .. }) => {
                Ok(self.body_files.read_record(file, offset, len, crc)?)
            }
            // Unreachable: the caller has pinned the location of this very message.
            _ => Err(FetchError::Gone { seq: message.seq() }),
        }
    }

    fn read_message(
        &self,
        message: &QueuedMessage,
        pinned: &PinnedBody,
    ) -> Result<StoredMessage, FetchError> {
        let record =
            self.read_record(message, pinned).inspect_err(|it| self.note_failed_read(it))?;
        let split = RecordHead::split(record);
        let (head, body) =
            split.map_err(|source| FetchError::Record { seq: message.seq(), source })?;
        Ok(StoredMessage {
            message_id: head.message_id,
            from: head.from,
            seq: message.seq(),
            prev_seq: message.prev_seq(),
            enqueued_at_ms: message.enqueued_at_ms(),
            expires_at_ms: message.expires_at_ms(),
            kind: head.kind,
            body,
        })
    }
}
