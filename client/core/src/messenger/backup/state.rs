//! What a device remembers of its backup.

use prost::Message as _;
use switchboard_api::device::v1::file_request::Operation;

use crate::encryption::StoredRecord;

pub(in crate::messenger) const RECORD_NAME: &str = "backup";

#[derive(Clone, PartialEq, prost::Message)]
pub(in crate::messenger) struct BackupRecord {
    /// The recovery key, then the prefix of the user key that it was made for. Empty: recovery is off.
    #[prost(bytes = "vec", tag = "1")]
    pub(super) key: Vec<u8>,
    #[prost(uint64, tag = "2")]
    pub(super) key_version: u64,
    /// Ascending. Each reaches up to the next one.
    #[prost(message, repeated, tag = "3")]
    pub(super) parts: Vec<RowRange>,
    #[prost(bool, tag = "4")]
    pub(super) is_behind: bool,
    /// The application waits for an update.
    #[prost(bool, tag = "5")]
    pub(super) is_requested: bool,
    /// The key was made here, so it replaces a backup with any other key.
    #[prost(bool, tag = "6")]
    pub(super) is_key_new: bool,
    /// A `RecoveryError`.
    #[prost(uint32, optional, tag = "7")]
    pub(in crate::messenger) failure: Option<u32>,
    /// The version of an index whose whole content this device has restored.
    #[prost(uint64, tag = "8")]
    pub(in crate::messenger) restored_version: u64,
    /// The recovery key of an unfinished restore.
    #[prost(bytes = "vec", tag = "9")]
    pub(in crate::messenger) restore_key: Vec<u8>,
    /// The parts that the last restore could not read. They stay in the backup, for another attempt.
    #[prost(bytes = "vec", tag = "10")]
    pub(in crate::messenger) unread_parts: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct RowRange {
    #[prost(uint64, tag = "1")]
    pub(super) first_row: u64,
    /// The part that was last uploaded for these rows.
    #[prost(bytes = "vec", tag = "2")]
    pub(super) part: Vec<u8>,
    #[prost(bool, tag = "3")]
    pub(super) is_current: bool,
}

/// An update of the backup. It goes from the newest rows to the oldest, so new messages cannot keep it
/// from ending.
#[derive(Debug, Default)]
pub(super) struct BackupUpdate {
    /// So many ranges are still to be looked at.
    pub(super) ranges_left: usize,
    pub(super) request: Option<(u64, Operation)>,
    /// The ids and contents of the parts with contacts, if the server may lack them.
    pub(super) contact_parts: Vec<(Vec<u8>, Vec<u8>)>,
    pub(super) attempts: u32,
    pub(super) has_later_changes: bool,
}

#[derive(Debug, Default)]
pub(in crate::messenger) struct BackupState {
    pub(in crate::messenger) stored: BackupRecord,
    pub(super) update: Option<BackupUpdate>,
    /// By the clock of this device.
    pub(super) ended_at_ms: u64,
    is_changed: bool,
}

impl BackupState {
    pub(in crate::messenger) fn change(&mut self) -> &mut BackupRecord {
        self.is_changed = true;
        &mut self.stored
    }

    pub(in crate::messenger) fn take_change(&mut self) -> Option<StoredRecord> {
        std::mem::take(&mut self.is_changed).then(|| StoredRecord {
            name: RECORD_NAME.to_owned(),
            value: self.stored.encode_to_vec(),
        })
    }

    /// Adopts the changes of another process.
    pub(in crate::messenger) fn refresh(&mut self, other: Self) {
        if self.stored != other.stored {
            (self.stored, self.update) = (other.stored, None);
        }
        if let Some(update) = &mut self.update {
            update.has_later_changes = true;
        }
    }

    pub(in crate::messenger) fn note_change(&mut self) {
        if !self.stored.key.is_empty() && !self.stored.is_behind {
            self.change().is_behind = true;
        }
        if let Some(update) = &mut self.update {
            update.has_later_changes = true;
        }
    }

    pub(super) fn note_row(&mut self, row_id: u64) {
        if let Some(range) = self.stored.parts.iter_mut().rfind(|it| it.first_row <= row_id) {
            self.is_changed |= std::mem::take(&mut range.is_current);
            self.note_change();
        }
    }
}
