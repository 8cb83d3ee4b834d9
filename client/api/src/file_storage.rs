//! The values by which stores, gateways and operators agree on what may be deleted from the storage
//! of files. A restore drops them all.

use std::time::Duration;

use bytes::Bytes;

use crate::v1::{ValueRef, ValueWrite};

/// The lifetime of the note of a backup. The time that is left gives the age of the backup, so no
/// clock is compared with another.
pub const BACKUP_NOTE_LIFE: Duration = Duration::from_secs(400 * 86_400);

/// A value in the namespace `switchboard.storage`.
#[must_use]
pub fn storage_key(key: impl Into<Bytes>) -> ValueRef {
    ValueRef { namespace: "switchboard.storage".into(), ..ValueRef::new(key) }
}

/// The note of the last backup of the store. It never expires if there was none.
#[must_use]
pub fn backup_note_key() -> ValueRef {
    storage_key("backup")
}

/// Says that the store is backed up now.
#[must_use]
pub fn note_backup() -> ValueWrite {
    ValueWrite::put(backup_note_key(), "").with_ttl(BACKUP_NOTE_LIFE)
}

/// Exists from when an operator gives the storage to this cluster until a gateway has marked it.
#[must_use]
pub fn claim_key() -> ValueRef {
    storage_key("claim")
}
