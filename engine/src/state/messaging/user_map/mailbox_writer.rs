//! Changes a mailbox, and counts the bodies that the user's other mailboxes have too.
//!
//! The copies of a message have the same seq, and share one record on disk. A copy is *repeated* if
//! another mailbox of the user has its seq. So adding or removing a repeated copy changes nothing on disk.
//!
//! Rejected alternatives:
//! - A reference count for each message. It needs memory, and a look-up even for a single device.
//! - The size of the user's fullest mailbox. That is too low if each device has its own messages.

use std::ops::{Deref, RangeInclusive};

use super::{
    bucket_contents::OtherMailboxes,
    hot_record::{HotDevice, HotRecord},
};
use crate::{
    command::{MessageKind, Rules},
    state::messaging::users::{Mailbox, MailboxUsage, QueuedMessage},
};

/// Write access to the mailbox of a device. [`Mailbox`] describes the methods.
#[derive(Debug)]
pub(crate) struct MailboxWriter<'a> {
    pub(super) mailbox: &'a mut Mailbox,
    pub(super) copies: CopyFinder<'a>,
    /// The total of the bucket.
    pub(super) repeated: &'a mut MailboxUsage,
}

impl Deref for MailboxWriter<'_> {
    type Target = Mailbox;

    #[inline]
    fn deref(&self) -> &Mailbox {
        self.mailbox
    }
}

impl MailboxWriter<'_> {
    /// No mailbox of the user may have a higher seq.
    #[inline]
    pub(crate) fn push(&mut self, message: QueuedMessage) {
        if self.copies.mailboxes().any(|other| other.tail() == message.seq()) {
            *self.repeated = self.repeated.plus(MailboxUsage::of_message(&message));
        }
        self.mailbox.push(message);
    }

    #[inline]
    pub(crate) fn ack(&mut self, up_to_seq: u64, seqs: &[u64]) -> u32 {
        if self.copies.has_no_mailbox() {
            return self.mailbox.ack(up_to_seq, seqs);
        }
        let prefix = self.mailbox.iter().take_while(|message| message.seq() <= up_to_seq);
        self.uncount(self.copies.measure(prefix));
        let mut removed = self.mailbox.ack(up_to_seq, &[]);
        // One at a time, because a seq may occur twice.
        for seq in seqs.iter().rev() {
            self.uncount(self.copies.measure(self.mailbox.get(*seq)));
            removed += self.mailbox.ack(0, &[*seq]);
        }
        removed
    }

    pub(crate) fn drop_expired(&mut self, now_ms: u64) -> u64 {
        self.uncount(self.copies.measure(self.mailbox.expired(now_ms)));
        self.mailbox.drop_expired(now_ms)
    }

    pub(crate) fn drop_oldest(&mut self, body_len: usize, rules: &Rules) -> u32 {
        self.mailbox.drop_oldest(body_len, rules, |oldest| {
            *self.repeated = self.repeated.minus(self.copies.measure([oldest]));
        })
    }

    pub(crate) fn clear(&mut self) -> MailboxUsage {
        self.uncount(self.copies.measure(self.mailbox.iter()));
        self.mailbox.clear()
    }

    /// Replaces all messages.
    pub(crate) fn replace(&mut self, messages: Mailbox) {
        self.clear();
        *self.repeated = self.repeated.plus(self.copies.measure(messages.iter()));
        *self.mailbox = messages;
    }

    /// The caller may change only the locations of the messages.
    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut QueuedMessage> {
        self.mailbox.iter_mut()
    }

    pub(crate) fn take_changed_seqs(
        &mut self,
        kind: MessageKind,
    ) -> impl Iterator<Item = RangeInclusive<u64>> + use<> {
        self.mailbox.take_changed_seqs(kind)
    }

    fn uncount(&mut self, removed: MailboxUsage) {
        *self.repeated = self.repeated.minus(removed);
    }
}

/// Looks for copies of messages in the other mailboxes of a user.
#[derive(Clone, Copy, Debug)]
pub(super) struct CopyFinder<'a> {
    pub(super) user: HotRecord<'a>,
    pub(super) table: OtherMailboxes<'a>,
}

impl<'a> CopyFinder<'a> {
    #[inline]
    fn mailboxes(self) -> impl Iterator<Item = &'a Mailbox> {
        self.user.devices().filter_map(move |device| self.table.get(device.get(HotDevice::MAILBOX)))
    }

    #[inline]
    fn has_no_mailbox(self) -> bool {
        self.mailboxes().next().is_none()
    }

    /// The usage of those messages that have a copy.
    fn measure<'m>(self, messages: impl IntoIterator<Item = &'m QueuedMessage>) -> MailboxUsage {
        let mut usage = MailboxUsage::default();
        if self.has_no_mailbox() {
            return usage;
        }
        // The next copy usually follows the previous one, so most messages need no search.
        let mut following: &[QueuedMessage] = &[];
        for message in messages {
            let seq = message.seq();
            if following.first().is_none_or(|next| next.seq() != seq) {
                following = self.mailboxes().find_map(|it| it.run_from(seq)).unwrap_or_default();
            }
            if following.split_off_first().is_some() {
                usage = usage.plus(MailboxUsage::of_message(message));
            }
        }
        usage
    }
}
