//! Requests the device lists of users from the store, and adopts them.

use switchboard_api::{device::v1::key_request::Request, v1};

use super::Contacts;
use crate::{
    encryption::{Keyring, KnownContact, SignedDeviceList},
    limits::HOUR_MS,
    messenger::{
        access::AccessState,
        io::{KeyRequestPurpose, MessengerIo},
        output::MessengerEvent,
    },
};

impl Contacts {
    /// Asks the store for the devices of a user, unless such a request is in flight.
    pub(crate) fn request_devices(&mut self, user: &[u8], io: &mut MessengerIo) {
        let contact = self.entry(user);
        if !std::mem::replace(&mut contact.is_requested, true) {
            contact.is_request_outdated = false;
            contact.is_unreachable = false;
            let request = v1::DevicesRequest { user: user.to_vec().into() };
            io.send_request(
                KeyRequestPurpose::Devices { user: user.to_vec() },
                Request::Devices(request),
            );
        }
    }

    pub(crate) fn request_own_devices(&mut self, io: &mut MessengerIo) {
        self.request_devices(&self.own_user.clone(), io);
    }

    /// Asks the store for a user's device list, which has just changed. A request in flight is
    /// repeated, because its answer may be older than the change.
    pub(crate) fn request_changed_devices(&mut self, user: &[u8], io: &mut MessengerIo) {
        let contact = self.entry(user);
        contact.is_request_outdated = contact.is_requested;
        self.request_devices(user, io);
    }

    /// Requests a list for which no message waits. The device counts as sending until it arrives.
    pub(crate) fn look_up(&mut self, user: &[u8], io: &mut MessengerIo) {
        self.look_ups.insert(user.to_vec());
        self.request_devices(user, io);
    }

    /// Like [`Self::look_up`], for a list that may just have changed.
    pub(crate) fn look_up_changed(&mut self, user: &[u8], io: &mut MessengerIo) {
        self.look_ups.insert(user.to_vec());
        self.request_changed_devices(user, io);
    }

    /// Like [`Self::look_up`], but does nothing for a blocked user.
    pub(crate) fn look_up_for_repair(
        &mut self,
        user: &[u8],
        access: &AccessState,
        io: &mut MessengerIo,
    ) {
        if !access.is_blocked(user) {
            self.look_up(user, io);
        }
    }

    /// Like [`Self::look_up_for_repair`], at most once an hour.
    pub(crate) fn look_up_hourly(
        &mut self,
        user: &[u8],
        access: &AccessState,
        io: &mut MessengerIo,
    ) {
        if self.is_hourly_look_up_due(user, io) {
            self.entry(user).checked_at_ms = io.server_time_ms();
            self.look_up_for_repair(user, access, io);
        }
    }

    pub(crate) fn is_hourly_look_up_due(&self, user: &[u8], io: &MessengerIo) -> bool {
        io.server_time_ms().abs_diff(self.get(user).map_or(0, |it| it.checked_at_ms)) >= HOUR_MS
    }

    pub(crate) fn make_hourly_look_up_due(&mut self, user: &[u8]) {
        self.entry(user).checked_at_ms = 0;
    }

    pub(crate) fn doubt_list(&mut self, user: &[u8]) {
        if let Some(contact) = self.by_user.get_mut(user) {
            contact.is_list_fresh = false;
        }
    }

    /// Whether the store has answered since [`Self::doubt_list`], with a usable list.
    pub(crate) fn has_fresh_list(&self, user: &[u8]) -> bool {
        self.get(user).is_some_and(|it| it.is_list_fresh && !it.has_no_usable_list)
    }

    pub(crate) fn is_looking_up(&self, user: &[u8]) -> bool {
        self.look_ups.contains(user)
    }

    /// Whether a look-up of a reachable user is in flight.
    pub(crate) fn has_look_ups(&self) -> bool {
        self.look_ups.iter().any(|user| !self.is_list_unreachable(user))
    }

