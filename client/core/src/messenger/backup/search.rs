//! Finds out whether the user has a backup, before a new device starts an account.
//!
//! The list of devices is gone when the back end has removed the last one. Then only the backup
//! shows that the user is no newcomer.

use switchboard_api::device::v1::{
    FileRequest, file_request::Operation, key_request::Request, key_response::Response,
};

use super::{Backup, format::has_index, status::check_response};
use crate::messenger::{
    account::Account,
    contacts::Contacts,
    io::{KeyRequestPurpose, MessengerIo},
    output::MessengerEvent,
};

/// See the module documentation.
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
        *self = match check_response(response).is_ok_and(|it| has_index(&it.data)) {
            true => Self::Found { reported_devices: None },
            false => Self::NotFound,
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
