//! Reads users in place, under the lock of their bucket. Each method touches only what it returns.

use std::borrow::Cow;

use super::{
    bucket_contents::{BucketContents, SCAN_LOOKAHEAD, scan_records},
    cold_record::{
        LIST_FIELD, keys_field, read_field, signed_field, status_field, token_field, unpack_list,
    },
    hashed_name::sort_hash,
    hot_record::{HotDevice, HotRecord, RecordName},
    record_index::RecordEntry,
    session_index::{DeviceSessions, SessionIndex},
};
use crate::{
    command::PRIMARY_DEVICE,
    state::{
        SessionRecord,
        messaging::users::{
            DeviceKeyStatus, DeviceKeys, DeviceRecord, Mailbox, StoredDeviceList, UserRecord,
            UserTotals, take_number,
        },
    },
};

/// A user in the map. A user without a record has no stored devices.
///
/// Every user has a primary device. It is stored only while it has a session, a push token, messages
/// or public keys. Other devices are stored from their first claim until they are removed.
/// `device_rules` has the exceptions for users with a signed list.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UserView<'a> {
    pub(super) index: &'a SessionIndex,
    /// `None` if the bucket has never had a user.
    pub(super) contents: Option<&'a BucketContents>,
    pub(super) record: HotRecord<'a>,
}

impl<'a> UserView<'a> {
    #[inline]
    fn cold_field(self, field: usize) -> &'a [u8] {
        let Some(contents) = self.contents else { return &[] };
        read_field(contents.cold.get(self.record.get(HotRecord::COLD)), field)
    }

    #[inline]
    pub(super) fn device_at(self, rank: usize) -> DeviceView<'a> {
        DeviceView { user: self, rank, words: self.record.device_at(rank) }
    }

    /// The stored devices, ascending by number.
    #[inline]
    pub(crate) fn devices(self) -> impl ExactSizeIterator<Item = DeviceView<'a>> {
        (0..self.record.devices().len()).map(move |rank| self.device_at(rank))
    }

    #[inline]
    pub(crate) fn device(self, number: u16) -> Option<DeviceView<'a>> {
        Some(self.device_at(self.record.rank_of(number)?))
    }

    /// True if the device is stored, or is a primary device that exists without being stored.
    #[inline]
    pub(crate) fn has_device(self, number: u16) -> bool {
        (number == PRIMARY_DEVICE && self.record.implies_primary()) || self.device(number).is_some()
    }

    /// Number of devices, including a primary device that is not stored.
    pub(crate) fn device_count(self) -> usize {
        self.devices().len() + usize::from(self.record.implies_primary())
    }

    pub(crate) fn device_sessions(self) -> DeviceSessions {
        let mut devices = DeviceSessions::new();
        self.index.list_devices(self.record, &mut devices);
        devices
    }

    /// The mailbox of a device; empty if the device is not stored.
    #[inline]
    pub(crate) fn mailbox(self, number: u16) -> &'a Mailbox {
        self.device(number).map_or(&Mailbox::Empty, DeviceView::mailbox)
    }

    /// Whether any of the user's devices has published keys.
    #[inline]
    pub(crate) fn has_keys(self) -> bool {
        self.devices().any(DeviceView::has_keys)
    }

    #[inline]
    pub(crate) fn device_list(self) -> Option<StoredDeviceList<'a>> {
        if self.record.get(HotRecord::HAS_LIST) == 0 {
            return None;
        }
        let signed = self.cold_field(signed_field(self.devices().len()));
        Some(unpack_list(self.cold_field(LIST_FIELD), signed))
    }

    /// Version of the device list; 0 if there is none.
    #[inline]
    pub(crate) fn device_list_version(self) -> u64 {
        take_number(&mut self.cold_field(LIST_FIELD))
    }

    /// None of the user's messages and ended tabs expires before this time.
    #[inline]
    pub(crate) fn next_expiry_ms(self) -> u64 {
        let of_messages = self.devices().map(|device| device.mailbox().next_expiry_ms());
        of_messages.fold(self.next_tab_expiry_ms(), u64::min)
    }

    #[inline]
    pub(super) fn next_tab_expiry_ms(self) -> u64 {
        self.devices().filter_map(DeviceView::tab_expiry_ms).min().unwrap_or(u64::MAX)
    }

    /// See [`UserRecord::is_primary_unused`].
    #[inline]
    pub(crate) fn is_primary_unused(self) -> bool {
        self.record.get(HotRecord::IS_PRIMARY_UNUSED) != 0
    }

    /// True if a message for all devices leaves out the primary one, because that is unused. A signed
    /// list overrules the mark.
    #[inline]
    pub(crate) fn skips_primary(self) -> bool {
        self.is_primary_unused() && self.record.get(HotRecord::HAS_LIST) == 0
    }

    /// Replaces the content of `out` with all data of the user.
    #[inline]
    pub(crate) fn read_into(self, out: &mut UserRecord<'a>) {
        // Assigning only what exists saves copies, which would slow a checkpoint down.
        if out.device_list.is_some() || self.record.get(HotRecord::HAS_LIST) != 0 {
            out.device_list = self.device_list();
        }
        out.is_primary_unused = self.is_primary_unused();
        out.devices.resize_with(self.devices().len(), || DeviceRecord::new(0));
        for (out, device) in out.devices.iter_mut().zip(self.devices()) {
            out.number = device.number();
            out.session = device.session();
            out.push_token = device.push_token().map(Cow::Borrowed);
            out.last_seen_ms = device.last_seen_ms();
            out.mailbox = Cow::Borrowed(device.mailbox());
            if out.keys.is_some() || device.has_keys() {
                out.keys = device.keys();
            }
            out.is_erased = device.is_erased();
            out.is_tab = device.is_tab();
            out.tab_expiry_ms = device.tab_expiry_ms();
            out.is_revoked = device.is_revoked();
        }
    }

    /// Copies all data of the user. `None` if the user has no record.
    #[cfg(test)]
    pub(crate) fn to_record(self) -> Option<UserRecord<'static>> {
        let mut user = UserRecord::default();
        user.devices.reserve_exact(self.devices().len());
        self.read_into(&mut user);
        if user.devices.is_empty() { None } else { Some(user.into_owned()) }
    }
}

