//! What people and operators can do.

mod everyday;

use std::num::NonZeroUsize;

use bytes::Bytes;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use switchboard_core::{
    ConversationSettings, MessengerState,
    messenger::{LocalMessage, MessageBody, MessageState, MessengerEvent},
    runtime::{Call, ContentCall},
    store::Page,
};
use switchboard_engine::{
    DeviceId, MessageKind, Rules,
    internal::{Command, Enqueue, Purge},
};

use crate::{
    device::{Device, DeviceIndex},
    oracle::{Oracle, Owner, Tally},
    rows::MemoryRows,
    server::{PlantedBug, Server, ServerBackup},
};

/// Devices that are still busy after this many turns will never rest.
const TURNS_MAX: usize = 200_000;

/// A server, and all devices that people have ever had.
pub struct World {
    pub(crate) server: Server,
    pub(crate) devices: Vec<Device>,
    pub(crate) oracle: Oracle,
    pub(crate) rng: StdRng,
    /// Chooses the turns of the devices. It is separate, so that a seed keeps its events when devices
    /// send other frames.
    turn_rng: StdRng,
    /// The probability that a device is killed in its turn.
    pub kill_probability: f64,
    /// Devices have this many times fewer one-time keys than real ones.
    key_divisor: NonZeroUsize,
    device_backups: Vec<Option<MemoryRows>>,
    server_backup: Option<ServerBackup>,
}

impl World {
    /// Creates a server whose mailboxes hold this many messages.
    #[must_use]
    pub fn new(seed: u64, mailbox_messages_max: u32, planted: Option<PlantedBug>) -> Self {
        let rules = Rules { mailbox_messages_max, ..Rules::default() };
        Self {
            server: Server::new(1_800_000_000_000, rules, planted),
            devices: Vec::new(),
            oracle: Oracle::default(),
            rng: StdRng::seed_from_u64(seed),
            turn_rng: StdRng::seed_from_u64(!seed),
            kill_probability: 0.0,
            key_divisor: NonZeroUsize::MIN,
            device_backups: Vec::new(),
            server_backup: None,
        }
    }

    /// Gives the devices that start from now on five one-time keys, which is quicker and lets them
    /// run out.
    pub fn use_few_keys(&mut self) {
        self.key_divisor = const { NonZeroUsize::new(20).unwrap() };
    }

    /// Lets all devices work until none has anything left to do.
    ///
    /// # Panics
    /// If they never rest.
    pub fn run(&mut self) {
        for _ in 0..TURNS_MAX {
            let count = self.devices.len();
            let mut is_busy = false;
            let first = self.turn_rng.random_range(0..count.max(1));
            for index in (0..count).map(|turn| (first + turn) % count) {
                if self.devices[index].is_online() {
                    is_busy |= self.take_turn(index);
                }
            }
            if !is_busy {
                return;
            }
            self.server.now_ms += 1;
        }
        panic!("the devices never rest");
    }

    fn take_turn(&mut self, index: DeviceIndex) -> bool {
        let device = &mut self.devices[index];
        // A kill loses either the frames that have just arrived, or those that were to be sent.
        #[allow(clippy::if_same_then_else, reason = "the order of the calls differs")]
        let is_busy = if self.turn_rng.random() {
            device.exchange_frames(&mut self.server) || device.transact(None, self.server.now_ms)
        } else {
            device.transact(None, self.server.now_ms) || device.exchange_frames(&mut self.server)
        };
        self.oracle.observe(index, device);
        for wake_up in std::mem::take(&mut self.server.wake_ups) {
            self.oracle.observe_wake_up(&wake_up, index, &self.devices);
        }
        if is_busy && self.turn_rng.random_bool(self.kill_probability) {
            self.restart(index);
            self.devices[index].connect(&mut self.server);
        }
        is_busy
    }

    /// The application is killed, and starts without a connection.
    pub fn restart(&mut self, index: DeviceIndex) {
        let rows = std::mem::take(&mut self.devices[index].rows);
        let Device { user, number, clock_ahead_ms, .. } = self.devices[index];
        let now_ms = self.server.now_ms.saturating_add_signed(clock_ahead_ms);
        self.devices[index] = Device::open(user, number, rows, now_ms, self.key_divisor);
        self.devices[index].clock_ahead_ms = clock_ahead_ms;
    }

