//! Mailbox commands and reads: messages are enqueued, acknowledged, purged and fetched.
//!
//! The queue itself is [`Mailbox`].
//!
//! `Ack` removes the messages that a device has received. `Purge` empties a mailbox.

mod enqueue;
mod read;

use super::{history, users::Mailbox};
use crate::{
    AccessPolicy,
    command::{Ack, Purge},
    reply::{AckReply, CommandStatus, PurgeReply},
    state::{ApplyContext, ReplicatedState},
};

pub use read::MailboxStat;

/// The checks that differ between the three commands that store a message.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::state) struct EnqueueChecks {
    /// Set if the message was encrypted for the devices in the user's signed list.
    pub(in crate::state) device_list_version: Option<u64>,
    /// Set if the recipient's policy and the sender's share apply.
    pub(in crate::state) default_policy: Option<AccessPolicy>,
}

impl ReplicatedState {
    pub(in crate::state) fn ack(&self, context: &ApplyContext, command: &Ack) -> AckReply {
        self.users.write_hashed(&command.device.user, context.hashes.user, |user| {
            let Some(mut device) = user.device(command.device.device) else {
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
            let Some(mut device) = user.device(command.device.device) else {
                return PurgeReply { status: CommandStatus::Ok, messages: 0, bytes: 0 };
            };
            context.drop_expired(&mut device);
            let removed = device.change_mailbox(Mailbox::clear);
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
}
