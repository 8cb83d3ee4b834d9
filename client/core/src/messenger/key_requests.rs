//! Sends requests to the store, passes on their responses, and adopts the lists of devices in them.

use switchboard_api::{
    device::v1::{error::Code, key_request::Request, key_response::Response},
    v1,
};

use super::{
    Action, Change, MessengerEvent, MessengerOutput, MessengerState, access::AccessReading,
};
use crate::encryption::SignedDeviceList;

/// The purpose of a request to the store.
#[derive(Debug)]
pub(super) enum KeyRequestPurpose {
    /// Gets the list of a user's devices.
    Devices {
        user: Vec<u8>,
    },
    /// Gets keys for new encryption sessions with devices of a user.
    Sessions {
        user: Vec<u8>,
    },
    /// Publishes the keys of this device, and possibly a list of the user's devices.
    Publish {
        list: Option<SignedDeviceList>,
    },
    /// Replaces the list of this user's devices. `removed` is the device that this request removes.
    ChangeList {
        list: SignedDeviceList,
        removed: Option<u16>,
    },
    ReadAccess(AccessReading),
    ChangeAccess(v1::change_access_request::Item),
    /// Submits the report with this id.
    Report(bytes::Bytes),
    Backup,
    Recovery,
    DeleteFile,
}

impl MessengerState {
    /// Asks the store for the present devices and key of a user. Does nothing while offline.
    pub fn look_up(&mut self, user: &[u8], now_ms: u64) -> MessengerOutput {
        self.call(now_ms, |messenger| {
            // A look-up of a user without keys would tell the back end that a message waits.
            if messenger.is_online && messenger.devices(user).next().is_some() {
                messenger.look_ups.insert(user.to_vec());
                messenger.request_devices(user);
            }
        })
    }

    /// Whether the answer to [`Self::look_up`] is still to come.
    #[must_use]
    pub fn is_looking_up(&self, user: &[u8]) -> bool {
        self.is_online && self.look_ups.contains(user)
    }

    /// For repairs, so it leaves out a blocked user.
    pub(super) fn look_up_devices(&mut self, user: &[u8]) {
        if !self.access.is_blocked(user) {
            self.look_ups.insert(user.to_vec());
            self.request_devices(user);
        }
    }

    /// Handles the store's response to the `Action::RequestKeys` with this `id`. `response` is an
    /// error if the request was refused.
    pub fn receive_keys(
        &mut self,
        id: u64,
        response: Result<Response, String>,
        now_ms: u64,
    ) -> MessengerOutput {
        self.call(now_ms, |messenger| {
            let Some(purpose) = messenger.requests.remove(&id) else { return };
            let is_not_allowed =
                matches!(&response, Ok(Response::Error(it)) if it.code() == Code::NotAllowed);
            let response = match response {
                Ok(Response::Error(error)) => Err(error.message),
                other => other,
            };
            match (purpose, response) {
                (KeyRequestPurpose::Backup, response) => {
                    messenger.receive_backup_response(id, response)
                }
                (KeyRequestPurpose::Recovery, response) => {
                    messenger.receive_recovery_response(id, response)
                }
                (KeyRequestPurpose::ReadAccess(reading), response) => {
                    messenger.receive_access_page(reading, response);
                }
                (KeyRequestPurpose::ChangeAccess(change), response) => {
                    messenger.receive_access_result(&change, response);
                }
                (KeyRequestPurpose::Report(id), response) => {
                    messenger.receive_report_result(id, response);
                }
                (KeyRequestPurpose::Sessions { user }, _) if is_not_allowed => {
                    messenger.refuse_waiting(&user);
                }
                (KeyRequestPurpose::Devices { user }, Ok(Response::Devices(response))) => {
                    messenger.receive_devices(id, &user, response);
                }
                (KeyRequestPurpose::Sessions { user }, Ok(Response::Claim(response))) => {
                    messenger.receive_session_keys(&user, response);
                }
                (purpose, response) => messenger.receive_own_response(purpose, response),
            }
        })
    }

    /// Lets other work pass what waits for the keys of `user`. Nothing works without the own ones.
    pub(crate) fn keys_unreachable(&mut self, user: &[u8], now_ms: u64) -> MessengerOutput {
        self.call(now_ms, |messenger| {
            if let Some(contact) = messenger.contacts.get_mut(user) {
                contact.is_unreachable = user != messenger.user;
            }
            messenger.open_held();
        })
    }

