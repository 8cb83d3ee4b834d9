//! The rules that several commands share: which devices a user has, and which of them get a message.
//!
//! If the user has a signed list, it decides:
//!
//! | device | encrypted messages | other messages | at the limit of devices |
//! |---|---|---|---|
//! | listed | yes | yes | makes room after a long absence, unless it is the primary |
//! | *unlinked*: has keys, and is not listed | no | no | makes room |
//! | has no keys, and is not listed | no | yes | makes room if nothing waits for it |
//! | primary, not listed, and has not logged in | no | no | |
//!
//! Without a list, every device gets them, except an *unused* primary device. That is one whose user
//! began with another device. It becomes used by a login, a tab or keys, and when no other device is left.
//! `primary_logins` shows whether a user began with a primary device that is no longer stored.

use smallvec::SmallVec;

use super::{
    tabs::find_dispensable_tab,
    user_map::{DeviceView, UserView},
    users::Mailbox,
};
use crate::{
    command::{Ack, MessageKind, PRIMARY_DEVICE, Rules},
    limits::UNLINKED_DEVICE_IDLE_MS,
};

/// The stored devices that get a message for all devices, and an unused primary device if it is stored.
/// `is_for_list`: the message was encrypted for the listed devices.
#[inline]
pub(super) fn list_receivers(user: UserView<'_>, is_for_list: bool) -> SmallVec<[u16; 16]> {
    let receivers = user.devices().filter(|it| is_receiver(*it, is_for_list));
    receivers.map(DeviceView::number).collect()
}

fn is_skipped(user: UserView<'_>, number: u16) -> bool {
    number == PRIMARY_DEVICE && user.skips_primary()
}

/// A tab gets only copies.
fn is_receiver(device: DeviceView<'_>, is_for_list: bool) -> bool {
    if device.is_tab() {
        return false;
    }
    !device.is_unlisted() || (!is_for_list && !device.has_keys() && device.last_seen_ms() > 0)
}

/// True if the user has used any of the stored devices.
pub(super) fn has_used_device(user: UserView<'_>, now_ms: u64) -> bool {
    user.devices().any(|device| {
        if device.is_tab() {
            !device.is_expired_tab(now_ms)
        } else if device.number() == PRIMARY_DEVICE {
            device.last_seen_ms() > 0 || device.has_keys() || device.has_push_token()
        } else {
            !device.is_erased()
        }
    })
}

/// The tab that has to end before `number` can be claimed: the one that holds this number, or
/// another one at the limit of devices.
#[inline]
pub(super) fn find_tab_to_replace<'a>(
    user: UserView<'a>,
    number: u16,
    rules: &Rules,
) -> Option<DeviceView<'a>> {
    if let Some(device) = user.device(number) {
        return device.is_tab().then_some(device);
    }
    if user.has_device(number) || user.device_count() < usize::from(rules.devices_max) {
        return None;
    }
    find_dispensable_tab(user)
}

/// True if a message that `ack` names can come to its device again: another mailbox has it, and would
/// pass it on to a new device or tab with that number. See [`DeviceRemovals::messages_for_new_device`].
pub(in crate::state) fn may_inherit_again(user: UserView<'_>, ack: &Ack) -> bool {
    let number = ack.device.device;
    if number == PRIMARY_DEVICE {
        return false;
    }
    let may_become_tab = user.device(number).is_none_or(DeviceView::is_tab);
    let passes_on = |other: DeviceView<'_>| match other.number() {
        PRIMARY_DEVICE => may_become_tab || other.last_seen_ms() == 0,
        // A signed list overrules the mark, but may leave with the device.
        _ => user.is_primary_unused() && !other.is_tab(),
    };
    let mut others = user.devices().filter(|other| other.number() != number);
    others.any(|other| passes_on(other) && has_named_message(other.mailbox(), ack))
}

