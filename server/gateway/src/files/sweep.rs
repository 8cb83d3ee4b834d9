//! Deletes the chunks of files that have expired, or whose user was erased. Every gateway sweeps.
//!
//! All cells share the chunks, and each sweeps those of its own users.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use super::{
    FileRequestError, FileService,
    name::FileName,
    ownership::{OwnMarks, StorageOwner},
};
use crate::limits::FILE_RECORDS_PER_CALL_MAX;

impl FileService {
    pub(crate) async fn sweep_regularly(self: Arc<Self>, interval: Duration) {
        let mut marks = OwnMarks::new();
        loop {
            tokio::time::sleep(interval.mul_f64(rand::random_range(0.5..1.0))).await;
            if let Err(error) = self.sweep(&mut marks).await {
                tracing::warn!(%error, "expired attachments not deleted: trying again later");
            }
        }
    }

    async fn sweep(&self, marks: &mut OwnMarks) -> Result<(), FileRequestError> {
        let mut is_owner = match self.find_owner(marks).await? {
            StorageOwner::ThisCluster => true,
            StorageOwner::Unknown => false,
            StorageOwner::OtherCluster { mark } => {
                tracing::warn!(
                    "the storage of `attachments` belongs to another cluster, so no file is swept: if \
                     that cluster is gone, delete the folder `{mark}`"
                );
                return Ok(());
            }
        };
        let has_admitted = self.records.has_admitted.load(Ordering::Relaxed);
        let mut result = Ok(());
        for group in self.chunks.list_folders("").await?.iter().filter(|it| it.len() == 2) {
            let folders = self.chunks.list_folders(group).await?;
            let mut names: Vec<_> =
                folders.iter().filter_map(|it| FileName::from_folder(group, it)).collect();
            names.retain(|name| self.records.client.other_cell_of(&name.owner).is_none());
            for batch in names.chunks(FILE_RECORDS_PER_CALL_MAX) {
                let sizes = self.records.sizes(batch).await?;
                if !is_owner && (has_admitted || sizes.iter().any(Option::is_some)) {
                    self.leave_mark().await?;
                    is_owner = true;
                }
                for (name, size) in batch.iter().zip(sizes) {
                    if is_owner && size.is_none() {
                        result = result.and(self.delete_if_gone(name).await);
                    }
                }
            }
        }
        result
    }

    /// Deletes a file's chunks if the store has neither its record nor an index that lists it. A
    /// backup part gets its record before it is listed, so the record must be read first.
    async fn delete_if_gone(&self, name: &FileName) -> Result<(), FileRequestError> {
        let exists = self.records.client.get_value(name.record()).await?.is_some()
            || (name.is_backup && self.load_index(&name.owner).await?.0.ids().contains(&name.id));
        if !exists {
            self.chunks.delete(name).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use switchboard_sdk::{Client, ClientOptions};

    use super::*;
    use crate::{config::AttachmentsConfig, gateway::tests::start_store};

    async fn upload(files: &FileService, id: u8) -> FileName {
        let name = FileName::new("alice".into(), &[id; 16], false).unwrap();
        files.create(&name, 1).await.unwrap();
        files.write(&name, 0, "x".into()).await.unwrap();
        name
    }

    #[tokio::test]
    async fn only_the_cluster_that_owns_the_storage_sweeps_it_and_only_while_its_store_answers() {
        let root = tempfile::tempdir().unwrap();
        let (first, owning) = start_store(&root.path().join("first")).await;
        let (second, joining) = start_store(&root.path().join("second")).await;
        let directory = Some(root.path().join("files"));
        let config = AttachmentsConfig { directory, reserve_bytes: 0, ..<_>::default() };
        let start = |client: &Client| FileService::new(&config, client.clone()).unwrap();
        let (owner, stranger) = (start(&owning), start(&joining));
        let file = upload(&owner, 1).await;
        let survives = async |sweeper: &FileService| {
            sweeper.sweep(&mut OwnMarks::new()).await.unwrap();
            owner.chunks.read(&file, 0).await.is_ok()
        };
        assert!(survives(&stranger).await, "without a mark");
        assert!(survives(&start(&owning)).await);
        upload(&stranger, 2).await;
        assert!(survives(&stranger).await, "with the owner's mark");

        let mut marks = OwnMarks::new();
        owner.find_owner(&mut marks).await.unwrap();
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let options = ClientOptions::default().with_deadline(Duration::from_millis(10));
        let cut_off =
            Client::connect(&[silent.local_addr().unwrap().to_string()], options).unwrap();
        start(&cut_off).sweep(&mut marks).await.unwrap_err();
        assert!(survives(&owner).await);

        owner.records.delete(&file).await.unwrap();
        assert!(!survives(&start(&owning)).await);
        tokio::join!(first.shutdown(), second.shutdown());
    }
}
