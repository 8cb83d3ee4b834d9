//! Tabs: the shared connections of a user.
//!
//! A tab is a temporary device that stands for the primary one. It has a session and a mailbox of its
//! own. From format 11 on, it outlives its session by [`ENDED_TAB_LIFE_MS`], as an *ended tab*.
//!
//! | event | effect |
//! |---|---|
//! | a tab is claimed | its mailbox starts as a copy of the primary device's |
//! | a tab is resumed | it gets a new session, and keeps its mailbox |
//! | the primary device stores a message | each tab gets a copy; a tab without room is removed |
//! | a tab acknowledges | the primary device loses the message too, unless it has a session |
//! | a tab misses a message, or the shard is restored | the tab cannot be resumed |
//! | the primary device is revoked, purged or removed | so are the tabs, and none can be resumed |
//! | the user publishes keys | the tabs are removed, because they have no keys |
//!
//! Look-ups and replies leave ended tabs out. The scan for expired messages removes an expired tab.
//! Until then, commands treat it as absent.
//!
//! Fetches, events and fencing work as for any device, and the copies of a message share its body.
//! The gateway draws the tab's number, so a repeated claim names the same tab. By gRPC, the claim
//! names device 0, which a node of 0.7.0 refuses.
//!
//! Rejected alternatives:
//! - Several sessions for one device. They would slow every look-up down.
//! - Readers without a mailbox. They would lose messages when they are slow.
//! - One elected tab. It cannot serve two browsers.
//! - A new tab under the number that could not be resumed. If that answer were lost, the next attempt
//!   would resume the new tab, and hide the gap.

use bytes::Bytes;

use super::{
    user_map::{DeviceView, DeviceWriter, UserView, UserWriter},
    users::QueuedMessage,
};
use crate::{
    command::{
        Ack, CommandStatus, DeviceEnqueueReply, Enqueue, EnqueueReply, MessageKind, PRIMARY_DEVICE,
        TabRefusal,
    },
    format::FORMAT_RESUMED_TABS,
    limits::ENDED_TAB_LIFE_MS,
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

/// The tab that has ended first, or else the one that has connected first.
pub(super) fn find_dispensable_tab(user: UserView<'_>) -> Option<DeviceView<'_>> {
    let tabs = user.devices().filter(|device| device.is_tab());
    tabs.min_by_key(|tab| (tab.session().map(|session| session.epoch), tab.tab_expiry_ms()))
}

pub(super) fn is_resumable(device: DeviceView<'_>, context: &ApplyContext) -> bool {
    context.has_format(FORMAT_RESUMED_TABS)
        && device.is_tab()
        && !device.is_revoked()
        && !device.is_erased()
        && !device.is_expired_tab(context.now_ms)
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
    user.mark_primary_as_used();
    let waiting = user.view().mailbox(PRIMARY_DEVICE).clone();
    let mut tab = user.device_or_insert(number);
    tab.mark_as_tab();
    tab.change_mailbox(|mailbox| mailbox.replace(waiting));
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

/// Removes a tab whose gateway has not asked for that. The reply to the command reports its session.
pub(super) fn remove_tab(tab: &mut DeviceWriter<'_, '_>, context: &ApplyContext, name: &Bytes) {
    let session = tab.view().session().map(|it| it.to_session(name, tab.view().number()));
    context.ended_tabs.borrow_mut().extend(session);
    discard(tab);
}

/// The end of the command removes a tab that has no session, no expiry and no messages.
fn discard(tab: &mut DeviceWriter<'_, '_>) {
    tab.set_offline(0);
    tab.clear_mailbox();
}

/// Removes an ended tab at once, and any other tab when its session ends. Needs format 11.
pub(super) fn forbid_resuming(tab: &mut DeviceWriter<'_, '_>) {
    if tab.view().is_connected() { tab.set_erased(true) } else { discard(tab) }
}

/// Calls [`forbid_resuming`] for the tab `number`, or for all tabs of the primary device.
pub(super) fn forbid_resuming_for(user: &mut UserWriter<'_>, context: &ApplyContext, number: u16) {
    if context.has_format(FORMAT_RESUMED_TABS) {
        for_each_tab(user, |tab| {
            if [PRIMARY_DEVICE, tab.view().number()].contains(&number) {
                forbid_resuming(tab);
            }
        });
    }
}

pub(super) fn remove_expired_tabs(user: &mut UserWriter<'_>, now_ms: u64) {
    while let Some(number) = find_expired_tab(user.view(), now_ms) {
        user.remove_device(number);
    }
}

fn find_expired_tab(user: UserView<'_>, now_ms: u64) -> Option<u16> {
    user.devices().find(|device| device.is_expired_tab(now_ms)).map(DeviceView::number)
}

/// The tab must have a session.
pub(super) fn end_tab_session(tab: &mut DeviceWriter<'_, '_>, context: &ApplyContext) {
    if is_resumable(tab.view(), context) {
        tab.set_offline(context.unix_ms);
        tab.keep_tab_until(context.now_ms.saturating_add(ENDED_TAB_LIFE_MS));
    } else {
        discard(tab);
    }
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
    let Some(message) = user.view().mailbox(PRIMARY_DEVICE).get(seq).copied() else {
        let was_for_primary = reply.stored.iter().any(|stored| stored.device == PRIMARY_DEVICE);
        // If another device has stored the message, its sender does not repeat it.
        if was_for_primary && reply.status == CommandStatus::Ok {
            forbid_resuming_for(user, context, PRIMARY_DEVICE);
        }
        return;
    };
    for_each_tab(user, |tab| {
        let Some(prev_seq) = push_copy(tab, context, message) else {
            // The tab would have a gap.
            return remove_tab(tab, context, &command.to_user);
        };
        let Some(session) = tab.view().session() else { return };
        let device = tab.view().number();
        reply.sessions.push(session.to_session(&command.to_user, device));
        let status = CommandStatus::Ok;
        reply.stored.push(DeviceEnqueueReply { device, seq, prev_seq, status, is_tab: true });
    });
}

/// Returns the seq of the previous message. `None` if the mailbox has no room.
fn push_copy(
    tab: &mut DeviceWriter<'_, '_>,
    context: &ApplyContext,
    message: QueuedMessage,
) -> Option<u64> {
    context.drop_expired(tab);
    let mut dropped = 0;
    let prev_seq = tab.change_mailbox(|mailbox| {
        let prev_seq = mailbox.tail();
        if context.rules.drop_oldest && message.kind() == MessageKind::Content {
            dropped = mailbox.drop_oldest(message.body_len(), &context.rules);
        }
        if !mailbox.has_room(message.kind(), message.body_len(), &context.rules, context.format) {
            return None;
        }
        mailbox.push(message.with_prev_seq(prev_seq));
        Some(prev_seq)
    });
    if dropped > 0 && context.has_format(FORMAT_RESUMED_TABS) {
        forbid_resuming(tab);
    }
    prev_seq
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
