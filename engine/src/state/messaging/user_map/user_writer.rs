//! Changes a user in place, under the lock of its bucket.
//!
//! The first change that look-ups could see makes the bucket's version odd, and [`UserWriter::finish`]
//! makes it even again. So readers see a command completely or not at all. A change of a mailbox, a
//! push token or keys leaves the version alone, and disturbs no reader.
//!
//! A hot record moves only when a device is added or removed, and a cold record only when its length
//! changes.

use std::ops::Range;

use bytes::Bytes;

use super::{
    bucket_contents::BucketContents,
    cold_record::{
        FIELDS_PER_DEVICE, LIST_FIELD, field_mut, has_only_empty_fields, locate_fields,
        pack_device, pack_list, pack_user, signed_field, status_field, token_field,
    },
    gateway_table::SessionOrigin,
    hashed_name::HashedName,
    hot_record::{HotDevice, HotRecord, copy_words},
    mailbox_writer::{CopyFinder, MailboxWriter},
    session_index::SessionIndex,
    user_view::{DeviceView, UserView},
};
use crate::{
    command::PRIMARY_DEVICE,
    state::{
        MailboxHistory, SessionRecord,
        messaging::users::{
            DeviceKeys, Mailbox, MailboxUsage, StoredDeviceList, UserRecord, pack_buffer,
            put_bytes, put_field,
        },
        seqlock,
    },
};

/// Write access to a user, who need not have a record.
#[derive(Debug)]
pub(crate) struct UserWriter<'a> {
    index: &'a SessionIndex,
    contents: &'a mut BucketContents,
    key: HashedName<'a>,
    /// The address of the hot record; 0 if the user has none.
    address: u64,
    record: HotRecord<'a>,
}

impl<'a> UserWriter<'a> {
    #[inline(always)]
    pub(super) fn new(
        index: &'a SessionIndex,
        contents: &'a mut BucketContents,
        key: HashedName<'a>,
    ) -> Self {
        let (address, record) = index.find(key);
        Self { index, contents, key, address, record }
    }