    fn open_device(&self, user: &'static str, number: u16, rows: MemoryRows) -> Device {
        Device::open(user, number, rows, self.server.now_ms, self.key_divisor)
    }

    /// Makes a call of the application, and lets all devices work.
    pub fn call(&mut self, index: DeviceIndex, call: Call) {
        self.devices[index].transact(Some(call), self.server.now_ms);
        self.oracle.observe(index, &mut self.devices[index]);
        self.run();
    }

    /// Installs the application, and connects. Without a number, the device gets an unused one.
    pub fn install(&mut self, user: &'static str, number: Option<u16>) -> DeviceIndex {
        let number = number.unwrap_or(1_000 + self.devices.len() as u16);
        self.add_device(self.open_device(user, number, MemoryRows::default()))
    }

    fn add_device(&mut self, device: Device) -> DeviceIndex {
        self.devices.push(device);
        self.device_backups.push(None);
        self.oracle.add_device();
        self.connect(self.devices.len() - 1);
        self.devices.len() - 1
    }

    /// Installs the application on a further device, and links it.
    pub fn link(&mut self, by: DeviceIndex) -> DeviceIndex {
        let new = self.install(self.devices[by].user, None);
        self.connect(by);
        self.call(by, Call::Link(self.state(new).link_code()));
        new
    }

    /// Starts again with a new key on a new device.
    pub fn reset(&mut self, user: &'static str, number: Option<u16>) -> DeviceIndex {
        let new = self.install(user, number);
        self.call(new, Call::ResetAccount);
        new
    }

    /// Somebody who has only the login of a user resets the account.
    pub fn impersonate(&mut self, user: &'static str) -> DeviceIndex {
        let new = self.install(user, None);
        if !self.state(new).is_linked() {
            self.oracle.set_owner(new, Owner::Impostor);
            self.call(new, Call::ResetAccount);
        }
        new
    }

    /// Somebody who has only the login of a user tries to remove a device.
    ///
    /// # Errors
    /// The server's refusal.
    pub fn remove_without_key(&mut self, index: DeviceIndex) -> Result<(), String> {
        self.server.remove_with_forged_list(&self.devices[index].id())
    }

    /// Connects a device, and lets all devices work.
    pub fn connect(&mut self, index: DeviceIndex) {
        self.devices[index].connect(&mut self.server);
        self.run();
    }

    /// Takes a device offline.
    pub fn disconnect(&mut self, index: DeviceIndex) {
        self.devices[index].disconnect(&mut self.server);
    }

