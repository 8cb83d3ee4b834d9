//! Checks that every wake-up has something to show.

use switchboard_api::silent_message;
use switchboard_core::{
    Annotations,
    messenger::{LocalMessage, MessageState},
};

use super::Oracle;
use crate::{
    device::{Device, DeviceIndex},
    server::WakeUp,
};

/// Each check reads whole conversations. So a situation with more texts only counts its wake-ups.
const CHECKED_TEXTS_MAX: usize = 300;

/// The messages of a device's user to `user` that the device shows with their text.
fn read_own_texts(device: &Device, user: &str) -> Vec<LocalMessage> {
    let page = device.page(user);
    let is_text = |(message, annotations): &(LocalMessage, Annotations)| {
        let id = message.key.message_id;
        message.key.from_user == device.user.as_bytes()
            && !annotations.is_deleted
            && silent_message::mark(id) != id
    };
    page.messages
        .into_iter()
        .zip(page.annotations)
        .filter(is_text)
        .map(|(message, _)| message)
        .collect()
}

impl Oracle {
    /// `sender` has just sent the message. The oracle cannot open a repeat, so it accepts any text
    /// that the woken device lacks, or whose receipt had not come when `sender` queued the repeat.
    pub(crate) fn observe_wake_up(
        &mut self,
        wake_up: &WakeUp,
        sender: DeviceIndex,
        devices: &[Device],
    ) {
        let has_ended_wait = self.devices[sender].has_ended_wait;
        let sender = &devices[sender];
        let woken = || devices.iter().enumerate().filter(|(_, it)| it.id() == wake_up.device);
        let Some((index, device)) = woken().next_back() else { return };
        *self.wake_ups.entry(index).or_default() += 1;
        if self.messages.len() > CHECKED_TEXTS_MAX {
            return;
        }
        let texts = read_own_texts(sender, device.user);
        let is_lacking = |text: &LocalMessage| {
            woken().any(|(_, it)| it.page(sender.user).messages.iter().all(|it| it.key != text.key))
        };
        let awaits_receipt = |text: &LocalMessage| {
            [0, sender.number].contains(&text.from_device) && text.state < MessageState::Delivered
        };
        let has_news = if self.messages.iter().any(|it| it.id == wake_up.message_id) {
            texts.iter().any(|it| it.key.message_id == wake_up.message_id)
        } else {
            has_ended_wait || texts.iter().any(awaits_receipt) || texts.iter().rev().any(is_lacking)
        };
        if !has_news {
            self.empty_wake_up.get_or_insert_with(|| {
                let user = sender.user;
                let written = self.messages.len();
                format!("{user} wakes device {index} with nothing to show, after {written} texts")
            });
        }
    }

    pub(crate) fn count_wake_ups(&self, index: DeviceIndex) -> usize {
        self.wake_ups.get(&index).copied().unwrap_or(0)
    }

    pub(crate) fn check_wake_ups(&self) -> Result<(), String> {
        self.empty_wake_up.clone().map_or(Ok(()), Err)
    }
}
