//! Decides when the chunks of a file that no longer exists are deleted.
//!
//! Keeping every deleted file for a week would be simpler. But deleted files do not count towards a
//! user's quota, so one user could fill the storage.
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
//!
//! # The sweep
//!
//! The sweep finds the chunks of files that have expired or were deleted, or whose user was erased.
//! Every gateway sweeps. All cells share the chunks, and each sweeps those of its own users.
//!
//! # Ownership of the storage
//!
//! A cluster must not delete another cluster's files. It has no records for them, so its
//! sweep would take them for expired.
//!
//! The first cluster that has files in the storage creates a *mark*: a random name, stored both as a
//! value and as a folder. A folder without its value belongs to another cluster. Cells share their
//! values, so they also share the mark. A restore drops the value, and a restored cluster marks the
//! storage only after an operator's *claim*.
//!
//! The mark is never cached, because the store at a gateway's addresses may be replaced by a copy.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use aws_lc_rs::digest::{SHA256, digest};
use switchboard_api::{
    file_storage::{BACKUP_NOTE_LIFE, backup_note_key, claim_key, note_backup, storage_key},
    v1::{StoredValue, ValueRef, ValueWrite, value_write::Operation},
};

use super::{
    FileRequestError, FileService,
    name::{FileName, format_hex},
};
use crate::limits::FILE_RECORDS_PER_CALL_MAX;

/// How long the age of a file is known. An older file counts as part of every backup.
const UPLOAD_NOTE_LIFE: Duration = Duration::from_secs(86_400);

/// A shard is exported at most this long after the store has noted the backup. The store renews its
/// note once a minute.
const BACKUP_NOTE_LAG_MAX: Duration = Duration::from_secs(300);