/// True if `mailbox` has a message with one of the seqs that `ack` names.
pub(in crate::state) fn has_named_message(mailbox: &Mailbox, ack: &Ack) -> bool {
    mailbox.iter().next().is_some_and(|oldest| oldest.seq() <= ack.up_to_seq)
        || ack.seqs.iter().any(|seq| mailbox.get(*seq).is_some())
}

/// The devices that a claim removes. It decides first, so that the user keeps a record meanwhile.
#[derive(Debug, Default)]
pub(super) struct DeviceRemovals {
    pub(super) numbers: SmallVec<[u16; 8]>,
}

impl DeviceRemovals {
    /// Selects the unlinked devices that have been away for long, except the one that `claims`.
    #[inline]
    pub(super) fn of_unlinked(user: UserView<'_>, claims: u16, now_ms: u64) -> Self {
        let mut removals = Self::default();
        for device in user.devices().filter(|it| it.is_unlisted() && !it.is_connected()) {
            let is_old = device.last_seen_ms().saturating_add(UNLINKED_DEVICE_IDLE_MS) <= now_ms;
            if device.has_keys() && is_old && device.number() != claims {
                removals.numbers.push(device.number());
            }
        }
        removals
    }

    /// Leaves out tabs.
    fn remaining<'a>(&self, user: UserView<'a>) -> impl Iterator<Item = DeviceView<'a>> {
        user.devices().filter(|it| !it.is_tab() && !self.numbers.contains(&it.number()))
    }

    /// Checks that the user may have this device. At the limit, a new device evicts one that was never
    /// linked, or else the one that has been idle for the longest time. Returns the number of the
    /// evicted device, or 0. `None` if no device can make room.
    #[inline]
    pub(super) fn admit(
        &mut self,
        user: UserView<'_>,
        number: u16,
        now_ms: u64,
        rules: &Rules,
    ) -> Option<u16> {
        let has_room = || user.device_count() - self.numbers.len() < usize::from(rules.devices_max);
        if user.has_device(number) || has_room() {
            return Some(0);
        }
        let has_nothing_to_lose = |it: DeviceView<'_>| {
            it.is_unlisted() && (it.has_keys() || !(it.has_messages() || it.has_push_token()))
        };
        let evicted = self.longest_idle(user, has_nothing_to_lose).or_else(|| {
            let since_ms = now_ms.checked_sub(rules.device_idle_ms)?;
            self.longest_idle(user, |it| {
                it.number() != PRIMARY_DEVICE && it.last_seen_ms() <= since_ms
            })
        })?;
        self.numbers.push(evicted);
        Some(evicted)
    }

    /// The candidate that has been without a session for the longest time. Ties go to the lowest number.
    fn longest_idle(
        &self,
        user: UserView<'_>,
        is_candidate: impl Fn(DeviceView<'_>) -> bool,
    ) -> Option<u16> {
        let idle = self.remaining(user).filter(|it| !it.is_connected() && is_candidate(*it));
        idle.min_by_key(|device| device.last_seen_ms()).map(DeviceView::number)
    }

    /// The messages for all devices that no remaining device has acknowledged, if the primary device has
    /// not logged in. Those of the primary device stay there too, because the shard may have forgotten
    /// its last login.
    pub(super) fn messages_for_new_device(&self, user: UserView<'_>) -> Mailbox {
        let mut mailbox = Mailbox::default();
        let receivers = || self.remaining(user).filter(move |it| !is_skipped(user, it.number()));
        let Some(first) = receivers().next() else { return mailbox };
        let is_new_primary =
            first.number() == PRIMARY_DEVICE && first.last_seen_ms() == 0 && !first.has_keys();
        if !is_new_primary && !user.skips_primary() {
            return mailbox;
        }
        for message in first.mailbox().iter() {
            let is_for_all = message.kind() == MessageKind::Content && !message.is_for_one_device();
            let mut others = receivers().skip(1);
            if is_for_all && others.all(|it| it.mailbox().get(message.seq()).is_some()) {
                mailbox.push(*message);
            }
        }
        mailbox
    }
}
