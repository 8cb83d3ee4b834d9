//! An in-memory store with devices. It follows those rules of the real store that matter to a
//! messenger.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use switchboard_api::{
    device::v1::{error::Code, key_request::Request, key_response::Response},
    v1::{self, ItemStatus, claim_keys_response},
};
use switchboard_core::{
    MessengerState, StoredRecord,
    messenger::{
        Action, Change, EncryptedMessage, LocalMessage, MessageBody, MessageKey, MessageState,
        MessengerEvent, MessengerOutput, ReceivedMessage,
    },
    protocol::KeyStatus,
};

pub(crate) type DeviceName = (&'static str, u16);

#[derive(Default)]
struct PublishedKeys {
    one_time_keys: VecDeque<Vec<u8>>,
    fallback_key: Vec<u8>,
}

/// What the servers have, and the devices that use them.
pub(crate) struct TestCluster {
    lists: BTreeMap<&'static str, (u64, Vec<u8>)>,
    keys: BTreeMap<DeviceName, PublishedKeys>,
    claims: BTreeMap<(DeviceName, Vec<u8>), Vec<u8>>,
    mailboxes: BTreeMap<DeviceName, VecDeque<ReceivedMessage>>,
    accepted: BTreeSet<(DeviceName, [u8; 16])>,
    next_seq: u64,
    pub(crate) devices: BTreeMap<DeviceName, TestDevice>,
    pub(crate) rng: StdRng,
    /// The probability, in thousandths, that a device is killed before it carries out its next
    /// action.
    pub(crate) kills_per_mille: u32,
    /// The time of the servers.
    pub(crate) now_ms: u64,
    /// How far the clocks of devices are ahead of [`Self::now_ms`].
    pub(crate) clocks_ahead_ms: BTreeMap<DeviceName, i64>,
}

/// A device with its database.
pub(crate) struct TestDevice {
    name: DeviceName,
    pub(crate) messenger: MessengerState,
    records: BTreeMap<String, Vec<u8>>,
    pub(crate) messages: Vec<LocalMessage>,
    pub(crate) events: Vec<MessengerEvent>,
    /// Actions that are still to be carried out.
    actions: VecDeque<Action>,
    delivered: usize,
    /// Whether the device knows that it has got all waiting messages.
    is_drained: bool,
}

impl TestDevice {
    fn new(name: DeviceName) -> Self {
        Self {
            name,
            messenger: MessengerState::new(name.0, name.1),
            records: BTreeMap::new(),
            messages: Vec::new(),
            events: Vec::new(),
            actions: VecDeque::new(),
            delivered: 0,
            is_drained: false,
        }
    }

    /// Replaces a text in a stored record.
    pub(crate) fn edit_record(&mut self, name: &str, from: &str, to: &str) {
        let record = self.records.get_mut(name).unwrap();
        let text = std::str::from_utf8(record).unwrap();
        assert!(text.contains(from), "{text}");
        *record = text.replace(from, to).into_bytes();
    }

    fn find(&mut self, key: &MessageKey) -> Option<&mut LocalMessage> {
        self.messages.iter_mut().find(|message| message.key == *key)
    }

    /// Stores the changes of an output, and keeps its actions for later.
    pub(crate) fn store(&mut self, output: MessengerOutput) {
        let mut known = Vec::new();
        for change in output.changes {
            match change {
                Change::PutRecord(StoredRecord { name, value }) => {
                    self.records.insert(name, value);
                }
                Change::DeleteRecord { name } => drop(self.records.remove(&name)),
                Change::AddMessage(message) => match self.find(&message.key) {
                    None => self.messages.push(message),
                    Some(old) if old.state == MessageState::Missing => *old = message,
                    Some(_) => known.push(message.key),
                },
                Change::AddHistory { position, message } => match self.find(&message.key) {
                    None => {
                        let position = (position as usize - 1).min(self.messages.len());
                        self.messages.insert(position, message);
                    }
                    Some(old) if old.state == MessageState::Missing => *old = message,
                    Some(_) => {}
                },
                Change::Refuse { message, reason } => {
                    let message = self.find(&message).unwrap();
                    message.state = MessageState::Refused;
                    message.refusal = Some(reason);
                }
                Change::RaiseState { message, state } => {
                    if let Some(message) = self.find(&message) {
                        message.state = message.state.max(state);
                    }
                }
            }
        }
        let is_new = |event: &MessengerEvent| match event {
            MessengerEvent::Message(message) => !known.contains(&message.key),
            _ => true,
        };
        self.events.extend(output.events.into_iter().filter(is_new));
        self.actions.extend(output.actions);
    }

    /// What a process reads from the database at its start: the records and unfinished messages.
    pub(crate) fn stored(&self) -> (Vec<StoredRecord>, Vec<LocalMessage>) {
        let records = self.records.clone().into_iter();
        let records = records.map(|(name, value)| StoredRecord { name, value });
        let is_unfinished = |it: &&LocalMessage| it.state <= MessageState::Waiting;
        (records.collect(), self.messages.iter().filter(is_unfinished).cloned().collect())
    }

    /// Starts the device again, with what it has stored.
    fn restart(&mut self) {
        self.actions.clear();
        self.delivered = 0;
        let (records, unfinished) = self.stored();
        self.messenger = match records.is_empty() {
            true => MessengerState::new(self.name.0, self.name.1),
            false => MessengerState::restore(records, unfinished).unwrap(),
        };
    }

    /// Writes a message in another process, which has opened the same database and is not
    /// connected.
    pub(crate) fn write_in_other_process(&mut self, to: &str, text: &str, now_ms: u64) {
        let (records, unfinished) = self.stored();
        let mut other = MessengerState::restore(records, unfinished).unwrap();
        let body = MessageBody::Text(text.to_owned());
        let output = other.send([7; 16], to.as_bytes(), body, now_ms).unwrap();
        self.store(output);
        let (records, unfinished) = self.stored();
        self.messenger.refresh(records, &unfinished).unwrap();
        let output = self.messenger.tick(now_ms);
        self.store(output);
    }

    /// Number of messages that are still to be sent.
    pub(crate) fn count_unsent(&self) -> usize {
        self.actions.iter().filter(|action| matches!(action, Action::Send(_))).count()
    }

    /// Lets the messages to `user` reach the store before all others.
    pub(crate) fn overtake_with_messages_to(&mut self, user: &str) {
        let is_to_user =
            |action: &Action| matches!(action, Action::Send(it) if it.to_user == user.as_bytes());
        self.actions.make_contiguous().sort_by_key(|action| !is_to_user(action));
    }

    /// The texts of a conversation, in the order of storing.
    pub(crate) fn texts(&self, with: &str) -> Vec<String> {
        let messages = self.messages.iter().filter(|it| it.conversation == with.as_bytes());
        let text = |message: &LocalMessage| match &message.body {
            MessageBody::Text(text) => Some(text.clone()),
            _ => None,
        };
        messages.filter_map(text).collect()
    }
}

impl TestCluster {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            lists: BTreeMap::new(),
            keys: BTreeMap::new(),
            claims: BTreeMap::new(),
            mailboxes: BTreeMap::new(),
            accepted: BTreeSet::new(),
            next_seq: 1,
            devices: BTreeMap::new(),
            rng: StdRng::seed_from_u64(seed),
            kills_per_mille: 0,
            now_ms: 1_700_000_000_000,
            clocks_ahead_ms: BTreeMap::new(),
        }
    }

    /// The time that the clock of a device shows.
    fn time_of(&self, name: DeviceName) -> u64 {
        self.now_ms.saturating_add_signed(self.clocks_ahead_ms.get(&name).copied().unwrap_or(0))
    }

    pub(crate) fn count_in_mailboxes(&self) -> usize {
        self.mailboxes.values().map(VecDeque::len).sum()
    }

    pub(crate) fn fallback_key(&self, name: DeviceName) -> Vec<u8> {
        self.keys[&name].fallback_key.clone()
    }

    /// The newest message that waits for a device.
    pub(crate) fn newest_message(&mut self, name: DeviceName) -> &mut ReceivedMessage {
        self.mailboxes.get_mut(&name).unwrap().back_mut().unwrap()
    }

    /// Drops the messages that were not delivered yet.
    pub(crate) fn empty_mailboxes(&mut self) {
        for (name, mailbox) in &mut self.mailboxes {
            mailbox.truncate(self.devices[name].delivered);
        }
    }

    /// The signed list of a user's devices, as the store returns it.
    pub(crate) fn signed_list(&mut self, user: &str) -> &mut Vec<u8> {
        &mut self.lists.get_mut(user).unwrap().1
    }

    /// Starts a device with an empty database. It replaces the device with the same name, which
    /// loses its database.
    pub(crate) fn start(&mut self, name: DeviceName) {
        self.mailboxes.entry(name).or_default();
        self.devices.insert(name, TestDevice::new(name));
        self.connect(name);
    }

    /// Starts a device with an empty database, and lets it log in.
    pub(crate) fn add(&mut self, name: DeviceName) -> &mut TestDevice {
        self.start(name);
        self.run();
        self.device(name)
    }

    /// Stops a device until [`Self::resume`].
    pub(crate) fn stop(&mut self, name: DeviceName) -> TestDevice {
        self.devices.remove(&name).unwrap()
    }

    pub(crate) fn resume(&mut self, device: TestDevice) {
        let name = device.name;
        self.devices.insert(name, device);
        self.kill(name);
    }

    /// Adds a device, and links it with a code that it shows.
    pub(crate) fn add_linked(&mut self, name: DeviceName, by: DeviceName) {
        let code = self.add(name).messenger.link_code();
        let now_ms = self.time_of(by);
        let device = self.device(by);
        let output = device.messenger.link(&code, now_ms).unwrap();
        device.store(output);
        self.run();
        assert!(self.device(name).messenger.is_linked());
    }

    pub(crate) fn device(&mut self, name: DeviceName) -> &mut TestDevice {
        self.devices.get_mut(&name).unwrap()
    }

    pub(crate) fn send(&mut self, from: DeviceName, to: &str, text: &str) -> [u8; 16] {
        let id: [u8; 16] = self.rng.random();
        let now_ms = self.time_of(from);
        let device = self.device(from);
        let body = MessageBody::Text(text.to_owned());
        let output = device.messenger.send(id, to.as_bytes(), body, now_ms).unwrap();
        device.store(output);
        id
    }

    /// Makes a call of the application on a device, and lets all devices act.
    pub(crate) fn call(
        &mut self,
        name: DeviceName,
        call: impl FnOnce(&mut MessengerState, u64) -> MessengerOutput,
    ) {
        let now_ms = self.time_of(name);
        let device = self.device(name);
        let output = call(&mut device.messenger, now_ms);
        device.store(output);
        self.run();
    }

    pub(crate) fn connect(&mut self, name: DeviceName) {
        let status = KeyStatus {
            one_time_keys: self.keys.get(&name).map_or(0, |it| it.one_time_keys.len() as u32),
            device_list_version: self.lists.get(name.0).map_or(0, |(version, _)| *version),
        };
        let server_time_ms = self.now_ms;
        let now_ms = self.time_of(name);
        let device = self.device(name);
        device.is_drained = false;
        let output = device.messenger.compare_clocks(server_time_ms, now_ms);
        device.store(output);
        let output = device.messenger.connected(status, now_ms);
        device.store(output);
    }

    /// Kills a device and starts it again. It receives again what it has not acknowledged.
    pub(crate) fn kill(&mut self, name: DeviceName) {
        self.device(name).restart();
        self.connect(name);
    }

    /// Deletes the encryption sessions of a device, and starts it again.
    pub(crate) fn lose_sessions(&mut self, name: DeviceName) {
        self.device(name).records.retain(|record, _| !record.starts_with("peer-"));
        self.kill(name);
    }

    /// Sends a message that is not encrypted.
    pub(crate) fn send_plain(&mut self, from: DeviceName, to: &str, body: &[u8]) {
        let message = EncryptedMessage {
            message_id: self.rng.random(),
            to_user: to.into(),
            to_device: 0,
            body: body.to_vec(),
            to_own_devices: false,
            device_list_version: None,
        };
        self.accept(from, &message).unwrap();
    }

    /// Answers the next request of a device about keys, but keeps the response back.
    pub(crate) fn answer_next_request(&mut self, name: DeviceName) -> (u64, Response) {
        let actions = &mut self.device(name).actions;
        let is_request = |action: &Action| matches!(action, Action::RequestKeys { .. });
        let position = actions.iter().position(is_request).unwrap();
        let Some(Action::RequestKeys { id, request }) = actions.remove(position) else {
            unreachable!()
        };
        (id, self.answer(name, request))
    }

    /// Lets a device act until it would publish keys, and returns that request. Later requests pass
    /// it, as they pass one that a gateway has refused as unavailable.
    pub(crate) fn hold_back_publishing(&mut self, name: DeviceName) -> Action {
        let is_publishing = |action: &mut Action| {
            matches!(action, Action::RequestKeys { request: Request::Publish(_), .. })
        };
        loop {
            assert!(self.has_work(name), "{name:?} publishes no keys");
            match self.device(name).actions.pop_front_if(is_publishing) {
                Some(action) => return action,
                None => self.take_turn(name),
            }
        }
    }

    /// Lets the devices take turns until nothing is left to do.
    pub(crate) fn run(&mut self) {
        loop {
            let names: Vec<DeviceName> = self.devices.keys().copied().collect();
            let busy: Vec<_> = names.into_iter().filter(|name| self.has_work(*name)).collect();
            let Some(name) = busy.get(self.rng.random_range(0..busy.len().max(1))).copied() else {
                return;
            };
            if self.rng.random_range(0..1_000) < self.kills_per_mille {
                self.kill(name);
            } else {
                self.take_turn(name);
            }
        }
    }

    /// Lets one device act until it has nothing left to do.
    pub(crate) fn run_device(&mut self, name: DeviceName) {
        while self.has_work(name) {
            self.take_turn(name);
        }
    }

    /// Lets a device carry out an action or receive a message, if there is one.
    pub(crate) fn take_turn(&mut self, name: DeviceName) {
        self.now_ms += 1;
        if let Some(action) = self.device(name).actions.pop_front() {
            self.execute(name, action);
        } else if self.has_work(name) {
            self.deliver(name);
        }
    }

    fn has_work(&self, name: DeviceName) -> bool {
        let device = &self.devices[&name];
        let is_mailbox_drained = device.delivered == self.mailboxes[&name].len();
        !device.actions.is_empty() || !is_mailbox_drained || !device.is_drained
    }

    /// Delivers the next message, or tells the device that no message is left.
    pub(crate) fn deliver(&mut self, name: DeviceName) {
        let now_ms = self.time_of(name);
        let position = self.devices[&name].delivered;
        let message = self.mailboxes[&name].get(position).cloned();
        let device = self.device(name);
        let output = match message {
            Some(message) => {
                device.delivered += 1;
                device.messenger.receive(message, now_ms)
            }
            None => {
                device.is_drained = true;
                device.messenger.drained(now_ms)
            }
        };
        device.store(output);
    }

    pub(crate) fn execute(&mut self, name: DeviceName, action: Action) {
        let now_ms = self.time_of(name);
        let output = match action {
            Action::Send(message) => {
                let id = message.message_id;
                let result = self.accept(name, &message);
                let messenger = &mut self.device(name).messenger;
                match result {
                    Ok(()) => messenger.accepted(id, now_ms),
                    Err(code) => messenger.refused(id, code, "refused".to_owned(), now_ms),
                }
            }
            Action::RequestKeys { id, request } => {
                let response = self.answer(name, request);
                self.device(name).messenger.receive_keys(id, Ok(response), now_ms)
            }
            Action::Acknowledge { seq } => {
                let mailbox = self.mailboxes.get_mut(&name).unwrap();
                let before = mailbox.len();
                mailbox.retain(|message| message.seq != seq);
                let removed = before - mailbox.len();
                self.device(name).delivered -= removed;
                return;
            }
            Action::Signal { to_user, body } => {
                for device in self.devices.values_mut().filter(|it| it.name.0.as_bytes() == to_user)
                {
                    let output =
                        device.messenger.receive_signal(name.0.as_bytes(), name.1, &body, now_ms);
                    assert!(output.changes.is_empty(), "a signal changes no record");
                    device.store(output);
                }
                return;
            }
            Action::ReportRead { .. } => return,
            Action::LoadSent { request_id, message_id } => {
                let device = self.device(name);
                let key = MessageKey { from_user: name.0.into(), message_id };
                let message = device.find(&key).cloned();
                device.messenger.send_again(request_id, message.as_ref(), now_ms)
            }
            Action::LoadHistory { for_device, messages_sent } => {
                let device = self.device(name);
                let total = device.messages.len();
                let messages = device.messages.iter().skip(messages_sent as usize).cloned();
                let messages: Vec<_> = messages.map(Some).collect();
                device.messenger.send_history(for_device, &messages, total as u64, now_ms)
            }
        };
        self.device(name).store(output);
    }

    /// Stores a message for its recipients, as the real store does.
    fn accept(&mut self, from: DeviceName, message: &EncryptedMessage) -> Result<(), Code> {
        if self.accepted.contains(&(from, message.message_id)) {
            return Ok(());
        }
        let to = std::str::from_utf8(&message.to_user).unwrap().to_owned();
        let version = self.lists.get(&to[..]).map_or(0, |(version, _)| *version);
        if message.device_list_version.is_some_and(|expected| expected != version) {
            return Err(Code::DevicesChanged);
        }
        self.accepted.insert((from, message.message_id));
        let names: Vec<DeviceName> = self.mailboxes.keys().copied().collect();
        for name in names {
            let is_recipient =
                name.0 == to && [0, name.1].contains(&message.to_device) && name != from;
            let gets_copy = message.to_own_devices && name.0 == from.0 && name != from;
            if !is_recipient && !gets_copy {
                continue;
            }
            self.next_seq += 1;
            let received = ReceivedMessage {
                message_id: message.message_id,
                from_user: from.0.into(),
                from_device: from.1,
                seq: self.next_seq,
                stored_at_ms: self.now_ms,
                body: message.body.clone(),
            };
            self.mailboxes.get_mut(&name).unwrap().push_back(received);
        }
        Ok(())
    }

    fn set_list(&mut self, user: &'static str, list: Option<v1::DeviceList>) -> ItemStatus {
        let Some(list) = list else { return ItemStatus::Ok };
        let current = self.lists.get(user).map_or(0, |(version, _)| *version);
        if list.version <= current || list.previous_version != current {
            return ItemStatus::Fenced;
        }
        self.lists.insert(user, (list.version, list.signed.to_vec()));
        ItemStatus::Ok
    }

    fn answer(&mut self, from: DeviceName, request: Request) -> Response {
        match request {
            Request::Publish(request) => {
                if let Some(keys) = request.keys {
                    let one_time_keys = keys.one_time_keys.iter().map(|key| key.to_vec());
                    let fallback_key = keys.fallback_key.to_vec();
                    let one_time_keys = one_time_keys.collect();
                    self.keys.insert(from, PublishedKeys { one_time_keys, fallback_key });
                }
                let status = self.set_list(from.0, request.device_list).into();
                Response::Publish(v1::PublishKeysResponse { status })
            }
            Request::Devices(request) => {
                let user = std::str::from_utf8(&request.user).unwrap();
                let list = self.lists.get(user).cloned();
                let device_list = list.map(|(version, signed)| v1::DeviceList {
                    version,
                    signed: signed.into(),
                    previous_version: 0,
                });
                Response::Devices(v1::DevicesResponse { device_list, ..<_>::default() })
            }
            Request::Claim(request) => {
                let results = request.devices.iter().map(|number| {
                    let names = self.keys.keys();
                    let name = names
                        .copied()
                        .find(|name| name.0.as_bytes() == request.user && name.1 == *number as u16);
                    let key = name.map_or_else(Vec::new, |name| {
                        let claim = (name, request.request_id.to_vec());
                        let keys = self.keys.get_mut(&name).unwrap();
                        self.claims
                            .entry(claim)
                            .or_insert_with(|| match keys.one_time_keys.pop_front() {
                                Some(key) => key,
                                None => keys.fallback_key.clone(),
                            })
                            .clone()
                    });
                    claim_keys_response::Result { device: *number, status: 0, key: key.into() }
                });
                Response::Claim(v1::ClaimKeysResponse { results: results.collect() })
            }
            Request::ChangeAccess(_)
            | Request::GetAccess(_)
            | Request::File(_)
            | Request::Report(_) => {
                panic!("unexpected request")
            }
            Request::Remove(request) => {
                let removed = request.device.unwrap();
                let status = self.set_list(from.0, request.device_list);
                if status == ItemStatus::Ok {
                    let name = (from.0, removed.device as u16);
                    self.keys.remove(&name);
                    self.mailboxes.remove(&name);
                    self.devices.remove(&name);
                    if !self.keys.keys().any(|(user, _)| *user == from.0) {
                        self.lists.remove(from.0);
                    }
                }
                Response::Remove(v1::RemoveDeviceResponse { status: status.into() })
            }
        }
    }
}