/// How long a deletion by a device waits for other cells. Then it leaves the chunks to the sweep.
const FILE_DELETION_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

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

    pub(crate) async fn sweep_regularly(self: Arc<Self>, interval: Duration) {
        loop {
            tokio::time::sleep(interval.mul_f64(rand::random_range(0.5..1.0))).await;
            if let Err(error) = self.sweep().await {
                tracing::warn!(%error, "expired attachments not deleted: trying again later");
            }
        }
    }

    pub(super) async fn sweep(&self) -> Result<(), FileRequestError> {
        let has_admitted = self.records.has_admitted.load(Ordering::Relaxed);
        self.follow_claim().await?;
        let mut result = Ok(());
        for group in self.chunks.list_folders("").await?.iter().filter(|it| it.len() == 2) {
            let folders = self.chunks.list_folders(group).await?;
            let mut names: Vec<_> =
                folders.iter().filter_map(|it| FileName::from_folder(group, it)).collect();
            names.retain(|name| self.records.client.other_cell_of(&name.owner).is_none());
            for batch in names.chunks(FILE_RECORDS_PER_CALL_MAX) {
                let sizes = self.records.sizes(batch).await?;
                // A sweep can take long, and the owner can change meanwhile.
                let mut owner = self.find_owner().await?;
                if owner == StorageOwner::Unknown
                    && (has_admitted || sizes.iter().any(Option::is_some))
                {
                    owner = self.mark_unless_restored().await?;
                }
                match owner {
                    StorageOwner::Unknown => {}
                    StorageOwner::ThisCluster => {
                        result = result.and(self.sweep_batch(batch, &sizes).await);
                    }
                    StorageOwner::OtherCluster => {
                        tracing::warn!(
                            "the storage of `attachments` belongs to another cluster, so no file is \
                             deleted: if that cluster is gone, run `switchboard backup claim-files`"
                        );
                        return result;
                    }
                }
            }
        }
        result
    }

    async fn sweep_batch(
        &self,
        names: &[FileName],
        sizes: &[Option<u64>],
    ) -> Result<(), FileRequestError> {
        let keys = names.iter().map(tombstone_key).collect();
        let tombstones = self.records.client.get_values(keys).await?;
        let mut result = Ok(());
        for ((name, size), tombstone) in names.iter().zip(sizes).zip(tombstones) {
            result = result.and(self.sweep_file(name, *size, tombstone.value.as_ref()).await);
        }
        result
    }

    /// A file exists if the store has its record, or an index that lists it. A backup part gets its
    /// record before it is listed, so the record must be read first.
    async fn sweep_file(
        &self,
        name: &FileName,
        size: Option<u64>,
        tombstone: Option<&StoredValue>,
    ) -> Result<(), FileRequestError> {
        let exists = size.is_some()
            || self.records.client.get_value(name.record()).await?.is_some()
            || (name.is_backup && self.load_index(&name.owner).await?.0.ids().contains(&name.id));
        match (exists, tombstone) {
            (false, _) => self.delete_when_due(name, tombstone).await,
            // The id is in use again, and later backups refer to it.
            (true, Some(_)) => self.delete_value(tombstone_key(name)).await,
            (true, None) => Ok(()),
        }
    }

    pub(super) async fn find_owner(&self) -> Result<StorageOwner, FileRequestError> {
        let marks = self.list_marks().await?;
        Ok(match (marks.is_empty(), self.keep_foreign(marks).await?.is_empty()) {
            (true, _) => StorageOwner::Unknown,
            (false, true) => StorageOwner::ThisCluster,
            (false, false) => StorageOwner::OtherCluster,
        })
    }

    /// Marks a storage that has no mark, unless this cluster is restored: the original may be
    /// running, and may not have marked the storage yet.
    pub(super) async fn mark_unless_restored(&self) -> Result<StorageOwner, FileRequestError> {
        let (mark, version) = self.write_mark_value().await?;
        if version >> GENERATION_SHIFT != 0 {
            self.delete_value(storage_key(mark)).await?;
            return Ok(StorageOwner::OtherCluster);
        }
        let no_backup = ValueWrite::put(backup_note_key(), "").expecting_version(0);
        self.records.client.write_values(vec![no_backup]).await?;
        self.chunks.create_folder(&format!("{MARKS_FOLDER}/{mark}")).await?;
        Ok(StorageOwner::ThisCluster)
    }

    /// Takes the storage if an operator has asked for that. Gateways may do this concurrently.
    pub(super) async fn follow_claim(&self) -> Result<(), FileRequestError> {
        if self.records.client.get_value(claim_key()).await?.is_none() {
            return Ok(());
        }
        // Backups that are newer than the restored one refer to files that this store does not know.
        self.records.client.write_value(note_backup()).await?;
        let (own, _) = self.write_mark_value().await?;
        self.chunks.create_folder(&format!("{MARKS_FOLDER}/{own}")).await?;
        for mark in self.keep_foreign(self.list_marks().await?).await? {
            self.chunks.delete_folder(&format!("{MARKS_FOLDER}/{mark}")).await?;
        }
        tracing::info!("the storage of `attachments` now belongs to this cluster");
        self.delete_value(claim_key()).await
    }

    pub(super) async fn list_marks(&self) -> Result<Vec<String>, FileRequestError> {
        let mut folders = self.chunks.list_folders(MARKS_FOLDER).await?;
        folders.retain(|it| u128::from_str_radix(it, 16).is_ok());
        Ok(folders)
    }

    /// Returns those of `marks` that have no value in this cluster.
    async fn keep_foreign(&self, marks: Vec<String>) -> Result<Vec<String>, FileRequestError> {
        let mut foreign = Vec::new();
        for mark in marks {
            if self.records.client.get_value(storage_key(mark.clone())).await?.is_none() {
                foreign.push(mark);
            }
        }
        Ok(foreign)
    }

    /// Returns a new mark and its version. The value comes before the folder, so that no gateway of
    /// this cluster finds the folder without it.
    async fn write_mark_value(&self) -> Result<(String, u64), FileRequestError> {
        let mark = format!("{:032x}", rand::random::<u128>());
        let write = ValueWrite::put(storage_key(mark.clone()), "");
        Ok((mark, self.records.client.write_value(write).await?.version))
    }

    pub(super) async fn delete_value(&self, key: ValueRef) -> Result<(), FileRequestError> {
        self.records.client.write_value(ValueWrite::new(Operation::Delete, key)).await?;
        Ok(())
    }
}

const MARKS_FOLDER: &str = "owner";
/// A version has its generation from this bit on. It is 0 until the first restore.
const GENERATION_SHIFT: u32 = 56;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum StorageOwner {
    Unknown,
    ThisCluster,
    OtherCluster,
}
