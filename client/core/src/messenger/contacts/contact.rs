//! What a device knows of a user's devices.

use serde::{Deserialize, Serialize};
use vodozemac::Ed25519PublicKey;

use super::{DeviceSet, HourCounter, PeriodCounter, keys::ContactKeys};
use crate::{
    encryption::{
        DeviceIdentity, DeviceList, DeviceListError, KeyPrefix, KnownContact, OneTimeKey,
        SignedDeviceList, StoredRecord, hex, key_prefix,
    },
    limits::REPAIRS_PER_HOUR_MAX,
};

/// Prefix of the names of contact records.
const RECORD_PREFIX: &str = "contact-";

/// A user whose list of devices is known or was requested.
#[derive(Debug, Default)]
pub(crate) struct Contact {
    verified: Option<VerifiedList>,
    /// Removed and replaced devices, whose earlier messages may still arrive.
    former_devices: Vec<FormerDevice>,
    /// The time at which this device learned that the user's key has changed, Unix milliseconds.
    /// `None` if the key has not changed, or if the person who uses this device has confirmed the
    /// change.
    key_changed_at_ms: Option<u64>,
    pub(super) keys: ContactKeys,
    /// Whether a request for the list is in flight.
    pub(super) is_requested: bool,
    /// Whether the list changed after the pending request was sent. If so, the list is requested
    /// once more.
    pub(super) is_request_outdated: bool,
    /// The id of the last answered request for the device list.
    pub(super) answered_request: u64,
    /// True if the store has answered since the application last asked for the list.
    pub(super) is_list_fresh: bool,
    /// Whether the store has no list that this device can use. The list is requested again later.
    pub(super) has_no_usable_list: bool,
    /// Whether a request is in flight that claims keys for new encryption sessions.
    pub(super) is_claiming: bool,
    /// True if the latest request found the user unreachable. That request stays in flight.
    pub(super) is_unreachable: bool,
    /// Devices that have published no usable key.
    pub(super) without_keys: DeviceSet,
    /// Devices with which a new session has to start, because the old one was lost.
    pub(super) with_lost_session: DeviceSet,
    /// When the list was last looked up for undelivered messages, Unix milliseconds.
    pub(super) checked_at_ms: u64,
    repairs: HourCounter,
    pub(super) repair_cost: HourCounter,
    pub(super) heads: HourCounter,
    pub(super) signals: PeriodCounter<60_000>,
}

#[derive(Debug)]
struct FormerDevice {
    identity: DeviceIdentity,
    /// When the device was removed: the version of the first known list without it. A list's
    /// version is a time in Unix milliseconds.
    removed_at_ms: u64,
}

#[derive(Debug)]
struct VerifiedList {
    signed: SignedDeviceList,
    list: DeviceList,
    key: Ed25519PublicKey,
}

/// What a new list changes.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ListChange {
    pub(super) is_key_changed: bool,
    /// Devices that are new or have new keys. Empty for the first list.
    pub(super) added: Vec<u16>,
    pub(super) removed: Vec<u16>,
    /// Former devices whose messages are no longer accepted.
    pub(super) forgotten: Vec<DeviceIdentity>,
}

/// The stored form: the user, the signed list, the former devices, and `key_changed_at_ms`.
#[derive(Serialize, Deserialize)]
struct ContactRecord(Vec<u8>, Vec<u8>, Vec<(Vec<u8>, u64)>, Option<u64>);

impl Contact {
    pub(crate) fn keys(&self) -> &ContactKeys {
        &self.keys
    }

    pub(crate) fn is_list_requested(&self) -> bool {
        self.is_requested
    }

    /// Whether a request for the list or for session keys is in flight.
    pub(crate) fn awaits_keys(&self) -> bool {
        self.is_requested || self.is_claiming
    }

    pub(crate) fn is_unreachable(&self) -> bool {
        self.is_unreachable
    }

    pub(crate) fn has_no_usable_list(&self) -> bool {
        self.has_no_usable_list
    }

    pub(crate) fn lacks_keys_of(&self, device: u16) -> bool {
        self.without_keys.contains(&device)
    }

    /// Whether the list was requested after the request with this id, and has arrived.
    pub(crate) fn has_list_after(&self, request: u64) -> bool {
        self.answered_request > request
    }

    pub(crate) fn devices(&self) -> &[DeviceIdentity] {
        self.verified.as_ref().map_or(&[], |verified| &verified.list.devices)
    }

