//! The account of the user: publishes the keys of this device, and changes the list of devices.
//!
//! The first device of a user creates the user's key and the list of devices. A later device shows
//! a link code, with which a linked device adds it to the list.

use switchboard_api::{
    device::v1::{key_request::Request, key_response::Response},
    v1::{self, DeviceRef, ItemStatus},
};
use thiserror::Error;
use vodozemac::Ed25519PublicKey;

use super::{
    KeyRequestPurpose, MessengerEvent, MessengerOutput, MessengerState, ReceivedMessage,
    link_code::LinkCode,
};
use crate::{
    encryption::{
        Content, ContentKind, DeviceIdentity, DeviceList, SignedDeviceList, UserKey,
        UserKeyTransfer, key_prefix,
    },
    limits::{
        FALLBACK_KEY_LIFE_MS, ONE_TIME_KEYS_KEPT_MAX, ONE_TIME_KEYS_MAX, ONE_TIME_KEYS_MIN,
        REFILLS_PER_HOUR_MAX,
    },
};

/// Why a device is not removed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RemoveDeviceError {
    /// A device cannot remove itself.
    #[error("a device cannot remove itself: remove it on another device of the user")]
    ThisDevice,
}

fn sort_by_number(devices: &mut [DeviceIdentity]) {
    devices.sort_unstable_by_key(|device| device.device);
}

impl MessengerState {
    /// Publishes keys if too few are left or if they are old, and requests the list of the user's
    /// devices if it has changed.
    pub(super) fn check_own_keys(&mut self) {
        let version = self.contacts.get(&self.user).map_or(0, |own| own.version());
        let is_current = self.is_linked() && self.key_status.device_list_version == version;
        if is_current && self.account.new_user_key().is_none() {
            self.refill_keys();
        } else {
            let user = self.user.clone();
            self.request_devices(&user);
        }
    }

    fn refill_keys(&mut self) {
        let status = self.key_status;
        // The time of publishing lies in the future if the clock was set back since.
        let age_ms = self.now_ms.abs_diff(self.account.published_at_ms());
        let is_low =
            (status.one_time_keys as usize) < ONE_TIME_KEYS_MIN as usize / self.key_divisor;
        let refills_max = REFILLS_PER_HOUR_MAX * self.key_divisor as u32;
        if (is_low && !self.is_publishing && self.refills.add(1, self.now_ms) <= refills_max)
            || age_ms > FALLBACK_KEY_LIFE_MS
        {
            self.publish_keys(None);
        }
    }

    /// Publishes new one-time keys and a new fallback key. Call it on `Event::KeysLow`. Does
    /// nothing if keys are already being published, or if the published keys may belong to another
    /// device with the same number. Beyond [`REFILLS_PER_HOUR_MAX`], a later tick publishes them.
    pub fn keys_low(&mut self, now_ms: u64) -> MessengerOutput {
        self.call(now_ms, |messenger| {
            if messenger.owns_mailbox() {
                messenger.key_status.one_time_keys = 0;
                messenger.refill_keys();
            }
        })
    }

    pub(super) fn publish_keys(&mut self, list: Option<SignedDeviceList>) {
        if std::mem::replace(&mut self.is_publishing, true) {
            return;
        }
        let [count, kept_max] =
            [ONE_TIME_KEYS_MAX, ONE_TIME_KEYS_KEPT_MAX].map(|it| it / self.key_divisor);
        let one_time_keys = self.keyring.replace_one_time_keys(count, kept_max);
        let one_time_keys = one_time_keys.iter().map(|key| key.to_bytes().into()).collect();
        let fallback_key = self.keyring.create_fallback_key();
        self.account.set_fallback_key(fallback_key.key);
        let fallback_key = fallback_key.to_bytes().into();
        let request = v1::PublishKeysRequest {
            device: None,
            keys: Some(v1::DeviceKeys { one_time_keys, fallback_key }),
            device_list: list.as_ref().map(|list| self.to_list_message(list)),
            ..<_>::default()
        };
        self.send_key_request(KeyRequestPurpose::Publish { list }, Request::Publish(request));
    }

    fn to_list_message(&self, signed: &SignedDeviceList) -> v1::DeviceList {
        let version = signed.verify(&self.user, None).map_or(0, |(list, _)| list.version);
        let previous_version = self.key_status.device_list_version;
        v1::DeviceList { version, signed: signed.as_bytes().to_vec().into(), previous_version }
    }

    /// Makes a list of the user's devices. Its version is higher than all earlier versions.
    pub(super) fn build_next_list(&self, mut devices: Vec<DeviceIdentity>) -> DeviceList {
        sort_by_number(&mut devices);
        let known = self.contacts.get(&self.user).map_or(0, |own| own.version());
        let last = known.max(self.key_status.device_list_version);
        let version = self.server_clock.now_ms().max(last.saturating_add(1));
        DeviceList { user: self.user.clone(), version, devices }
    }

