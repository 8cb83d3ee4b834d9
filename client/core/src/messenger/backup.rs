//! Keeps the backup up to date. Each device has a section of its own, and uploads only the parts
//! whose rows have changed.
//!
//! ```text
//!  write changed parts ─▶ read the index ─▶ write the index ─▶ done
//!          ▲                                      │ the server lacks parts, or
//!          └──────────────────────────────────────┘ another device was quicker
//! ```

mod format;
mod recovery;
mod status;

use std::ops::Range;

use prost::Message as _;
use switchboard_api::{
    device::v1::{
        FileRequest, FileResponse, file_request::Operation, file_response::Outcome,
        key_request::Request, key_response::Response,
    },
    files::BACKUP_PARTS_MAX,
};

use self::{
    format::{
        BackupIndex, BackupRecord, DeviceSection, RowRange, encode_state, has_index, key_version_of,
    },
    status::check_response,
};
use super::{
    account::Account,
    contacts::Contacts,
    io::{KeyRequestPurpose, MessengerIo},
    output::MessengerEvent,
};
use crate::{
    content::{Amendment, AmendmentKind},
    encryption::{Cipher, RecoveryKey, StoredRecord, key_prefix, random_bytes},
    limits::{BACKUP_ATTEMPTS_MAX, TICK_INTERVAL_MS},
};

pub use self::status::{RecoveryError, RecoveryStatus};
pub(crate) use self::{
    format::{BackupSettings, PartRows},
    recovery::{BackupSearch, Join, Recovery},
};

/// The shortest time between two updates of the backup.
const BACKUP_INTERVAL_MS: u64 = 30_000;

/// The pause after an update of the backup has failed.
const BACKUP_RETRY_MS: u64 = 15_000;

/// An update counts as failed while one of its requests has been repeated for this long.
const BACKUP_STALL_MS: u64 = 30_000;

// The next tick after the pause repeats a failed update, within a minute.
const _: () = assert!(BACKUP_RETRY_MS + TICK_INTERVAL_MS < 60_000);

const RECORD_NAME: &str = "backup";

/// An update of the backup. It goes from the newest rows to the oldest, so new messages cannot keep
/// it from ending.
#[derive(Debug, Default)]
struct BackupUpdate {
    /// The number of ranges that have yet to be checked.
    ranges_left: usize,
    /// The id and the operation of the request in flight.
    request: Option<(u64, Operation)>,
    /// When that request was first sent, by the clock of this device.
    requested_at_ms: u64,
    /// The ids and contents of the parts with contacts and settings, if the server may lack them.
    state_parts: Vec<(Vec<u8>, Vec<u8>)>,
    attempts: u32,
    has_later_changes: bool,
    /// True if the index shows that a first recovery key may replace it.
    is_key_due: bool,
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct Backup {
    stored: BackupRecord,
    update: Option<BackupUpdate>,
    /// When the last update ended, by the clock of this device.
    ended_at_ms: u64,
    /// When an update has last read rows, by the servers' clock.
    scanned_at_ms: u64,
    /// True if the next update follows without a pause.
    is_urgent: bool,
    is_changed: bool,
}

impl Backup {
    pub(crate) fn matches_record(record: &StoredRecord) -> bool {
        record.name == RECORD_NAME
    }

    /// `None` if the record is damaged.
    pub(crate) fn add_record(&mut self, record: &StoredRecord) -> Option<()> {
        self.stored.merge(&record.value[..]).ok()
    }

    /// Adopts the changes of another process.
    pub(crate) fn refresh(&mut self, other: Self) {
        if self.stored != other.stored {
            self.stored = other.stored;
            self.update = None;
        }
        if let Some(update) = &mut self.update {
            update.has_later_changes = true;
        }
    }

    fn change(&mut self) -> &mut BackupRecord {
        self.is_changed = true;
        &mut self.stored
    }

    pub(crate) fn store_changes(&mut self, io: &mut MessengerIo) {
        if std::mem::take(&mut self.is_changed) {
            io.put_record(StoredRecord {
                name: RECORD_NAME.to_owned(),
                value: self.stored.encode_to_vec(),
            });
        }
    }

    /// Marks the backup as behind.
    pub(crate) fn note_change(&mut self) {
        if !self.stored.key.is_empty() && !self.stored.is_behind {
            self.change().is_behind = true;
        }
        if let Some(update) = &mut self.update {
            update.has_later_changes = true;
        }
    }

