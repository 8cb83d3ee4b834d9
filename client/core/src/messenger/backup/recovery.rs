//! Restores a backup: reads the index, imports its parts, and then adds this device to the user's
//! list with the user key. Contacts see a new device, and repeat what was not delivered.
//!
//! Importing a part twice changes nothing, so a restore that is interrupted begins again.
//!
//! Before a new device starts an account, it searches for a backup. The list of devices is gone
//! when the back end has removed the last one. Then only the backup shows that the user is not new.

use prost::Message as _;
use switchboard_api::device::v1::{
    FileRequest, FileResponse, file_request::Operation, key_request::Request,
    key_response::Response,
};

use super::{
    Backup,
    format::{BackupIndex, BackupSettings, has_index, key_version_of},
    status::{RecoveryError, check_response},
};
use crate::{
    encryption::{Content, ContentKind, RecoveryKey, SignedDeviceList, UserKey, key_prefix},
    limits::DEVICES_PER_USER_MAX,
    messenger::{
        account::Account,
        contacts::Contacts,
        io::{KeyRequestPurpose, MessengerIo},
        linking::{PartSource, import_messages},
        output::MessengerEvent,
        repair::MissingMessages,
    },
};

/// What a restore does with the user's list at the store.
pub(crate) enum Join {
    /// Nothing: the list is handled as usual.
    No,
    /// The user has no list, and this device must not start a new account.
    Wait,
    /// This device adds itself to the list with this key.
    With(UserKey),
}

/// The progress of a restore.
#[derive(Debug, Default)]
pub(crate) struct Recovery {
    /// The id of the request in flight, and its part unless it is about the index.
    request: Option<(u64, Option<[u8; 16]>)>,
    index: Option<BackupIndex>,
    index_version: u64,
    /// The parts that were imported or given up.
    finished: Vec<[u8; 16]>,
    /// The parts of the index that are not finished, the next one last.
    remaining: Vec<[u8; 16]>,
    messages: u64,
    unread_parts: Vec<u8>,
    /// The settings of the last part, until they are taken.
    settings: Option<BackupSettings>,
    /// The user key from the index. Set when all parts are finished.
    joining_key: Option<[u8; 32]>,
    /// True after a failure. A wrong recovery key must not make the device start a new account.
    has_failed: bool,
}

impl Recovery {
    /// Returns whether a restore has begun.
    pub(crate) fn begin(
        &mut self,
        text: &str,
        backup: &mut Backup,
        account: &Account,
        contacts: &Contacts,
        io: &mut MessengerIo,
    ) -> bool {
        let Some(key) = RecoveryKey::parse(text) else {
            self.end(Some(RecoveryError::MalformedKey), backup, io);
            return false;
        };
        let stored = &backup.stored;
        let is_restored = account.is_linked(contacts)
            && backup.recovery_key(account) == Some(key)
            && stored.failure.is_none()
            && stored.unread_parts.is_empty();
        if stored.restore_key == key.0 || is_restored {
            return false;
        }
        self.end(None, backup, io);
        backup.change().restore_key = key.0.to_vec();
        true
    }

    fn end(&mut self, failure: Option<RecoveryError>, backup: &mut Backup, io: &mut MessengerIo) {
        let has_failed = failure.is_some_and(|it| it != RecoveryError::NoBackup);
        *self = Self { has_failed, ..Self::default() };
        backup.change().restore_key.clear();
        backup.end(failure, io);
    }

    /// Takes the next step of a restore. Returns true if that has completed it.
    pub(crate) fn advance(
        &mut self,
        backup: &mut Backup,
        account: &Account,
        contacts: &mut Contacts,
        io: &mut MessengerIo,
    ) -> bool {
        if backup.stored.restore_key.is_empty() || !io.is_online() || self.request.is_some() {
            return false;
        }
        let part = self.index.as_ref().and(self.remaining.last().copied());
        match &self.index {
            Some(_) if part.is_none() && account.is_linked(contacts) => {
                self.finish(backup, account.device(), io);
                return true;
            }
            Some(index) if part.is_none() => {
                self.joining_key = index.user_key.first_chunk().copied();
                contacts.request_own_devices(io);
            }
            _ => {
                let operation = part.map_or(Operation::ReadIndex, |_| Operation::Read).into();
                let id = part.unwrap_or_default().to_vec().into();
                let request = FileRequest { operation, id, is_backup: true, ..<_>::default() };
                self.request = Some((
                    io.send_request(KeyRequestPurpose::Recovery, Request::File(request)),
                    part,
                ));
            }
        }
        false
    }