/// A stored device. [`DeviceRecord`] describes its data.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DeviceView<'a> {
    user: UserView<'a>,
    rank: usize,
    words: HotDevice<'a>,
}

impl<'a> DeviceView<'a> {
    #[inline]
    pub(crate) fn number(self) -> u16 {
        self.words.number()
    }

    #[inline]
    pub(crate) fn is_connected(self) -> bool {
        self.words.get(HotDevice::GATEWAY) != 0
    }

    #[inline]
    pub(crate) fn session(self) -> Option<SessionRecord> {
        self.words.session(&self.user.index.gateways)
    }

    #[inline]
    pub(crate) fn last_seen_ms(self) -> u64 {
        self.words.last_seen_ms(&self.user.index.gateways)
    }

    #[inline]
    pub(crate) fn is_erased(self) -> bool {
        self.words.get(HotDevice::IS_ERASED) != 0
    }

    #[inline]
    pub(crate) fn is_tab(self) -> bool {
        self.words.get(HotDevice::IS_TAB) != 0
    }

    #[inline]
    pub(crate) fn tab_expiry_ms(self) -> Option<u64> {
        self.words.tab_expiry_ms()
    }

    /// True for a tab that is stored without a session, also after its expiry.
    #[inline]
    pub(crate) fn is_ended_tab(self) -> bool {
        self.tab_expiry_ms().is_some()
    }

    /// True for an ended tab that only waits for its removal.
    #[inline]
    pub(crate) fn is_expired_tab(self, now_ms: u64) -> bool {
        self.tab_expiry_ms().is_some_and(|at_ms| at_ms <= now_ms)
    }

    #[inline]
    pub(crate) fn is_revoked(self) -> bool {
        self.words.get(HotDevice::IS_REVOKED) != 0
    }

    /// The number under which the device logs in and gets messages. A tab has the primary device's.
    #[inline]
    pub(crate) fn login_number(self) -> u16 {
        if self.is_tab() { PRIMARY_DEVICE } else { self.number() }
    }

