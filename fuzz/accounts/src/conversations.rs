//! Two people edit, react, delete and lose their devices. A model applies each action at once. In the
//! end every device must show what the model has, although it got the actions in another order.

use std::collections::{BTreeMap, BTreeSet};

use rand::{RngExt as _, seq::IndexedRandom as _};
use switchboard_core::{
    messenger::{MessageKey, MessengerEvent},
    runtime::ContentCall,
};

use crate::{device::DeviceIndex, world::World};

const EVENTS: usize = 70;
const USERS: [&str; 2] = ["alice", "bob"];
const HOUR_MS: u64 = 3_600_000;

#[derive(Clone, Debug, Default, PartialEq)]
struct ShownMessage {
    /// `None` for a placeholder.
    text: Option<String>,
    reactions: BTreeMap<Vec<u8>, String>,
}

#[derive(Default)]
struct ConversationModel {
    messages: BTreeMap<MessageKey, ShownMessage>,
    /// Every text that a message has had.
    texts: Vec<(MessageKey, String)>,
    timer_seconds: u32,
    /// The index of these is that of [`USERS`].
    removed: [BTreeSet<MessageKey>; 2],
    is_muted: [bool; 2],
    devices: [Vec<DeviceIndex>; 2],
}

/// Runs the conversation of a seed.
///
/// # Errors
/// How a device differs from the model, followed by the events.
pub fn run_conversation(seed: u64) -> Result<(), String> {
    let (mut world, mut model) = (World::new(seed, 10_000, None), ConversationModel::default());
    world.use_few_keys();
    model.devices = USERS.map(|user| {
        let first = world.install(user, None);
        vec![first, world.link(first)]
    });
    model.write(&mut world, 0, model.devices[0][0], "<hello>");
    let safety_number = world.state(model.devices[0][0]).safety_number(b"bob");
    world.kill_probability = if seed.is_multiple_of(2) { 0.03 } else { 0.0 };
    let events: Vec<_> =
        (0..EVENTS).filter_map(|step| model.random_event(&mut world, step)).collect();
    model.settle(&mut world);
    for (side, devices) in model.devices.iter().enumerate() {
        for &device in devices {
            let has_same_keys = world.state(device).safety_number(USERS[1 - side].as_bytes())
                == safety_number
                && !world
                    .events(device)
                    .iter()
                    .any(|it| matches!(it, MessengerEvent::KeyChanged { .. }));
            let result = if has_same_keys {
                model.check(&world, side, device)
            } else {
                Err("a key has changed".to_owned())
            };
            result
                .map_err(|fault| format!("device {device}: {fault}\n  {}", events.join("\n  ")))?;
        }
    }
    Ok(())
}

impl ConversationModel {
    fn settle(&self, world: &mut World) {
        self.devices.iter().flatten().for_each(|device| world.connect(*device));
        (0..2).for_each(|_| world.wait(2 * HOUR_MS));
    }

    fn write(&mut self, world: &mut World, side: usize, device: DeviceIndex, text: &str) {
        let disappears = world.settings(device, USERS[1 - side]).timer_seconds != 0;
        let key = MessageKey {
            from_user: USERS[side].into(),
            message_id: world.send(device, USERS[1 - side], text),
        };
        self.removed.iter_mut().filter(|_| disappears).for_each(|it| _ = it.insert(key.clone()));
        self.texts.push((key.clone(), text.to_owned()));
        self.messages.insert(key, ShownMessage { text: Some(text.to_owned()), ..<_>::default() });
    }

    fn random_event(&mut self, world: &mut World, step: usize) -> Option<String> {
        let side = world.rng.random_range(0..2);
        let device = *self.devices[side].choose(&mut world.rng)?;
        let what = match world.rng.random_range(0..100) {
            0..25 => {
                self.write(world, side, device, &format!("<text {step}>"));
                "writes".to_owned()
            }
            25..35 => {
                world.connect(device);
                "connects".to_owned()
            }
            35..47 => {
                world.disconnect(device);
                "disconnects".to_owned()
            }
            47..50 => {
                world.disconnect(device);
                world.purge(device);
                "is purged".to_owned()
            }
            50..54 => {
                let loses_all = world.rng.random();
                if loses_all {
                    // What only a lost device has cannot come back.
                    self.settle(world);
                }
                let key = world.back_up(device);
                let number =
                    (loses_all && world.rng.random()).then(|| world.state(device).device());
                self.devices[side].extract_if(.., |_| loses_all).for_each(|it| world.lose(it));
                self.devices[side].push(world.recover(USERS[side], number, &key));
                format!("recovers as {number:?}, and has {:?}", self.devices[side])
            }
            _ => {
                let call = self.random_change(world, side, device, format!("<text {step}>"))?;
                world.change(device, call.clone());
                format!("{call:?}")
            }
        };
        Some(format!("{step}: {} on {device} {what}", USERS[side]))
    }

