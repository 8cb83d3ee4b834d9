//! Prevents a cluster from deleting another cluster's files. It has no records for them, so its
//! sweep would take them for expired.
//!
//! The first cluster that has files in the storage creates a *mark*: a random name, stored both as a
//! value and as a folder. A folder without its value belongs to another cluster. Cells share their
//! values, so they also share the mark. A restore drops the value, and a restored cluster marks the
//! storage only after an operator's *claim*.
//!
//! Nothing here is cached, because the store at a gateway's addresses may be replaced by a copy.

use switchboard_api::{
    file_storage::{backup_note_key, claim_key, note_backup, storage_key},
    v1::{ValueRef, ValueWrite, value_write::Operation},
};

use super::{FileRequestError, FileService};

const MARKS_FOLDER: &str = "owner";
/// A version has its generation from this bit on. It is 0 until the first restore.
const GENERATION_SHIFT: u32 = 56;

/// The value that names the mark of the storage that gateways use at present.
pub(super) fn witness_key() -> ValueRef {
    storage_key("witness")
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum StorageOwner {
    Unknown,
    ThisCluster,
    OtherCluster,
}

impl FileService {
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
        self.delete_value(witness_key()).await?;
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
