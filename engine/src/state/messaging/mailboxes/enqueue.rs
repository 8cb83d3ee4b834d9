//! `Enqueue`: appends a message to the mailbox of one device or of all devices of a user.
//!
//! With the rule `drop_oldest`:
//! - Content is dropped in the step that stores the new message, so the mailbox never exceeds its
//!   limit. Content never displaces receipts, and receipts displace nothing.
//! - A body that does not fit an empty mailbox is refused, and drops nothing.
//! - The id of a dropped message stays remembered, so a repeat is not stored again.

use smallvec::SmallVec;

use super::{EnqueueChecks, ShardMailboxes};
use crate::{
    command::{
        ALL_DEVICES, CommandStatus, DeviceEnqueueReply, Enqueue, EnqueueReply, MessageKind,
        PRIMARY_DEVICE, RecordRef, Reply, ValueReply,
    },
    format::{FORMAT_UNUSED_PRIMARY, replayed::FORMAT_MESSAGES_FOR_ONE_DEVICE},
    limits::EXPIRY_MS_MAX,
    state::{
        ApplyContext, SenderAccess,
        messaging::{
            access::reserve_share,
            dedup::MessageIdHash,
            device_rules::list_receivers,
            history::{has_history, record_loss},
            tabs,
            user_map::{DeviceWriter, UserWriter},
            users::QueuedMessage,
        },
    },
};