    /// Lets other work pass what waits for the keys of `user`. The own user is excepted, because
    /// all work needs the own keys.
    pub(crate) fn mark_unreachable(&mut self, user: &[u8]) {
        if let Some(contact) = self.by_user.get_mut(user) {
            contact.is_unreachable = user != self.own_user;
        }
    }

    pub(crate) fn is_list_unreachable(&self, user: &[u8]) -> bool {
        self.get(user).is_some_and(|it| it.is_requested && it.is_unreachable)
    }

    /// Lets the next message request the lists and keys that the store did not have.
    pub(crate) fn retry_missing_keys(&mut self) {
        for contact in self.by_user.values_mut() {
            contact.has_no_usable_list = false;
            contact.without_keys.clear();
        }
    }

    /// Ends the request with this id. Returns false, and repeats the request, if its response may
    /// be outdated.
    pub(crate) fn end_list_request(&mut self, user: &[u8], id: u64, io: &mut MessengerIo) -> bool {
        let contact = self.entry(user);
        contact.is_requested = false;
        if contact.is_request_outdated {
            self.request_devices(user, io);
            return false;
        }
        contact.answered_request = id;
        contact.is_list_fresh = true;
        self.look_ups.remove(user);
        true
    }

    /// Ends a request that the store has refused. The next tick repeats it.
    pub(crate) fn fail_list_request(&mut self, user: &[u8]) {
        self.look_ups.remove(user);
        self.entry(user).is_requested = false;
    }

    /// Makes messages wait for the next tick, unless the known list is usable and has the version
    /// that the store has.
    pub(crate) fn compare_version(&mut self, user: &[u8], stored_version: u64) {
        let contact = self.entry(user);
        contact.has_no_usable_list =
            contact.devices().is_empty() || contact.version() != stored_version;
    }

    /// Adopts the list of a user's devices if it is authentic, and reports what has changed.
    /// Returns whether the user has a new key or new devices.
    pub(crate) fn adopt_list(
        &mut self,
        user: &[u8],
        signed: Vec<u8>,
        keyring: &mut Keyring,
        io: &mut MessengerIo,
    ) -> bool {
        let contact = self.entry(user);
        let is_first = contact.key().is_none();
        let adopted =
            contact.adopt(user, SignedDeviceList::from_bytes(signed), io.key_change_time_ms());
        let user = user.to_vec();
        let change = match adopted {
            Ok(change) => change,
            Err(error) => {
                io.emit(MessengerEvent::InvalidKeys { user, reason: error.to_string() });
                return false;
            }
        };
        for device in &change.forgotten {
            io.delete_record(keyring.forget_sessions(&user, device));
        }
        self.store(&user, io);
        let has_new_readers = change.is_key_changed || !change.added.is_empty();
        // Other devices of this user may have written for another key than the first one.
        if change.is_key_changed || (is_first && self.has_changed_key(&user)) {
            if user != self.own_user {
                io.emit(MessengerEvent::KeyChanged { user });
            }
            return has_new_readers;
        }
        if !change.added.is_empty() {
            io.emit(MessengerEvent::DevicesAdded { user: user.clone(), devices: change.added });
        }
        if !change.removed.is_empty() {
            io.emit(MessengerEvent::DevicesRemoved { user, devices: change.removed });
        }
        has_new_readers
    }

    /// Adopts a contact from a history transfer or a backup.
    pub(crate) fn import(&mut self, known: KnownContact, io: &mut MessengerIo) {
        let user = known.user.clone();
        if user == self.own_user {
            return;
        }
        let contact = self.entry(&user);
        let was_changed = contact.has_changed_key();
        // Only a faulty sender includes an invalid device list. Skip the contact, whose list is
        // then fetched from the store.
        if contact.import_known(known, io.key_change_time_ms()).is_err() {
            return;
        }
        self.store(&user, io);
        if self.has_changed_key(&user) && !was_changed {
            io.emit(MessengerEvent::KeyChanged { user });
        }
    }
}