    /// Like [`Self::note_change`], and ends the pause between two updates.
    pub(crate) fn note_urgent_change(&mut self) {
        self.note_change();
        self.is_urgent = true;
    }

    /// If the backup has a message as unread, a restored device would show it after its time.
    pub(crate) fn note_timer_start(&mut self, arrived_at_ms: u64) {
        if arrived_at_ms <= self.scanned_at_ms {
            self.note_urgent_change();
        }
    }

    pub(crate) fn is_restoring(&self) -> bool {
        !self.stored.restore_key.is_empty()
    }

    pub(crate) fn note_row(&mut self, row_id: u64) {
        if let Some(range) = self.stored.parts.iter_mut().rfind(|it| it.first_row <= row_id) {
            self.is_changed |= std::mem::take(&mut range.is_current);
            self.note_change();
        }
    }

    pub(crate) fn status(&self, account: &Account) -> RecoveryStatus {
        let stored = &self.stored;
        let key = self.recovery_key(account);
        RecoveryStatus {
            key: key.map(RecoveryKey::format),
            is_busy: stored.is_requested || !stored.restore_key.is_empty(),
            is_behind: stored.is_behind && key.is_some(),
            failure: stored.failure.map(|it| it.cast_signed().try_into().unwrap_or_default()),
        }
    }

    /// `None` while recovery is off. A reset turns it off, because a stolen device knows the key.
    fn recovery_key(&self, account: &Account) -> Option<RecoveryKey> {
        let (key, made_for) = self.stored.key.split_first_chunk()?;
        (made_for == key_prefix(account.user_key()?.public_key())).then_some(RecoveryKey(*key))
    }

    fn cipher(&self, account: &Account) -> Option<Cipher> {
        Some(self.recovery_key(account)?.cipher(account.user()))
    }

    fn may_back_up(&self, account: &Account, contacts: &Contacts) -> bool {
        account.is_linked(contacts) && !account.awaits_history(contacts) && !self.is_restoring()
    }

    /// Asks for an update, or with `is_on` false for the deletion of the backup. Returns the
    /// amendment for the user's other devices if the key changes. Without `wants_new_key`, a first
    /// key waits for [`Self::is_key_due`].
    pub(crate) fn request(
        &mut self,
        is_on: bool,
        wants_new_key: bool,
        account: &Account,
        contacts: &Contacts,
        io: &mut MessengerIo,
    ) -> Option<Amendment> {
        let user_key = match account.user_key() {
            Some(user_key) if self.may_back_up(account, contacts) => user_key,
            _ => {
                self.end(Some(RecoveryError::NotLinked), io);
                return None;
            }
        };
        let new_key = [&random_bytes()[..20], &key_prefix(user_key.public_key())].concat();
        let mut amendment =
            Amendment::new(AmendmentKind::RecoveryKey, if is_on { &new_key } else { &[] });
        amendment.version = io.server_time_ms().max(self.stored.key_version.saturating_add(1));
        if wants_new_key {
            self.adopt_key(amendment.version, amendment.value.clone(), io);
        }
        self.update = None;
        let stored = self.change();
        stored.is_key_new |= wants_new_key;
        stored.is_requested = true;
        stored.needs_key = !wants_new_key;
        stored.failure = None;
        wants_new_key.then_some(amendment)
    }

    pub(crate) fn is_key_due(&self) -> bool {
        self.update.as_ref().is_some_and(|it| it.is_key_due)
    }

    /// A backup whose key this device has never had may hold the only copy of a history.
    fn admit_first_key(&mut self, old: &FileResponse) -> Result<(), RecoveryError> {
        if has_index(&old.data) && key_version_of(&old.data) > self.stored.key_version {
            return Err(RecoveryError::BackupExists);
        }
        self.update.get_or_insert_default().is_key_due = true;
        Ok(())
    }

    /// Adopts a recovery key if it is newer than the known one.
    pub(crate) fn adopt_key(&mut self, version: u64, key: Vec<u8>, io: &mut MessengerIo) {
        if (version, &key) > (self.stored.key_version, &self.stored.key) {
            self.update = None;
            self.ended_at_ms = 0;
            let stored = self.change();
            stored.is_behind = true;
            stored.is_key_new = false;
            stored.key_version = version;
            stored.key = key;
            stored.parts = vec![RowRange::default()];
            io.emit(MessengerEvent::RecoveryChanged);
        }
    }

