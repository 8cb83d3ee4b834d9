//! Starts the encryption sessions that waiting messages need, with keys claimed from the store.

use switchboard_api::{
    device::v1::key_request::Request,
    v1::{self, ItemStatus},
};

use super::Contacts;
use crate::{
    encryption::{DeviceIdentity, Keyring, OneTimeKey},
    limits::CLAIM_REPAIR_COST,
    messenger::{
        io::{KeyRequestPurpose, MessengerIo},
        output::MessengerEvent,
    },
};

impl Contacts {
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
        (contact.is_claiming, contact.is_unreachable) = (true, false);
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
            let key = OneTimeKey::from_bytes(&result.key);
            let Some(key) = key.filter(|_| result.status() == ItemStatus::Ok) else {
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
