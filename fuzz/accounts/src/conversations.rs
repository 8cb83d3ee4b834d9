//! The everyday life of two people: they write, send files, edit, delete, set timers, mute and block,
//! while their devices sleep, close, have wrong clocks and are recovered. A model applies each action
//! at once. In the end every device must show what the model has, although it got the actions in
//! another order.
//!
//! | module | contents |
//! |---|---|
//! | this one | chooses the events |
//! | `model` | what the devices must show in the end |
//! | `screens` | what each device has shown over time: timers, and what must not appear |

mod model;
mod screens;

use rand::{RngExt as _, seq::IndexedRandom as _};
use switchboard_core::{
    messenger::{AccessChange, MessageBody, MessageKey},
    runtime::{Call, ContentCall},
};

use self::{
    model::{ConversationModel, ShownMessage, read_screen},
    screens::ScreenLog,
};
use crate::{device::DeviceIndex, world::World};

const EVENTS: usize = 70;
const USERS: [&str; 2] = ["alice", "bob"];
const LINGER_MS: u64 = 6_000;
const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const TIMERS_SECONDS: [u32; 4] = [0, 0, 600, 5 * 3_600];
const PAUSES_MS: [u64; 4] = [MINUTE_MS, 20 * MINUTE_MS, 2 * HOUR_MS, 8 * HOUR_MS];

/// The index of a user in [`USERS`].
type Side = usize;

struct ConversationHistory {
    world: World,
    model: ConversationModel,
    screens: ScreenLog,
    has_wrong_clocks: bool,
    /// What has happened, for the report of a violation.
    events: Vec<String>,
}

/// Runs the conversation of a seed.
///
/// # Errors
/// The violation of a promise, followed by the events.
pub fn run_conversation(seed: u64) -> Result<(), String> {
    let mut world = World::new(seed, 10_000, None);
    let mut model = ConversationModel::default();
    world.use_few_keys();
    model.devices = USERS.map(|user| {
        let first = world.install(user, None);
        vec![first, world.link(first)]
    });
    let screens = ScreenLog::default();
    let events = Vec::new();
    let has_wrong_clocks = seed.is_multiple_of(3);
    let mut history = ConversationHistory { world, model, screens, has_wrong_clocks, events };
    history.run(seed).map_err(|fault| format!("{fault}\n  {}", history.events.join("\n  ")))
}

impl ConversationHistory {
    fn run(&mut self, seed: u64) -> Result<(), String> {
        let first = self.model.devices[0][0];
        self.write(0, first, false);
        let safety_number = self.world.state(first).safety_number(b"bob");
        self.world.kill_probability = if seed.is_multiple_of(2) { 0.03 } else { 0.0 };
        for _ in 0..EVENTS {
            self.random_event()?;
            self.observe(false)?;
        }
        self.settle()?;
        for side in 0..2 {
            self.check_mute(side)?;
        }
        for (side, device) in self.model.all_devices() {
            self.read(side, device);
        }
        (0..2).try_for_each(|_| self.wait(8 * HOUR_MS))?;
        self.model.check(&self.world, safety_number.as_ref())
    }

    fn observe(&mut self, has_logged_in: bool) -> Result<(), String> {
        self.world.oracle.check_wake_ups()?;
        self.screens.observe(&self.world, &self.model, has_logged_in)
    }

    /// Call it before the time jumps. Devices hide some messages for a few seconds, and would
    /// otherwise hide them for the whole jump.
    fn linger(&mut self) -> Result<(), String> {
        self.observe(false)?;
        self.world.pause(LINGER_MS);
        self.observe(false)
    }

    fn wait(&mut self, ms: u64) -> Result<(), String> {
        self.linger()?;
        self.world.wait(ms);
        self.observe(true)
    }

    /// Connects all devices, and gives them the time to repair their losses.
    fn settle(&mut self) -> Result<(), String> {
        self.model.all_devices().for_each(|(_, device)| self.world.connect(device));
        self.model.away_in_block.clear();
        (0..2).try_for_each(|_| self.wait(2 * HOUR_MS))?;
        self.screens.check_unread(&self.model)
    }

    fn describe(&mut self, side: Side, device: DeviceIndex, what: &str) {
        self.events.push(format!("{}: {} on {device} {what}", self.events.len(), USERS[side]));
    }

    /// A text that no other message has.
    fn new_text(&self) -> String {
        format!("<text {}>", self.model.texts.len())
    }

