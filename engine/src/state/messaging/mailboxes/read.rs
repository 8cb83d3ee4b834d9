//! Mailbox reads: totals, and pages of messages. Any thread may call them while entries are
//! applied.
//!
//! Like commands, reads use log time to decide which messages have expired. Log time stands still
//! in an idle shard, so a caller can pass a later time.

use std::cmp::Reverse;

use bytes::Bytes;
use smallvec::SmallVec;

use super::ShardMailboxes;
use crate::{
    command::{DeviceId, MessageKind},
    limits::USER_BUCKETS,
    state::messaging::users::{Mailbox, QueuedMessage},
    time::Calendar,
};

/// Totals of a device's mailbox.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MailboxStat {
    /// Number of messages.
    pub messages: u64,
    /// Total body bytes of the messages.
    pub bytes: u64,
    /// Time at which the oldest message was enqueued, Unix milliseconds; 0 if the mailbox is empty.
    pub oldest_at_ms: u64,
    /// All messages in the mailbox have a higher seq; 0 if the mailbox is empty.
    pub ack_floor: u64,
    /// The highest seq in the mailbox; 0 if it is empty.
    pub tail: u64,
}

/// Consecutive messages of a mailbox, each with the value that `pin` returned for it.
#[derive(Debug)]
pub(crate) struct MailboxPage<P> {
    pub(crate) messages: SmallVec<[(QueuedMessage, P); 2]>,
    /// Whether the mailbox has messages after this page.
    pub(crate) more: bool,
    pub(crate) tail: u64,
    /// See [`ShardMailboxes::has_newly_expired_message`].
    pub(crate) has_newly_expired: bool,
}

