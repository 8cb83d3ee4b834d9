//! Follows what each device shows, by the true time. Checks that nothing blocked or deleted
//! appears, and the three rules of disappearing messages:
//!
//! 1. A message lives by the timer under which it was sent: for that whole time, and no longer.
//! 2. Its time starts when its user has seen it. Until then no clock removes it.
//! 3. What has run out for a user appears on no other device of that user, not even for a moment.

use std::collections::BTreeMap;

use switchboard_core::messenger::{MessageKey, MessageState, MessengerEvent};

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
    /// When it must be gone, if it disappears.
    deadline_ms: Option<u64>,
    is_deleted: bool,
    is_gone: bool,
}

/// One message that one user has sent or seen.
#[derive(Default)]
struct UserTimer {
    started_at_ms: u64,
    /// When it must be gone on all devices. Set once a device that knows this has been connected.
    deadline_ms: Option<u64>,
    /// Whether a clock of the user was set ahead since the start. That counts like a sleep.
    has_clock_jumped: bool,
}

#[derive(Default)]
struct DeviceLog {
    messages: BTreeMap<MessageKey, Appearance>,
    /// `None` if the clock was never set.
    days_ahead: Option<i64>,
    events_checked: usize,
    /// True if the device may lack notices, which only the user's other devices can repeat.
    has_losses: bool,
}

#[derive(Default)]
pub(super) struct ScreenLog {
    devices: BTreeMap<DeviceIndex, DeviceLog>,
    timers: BTreeMap<(Side, MessageKey), UserTimer>,
}

fn is_overdue(deadline_ms: Option<u64>, world: &World) -> bool {
    deadline_ms.is_some_and(|at_ms| at_ms + TOLERANCE_MS < world.server.now_ms)
}

impl ScreenLog {
    pub(super) fn has_seen_wrong_clock(&self) -> bool {
        self.devices.values().any(|it| it.days_ahead.is_some())
    }

    pub(super) fn note_clock(&mut self, side: Side, device: DeviceIndex, days_ahead: i64) {
        let log = self.devices.entry(device).or_default();
        let is_ahead = days_ahead > log.days_ahead.replace(days_ahead).unwrap_or(0);
        for appearance in log.messages.values_mut() {
            appearance.deadline_ms = None;
        }
        for ((owner, _), timer) in &mut self.timers {
            timer.has_clock_jumped |= is_ahead && *owner == side;
        }
    }

    pub(super) fn note_loss(&mut self, device: DeviceIndex) {
        self.devices.entry(device).or_default().has_losses = true;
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
            self.check_shared_timers(world, model, (side, device), &screen, knows_time)
                .and_then(|()| {
                    self.observe_shown(world, model, (side, device), &screen, knows_time)
                })
                .and_then(|()| self.observe_gone(world, model, (side, device), &screen))
                .and_then(|()| {
                    if knows_time { self.check_overdue(world, device, &screen) } else { Ok(()) }
                })
                .map_err(|fault| format!("device {device} {fault}"))?;
            if world.devices[device].is_online() {
                self.share_deadlines(side, device);
            }
            Ok(())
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
        let log = self.devices.entry(device).or_default();
        let now_ms = world.server.now_ms;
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
            if annotations.expires_at_ms.is_some() != (written.life_ms > 0) {
                return Err(format!(
                    "shows {} with another timer than it was sent with",
                    written.name
                ));
            }
            if written.life_ms == 0
                || matches!(message.state, MessageState::Waiting | MessageState::Unread)
            {
                continue;
            }
            let is_received = message.key.from_user != USERS[side].as_bytes();
            if is_received && is_kept && !written.is_read {
                return Err(format!("has started the timer of {} unseen", written.name));
            }
            let started = UserTimer { started_at_ms: now_ms, ..UserTimer::default() };
            self.timers.entry((side, message.key.clone())).or_insert(started);
            if knows_time || log.days_ahead.is_none() {
                appearance.deadline_ms.get_or_insert(now_ms + written.life_ms);
            }
        }
        Ok(())
    }

    /// Checks rule 3. Call it before the screen is recorded.
    fn check_shared_timers(
        &mut self,
        world: &World,
        model: &ConversationModel,
        (side, device): (Side, DeviceIndex),
        screen: &Screen,
        knows_time: bool,
    ) -> Result<(), String> {
        let log = self.devices.entry(device).or_default();
        let are_all_online = model.devices[side].iter().all(|it| world.devices[*it].is_online());
        let has_caught_up = knows_time && (are_all_online || !log.has_losses);
        let events = &world.events(device)[log.events_checked..];
        log.events_checked += events.len();
        let announced = events.iter().filter_map(|event| match event {
            MessengerEvent::Message(message) => Some(message),
            _ => None,
        });
        let shown = screen.iter().map(|(message, _)| message);
        let checked = shown.filter(|it| has_caught_up || !log.messages.contains_key(&it.key));
        for message in checked.chain(announced) {
            let Some(timer) = self.timers.get(&(side, message.key.clone())) else { continue };
            let written = &model.messages[&message.key];
            if written.shown.text.is_some() && is_overdue(timer.deadline_ms, world) {
                return Err(format!("shows {}, which has run out for its user", written.name));
            }
        }
        Ok(())
    }

    /// A connected device has told the user's other devices of its timers.
    fn share_deadlines(&mut self, side: Side, device: DeviceIndex) {
        for (key, appearance) in &self.devices[&device].messages {
            if let Some(timer) = self.timers.get_mut(&(side, key.clone())) {
                timer.deadline_ms = timer.deadline_ms.or(appearance.deadline_ms);
            }
        }
    }

    fn observe_gone(
        &mut self,
        world: &World,
        model: &ConversationModel,
        (side, device): (Side, DeviceIndex),
        screen: &Screen,
    ) -> Result<(), String> {
        let log = self.devices.entry(device).or_default();
        for (key, appearance) in
            log.messages.iter_mut().filter(|(_, appearance)| !appearance.is_gone)
        {
            appearance.is_gone = screen.iter().all(|(shown, _)| shown.key != *key);
            let timer = self.timers.get(&(side, key.clone()));
            if !appearance.is_gone
                || timer.is_some_and(|timer| timer.has_clock_jumped)
                || model.removed[side].contains(key)
            {
                continue;
            }
            let written = &model.messages[key];
            let lived_ms = timer.map(|timer| world.server.now_ms - timer.started_at_ms);
            if lived_ms.is_none_or(|ms| ms + TOLERANCE_MS < written.life_ms) {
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
            if is_overdue(deadline_ms, world) {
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
