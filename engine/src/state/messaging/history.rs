//! Keeps the [`MailboxHistory`](crate::state::MailboxHistory) of a device: what it has acknowledged or lost.

use super::{
    user_map::{DeviceView, DeviceWriter},
    users::QueuedMessage,
};
use crate::{
    command::{Ack, MessageKind, Rules},
    format::replayed::FORMAT_LISTED_DEVICES,
};

/// False if the device has no keys, or if the shard's `format` has no histories.
#[inline]
pub(super) fn has_history(device: DeviceView<'_>, format: u8) -> bool {
    device.has_keys() && u32::from(format) >= FORMAT_LISTED_DEVICES
}

/// Whether the message counts in the mailbox's history: only content with the longest ttl does.
fn is_in_history(message: &QueuedMessage, rules: &Rules) -> bool {
    message.kind() == MessageKind::Content && u64::from(message.ttl_ms) >= rules.ttl_ms_max
}

pub(super) fn record_loss(device: &mut DeviceWriter<'_, '_>, format: u8) {
    if has_history(device.view(), format) {
        device.change_history(|history| history.losses = history.losses.wrapping_add(1));
    }
}

/// Adds an acknowledgement to the history. Its messages must still be in the mailbox.
pub(super) fn record_ack(device: &mut DeviceWriter<'_, '_>, ack: &Ack, rules: &Rules, format: u8) {
    if !has_history(device.view(), format) {
        return;
    }
    let acknowledged = device.view().mailbox().select(ack);
    let seq = acknowledged.filter(|it| is_in_history(it, rules)).map(|it| it.seq()).max();
    device.change_history(|history| {
        history.acknowledged_epoch = history.acknowledged_epoch.max(ack.epoch);
        history.acknowledged_seq = history.acknowledged_seq.max(seq.unwrap_or(0));
    });
}

/// Drops the expired messages of a device, records their loss, and returns their number.
pub(in crate::state) fn drop_expired(
    device: &mut DeviceWriter<'_, '_>,
    now_ms: u64,
    rules: &Rules,
    format: u8,
) -> u64 {
    let mailbox = device.view().mailbox();
    if mailbox.next_expiry_ms() > now_ms {
        return 0;
    }
    if mailbox.expired(now_ms).any(|message| is_in_history(message, rules)) {
        record_loss(device, format);
    }
    device.change_mailbox(|mailbox| mailbox.drop_expired(now_ms))
}