    pub(super) fn is_list_unreachable(&self, user: &[u8]) -> bool {
        self.contacts.get(user).is_some_and(|it| it.is_requested && it.is_unreachable)
    }

    pub(super) fn has_request(&self, is_wanted: fn(&KeyRequestPurpose) -> bool) -> bool {
        self.requests.values().any(is_wanted)
    }

    pub(super) fn send_key_request(&mut self, purpose: KeyRequestPurpose, request: Request) {
        self.last_request += 1;
        self.requests.insert(self.last_request, purpose);
        self.output.actions.push(Action::RequestKeys { id: self.last_request, request });
    }

    /// Asks the store for the devices of a user, unless such a request is in flight.
    pub(super) fn request_devices(&mut self, user: &[u8]) {
        let contact = self.contacts.entry(user.to_vec()).or_default();
        if !std::mem::replace(&mut contact.is_requested, true) {
            (contact.is_request_outdated, contact.is_unreachable) = (false, false);
            let purpose = KeyRequestPurpose::Devices { user: user.to_vec() };
            let request = v1::DevicesRequest { user: user.to_vec().into() };
            self.send_key_request(purpose, Request::Devices(request));
        }
    }

    /// Asks the store for a user's device list, which has just changed. A request in flight is
    /// repeated, because its answer may be older than the change.
    pub(super) fn request_changed_devices(&mut self, user: &[u8]) {
        let contact = self.contacts.entry(user.to_vec()).or_default();
        contact.is_request_outdated = contact.is_requested;
        self.request_devices(user);
    }

    fn receive_devices(&mut self, request: u64, user: &[u8], response: v1::DevicesResponse) {
        let contact = self.contacts.entry(user.to_vec()).or_default();
        contact.is_requested = false;
        if contact.is_request_outdated {
            return self.request_devices(user);
        }
        contact.answered_request = request;
        self.look_ups.remove(user);
        if user == self.user {
            let unlinked =
                response.unlisted_devices.iter().filter_map(|it| u16::try_from(*it).ok());
            self.unlinked_devices = unlinked.collect();
            self.receive_own_list(response.device_list);
            self.adopt_removals(&response.removed_devices);
            self.continue_catch_up();
            self.open_held();
            self.change_device_list();
            self.send_all_waiting();
            return self.continue_setups();
        }
        let version = response.device_list.as_ref().map_or(0, |list| list.version);
        if let Some(list) = response.device_list {
            let was_unknown = self.devices(user).next().is_none();
            self.adopt_list(user, list.signed.into());
            if was_unknown && self.devices(user).next().is_some() {
                self.catch_up_with_new_contact(user);
            }
        }
        // If there is no usable list, or if the store has another version, messages wait for the
        // next attempt.
        let contact = self.contacts.entry(user.to_vec()).or_default();
        contact.has_no_usable_list = contact.devices().is_empty() || contact.version() != version;
        self.open_held();
        self.check_undelivered(user);
        self.continue_catch_up();
        self.request_missing_messages();
        self.send_waiting(user);
        self.continue_setups();
    }

    /// Adopts the list of a user's devices if it is authentic, and reports what has changed.
    pub(super) fn adopt_list(&mut self, user: &[u8], signed: Vec<u8>) {
        let now_ms = self.key_change_time_ms();
        let contact = self.contacts.entry(user.to_vec()).or_default();
        let is_first = contact.key().is_none();
        match contact.adopt(user, SignedDeviceList::from_bytes(signed), now_ms) {
            Ok(change) => {
                for device in &change.forgotten {
                    let name = self.keyring.forget_sessions(user, device);
                    self.output.changes.push(Change::DeleteRecord { name });
                }
                self.store_contact(user);
                if change.is_key_changed || !change.added.is_empty() {
                    self.request_again_soon(user);
                }
                let user = user.to_vec();
                // Other devices of this user may have written for another key than the first one.
                if change.is_key_changed || (is_first && self.has_changed_key(&user)) {
                    if user != self.user {
                        self.output.events.push(MessengerEvent::KeyChanged { user });
                    }
                    return;
                }
                if !change.added.is_empty() {
                    let (user, devices) = (user.clone(), change.added);
                    self.output.events.push(MessengerEvent::DevicesAdded { user, devices });
                }
                if !change.removed.is_empty() {
                    let devices = change.removed;
                    self.output.events.push(MessengerEvent::DevicesRemoved { user, devices });
                }
            }
            Err(error) => {
                let (user, reason) = (user.to_vec(), error.to_string());
                self.output.events.push(MessengerEvent::InvalidKeys { user, reason });
            }
        }
    }
}
