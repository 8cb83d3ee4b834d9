//! Creates, compares and changes the list of the user's devices, and resets the account.
//!
//! For a reset, the device stores the new user key before it publishes a list signed with that key.
//! So a reset continues after a restart.

use switchboard_api::{
    device::v1::key_request::Request,
    v1::{self, DeviceRef},
};
use vodozemac::Ed25519PublicKey;

use super::Account;
use crate::{
    encryption::{DeviceIdentity, DeviceList, SignedDeviceList, UserKey, key_prefix},
    messenger::{
        contacts::Contacts,
        io::{KeyRequestPurpose, MessengerIo},
        output::MessengerEvent,
    },
};

fn sort_by_number(devices: &mut [DeviceIdentity]) {
    devices.sort_unstable_by_key(|device| device.device);
}

impl Account {
    /// Makes a list of the user's devices. Its version is higher than all earlier versions.
    fn build_next_list(
        &self,
        mut devices: Vec<DeviceIdentity>,
        contacts: &Contacts,
        io: &MessengerIo,
    ) -> DeviceList {
        sort_by_number(&mut devices);
        let last = contacts.version(self.user()).max(self.key_status.device_list_version);
        let version = io.server_time_ms().max(last.saturating_add(1));
        DeviceList { user: self.user().to_vec(), version, devices }
    }

    /// `None` if this device has no user key.
    fn sign_next_list(
        &self,
        devices: Vec<DeviceIdentity>,
        contacts: &Contacts,
        io: &MessengerIo,
    ) -> Option<SignedDeviceList> {
        let replaced = contacts.own().map(|own| own.keys().replaced().to_vec());
        let key = self.user_key()?;
        Some(
            self.build_next_list(devices, contacts, io)
                .sign_replacing(key, replaced.unwrap_or_default()),
        )
    }

    /// Whether this device is linked, and has the same version of the user's list as the store.
    pub(crate) fn has_current_list(&self, contacts: &Contacts) -> bool {
        self.is_linked(contacts)
            && contacts.own().is_some_and(|own| {
                !own.is_list_requested() && own.version() == self.key_status.device_list_version
            })
    }

    /// Publishes a list of the known devices and this one. Called when the user's list is missing
    /// or outdated at the store.
    fn create_list(&mut self, contacts: &Contacts, io: &mut MessengerIo) {
        // A known list keeps its version. This device may have been removed without knowing it, and
        // a new version would win against the list of that removal.
        if let Some(own) = contacts.own()
            && self.is_linked(contacts)
            && own.version() > self.key_status.device_list_version
            && let Some(known) = own.to_known(self.user())
        {
            return self.publish_keys(Some(SignedDeviceList::from_bytes(known.device_list)), io);
        }
        let identity = self.keyring.identity();
        let mut devices = contacts.own_devices().to_vec();
        devices.retain(|device| device.device != identity.device);
        devices.push(identity);
        let list = self.sign_next_list(devices, contacts, io);
        self.publish_keys(list, io);
    }

    /// Adds this device to the list, with the user key from a backup.
    pub(crate) fn join_list(&mut self, contacts: &Contacts, io: &mut MessengerIo) {
        // Publish the list even if a `Publish` request without a list is in flight.
        self.is_publishing = false;
        self.create_list(contacts, io);
    }

    /// Adds new devices to the list, and removes the next device that is due. If another device
    /// changes the list at the same time, this is called again with the new list.
    pub(crate) fn change_list(
        &mut self,
        added: Vec<DeviceIdentity>,
        contacts: &Contacts,
        io: &mut MessengerIo,
    ) {
        let is_possible = io.is_online() && self.has_current_list(contacts) && !self.is_resetting();
        if self.is_changing_list || !is_possible {
            return;
        }
        let removed = self.stored.next_removal();
        let current = contacts.own_devices();
        // The store drops the list of a user who has no device with keys. So a removal must not
        // overtake the keys of this device.
        if removed.is_some() && self.is_publishing {
            return;
        }
        let mut devices = current.to_vec();
        devices.retain(|known| {
            Some(known.device) != removed && !added.iter().any(|new| new.device == known.device)
        });
        devices.extend(added);
        sort_by_number(&mut devices);
        if devices == current && removed.is_none() {
            return;
        }
        let Some(list) = self.sign_next_list(devices, contacts, io) else { return };
        let device_list = Some(self.to_list_message(&list));
        let request = match removed {
            Some(device) => {
                let user = self.user().to_vec().into();
                let device = device.into();
                let device = Some(DeviceRef { user, device });
                Request::Remove(v1::RemoveDeviceRequest {
                    device,
                    device_list,
                    ..Default::default()
                })
            }
            None => Request::Publish(v1::PublishKeysRequest { device_list, ..<_>::default() }),
        };
        self.is_changing_list = true;
        io.send_request(KeyRequestPurpose::ChangeList { list, removed }, request);
    }

