//! Deletes the chunks of files that have expired, or whose user was erased. Every gateway sweeps.
//!
//! All cells share the chunks, and each sweeps those of its own users. So a sweep never waits for
//! another cell.

use std::{sync::Arc, time::Duration};

use super::{FileService, error::FileRequestError, name::FileName};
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

    async fn sweep(&self) -> Result<(), FileRequestError> {
        let mut result = Ok(());
        for group in self.chunks.list_folders("").await?.iter().filter(|it| it.len() == 2) {
            let folders = self.chunks.list_folders(group).await?;
            let mut names: Vec<_> =
                folders.iter().filter_map(|it| FileName::from_folder(group, it)).collect();
            names.retain(|name| self.records.client.other_cell_of(&name.owner).is_none());
            for batch in names.chunks(FILE_RECORDS_PER_CALL_MAX) {
                for (name, size) in batch.iter().zip(self.records.sizes(batch).await?) {
                    if size.is_none() {
                        result = result.and(self.delete_if_gone(name).await);
                    }
                }
            }
        }
        result
    }

    /// Deletes only after the store has said that the file is gone. A part has its record before an
    /// index names it, so the record is read first.
    async fn delete_if_gone(&self, name: &FileName) -> Result<(), FileRequestError> {
        let exists = self.records.client.get_value(name.record()).await?.is_some()
            || (name.is_backup && self.load_index(&name.owner).await?.0.ids().contains(&name.id));
        if !exists {
            self.chunks.delete(name).await?;
        }
        Ok(())
    }
}