    /// Imports the index or a part. Returns whether the restore can take its next step.
    pub(crate) fn receive_response(
        &mut self,
        (id, response): (u64, Result<Response, String>),
        backup: &mut Backup,
        missing: &mut MissingMessages,
        account: &Account,
        contacts: &mut Contacts,
        io: &mut MessengerIo,
    ) -> bool {
        let Some((_, part)) = self.request.take_if(|it| it.0 == id) else { return false };
        let Some(key) = RecoveryKey::from_prefix(&backup.stored.restore_key) else { return false };
        let result = check_response(response).and_then(|response| {
            let Some(part) = part else { return self.accept_index(key, &response, backup, io) };
            let content = key.cipher(io.user()).decrypt(&part, &response.data);
            self.import_part(part, &content.unwrap_or_default(), account, missing, contacts, io);
            Ok(())
        });
        result.map_err(|failure| self.end(Some(failure), backup, io)).is_ok()
    }

    pub(crate) fn take_settings(&mut self) -> Option<BackupSettings> {
        self.settings.take()
    }

    fn accept_index(
        &mut self,
        key: RecoveryKey,
        response: &FileResponse,
        backup: &mut Backup,
        io: &mut MessengerIo,
    ) -> Result<(), RecoveryError> {
        if !has_index(&response.data) {
            return Err(RecoveryError::NoBackup);
        }
        let index = BackupIndex::open(&key.cipher(io.user()), &response.data)
            .ok_or(RecoveryError::WrongKey)?;
        let user_key =
            UserKey::from_bytes(index.user_key.first_chunk().ok_or(RecoveryError::WrongKey)?);
        let bound_key = [&key.0[..], &key_prefix(user_key.public_key())].concat();
        backup.adopt_key(key_version_of(&response.data), bound_key, io);
        let parts = index.parts();
        let parts = parts.as_chunks().0;
        // The index is read again after a part has failed, because a device may have replaced it.
        if let Some(lost) = self.remaining.pop().filter(|it| parts.contains(it)) {
            self.finished.push(lost);
            self.unread_parts.extend_from_slice(&lost);
        }
        self.remaining =
            parts.iter().rev().filter(|it| !self.finished.contains(it)).copied().collect();
        self.index = Some(index);
        self.index_version = response.version;
        Ok(())
    }

    /// `content` is empty if the part is missing or damaged.
    fn import_part(
        &mut self,
        id: [u8; 16],
        content: &[u8],
        account: &Account,
        missing: &mut MissingMessages,
        contacts: &mut Contacts,
        io: &mut MessengerIo,
    ) {
        let Some(Content { kind: ContentKind::History(mut part), .. }) = Content::decode(content)
        else {
            return self.index = None;
        };
        let newest = self.index.as_ref().and_then(|it| it.sections.first());
        let is_newest = newest.is_some_and(|it| it.parts.as_chunks().0.contains(&id));
        for contact in std::mem::take(&mut part.contacts) {
            // An older section may have a key that the contact has replaced since.
            if is_newest || contacts.devices(&contact.user).is_empty() {
                contacts.import(contact, io);
            }
        }
        let mut settings = BackupSettings::decode(content).unwrap_or_default();
        // Each device has its own choice.
        settings.is_presence_allowed &= is_newest;
        self.settings = Some(settings).filter(|it| *it != BackupSettings::default());
        // A linked device repeats a restore that was incomplete.
        let source = if is_newest && !account.is_linked(contacts) {
            PartSource::Backup
        } else {
            PartSource::BackupSupplement
        };
        import_messages(&part, source, missing, contacts, io);
        self.remaining.pop();
        self.finished.push(id);
        if is_newest && !part.messages.is_empty() {
            self.messages += part.messages.len() as u64;
            self.report_progress(account.device(), false, io);
        }
    }

    fn report_progress(&self, device: u16, is_complete: bool, io: &mut MessengerIo) {
        let messages = self.messages;
        io.emit(MessengerEvent::History { device, messages, total: messages, is_complete });
    }

