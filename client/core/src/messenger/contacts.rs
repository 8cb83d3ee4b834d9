//! What this device knows of each user: the devices, the keys, and whether this user has written to
//! them. The user of this device is a contact too.
//!
//! The encryption sessions that waiting messages need start here, with keys claimed from the store.

mod allowances;
mod contact;
mod keys;
mod lists;

use std::collections::{BTreeMap, HashSet};

use prost::Message as _;
use serde::{Deserialize, Serialize};
use switchboard_api::{
    device::v1::key_request::Request,
    v1::{self, ItemStatus},
};

use self::{allowances::PeriodCounter, keys::ContactKeys};
use super::{io::MessengerIo, local_message::LocalMessage, output::MessengerEvent};
use crate::{
    encryption::{
        Content, DeviceIdentity, KeyPrefix, Keyring, OneTimeKey, Stamp, StoredRecord, hex,
    },
    limits::CLAIM_REPAIR_COST,
    messenger::io::KeyRequestPurpose,
};

pub(crate) use self::{allowances::HourCounter, contact::Contact};

/// Prefix of the names of recipient records. The value of each record is the recipient's user id.
const RECIPIENT_PREFIX: &str = "recipient-";

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct Contacts {
    own_user: Vec<u8>,
    by_user: BTreeMap<Vec<u8>, Contact>,
    /// The users to whom this user has written. All others are *strangers*.
    recipients: HashSet<Vec<u8>>,
    /// The users whose lists are requested although no message waits for them.
    look_ups: HashSet<Vec<u8>>,
    strangers_repair_cost: HourCounter,
    /// True if a contact was stored since the last [`Self::take_is_changed`].
    is_changed: bool,
}

impl Contacts {
    pub(crate) fn new(own_user: Vec<u8>) -> Self {
        Self { own_user, ..Self::default() }
    }

    pub(crate) fn matches_record(record: &StoredRecord) -> bool {
        Contact::matches_record(record)
            || ContactKeys::matches_record(record)
            || record.name.starts_with(RECIPIENT_PREFIX)
    }

    /// `None` if the record is damaged. The two records of a contact may come in any order.
    pub(crate) fn add_record(&mut self, record: &StoredRecord) -> Option<()> {
        if Contact::matches_record(record) {
            let (user, mut contact) = Contact::from_record(record)?;
            let known = self.entry(&user);
            if !known.keys.user.is_empty() {
                contact.keys = std::mem::take(&mut known.keys);
            }
            *known = contact;
        } else if ContactKeys::matches_record(record) {
            let keys = ContactKeys::decode(&record.value[..]).ok()?;
            let contact = self.entry(&keys.user);
            contact.keys = keys;
        } else {
            self.recipients.insert(record.value.clone());
        }
        Some(())
    }

    /// Adopts the changes of another process, and keeps the state of requests.
    pub(crate) fn refresh(&mut self, loaded: Self) {
        for (user, contact) in loaded.by_user {
            self.entry(&user).refresh(contact);
        }
        self.recipients = loaded.recipients;
    }

    fn entry(&mut self, user: &[u8]) -> &mut Contact {
        self.by_user.entry(user.to_vec()).or_default()
    }

    fn store(&mut self, user: &[u8], io: &mut MessengerIo) {
        self.is_changed = true;
        let Some(contact) = self.get(user) else { return };
        if let Some(record) = contact.to_record(user) {
            io.put_record(record);
        }
        io.put_record(contact.keys.to_record(user));
    }

    /// Returns whether a contact has changed since the last call, so that the backup is behind.
    pub(crate) fn take_is_changed(&mut self) -> bool {
        std::mem::take(&mut self.is_changed)
    }

    pub(crate) fn get(&self, user: &[u8]) -> Option<&Contact> {
        self.by_user.get(user)
    }

    /// The contact of this device's user.
    pub(crate) fn own(&self) -> Option<&Contact> {
        self.get(&self.own_user)
    }

