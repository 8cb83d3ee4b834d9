//! `PublishKeys`, `ClaimKey` and `SetDeviceList`: the public keys with which devices encrypt
//! messages for each other.

use bytes::Bytes;
use parking_lot::RwLock;

use super::{
    access::AccessTable,
    logins::ShardLogins,
    tabs,
    user_map::UserMap,
    users::{DeviceKeys, KeyClaim, MailboxHistory, QueuedMessage, StoredDeviceList},
};
use crate::{
    command::{
        ClaimKey, ClaimedKey, CommandStatus, DeviceId, KeyClaimReply, PRIMARY_DEVICE, PublishKeys,
        RecordRef, SetDeviceList, SetListedDevices,
    },
    format::replayed::FORMAT_ACCESS,
    state::ApplyContext,
};

/// What a device needs to know about the published keys when it connects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PublishedKeyStatus {
    /// Number of the device's one-time keys that are left.
    pub one_time_keys: u16,
    /// Version of the user's signed device list; 0 if there is none.
    pub device_list_version: u64,
}

/// What a login tells a device besides its session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LoginStatus {
    /// The device's keys and its user's signed list.
    pub keys: PublishedKeyStatus,
    /// `None` if the device has published no keys.
    pub history: Option<MailboxHistory>,
}

/// The part of a shard's state that commands and reads of public keys use.
pub(crate) struct ShardDeviceKeys<'a> {
    pub(in crate::state) users: &'a UserMap,
    pub(in crate::state) access: &'a RwLock<AccessTable>,
}

impl ShardDeviceKeys<'_> {
    #[inline(never)]
    pub(in crate::state) fn publish_keys(
        &self,
        context: &ApplyContext,
        command: &PublishKeys,
        record: RecordRef,
    ) -> CommandStatus {
        let record = DeviceKeys::build_record(context.position, record, command.keys.len());
        self.users.write(&command.device.user, |user| {
            let number = command.device.device;
            if !user.view().has_device(number) || tabs::is_tab(user.view(), number) {
                return CommandStatus::Invalid;
            }
            tabs::for_each_tab(user, |tab| tabs::remove_tab(tab, context, &command.device.user));
            if number == PRIMARY_DEVICE {
                user.mark_primary_as_used();
            }
            let mut device = user.device_or_insert(number);
            let old = device.view().keys();
            // A repeated command must not make assigned keys available again.
            if !old.as_ref().is_some_and(|keys| keys.has_same_crc_and_length(&record)) {
                let mut keys = DeviceKeys::new(record, command.one_time_keys);
                keys.history = old.map(|old| old.history).unwrap_or_default();
                device.set_keys(Some(&keys));
            }
            CommandStatus::Ok
        })
    }

    pub(in crate::state) fn claim_key(
        &self,
        context: &ApplyContext,
        command: &ClaimKey,
    ) -> KeyClaimReply {
        let secret = context.dedup_key;
        let claim = KeyClaim::new(&secret, command);
        let is_stranger = context.has_format(FORMAT_ACCESS)
            && self.access.read().is_stranger(&secret, &command.device.user, &command.claimer.user);
        let key = self.users.write(&command.device.user, |user| {
            let mut device = user.device(command.device.device)?;
            let mut keys = device.view().keys()?;
            let left_before = keys.one_time_keys_left();
            let one_time_key = keys.claim(claim, is_stranger);
            let one_time_keys_left = keys.one_time_keys_left();
            let published_at = keys.record.seq();
            let is_new = one_time_keys_left < left_before;
            if is_new {
                device.set_keys(Some(&keys));
            }
            Some(ClaimedKey { published_at, one_time_key, one_time_keys_left, is_new })
        });
        KeyClaimReply { status: CommandStatus::Ok, key }
    }

    #[inline(never)]
    pub(in crate::state) fn set_device_list(&self, command: &SetDeviceList) -> CommandStatus {
        self.users.write(&command.user, |user| {
            let list = StoredDeviceList {
                version: command.version,
                signed: command.list[..].into(),
                devices: None,
            };
            match user.view().device_list() {
                // The same list again: the client is retrying after a lost reply.
                Some(current)
                    if current.version == list.version && current.signed == list.signed =>
                {
                    CommandStatus::Ok
                }
                _ if command.previous_version != user.view().device_list_version() => {
                    CommandStatus::Fenced
                }
                Some(current) if current.version >= list.version => CommandStatus::Fenced,
                // A user may have a device list only while at least one device has published keys.
                _ if !user.view().has_keys() => CommandStatus::Invalid,
                _ => {
                    user.set_device_list(Some(&list));
                    CommandStatus::Ok
                }
            }
        })
    }

    #[inline(never)]
    pub(in crate::state) fn set_listed_devices(&self, command: &SetListedDevices) -> CommandStatus {
        self.users.write(&command.user, |user| {
            let current = user.view().device_list().filter(|list| list.version == command.version);
            let Some(mut list) = current.map(StoredDeviceList::into_owned) else {
                return CommandStatus::Fenced;
            };
            list.devices = Some(command.devices[..].into());
            user.set_device_list(Some(&list));
            CommandStatus::Ok
        })
    }

    pub(crate) fn listed_devices(&self, user: &[u8]) -> Option<Vec<u16>> {
        self.users.read(user, |user| Some(user.device_list()?.devices.as_ref()?.to_vec()))
    }

    pub(crate) fn removed_devices(&self, user: &[u8], logins: &ShardLogins<'_>) -> Vec<u16> {
        let absent = self.users.read(user, |user| {
            let list = user.device_list()?;
            let mut numbers = list.devices.as_ref()?.to_vec();
            numbers.retain(|number| {
                user.device(*number).is_none_or(|it| !it.has_keys() && !it.is_connected())
            });
            Some((list.version, numbers))
        });
        // A restored shard also lacks devices, but has not revoked their tokens.
        let (signed_at_ms, mut numbers) = absent.unwrap_or_default();
        let is_revoked = |number| {
            let device = DeviceId::new(Bytes::copy_from_slice(user), number);
            logins.is_revoked(&device, signed_at_ms)
        };
        numbers.retain(|number| is_revoked(*number) && !is_revoked(crate::command::ALL_DEVICES));
        numbers
    }

    /// Finds the record that holds a device's published keys, and calls `pin` on it. Returns the
    /// record and the result of `pin`.
    pub(crate) fn published_keys<P, E>(
        &self,
        device: &DeviceId,
        pin: impl FnOnce(&QueuedMessage) -> Result<P, E>,
    ) -> Result<Option<(QueuedMessage, P)>, E> {
        self.users.read(&device.user, |user| {
            let device = user.device(device.device);
            let Some(keys) = device.and_then(|device| device.keys()) else {
                return Ok(None);
            };
            Ok(Some((keys.record, pin(&keys.record)?)))
        })
    }

    pub(crate) fn device_list(&self, user: &[u8]) -> Option<(u64, Bytes)> {
        self.users.read(user, |user| {
            let list = user.device_list()?;
            Some((list.version, Bytes::copy_from_slice(&list.signed)))
        })
    }

    pub(crate) fn login_status(&self, device: &DeviceId) -> LoginStatus {
        self.users.read(&device.user, |user| {
            let keys = user.device(device.device).and_then(|device| device.key_status());
            LoginStatus {
                keys: PublishedKeyStatus {
                    one_time_keys: keys.map_or(0, |keys| keys.one_time_keys_left),
                    device_list_version: user.device_list_version(),
                },
                history: keys.map(|keys| keys.history),
            }
        })
    }
}