impl ShardMailboxes<'_> {
    pub(in crate::state) fn enqueue(
        &self,
        context: &ApplyContext,
        command: &Enqueue,
        checks: EnqueueChecks<'_>,
        record: RecordRef,
    ) -> Reply {
        // No policy applies to receipts, because a user may write to a user who may not answer.
        let policy =
            if command.kind == MessageKind::Content { checks.default_policy } else { None };
        let access = self.access.read().sender_access(&command.to_user, &command.from.user, policy);
        let hash = |format| MessageIdHash::of(&context.dedup_key, command, format);
        let id = context.hashes.message_id.unwrap_or_else(|| hash(context.format));
        let dedup = self.dedup.lock();
        let original_seq = dedup.seq_of(&id).or_else(|| {
            // While the window has the mark of a format change, it may have ids as format 1 hashed them.
            dedup.seq_of(&MessageIdHash::FORMAT_CHANGE)?;
            dedup.seq_of(&hash(1))
        });
        drop(dedup);
        if let Some(seq) = original_seq {
            let mut reply = self.build_duplicate_reply(context, command, seq);
            if access != SenderAccess::Granted {
                reply.stored.clear();
                reply.sessions.clear();
            }
            if access == SenderAccess::Blocked && reply.enqueued_at_ms == 0 {
                reply.enqueued_at_ms = self.access.read().discarded_at_ms(seq);
            }
            return Reply::Enqueued(reply);
        }
        if access == SenderAccess::NotAllowed {
            return Reply::NotAllowed;
        }
        let deadline = checks.deadline.map(|it| self.values.admit_deadline(it, context));
        let deadline = match deadline.transpose() {
            Ok(deadline) => deadline,
            Err(outcome) => return Reply::Value(ValueReply::new(outcome, 0)),
        };
        let reply = self.users.write_hashed(&command.to_user, context.hashes.user, |user| {
            if checks.device_list_version.is_some_and(|it| it != user.view().device_list_version())
            {
                return EnqueueReply::refused(CommandStatus::Fenced);
            }
            self.enqueue_to_user(user, context, command, checks, access, record)
        });
        // If no mailbox accepted the message, its id is not remembered, so that the sender can
        // retry with the same id.
        if reply.status == CommandStatus::Ok {
            let seq = context.position.get();
            self.dedup.lock().insert(id, seq, context.now_ms, &context.rules);
            if let Some(deadline) = deadline
                && access != SenderAccess::Blocked
            {
                self.values.set_deadline(deadline);
            }
        }
        Reply::Enqueued(reply)
    }

    /// Builds the reply to a duplicate. The reply lists the mailboxes that still contain the
    /// original message. It also lists the sessions, so that the retrying caller can still push the
    /// message.
    fn build_duplicate_reply(
        &self,
        context: &ApplyContext,
        command: &Enqueue,
        seq: u64,
    ) -> EnqueueReply {
        self.users.read(&command.to_user, |user| {
            let mut reply = EnqueueReply::refused(CommandStatus::Duplicate);
            for device in user.devices() {
                let is_addressed =
                    [ALL_DEVICES, device.login_number()].contains(&command.to_device);
                if !is_addressed || device.is_ended_tab() {
                    continue;
                }
                let session =
                    device.session().map(|s| s.to_session(&command.to_user, device.number()));
                reply.sessions.extend(session);
                let original = device.mailbox().get(seq).filter(|m| !m.is_expired(context.now_ms));
                if let Some(message) = original {
                    reply.enqueued_at_ms = message.enqueued_at_ms();
                    reply.expires_at_ms = message.expires_at_ms();
                    reply.stored.push(DeviceEnqueueReply {
                        device: device.number(),
                        seq,
                        prev_seq: 0,
                        status: CommandStatus::Duplicate,
                        is_tab: device.is_tab(),
                    });
                }
            }
            reply
        })
    }

    fn enqueue_to_user(
        &self,
        user: &mut UserWriter<'_>,
        context: &ApplyContext,
        command: &Enqueue,
        checks: EnqueueChecks<'_>,
        access: SenderAccess,
        record: RecordRef,
    ) -> EnqueueReply {
        let is_for_list = checks.device_list_version.is_some();
        let numbers: SmallVec<[u16; 16]> = if command.to_device == ALL_DEVICES {
            let skips_primary = user.view().skips_primary()
                && self.primary_logins.read().is_complete(context.now_ms);
            // If nothing is stored in a new record, it is removed again after the command.
            if user.view().has_device(PRIMARY_DEVICE) && !skips_primary {
                user.device_or_insert(PRIMARY_DEVICE);
            }
            let mut receivers = list_receivers(user.view(), is_for_list);
            if skips_primary {
                receivers.retain(|number| *number != PRIMARY_DEVICE);
            }
            receivers
        } else if user.view().has_device(command.to_device)
            && !tabs::is_tab(user.view(), command.to_device)
        {
            SmallVec::from_slice(&[command.to_device])
        } else {
            return EnqueueReply::refused(CommandStatus::Invalid);
        };
        let ttl_ms = match command.ttl_ms {
            0 => context.rules.ttl_ms_max,
            ttl_ms => ttl_ms.min(context.rules.ttl_ms_max),
        };
        let expires_at_ms = context.now_ms.saturating_add(ttl_ms).min(EXPIRY_MS_MAX);
        let build_message = |prev_seq, shortening_ms: u64| {
            let ttl_ms = u32::try_from(ttl_ms.saturating_sub(shortening_ms)).unwrap_or(u32::MAX);
            let expires_at_ms = expires_at_ms.saturating_sub(shortening_ms);
            let kind = command.kind;
            let len = command.body.len();
            QueuedMessage::in_log(
                context.position,
                prev_seq,
                expires_at_ms,
                ttl_ms,
                kind,
                record,
                len,
            )
        };
        if numbers.is_empty() {
            return EnqueueReply::refused(CommandStatus::Invalid);
        }
        let mut reply = EnqueueReply::refused(CommandStatus::MailboxFull);
        if access == SenderAccess::Blocked {
            self.access.write().record_discard(context);
            let status = CommandStatus::Ok;
            let enqueued_at_ms = context.now_ms;
            return EnqueueReply { status, enqueued_at_ms, expires_at_ms, ..reply };
        }
        let has_shares = checks.default_policy.is_some();
        for number in numbers {
            let device = &mut user.device_or_insert(number);
            let (device_reply, dropped) =
                self.enqueue_to_device(device, context, command, has_shares, build_message);
            reply.dropped = reply.dropped.saturating_add(dropped);
            if device_reply.status == CommandStatus::Ok {
                reply.status = CommandStatus::Ok;
                reply.enqueued_at_ms = context.now_ms;
                reply.expires_at_ms = expires_at_ms;
            }
            if let Some(session) = device.view().session() {
                reply.sessions.push(session.to_session(&command.to_user, number));
            }
            reply.stored.push(device_reply);
        }
        if tabs::has_tabs(user.view()) {
            tabs::copy_to_tabs(user, context, command, &mut reply);
        }
        reply
    }

    /// Enqueues the message for one device. Returns the device's reply and the number of older messages
    /// dropped to make room.
    fn enqueue_to_device(
        &self,
        device: &mut DeviceWriter<'_, '_>,
        context: &ApplyContext,
        command: &Enqueue,
        has_shares: bool,
        build_message: impl Fn(u64, u64) -> QueuedMessage,
    ) -> (DeviceEnqueueReply, u32) {
        let number = device.view().number();
        let body_len = command.body.len();
        context.drop_expired(device);
        // A gateway acknowledges a device's own copy without delivering it. A ttl that is 1 ms shorter
        // keeps such a message out of the history of the mailbox.
        let is_own = has_history(device.view(), context.format)
            && command.from.device == number
            && command.from.user == command.to_user;
        let status = CommandStatus::MailboxFull;
        let mut reply =
            DeviceEnqueueReply { device: number, seq: 0, prev_seq: 0, status, is_tab: false };
        let dropped = device.change_mailbox(|mailbox| {
            // Read the tail before dropping messages. Gateways compare `prev_seq` with the seq that they
            // delivered last, even if that message is dropped now.
            let prev_seq = mailbox.tail();
            let (has_share, mut dropped) = if has_shares {
                reserve_share(self.access, context, command, number, mailbox)
            } else {
                (true, 0)
            };
            if has_share && context.rules.drop_oldest && command.kind == MessageKind::Content {
                dropped += mailbox.drop_oldest(body_len, &context.rules);
            }
            if has_share && mailbox.has_room(command.kind, body_len, &context.rules, context.format)
            {
                let mut message = build_message(prev_seq, is_own.into());
                if needs_mark_for_one_device(context, command) {
                    message.mark_for_one_device();
                }
                mailbox.push(message);
                reply.seq = context.position.get();
                reply.prev_seq = prev_seq;
                reply.status = CommandStatus::Ok;
            }
            dropped
        });
        if dropped > 0
            || (reply.status != CommandStatus::Ok && command.kind == MessageKind::Content)
        {
            record_loss(device, context.format);
        }
        (reply, dropped)
    }
}

/// True if a new device could inherit the message from its mailbox, and must not.
fn needs_mark_for_one_device(context: &ApplyContext, command: &Enqueue) -> bool {
    if context.has_format(FORMAT_UNUSED_PRIMARY) {
        command.kind == MessageKind::Content && command.to_device != ALL_DEVICES
    } else {
        context.has_format(FORMAT_MESSAGES_FOR_ONE_DEVICE) && command.is_for_primary_alone()
    }
}