    #[inline]
    pub(crate) fn view(&self) -> UserView<'_> {
        UserView { index: self.index, contents: Some(self.contents), record: self.record }
    }

    #[inline]
    fn stored_devices(&self) -> usize {
        self.record.devices().len()
    }

    /// Must precede each change that look-ups could see.
    #[inline]
    fn interrupt_readers(&self) {
        seqlock::begin_write(self.index.version(self.key.hashes.bucket()));
    }

    /// Removes what has become redundant, and shows the changes to readers.
    #[inline]
    pub(super) fn finish(&mut self) {
        if self.record.get(HotRecord::HAS_LIST) != 0 && !self.view().has_keys() {
            self.set_device_list(None);
        }
        for rank in (0..self.stored_devices()).rev() {
            if self.view().device_at(rank).is_redundant() {
                self.remove_at(rank);
            }
        }
        // Otherwise a message could reach no device that stays.
        let stays = |it: DeviceView<'_>| it.number() != PRIMARY_DEVICE && !it.is_erased();
        if self.view().is_primary_unused() && !self.view().devices().any(stays) {
            self.mark_primary_as_used();
        }
        seqlock::end_write(self.index.version(self.key.hashes.bucket()));
    }

    /// The user must have a stored device.
    pub(crate) fn mark_primary_as_unused(&mut self) {
        self.record.set(HotRecord::IS_PRIMARY_UNUSED, true);
    }

    #[inline]
    pub(crate) fn mark_primary_as_used(&mut self) {
        if self.view().is_primary_unused() {
            self.record.set(HotRecord::IS_PRIMARY_UNUSED, false);
        }
    }

    #[inline]
    pub(crate) fn device(&mut self, number: u16) -> Option<DeviceWriter<'_, 'a>> {
        let rank = self.record.rank_of(number)?;
        Some(DeviceWriter { user: self, rank })
    }

    /// Returns a device. Stores an empty one first, if there is none.
    #[inline]
    pub(crate) fn device_or_insert(&mut self, number: u16) -> DeviceWriter<'_, 'a> {
        let rank = self.record.rank_of(number).unwrap_or_else(|| self.insert_device(number));
        DeviceWriter { user: self, rank }
    }

    pub(crate) fn for_each_device(&mut self, mut change: impl FnMut(&mut DeviceWriter<'_, 'a>)) {
        for rank in 0..self.stored_devices() {
            change(&mut DeviceWriter { user: self, rank });
        }
    }

    /// Returns the rank of the new device.
    fn insert_device(&mut self, number: u16) -> usize {
        let rank = self.record.rank_for(number);
        let is_unlisted = self.view().device_list().is_some_and(|list| list.omits(number));
        if self.record.get(HotRecord::COLD) != 0 {
            self.replace_fields(status_field(rank)..status_field(rank), &[0; FIELDS_PER_DEVICE]);
        }
        self.replace_devices(rank..rank, 1);
        let device = self.record.device_at(rank);
        device.reset(number);
        device.set(HotDevice::IS_UNLISTED, is_unlisted);
        rank
    }

    /// Removes a device with all its data, if it is stored.
    pub(crate) fn remove_device(&mut self, number: u16) {
        if let Some(rank) = self.record.rank_of(number) {
            self.remove_at(rank);
        }
    }

    fn remove_at(&mut self, rank: usize) {
        if self.stored_devices() == 1 {
            return self.clear();
        }
        DeviceWriter { user: self, rank }.release();
        if self.record.get(HotRecord::COLD) != 0 {
            self.replace_fields(status_field(rank)..status_field(rank + 1), &[]);
        }
        self.replace_devices(rank..rank + 1, 0);
    }

    /// Removes the user with all data, including the signed list.
    pub(crate) fn clear(&mut self) {
        if self.address == 0 {
            return;
        }
        self.interrupt_readers();
        self.for_each_device(|device| device.release());
        self.contents.cold.remove(self.record.get(HotRecord::COLD));
        self.index.table(self.key.hashes.bucket()).remove(self.key.hashes.keyed, self.address);
        self.contents.hot.free(&self.index.arena, self.address, self.record.word_count());
        self.contents.totals.users -= 1;
        self.address = 0;
        self.record = HotRecord::absent();
    }

    /// Moves the user to a new hot record, in which `added` undefined devices replace `ranks`.
    #[inline(always)]
    fn replace_devices(&mut self, ranks: Range<usize>, added: usize) {
        let HashedName { name, hashes } = self.key;
        let arena = &self.index.arena;
        if self.address == 0 {
            self.contents.totals.users += 1;
            self.index.reserve(hashes.bucket(), self.contents.totals.users as usize);
        }
        let old = self.record;
        let devices = self.stored_devices() + added - ranks.len();
        let address = self.contents.hot.allocate(arena, HotRecord::words_for(name.len(), devices));
        let new = old.write_resized(arena.words_from(address), name, devices);
        for (rank, device) in old.devices().enumerate() {
            if rank < ranks.start {
                copy_words(device.0, new.device_at(rank).0);
            } else if rank >= ranks.end {
                copy_words(device.0, new.device_at(rank + added - ranks.len()).0);
            }
        }
        self.interrupt_readers();
        let table = self.index.table(hashes.bucket());
        if self.address == 0 {
            table.insert(hashes.keyed, address);
        } else {
            table.replace(hashes.keyed, self.address, address);
            self.contents.hot.free(arena, self.address, old.word_count());
        }
        self.address = address;
        self.record = new;
    }

    /// Replaces consecutive fields of the cold record. `packed` has the new fields with their lengths.
    fn replace_fields(&mut self, fields: Range<usize>, packed: &[u8]) {
        let address = self.record.get(HotRecord::COLD);
        let mut old = self.contents.cold.get(address);
        let empty_fields;
        if address == 0 {
            empty_fields = vec![0; signed_field(self.stored_devices()) + 1];
            old = &empty_fields;
        }
        let range = locate_fields(old, fields);
        if address != 0 && range.len() == packed.len() {
            return self.contents.cold.get_mut(address)[range].copy_from_slice(packed);
        }
        let mut new = pack_buffer();
        new.extend_from_slice(&old[..range.start]);
        new.extend_from_slice(packed);
        new.extend_from_slice(&old[range.end..]);
        self.set_cold_record(&new);
    }

    fn set_cold_record(&mut self, record: &[u8]) {
        let cold = &mut self.contents.cold;
        cold.remove(self.record.get(HotRecord::COLD));
        let address = if has_only_empty_fields(record) { 0 } else { cold.insert(record) };
        self.record.set(HotRecord::COLD, address);
    }

    /// Replaces one field of the cold record by what `pack` appends.
    fn replace_field(&mut self, field: usize, pack: impl FnOnce(&mut Vec<u8>)) {
        let mut packed = pack_buffer();
        pack(&mut packed);
        self.replace_fields(field..field + 1, &packed);
    }

    /// Sets the signed list of a user who has a stored device.
    pub(crate) fn set_device_list(&mut self, list: Option<&StoredDeviceList<'_>>) {
        let signed = list.map_or(&[][..], |list| &list.signed);
        self.replace_field(LIST_FIELD, |out| put_field(out, list, pack_list));
        self.replace_field(signed_field(self.stored_devices()), |out| put_bytes(out, signed));
        self.set_list_flags(list);
    }

    fn set_list_flags(&self, list: Option<&StoredDeviceList<'_>>) {
        let omits = |number| list.is_some_and(|list| list.omits(number));
        self.interrupt_readers();
        self.record.set(HotRecord::HAS_LIST, list.is_some());
        self.record.set(HotRecord::IS_PRIMARY_UNLISTED, omits(PRIMARY_DEVICE));
        for device in self.record.devices() {
            device.set(HotDevice::IS_UNLISTED, omits(device.number()));
        }
    }

    /// Stores a new user, and takes its mailboxes. `acquire` counts a session and returns its gateway
    /// number. Returns false, and changes nothing, if the user exists.
    pub(super) fn create(
        &mut self,
        user: &mut UserRecord<'_>,
        mut acquire: impl FnMut(SessionOrigin) -> u64,
    ) -> bool {
        if self.address != 0 || user.devices.is_empty() {
            return self.address == 0;
        }
        self.replace_devices(0..0, user.devices.len());
        self.record.set(HotRecord::IS_PRIMARY_UNUSED, user.is_primary_unused);
        let mut has_cold_part = user.device_list.is_some();
        // The change of a mailbox reads all devices.
        for (words, device) in self.record.devices().zip(&user.devices) {
            words.reset(device.number);
        }
        for (rank, device) in user.devices.iter_mut().enumerate() {
            let words = self.record.device_at(rank);
            words.set(HotDevice::HAS_KEYS, device.keys.is_some());
            words.set(HotDevice::HAS_PUSH_TOKEN, device.push_token.is_some());
            words.set(HotDevice::IS_ERASED, device.is_erased);
            words.set(HotDevice::IS_TAB, device.is_tab);
            has_cold_part |= device.keys.is_some() || device.push_token.is_some();
            self.contents.totals.key_bytes += measure_keys(device.keys.as_ref());
            if let Some(session) = &device.session {
                words.set_online(session, acquire(SessionOrigin::of(session, device.last_seen_ms)));
                self.contents.totals.sessions += 1;
            } else {
                words.set_offline(device.last_seen_ms);
            }
            if let Some(at_ms) = device.tab_expiry_ms {
                DeviceWriter { user: self, rank }.keep_tab_until(at_ms);
            }
            if device.is_revoked {
                DeviceWriter { user: self, rank }.mark_as_revoked();
            }
            if !device.mailbox.is_empty() {
                let messages = std::mem::take(device.mailbox.to_mut());
                DeviceWriter { user: self, rank }
                    .change_mailbox(|mailbox| mailbox.replace(messages));
            }
        }
        if has_cold_part {
            let mut cold = pack_buffer();
            pack_user(&mut cold, user);
            self.set_cold_record(&cold);
            self.set_list_flags(user.device_list.as_ref());
        }
        true
    }
}

