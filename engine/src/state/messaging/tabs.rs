//! Tabs: the shared connections of a user.
//!
//! A tab is a temporary device that stands for the primary one. It has a session and a mailbox of its
//! own, and disappears with its session.
//!
//! | event | effect |
//! |---|---|
//! | a tab is claimed | its mailbox starts as a copy of the primary device's |
//! | the primary device stores a message | each tab gets a copy; a tab without room ends |
//! | a tab acknowledges | the primary device loses the message too, unless it has a session |
//! | the primary device is revoked, purged or removed | so are the tabs |
//! | the user publishes keys | the tabs end, because they have no keys |
//!
//! Fetches, events and fencing work as for any device, and the copies of a message share its body.
//! The gateway draws the tab's number, so a repeated claim names the same tab. By gRPC, the claim
//! names device 0, which a node of 0.7.0 refuses.
//!
//! Rejected alternatives:
//! - Several sessions for one device. They would slow every look-up down.
//! - Readers without a mailbox. They would lose messages when they are slow.
//! - One elected tab. It cannot serve two browsers.

use bytes::Bytes;

use super::{
    user_map::{DeviceView, DeviceWriter, UserView, UserWriter},
    users::{Mailbox, QueuedMessage},
};
use crate::{
    MessageKind, PRIMARY_DEVICE,
    command::{Ack, Enqueue},
    reply::{CommandStatus, DeviceEnqueueReply, EnqueueReply, TabRefusal},
    state::ApplyContext,
};

#[inline]
pub(super) fn has_tabs(user: UserView<'_>) -> bool {
    user.devices().any(DeviceView::is_tab)
}

#[inline]
pub(super) fn is_tab(user: UserView<'_>, number: u16) -> bool {
    number != PRIMARY_DEVICE && user.device(number).is_some_and(DeviceView::is_tab)
}

/// The tab that has connected first.
pub(super) fn find_oldest_tab(user: UserView<'_>) -> Option<DeviceView<'_>> {
    let tabs = user.devices().filter(|device| device.is_tab());
    tabs.min_by_key(|tab| tab.session().map(|session| session.epoch))
}

pub(super) fn check_new_tab(user: UserView<'_>, number: u16) -> Result<(), TabRefusal> {
    if user.has_keys() {
        Err(TabRefusal::UserHasKeys)
    } else if user.has_device(number) {
        Err(TabRefusal::NumberTaken)
    } else {
        Ok(())
    }
}

/// The caller has to give the tab its session.
pub(super) fn add_tab(user: &mut UserWriter<'_>, context: &ApplyContext, number: u16) {
    if let Some(mut primary) = user.device(PRIMARY_DEVICE) {
        context.drop_expired(&mut primary);
    }
    let waiting = user.view().mailbox(PRIMARY_DEVICE).clone();
    let mut tab = user.device_or_insert(number);
    tab.mark_as_tab();
    tab.change_mailbox(|mailbox| *mailbox = waiting);
}

pub(super) fn for_each_tab(
    user: &mut UserWriter<'_>,
    mut change: impl FnMut(&mut DeviceWriter<'_, '_>),
) {
    user.for_each_device(|device| {
        if device.view().is_tab() {
            change(device);
        }
    });
}

/// Ends a tab whose gateway has not asked for that. The reply to the command reports its session.
pub(super) fn end_tab(tab: &mut DeviceWriter<'_, '_>, context: &ApplyContext, name: &Bytes) {
    let session = tab.view().session().map(|it| it.to_session(name, tab.view().number()));
    context.ended_tabs.borrow_mut().extend(session);
    tab.set_offline(context.unix_ms);
    tab.change_mailbox(Mailbox::clear);
}

/// Gives each tab the message of this command, if the primary device has stored it.
#[inline(never)]
pub(super) fn copy_to_tabs(
    user: &mut UserWriter<'_>,
    context: &ApplyContext,
    command: &Enqueue,
    reply: &mut EnqueueReply,
) {
    let seq = context.position.get();
    let Some(message) = user.view().mailbox(PRIMARY_DEVICE).get(seq).copied() else { return };
    for_each_tab(user, |tab| {
        let Some(prev_seq) = push_copy(tab, context, message) else {
            // The tab would have a gap.
            return end_tab(tab, context, &command.to_user);
        };
        let device = tab.view().number();
        let session = tab.view().session().map(|it| it.to_session(&command.to_user, device));
        reply.sessions.extend(session);
        reply.stored.push(DeviceEnqueueReply { device, seq, prev_seq, status: CommandStatus::Ok });
    });
}

/// Returns the seq of the previous message. `None` if the mailbox has no room.
fn push_copy(
    tab: &mut DeviceWriter<'_, '_>,
    context: &ApplyContext,
    message: QueuedMessage,
) -> Option<u64> {
    context.drop_expired(tab);
    tab.change_mailbox(|mailbox| {
        let prev_seq = mailbox.tail();
        if context.rules.drop_oldest && message.kind() == MessageKind::Content {
            mailbox.drop_oldest(message.body_len(), &context.rules);
        }
        if !mailbox.has_room(message.kind(), message.body_len(), &context.rules, context.format) {
            return None;
        }
        mailbox.push(message.with_prev_seq(prev_seq));
        Some(prev_seq)
    })
}

/// Applies the acknowledgement of a tab to the primary device. An exclusive connection has to
/// acknowledge by itself.
#[inline(never)]
pub(super) fn ack_for_primary(user: &mut UserWriter<'_>, ack: &Ack) {
    let up_to_seq = ack.up_to_seq.min(user.view().mailbox(ack.device.device).tail());
    if let Some(mut primary) = user.device(PRIMARY_DEVICE)
        && !primary.view().is_connected()
    {
        primary.change_mailbox(|mailbox| mailbox.ack(up_to_seq, &ack.seqs));
    }
}
