//! Keeps a cluster from sweeping the files of another one, which would all look expired to it.
//!
//! The first cluster that sweeps and has files in the storage leaves a *mark*: a random name, as a
//! value at the store and as a folder. Cells share their values, so they also share the mark.

use std::collections::BTreeSet;

use switchboard_api::v1::{ValueRef, ValueWrite};

use super::{FileService, error::FileRequestError};

const MARKS_FOLDER: &str = "owner";

/// The marks that the store is known to have. They are read once, because they may be in another cell.
pub(super) type OwnMarks = BTreeSet<String>;

fn value_of(mark: &str) -> ValueRef {
    ValueRef { namespace: "switchboard.storage".into(), ..ValueRef::new(mark.to_owned()) }
}

pub(super) enum StorageOwner {
    Unknown,
    ThisCluster,
    OtherCluster { mark: String },
}

impl FileService {
    pub(super) async fn find_owner(
        &self,
        own: &mut OwnMarks,
    ) -> Result<StorageOwner, FileRequestError> {
        let mut owner = StorageOwner::Unknown;
        let folders = self.chunks.list_folders(MARKS_FOLDER).await?;
        for mark in folders.into_iter().filter(|it| u128::from_str_radix(it, 16).is_ok()) {
            if !own.contains(&mark)
                && self.records.client.get_value(value_of(&mark)).await?.is_none()
            {
                return Ok(StorageOwner::OtherCluster { mark: format!("{MARKS_FOLDER}/{mark}") });
            }
            own.insert(mark);
            owner = StorageOwner::ThisCluster;
        }
        Ok(owner)
    }

    /// Writes the value first, so that no gateway of this cluster finds the folder without it.
    pub(super) async fn leave_mark(&self) -> Result<(), FileRequestError> {
        let mark = format!("{:032x}", rand::random::<u128>());
        self.records.client.write_value(ValueWrite::put(value_of(&mark), "")).await?;
        Ok(self.chunks.create_folder(&format!("{MARKS_FOLDER}/{mark}")).await?)
    }
}
