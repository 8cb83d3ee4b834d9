//! Restores a backup: reads the index, imports its parts, and then adds this device to the user's list
//! with the user key. Contacts see a new device, and repeat what was not delivered.
//!
//! Importing a part twice changes nothing, so a restore that is interrupted begins again.

use switchboard_api::device::v1::{
    FileRequest, FileResponse, file_request::Operation, key_request::Request,
    key_response::Response,
};

use super::{
    KeyRequestPurpose, MessengerEvent, MessengerState,
    backup::{BackupIndex, RecoveryError, check_response, key_version_of},
};
use crate::{
    encryption::{
        Cipher, Content, ContentKind, RecoveryKey, SignedDeviceList, UserKey, key_prefix,
    },
    limits::DEVICES_PER_USER_MAX,
};

#[derive(Debug, Default)]
pub(super) struct RecoveryProgress {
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
    /// Set when all parts are finished.
    joining_key: Option<[u8; 32]>,
    /// A wrong key must not make the device start a new account.
    has_failed: bool,
}

impl MessengerState {
    pub(crate) fn begin_recovery(&mut self, text: &str) {
        let Some(key) = RecoveryKey::parse(text) else {
            return self.end_recovery(Some(RecoveryError::MalformedKey));
        };
        let stored = &self.backup.stored;
        if stored.restore_key == key.0
            || (self.is_linked()
                && self.recovery_key() == Some(key)
                && stored.failure.is_none()
                && stored.unread_parts.is_empty())
        {
            return;
        }
        self.end_recovery(None);
        self.backup.change().restore_key = key.0.to_vec();
        self.continue_recovery();
    }

    fn end_recovery(&mut self, failure: Option<RecoveryError>) {
        let has_failed = failure.is_some_and(|it| it != RecoveryError::NoBackup);
        self.recovery = RecoveryProgress { has_failed, ..<_>::default() };
        self.backup.change().restore_key.clear();
        self.end_backup(failure);
    }

    pub(super) fn continue_recovery(&mut self) {
        if self.backup.stored.restore_key.is_empty()
            || !self.is_online
            || self.recovery.request.is_some()
        {
            return;
        }
        let part = self.recovery.index.as_ref().and(self.recovery.remaining.last().copied());
        match &self.recovery.index {
            Some(_) if part.is_none() && self.is_linked() => self.finish_recovery(),
            Some(index) if part.is_none() => {
                self.recovery.joining_key = index.user_key.first_chunk().copied();
                self.request_devices(&self.user.clone());
            }
            _ => {
                let operation = part.map_or(Operation::ReadIndex, |_| Operation::Read).into();
                let id = part.unwrap_or_default().to_vec().into();
                let request = FileRequest { operation, id, is_backup: true, ..<_>::default() };
                self.send_key_request(KeyRequestPurpose::Recovery, Request::File(request));
                self.recovery.request = Some((self.last_request, part));
            }
        }
    }

    pub(super) fn receive_recovery_response(
        &mut self,
        id: u64,
        response: Result<Response, String>,
    ) {
        let Some((_, part)) = self.recovery.request.take_if(|it| it.0 == id) else { return };
        let Some(key) = RecoveryKey::from_prefix(&self.backup.stored.restore_key) else { return };
        let result = check_response(response).and_then(|response| {
            let Some(part) = part else { return self.accept_index(key, &response) };
            self.import_part(&key.cipher(&self.user), part, &response.data);
            Ok(())
        });
        match result {
            Ok(()) => self.continue_recovery(),
            Err(failure) => self.end_recovery(Some(failure)),
        }
    }

