//! Starts the encryption sessions that waiting messages need, with keys claimed from the store.

use switchboard_api::{
    device::v1::key_request::Request,
    v1::{self, ItemStatus},
};

use crate::{
    encryption::{DeviceIdentity, OneTimeKey},
    limits::CLAIM_REPAIR_COST,
    messenger::{KeyRequestPurpose, MessengerEvent, MessengerState},
};

impl MessengerState {
    /// The other devices of a user with which this device has a session, and which it is not removing.
    pub(super) fn devices_with_session(&self, user: &[u8]) -> Vec<DeviceIdentity> {
        let devices = self.contacts.get(user).map_or(&[][..], |contact| contact.devices());
        let is_reader = |device: &&DeviceIdentity| {
            let is_removed = user == self.user && self.account.is_removing(device.device);
            !is_removed
                && !self.is_this_device(user, device)
                && self.keyring.has_session(user, device)
        };
        devices.iter().filter(is_reader).copied().collect()
    }

    pub(super) fn is_this_device(&self, user: &[u8], device: &DeviceIdentity) -> bool {
        user == self.user && *device == self.keyring.identity()
    }

    /// Requests keys for devices with which this device has no session. Returns whether a response
    /// is awaited.
    pub(super) fn claim_missing_sessions(&mut self, user: &[u8]) -> bool {
        let Some(contact) = self.contacts.get(user) else { return false };
        if contact.is_claiming {
            return true;
        }
        let is_missing = |device: &&DeviceIdentity| {
            let number = device.device;
            let has_session = self.keyring.has_session(user, device)
                && !contact.with_lost_session.contains(&number);
            !has_session
                && !contact.without_keys.contains(&number)
                && !self.is_this_device(user, device)
        };
        let missing = contact.devices().iter().filter(is_missing);
        let devices: Vec<u32> = missing.map(|device| device.device.into()).collect();
        if devices.is_empty() {
            return false;
        }
        if let Some(contact) = self.contacts.get_mut(user) {
            (contact.is_claiming, contact.is_unreachable) = (true, false);
        }
        if self.outgoing.get(user).is_some_and(|queue| queue.waiting.is_empty()) {
            self.charge_repair(user, CLAIM_REPAIR_COST * devices.len() as u32);
        }
        let purpose = KeyRequestPurpose::Sessions { user: user.to_vec() };
        let request_id = uuid::Uuid::new_v4().as_bytes().to_vec().into();
        let user = user.to_vec().into();
        let request = v1::ClaimKeysRequest { claimer: None, request_id, user, devices };
        self.send_key_request(purpose, Request::Claim(request));
        true
    }

    pub(in crate::messenger) fn receive_session_keys(
        &mut self,
        user: &[u8],
        response: v1::ClaimKeysResponse,
    ) {
        if response.results.iter().any(|it| it.status() == ItemStatus::NotAllowed) {
            return self.refuse_waiting(user);
        }
        let Some(contact) = self.contacts.get_mut(user) else { return };
        contact.is_claiming = false;
        for result in response.results {
            let Ok(number) = u16::try_from(result.device) else { continue };
            let identity = contact.devices().iter().find(|device| device.device == number);
            let Some(identity) = identity.copied() else { continue };
            let key = OneTimeKey::from_bytes(&result.key);
            let Some(key) = key.filter(|_| result.status() == ItemStatus::Ok) else {
                // Without usable keys, the device gets no message until the next attempt.
                contact.without_keys.insert(number);
                continue;
            };
            let Err(error) = self.keyring.start_session(user, &identity, &key) else {
                contact.with_lost_session.remove(&number);
                continue;
            };
            contact.without_keys.insert(number);
            if !contact.is_key_of_former_device(number, &key) {
                let (user, reason) = (user.to_vec(), error.to_string());
                self.output.events.push(MessengerEvent::InvalidKeys { user, reason });
            }
        }
        if user == self.user {
            // Messages to any user are also encrypted for the other devices of this user.
            self.send_all_waiting();
        } else {
            self.send_waiting(user);
        }
    }
}
