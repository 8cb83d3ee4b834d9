//! Follows what each device shows, by the true time. Checks that a disappearing message lives for
//! its whole time and no longer, and that nothing blocked or deleted appears.

use std::collections::BTreeMap;

use switchboard_core::messenger::{MessageKey, MessageState};

use super::{
    Side, USERS,
    model::{ConversationModel, Screen, read_screen},
};
use crate::{device::DeviceIndex, world::World};

/// The screens are read after each event, and the turns of an event take a few milliseconds each.
const TOLERANCE_MS: u64 = 30_000;

/// One message on one device.
#[derive(Default)]
struct Appearance {
    /// When it was first there as sent or read.
    seen_at_ms: Option<u64>,
    /// When it must be gone, if it disappears.
    deadline_ms: Option<u64>,
    /// Whether the clock was set ahead since it was seen. That counts like a sleep.
    has_clock_jumped: bool,
    is_deleted: bool,
    is_gone: bool,
}

#[derive(Default)]
struct DeviceLog {
    messages: BTreeMap<MessageKey, Appearance>,
    /// `None` if the clock was never set.
    days_ahead: Option<i64>,
}

#[derive(Default)]
pub(super) struct ScreenLog {
    devices: BTreeMap<DeviceIndex, DeviceLog>,
    /// When a device of each side has first had a message as sent or read.
    first_seen_at_ms: BTreeMap<(Side, MessageKey), u64>,
}

impl ScreenLog {
    pub(super) fn has_seen_wrong_clock(&self) -> bool {
        self.devices.values().any(|it| it.days_ahead.is_some())
    }

    pub(super) fn note_clock(&mut self, device: DeviceIndex, days_ahead: i64) {
        let log = self.devices.entry(device).or_default();
        let is_ahead = days_ahead > log.days_ahead.replace(days_ahead).unwrap_or(0);
        for appearance in log.messages.values_mut() {
            appearance.has_clock_jumped |= is_ahead && appearance.seen_at_ms.is_some();
            appearance.deadline_ms = None;
        }
    }

    /// `has_logged_in`: all connected devices have just logged in, and so know the true time.
    pub(super) fn observe(
        &mut self,
        world: &World,
        model: &ConversationModel,
        has_logged_in: bool,
    ) -> Result<(), String> {
        model.all_devices().try_for_each(|(side, device)| {
            let screen = read_screen(world, side, device);
            let knows_time = has_logged_in && world.devices[device].is_online();
            self.observe_shown(world, model, (side, device), &screen, knows_time)
                .and_then(|()| self.observe_gone(world, model, (side, device), &screen))
                .and_then(|()| {
                    if knows_time { self.check_overdue(world, device, &screen) } else { Ok(()) }
                })
                .map_err(|fault| format!("device {device} {fault}"))
        })
    }

    fn observe_shown(
        &mut self,
        world: &World,
        model: &ConversationModel,
        (side, device): (Side, DeviceIndex),
        screen: &Screen,
        knows_time: bool,
    ) -> Result<(), String> {
        let (log, now_ms) = (self.devices.entry(device).or_default(), world.server.now_ms);
        for (message, annotations) in screen {
            let Some(written) = model.messages.get(&message.key) else { continue };
            let appearance = log.messages.entry(message.key.clone()).or_default();
            if model.is_blocked_for(side, &message.key) {
                return Err(format!("shows {}, which was blocked", written.name));
            }
            if appearance.is_gone || (appearance.is_deleted && !annotations.is_deleted) {
                return Err(format!("shows {} again, which was deleted", written.name));
            }
            let is_kept = written.shown.text.is_some();
            if is_kept && message.body.file().is_some_and(|it| !world.has_file(&it)) {
                return Err(format!("shows {}, but its file is deleted", written.name));
            }
            appearance.is_deleted = annotations.is_deleted;
            if !matches!(message.state, MessageState::Waiting | MessageState::Unread) {
                appearance.seen_at_ms.get_or_insert(now_ms);
                self.first_seen_at_ms.entry((side, message.key.clone())).or_insert(now_ms);
                if written.life_ms > 0 && (knows_time || log.days_ahead.is_none()) {
                    appearance.deadline_ms.get_or_insert(now_ms + written.life_ms);
                }
            }
        }
        Ok(())
    }

    fn observe_gone(
        &mut self,
        world: &World,
        model: &ConversationModel,
        (side, device): (Side, DeviceIndex),
        screen: &Screen,
    ) -> Result<(), String> {
        let log = self.devices.entry(device).or_default();
        for (key, appearance) in log.messages.iter_mut().filter(|it| !it.1.is_gone) {
            appearance.is_gone = screen.iter().all(|it| it.0.key != *key);
            if !appearance.is_gone
                || appearance.has_clock_jumped
                || model.removed[side].contains(key)
            {
                continue;
            }
            let written = &model.messages[key];
            // A new device continues the timer of the device that gave it the message.
            let seen_at_ms = match device >= written.first_later_device {
                true => self.first_seen_at_ms.get(&(side, key.clone())).copied(),
                false => appearance.seen_at_ms,
            };
            let lived_ms = seen_at_ms.map(|at_ms| world.server.now_ms - at_ms);
            if written.life_ms == 0 || lived_ms.is_none_or(|ms| ms + TOLERANCE_MS < written.life_ms)
            {
                return Err(format!("has lost {} after {lived_ms:?} ms", written.name));
            }
        }
        Ok(())
    }

    fn check_overdue(
        &self,
        world: &World,
        device: DeviceIndex,
        screen: &Screen,
    ) -> Result<(), String> {
        let Some(log) = self.devices.get(&device) else { return Ok(()) };
        for (message, _) in screen {
            let deadline_ms = log.messages.get(&message.key).and_then(|it| it.deadline_ms);
            if deadline_ms.is_some_and(|at_ms| at_ms + TOLERANCE_MS < world.server.now_ms) {
                return Err(format!("still shows {:?} after its time", message.body.text()));
            }
        }
        Ok(())
    }

    /// With a right clock, a sleep counts even without a network.
    pub(super) fn check_after_sleep(
        &self,
        world: &World,
        side: Side,
        device: DeviceIndex,
    ) -> Result<(), String> {
        if self.devices.get(&device).is_some_and(|it| it.days_ahead.is_some()) {
            return Ok(());
        }
        let result = self.check_overdue(world, device, &read_screen(world, side, device));
        result.map_err(|fault| format!("device {device} has slept, and {fault}"))
    }

    /// No message vanishes before it has appeared. Call it when all devices have caught up.
    pub(super) fn check_unread(&self, model: &ConversationModel) -> Result<(), String> {
        for (side, device) in model.all_devices() {
            for (key, written) in &model.messages {
                let is_due = written.must_be_unread
                    && written.shown.text.is_some()
                    && key.from_user != USERS[side].as_bytes()
                    && !model.blocked.contains(key);
                if is_due && !self.devices[&device].messages.contains_key(key) {
                    return Err(format!("device {device} has never shown {}", written.name));
                }
            }
        }
        Ok(())
    }
}