    pub(crate) fn is_changing_list(&self) -> bool {
        self.is_changing_list
    }

    /// Ends the request of [`Self::change_list`]. `removed` is the device that the store has
    /// removed.
    pub(crate) fn end_list_change(
        &mut self,
        removed: Option<u16>,
        contacts: &Contacts,
        io: &mut MessengerIo,
    ) {
        self.is_changing_list = false;
        let Some(removed) = removed else { return };
        self.stored.end_removal(removed);
        self.unlinked_devices.retain(|device| *device != removed);
        if !contacts.has_device(self.user(), removed) {
            // The device was not in the previous list, so `adopt_list` does not report its removal.
            io.emit(MessengerEvent::DevicesRemoved {
                user: self.user().to_vec(),
                devices: vec![removed],
            });
        }
    }

    pub(crate) fn add_removal(&mut self, device: u16) {
        self.stored.add_removal(device);
    }

    pub(crate) fn is_removing_devices(&self) -> bool {
        self.stored.next_removal().is_some()
    }

    pub(crate) fn unlinked_devices(&self) -> &[u16] {
        &self.unlinked_devices
    }

    /// Remembers the unlinked devices and the version that the store has named. Returns its list.
    pub(crate) fn read_devices_response(
        &mut self,
        response: &v1::DevicesResponse,
    ) -> Option<SignedDeviceList> {
        let unlinked = response.unlisted_devices.iter().filter_map(|it| u16::try_from(*it).ok());
        self.unlinked_devices = unlinked.collect();
        let list = response.device_list.as_ref();
        self.key_status.device_list_version = list.map_or(0, |list| list.version);
        list.map(|list| SignedDeviceList::from_bytes(list.signed.to_vec()))
    }

    /// Remembers the version of a list that the store has accepted, and returns it.
    pub(crate) fn note_accepted_list(&mut self, list: &SignedDeviceList) -> u64 {
        self.key_status.device_list_version = self.to_list_message(list).version;
        self.key_status.device_list_version
    }

    /// Requests the list if another device of this user has announced a newer `version`.
    pub(crate) fn learn_list_version(
        &mut self,
        version: u64,
        contacts: &mut Contacts,
        io: &mut MessengerIo,
    ) {
        if version > self.key_status.device_list_version {
            self.key_status.device_list_version = version;
            contacts.request_changed_devices(self.user(), io);
        }
    }

    /// True if this device is in a newer list than `found`. `found` is the content of `signed`, and
    /// `key` has signed it.
    fn is_list_outdated(
        &self,
        signed: &SignedDeviceList,
        found: &DeviceList,
        key: Ed25519PublicKey,
        contacts: &Contacts,
    ) -> bool {
        let Some(own) = contacts.own() else { return false };
        if !self.is_linked(contacts) {
            return false;
        }
        let is_newer =
            found.version < own.version() || own.keys().replaced().contains(&key_prefix(key));
        is_newer && !signed.replaced_keys().contains(&own.key_prefix())
    }