    /// `None` if this device has no user key.
    fn sign_next_list(&self, devices: Vec<DeviceIdentity>) -> Option<SignedDeviceList> {
        let replaced = self.contacts.get(&self.user).map(|own| own.keys.replaced().to_vec());
        let key = self.account.user_key()?;
        Some(self.build_next_list(devices).sign_replacing(key, replaced.unwrap_or_default()))
    }

    /// Whether this device and the store have the same version of this user's device list.
    pub(super) fn is_own_list_current(&self) -> bool {
        self.contacts.get(&self.user).is_some_and(|own| {
            !own.is_requested && own.version() == self.key_status.device_list_version
        })
    }

    pub(super) fn own_devices(&self) -> Vec<DeviceIdentity> {
        self.contacts.get(&self.user).map_or_else(Vec::new, |own| own.devices().to_vec())
    }

    /// Whether the list contains a different device that has this device's number.
    fn has_other_with_same_number(&self, list: &DeviceList) -> bool {
        let identity = self.keyring.identity();
        list.devices.iter().any(|known| known.device == identity.device && *known != identity)
    }

    /// Whether the mailbox and the published keys belong to this device. They do not if the user
    /// has another device with this number. Then this device must not acknowledge messages or
    /// publish keys, because the other device would lose messages.
    pub(super) fn owns_mailbox(&self) -> bool {
        match &self.unconfirmed_list {
            Some(list) => !self.has_other_with_same_number(list),
            None => {
                let version = self.contacts.get(&self.user).map_or(0, |own| own.version());
                self.is_linked() && version >= self.key_status.device_list_version
            }
        }
    }

    /// Publishes a list of the known devices and this one. Called when the user's list is missing
    /// or outdated at the store.
    pub(super) fn create_list(&mut self) {
        let identity = self.keyring.identity();
        let mut devices = self.own_devices();
        // A list keeps its version. This device may have been removed without knowing it, and a new
        // version would win against the list of that removal.
        let own = self.contacts.get(&self.user).filter(|_| self.is_linked());
        let newer = own.filter(|own| own.version() > self.key_status.device_list_version);
        if let Some(known) = newer.and_then(|own| own.to_known(&self.user)) {
            return self.publish_keys(Some(SignedDeviceList::from_bytes(known.device_list)));
        }
        devices.retain(|device| device.device != identity.device);
        devices.push(identity);
        let list = self.sign_next_list(devices);
        self.publish_keys(list);
    }

    /// Adds the new devices to the list, and removes those that the application wants to remove. If
    /// another device changes the list at the same time, this is called again with the new list.
    pub(super) fn change_device_list(&mut self) {
        let is_possible = self.is_online
            && self.is_linked()
            && self.is_own_list_current()
            && self.account.new_user_key().is_none();
        if self.is_changing_list || !is_possible {
            return;
        }
        let (added, removed) = (self.devices_to_add(), self.account.next_removal());
        let current = self.own_devices();
        let mut devices = current.clone();
        devices.retain(|known| {
            Some(known.device) != removed && !added.iter().any(|new| new.device == known.device)
        });
        devices.extend(added);
        sort_by_number(&mut devices);
        if devices == current && removed.is_none() {
            return;
        }
        let Some(list) = self.sign_next_list(devices) else { return };
        let device_list = Some(self.to_list_message(&list));
        let request = match removed {
            Some(device) => {
                let (user, device) = (self.user.clone().into(), device.into());
                let device = Some(DeviceRef { user, device });
                Request::Remove(v1::RemoveDeviceRequest { device, device_list })
            }
            None => Request::Publish(v1::PublishKeysRequest { device_list, ..<_>::default() }),
        };
        self.is_changing_list = true;
        self.send_key_request(KeyRequestPurpose::ChangeList { list, removed }, request);
    }

    /// Whether this device is in a newer list than `found`, which is signed with `key`.
    fn is_list_outdated(
        &self,
        signed: &SignedDeviceList,
        found: &DeviceList,
        key: Ed25519PublicKey,
    ) -> bool {
        let Some(own) = self.contacts.get(&self.user).filter(|_| self.is_linked()) else {
            return false;
        };
        let is_newer =
            found.version < own.version() || own.keys.replaced().contains(&key_prefix(key));
        is_newer && !signed.replaced_keys().contains(&own.key_prefix())
    }

