//! Divides a mailbox among senders. Content and receipts are divided separately, each by number and
//! by bytes.
//!
//! | sixteenths of the limit | |
//! |---|---|
//! | the first | anybody's, and not recorded, so a shallow mailbox needs no memory for senders |
//! | 7 more | all that strangers get together; one stranger holds no more than stays free of it |
//! | up to 15 | one sender holds no more than three times what stays free of it |
//! | the last two | not for strangers |
//! | the last | only for the user's own devices and the back end |
//!
//! A share follows the free room, so a sender who holds nothing is the last to be refused.
//!
//! Rejected alternatives:
//! - Fixed shares. Large ones let a few accounts fill the strangers' half of a mailbox. Small ones
//!   are too small for a real sender.
//! - Store the sender in each waiting message. That costs 8 bytes on top of 40, also in the many
//!   mailboxes that never fill.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::RwLock;

use super::{AccessTable, entry_bytes, hash_other_user};
use crate::{
    command::{Enqueue, MessageKind},
    state::{
        ApplyContext,
        memory::tree_bytes,
        messaging::{
            position_list::{PositionList, Positioned},
            user_map::MailboxWriter,
            users::{Mailbox, MailboxUsage},
        },
    },
};

#[derive(Clone, Copy, Debug)]
pub(super) struct LedgerEntry {
    pub(super) seq: u64,
    /// The hash of the sender. The lowest bit is set for a stranger.
    pub(super) sender: u32,
    pub(super) body_bytes: u32,
}

impl Positioned for LedgerEntry {
    fn position(&self) -> u64 {
        self.seq
    }
}

impl LedgerEntry {
    fn usage(self) -> MailboxUsage {
        MailboxUsage { messages: 1, bytes: self.body_bytes.into() }
    }

    fn is_from_stranger(self) -> bool {
        self.sender & 1 == 1
    }
}

/// The senders of a mailbox's messages. Acks and expiry do not update a ledger, so it may count
/// messages that are gone. It is compared with the mailbox before a sender is refused, but only where
/// the mailbox has changed since the last comparison.
#[derive(Clone, Debug, Default)]
pub(super) struct SenderLedger {
    entries: PositionList<LedgerEntry>,
    by_sender: BTreeMap<u32, MailboxUsage>,
    strangers: MailboxUsage,
    /// The sender and the seq of each entry. `None` until a sender's oldest message has to be dropped.
    seqs_by_sender: Option<BTreeSet<(u32, u64)>>,
}