    fn is_due(&self, account: &Account, contacts: &Contacts, io: &MessengerIo) -> bool {
        let stored = &self.stored;
        let pause_ms = if stored.failure.is_some() { BACKUP_RETRY_MS } else { BACKUP_INTERVAL_MS };
        let has_rested = io.now_ms().abs_diff(self.ended_at_ms) >= pause_ms;
        let is_deleting = stored.is_key_new && stored.key.is_empty();
        io.is_online()
            && (stored.is_requested
                || (stored.is_behind
                    && (has_rested || self.is_urgent)
                    && self.may_back_up(account, contacts)
                    && (is_deleting || self.recovery_key(account).is_some())))
    }

    /// The connection repeats a request for as long as the server is unavailable, so the update
    /// does not end. The user still has to learn that the recovery key may restore nothing.
    fn report_stall(&mut self, io: &mut MessengerIo) {
        let is_stalled = self.update.as_ref().is_some_and(|it| {
            it.request.is_some() && io.now_ms().abs_diff(it.requested_at_ms) >= BACKUP_STALL_MS
        });
        let failure = Some(RecoveryError::Unavailable as u32);
        if is_stalled
            && io.is_online()
            && !self.stored.key.is_empty()
            && self.stored.failure != failure
        {
            self.change().failure = failure;
            io.emit(MessengerEvent::RecoveryChanged);
        }
    }

    /// Takes the next step, if one is due. Returns the rows that [`Self::upload_rows`] needs for
    /// it.
    pub(crate) fn continue_update(
        &mut self,
        account: &Account,
        contacts: &Contacts,
        io: &mut MessengerIo,
    ) -> Option<Range<u64>> {
        if self.update.is_none() && self.is_due(account, contacts, io) {
            let ranges_left = self.recovery_key(account).map_or(0, |_| self.stored.parts.len());
            self.update = Some(BackupUpdate { ranges_left, ..<_>::default() });
            self.is_urgent = false;
        }
        self.report_stall(io);
        let update = self.update.as_mut().filter(|it| it.request.is_none())?;
        let ranges = &self.stored.parts;
        if let Some(at) = ranges.iter().take(update.ranges_left).rposition(|it| !it.is_current) {
            update.ranges_left = at;
            self.scanned_at_ms = io.server_time_ms();
            return Some(
                ranges[at].first_row..ranges.get(at + 1).map_or(u64::MAX, |it| it.first_row),
            );
        }
        match update.state_parts.pop() {
            Some((id, part)) => self.upload_part(id, &part, account, io),
            None => self.send_request(Operation::ReadIndex, FileRequest::default(), io),
        }
        None
    }

    /// The range counts as current at once. If the upload is lost, the server refuses the index.
    pub(crate) fn upload_rows(&mut self, rows: PartRows, account: &Account, io: &mut MessengerIo) {
        let Some(update) = &mut self.update else { return };
        let (part, split_at) = rows.finish();
        let id = random_bytes()[..16].to_vec();
        update.ranges_left += usize::from(split_at.is_some());
        let at = update.ranges_left;
        let ranges = &mut self.change().parts;
        if let Some(first_row) = split_at {
            ranges.insert(at, RowRange { first_row, ..<_>::default() });
        }
        (ranges[at].part, ranges[at].is_current) = (id.clone(), true);
        self.upload_part(id, &part, account, io);
    }

    fn upload_part(&mut self, id: Vec<u8>, part: &[u8], account: &Account, io: &mut MessengerIo) {
        let Some(cipher) = self.cipher(account) else {
            return self.end(Some(RecoveryError::NotLinked), io);
        };
        let data = cipher.encrypt(&id, part).into();
        self.send_request(
            Operation::Write,
            FileRequest { id: id.into(), data, ..<_>::default() },
            io,
        );
    }

    fn send_request(
        &mut self,
        operation: Operation,
        mut request: FileRequest,
        io: &mut MessengerIo,
    ) {
        request.operation = operation.into();
        request.is_backup = true;
        let id = io.send_request(KeyRequestPurpose::Backup, Request::File(request));
        if let Some(update) = &mut self.update {
            update.request = Some((id, operation));
            update.requested_at_ms = io.now_ms();
        }
    }

