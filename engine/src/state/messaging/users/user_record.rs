//! A whole user as plain data, for checkpoints, exports and snapshots. Commands do not use this form:
//! they change the map's records in place.

use std::{borrow::Cow, collections::HashSet};

use bytes::Bytes;
use foldhash::fast::FixedState;
use smallvec::SmallVec;

use super::{DeviceKeys, Mailbox, MailboxUsage, QueuedMessage};
use crate::{
    command::{DeviceId, Session},
    format::FORMAT_SHARED_BODIES,
};

/// A device's live connection, without the id of the device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionRecord {
    /// The gateway that holds the connection.
    pub gateway_id: u32,
    /// The incarnation of that gateway.
    pub incarnation: u64,
    /// Chosen by the gateway; unique within one incarnation.
    pub connection_id: u64,
    /// The fencing token: the position of the claim.
    pub epoch: u64,
    /// Log time of the claim, Unix milliseconds.
    pub connected_at_ms: u64,
}

impl SessionRecord {
    /// Converts the record into a `Session` for the given user and device.
    #[must_use]
    pub fn to_session(&self, user: &Bytes, device: u16) -> Session {
        Session {
            device: DeviceId { user: user.clone(), device },
            gateway_id: self.gateway_id,
            incarnation: self.incarnation,
            connection_id: self.connection_id,
            epoch: self.epoch,
            connected_at_ms: self.connected_at_ms,
        }
    }
}

/// The data of one device.
#[derive(Clone, Debug)]
pub(crate) struct DeviceRecord<'a> {
    pub(crate) number: u16,
    pub(crate) session: Option<SessionRecord>,
    pub(crate) push_token: Option<Cow<'a, [u8]>>,
    /// Log time of the latest claim, or of the end of the latest session.
    pub(crate) last_seen_ms: u64,
    pub(crate) mailbox: Cow<'a, Mailbox>,
    pub(crate) keys: Option<DeviceKeys>,
    /// The device is removed when its session ends: its user was erased, or it is a tab that must not be
    /// resumed. Never set for the primary device.
    pub(crate) is_erased: bool,
    /// True for a shared connection. Such a device has a session or an expiry, and is never the primary
    /// one.
    pub(crate) is_tab: bool,
    /// For an ended tab: the log time from which it cannot be resumed. Never set before format 11.
    pub(crate) tab_expiry_ms: Option<u64>,
    /// The session is revoked, and its connection must be closed. Never set before format 10.
    pub(crate) is_revoked: bool,
}

impl DeviceRecord<'_> {
    #[inline]
    pub(crate) fn new(number: u16) -> Self {
        Self {
            number,
            session: None,
            push_token: None,
            last_seen_ms: 0,
            mailbox: Cow::Borrowed(&Mailbox::Empty),
            keys: None,
            is_erased: false,
            is_tab: false,
            tab_expiry_ms: None,
            is_revoked: false,
        }
    }

    /// Iterates over everything that has a message record on disk: the queued messages, then the
    /// published keys.
    pub(crate) fn stored_records(&self) -> impl Iterator<Item = &QueuedMessage> {
        self.mailbox.iter().chain(self.keys.iter().map(|keys| &keys.record))
    }

    /// Like [`Self::stored_records`]. The caller may change only the locations.
    pub(crate) fn stored_records_mut(&mut self) -> impl Iterator<Item = &mut QueuedMessage> {
        self.mailbox.to_mut().iter_mut().chain(self.keys.iter_mut().map(|keys| &mut keys.record))
    }

    #[cfg(test)]
    fn into_owned(self) -> DeviceRecord<'static> {
        DeviceRecord {
            number: self.number,
            session: self.session,
            push_token: self.push_token.map(|token| Cow::Owned(token.into_owned())),
            last_seen_ms: self.last_seen_ms,
            mailbox: Cow::Owned(self.mailbox.into_owned()),
            keys: self.keys,
            is_erased: self.is_erased,
            is_tab: self.is_tab,
            tab_expiry_ms: self.tab_expiry_ms,
            is_revoked: self.is_revoked,
        }
    }
}

