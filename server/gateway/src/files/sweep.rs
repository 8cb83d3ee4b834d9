//! Finds the chunks of files that have expired or were deleted, or whose user was erased. Every
//! gateway sweeps.
//!
//! All cells share the chunks, and each sweeps those of its own users.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use switchboard_api::v1::StoredValue;

use super::{
    FileRequestError, FileService, deletion::tombstone_key, name::FileName, ownership::StorageOwner,
};
use crate::limits::FILE_RECORDS_PER_CALL_MAX;

impl FileService {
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
}