    pub(crate) fn receive_response(
        &mut self,
        (id, response): (u64, Result<Response, String>),
        settings: &BackupSettings,
        account: &Account,
        contacts: &Contacts,
        io: &mut MessengerIo,
    ) {
        let Some(update) = &mut self.update else { return };
        let Some((_, operation)) = update.request.take_if(|it| it.0 == id) else { return };
        if self.stored.failure == Some(RecoveryError::Unavailable as u32) {
            self.change().failure = None;
            io.emit(MessengerEvent::RecoveryChanged);
        }
        let needs_key = self.stored.needs_key && self.recovery_key(account).is_none();
        let result = check_response(response).and_then(|response| match operation {
            Operation::ReadIndex if needs_key => self.admit_first_key(&response),
            Operation::ReadIndex => self.write_index(&response, settings, account, contacts, io),
            Operation::WriteIndex => self.receive_index_result(&response, io),
            _ => Ok(()),
        });
        if result.is_err() {
            self.end(result.err(), io);
        }
    }

    fn write_index(
        &mut self,
        old: &FileResponse,
        settings: &BackupSettings,
        account: &Account,
        contacts: &Contacts,
        io: &mut MessengerIo,
    ) -> Result<(), RecoveryError> {
        let stored = &self.stored;
        let cipher = self.cipher(account);
        if !self.may_back_up(account, contacts) || (cipher.is_none() && !stored.key.is_empty()) {
            return Err(RecoveryError::NotLinked);
        }
        // Before a deletion is repeated, another device may have made a new backup.
        let is_repeated_deletion = stored.key.is_empty() && !stored.is_requested;
        let replaces_any_key = stored.is_key_new && !is_repeated_deletion;
        if key_version_of(&old.data) > stored.key_version && !replaces_any_key {
            return Err(RecoveryError::WrongKey);
        }
        let mut data = stored.key_version.to_le_bytes().to_vec();
        let mut parts = Vec::new();
        if let Some((cipher, user_key)) = cipher.zip(account.user_key()) {
            let mut index = BackupIndex::open(&cipher, &old.data).unwrap_or_default();
            index.user_key = user_key.to_bytes().to_vec();
            let others = account.other_devices(io.user(), contacts);
            let old_parts = index.parts();
            index.sections.retain(|it| {
                others.contains(&(it.device as u16))
                    && it.replaced_version >= stored.restored_version
            });
            let state_parts = encode_state(contacts, settings, account.device(), &cipher);
            let mut own = DeviceSection {
                device: account.device().into(),
                replaced_version: old.version,
                parts: Vec::new(),
            };
            state_parts.iter().for_each(|(id, _)| own.parts.extend_from_slice(id));
            stored.parts.iter().for_each(|range| own.parts.extend_from_slice(&range.part));
            for part in stored.unread_parts.as_chunks::<16>().0 {
                if old_parts.as_chunks().0.contains(part) {
                    own.parts.extend_from_slice(part);
                }
            }
            index.sections.insert(0, own);
            parts = index.parts();
            data.extend(cipher.encrypt(&data, &index.encode_to_vec()));
            self.update.get_or_insert_default().state_parts = state_parts;
        }
        if parts.len() > 16 * BACKUP_PARTS_MAX {
            return Err(RecoveryError::NoRoom);
        }
        let request = FileRequest {
            data: data.into(),
            parts: parts.into(),
            version: old.version,
            ..<_>::default()
        };
        self.send_request(Operation::WriteIndex, request, io);
        Ok(())
    }

    fn receive_index_result(
        &mut self,
        response: &FileResponse,
        io: &mut MessengerIo,
    ) -> Result<(), RecoveryError> {
        let mut update = self.update.take().unwrap_or_default();
        let stored = self.change();
        if response.outcome() == Outcome::Done {
            stored.is_behind = update.has_later_changes;
            stored.is_key_new = false;
            stored.restored_version = 0;
            self.end(None, io);
            return Ok(());
        }
        let is_missing = |id: &[u8]| response.data.chunks(16).any(|it| it == id);
        update.state_parts.retain(|(id, _)| is_missing(id));
        for (at, range) in stored.parts.iter_mut().enumerate() {
            if is_missing(&range.part) {
                range.is_current = false;
                update.ranges_left = at + 1;
            }
        }
        update.attempts += 1;
        if update.attempts >= BACKUP_ATTEMPTS_MAX {
            return Err(RecoveryError::Refused);
        }
        self.update = Some(update);
        Ok(())
    }

    fn end(&mut self, failure: Option<RecoveryError>, io: &mut MessengerIo) {
        self.update = None;
        self.ended_at_ms = io.now_ms();
        let stored = self.change();
        stored.is_requested = false;
        stored.needs_key = false;
        stored.failure = failure.map(|it| it as u32);
        // A failed update is repeated even if nothing changes.
        stored.is_behind |= failure.is_some();
        io.emit(MessengerEvent::RecoveryChanged);
    }
}
