//! The calls about the backup.

use std::ops::Range;

use switchboard_api::device::v1::key_response::Response;

use super::MessengerState;
use crate::{
    content::Amendment,
    encryption::Unblocks,
    messenger::backup::{BackupSettings, PartRows, RecoveryStatus},
};

impl MessengerState {
    /// Whether recovery is on, and how the last backup or restore has ended.
    #[must_use]
    pub fn recovery_status(&self) -> RecoveryStatus {
        self.backup.status(&self.account)
    }

    /// Whether this device is new, and its user has a backup. Then ask for the recovery key before
    /// [`Self::reset_account`].
    #[must_use]
    pub fn has_backup_to_restore(&self) -> bool {
        self.backup_search.has_found_backup() && !self.is_linked()
    }

    pub(crate) fn is_recovery_key_due(&self) -> bool {
        self.backup.is_key_due()
    }

    pub(crate) fn request_backup(&mut self, is_on: bool, wants_new_key: bool) -> Option<Amendment> {
        self.backup.request(is_on, wants_new_key, &self.account, &self.contacts, &mut self.io)
    }

    pub(crate) fn adopt_recovery_key(&mut self, version: u64, key: Vec<u8>) {
        self.backup.adopt_key(version, key, &mut self.io);
    }

    pub(crate) fn note_written_row(&mut self, row_id: u64) {
        self.backup.note_row(row_id);
    }

    /// Takes the next step, if one is due. Returns the rows that [`Self::upload_rows`] needs for
    /// it.
    pub(crate) fn continue_backup(&mut self) -> Option<Range<u64>> {
        self.backup.continue_update(&self.account, &self.contacts, &mut self.io)
    }

    pub(crate) fn upload_rows(&mut self, rows: PartRows) {
        self.backup.upload_rows(rows, &self.account, &mut self.io);
    }

    pub(super) fn receive_backup_response(&mut self, id: u64, response: Result<Response, String>) {
        let Self { io, access, contacts, account, signals, backup, .. } = self;
        let settings = BackupSettings {
            unblocks: access.unblocks().to_vec(),
            is_presence_allowed: signals.is_presence_allowed(),
        };
        backup.receive_response((id, response), &settings, account, contacts, io);
    }

    pub(super) fn receive_recovery_response(
        &mut self,
        id: u64,
        response: Result<Response, String>,
    ) {
        let Self { io, access, contacts, account, backup, recovery, missing, .. } = self;
        if !recovery.receive_response((id, response), backup, missing, account, contacts, io) {
            return;
        }
        if let Some(BackupSettings { unblocks, is_presence_allowed }) = recovery.take_settings() {
            access.accept_unblocks(Unblocks { unblocks }, io);
            if is_presence_allowed {
                let (signals, mut channel) = self.signal_parts();
                signals.allow_presence(true, &mut channel);
            }
        }
        self.extend_withheld_wait();
        self.continue_recovery();
    }

    pub(crate) fn begin_recovery(&mut self, text: &str) {
        if self.recovery.begin(text, &mut self.backup, &self.account, &self.contacts, &mut self.io)
        {
            self.continue_recovery();
        }
    }

    pub(super) fn continue_recovery(&mut self) {
        if self.recovery.advance(&mut self.backup, &self.account, &mut self.contacts, &mut self.io)
        {
            // Messages that came after the last backup are found like lost ones.
            self.catch_up.begin_after_loss(&self.contacts, &mut self.io);
            self.continue_catch_up();
        }
    }
}
