//! Prevents a cluster from deleting another cluster's files. It has no records for them, so its
//! sweep would take them for expired.
//!
//! The first cluster that sweeps while it has files in the storage creates a *mark*: a random name,
//! stored both as a value and as a folder. A folder without its value belongs to another cluster.
//! Cells share their values, so they also share the mark.

use std::collections::BTreeSet;

use switchboard_api::v1::{ValueRef, ValueWrite};

use super::{FileRequestError, FileService};

const MARKS_FOLDER: &str = "owner";

/// Marks that were found at the store. They are cached, because their values may be in another
/// cell.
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
