//! One user: the records of its devices.

use smallvec::SmallVec;

use super::{DeviceRecord, Mailbox, MailboxUsage, SessionRecord};
use crate::{MessageKind, PRIMARY_DEVICE, limits::UNLINKED_DEVICE_IDLE_MS};

/// The device records of a user, ascending by number.
///
/// Every user has a primary device, with or without a record. The record of the primary device
/// exists only while it contains a session, a push token, messages or public keys. Other devices
/// have a record from their first claim until they are removed. `listed_devices.rs` has the
/// exceptions for users with a signed list.
#[derive(Clone, Debug, Default)]
pub(crate) struct UserRecord {
    devices: SmallVec<[DeviceRecord; 1]>,
    /// Present only while at least one of the user's devices has published keys.
    device_list: Option<Box<StoredDeviceList>>,
}

/// The list of a user's devices, signed with the user's key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredDeviceList {
    /// 1 or higher.
    pub(crate) version: u64,
    pub(crate) signed: Box<[u8]>,
    /// The numbers of the devices in the list. `None` until `SetListedDevices` has named them.
    pub(crate) devices: Option<Box<[u16]>>,
}

impl UserRecord {
    /// Builds a user from decoded devices. Returns `None` if `devices` is empty, contains device 0
    /// or is not in ascending order, or if `device_list` has version 0.
    pub(super) fn from_devices(
        devices: SmallVec<[DeviceRecord; 1]>,
        device_list: Option<StoredDeviceList>,
    ) -> Option<Self> {
        let is_ascending = devices.is_sorted_by(|a, b| a.number < b.number);
        let are_valid = devices.iter().all(|device| device.number != 0);
        let has_valid_list = device_list.as_ref().is_none_or(|list| list.version > 0);
        let is_valid = is_ascending && are_valid && has_valid_list && !devices.is_empty();
        is_valid.then(|| Self { devices, device_list: device_list.map(Box::new) })
    }

    /// A user with a connected primary device and nothing else.
    pub(crate) fn from_session(session: SessionRecord) -> Self {
        let mut device = DeviceRecord::new(PRIMARY_DEVICE);
        device.last_seen_ms = session.connected_at_ms;
        device.session = Some(session);
        Self { devices: SmallVec::from_buf([device]), device_list: None }
    }

    #[inline]
    pub(crate) fn reserve_devices(&mut self, count: usize) {
        self.devices.reserve_exact(count);
    }

    /// Adds a device, whose number must be above all others.
    #[inline]
    pub(crate) fn push_device(&mut self, device: DeviceRecord) {
        self.devices.push(device);
    }

    pub(crate) fn devices(&self) -> &[DeviceRecord] {
        &self.devices
    }

    pub(crate) fn devices_mut(&mut self) -> &mut [DeviceRecord] {
        &mut self.devices
    }

    pub(crate) fn device(&self, number: u16) -> Option<&DeviceRecord> {
        self.devices.iter().find(|device| device.number == number)
    }

    pub(crate) fn device_mut(&mut self, number: u16) -> Option<&mut DeviceRecord> {
        self.devices.iter_mut().find(|device| device.number == number)
    }

    /// Returns the record of a device. Inserts an empty one if there is none.
    pub(crate) fn device_or_insert(&mut self, number: u16) -> &mut DeviceRecord {
        let at = self.devices.partition_point(|device| device.number < number);
        if self.devices.get(at).is_none_or(|device| device.number != number) {
            self.devices.insert(at, DeviceRecord::new(number));
        }
        &mut self.devices[at]
    }

    pub(crate) fn has_device(&self, number: u16) -> bool {
        let is_implied = number == PRIMARY_DEVICE && self.is_listed(number) != Some(false);
        is_implied || self.device(number).is_some()
    }

    /// Number of devices, including a primary device without a record.
    pub(crate) fn device_count(&self) -> usize {
        let others = self.devices.iter().filter(|device| device.number != PRIMARY_DEVICE);
        usize::from(self.has_device(PRIMARY_DEVICE)) + others.count()
    }

    /// Returns the number of the device that has been without a session for the longest time.
    /// Considers only devices that were last seen at `since_ms` or earlier, and never the primary
    /// device. Ties go to the lowest device number.
    pub(crate) fn longest_idle_device(&self, since_ms: u64) -> Option<u16> {
        let is_idle = |device: &&DeviceRecord| {
            device.number != PRIMARY_DEVICE
                && device.session.is_none()
                && device.last_seen_ms <= since_ms
        };
        let idle = self.devices.iter().filter(is_idle);
        idle.min_by_key(|device| device.last_seen_ms).map(|device| device.number)
    }

    pub(crate) fn remove(&mut self, number: u16) -> Option<DeviceRecord> {
        let at = self.devices.iter().position(|device| device.number == number)?;
        Some(self.devices.remove(at))
    }

    /// Whether any of the user's devices has published keys.
    pub(crate) fn has_keys(&self) -> bool {
        self.devices.iter().any(|device| device.keys.is_some())
    }

    pub(crate) fn device_list(&self) -> Option<&StoredDeviceList> {
        self.device_list.as_deref()
    }

    /// Version of the device list; 0 if there is none.
    pub(crate) fn device_list_version(&self) -> u64 {
        self.device_list.as_ref().map_or(0, |list| list.version)
    }