    pub(crate) fn version(&self) -> u64 {
        self.verified.as_ref().map_or(0, |verified| verified.list.version)
    }

    pub(crate) fn key(&self) -> Option<Ed25519PublicKey> {
        self.verified.as_ref().map(|verified| verified.key)
    }

    /// Empty while no list is known.
    pub(crate) fn key_prefix(&self) -> KeyPrefix {
        self.key().map(key_prefix).unwrap_or_default()
    }

    /// Whether the user's key has changed, and the change is not confirmed.
    pub(crate) fn has_changed_key(&self) -> bool {
        self.key_changed_at_ms.is_some()
            || self.key().is_some_and(|key| self.keys.needs_confirmation(&key_prefix(key)))
    }

    /// Whether the user's current devices may get a message that was written for this key. If no
    /// key was known at the time of writing, they may get it unless a key change is unconfirmed.
    pub(crate) fn may_read(&self, written_for: &KeyPrefix) -> bool {
        if written_for.is_empty() {
            !self.has_changed_key()
        } else {
            self.keys.may_read(&self.key_prefix(), written_for)
        }
    }

    /// Whether a device has belonged to the account under the previous key too.
    pub(crate) fn has_outlived_key(&self, device: u16) -> bool {
        let identity = self.devices().iter().find(|it| it.device == device);
        identity.is_some_and(|it| self.keys.remaining_device == it.agreement_key.as_bytes())
    }

    /// Returns whether there was a change to confirm.
    pub(super) fn confirm_key(&mut self) -> bool {
        let has_changed = self.has_changed_key();
        if has_changed {
            self.key_changed_at_ms = None;
            self.keys.confirm();
        }
        has_changed
    }

    /// Counts a repair that the user has caused. Returns false if there were too many.
    pub(super) fn allow_repair(&mut self, now_ms: u64) -> bool {
        self.repairs.add(1, now_ms) <= REPAIRS_PER_HOUR_MAX
    }

    /// Whether a message is older than an unconfirmed change of the user's key. A time in the
    /// future comes from a wrong clock, so such a message counts as older.
    pub(super) fn is_before_key_change(&self, written_at_ms: u64, now_ms: u64) -> bool {
        self.key_changed_at_ms
            .is_some_and(|changed_at_ms| written_at_ms <= changed_at_ms || written_at_ms > now_ms)
    }

    /// Returns the devices that may have sent a message with this device number, newest first.
    /// Besides the current device, these are the devices that were removed after `stored_at_ms`.
    pub(crate) fn senders(&self, device: u16, stored_at_ms: u64) -> Vec<DeviceIdentity> {
        let former = self.former_devices.iter().rev();
        let former = former.filter(|former| stored_at_ms < former.removed_at_ms);
        let known = self.devices().iter().chain(former.map(|former| &former.identity));
        known.copied().filter(|identity| identity.device == device).collect()
    }

    /// Whether a removed device has published this key. The store hands out such keys until the new
    /// device with the same number publishes its own.
    pub(super) fn is_key_of_former_device(&self, device: u16, key: &OneTimeKey) -> bool {
        let mut former = self.former_devices.iter().map(|former| &former.identity);
        former.any(|identity| identity.device == device && key.verify(identity).is_ok())
    }