fn measure_keys(keys: Option<&DeviceKeys>) -> u64 {
    keys.map_or(0, |keys| keys.record.body_len() as u64)
}

/// Write access to a stored device.
#[derive(Debug)]
pub(crate) struct DeviceWriter<'u, 'a> {
    user: &'u mut UserWriter<'a>,
    rank: usize,
}

impl<'a> DeviceWriter<'_, 'a> {
    #[inline]
    pub(crate) fn view(&self) -> DeviceView<'_> {
        self.user.view().device_at(self.rank)
    }

    #[inline]
    fn words(&self) -> HotDevice<'a> {
        self.user.record.device_at(self.rank)
    }

    /// Begins or replaces the session.
    #[inline]
    pub(crate) fn set_online(&mut self, session: &SessionRecord, last_seen_ms: u64) {
        self.unmark_revoked_session();
        let gateways = &self.user.index.gateways;
        let origin = SessionOrigin::of(session, last_seen_ms);
        let old = self.words().get(HotDevice::GATEWAY);
        let new = if gateways.get(old) == Some(origin) { old } else { gateways.acquire(origin, 1) };
        self.user.interrupt_readers();
        self.words().set_online(session, new);
        if old == 0 {
            self.user.contents.totals.sessions += 1;
        } else if old != new {
            gateways.release(old);
        }
    }

    /// Removes the session or the expiry of a tab, if there is one.
    pub(crate) fn set_offline(&mut self, last_seen_ms: u64) {
        self.unmark_revoked_session();
        let old = self.words().get(HotDevice::GATEWAY);
        self.user.interrupt_readers();
        self.words().set_offline(last_seen_ms);
        if old != 0 {
            self.user.contents.totals.sessions -= 1;
            self.user.index.gateways.release(old);
        }
    }

    /// Marks the session, if there is one. The flag ends with the session.
    pub(crate) fn mark_as_revoked(&mut self) {
        let Some(session) = self.view().session() else { return };
        let name = Bytes::copy_from_slice(self.user.key.name);
        self.user.index.revoked.insert(session.to_session(&name, self.view().number()));
        self.words().set(HotDevice::IS_REVOKED, true);
    }

    #[inline]
    fn unmark_revoked_session(&mut self) {
        if self.view().is_revoked()
            && let Some(session) = self.view().session()
        {
            self.user.index.revoked.remove(session.epoch);
            self.words().set(HotDevice::IS_REVOKED, false);
        }
    }

    /// Frees the gateway number and the mailbox, before the device is removed.
    fn release(&mut self) {
        self.set_offline(0);
        if self.view().has_messages() {
            self.clear_mailbox();
        }
        self.user.contents.totals.key_bytes -= self.view().key_bytes();
    }

    #[inline]
    pub(crate) fn set_erased(&mut self, is_erased: bool) {
        self.words().set(HotDevice::IS_ERASED, is_erased);
    }

    pub(crate) fn mark_as_tab(&mut self) {
        self.words().set(HotDevice::IS_TAB, true);
    }

    /// Makes a tab without a session an ended tab, with its expiry in log time.
    pub(crate) fn keep_tab_until(&mut self, at_ms: u64) {
        self.words().set_tab_expiry(at_ms);
        let next_expiry_ms = &mut self.user.contents.next_expiry_ms;
        *next_expiry_ms = at_ms.min(*next_expiry_ms);
    }

    #[inline]
    pub(crate) fn change_mailbox<R>(
        &mut self,
        change: impl FnOnce(&mut MailboxWriter<'_>) -> R,
    ) -> R {
        let words = self.words();
        let number = words.get(HotDevice::MAILBOX);
        let BucketContents { mailboxes, mailbox_bytes, totals, next_expiry_ms, .. } =
            &mut *self.user.contents;
        let mut new = Mailbox::Empty;
        let (stored, table) = mailboxes.split_at(number);
        let mailbox = stored.unwrap_or(&mut new);
        let copies = CopyFinder { user: self.user.record, table };
        let usage_before = mailbox.usage();
        let bytes_before = mailbox.memory_bytes();
        let repeated = &mut totals.repeated;
        let result = change(&mut MailboxWriter { mailbox, copies, repeated });
        *mailbox_bytes = *mailbox_bytes - bytes_before + mailbox.memory_bytes();
        totals.mailboxes = totals.mailboxes.minus(usage_before).plus(mailbox.usage());
        *next_expiry_ms = mailbox.next_expiry_ms().min(*next_expiry_ms);
        if number == 0 {
            words.set(HotDevice::MAILBOX, mailboxes.insert(new));
        } else if mailbox.is_empty() {
            mailboxes.remove(number);
            words.set(HotDevice::MAILBOX, 0_u32);
        }
        result
    }

    /// Removes all messages, and returns their count and total body size.
    pub(crate) fn clear_mailbox(&mut self) -> MailboxUsage {
        self.change_mailbox(|mailbox| mailbox.clear())
    }

    pub(crate) fn set_push_token(&mut self, token: Option<&[u8]>) {
        if self.view().push_token() != token {
            let bytes = token.unwrap_or_default();
            self.user.replace_field(token_field(self.rank), |out| put_bytes(out, bytes));
            self.words().set(HotDevice::HAS_PUSH_TOKEN, token.is_some());
        }
    }

    pub(crate) fn set_keys(&mut self, keys: Option<&DeviceKeys>) {
        self.user.contents.totals.key_bytes -= self.view().key_bytes();
        self.user.contents.totals.key_bytes += measure_keys(keys);
        let mut packed = pack_buffer();
        pack_device(&mut packed, self.view().push_token(), keys);
        self.user.replace_fields(status_field(self.rank)..status_field(self.rank + 1), &packed);
        self.words().set(HotDevice::HAS_KEYS, keys.is_some());
    }

    /// Changes the history of the mailbox. Does nothing if the device has no keys.
    pub(crate) fn change_history(&mut self, change: impl FnOnce(&mut MailboxHistory)) {
        let Some(mut status) = self.view().key_status() else { return };
        change(&mut status.history);
        let record = self.user.contents.cold.get_mut(self.user.record.get(HotRecord::COLD));
        if status.overwrite(field_mut(record, status_field(self.rank))) {
            return;
        }
        self.user.replace_field(status_field(self.rank), |out| {
            put_field(out, Some(&status), |out, status| status.pack(out));
        });
    }
}
