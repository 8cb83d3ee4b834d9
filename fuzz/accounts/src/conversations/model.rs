//! What two people have done, and what each of their devices must show in the end.

use std::collections::{BTreeMap, BTreeSet};

use switchboard_core::{
    Annotations, SafetyNumber,
    messenger::{LocalMessage, MessageKey, MessengerEvent},
};

use super::{Side, USERS};
use crate::{device::DeviceIndex, world::World};

/// The messages on a device, oldest first.
pub(super) type Screen = Vec<(LocalMessage, Annotations)>;

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ShownMessage {
    /// `None` for a placeholder.
    pub(super) text: Option<String>,
    pub(super) reactions: BTreeMap<Vec<u8>, String>,
}

pub(super) struct ModelMessage {
    pub(super) shown: ShownMessage,
    /// The text that it was written with, to name it in a report.
    pub(super) name: String,
    writer: DeviceIndex,
    /// Later messages have higher numbers.
    number: usize,
    /// The timer at the moment of sending. 0: it stays.
    pub(super) life_ms: u64,
    /// Whether its recipient has had it on a screen.
    pub(super) is_read: bool,
    /// Whether all devices of its recipient must show it, because the recipient has not read it.
    pub(super) must_be_unread: bool,
}

/// Arrays have an item for each side.
#[derive(Default)]
pub(super) struct ConversationModel {
    pub(super) messages: BTreeMap<MessageKey, ModelMessage>,
    /// Every text that a message has had.
    pub(super) texts: Vec<(MessageKey, String)>,
    pub(super) timer_seconds: u32,
    /// The messages that were sent during a block.
    pub(super) blocked: BTreeSet<MessageKey>,
    /// The devices that have missed a whole block, and may not have connected since.
    pub(super) away_in_block: BTreeSet<DeviceIndex>,
    pub(super) removed: [BTreeSet<MessageKey>; 2],
    has_cleared: [bool; 2],
    pub(super) is_muted: [bool; 2],
    pub(super) devices: [Vec<DeviceIndex>; 2],
}

/// The timer that a message is the notice of.
fn timer_of(message: &LocalMessage) -> Option<u32> {
    match message.body.text()? {
        "(turned disappearing messages off)" => Some(0),
        text => text
            .strip_prefix("(set messages to disappear after ")?
            .strip_suffix(" s)")?
            .parse()
            .ok(),
    }
}

/// Leaves out the notices of the timer.
pub(super) fn read_screen(world: &World, side: Side, device: DeviceIndex) -> Screen {
    let page = world.page(device, USERS[1 - side]);
    let messages = page.messages.into_iter().zip(page.annotations);
    messages.filter(|(message, _)| timer_of(message).is_none()).collect()
}

impl ShownMessage {
    fn new((message, annotations): &(LocalMessage, Annotations)) -> Self {
        let reactions = annotations.reactions.iter().map(|it| (it.user.clone(), it.emoji.clone()));
        let text =
            if annotations.is_deleted { None } else { message.body.text().map(str::to_owned) };
        Self { text, reactions: reactions.collect() }
    }
}

impl ConversationModel {
    pub(super) fn all_devices(&self) -> impl Iterator<Item = (Side, DeviceIndex)> + use<> {
        let sides = self.devices.clone().into_iter().enumerate();
        sides.flat_map(|(side, devices)| devices.into_iter().map(move |device| (side, device)))
    }

    pub(super) fn add(&mut self, key: MessageKey, text: String, writer: DeviceIndex, life_ms: u64) {
        let message = ModelMessage {
            shown: ShownMessage { text: Some(text.clone()), ..<_>::default() },
            name: text.clone(),
            writer,
            number: self.texts.len(),
            life_ms,
            is_read: false,
            must_be_unread: true,
        };
        self.texts.push((key.clone(), text));
        self.messages.insert(key, message);
    }

    pub(super) fn note_reading(&mut self, side: Side, screen: &Screen) {
        for (message, _) in screen {
            let is_received = message.key.from_user != USERS[side].as_bytes();
            if is_received && let Some(written) = self.messages.get_mut(&message.key) {
                written.must_be_unread = false;
                written.is_read = true;
            }
        }
    }

