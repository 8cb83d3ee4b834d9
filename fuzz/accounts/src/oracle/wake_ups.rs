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

/// The newest messages are searched first, so that a long conversation is rarely read whole.
const SEARCHED_MESSAGES: [usize; 2] = [4, usize::MAX];

/// The texts of a device's user among the newest `count` messages with `user`.
fn read_own_texts(device: &Device, user: &str, count: usize) -> Vec<LocalMessage> {
    let page = device.newest(user, count);
    let is_text = |(message, annotations): &(LocalMessage, Annotations)| {
        let id = message.key.message_id;
        message.key.from_user == device.user.as_bytes()
            && !annotations.is_deleted
            && silent_message::mark(id) != id
    };
    page.messages.into_iter().zip(page.annotations).filter(is_text).map(|it| it.0).collect()
}

impl Oracle {
    /// `sender` has just sent the message. The oracle cannot open a repeat, so it accepts any text
    /// that the woken device lacks, or whose receipt `sender` waits for.
    pub(crate) fn observe_wake_up(
        &mut self,
        wake_up: &WakeUp,
        sender: &Device,
        devices: &[Device],
    ) {
        let woken = || devices.iter().enumerate().filter(|(_, it)| it.id() == wake_up.device);
        let Some((index, device)) = woken().next_back() else { return };
        *self.wake_ups.entry(index).or_default() += 1;
        let is_lacking = |text: &LocalMessage| {
            woken().any(|(_, it)| it.page(sender.user).messages.iter().all(|it| it.key != text.key))
        };
        let awaits_receipt = |text: &LocalMessage| {
            text.from_device == sender.number && text.state < MessageState::Delivered
        };
        let is_repeat = !self.messages.iter().rev().any(|it| it.id == wake_up.message_id);
        let has_news = |count| {
            let texts = read_own_texts(sender, device.user, count);
            match is_repeat {
                true => texts.iter().any(awaits_receipt) || texts.iter().rev().any(is_lacking),
                false => texts.iter().any(|it| it.key.message_id == wake_up.message_id),
            }
        };
        if !SEARCHED_MESSAGES.into_iter().any(has_news) {
            self.empty_wake_up.get_or_insert_with(|| {
                let (user, written) = (sender.user, self.messages.len());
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