    fn random_change(
        &mut self,
        world: &mut World,
        side: usize,
        device: DeviceIndex,
        text: String,
    ) -> Option<ContentCall> {
        let (user, other) = (USERS[side].as_bytes(), USERS[1 - side]);
        let shown: Vec<_> = Self::read_screen(world, device, other).into_keys().collect();
        let key = shown.choose(&mut world.rng)?.clone();
        let (is_author, message) = (key.from_user == user, self.messages.get_mut(&key)?);
        // A deletion for oneself also drops the text where it is not delivered yet, so all settles first.
        Some(match world.rng.random_range(0..40) {
            0..14 if is_author => {
                self.texts.push((key.clone(), text.clone()));
                message.text = message.text.take().and(Some(text.clone()));
                ContentCall::Edit(key.message_id, text)
            }
            14..19 if is_author => {
                *message = ShownMessage::default();
                ContentCall::DeleteForEveryone(key.message_id)
            }
            19..23 => {
                self.settle(world);
                self.removed[side].insert(key.clone());
                ContentCall::DeleteForMe(key)
            }
            23 => {
                self.settle(world);
                self.removed[side].extend(self.messages.keys().cloned());
                ContentCall::DeleteConversation(other.into())
            }
            24..27 => {
                self.timer_seconds = *[0, 0, 600].choose(&mut world.rng)?;
                ContentCall::SetTimer(other.into(), self.timer_seconds)
            }
            27..30 => {
                self.is_muted[side] ^= true;
                ContentCall::SetMuted(other.into(), self.is_muted[side])
            }
            _ => {
                let emoji = *["👍", "❤️", ""].choose(&mut world.rng)?;
                message.reactions.insert(user.to_vec(), emoji.to_owned());
                message.reactions.retain(|_, it| !it.is_empty() && message.text.is_some());
                ContentCall::React(key, emoji.to_owned())
            }
        })
    }

    /// Leaves out the notices about the timer.
    fn read_screen(
        world: &World,
        device: DeviceIndex,
        other: &str,
    ) -> BTreeMap<MessageKey, ShownMessage> {
        let page = world.page(device, other);
        let messages = page.messages.into_iter().zip(page.annotations);
        let messages = messages
            .filter(|(it, _)| !it.body.text().is_some_and(|text| text.contains("disappear")));
        messages
            .map(|(message, annotations)| {
                let text =
                    message.body.text().filter(|_| !annotations.is_deleted).map(str::to_owned);
                (
                    message.key,
                    ShownMessage {
                        text,
                        reactions: annotations
                            .reactions
                            .into_iter()
                            .map(|it| (it.user, it.emoji))
                            .collect(),
                    },
                )
            })
            .collect()
    }

    fn check(&self, world: &World, side: usize, device: DeviceIndex) -> Result<(), String> {
        let (other, mut expected) = (USERS[1 - side], self.messages.clone());
        expected.retain(|key, _| !self.removed[side].contains(key));
        let (shown, settings) =
            (Self::read_screen(world, device, other), world.settings(device, other));
        if let Some(key) =
            expected.keys().chain(shown.keys()).find(|it| shown.get(it) != expected.get(it))
        {
            return Err(format!("shows {:?} instead of {:?}", shown.get(key), expected.get(key)));
        }
        if (settings.timer_seconds, settings.is_muted) != (self.timer_seconds, self.is_muted[side])
        {
            return Err(format!("has {settings:?}"));
        }
        if !world.page(device, other).marks.is_empty() {
            return Err("shows a gap".to_owned());
        }
        let mut deleted = self
            .texts
            .iter()
            .filter(|(key, _)| expected.get(key).is_none_or(|it| it.text.is_none()));
        deleted
            .find(|(_, text)| world.stores(device, text))
            .map_or(Ok(()), |(_, text)| Err(format!("still stores {text}")))
    }
}