    fn write(&mut self, side: Side, device: DeviceIndex, may_close: bool) -> MessageKey {
        let to = USERS[1 - side];
        let text = self.new_text();
        let life_ms = u64::from(self.world.settings(device, to).timer_seconds) * 1_000;
        let (how, message_id) = match self.world.rng.random_range(0..8) {
            0 if may_close => {
                let changes_timer = !self.screens.has_seen_wrong_clock() && self.world.rng.random();
                let meanwhile = changes_timer.then(|| self.random_timer(side));
                self.describe(side, device, &format!("has a file wait during {meanwhile:?}"));
                ("with a queued file", self.world.queue_file(device, to, &text, meanwhile))
            }
            0 | 1 => ("with a file", self.world.send_file(device, to, &text)),
            2 if may_close => {
                let message_id = self.world.new_message_id();
                let world = &mut self.world;
                world.oracle.add_message(message_id, device, &world.devices[device], to, &text);
                let to_user = to.into();
                let body = MessageBody::Text(text.clone());
                world.call_and_close(device, Call::Send { message_id, to_user, body });
                ("and closes", message_id)
            }
            _ => ("as a text", self.world.send(device, to, &text)),
        };
        self.describe(side, device, &format!("writes {text} {how}, to live {life_ms} ms"));
        let key = MessageKey { from_user: USERS[side].into(), message_id };
        self.model.add(key.clone(), text, device, life_ms);
        key
    }

    fn read(&mut self, side: Side, device: DeviceIndex) {
        self.model.note_reading(side, &read_screen(&self.world, side, device));
        let on_all_devices = self.world.rng.random_ratio(3, 4);
        self.world.show(device, USERS[1 - side], on_all_devices);
    }

    fn random_event(&mut self) -> Result<(), String> {
        let side = self.world.rng.random_range(0..2);
        let device = self.random_device(side);
        let pause_ms = PAUSES_MS[self.world.rng.random_range(0..PAUSES_MS.len())];
        let what = match self.world.rng.random_range(0..100) {
            0..24 => {
                self.write(side, device, true);
                return Ok(());
            }
            24..33 => {
                self.world.connect(device);
                "connects".to_owned()
            }
            33..40 => {
                self.world.disconnect(device);
                "disconnects".to_owned()
            }
            40..43 => {
                self.world.restart(device);
                "starts again without a network".to_owned()
            }
            43..49 => {
                self.read(side, device);
                "reads".to_owned()
            }
            49..52 => {
                self.describe(side, device, &format!("waits {} min", pause_ms / MINUTE_MS));
                return self.wait(pause_ms);
            }
            52..56 => {
                self.describe(side, device, &format!("sleeps {} min", pause_ms / MINUTE_MS));
                self.linger()?;
                self.world.sleep(device, pause_ms);
                return self.screens.check_after_sleep(&self.world, side, device);
            }
            56..61 if self.has_wrong_clocks => {
                let days = [-400, -1, 0, 1, 400][self.world.rng.random_range(0..5)];
                self.screens.note_clock(side, device, days);
                self.world.set_clock(device, days);
                format!("gets a clock that is {days} days ahead")
            }
            61..64 => {
                self.purge(side, device);
                return Ok(());
            }
            64..67 => return self.recover(side, device),
            67..69 => return self.block(side, device),
            69..71 => {
                self.world.skip(device, USERS[1 - side]);
                "scrolls past its messages".to_owned()
            }
            _ => return self.random_change(side, device),
        };
        self.describe(side, device, &what);
        Ok(())
    }

    fn random_device(&mut self, side: Side) -> DeviceIndex {
        *self.model.devices[side].choose(&mut self.world.rng).expect("a user has a device")
    }

    fn purge(&mut self, side: Side, device: DeviceIndex) {
        self.describe(side, device, "is purged");
        self.world.disconnect(device);
        self.world.purge(device);
        self.screens.note_loss(device);
        self.model.note_loss(side);
        // The notice of the unblock may be lost. Only another device of the user can repeat it.
        if self.model.away_in_block.remove(&device) {
            let others = self.model.devices[side].iter().filter(|it| **it != device);
            others.chain([&device]).for_each(|it| self.world.connect(*it));
            self.describe(side, device, "connects after its user's other devices");
        }
    }

    fn recover(&mut self, side: Side, device: DeviceIndex) -> Result<(), String> {
        let loses_all = self.world.rng.random();
        self.describe(side, device, &format!("makes a backup; loses all devices: {loses_all}"));
        if loses_all {
            // What only a lost device has cannot come back.
            self.settle()?;
        }
        let world = &mut self.world;
        let devices = &mut self.model.devices[side];
        let key = world.back_up(device);
        let number = (loses_all && world.rng.random()).then(|| world.state(device).device());
        devices.extract_if(.., |_| loses_all).for_each(|it| world.lose(it));
        let new = world.recover(USERS[side], number, &key);
        devices.push(new);
        self.screens.note_loss(new);
        self.model.note_loss(side);
        self.describe(side, new, &format!("is recovered as {number:?}"));
        Ok(())
    }