    pub(crate) fn set_device_list(&mut self, list: StoredDeviceList) {
        self.device_list = Some(Box::new(list));
    }

    /// Removes redundant records. Returns true if no device record is left.
    pub(crate) fn prune(&mut self) -> bool {
        if self.device_list.is_some() && !self.has_keys() {
            self.device_list = None;
        }
        // Only its record shows that an unlisted primary device has logged in.
        let keeps_primary = self.is_listed(PRIMARY_DEVICE) == Some(false);
        self.devices.retain(|device| {
            let is_kept =
                keeps_primary && device.number == PRIMARY_DEVICE && device.last_seen_ms > 0;
            is_kept || !device.is_redundant()
        });
        self.devices.is_empty()
    }

    pub(crate) fn totals(&self) -> UserTotals {
        let users = u64::from(!self.devices.is_empty());
        let mut totals = UserTotals { users, ..UserTotals::default() };
        for device in &self.devices {
            totals.sessions += u64::from(device.session.is_some());
            totals.mailboxes = totals.mailboxes.plus(device.mailbox.usage());
        }
        totals
    }

    /// None of the user's messages expires before this time.
    pub(crate) fn next_expiry_ms(&self) -> u64 {
        let expiries = self.devices.iter().map(|device| device.mailbox.next_expiry_ms());
        expiries.min().unwrap_or(u64::MAX)
    }
}

/// Totals of one user, of a bucket, or of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct UserTotals {
    pub(crate) users: u64,
    pub(crate) sessions: u64,
    pub(crate) mailboxes: MailboxUsage,
}

impl UserTotals {
    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            users: self.users + other.users,
            sessions: self.sessions + other.sessions,
            mailboxes: self.mailboxes.plus(other.mailboxes),
        }
    }

    pub(crate) fn minus(self, other: Self) -> Self {
        Self {
            users: self.users.saturating_sub(other.users),
            sessions: self.sessions.saturating_sub(other.sessions),
            mailboxes: self.mailboxes.minus(other.mailboxes),
        }
    }
}

/// How a user's signed list decides which devices exist and get messages.
///
/// | device | encrypted messages | other messages | at the limit of devices |
/// |---|---|---|---|
/// | listed | yes | yes | stays |
/// | *unlinked*: has keys, and is not listed | no | no | makes room |
/// | has no keys, and is not listed | no | yes | makes room if nothing waits for it |
/// | primary, not listed, and has not logged in | no | no | |
impl UserRecord {
    /// `None` if the user has no list, or if the shard does not know its devices.
    pub(crate) fn is_listed(&self, number: u16) -> Option<bool> {
        Some(self.device_list()?.devices.as_ref()?.contains(&number))
    }

    /// Whether a device gets a message for all devices of its user. `is_for_list`: the message was
    /// encrypted for the listed devices.
    pub(crate) fn is_receiver(&self, device: &DeviceRecord, is_for_list: bool) -> bool {
        let is_plain = device.keys.is_none() && device.last_seen_ms > 0;
        self.is_listed(device.number) != Some(false) || (is_plain && !is_for_list)
    }

    /// The devices that are neither listed nor connected.
    fn idle_unlisted_devices(&self) -> impl Iterator<Item = &DeviceRecord> {
        let idle = self.devices().iter().filter(|device| device.session.is_none());
        idle.filter(|device| self.is_listed(device.number) == Some(false))
    }

    /// The device that makes room for a new one.
    pub(crate) fn oldest_unlinked_device(&self) -> Option<u16> {
        let has_nothing_to_lose = |device: &&DeviceRecord| {
            device.keys.is_some() || (device.mailbox.is_empty() && device.push_token.is_none())
        };
        let candidates = self.idle_unlisted_devices().filter(has_nothing_to_lose);
        candidates.min_by_key(|device| device.last_seen_ms).map(|device| device.number)
    }

    /// Removes the unlinked devices that have been away for long, except the one that `claims`.
    pub(crate) fn forget_unlinked_devices(&mut self, claims: u16, now_ms: u64) {
        let is_forgotten = |device: &&DeviceRecord| {
            let is_old = device.last_seen_ms.saturating_add(UNLINKED_DEVICE_IDLE_MS) <= now_ms;
            device.keys.is_some() && is_old && device.number != claims
        };
        let forgotten = self.idle_unlisted_devices().filter(is_forgotten);
        for number in forgotten.map(|device| device.number).collect::<Vec<_>>() {
            self.remove(number);
        }
    }

    /// The messages for all devices that wait for a primary device that has not logged in, and that
    /// no other device has acknowledged. They stay for the primary device too, because the shard may
    /// have forgotten its last login.
    pub(crate) fn messages_for_first_device(&self) -> Mailbox {
        let mut mailbox = Mailbox::default();
        let Some((primary, others)) = self.devices().split_first() else { return mailbox };
        if primary.number == PRIMARY_DEVICE && primary.last_seen_ms == 0 && primary.keys.is_none() {
            for message in primary.mailbox.iter() {
                let is_for_all =
                    message.kind() == MessageKind::Content && !message.is_for_primary_alone();
                if is_for_all && others.iter().all(|it| it.mailbox.get(message.seq()).is_some()) {
                    mailbox.push(*message);
                }
            }
        }
        mailbox
    }
}