    /// Decides what to do with `current`, the user's list at the store. Ends the restore if this
    /// device cannot join that list.
    pub(crate) fn decide_join(
        &mut self,
        current: Option<&SignedDeviceList>,
        backup: &mut Backup,
        account: &Account,
        io: &mut MessengerIo,
    ) -> Join {
        let Some(key) = self.joining_key.as_ref().map(UserKey::from_bytes) else {
            let is_recovering = self.has_failed || !backup.stored.restore_key.is_empty();
            let must_wait = is_recovering && current.is_none() && account.user_key().is_none();
            return if must_wait { Join::Wait } else { Join::No };
        };
        let Some(signed) = current else { return Join::With(key) };
        let failure = match signed.verify(io.user(), Some((key.public_key(), 0))) {
            Ok((list, _)) => {
                let others = list.devices.iter().filter(|it| it.device != account.device());
                if others.count() < DEVICES_PER_USER_MAX {
                    return Join::With(key);
                }
                RecoveryError::TooManyDevices
            }
            Err(_) => RecoveryError::AccountReset,
        };
        self.end(Some(failure), backup, io);
        Join::No
    }

    /// Ends a restore whose list the store has refused.
    pub(crate) fn fail_join(&mut self, backup: &mut Backup, io: &mut MessengerIo) {
        if self.joining_key.is_some() {
            self.end(Some(RecoveryError::Refused), backup, io);
        }
    }

    fn finish(&mut self, backup: &mut Backup, device: u16, io: &mut MessengerIo) {
        let has_lost_parts = !self.unread_parts.is_empty();
        backup.change().unread_parts = std::mem::take(&mut self.unread_parts);
        if !has_lost_parts {
            backup.change().restored_version = self.index_version;
        }
        self.report_progress(device, true, io);
        self.end(has_lost_parts.then_some(RecoveryError::Incomplete), backup, io);
    }
}

/// Finds out whether the user has a backup, before a new device starts an account.
#[derive(Debug, Default)]
pub(crate) enum BackupSearch {
    #[default]
    NotAsked,
    Asked {
        /// True if the list of devices has arrived first, and has to be requested again.
        has_delayed_list: bool,
    },
    NotFound,
    Found {
        /// Whether the user had devices, according to the last event.
        reported_devices: Option<bool>,
    },
}

/// Only a runtime can restore a backup.
fn is_needed(backup: &Backup, account: &Account, io: &MessengerIo) -> bool {
    io.has_runtime() && account.user_key().is_none() && backup.stored.restore_key.is_empty()
}

impl BackupSearch {
    pub(crate) fn has_found_backup(&self) -> bool {
        matches!(self, Self::Found { .. })
    }

    pub(crate) fn begin(&mut self, backup: &Backup, account: &Account, io: &mut MessengerIo) {
        if matches!(self, Self::NotAsked) && is_needed(backup, account, io) {
            let operation = Operation::ReadIndex.into();
            let request = FileRequest { operation, is_backup: true, ..<_>::default() };
            io.send_request(KeyRequestPurpose::BackupSearch, Request::File(request));
            *self = Self::Asked { has_delayed_list: false };
        }
    }

    /// A refusal comes from a server that keeps no backups.
    pub(crate) fn receive_response(
        &mut self,
        response: Result<Response, String>,
        contacts: &mut Contacts,
        io: &mut MessengerIo,
    ) {
        if matches!(self, Self::Asked { has_delayed_list: true }) {
            contacts.request_own_devices(io);
        }
        *self = if check_response(response).is_ok_and(|it| has_index(&it.data)) {
            Self::Found { reported_devices: None }
        } else {
            Self::NotFound
        };
    }

    /// Reports a backup. Returns whether the account may act on the user's list at the store, or
    /// on its absence.
    pub(crate) fn admits_list(
        &mut self,
        has_devices: bool,
        backup: &Backup,
        account: &mut Account,
        io: &mut MessengerIo,
    ) -> bool {
        if !is_needed(backup, account, io) {
            return true;
        }
        self.begin(backup, account, io);
        match self {
            Self::NotAsked | Self::Asked { .. } => {
                *self = Self::Asked { has_delayed_list: true };
                false
            }
            Self::NotFound => true,
            Self::Found { reported_devices } => {
                if reported_devices.replace(has_devices) != Some(has_devices) {
                    io.emit(MessengerEvent::BackupFound { has_devices });
                    if !has_devices {
                        account.await_recovery(io);
                    }
                }
                has_devices
            }
        }
    }
}
