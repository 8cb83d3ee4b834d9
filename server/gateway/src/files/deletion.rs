//! Decides when the chunks of a file that no longer exists are deleted
//! (`docs/design/positions.md`).
//!
//! A backup of the store refers to the files that existed when it was made. So the chunks stay until
//! the last backup before the file's end is `backup_days` old. Three values measure the ages, each
//! by the lifetime that it has left:
//!
//! | value | written | gives the age of |
//! |---|---|---|
//! | the backup note | by the store, during each backup | the last backup |
//! | an upload note | before the first chunk of a file | the file, for a day |
//! | a tombstone | by the first sweep that finds the file gone | the last backup at that time |
//!
//! With cells, the notes may lie in any cell. While that cell is unreachable, no chunk is deleted.

use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use switchboard_api::{
    file_storage::{BACKUP_NOTE_LIFE, backup_note_key, note_backup, storage_key},
    v1::{StoredValue, ValueRef, ValueWrite},
};

use super::{
    FileRequestError, FileService,
    name::{FileName, format_hex},
    ownership::StorageOwner,
};
use crate::limits::{BACKUP_NOTE_LAG_MAX, FILE_DELETION_CHECK_TIMEOUT, UPLOAD_NOTE_LIFE};

fn upload_note_key(name: &FileName) -> ValueRef {
    let key = format!("{}-{}", name.kind(), format_hex(&name.id)).into();
    ValueRef { key, namespace: "switchboard.upload".into(), user: name.owner.clone() }
}

/// The name is hashed, so that the store keeps no id of an erased user.
pub(super) fn tombstone_key(name: &FileName) -> ValueRef {
    let hash = digest(&SHA256, name.folder().as_bytes());
    storage_key(format!("gone-{}", format_hex(&hash.as_ref()[..16])))
}

/// A value that never expires counts as `life` old.
fn age_of(value: &StoredValue, life: Duration) -> Duration {
    life.saturating_sub(Duration::from_millis(value.ttl_ms))
}

impl FileService {
    /// Call this only for a file without chunks: an earlier file with the same id may be in a backup.
    pub(super) async fn note_upload(&self, name: &FileName) -> Result<(), FileRequestError> {
        let note = ValueWrite::put(upload_note_key(name), "").with_ttl(UPLOAD_NOTE_LIFE);
        // If the store refuses the note, the file only counts as old.
        self.records.client.write_values(vec![note]).await?;
        Ok(())
    }

    /// Deletes the chunks of files that a device has just given up, if no backup refers to them.
    /// The sweep gets the others. Returns whether all were deleted.
    pub(super) async fn discard(&self, names: &[FileName]) -> Result<bool, FileRequestError> {
        if names.is_empty() {
            return Ok(true);
        }
        // The values may lie in an unreachable cell, which must not hold up the device.
        let has_cells = self.records.client.has_other_cells();
        let timeout = if has_cells { FILE_DELETION_CHECK_TIMEOUT } else { Duration::MAX };
        let checked = tokio::time::timeout(timeout, self.deletable_age_max()).await;
        let age_max = checked.ok().and_then(Result::ok).unwrap_or_default();
        let mut are_all_deleted = true;
        for name in names {
            let note = self.records.client.get_value(upload_note_key(name)).await?;
            if note.is_some() {
                self.delete_value(upload_note_key(name)).await?;
            }
            let age = note.map_or(UPLOAD_NOTE_LIFE, |it| age_of(&it, UPLOAD_NOTE_LIFE));
            if age < age_max {
                self.chunks.delete(name).await?;
            } else {
                are_all_deleted = false;
            }
        }
        Ok(are_all_deleted)
    }

    /// Files that are younger than the result may be deleted at once. A file without an upload note
    /// counts as `UPLOAD_NOTE_LIFE` old.
    async fn deletable_age_max(&self) -> Result<Duration, FileRequestError> {
        let owner = match self.find_owner().await? {
            StorageOwner::Unknown => self.mark_unless_restored().await?,
            known => known,
        };
        if owner != StorageOwner::ThisCluster {
            return Ok(Duration::ZERO);
        }
        Ok(self.recent_backup_age().await?.map_or(Duration::MAX, |age| {
            age.saturating_sub(BACKUP_NOTE_LAG_MAX).min(UPLOAD_NOTE_LIFE)
        }))
    }

    /// Deletes the chunks of a file that the caller has found gone, unless a recent backup may refer
    /// to it. The note is read afterwards, so it covers each backup in which the file exists.
    pub(super) async fn delete_when_due(
        &self,
        name: &FileName,
        tombstone: Option<&StoredValue>,
    ) -> Result<(), FileRequestError> {
        if let Some(tombstone) = tombstone {
            if age_of(tombstone, BACKUP_NOTE_LIFE) >= self.backup_life {
                self.chunks.delete(name).await?;
                self.delete_value(tombstone_key(name)).await?;
            }
            return Ok(());
        }
        match self.recent_backup_age().await? {
            None => self.chunks.delete(name).await?,
            Some(age) => {
                let write = ValueWrite::put(tombstone_key(name), "").expecting_version(0);
                let write = write.with_ttl(BACKUP_NOTE_LIFE.saturating_sub(age));
                self.records.client.write_values(vec![write]).await?;
            }
        }
        Ok(())
    }

    /// `None` if no backup is younger than `backup_days`.
    ///
    /// The note is missing after an upgrade, or if its cell was lost. Backups may exist then, so
    /// that moment counts as one.
    async fn recent_backup_age(&self) -> Result<Option<Duration>, FileRequestError> {
        let note = self.records.client.get_value(backup_note_key()).await?;
        if note.is_none() {
            self.records.client.write_values(vec![note_backup().expecting_version(0)]).await?;
        }
        let age = note.map_or(Duration::ZERO, |it| age_of(&it, BACKUP_NOTE_LIFE));
        Ok(Some(age).filter(|it| *it < self.backup_life))
    }
}