    /// The other user writes during a block, and may change the timer. After the block, one message
    /// in either direction must bring the two timers together.
    fn block(&mut self, side: Side, device: DeviceIndex) -> Result<(), String> {
        let other_side = 1 - side;
        let other = USERS[1 - side];
        self.describe(side, device, "blocks");
        self.settle()?;
        let bystander = self.random_device(side);
        let writer = self.random_device(other_side);
        if bystander != device {
            self.world.disconnect(bystander);
            self.model.away_in_block.insert(bystander);
            self.describe(side, bystander, "is away");
        }
        self.world.call(device, Call::ChangeAccess(AccessChange::Block(other.into())));
        for _ in 0..self.world.rng.random_range(1..4) {
            let key = self.write(other_side, writer, false);
            self.model.blocked.insert(key);
        }
        if self.world.rng.random() {
            let call = self.random_timer(other_side);
            self.describe(other_side, writer, &format!("{call:?}"));
            self.world.change(writer, call);
        }
        self.wait(MINUTE_MS)?;
        self.describe(side, device, "unblocks");
        self.world.call(device, Call::ChangeAccess(AccessChange::Unblock(other.into())));
        self.wait(MINUTE_MS)?;
        let (next_side, next) =
            if self.world.rng.random() { (side, device) } else { (other_side, writer) };
        // The answer to an outdated timer is not stored. After a kill, it takes a further message.
        let kill_probability = std::mem::take(&mut self.world.kill_probability);
        self.write(next_side, next, false);
        self.world.kill_probability = kill_probability;
        let seconds = self.world.settings(device, other).timer_seconds;
        if seconds != self.model.timer_seconds {
            return Err(format!("device {device} has a timer of {seconds} s after a message"));
        }
        // Each further device learns the timer with the next message to it.
        self.write(other_side, writer, false);
        Ok(())
    }

    fn random_timer(&mut self, side: Side) -> ContentCall {
        let choice = self.world.rng.random_range(0..TIMERS_SECONDS.len());
        self.model.timer_seconds = TIMERS_SECONDS[choice];
        ContentCall::SetTimer(USERS[1 - side].into(), self.model.timer_seconds)
    }

    fn random_change(&mut self, side: Side, device: DeviceIndex) -> Result<(), String> {
        let choice = self.world.rng.random_range(0..40);
        // A deletion for oneself also drops the text where it is not delivered yet. With wrong
        // clocks, the later change wins only if its device knew the earlier one.
        if (19..23).contains(&choice) || self.screens.has_seen_wrong_clock() {
            let was_online = self.world.devices[device].is_online();
            self.describe(side, device, "lets all devices catch up");
            self.settle()?;
            if !was_online {
                self.world.disconnect(device);
            }
        }
        let Some(call) = self.choose_change(choice, side, device) else { return Ok(()) };
        let closes = self.world.rng.random_ratio(1, 6);
        let what = match &call {
            ContentCall::Edit(_, text) => format!("edits a message to {text}"),
            call => format!("{call:?}"),
        };
        self.describe(side, device, &format!("{what}; closes: {closes}"));
        let call = Call::Content(self.world.new_message_id(), call);
        if closes {
            self.world.call_and_close(device, call)
        } else {
            self.world.call(device, call)
        }
        Ok(())
    }

    fn choose_change(
        &mut self,
        choice: u32,
        side: Side,
        device: DeviceIndex,
    ) -> Option<ContentCall> {
        let user = USERS[side].as_bytes();
        let other = USERS[1 - side];
        let text = self.new_text();
        self.world.wake(device);
        let shown = read_screen(&self.world, side, device);
        let key = shown.choose(&mut self.world.rng)?.0.key.clone();
        let is_author = key.from_user == user;
        let message = self.model.messages.get_mut(&key)?;
        Some(match choice {
            // If a deletion for this user is still on its way here, it may drop the edit unsent.
            0..14 if is_author && !self.model.removed[side].contains(&key) => {
                message.shown.text = message.shown.text.take().and(Some(text.clone()));
                self.model.texts.push((key.clone(), text.clone()));
                ContentCall::Edit(key.message_id, text)
            }
            14..19 if is_author => {
                message.shown = ShownMessage::default();
                ContentCall::DeleteForEveryone(key.message_id)
            }
            19..22 => {
                self.model.removed[side].insert(key.clone());
                ContentCall::DeleteForMe(key)
            }
            22 => {
                self.model.clear(side);
                ContentCall::DeleteConversation(other.into())
            }
            23..29 => self.random_timer(side),
            29..32 => {
                self.model.is_muted[side] ^= true;
                ContentCall::SetMuted(other.into(), self.model.is_muted[side])
            }
            _ => {
                let emoji = *["👍", "❤️", ""].choose(&mut self.world.rng)?;
                let ShownMessage { text, reactions } = &mut message.shown;
                reactions.insert(user.to_vec(), emoji.to_owned());
                reactions.retain(|_, it| !it.is_empty() && text.is_some());
                ContentCall::React(key, emoji.to_owned())
            }
        })
    }

    /// A text wakes a device unless its conversation is muted.
    fn check_mute(&mut self, side: Side) -> Result<(), String> {
        let device = self.random_device(side);
        let writer = self.random_device(1 - side);
        let before = self.world.count_wake_ups(device);
        self.write(1 - side, writer, false);
        let is_woken = self.world.count_wake_ups(device) > before;
        let is_muted = self.model.is_muted[side];
        if is_woken == is_muted {
            Err(format!("device {device} is woken: {is_woken}; it has muted: {is_muted}"))
        } else {
            Ok(())
        }
    }
}