    /// From now on, exactly these users have a cell that is cut off from the others.
    pub fn cut_off(&mut self, users: &[&'static str]) {
        self.server.cut_off = users.to_vec();
    }

    /// Sets the clock of a device.
    pub fn set_clock(&mut self, index: DeviceIndex, days_ahead: i64) {
        self.devices[index].clock_ahead_ms = days_ahead * 86_400_000;
    }

    /// The device is gone for good.
    pub fn lose(&mut self, index: DeviceIndex) {
        self.disconnect(index);
        self.oracle.set_owner(index, Owner::Nobody);
    }

    /// A thief has the device, and may connect it.
    pub fn steal(&mut self, index: DeviceIndex) {
        self.disconnect(index);
        self.oracle.set_owner(index, Owner::Thief);
    }

    /// Returns the id of the message.
    pub fn send(&mut self, from: DeviceIndex, to: &'static str, text: &str) -> [u8; 16] {
        self.send_body(from, to, MessageBody::Text(text.to_owned()))
    }

    /// Like [`Self::send`], for a text of any kind.
    pub fn send_body(
        &mut self,
        from: DeviceIndex,
        to: &'static str,
        body: MessageBody,
    ) -> [u8; 16] {
        let text = body.text().unwrap_or_default();
        let message_id = self.new_message_id();
        self.oracle.add_message(message_id, from, &self.devices[from], to, text);
        self.call(from, Call::Send { message_id, to_user: to.into(), body });
        message_id
    }

    pub(crate) fn new_message_id(&mut self) -> [u8; 16] {
        let mut message_id: [u8; 16] = self.rng.random();
        message_id[..6].copy_from_slice(&self.server.now_ms.to_be_bytes()[2..]);
        message_id[6] = 0x70;
        self.server.now_ms += 1;
        message_id
    }

    /// Makes a call about content or recovery, and lets all devices work.
    pub fn change(&mut self, index: DeviceIndex, call: ContentCall) {
        let id = self.new_message_id();
        self.call(index, Call::Content(id, call));
    }

    /// Connects, brings the backup up to date, and returns the recovery key.
    ///
    /// # Panics
    /// If the backup fails.
    pub fn back_up(&mut self, index: DeviceIndex) -> String {
        self.connect(index);
        self.change(index, ContentCall::BackUp { new_key: false });
        let status = self.state(index).recovery_status();
        assert_eq!((status.is_busy, status.failure), (false, None));
        status.key.expect("recovery is on")
    }

    /// Installs the application, and enters a recovery key before the first login.
    pub fn recover(&mut self, user: &'static str, number: Option<u16>, key: &str) -> DeviceIndex {
        let number = number.unwrap_or(1_000 + self.devices.len() as u16);
        let mut device = self.open_device(user, number, MemoryRows::default());
        let restore = Call::Content(self.new_message_id(), ContentCall::Restore(key.to_owned()));
        device.transact(Some(restore), self.server.now_ms);
        self.add_device(device)
    }

    /// The settings of a conversation on a device.
    #[must_use]
    pub fn settings(&self, index: DeviceIndex, user: &str) -> ConversationSettings {
        self.devices[index].settings(user)
    }

    /// Whether any row or record of a device has a text.
    #[must_use]
    pub fn stores(&self, index: DeviceIndex, text: &str) -> bool {
        self.devices[index].rows.contains(text.as_bytes())
    }

    /// The encrypted parts of all backups, by their ids.
    pub fn backup_parts(&mut self) -> &mut std::collections::BTreeMap<Bytes, Bytes> {
        &mut self.server.parts
    }

    /// Stores a body for all devices of a user, as a back end or a faulty client does.
    pub fn send_bytes(&mut self, from: &'static str, to: &'static str, body: &[u8]) {
        let message_id = self.rng.random();
        let kind = MessageKind::Content;
        let from = DeviceId::new(from, 1);
        let body = Bytes::copy_from_slice(body);
        let message =
            Enqueue { to_user: to.into(), to_device: 0, message_id, from, ttl_ms: 0, kind, body };
        self.server.enqueue(message, None);
        self.run();
    }

    /// The person reads a conversation.
    pub fn read(&mut self, index: DeviceIndex, user: &str) {
        self.show(index, user, true);
    }

    /// Shows a conversation. Without `on_all_devices`, it stays unread on the user's other devices.
    pub fn show(&mut self, index: DeviceIndex, user: &str, on_all_devices: bool) {
        let messages = self.page(index, user).messages.into_iter();
        let unread = messages.filter(|message| message.state == MessageState::Unread);
        let message_ids = unread.map(|message| message.key.message_id).collect();
        self.call(index, Call::Show { from_user: user.into(), message_ids, on_all_devices });
    }

    /// The person compares the safety number, and confirms a new key unless it is an impostor's.
    pub fn confirm(&mut self, index: DeviceIndex, user: &str) {
        self.call(index, Call::LookUp(user.into()));
        let known: Vec<u16> = self.state(index).devices(user.as_bytes()).collect();
        let is_false = self.devices.iter().enumerate().any(|(other, device)| {
            let is_known = device.user == user && known.contains(&device.number);
            is_known && self.oracle.owner(other) == Owner::Impostor
        });
        if !is_false {
            self.call(index, Call::ConfirmKey(user.into()));
        }
    }

    /// Lets time pass. Connected devices work once a week and at the end.
    pub fn wait(&mut self, mut ms: u64) {
        while ms > 0 {
            let step_ms = ms.min(7 * 86_400_000);
            self.server.now_ms += step_ms;
            ms -= step_ms;
            self.server.apply(&Command::Tick);
            // No connection lasts that long.
            self.devices
                .iter_mut()
                .filter(|it| it.is_online())
                .for_each(|it| it.connect(&mut self.server));
            self.run();
        }
    }

    /// Copies the database of a device.
    pub fn back_up_device(&mut self, index: DeviceIndex) {
        self.device_backups[index] = Some(self.devices[index].rows.clone());
    }

    /// Starts the last backup of a device as a further one. `None` if there is no backup.
    pub fn start_backup(&mut self, index: DeviceIndex) -> Option<DeviceIndex> {
        let rows = self.device_backups[index].clone()?;
        let old = &self.devices[index];
        Some(self.add_device(self.open_device(old.user, old.number, rows)))
    }

    /// The operator makes a backup of the server.
    pub fn back_up_server(&mut self) {
        self.server_backup = Some(self.server.state.clone());
    }

    /// The operator restores the last backup, if there is one. Connected devices connect again.
    pub fn restore_server(&mut self) {
        let Some(backup) = self.server_backup.clone() else { return };
        let online: Vec<_> =
            (0..self.devices.len()).filter(|it| self.devices[*it].is_online()).collect();
        online.iter().for_each(|index| self.disconnect(*index));
        self.server.restore(&backup);
        online.into_iter().for_each(|index| self.connect(index));
    }

    /// The operator empties the mailbox of a device.
    pub fn purge(&mut self, index: DeviceIndex) {
        let device = self.devices[index].id();
        let reason = Bytes::new();
        self.server.apply(&Command::Purge(Purge { device, reason }));
    }

    /// The back end removes a device.
    pub fn remove_by_back_end(&mut self, index: DeviceIndex) {
        self.disconnect(index);
        self.server.remove_device(self.devices[index].id());
    }

    /// The operator erases a user, who gives up all devices.
    pub fn erase(&mut self, user: &'static str) {
        let devices: Vec<_> =
            (0..self.devices.len()).filter(|it| self.devices[*it].user == user).collect();
        devices.into_iter().for_each(|index| self.lose(index));
        self.server.erase(user);
    }

    /// Checks the promises. All devices that people still have must be connected.
    ///
    /// # Errors
    /// Describes the first violation.
    pub fn check(&self) -> Result<Tally, String> {
        self.oracle.check(&self.devices)
    }

    /// What a device knows.
    #[must_use]
    pub fn state(&self, index: DeviceIndex) -> &MessengerState {
        self.devices[index].state()
    }

    /// A whole conversation on a device.
    #[must_use]
    pub fn page(&self, index: DeviceIndex, user: &str) -> Page {
        self.devices[index].page(user)
    }

    /// The texts of a conversation on a device.
    #[must_use]
    pub fn texts(&self, index: DeviceIndex, user: &str) -> Vec<String> {
        let text = |message: LocalMessage| message.body.text().map(str::to_owned);
        self.page(index, user).messages.into_iter().filter_map(text).collect()
    }

    /// All events of a device.
    #[must_use]
    pub fn events(&self, index: DeviceIndex) -> &[MessengerEvent] {
        self.oracle.events(index)
    }

    /// The devices that the server has of a user, each with the number of its waiting messages.
    #[must_use]
    pub fn mailboxes(&self, user: &'static str) -> Vec<(u16, u64)> {
        let waiting = |number| (number, self.server.waiting_messages(&DeviceId::new(user, number)));
        self.server.devices_of(user.as_bytes()).into_iter().map(waiting).collect()
    }

    /// The number of messages and gaps in the database of a device.
    #[must_use]
    pub fn count_rows(&self, index: DeviceIndex) -> usize {
        self.devices[index].rows.count()
    }

    /// The size of the keys and other records of a device.
    #[must_use]
    pub fn record_bytes(&self, index: DeviceIndex) -> usize {
        self.devices[index].rows.record_bytes()
    }
}
