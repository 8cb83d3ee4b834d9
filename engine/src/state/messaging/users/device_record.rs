//! One device: its session, push token, public keys and mailbox.

use bytes::Bytes;

use super::{DeviceKeys, Mailbox, MailboxHistory, QueuedMessage};
use crate::{Ack, DeviceId, FORMAT_LISTED_DEVICES, MessageKind, PRIMARY_DEVICE, Rules, Session};

/// A device's live connection, without the id of the device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionRecord {
    /// The gateway that holds the connection.
    pub gateway_id: u32,
    /// The incarnation of that gateway.
    pub incarnation: u64,
    /// Chosen by the gateway; unique within one incarnation.
    pub connection_id: u64,
    /// The fencing token: the position of the claim.
    pub epoch: u64,
    /// Log time of the claim, Unix milliseconds.
    pub connected_at_ms: u64,
}

impl SessionRecord {
    /// Converts the record into a `Session` for the given user and device.
    #[must_use]
    pub fn to_session(&self, user: &Bytes, device: u16) -> Session {
        Session {
            device: DeviceId { user: user.clone(), device },
            gateway_id: self.gateway_id,
            incarnation: self.incarnation,
            connection_id: self.connection_id,
            epoch: self.epoch,
            connected_at_ms: self.connected_at_ms,
        }
    }
}

/// The data of one device.
#[derive(Clone, Debug)]
pub(crate) struct DeviceRecord {
    pub(crate) number: u16,
    pub(crate) session: Option<SessionRecord>,
    pub(crate) push_token: Option<Box<[u8]>>,
    /// Log time of the latest claim, or of the end of the latest session.
    pub(crate) last_seen_ms: u64,
    pub(crate) mailbox: Mailbox,
    pub(crate) keys: Option<Box<DeviceKeys>>,
    /// The user was erased while this device had a session. The device is removed when the session
    /// ends. Never set for the primary device.
    pub(crate) is_erased: bool,
}

/// Whether the message counts in the mailbox's history: only content with the longest ttl does.
fn is_in_history(message: &QueuedMessage, rules: &Rules) -> bool {
    message.kind() == MessageKind::Content && u64::from(message.ttl_ms) >= rules.ttl_ms_max
}

impl DeviceRecord {
    pub(crate) fn new(number: u16) -> Self {
        Self {
            number,
            session: None,
            push_token: None,
            last_seen_ms: 0,
            mailbox: Mailbox::default(),
            keys: None,
            is_erased: false,
        }
    }

    /// Whether the record can be removed. The primary device exists even without a record. Any
    /// other device is registered only while it has a record.
    pub(super) fn is_redundant(&self) -> bool {
        (self.number == PRIMARY_DEVICE || self.is_erased)
            && self.session.is_none()
            && self.push_token.is_none()
            && self.mailbox.is_empty()
            && self.keys.is_none()
    }

    /// Iterates over everything that has a message record on disk: the queued messages, then the
    /// published keys.
    pub(crate) fn stored_records(&self) -> impl Iterator<Item = &QueuedMessage> {
        self.mailbox.iter().chain(self.keys.iter().map(|keys| &keys.record))
    }

    /// Mutable version of [`Self::stored_records`].
    pub(crate) fn stored_records_mut(&mut self) -> impl Iterator<Item = &mut QueuedMessage> {
        self.mailbox.iter_mut().chain(self.keys.iter_mut().map(|keys| &mut keys.record))
    }

    /// `None` if the device has no keys, or if the shard's `format` has no such history.
    pub(crate) fn history_mut(&mut self, format: u8) -> Option<&mut MailboxHistory> {
        let keys = self.keys.as_mut().filter(|_| u32::from(format) >= FORMAT_LISTED_DEVICES)?;
        Some(&mut keys.history)
    }

    pub(crate) fn record_loss(&mut self, format: u8) {
        if let Some(history) = self.history_mut(format) {
            history.losses = history.losses.wrapping_add(1);
        }
    }

    /// Adds an acknowledgement to the history. Its messages must still be in the mailbox.
    pub(crate) fn record_ack(&mut self, ack: &Ack, rules: &Rules, format: u8) {
        if self.history_mut(format).is_none() {
            return;
        }
        let prefix = self.mailbox.iter().take_while(|it| it.seq() <= ack.up_to_seq);
        let acknowledged = prefix.chain(ack.seqs.iter().filter_map(|seq| self.mailbox.get(*seq)));
        let seq = acknowledged.filter(|it| is_in_history(it, rules)).map(|it| it.seq()).max();
        if let Some(history) = self.history_mut(format) {
            history.acknowledged_epoch = history.acknowledged_epoch.max(ack.epoch);
            history.acknowledged_seq = history.acknowledged_seq.max(seq.unwrap_or(0));
        }
    }

    /// Drops the expired messages, and returns their number.
    pub(crate) fn drop_expired(&mut self, now_ms: u64, rules: &Rules, format: u8) -> u64 {
        let is_lost = |it: &QueuedMessage| it.is_expired(now_ms) && is_in_history(it, rules);
        if self.mailbox.next_expiry_ms() <= now_ms && self.mailbox.iter().any(is_lost) {
            self.record_loss(format);
        }
        self.mailbox.drop_expired(now_ms)
    }

    pub(crate) fn end_session(&mut self, now_ms: u64) -> Option<SessionRecord> {
        let ended = self.session.take()?;
        self.last_seen_ms = now_ms;
        if self.is_erased {
            // Removes the messages that arrived after the user was erased.
            self.mailbox.clear();
        }
        Some(ended)
    }
}
