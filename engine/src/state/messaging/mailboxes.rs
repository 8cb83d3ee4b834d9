//! Mailbox commands and reads: messages are enqueued, acknowledged, purged and fetched.
//!
//! The queue itself is [`Mailbox`](super::users::Mailbox).
//!
//! `Ack` removes the messages that a device has received, and their deadlines. `Purge` empties a mailbox.
//!
//! Expired messages are dropped without a timer:
//!
//! - A command drops the expired messages of each mailbox that it accesses. Reads skip expired
//!   messages. So replies and reads never count an expired message.
//! - To reach mailboxes that no command accesses, `apply` also scans the buckets round-robin. Log
//!   time is divided into 32 ms slots, and each slot maps to one bucket. Applying an entry scans
//!   the buckets of the slots that have passed since the previous entry.
//!
//! The visited buckets depend only on the timestamps of the entries, so all replicas drop the same
//! messages at the same entry.

mod enqueue;
mod read;

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};

use super::{
    access::AccessTable,
    dedup::Dedup,
    history,
    primary_logins::PrimaryLogins,
    tabs,
    user_map::{UserMap, UserView},
    users::QueuedMessage,
};
use crate::{
    command::{
        AccessPolicy, Ack, AckReply, CommandStatus, EnqueueWithDeadline, PRIMARY_DEVICE, Purge,
        PurgeReply, Rules,
    },
    limits::{EXPIRY_SLOT_MS, USER_BUCKETS},
    state::{ApplyContext, GroupHeader, values::ValueState},
};

pub(crate) use read::MailboxPage;
pub use read::MailboxStat;

/// The checks that differ between the commands that store a message.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::state) struct EnqueueChecks<'a> {
    /// Set if the message was encrypted for the devices in the user's signed list.
    pub(in crate::state) device_list_version: Option<u64>,
    /// Set if the recipient's policy and the sender's share apply.
    pub(in crate::state) default_policy: Option<AccessPolicy>,
    /// Set if the message has a deadline, which needs room too.
    pub(in crate::state) deadline: Option<&'a EnqueueWithDeadline>,
}

/// The part of a shard's state that mailbox commands and reads use.
pub(crate) struct ShardMailboxes<'a> {
    pub(in crate::state) header: &'a RwLock<GroupHeader>,
    pub(in crate::state) users: &'a UserMap,
    pub(in crate::state) primary_logins: &'a RwLock<PrimaryLogins>,
    pub(in crate::state) dedup: &'a Mutex<Dedup>,
    pub(in crate::state) access: &'a RwLock<AccessTable>,
    pub(in crate::state) values: &'a ValueState,
    pub(in crate::state) expired_messages: &'a AtomicU64,
}

impl ShardMailboxes<'_> {
    pub(in crate::state) fn ack(&self, context: &ApplyContext, command: &Ack) -> AckReply {
        self.users.write_hashed(&command.device.user, context.hashes.user, |user| {
            let device = user.device(command.device.device);
            let Some(mut device) = device.filter(|it| !it.view().is_ended_tab()) else {
                // A device without a record has no message to remove, and no session whose epoch
                // could match.
                let status =
                    if command.epoch == 0 { CommandStatus::Ok } else { CommandStatus::Fenced };
                return AckReply::refused(status);
            };
            if command.epoch != 0
                && device.view().session().is_none_or(|s| s.epoch != command.epoch)
            {
                return AckReply::refused(CommandStatus::Fenced);
            }
            context.drop_expired(&mut device);
            history::record_ack(&mut device, command, &context.rules, context.format);
            if self.values.has_deadlines(context) {
                let acknowledged = device.view().mailbox().select(command).map(QueuedMessage::seq);
                self.values.delete_deadlines(&command.device.user, acknowledged, context.now_ms);
            }
            if device.view().is_tab() {
                tabs::ack_for_primary(user, command);
                device = user.device_or_insert(command.device.device);
            }
            device.change_mailbox(|mailbox| {
                let tail = mailbox.tail();
                let removed = mailbox.ack(command.up_to_seq.min(tail), &command.seqs);
                // An empty mailbox does not store an ack floor. So if the ack emptied the mailbox,
                // report its previous tail.
                let ack_floor = if mailbox.is_empty() { tail } else { mailbox.ack_floor() };
                AckReply { status: CommandStatus::Ok, ack_floor, removed }
            })
        })
    }

    #[inline(never)]
    pub(in crate::state) fn purge(&self, context: &ApplyContext, command: &Purge) -> PurgeReply {
        self.users.write(&command.device.user, |user| {
            tabs::forbid_resuming_for(user, context, command.device.device);
            if command.device.device == PRIMARY_DEVICE {
                tabs::for_each_tab(user, |tab| _ = tab.clear_mailbox());
            }
            let Some(mut device) = user.device(command.device.device) else {
                return PurgeReply { status: CommandStatus::Ok, messages: 0, bytes: 0 };
            };
            context.drop_expired(&mut device);
            let removed = device.clear_mailbox();
            if removed.messages > 0 {
                history::record_loss(&mut device, context.format);
            }
            PurgeReply {
                status: CommandStatus::Ok,
                messages: removed.messages,
                bytes: removed.bytes,
            }
        })
    }

    /// Drops expired messages and tabs from the buckets whose time slots have passed between `previous_ms`
    /// and `now_ms`, and cleans up the same buckets of the access table and of the logins.
    pub(in crate::state) fn drop_expired(
        &self,
        previous_ms: u64,
        now_ms: u64,
        rules: &Rules,
        format: u8,
    ) {
        let from = previous_ms / EXPIRY_SLOT_MS;
        let to = now_ms / EXPIRY_SLOT_MS;
        let buckets = USER_BUCKETS as u64;
        // One round visits every bucket, so one round is enough even after a long pause.
        for slot in to.saturating_sub(buckets).max(from)..to {
            let index = usize::try_from((slot + 1) % buckets).unwrap_or(0);
            self.access.write().clean_bucket(index, now_ms, self.users);
            self.primary_logins.write().forget_expired(index, now_ms);
            if self.users.may_have_expired(index, now_ms) {
                let is_affected = |user: UserView<'_>| user.next_expiry_ms() <= now_ms;
                self.users.write_bucket(index, is_affected, |_, user| {
                    tabs::remove_expired_tabs(user, now_ms);
                    user.for_each_device(|device| {
                        let expired = history::drop_expired(device, now_ms, rules, format);
                        self.expired_messages.fetch_add(expired, Ordering::Relaxed);
                    });
                });
            }
        }
    }
}
