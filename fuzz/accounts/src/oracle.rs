//! Remembers what people have written and seen, and checks the promises against their screens.

mod wake_ups;

use std::collections::{BTreeMap, BTreeSet, HashMap};

use switchboard_core::{
    messenger::{MessageState, MessengerEvent},
    store::MarkKind,
};

use crate::device::{Device, DeviceIndex};

pub(crate) const USERS: [&str; 3] = ["alice", "bob", "carol"];

/// Who has a device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Owner {
    #[default]
    User,
    Nobody,
    Thief,
    /// Somebody who has reset the account with nothing but its login.
    Impostor,
}

#[derive(Default)]
struct DeviceFacts {
    owner: Owner,
    /// The number of messages that had been written when the device was installed.
    installed_after: usize,
    events: Vec<MessengerEvent>,
    /// Devices of any user that this one has known, and those of them that it has seen go.
    known: BTreeSet<(&'static str, u16)>,
    removed: BTreeSet<(&'static str, u16)>,
    /// The users that the device did not know when it said that it may have missed messages.
    unknown_at_loss: BTreeSet<&'static str>,
    has_seen_restore: bool,
    /// Whether a message was delivered or has failed since the device last had nothing to send.
    has_ended_wait: bool,
    has_reported_old_copy: bool,
    /// Whether the device was started from a backup, or another one from a backup of it.
    has_copy: bool,
}

struct WrittenMessage {
    id: [u8; 16],
    text: String,
    writer: DeviceIndex,
    to: &'static str,
    /// Whether the writer knew a key of the recipient.
    had_key: bool,
    /// The devices that the writer knew to be removed.
    removed: BTreeSet<(&'static str, u16)>,
}

/// How the messages of a history have ended.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    /// All messages.
    pub written: u64,
    /// Messages that their writer shows as failed.
    pub failed: u64,
    /// Delivered messages, counted for each device that shows them.
    pub shown: u64,
    /// Likewise, for each device that shows a gap instead.
    pub gaps: u64,
    /// Likewise, for each device that has only said that it may have missed messages.
    pub warned: u64,
    /// Devices that were never copied, but have taken their database for an old copy.
    pub false_alarms: u64,
}

impl Tally {
    /// Adds the counts of another history.
    pub fn add(&mut self, other: &Self) {
        self.written += other.written;
        self.failed += other.failed;
        self.shown += other.shown;
        self.gaps += other.gaps;
        self.warned += other.warned;
        self.false_alarms += other.false_alarms;
    }
}

#[derive(Default)]
pub(crate) struct Oracle {
    devices: Vec<DeviceFacts>,
    messages: Vec<WrittenMessage>,
    /// The messages that a device of each user has shown.
    shown: BTreeSet<(&'static str, [u8; 16])>,
    /// The first message that had two ticks before a device of its recipient showed it.
    early_receipt: Option<String>,
    /// How often each device was due for a wake-up.
    wake_ups: BTreeMap<DeviceIndex, usize>,
    /// The first wake-up that had nothing to show.
    empty_wake_up: Option<String>,
}

/// The states of the messages that a device shows, by conversation and id.
fn read_screen(device: &Device) -> HashMap<(&'static str, [u8; 16]), MessageState> {
    let read_conversation = |user| {
        device.page(user).messages.into_iter().map(move |it| ((user, it.key.message_id), it.state))
    };
    USERS.into_iter().flat_map(read_conversation).collect()
}

/// Whether all devices of its user that show a message have another user key than `device`.
fn is_only_with_other_keys(
    device: &Device,
    devices: &[Device],
    states: &[Option<MessageState>],
) -> bool {
    let own_number = |it: &Device| it.state().safety_number(it.user.as_bytes());
    let mut readers =
        devices.iter().zip(states).filter(|(it, state)| it.user == device.user && state.is_some());
    readers.all(|(reader, _)| own_number(reader) != own_number(device))
}

impl Oracle {
    pub(crate) fn add_device(&mut self) {
        self.devices.push(DeviceFacts { installed_after: self.messages.len(), ..<_>::default() });
    }

    pub(crate) fn owner(&self, index: DeviceIndex) -> Owner {
        self.devices[index].owner
    }

    pub(crate) fn set_owner(&mut self, index: DeviceIndex, owner: Owner) {
        self.devices[index].owner = owner;
    }

    /// A device that was started from a backup has to end with all messages of its original.
    pub(crate) fn continue_device(&mut self, copy: DeviceIndex, original: DeviceIndex) {
        self.devices[copy].installed_after = self.devices[original].installed_after;
        self.devices[copy].has_copy = true;
        self.devices[original].has_copy = true;
    }

    pub(crate) fn events(&self, index: DeviceIndex) -> &[MessengerEvent] {
        &self.devices[index].events
    }

    pub(crate) fn add_message(
        &mut self,
        id: [u8; 16],
        writer: DeviceIndex,
        device: &Device,
        to: &'static str,
        text: &str,
    ) {
        let had_key = device.state().devices(to.as_bytes()).next().is_some();
        let removed = self.devices[writer].removed.clone();
        self.messages.push(WrittenMessage {
            id,
            text: text.to_owned(),
            writer,
            to,
            had_key,
            removed,
        });
    }

    pub(crate) fn observe(&mut self, index: DeviceIndex, device: &mut Device) {
        let facts = &mut self.devices[index];
        let events = std::mem::take(&mut device.events);
        let devices_of =
            |user: &'static str| device.state().devices(user.as_bytes()).map(move |it| (user, it));
        let known: BTreeSet<_> = USERS.into_iter().flat_map(devices_of).collect();
        facts.removed.extend(facts.known.difference(&known));
        facts.known = known;
        for event in &events {
            match event {
                MessengerEvent::CatchingUp { reason } => {
                    facts.has_seen_restore |= reason.contains("server was restored");
                    facts.has_reported_old_copy |= reason.contains("old copy");
                    let unknown = USERS.into_iter().filter(|it| devices_of(it).next().is_none());
                    facts.unknown_at_loss.extend(unknown);
                }
                MessengerEvent::Message(message) => {
                    self.shown.insert((device.user, message.key.message_id));
                }
                MessengerEvent::State { message_id, state: MessageState::Delivered, .. } => {
                    facts.has_ended_wait = true;
                    let message = self.messages.iter().find(|it| it.id == *message_id);
                    let early = message.filter(|it| !self.shown.contains(&(it.to, it.id)));
                    self.early_receipt =
                        self.early_receipt.take().or_else(|| early.map(|it| it.text.clone()));
                }
                MessengerEvent::NotSent { .. } => facts.has_ended_wait = true,
                _ => {}
            }
        }
        facts.has_ended_wait &= device.state().is_sending();
        facts.events.extend(events);
    }

    /// Call it when all devices that people still have are connected and at rest.
    pub(crate) fn check(&self, devices: &[Device]) -> Result<Tally, String> {
        if let Some(text) = &self.early_receipt {
            return Err(format!(
                "`{text}` had two ticks before a device of the recipient showed it"
            ));
        }
        self.check_wake_ups()?;
        let alarmed = self.devices.iter().filter(|it| it.has_reported_old_copy && !it.has_copy);
        let written = self.messages.len() as u64;
        let false_alarms = alarmed.count() as u64;
        let mut tally = Tally { written, false_alarms, ..Tally::default() };
        let screens: Vec<_> = devices.iter().map(read_screen).collect();
        for (position, message) in self.messages.iter().enumerate() {
            let from = devices[message.writer].user;
            let state = |(device, screen): (&Device, &HashMap<_, _>)| {
                let other = if device.user == from { message.to } else { from };
                screen.get(&(other, message.id)).copied()
            };
            let states: Vec<_> = devices.iter().zip(&screens).map(state).collect();
            let checked = self.check_secrecy(position, devices, &states);
            let checked =
                checked.and_then(|()| self.check_delivery(position, devices, &states, &mut tally));
            checked.map_err(|fault| format!("`{}` {fault}; states: {states:?}", message.text))?;
        }
        Ok(tally)
    }

    fn check_secrecy(
        &self,
        position: usize,
        devices: &[Device],
        states: &[Option<MessageState>],
    ) -> Result<(), String> {
        let message = &self.messages[position];
        for (index, facts) in
            self.devices.iter().enumerate().filter(|(it, _)| states[*it].is_some())
        {
            let device = &devices[index];
            if facts.owner == Owner::Thief
                && message.removed.contains(&(device.user, device.number))
            {
                return Err(format!("was read by the removed device {index}"));
            }
            if facts.owner == Owner::Impostor && message.had_key && position < facts.installed_after
            {
                return Err(format!("was read by the unconfirmed key of device {index}"));
            }
        }
        Ok(())
    }

    fn check_delivery(
        &self,
        position: usize,
        devices: &[Device],
        states: &[Option<MessageState>],
        tally: &mut Tally,
    ) -> Result<(), String> {
        let WrittenMessage { writer, to, .. } = self.messages[position];
        let from = devices[writer].user;
        let is_delivered = |state: &Option<MessageState>| {
            matches!(state, Some(MessageState::Delivered | MessageState::Read))
        };
        let has_arrived =
            devices.iter().zip(states).any(|(device, state)| device.user == to && state.is_some());
        if states.iter().any(is_delivered) && !has_arrived {
            return Err("has two ticks, but no device of the recipient shows it".to_owned());
        }
        let is_in_use = |index: DeviceIndex| {
            self.owner(index) == Owner::User
                && devices[index].is_online()
                && devices[index].state().is_linked()
        };
        if !is_in_use(writer) {
            return Ok(());
        }
        tally.failed += u64::from(states[writer] == Some(MessageState::Refused));
        if states[writer] == Some(MessageState::Sent) {
            return Err("has one tick for good".to_owned());
        }
        let has_tick = |it: &DeviceIndex| is_in_use(*it) && states[*it] == Some(MessageState::Sent);
        if states[writer] == Some(MessageState::Refused)
            && !has_arrived
            && let Some(index) = (0..devices.len()).find(has_tick)
        {
            return Err(format!("has failed, but keeps its tick on device {index}"));
        }
        if !is_delivered(&states[writer]) {
            return Ok(());
        }
        for (index, facts) in self.devices.iter().enumerate() {
            let device = &devices[index];
            if !is_in_use(index)
                || ![from, to].contains(&device.user)
                || position < facts.installed_after
            {
                continue;
            }
            let other = if device.user == from { to } else { from };
            // A copy that cannot be decrypted does not show its conversation.
            let mut marks = [other, device.user].into_iter().flat_map(|it| device.page(it).marks);
            let is_on_own_device = (0..devices.len())
                .any(|it| is_in_use(it) && devices[it].user == device.user && states[it].is_some());
            let is_beyond_reach = || {
                facts.unknown_at_loss.contains(other)
                    || (facts.has_seen_restore && is_only_with_other_keys(device, devices, states))
            };
            match states[index] {
                Some(_) => tally.shown += 1,
                None if marks.any(|mark| mark.kind == MarkKind::Gap) => tally.gaps += 1,
                None if is_beyond_reach() && !is_on_own_device => tally.warned += 1,
                // The sender was warned of a key that is not the recipient's.
                None if self.is_only_with_others(devices, states, to) && device.user == to => {}
                None => {
                    return Err(format!(
                        "was delivered, but device {index} shows neither it nor a gap"
                    ));
                }
            }
        }
        Ok(())
    }

    fn is_only_with_others(
        &self,
        devices: &[Device],
        states: &[Option<MessageState>],
        user: &str,
    ) -> bool {
        let mut readers =
            (0..devices.len()).filter(|it| devices[*it].user == user && states[*it].is_some());
        readers.all(|index| self.owner(index) == Owner::Impostor)
    }
}