impl SenderLedger {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        let sorted_seqs = self.seqs_by_sender.as_ref().map_or(0, BTreeSet::len);
        self.entries.memory_bytes()
            + tree_bytes::<(u32, MailboxUsage)>(self.by_sender.len())
            + tree_bytes::<(u32, u64)>(sorted_seqs)
    }

    pub(super) fn last_seq(&self) -> u64 {
        self.entries.last_position()
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = &LedgerEntry> {
        self.entries.iter()
    }

    pub(super) fn push(&mut self, entry: LedgerEntry) {
        self.entries.push(entry);
        self.update_totals(entry, MailboxUsage::plus);
        if let Some(seqs) = &mut self.seqs_by_sender {
            seqs.insert((entry.sender, entry.seq));
        }
    }

    fn remove(&mut self, seq: u64) {
        let Some(entry) = self.entries.remove(seq) else { return };
        self.update_totals(entry, MailboxUsage::minus);
        if let Some(seqs) = &mut self.seqs_by_sender {
            seqs.remove(&(entry.sender, entry.seq));
        }
    }

    fn update_totals(
        &mut self,
        entry: LedgerEntry,
        change: fn(MailboxUsage, MailboxUsage) -> MailboxUsage,
    ) {
        let held = self.by_sender.entry(entry.sender).or_default();
        *held = change(*held, entry.usage());
        if held.messages == 0 {
            self.by_sender.remove(&entry.sender);
        }
        if entry.is_from_stranger() {
            self.strangers = change(self.strangers, entry.usage());
        }
    }

    /// Each side skips to the other's next seq, so a long stretch of removed messages is one step.
    pub(super) fn has_messages_in(&self, mailbox: &Mailbox) -> bool {
        let mut after_seq = 0;
        while let Some(entry) = self.entries.after(after_seq).next()
            && let Some(message) = mailbox.messages_after(entry.seq - 1).next()
        {
            if message.seq() == entry.seq {
                return true;
            }
            after_seq = message.seq() - 1;
        }
        false
    }

    /// `kind` is the kind of the messages in this ledger.
    fn forget_removed_messages(&mut self, mailbox: &mut MailboxWriter<'_>, kind: MessageKind) {
        for changed in mailbox.take_changed_seqs(kind) {
            let after_seq = changed.start().saturating_sub(1);
            let mut waiting = mailbox.messages_after(after_seq).map(|it| it.seq()).peekable();
            let mut removed = Vec::new();
            for entry in self.entries.after(after_seq).take_while(|it| changed.contains(&it.seq)) {
                while waiting.next_if(|seq| *seq < entry.seq).is_some() {}
                if waiting.peek() != Some(&entry.seq) {
                    removed.push(entry.seq);
                }
            }
            for seq in removed {
                self.remove(seq);
            }
        }
    }

    fn find_oldest_seq(&mut self, sender: u32) -> Option<u64> {
        let list_all = || self.entries.iter().map(|entry| (entry.sender, entry.seq)).collect();
        let seqs = self.seqs_by_sender.get_or_insert_with(list_all);
        seqs.range((sender, 0)..=(sender, u64::MAX)).next().map(|(_, seq)| *seq)
    }

    fn has_room(&self, entry: LedgerEntry, used: MailboxUsage, limit: MailboxUsage) -> bool {
        let held = self.by_sender.get(&entry.sender).copied().unwrap_or_default();
        let fits = |of: fn(MailboxUsage) -> u64| {
            let limit = of(limit);
            let size = of(entry.usage());
            let reserved = limit.div_ceil(16) * (1 + u64::from(entry.is_from_stranger()));
            let free = limit.saturating_sub(reserved).saturating_sub(of(used));
            let free_for_strangers = (limit / 2 - limit / 16).saturating_sub(of(self.strangers));
            size.max(of(held) / 3) <= free
                && (!entry.is_from_stranger() || size.max(of(held)) <= free_for_strangers)
        };
        // With a very low limit, one large message would fit into no share.
        used.messages == 0 || (fits(|it| it.messages) && fits(|it| it.bytes))
    }

    /// See [`reserve_share`].
    fn reserve(
        &mut self,
        entry: LedgerEntry,
        mailbox: &mut MailboxWriter<'_>,
        kind: MessageKind,
        limit: MailboxUsage,
        drops_oldest: bool,
    ) -> (bool, u32) {
        if !self.has_room(entry, mailbox.usage_of(kind), limit) || self.len() > 2 * mailbox.len() {
            self.forget_removed_messages(mailbox, kind);
        }
        let mut dropped = 0;
        while !self.has_room(entry, mailbox.usage_of(kind), limit) {
            if !drops_oldest {
                return (false, dropped);
            }
            let Some(oldest) = self.find_oldest_seq(entry.sender) else {
                return (false, dropped);
            };
            dropped += mailbox.ack(0, &[oldest]);
            self.remove(oldest);
        }
        self.push(entry);
        (true, dropped)
    }
}

/// Records a message against its sender's share. Returns whether the share has room, and how many
/// of the sender's own messages `Rules::drop_oldest` has dropped for it.
pub(in crate::state) fn reserve_share(
    access: &RwLock<AccessTable>,
    context: &ApplyContext,
    command: &Enqueue,
    device: u16,
    mailbox: &mut MailboxWriter<'_>,
) -> (bool, u32) {
    let rules = &context.rules;
    let kind = command.kind;
    let user = &command.to_user[..];
    let sender = &command.from.user[..];
    let messages = rules.mailbox_messages_max.into();
    let limit = MailboxUsage { messages, bytes: rules.mailbox_bytes_max };
    let body_bytes = u32::try_from(command.body.len()).unwrap_or(u32::MAX);
    let drops_oldest = rules.drop_oldest && kind == MessageKind::Content;
    let used = mailbox.usage_of(kind);
    let is_shallow = used.messages < limit.messages / 16
        && used.bytes + u64::from(body_bytes) <= limit.bytes / 16;
    if user == sender || (is_shallow && !drops_oldest) {
        return (true, 0);
    }
    let key = context.dedup_key;
    let mut table = access.write();
    let is_stranger = table.is_stranger(&key, user, sender);
    let sender = hash_other_user(&key, user, sender) | u32::from(is_stranger);
    let entry = LedgerEntry { seq: context.position.get(), sender, body_bytes };
    let ledgers = table.bucket_mut(user).ledgers.entry(user.into()).or_default();
    let freed_bytes = ledger_bytes(user, ledgers);
    let ledger = ledgers.entry((device, kind.to_u8())).or_default();
    let reserved = ledger.reserve(entry, mailbox, kind, limit, drops_oldest);
    let added_bytes = ledger_bytes(user, ledgers);
    table.bytes.ledgers = table.bytes.ledgers + added_bytes - freed_bytes;
    reserved
}

/// A user without ledgers has no entry.
pub(super) fn ledger_bytes(user: &[u8], ledgers: &BTreeMap<(u16, u8), SenderLedger>) -> u64 {
    if ledgers.is_empty() {
        return 0;
    }
    entry_bytes::<BTreeMap<(u16, u8), SenderLedger>>(user)
        + tree_bytes::<((u16, u8), SenderLedger)>(ledgers.len())
        + ledgers.values().map(SenderLedger::memory_bytes).sum::<u64>()
}
