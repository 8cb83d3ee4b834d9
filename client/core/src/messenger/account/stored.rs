//! The part of a user's account that one device stores.

use serde::{Deserialize, Serialize};
use vodozemac::{Curve25519PublicKey, Ed25519PublicKey};

use crate::{
    encryption::{DeviceIdentity, StoredRecord, UserKey},
    messenger::contacts::DeviceSet,
};

const RECORD_NAME: &str = "messenger";

/// See the module documentation.
#[derive(Debug)]
pub(crate) struct StoredAccount {
    user: Vec<u8>,
    /// `None` until the device is linked.
    user_key: Option<UserKey>,
    /// The secret in the link code. The linking device sends the secret back, to prove that it has
    /// seen the code.
    link_secret: [u8; 16],
    /// The current fallback key of this device, for its link code.
    fallback_key: Curve25519PublicKey,
    /// The time at which keys were last published, Unix milliseconds; 0 if the store has no keys of
    /// this device.
    published_at_ms: u64,
    /// Devices of the user that have to be removed.
    removals: DeviceSet,
    reset: Option<PendingReset>,
    /// The device that has linked this one, until it has sent the whole history.
    history_source: Option<DeviceIdentity>,
    is_changed: bool,
}

/// An account reset that the store has not accepted yet.
#[derive(Debug)]
struct PendingReset {
    /// The key that will replace the current user key.
    user_key: UserKey,
    /// Devices to remove when the store has accepted the new key.
    lost_devices: DeviceSet,
}

/// The stored form.
#[derive(Serialize, Deserialize)]
struct AccountRecord {
    user: Vec<u8>,
    user_key: Option<[u8; 32]>,
    link_secret: [u8; 16],
    fallback_key: [u8; 32],
    published_at_ms: u64,
    removals: DeviceSet,
    /// The new user key, and the lost devices.
    reset: Option<([u8; 32], DeviceSet)>,
    history_source: Option<Vec<u8>>,
}

impl StoredAccount {
    pub(super) fn new(user: Vec<u8>, fallback_key: Curve25519PublicKey) -> Self {
        let link_secret = *uuid::Uuid::new_v4().as_bytes();
        Self {
            user,
            user_key: None,
            link_secret,
            fallback_key,
            published_at_ms: 0,
            removals: DeviceSet::default(),
            reset: None,
            history_source: None,
            is_changed: true,
        }
    }

    pub(super) fn user(&self) -> &[u8] {
        &self.user
    }

    pub(super) fn user_key(&self) -> Option<&UserKey> {
        self.user_key.as_ref()
    }

    pub(super) fn set_user_key(&mut self, key: UserKey) {
        self.user_key = Some(key);
        self.is_changed = true;
    }

    pub(super) fn link_secret(&self) -> [u8; 16] {
        self.link_secret
    }

    pub(super) fn fallback_key(&self) -> Curve25519PublicKey {
        self.fallback_key
    }

    pub(super) fn set_fallback_key(&mut self, key: Curve25519PublicKey) {
        self.fallback_key = key;
        self.is_changed = true;
    }

    pub(super) fn published_at_ms(&self) -> u64 {
        self.published_at_ms
    }

    pub(super) fn set_published_at_ms(&mut self, now_ms: u64) {
        self.is_changed |= self.published_at_ms != now_ms;
        self.published_at_ms = now_ms;
    }

    /// The device that has linked this one, until it has sent the whole history.
    pub(super) fn history_source(&self) -> Option<DeviceIdentity> {
        self.history_source
    }

    pub(super) fn set_history_source(&mut self, device: Option<DeviceIdentity>) {
        self.is_changed |= self.history_source != device;
        self.history_source = device;
    }

    /// The next device to remove.
    pub(super) fn next_removal(&self) -> Option<u16> {
        self.removals.first().copied()
    }

    pub(super) fn is_removing(&self, device: u16) -> bool {
        self.removals.contains(&device)
    }

    pub(super) fn add_removal(&mut self, device: u16) {
        self.is_changed |= self.removals.insert(device);
    }

    /// Forgets a removal, because the device was removed or is linked again.
    pub(super) fn end_removal(&mut self, device: u16) {
        self.is_changed |= self.removals.remove(&device);
    }

    /// Creates a new key for the user. It replaces the current one in [`Self::finish_reset`].
    pub(super) fn begin_reset(&mut self) {
        // The store may have accepted an earlier reset whose answer was lost.
        let lost_devices = self.reset.take().map_or_else(DeviceSet::default, |it| it.lost_devices);
        self.reset = Some(PendingReset { user_key: UserKey::create(), lost_devices });
        self.is_changed = true;
    }

    /// Forgets a reset that the store has refused.
    pub(super) fn cancel_reset(&mut self) {
        self.is_changed |= self.reset.take().is_some();
    }

    /// The new key of the user, while the store has not accepted it.
    pub(super) fn new_user_key(&self) -> Option<&UserKey> {
        self.reset.as_ref().map(|reset| &reset.user_key)
    }

    /// Remembers devices to remove when the store has accepted the new key.
    pub(super) fn add_lost_devices(&mut self, devices: impl IntoIterator<Item = u16>) {
        if let Some(reset) = &mut self.reset {
            reset.lost_devices.extend(devices);
            self.is_changed = true;
        }
    }

    /// Adopts the new key of the user, if the store has accepted a list that is signed with it.
    /// Returns whether it was adopted.
    pub(super) fn finish_reset(&mut self, signed_with: Ed25519PublicKey) -> bool {
        let reset = self.reset.take_if(|reset| reset.user_key.public_key() == signed_with);
        let Some(PendingReset { user_key, lost_devices }) = reset else { return false };
        self.removals.extend(lost_devices.iter().copied());
        self.set_user_key(user_key);
        true
    }

    /// The record to store, if something has changed.
    pub(super) fn take_change(&mut self) -> Option<StoredRecord> {
        if !std::mem::take(&mut self.is_changed) {
            return None;
        }
        let reset = self.reset.as_ref();
        let record = AccountRecord {
            user: self.user.clone(),
            user_key: self.user_key.as_ref().map(|key| *key.to_bytes()),
            link_secret: self.link_secret,
            fallback_key: self.fallback_key.to_bytes(),
            published_at_ms: self.published_at_ms,
            removals: self.removals.clone(),
            reset: reset.map(|reset| (*reset.user_key.to_bytes(), reset.lost_devices.clone())),
            history_source: self.history_source.map(DeviceIdentity::to_bytes),
        };
        let value = serde_json::to_vec(&record).expect("bytes can always be written as JSON");
        Some(StoredRecord { name: RECORD_NAME.to_owned(), value })
    }

    pub(crate) fn matches_record(record: &StoredRecord) -> bool {
        record.name == RECORD_NAME
    }

    /// `None` if the record is damaged.
    pub(crate) fn from_record(record: &StoredRecord) -> Option<Self> {
        let record: AccountRecord = serde_json::from_slice(&record.value).ok()?;
        let reset = record.reset.map(|(user_key, lost_devices)| {
            let user_key = UserKey::from_bytes(&user_key);
            PendingReset { user_key, lost_devices }
        });
        let history_source = match record.history_source {
            Some(identity) => Some(DeviceIdentity::from_bytes(&identity)?),
            None => None,
        };
        Some(Self {
            user: record.user,
            user_key: record.user_key.map(|key| UserKey::from_bytes(&key)),
            link_secret: record.link_secret,
            fallback_key: Curve25519PublicKey::from_bytes(record.fallback_key),
            published_at_ms: record.published_at_ms,
            removals: record.removals,
            reset,
            history_source,
            is_changed: false,
        })
    }
}