    /// Verifies and adopts a list. A new key of the user is adopted too, and reported. A list that
    /// is older than the known one, or that has a replaced key, is ignored.
    pub(super) fn adopt(
        &mut self,
        user: &[u8],
        signed: SignedDeviceList,
        now_ms: u64,
    ) -> Result<ListChange, DeviceListError> {
        if self.verified.as_ref().is_some_and(|known| known.signed == signed) {
            self.without_keys.clear();
            return Ok(ListChange::default());
        }
        let known = self.verified.as_ref().map(|known| (known.key, known.list.version));
        let (verified, is_key_changed) = match signed.verify(user, known) {
            Ok(verified) => (verified, false),
            Err(DeviceListError::KeyChanged) => (signed.verify(user, None)?, true),
            Err(DeviceListError::Outdated { .. }) => return Ok(ListChange::default()),
            Err(error) => return Err(error),
        };
        let (list, key) = verified;
        if is_key_changed {
            if list.version <= self.version() || self.keys.replaced().contains(&key_prefix(key)) {
                return Ok(ListChange::default());
            }
            self.keys.change_key(&self.key_prefix());
            let remaining = self.devices().iter().find(|device| list.devices.contains(device));
            self.keys.remaining_device =
                remaining.map_or_else(Vec::new, |it| it.agreement_key.to_vec());
        }
        signed.replaced_keys().iter().for_each(|replaced| self.keys.add_replaced(replaced));
        self.keys.set_first_key(&key_prefix(key));
        let previous = self.devices().to_vec();
        let is_new = |device: &&DeviceIdentity| !previous.contains(device);
        let added = match self.verified {
            Some(_) => list.devices.iter().filter(is_new).map(|device| device.device).collect(),
            None => Vec::new(),
        };
        let removed_at_ms = list.version;
        let former = previous.iter().filter(|device| !list.devices.contains(device));
        let former = former.map(|identity| FormerDevice { identity: *identity, removed_at_ms });
        self.former_devices.extend(former);
        let is_removed = |device: &&DeviceIdentity| {
            !list.devices.iter().any(|remaining| remaining.device == device.device)
        };
        let removed = previous.iter().filter(is_removed).map(|device| device.device).collect();
        let excess = self.former_devices.len().saturating_sub(crate::limits::FORMER_DEVICES_MAX);
        let oldest = self.former_devices.drain(..excess).map(|former| former.identity);
        let forgotten = oldest.filter(|device| !list.devices.contains(device)).collect();
        self.without_keys.clear();
        if is_key_changed {
            self.key_changed_at_ms = Some(now_ms);
        }
        self.verified = Some(VerifiedList { signed, list, key });
        Ok(ListChange { is_key_changed, added, removed, forgotten })
    }

    /// Replaces the persistent fields with those of `stored`. Keeps the state of requests.
    pub(super) fn refresh(&mut self, stored: Self) {
        self.verified = stored.verified;
        self.keys = stored.keys;
        self.former_devices = stored.former_devices;
        self.key_changed_at_ms = stored.key_changed_at_ms;
    }

    /// Exports this contact for the history transfer to a new device.
    pub(crate) fn to_known(&self, user: &[u8]) -> Option<KnownContact> {
        let device_list = self.verified.as_ref()?.signed.as_bytes().to_vec();
        let has_changed_key = self.has_changed_key();
        Some(KnownContact { user: user.to_vec(), device_list, has_changed_key })
    }

    /// Imports a contact from a history transfer. If `known` has a different user key, this counts
    /// as a key change.
    pub(super) fn import_known(
        &mut self,
        known: KnownContact,
        now_ms: u64,
    ) -> Result<(), DeviceListError> {
        let signed = SignedDeviceList::from_bytes(known.device_list);
        let (list, key) = signed.verify(&known.user, None)?;
        let has_other_key = self.key().is_some_and(|current| current != key);
        if known.has_changed_key || has_other_key {
            self.key_changed_at_ms.get_or_insert(now_ms);
        }
        if list.version > self.version() {
            self.adopt(&known.user, signed, now_ms)?;
        }
        Ok(())
    }

    pub(super) fn to_record(&self, user: &[u8]) -> Option<StoredRecord> {
        let signed = self.verified.as_ref()?.signed.as_bytes().to_vec();
        let former = self.former_devices.iter();
        let former = former.map(|former| (former.identity.to_bytes(), former.removed_at_ms));
        let former = former.collect();
        let record = ContactRecord(user.to_vec(), signed, former, self.key_changed_at_ms);
        let value = serde_json::to_vec(&record);
        let name = hex(user);
        let value = value.expect("bytes can always be written as JSON");
        Some(StoredRecord { name: format!("{RECORD_PREFIX}{name}"), value })
    }

    /// Restores a contact. `None` if the record is not a contact, or damaged.
    pub(super) fn from_record(record: &StoredRecord) -> Option<(Vec<u8>, Self)> {
        record.name.strip_prefix(RECORD_PREFIX)?;
        let ContactRecord(user, signed, former, key_changed_at_ms) =
            serde_json::from_slice(&record.value).ok()?;
        let mut contact = Self { key_changed_at_ms, ..Self::default() };
        contact.adopt(&user, SignedDeviceList::from_bytes(signed), 0).ok()?;
        let former = former.into_iter().map(|(identity, removed_at_ms)| {
            let identity = DeviceIdentity::from_bytes(&identity)?;
            Some(FormerDevice { identity, removed_at_ms })
        });
        contact.former_devices = former.collect::<Option<_>>()?;
        Some((user, contact))
    }

    pub(super) fn matches_record(record: &StoredRecord) -> bool {
        record.name.starts_with(RECORD_PREFIX)
    }
}
