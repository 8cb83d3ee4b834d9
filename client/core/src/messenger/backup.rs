//! Keeps the backup up to date. Each device has a section of its own, and uploads only the parts whose
//! rows have changed.
//!
//! ```text
//!  write changed parts ─▶ read the index ─▶ write the index ─▶ done
//!          ▲                                      │ the server lacks parts, or
//!          └──────────────────────────────────────┘ another device was quicker
//! ```

mod format;
mod state;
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

pub(crate) use self::format::PartRows;
pub use self::status::{RecoveryError, RecoveryStatus};
pub(super) use self::{
    format::{BackupIndex, key_version_of},
    state::{BackupState, RECORD_NAME},
    status::check_response,
};
use self::{
    format::{DeviceSection, encode_part},
    state::{BackupUpdate, RowRange},
};
use super::{KeyRequestPurpose, MessengerEvent, MessengerState};
use crate::{
    content::{Amendment, AmendmentKind},
    encryption::{Cipher, RecoveryKey, key_prefix, random_bytes},
    limits::{BACKUP_ATTEMPTS_MAX, BACKUP_INTERVAL_MS, BACKUP_PART_BYTES_MAX, BACKUP_RETRY_MS},
};

impl MessengerState {
    /// Whether recovery is on, and how the last backup or restore has ended.
    #[must_use]
    pub fn recovery_status(&self) -> RecoveryStatus {
        let (stored, key) = (&self.backup.stored, self.recovery_key());
        RecoveryStatus {
            key: key.map(RecoveryKey::format),
            is_busy: stored.is_requested || !stored.restore_key.is_empty(),
            is_behind: stored.is_behind && key.is_some(),
            failure: stored.failure.map(|it| it.cast_signed().try_into().unwrap_or_default()),
        }
    }

    /// A reset turns recovery off, because a stolen device knows the recovery key.
    pub(super) fn recovery_key(&self) -> Option<RecoveryKey> {
        let (key, made_for) = self.backup.stored.key.split_first_chunk()?;
        (made_for == key_prefix(self.account.user_key()?.public_key())).then_some(RecoveryKey(*key))
    }

    fn backup_cipher(&self) -> Option<Cipher> {
        Some(self.recovery_key()?.cipher(&self.user))
    }

    fn may_back_up(&self) -> bool {
        self.is_linked() && !self.awaits_history() && self.backup.stored.restore_key.is_empty()
    }

    /// Asks for an update, or with `is_on` false for the deletion of the backup. Returns the amendment
    /// for the user's other devices if the key changes.
    pub(crate) fn request_backup(&mut self, is_on: bool, wants_new_key: bool) -> Option<Amendment> {
        let Some(user_key) = self.account.user_key().filter(|_| self.may_back_up()) else {
            self.end_backup(Some(RecoveryError::NotLinked));
            return None;
        };
        let new_key = [&random_bytes()[..20], &key_prefix(user_key.public_key())].concat();
        let mut amendment =
            Amendment::new(AmendmentKind::RecoveryKey, if is_on { &new_key } else { &[] });
        amendment.version =
            self.server_time_ms().max(self.backup.stored.key_version.saturating_add(1));
        let is_new = wants_new_key || self.recovery_key().is_none();
        if is_new {
            self.adopt_recovery_key(amendment.version, amendment.value.clone());
        }
        self.backup.update = None;
        let stored = self.backup.change();
        stored.is_key_new |= is_new;
        (stored.is_requested, stored.failure) = (true, None);
        is_new.then_some(amendment)
    }

    pub(crate) fn adopt_recovery_key(&mut self, version: u64, key: Vec<u8>) {
        if (version, &key) > (self.backup.stored.key_version, &self.backup.stored.key) {
            (self.backup.update, self.backup.ended_at_ms) = (None, 0);
            let stored = self.backup.change();
            (stored.is_behind, stored.is_key_new) = (true, false);
            (stored.key_version, stored.key, stored.parts) =
                (version, key, vec![RowRange::default()]);
            self.output.events.push(MessengerEvent::RecoveryChanged);
        }
    }