    /// Compares the list at the store with what this device knows of its account.
    pub(super) fn receive_own_list(&mut self, list: Option<v1::DeviceList>) {
        self.key_status.device_list_version = list.as_ref().map_or(0, |list| list.version);
        let signed = list.map(|list| SignedDeviceList::from_bytes(list.signed.to_vec()));
        if self.account.new_user_key().is_some() {
            return self.continue_reset(signed.as_ref());
        }
        if self.join_with_backup(signed.as_ref()) {
            return;
        }
        let identity = self.keyring.identity();
        let own_key = self.account.user_key().map(UserKey::public_key);
        let was_linked = self.is_linked();
        let unconfirmed_before = self.unconfirmed_list.take();
        let Some(signed) = signed else {
            // This is the first device, or the store has lost the list.
            if own_key.is_none() {
                self.account.set_user_key(UserKey::create());
            }
            return self.create_list();
        };
        let user = self.user.clone();
        let (found, key) = match signed.verify(&user, None) {
            Ok(verified) => verified,
            Err(error) => {
                let reason = error.to_string();
                return self.output.events.push(MessengerEvent::InvalidKeys { user, reason });
            }
        };
        if self.is_list_outdated(&signed, &found, key) {
            // The store was restored from a backup, and has forgotten that devices were removed.
            let known = self.own_devices();
            let revived =
                found.devices.iter().filter(|it| known.iter().all(|own| own.device != it.device));
            revived.for_each(|device| self.account.add_removal(device.device));
            return self.create_list();
        }
        if own_key == Some(key) {
            self.adopt_list(&user, signed.as_bytes().to_vec());
            if found.devices.contains(&identity) {
                if !was_linked {
                    self.output.events.push(MessengerEvent::Linked);
                }
                return self.refill_keys();
            }
            if was_linked {
                self.output.events.push(MessengerEvent::Removed);
            }
        }
        let is_number_taken = self.has_other_with_same_number(&found);
        // Keep the current user key until another device proves that the new key is authentic.
        self.unconfirmed_list = Some(found);
        if is_number_taken {
            self.account.set_published_at_ms(0);
        } else if self.account.published_at_ms() == 0 {
            // Other devices may write to this one as soon as it is linked.
            self.publish_keys(None);
        }
        if unconfirmed_before.is_none() {
            let code = self.link_code();
            self.output.events.push(MessengerEvent::NotLinked { code, is_number_taken });
        }
    }

    pub(super) fn receive_own_response(
        &mut self,
        purpose: KeyRequestPurpose,
        response: Result<Response, String>,
    ) {
        let (status, failure) = match response {
            Ok(Response::Publish(response)) => (response.status(), None),
            Ok(Response::Remove(response)) => (response.status(), None),
            Ok(_) => (ItemStatus::Invalid, Some("the response has another kind".to_owned())),
            Err(error) => (ItemStatus::Invalid, Some(error)),
        };
        let user = self.user.clone();
        let is_ok = status == ItemStatus::Ok;
        let list = match purpose {
            KeyRequestPurpose::ReadAccess(_)
            | KeyRequestPurpose::ChangeAccess(_)
            | KeyRequestPurpose::Backup
            | KeyRequestPurpose::Recovery
            | KeyRequestPurpose::DeleteFile
            | KeyRequestPurpose::Report(_) => return,
            // A refused request is repeated at the next tick.
            KeyRequestPurpose::Devices { user } => {
                self.look_ups.remove(&user);
                return self.contacts.entry(user).or_default().is_requested = false;
            }
            KeyRequestPurpose::Sessions { user } => {
                return self.contacts.entry(user).or_default().is_claiming = false;
            }
            KeyRequestPurpose::Publish { list } => {
                self.is_publishing = false;
                if is_ok {
                    self.key_status.one_time_keys = (ONE_TIME_KEYS_MAX / self.key_divisor) as u32;
                    self.account.set_published_at_ms(self.now_ms);
                }
                list
            }
            KeyRequestPurpose::ChangeList { list, removed } => {
                self.is_changing_list = false;
                if let Some(removed) = removed.filter(|_| is_ok) {
                    self.account.end_removal(removed);
                    self.unlinked_devices.retain(|device| *device != removed);
                    if !self.own_devices().iter().any(|it| it.device == removed) {
                        // The device was not in the previous list, so `adopt_list` does not report
                        // its removal.
                        let (user, devices) = (user.clone(), vec![removed]);
                        self.output.events.push(MessengerEvent::DevicesRemoved { user, devices });
                    }
                }
                Some(list)
            }
        };
        match (status, list) {
            (ItemStatus::Ok, Some(list)) => self.accept_own_list(&list),
            // New keys are due once a week, so a removal by the back end is found in that time.
            (ItemStatus::Ok, None) if self.own_devices().len() > 1 && !self.is_changing_list => {
                self.request_devices(&user);
            }
            (ItemStatus::Ok, None) => {}
            // Another device has changed the list at the same time.
            (ItemStatus::Fenced, _) => self.request_changed_devices(&user),
            (status, list) => {
                if list.is_some() && failure.is_some() {
                    self.account.cancel_reset();
                    self.fail_join();
                }
                let reason = failure.unwrap_or_else(|| status.as_str_name().to_owned());
                self.output.events.push(MessengerEvent::InvalidKeys { user, reason });
            }
        }
    }