    fn accept_index(
        &mut self,
        key: RecoveryKey,
        response: &FileResponse,
    ) -> Result<(), RecoveryError> {
        if response.data.len() <= size_of::<u64>() {
            return Err(RecoveryError::NoBackup);
        }
        let index = BackupIndex::open(&key.cipher(&self.user), &response.data)
            .ok_or(RecoveryError::WrongKey)?;
        let user_key =
            UserKey::from_bytes(index.user_key.first_chunk().ok_or(RecoveryError::WrongKey)?);
        let bound_key = [&key.0[..], &key_prefix(user_key.public_key())].concat();
        self.adopt_recovery_key(key_version_of(&response.data), bound_key);
        let (progress, parts) = (&mut self.recovery, index.parts());
        let parts = parts.as_chunks().0;
        // The index is read again after a part has failed, because a device may have replaced it.
        if let Some(lost) = progress.remaining.pop().filter(|it| parts.contains(it)) {
            progress.finished.push(lost);
            progress.unread_parts.extend_from_slice(&lost);
        }
        progress.remaining =
            parts.iter().rev().filter(|it| !progress.finished.contains(it)).copied().collect();
        (progress.index, progress.index_version) = (Some(index), response.version);
        Ok(())
    }

    fn import_part(&mut self, cipher: &Cipher, id: [u8; 16], encrypted: &[u8]) {
        let content = cipher.decrypt(&id, encrypted).and_then(|it| Content::decode(&it));
        let Some(Content { kind: ContentKind::History(mut part), .. }) = content else {
            return self.recovery.index = None;
        };
        let newest = self.recovery.index.as_ref().and_then(|it| it.sections.first());
        let is_newest = newest.is_some_and(|it| it.parts.as_chunks().0.contains(&id));
        for contact in std::mem::take(&mut part.contacts) {
            // An older section may have a key that the contact has replaced since.
            if is_newest || self.devices(&contact.user).next().is_none() {
                self.learn_contact(contact);
            }
        }
        self.import_messages(&part, true);
        self.recovery.remaining.pop();
        self.recovery.finished.push(id);
        if is_newest && !part.messages.is_empty() {
            self.recovery.messages += part.messages.len() as u64;
            self.report_restored(false);
        }
    }

    fn report_restored(&mut self, is_complete: bool) {
        let (device, messages) = (self.device(), self.recovery.messages);
        self.output.events.push(MessengerEvent::History {
            device,
            messages,
            total: messages,
            is_complete,
        });
    }

    /// Returns whether a restore has dealt with `current`, the user's list at the store.
    pub(super) fn join_with_backup(&mut self, current: Option<&SignedDeviceList>) -> bool {
        let Some(key) = self.recovery.joining_key.as_ref().map(UserKey::from_bytes) else {
            let is_recovering =
                self.recovery.has_failed || !self.backup.stored.restore_key.is_empty();
            return is_recovering && current.is_none() && self.account.user_key().is_none();
        };
        let user = self.user.clone();
        if let Some(signed) = current {
            let list = signed.verify(&user, Some((key.public_key(), 0))).map(|(list, _)| list);
            let others =
                list.map(|it| it.devices.iter().filter(|it| it.device != self.device()).count());
            if !others.as_ref().is_ok_and(|count| *count < DEVICES_PER_USER_MAX) {
                self.end_recovery(Some(
                    others.map_or(RecoveryError::AccountReset, |_| RecoveryError::TooManyDevices),
                ));
                return false;
            }
            self.adopt_list(&user, signed.as_bytes().to_vec());
        }
        self.account.set_user_key(key);
        self.unconfirmed_list = None;
        match current {
            // The answer to an earlier attempt was lost.
            Some(signed) if self.is_linked() => {
                self.output.events.push(MessengerEvent::Linked);
                self.accept_own_list(signed);
            }
            _ => {
                self.is_publishing = false;
                self.create_list();
            }
        }
        true
    }

    /// The store has refused a list.
    pub(super) fn fail_join(&mut self) {
        if self.recovery.joining_key.is_some() {
            self.end_recovery(Some(RecoveryError::Refused));
        }
    }

    fn finish_recovery(&mut self) {
        let has_lost_parts = !self.recovery.unread_parts.is_empty();
        self.backup.change().unread_parts = std::mem::take(&mut self.recovery.unread_parts);
        if !has_lost_parts {
            self.backup.change().restored_version = self.recovery.index_version;
        }
        self.report_restored(true);
        self.end_recovery(has_lost_parts.then_some(RecoveryError::Incomplete));
        // Messages that came after the last backup are found like lost ones.
        self.mailbox.has_lost_messages = true;
        self.begin_catch_up();
        self.continue_catch_up();
    }
}