    pub(crate) fn note_written_row(&mut self, row_id: u64) {
        self.backup.note_row(row_id);
    }

    fn is_backup_due(&self) -> bool {
        let stored = &self.backup.stored;
        let pause_ms = if stored.failure.is_some() { BACKUP_RETRY_MS } else { BACKUP_INTERVAL_MS };
        let has_rested = self.now_ms.abs_diff(self.backup.ended_at_ms) >= pause_ms;
        self.is_online
            && (stored.is_requested
                || (stored.is_behind
                    && has_rested
                    && self.may_back_up()
                    && self.recovery_key().is_some()))
    }

    /// Takes the next step, if one is due. Returns the rows that [`Self::upload_rows`] needs for it.
    pub(crate) fn continue_backup(&mut self) -> Option<Range<u64>> {
        if self.backup.update.is_none() && self.is_backup_due() {
            let ranges_left = self.recovery_key().map_or(0, |_| self.backup.stored.parts.len());
            self.backup.update = Some(BackupUpdate { ranges_left, ..<_>::default() });
        }
        let update = self.backup.update.as_mut().filter(|it| it.request.is_none())?;
        let ranges = &self.backup.stored.parts;
        if let Some(at) = ranges.iter().take(update.ranges_left).rposition(|it| !it.is_current) {
            update.ranges_left = at;
            return Some(
                ranges[at].first_row..ranges.get(at + 1).map_or(u64::MAX, |it| it.first_row),
            );
        }
        match update.contact_parts.pop() {
            Some((id, part)) => self.upload_part(id, &part),
            None => self.send_backup_request(Operation::ReadIndex, FileRequest::default()),
        }
        None
    }

    /// The range counts as current at once. If the upload is lost, the server refuses the index.
    pub(crate) fn upload_rows(&mut self, rows: PartRows) {
        let Some(update) = &mut self.backup.update else { return };
        let ((part, split_at), id) = (rows.finish(), random_bytes()[..16].to_vec());
        update.ranges_left += usize::from(split_at.is_some());
        let (at, ranges) = (update.ranges_left, &mut self.backup.change().parts);
        if let Some(first_row) = split_at {
            ranges.insert(at, RowRange { first_row, ..<_>::default() });
        }
        (ranges[at].part, ranges[at].is_current) = (id.clone(), true);
        self.upload_part(id, &part);
    }

    fn upload_part(&mut self, id: Vec<u8>, part: &[u8]) {
        let Some(cipher) = self.backup_cipher() else {
            return self.end_backup(Some(RecoveryError::NotLinked));
        };
        let data = cipher.encrypt(&id, part).into();
        self.send_backup_request(
            Operation::Write,
            FileRequest { id: id.into(), data, ..<_>::default() },
        );
    }

    fn send_backup_request(&mut self, operation: Operation, mut request: FileRequest) {
        (request.operation, request.is_backup) = (operation.into(), true);
        self.send_key_request(KeyRequestPurpose::Backup, Request::File(request));
        if let Some(update) = &mut self.backup.update {
            update.request = Some((self.last_request, operation));
        }
    }

    pub(super) fn receive_backup_response(&mut self, id: u64, response: Result<Response, String>) {
        let Some(update) = &mut self.backup.update else { return };
        let Some((_, operation)) = update.request.take_if(|it| it.0 == id) else { return };
        let result = check_response(response).and_then(|response| match operation {
            Operation::ReadIndex => self.write_index(&response),
            Operation::WriteIndex => self.receive_index_result(&response),
            _ => Ok(()),
        });
        if result.is_err() {
            self.end_backup(result.err());
        }
    }