    /// True if the shard knows the devices of the user's signed list, and this is not one of them.
    #[inline]
    pub(crate) fn is_unlisted(self) -> bool {
        self.words.get(HotDevice::IS_UNLISTED) != 0
    }

    #[inline]
    pub(crate) fn has_keys(self) -> bool {
        self.words.get(HotDevice::HAS_KEYS) != 0
    }

    #[inline]
    pub(crate) fn has_push_token(self) -> bool {
        self.words.get(HotDevice::HAS_PUSH_TOKEN) != 0
    }

    #[inline]
    pub(crate) fn has_messages(self) -> bool {
        self.words.get(HotDevice::MAILBOX) != 0
    }

    #[inline]
    pub(crate) fn mailbox(self) -> &'a Mailbox {
        let number = self.words.get(HotDevice::MAILBOX);
        self.user.contents.map_or(&Mailbox::Empty, |contents| contents.mailboxes.get(number))
    }

    #[inline]
    pub(crate) fn push_token(self) -> Option<&'a [u8]> {
        self.has_push_token().then(|| self.user.cold_field(token_field(self.rank)))
    }

    #[inline]
    pub(crate) fn key_status(self) -> Option<DeviceKeyStatus> {
        let field = status_field(self.rank);
        self.has_keys().then(|| DeviceKeyStatus::unpack(self.user.cold_field(field)))
    }

    #[inline]
    pub(crate) fn keys(self) -> Option<DeviceKeys> {
        let status = self.key_status()?;
        Some(DeviceKeys::unpack(self.user.cold_field(keys_field(self.rank)), status))
    }

    /// The length of the published keys on disk.
    pub(super) fn key_bytes(self) -> u64 {
        if !self.has_keys() {
            return 0;
        }
        DeviceKeys::unpack_record(self.user.cold_field(keys_field(self.rank))).body_len() as u64
    }

    /// True if the device need not be stored.
    #[inline]
    pub(super) fn is_redundant(self) -> bool {
        if self.is_connected() || self.has_messages() || self.has_keys() || self.has_push_token() {
            return false;
        }
        if self.number() != PRIMARY_DEVICE {
            return self.is_erased() || (self.is_tab() && !self.is_ended_tab());
        }
        // Only being stored shows that an unlisted primary device has logged in.
        !self.is_unlisted() || self.last_seen_ms() == 0
    }
}

/// Read access to a bucket that has users.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BucketView<'a> {
    pub(super) index: &'a SessionIndex,
    pub(super) number: usize,
    pub(super) contents: &'a BucketContents,
}

impl<'a> BucketView<'a> {
    pub(crate) fn totals(self) -> UserTotals {
        self.contents.totals
    }

    /// Calls `visit` with every user, in the order of the fixed hash. So a checkpoint does not depend
    /// on the layout of the memory.
    pub(crate) fn for_each(self, mut visit: impl FnMut(&[u8], UserView<'a>)) {
        let mut buffer = RecordName::default();
        let entries = self.sorted_entries();
        let has_parts = !self.contents.cold.is_empty() || !self.contents.mailboxes.is_empty();
        for (position, entry) in entries.iter().enumerate() {
            if has_parts && let Some(ahead) = entries.get(position + SCAN_LOOKAHEAD) {
                self.contents.prefetch_parts(self.index.record_at(ahead.address()));
            }
            let record = self.index.record_at(entry.address());
            let user = UserView { index: self.index, contents: Some(self.contents), record };
            visit(record.name(&mut buffer), user);
        }
    }

    fn sorted_entries(self) -> Vec<RecordEntry> {
        let mut buffer = RecordName::default();
        let mut entries = self.index.table(self.number).entries();
        scan_records(self.index, &mut entries, |entry, record| {
            *entry = RecordEntry::new(sort_hash(record.name(&mut buffer)), entry.address());
        });
        entries.sort_unstable();
        for ties in entries.chunk_by_mut(|a, b| a.hash() == b.hash()).filter(|it| it.len() > 1) {
            ties.sort_by_cached_key(|entry| {
                self.index.record_at(entry.address()).name(&mut buffer).to_vec()
            });
        }
        entries
    }
}