impl ShardMailboxes<'_> {
    fn log_time_ms(&self) -> u64 {
        self.header.read().log_time_ms
    }

    fn calendar(&self) -> Calendar {
        self.header.read().calendar.clone()
    }

    /// True if a message of `device` expires after the last entry, and not after `now_ms`.
    pub(crate) fn has_newly_expired_message(&self, device: &DeviceId, now_ms: u64) -> bool {
        let logged_ms = self.log_time_ms();
        self.users.read(&device.user, |user| {
            has_expiry_between(user.mailbox(device.device), logged_ms, now_ms)
        })
    }

    pub(crate) fn stat(&self, device: &DeviceId, now_ms: u64) -> MailboxStat {
        let now_ms = now_ms.max(self.log_time_ms());
        let stat = self.users.read(&device.user, |user| {
            let mut stat = MailboxStat::default();
            let mailbox = user.mailbox(device.device);
            let Some(oldest) = mailbox.iter().find(|it| !it.is_expired(now_ms)) else {
                return stat;
            };
            stat.oldest_at_ms = oldest.enqueued_at_ms();
            stat.ack_floor = oldest.seq().saturating_sub(1);
            stat.tail = mailbox.tail_at(now_ms);
            stat.messages = mailbox.usage().messages;
            stat.bytes = mailbox.usage().bytes;
            for message in mailbox.expired(now_ms) {
                stat.messages -= 1;
                stat.bytes -= message.body_len() as u64;
            }
            stat
        });
        MailboxStat { oldest_at_ms: self.calendar().recorded_unix_ms(stat.oldest_at_ms), ..stat }
    }

    pub(crate) fn find_seq_after(&self, device: &DeviceId, seq: u64) -> Option<u64> {
        let now_ms = self.log_time_ms();
        self.users.read(&device.user, |user| {
            let mut later = user.mailbox(device.device).messages_after(seq);
            later.find(|message| !message.is_expired(now_ms)).map(QueuedMessage::seq)
        })
    }

    pub(crate) fn deepest_mailboxes(&self, count: usize) -> Vec<(DeviceId, MailboxStat)> {
        // Descending by the number of messages.
        let mut deepest: Vec<(u64, DeviceId)> = Vec::new();
        // A mailbox needs more messages than this to enter the list.
        let mut threshold = 0;
        for index in 0..USER_BUCKETS {
            self.users.read_bucket(index, |bucket| {
                let bucket = bucket.filter(|bucket| bucket.totals().mailboxes.messages > threshold);
                let Some(bucket) = bucket else { return };
                bucket.for_each(|name, user| {
                    for device in user.devices() {
                        let messages = device.mailbox().usage().messages;
                        if messages <= threshold {
                            continue;
                        }
                        let id = DeviceId::new(Bytes::copy_from_slice(name), device.number());
                        let at = deepest.partition_point(|(other, _)| *other >= messages);
                        deepest.insert(at, (messages, id));
                        if deepest.len() > count {
                            threshold = deepest.pop().map_or(0, |(messages, _)| messages);
                        }
                    }
                });
            });
        }
        // The search has counted messages that have expired but are not dropped yet.
        let stats = deepest.into_iter().map(|(_, device)| {
            let stat = self.stat(&device, 0);
            (device, stat)
        });
        let mut stats: Vec<_> = stats.filter(|(_, stat)| stat.messages > 0).collect();
        stats.sort_by_key(|(_, stat)| Reverse(stat.messages));
        stats
    }

    pub(crate) fn newest_message_at_ms(&self, device: &DeviceId) -> u64 {
        let at_ms = self.users.read(&device.user, |user| {
            let newest = user.mailbox(device.device).iter().next_back()?;
            Some(newest.enqueued_at_ms())
        });
        self.calendar().recorded_unix_ms(at_ms.unwrap_or(0))
    }

    pub(crate) fn content_expires_at_ms(&self, device: &DeviceId) -> u64 {
        let now_ms = self.log_time_ms();
        let calendar = self.calendar();
        self.users.read(&device.user, |user| {
            let mailbox = user.mailbox(device.device);
            let content = mailbox.iter().filter(|m| m.kind() == MessageKind::Content);
            let expires_at_ms = content.map(QueuedMessage::expires_at_ms).max().unwrap_or(0);
            if expires_at_ms > now_ms { calendar.to_unix_ms(expires_at_ms) } else { 0 }
        })
    }

    /// Returns the messages after `after_seq`, up to the limits, but at least one message if there
    /// is any.
    ///
    /// Calls `pin` for each message while the mailbox is locked. `pin` returns a guard that keeps
    /// the body readable after the lock is released.
    pub(crate) fn read_mailbox_page<P, E>(
        &self,
        device: &DeviceId,
        after_seq: u64,
        messages_max: usize,
        bytes_max: usize,
        now_ms: u64,
        mut pin: impl FnMut(&QueuedMessage) -> Result<P, E>,
    ) -> Result<MailboxPage<P>, E> {
        let logged_ms = self.log_time_ms();
        let now_ms = now_ms.max(logged_ms);
        self.users.read(&device.user, |user| {
            let mut page = MailboxPage {
                messages: SmallVec::new(),
                more: false,
                tail: 0,
                has_newly_expired: false,
            };
            let mailbox = user.mailbox(device.device);
            mailbox.prefetch();
            let mut bytes = 0_usize;
            for message in mailbox.messages_after(after_seq).filter(|m| !m.is_expired(now_ms)) {
                bytes = bytes.saturating_add(message.body_len());
                let is_full = page.messages.len() >= messages_max.max(1) || bytes > bytes_max;
                if is_full && !page.messages.is_empty() {
                    page.more = true;
                    break;
                }
                page.messages.push((*message, pin(message)?));
            }
            page.tail = mailbox.tail_at(now_ms);
            page.has_newly_expired = has_expiry_between(mailbox, logged_ms, now_ms);
            Ok(page)
        })
    }
}

fn has_expiry_between(mailbox: &Mailbox, after_ms: u64, until_ms: u64) -> bool {
    mailbox.next_expiry_ms() <= until_ms
        && mailbox.expired(until_ms).any(|it| !it.is_expired(after_ms))
}