    /// Compares the list at the store with what this device knows of its account, and creates,
    /// repairs or adopts the list. Returns whether the user has new devices.
    pub(crate) fn reconcile_list(
        &mut self,
        signed: Option<SignedDeviceList>,
        contacts: &mut Contacts,
        io: &mut MessengerIo,
    ) -> bool {
        let own_key = self.user_key().map(UserKey::public_key);
        let was_linked = self.is_linked(contacts);
        let was_awaiting_link = self.unconfirmed_list.take().is_some();
        let Some(signed) = signed else {
            // This is the first device, or the store has lost the list.
            if own_key.is_none() {
                self.stored.set_user_key(UserKey::create());
            }
            self.create_list(contacts, io);
            return false;
        };
        let user = self.user().to_vec();
        let (found, key) = match signed.verify(&user, None) {
            Ok(verified) => verified,
            Err(error) => {
                io.emit(MessengerEvent::InvalidKeys { user, reason: error.to_string() });
                return false;
            }
        };
        if self.is_list_outdated(&signed, &found, key, contacts) {
            // The store was restored from a backup, and has forgotten that devices were removed.
            let revived = found.devices.iter().filter(|it| !contacts.has_device(&user, it.device));
            revived.for_each(|device| self.stored.add_removal(device.device));
            self.create_list(contacts, io);
            return false;
        }
        let mut has_new_devices = false;
        if own_key == Some(key) {
            has_new_devices =
                contacts.adopt_list(&user, signed.as_bytes().to_vec(), &mut self.keyring, io);
            if found.devices.contains(&self.keyring.identity()) {
                if !was_linked {
                    io.emit(MessengerEvent::Linked);
                }
                self.refill_keys(io);
                return has_new_devices;
            }
            if was_linked {
                io.emit(MessengerEvent::Removed);
            }
        }
        self.await_link(found, was_awaiting_link, io);
        has_new_devices
    }

    /// Keeps a list that lacks this device. The current user key stays until another device proves
    /// that a new one is authentic.
    fn await_link(&mut self, list: DeviceList, is_reported: bool, io: &mut MessengerIo) {
        let is_number_taken = self.has_other_with_same_number(&list);
        self.unconfirmed_list = Some(list);
        if is_number_taken {
            self.stored.set_published_at_ms(0);
        } else if self.stored.published_at_ms() == 0 {
            // Other devices may write to this one as soon as it is linked.
            self.publish_keys(None, io);
        }
        if !is_reported {
            io.emit(MessengerEvent::NotLinked { code: self.link_code(), is_number_taken });
        }
    }

    /// Reports that this device does not belong to the account, which has only a backup left.
    pub(crate) fn await_recovery(&mut self, io: &mut MessengerIo) {
        self.unconfirmed_list = None;
        io.emit(MessengerEvent::NotLinked { code: self.link_code(), is_number_taken: false });
    }

    pub(crate) fn begin_reset(&mut self) {
        self.stored.begin_reset();
    }

    pub(crate) fn cancel_reset(&mut self) {
        self.stored.cancel_reset();
    }

    pub(crate) fn is_resetting(&self) -> bool {
        self.stored.new_user_key().is_some()
    }

    /// Publishes a list with this device only. `current` is the list at the store: its other
    /// devices are removed afterwards. Returns `current` instead if it is already signed with the
    /// new key.
    pub(crate) fn continue_reset(
        &mut self,
        current: Option<SignedDeviceList>,
        contacts: &Contacts,
        io: &mut MessengerIo,
    ) -> Option<SignedDeviceList> {
        let new_key = self.stored.new_user_key()?.public_key();
        let mut lost = contacts.own_devices().to_vec();
        let mut keys = contacts.own().map(|own| own.keys().clone()).unwrap_or_default();
        if let Some(key) = self.user_key() {
            keys.add_replaced(&key_prefix(key.public_key()));
        }
        if let Some(signed) = current
            && let Ok((list, key)) = signed.verify(self.user(), None)
        {
            if key == new_key {
                // The store accepted the list before this device was restarted.
                return Some(signed);
            }
            lost.extend(list.devices);
            signed.replaced_keys().iter().for_each(|replaced| keys.add_replaced(replaced));
            keys.add_replaced(&key_prefix(key));
        }
        let identity = self.keyring.identity();
        let others = lost.iter().map(|device| device.device).filter(|it| *it != identity.device);
        self.stored.add_lost_devices(others);
        let list = self.build_next_list(vec![identity], contacts, io);
        let signed = list.sign_replacing(self.stored.new_user_key()?, keys.replaced().to_vec());
        // Publish the new list even if a `Publish` request without a list is in flight.
        self.is_publishing = false;
        self.publish_keys(Some(signed), io);
        None
    }

    /// Adopts the new key of the user, if `accepted` is signed with it. Returns whether it was
    /// adopted.
    pub(crate) fn finish_reset(&mut self, accepted: &SignedDeviceList) -> bool {
        let Ok((_, key)) = accepted.verify(self.user(), None) else { return false };
        let is_finished = self.stored.finish_reset(key);
        if is_finished {
            self.unconfirmed_list = None;
        }
        is_finished
    }
}