    /// Sorted by user.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (&Vec<u8>, &Contact)> {
        self.by_user.iter()
    }

    /// Empty while the user's list is unknown.
    pub(crate) fn devices(&self, user: &[u8]) -> &[DeviceIdentity] {
        self.get(user).map_or(&[], Contact::devices)
    }

    pub(crate) fn own_devices(&self) -> &[DeviceIdentity] {
        self.devices(&self.own_user)
    }

    pub(crate) fn has_device(&self, user: &[u8], device: u16) -> bool {
        self.devices(user).iter().any(|it| it.device == device)
    }

    /// The version of the user's list; 0 while it is unknown.
    pub(crate) fn version(&self, user: &[u8]) -> u64 {
        self.get(user).map_or(0, Contact::version)
    }

    pub(crate) fn has_changed_key(&self, user: &[u8]) -> bool {
        user != self.own_user && self.get(user).is_some_and(Contact::has_changed_key)
    }

    /// Returns whether there was a key change to confirm.
    pub(crate) fn confirm_key(&mut self, user: &[u8], io: &mut MessengerIo) -> bool {
        let has_changed = self.by_user.get_mut(user).is_some_and(Contact::confirm_key);
        if has_changed {
            self.store(user, io);
        }
        has_changed
    }

    /// Remembers that this user has written a message for a key of `user`. Returns true if the
    /// current key needs a confirmation as a result.
    pub(crate) fn learn_written_for(
        &mut self,
        user: &[u8],
        key: &KeyPrefix,
        is_confirmed: bool,
        io: &mut MessengerIo,
    ) -> bool {
        let had_changed = self.has_changed_key(user);
        let contact = self.entry(user);
        if user != io.user() && contact.keys.add_written_for(key, is_confirmed) {
            self.store(user, io);
        }
        let is_doubtful = !had_changed && self.has_changed_key(user);
        if is_doubtful {
            io.emit(MessengerEvent::KeyChanged { user: user.to_vec() });
        }
        is_doubtful
    }

    /// Whether a repeat must wait until the user's key is confirmed. A message of release 0.2 has
    /// no stamp, so its time decides.
    pub(crate) fn awaits_confirmed_key(
        &mut self,
        user: &[u8],
        content: &Content,
        stamp: Option<&Stamp>,
        io: &mut MessengerIo,
    ) -> bool {
        if content.repeats.is_none() || user == self.own_user {
            return false;
        }
        if let Some(stamp) = stamp {
            self.learn_written_for(user, &stamp.user_key, false, io);
        }
        self.get(user).is_some_and(|contact| match stamp {
            Some(stamp) => !contact.may_read(&stamp.user_key),
            None => contact.is_before_key_change(content.written_at_ms, io.now_ms()),
        })
    }

    /// Appends a new message to this device's chain of messages to `user`, and returns its stamp.
    pub(crate) fn extend_chain(
        &mut self,
        user: &[u8],
        message_id: [u8; 16],
        io: &mut MessengerIo,
    ) -> Stamp {
        let contact = self.entry(user);
        let stamp = contact.keys.stamp(message_id, contact.key_prefix(), io.server_time_ms());
        io.put_record(contact.keys.to_record(user));
        stamp
    }

    pub(crate) fn has_written_to(&self, user: &[u8]) -> bool {
        self.recipients.contains(user)
    }

    pub(crate) fn is_stranger(&self, user: &[u8]) -> bool {
        user != self.own_user && !self.has_written_to(user)
    }

    /// Remembers the recipient of a message, if this user has written it.
    pub(crate) fn remember_recipient(&mut self, message: &LocalMessage, io: &mut MessengerIo) {
        let user = &message.conversation;
        if message.key.from_user == self.own_user && !self.has_written_to(user) {
            self.recipients.insert(user.clone());
            io.put_record(StoredRecord {
                name: format!("{RECIPIENT_PREFIX}{}", hex(user)),
                value: user.clone(),
            });
        }
    }

    /// Makes the next message to a device start a new encryption session.
    pub(crate) fn lose_session(&mut self, user: &[u8], device: u16) {
        self.entry(user).with_lost_session.insert(device);
    }

    /// Takes back [`Self::lose_session`], because a link code has started a new session.
    pub(crate) fn keep_session(&mut self, user: &[u8], device: u16) {
        self.entry(user).with_lost_session.remove(&device);
    }

    /// Requests keys for the devices with which this device has no session. Returns whether a
    /// response is awaited. A claim that `is_for_repairs` is charged to the user's allowance.
    pub(crate) fn claim_missing_sessions(
        &mut self,
        user: &[u8],
        is_for_repairs: bool,
        keyring: &Keyring,
        io: &mut MessengerIo,
    ) -> bool {
        let Some(contact) = self.by_user.get_mut(user) else { return false };
        if contact.is_claiming {
            return true;
        }
        let is_missing = |device: &&DeviceIdentity| {
            let number = device.device;
            let has_session =
                keyring.has_session(user, device) && !contact.with_lost_session.contains(&number);
            let is_this_device = user == io.user() && **device == keyring.identity();
            !has_session && !contact.lacks_keys_of(number) && !is_this_device
        };
        let missing = contact.devices().iter().filter(is_missing);
        let devices: Vec<u32> = missing.map(|device| device.device.into()).collect();
        if devices.is_empty() {
            return false;
        }
        contact.is_claiming = true;
        contact.is_unreachable = false;
        if is_for_repairs {
            self.charge_repair(user, CLAIM_REPAIR_COST * devices.len() as u32, io);
        }
        let purpose = KeyRequestPurpose::Sessions { user: user.to_vec() };
        let request_id = uuid::Uuid::new_v4().as_bytes().to_vec().into();
        let user = user.to_vec().into();
        let request = v1::ClaimKeysRequest { claimer: None, request_id, user, devices };
        io.send_request(purpose, Request::Claim(request));
        true
    }

    /// Ends a claim that the store has refused.
    pub(crate) fn fail_claim(&mut self, user: &[u8]) {
        self.entry(user).is_claiming = false;
    }

    /// Starts a session with each claimed key.
    pub(crate) fn start_sessions(
        &mut self,
        user: &[u8],
        response: v1::ClaimKeysResponse,
        keyring: &mut Keyring,
        io: &mut MessengerIo,
    ) {
        let contact = self.entry(user);
        contact.is_claiming = false;
        for result in response.results {
            let Ok(number) = u16::try_from(result.device) else { continue };
            let identity = contact.devices().iter().find(|device| device.device == number);
            let Some(identity) = identity.copied() else { continue };
            let is_ok = result.status() == ItemStatus::Ok;
            let key = if is_ok { OneTimeKey::from_bytes(&result.key) } else { None };
            let Some(key) = key else {
                // Without usable keys, the device gets no message until the next attempt.
                contact.without_keys.insert(number);
                continue;
            };
            let Err(error) = keyring.start_session(user, &identity, &key) else {
                contact.with_lost_session.remove(&number);
                continue;
            };
            contact.without_keys.insert(number);
            if !contact.is_key_of_former_device(number, &key) {
                io.emit(MessengerEvent::InvalidKeys {
                    user: user.to_vec(),
                    reason: error.to_string(),
                });
            }
        }
    }
}

/// A sorted set of device numbers. A B-tree would add its code to the web package.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct DeviceSet(Vec<u16>);

impl DeviceSet {
    /// Returns whether the device is new.
    pub(crate) fn insert(&mut self, device: u16) -> bool {
        self.0.binary_search(&device).map_err(|at| self.0.insert(at, device)).is_err()
    }

    /// Returns whether the device was in the set.
    pub(crate) fn remove(&mut self, device: &u16) -> bool {
        self.0.binary_search(device).map(|at| self.0.remove(at)).is_ok()
    }

    pub(crate) fn extend(&mut self, devices: impl IntoIterator<Item = u16>) {
        devices.into_iter().for_each(|device| _ = self.insert(device));
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }
}

impl std::ops::Deref for DeviceSet {
    type Target = [u16];

    fn deref(&self) -> &[u16] {
        &self.0
    }
}

impl FromIterator<u16> for DeviceSet {
    fn from_iter<I: IntoIterator<Item = u16>>(devices: I) -> Self {
        let mut set = Self::default();
        set.extend(devices);
        set
    }
}