    /// Adopts a device list that this device has signed and the store has accepted. Tells the
    /// user's other devices about the new version.
    pub(super) fn accept_own_list(&mut self, list: &SignedDeviceList) {
        let is_new_account = self.finish_reset(list);
        let was_linked = self.is_linked() && !is_new_account;
        self.key_status.device_list_version = self.to_list_message(list).version;
        let user = self.user.clone();
        self.adopt_list(&user, list.as_bytes().to_vec());
        if !was_linked && self.is_linked() {
            self.output.events.push(MessengerEvent::Linked);
        }
        // Without this message, the other devices would learn of the change only when they next
        // connect.
        let kind = ContentKind::NewDeviceList { version: self.key_status.device_list_version };
        let content = Content::new(&user[..], self.now_ms, kind);
        let (this_device, devices) = (self.device(), self.own_devices());
        for other in devices.iter().filter(|device| device.device != this_device) {
            self.queue_to_device(&user, other.device, content.clone());
        }
        self.open_held();
        self.retry_pending_work();
    }

    /// Handles a list `version` announced by another device of this user. Requests the device list
    /// if that version is newer than the known one.
    pub(super) fn learn_list_version(&mut self, version: u64) {
        if version > self.key_status.device_list_version {
            self.key_status.device_list_version = version;
            let user = self.user.clone();
            self.request_changed_devices(&user);
        }
    }

    /// The text that another device of the user needs to link this device. Keep it secret until
    /// this device is linked.
    #[must_use]
    pub fn link_code(&self) -> String {
        let code = LinkCode {
            identity: self.keyring.identity(),
            secret: self.account.link_secret(),
            session_key: self.account.fallback_key(),
            user: self.user.clone(),
        };
        code.encode()
    }

    /// If a device of this user has sent the message, returns that device's keys from
    /// `unconfirmed_list`. An unlinked device needs these keys to decrypt the `UserKeyTransfer`.
    pub(super) fn unconfirmed_device(&self, message: &ReceivedMessage) -> Option<DeviceIdentity> {
        let list = self.unconfirmed_list.as_ref()?;
        let is_own = message.from_user == self.user;
        let device = list.devices.iter().find(|device| device.device == message.from_device);
        device.filter(|_| is_own).copied()
    }

    /// Adopts the user's key from the device that links this one. The secret proves that `sender`
    /// has seen the link code.
    pub(super) fn accept_user_key(&mut self, transfer: &UserKeyTransfer, sender: DeviceIdentity) {
        if self.unconfirmed_list.is_none() {
            return;
        }
        let user = self.user.clone();
        if transfer.secret != self.account.link_secret() {
            let reason = "wrong link secret".to_owned();
            return self.output.events.push(MessengerEvent::InvalidKeys { user, reason });
        }
        self.account.set_user_key(UserKey::from_bytes(&transfer.user_key));
        self.account.set_history_source(Some(sender));
        // `unconfirmed_list` may have been signed with an older user key, so request the list
        // again.
        self.unconfirmed_list = None;
        self.request_changed_devices(&user);
    }

    /// Removes another device of this user from the account.
    ///
    /// # Errors
    /// See [`RemoveDeviceError`].
    pub fn remove_device(
        &mut self,
        device: u16,
        now_ms: u64,
    ) -> Result<MessengerOutput, RemoveDeviceError> {
        if device == self.device() {
            return Err(RemoveDeviceError::ThisDevice);
        }
        Ok(self.call(now_ms, |messenger| {
            messenger.cancel_setup(device);
            messenger.account.add_removal(device);
            messenger.change_device_list();
        }))
    }

    /// Takes the devices that a back end or an operator has removed out of the list. A server gains
    /// nothing by naming others: it could also withhold their messages.
    pub(super) fn adopt_removals(&mut self, removed: &[u32]) {
        for device in self.other_devices(&self.user) {
            let is_removed = removed.contains(&device.into()) && !self.setups.contains_key(&device);
            if is_removed && self.is_linked() && self.is_own_list_current() {
                self.account.add_removal(device);
            }
        }
    }

    /// The devices of this user that have logged in, but do not belong to the account, as of the last
    /// [`Self::look_up`]. They can be removed too.
    #[must_use]
    pub fn unlinked_devices(&self) -> &[u16] {
        &self.unlinked_devices
    }

    /// Whether devices of this user have yet to be removed.
    #[must_use]
    pub fn is_removing_devices(&self) -> bool {
        self.account.next_removal().is_some()
    }
}