/// The list of a user's devices, signed with the user's key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredDeviceList<'a> {
    /// 1 or higher.
    pub(crate) version: u64,
    pub(crate) signed: Cow<'a, [u8]>,
    /// The numbers of the devices in the list. `None` until `SetListedDevices` has named them.
    pub(crate) devices: Option<SmallVec<[u16; 8]>>,
}

impl StoredDeviceList<'_> {
    /// True if the listed devices are known, and `number` is not one of them.
    pub(crate) fn omits(&self, number: u16) -> bool {
        self.devices.as_ref().is_some_and(|devices| !devices.contains(&number))
    }

    pub(crate) fn into_owned(self) -> StoredDeviceList<'static> {
        let signed = Cow::Owned(self.signed.into_owned());
        StoredDeviceList { version: self.version, signed, devices: self.devices }
    }
}

/// The data of one user. It may borrow from the map.
#[derive(Clone, Debug, Default)]
pub(crate) struct UserRecord<'a> {
    /// Ascending by number.
    pub(crate) devices: Vec<DeviceRecord<'a>>,
    /// Present only while at least one of the user's devices has published keys.
    pub(crate) device_list: Option<StoredDeviceList<'a>>,
    /// The user's first device had another number, and the primary device has had no login, tab or keys
    /// since. Never set before format 11.
    pub(crate) is_primary_unused: bool,
}

impl UserRecord<'_> {
    /// False if there is no device, a device 0 or a list of version 0, or if the order is wrong.
    pub(super) fn is_valid(&self) -> bool {
        self.devices.first().is_some_and(|first| first.number != 0)
            && self.devices.is_sorted_by(|a, b| a.number < b.number)
            && self.device_list.as_ref().is_none_or(|list| list.version > 0)
    }

    /// The stored records of all devices that have not expired, in the order of an export.
    pub(crate) fn live_records(&self, now_ms: u64) -> impl Iterator<Item = LiveRecord> {
        let may_share = self.devices.len() > 1;
        let mut seqs = HashSet::<u64, FixedState>::default();
        let stored = self.devices.iter().flat_map(DeviceRecord::stored_records);
        stored.filter(move |message| !message.is_expired(now_ms)).map(move |message| {
            let is_repeated = may_share && !seqs.insert(message.seq());
            LiveRecord { message: *message, is_repeated }
        })
    }

    #[cfg(test)]
    pub(crate) fn into_owned(self) -> UserRecord<'static> {
        UserRecord {
            devices: self.devices.into_iter().map(DeviceRecord::into_owned).collect(),
            device_list: self.device_list.map(StoredDeviceList::into_owned),
            is_primary_unused: self.is_primary_unused,
        }
    }
}

/// A message or the keys of a device, from [`UserRecord::live_records`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct LiveRecord {
    pub(crate) message: QueuedMessage,
    /// True if an earlier device has a copy that has not expired. Copies may expire 1 ms apart.
    pub(crate) is_repeated: bool,
}

impl LiveRecord {
    /// Whether the export of a shard in this format has the record's bytes at this place.
    pub(crate) fn is_exported_in(&self, format: u8) -> bool {
        !self.is_repeated || u32::from(format) < FORMAT_SHARED_BODIES
    }
}

/// Totals of a bucket or of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct UserTotals {
    pub(crate) users: u64,
    pub(crate) sessions: u64,
    pub(crate) mailboxes: MailboxUsage,
    /// The part of `mailboxes` that shares the record of another copy.
    pub(crate) repeated: MailboxUsage,
    /// The length of the published keys on disk.
    pub(crate) key_bytes: u64,
}

impl UserTotals {
    /// The bytes of message bodies and published keys, each counted once.
    pub(crate) fn body_bytes(&self) -> u64 {
        self.mailboxes.minus(self.repeated).bytes + self.key_bytes
    }
}