    fn write_index(&mut self, old: &FileResponse) -> Result<(), RecoveryError> {
        let (stored, cipher) = (&self.backup.stored, self.backup_cipher());
        if !self.may_back_up() || (cipher.is_none() && !stored.key.is_empty()) {
            return Err(RecoveryError::NotLinked);
        }
        if key_version_of(&old.data) > stored.key_version && !stored.is_key_new {
            return Err(RecoveryError::WrongKey);
        }
        let (mut data, mut parts) = (stored.key_version.to_le_bytes().to_vec(), Vec::new());
        if let Some((cipher, user_key)) = cipher.zip(self.account.user_key()) {
            let mut index = BackupIndex::open(&cipher, &old.data).unwrap_or_default();
            index.user_key = user_key.to_bytes().to_vec();
            let (others, old_parts) = (self.other_devices(&self.user), index.parts());
            index.sections.retain(|it| {
                others.contains(&(it.device as u16))
                    && it.replaced_version >= stored.restored_version
            });
            let contact_parts = self.encode_contacts(&cipher);
            let mut own = DeviceSection {
                device: self.device().into(),
                replaced_version: old.version,
                parts: Vec::new(),
            };
            contact_parts.iter().for_each(|(id, _)| own.parts.extend_from_slice(id));
            stored.parts.iter().for_each(|range| own.parts.extend_from_slice(&range.part));
            for part in stored.unread_parts.as_chunks::<16>().0 {
                if old_parts.as_chunks().0.contains(part) {
                    own.parts.extend_from_slice(part);
                }
            }
            index.sections.insert(0, own);
            parts = index.parts();
            data.extend(cipher.encrypt(&data, &index.encode_to_vec()));
            self.backup.update.get_or_insert_default().contact_parts = contact_parts;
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
        self.send_backup_request(Operation::WriteIndex, request);
        Ok(())
    }

    /// The id of each part is a hash of its content, so the server says which ones have changed.
    fn encode_contacts(&self, cipher: &Cipher) -> Vec<(Vec<u8>, Vec<u8>)> {
        let (mut parts, mut contacts, mut bytes) = (Vec::new(), Vec::new(), 0);
        for (position, (user, contact)) in self.contacts.iter().enumerate() {
            if let Some(known) = contact.to_known(user) {
                bytes += user.len() + known.device_list.len();
                contacts.push(known);
            }
            if bytes > BACKUP_PART_BYTES_MAX / 2 || position + 1 == self.contacts.len() {
                let part = encode_part(std::mem::take(&mut contacts), Vec::new());
                parts.push((cipher.hash(&[&self.device().to_le_bytes(), &part]), part));
                bytes = 0;
            }
        }
        parts
    }

    fn receive_index_result(&mut self, response: &FileResponse) -> Result<(), RecoveryError> {
        let mut update = self.backup.update.take().unwrap_or_default();
        let stored = self.backup.change();
        if response.outcome() == Outcome::Done {
            (stored.is_behind, stored.is_key_new, stored.restored_version) =
                (update.has_later_changes, false, 0);
            self.end_backup(None);
            return Ok(());
        }
        let is_missing = |id: &[u8]| response.data.chunks(16).any(|it| it == id);
        update.contact_parts.retain(|(id, _)| is_missing(id));
        for (at, range) in stored.parts.iter_mut().enumerate() {
            if is_missing(&range.part) {
                (range.is_current, update.ranges_left) = (false, at + 1);
            }
        }
        update.attempts += 1;
        if update.attempts >= BACKUP_ATTEMPTS_MAX {
            return Err(RecoveryError::Refused);
        }
        self.backup.update = Some(update);
        Ok(())
    }

    pub(super) fn end_backup(&mut self, failure: Option<RecoveryError>) {
        (self.backup.update, self.backup.ended_at_ms) = (None, self.now_ms);
        let stored = self.backup.change();
        (stored.is_requested, stored.failure) = (false, failure.map(|it| it as u32));
        self.output.events.push(MessengerEvent::RecoveryChanged);
    }
}