    /// A device of this side may lack messages. They may have disappeared at their sender before it
    /// asks for them.
    pub(super) fn note_loss(&mut self, side: Side) {
        for (key, message) in &mut self.messages {
            if key.from_user != USERS[side].as_bytes() {
                message.must_be_unread = false;
            }
        }
    }

    pub(super) fn clear(&mut self, side: Side) {
        self.removed[side].extend(self.messages.keys().cloned());
        self.has_cleared[side] = true;
    }

    pub(super) fn is_blocked_for(&self, side: Side, key: &MessageKey) -> bool {
        self.blocked.contains(key) && key.from_user != USERS[side].as_bytes()
    }

    /// Call it when all devices have shown everything, and all timers have ended.
    pub(super) fn check(
        &self,
        world: &World,
        safety_number: Option<&SafetyNumber>,
    ) -> Result<(), String> {
        self.all_devices().try_for_each(|(side, device)| {
            let number = world.state(device).safety_number(USERS[1 - side].as_bytes());
            let is_change = |it: &MessengerEvent| matches!(it, MessengerEvent::KeyChanged { .. });
            if number.as_ref() != safety_number || world.events(device).iter().any(is_change) {
                return Err(format!("device {device}: a key has changed"));
            }
            let screen = read_screen(world, side, device);
            self.check_messages(world, side, device, &screen)
                .and_then(|()| self.check_order(&screen))
                .and_then(|()| self.check_settings(world, side, device))
                .map_err(|fault| format!("device {device} {fault}"))
        })
    }

    fn check_messages(
        &self,
        world: &World,
        side: Side,
        device: DeviceIndex,
        screen: &Screen,
    ) -> Result<(), String> {
        for (key, message) in &self.messages {
            let is_gone = message.life_ms > 0
                || self.removed[side].contains(key)
                || self.is_blocked_for(side, key);
            let expected = if is_gone { None } else { Some(&message.shown) };
            let shown = screen.iter().find(|(shown, _)| shown.key == *key).map(ShownMessage::new);
            if shown.as_ref() != expected {
                return Err(format!("shows {} as {shown:?}, not {expected:?}", message.name));
            }
            // An edit that is sent after a block waits unseen for its message, until the author
            // deletes that.
            let has_waiting_edit = self.is_blocked_for(side, key) && message.shown.text.is_some();
            let count = if has_waiting_edit { 1 } else { usize::MAX };
            let mut texts = self.texts.iter().filter(|(text_key, _)| text_key == key).take(count);
            if expected.is_none_or(|it| it.text.is_none())
                && let Some((_, text)) = texts.find(|(_, text)| world.stores(device, text))
            {
                return Err(format!("still stores {text}"));
            }
        }
        if let Some((unknown, _)) =
            screen.iter().find(|(shown, _)| !self.messages.contains_key(&shown.key))
        {
            return Err(format!("shows {:?}, which nobody has written", unknown.body.text()));
        }
        if world.page(device, USERS[1 - side]).marks.is_empty() {
            Ok(())
        } else {
            Err("shows a gap".to_owned())
        }
    }

    /// The messages of one device stand in the order in which they were written.
    fn check_order(&self, screen: &Screen) -> Result<(), String> {
        let mut last_by_writer = BTreeMap::new();
        for message in screen.iter().map(|(shown, _)| &self.messages[&shown.key]) {
            let last = last_by_writer.insert(message.writer, message);
            if let Some(last) = last.filter(|it| it.number > message.number) {
                return Err(format!("shows {} before {}", last.name, message.name));
            }
        }
        Ok(())
    }

    fn check_settings(&self, world: &World, side: Side, device: DeviceIndex) -> Result<(), String> {
        let other = USERS[1 - side];
        let settings = world.settings(device, other);
        if (settings.timer_seconds, settings.is_muted) != (self.timer_seconds, self.is_muted[side])
        {
            return Err(format!("has {settings:?}"));
        }
        let noticed = world.page(device, other).messages.iter().rev().find_map(timer_of);
        if self.has_cleared[side] || noticed.unwrap_or(0) == self.timer_seconds {
            Ok(())
        } else {
            Err(format!("last names the timer {noticed:?}, but has {settings:?}"))
        }
    }
}
