//! The backup of a user: parts, and an index that names them. One write replaces the index, so a
//! device that dies halfway leaves the previous backup whole.

use bytes::Bytes;
use prost::Message as _;
use switchboard_api::{
    device::v1::{FileRequest, FileResponse, file_response::Outcome},
    files::BACKUP_PARTS_MAX,
    v1::{ValueRef, ValueWrite},
};

use super::{FileRequestError, FileService, name::FileName};
use crate::limits::{FILE_RECORDS_PER_CALL_MAX, UNLISTED_PART_LIFE};

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct StoredIndex {
    #[prost(bytes = "bytes", tag = "1")]
    parts: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    encrypted: Bytes,
}

impl StoredIndex {
    pub(super) fn ids(&self) -> &[[u8; 16]] {
        self.parts.as_chunks().0
    }

    fn parts_not_in(&self, other: &Self, owner: &Bytes) -> Vec<FileName> {
        let mut seen: foldhash::HashSet<_> = other.ids().iter().collect();
        let ids = self.ids().iter().filter(|id| seen.insert(*id));
        ids.map(|id| FileName { owner: owner.clone(), id: *id, is_backup: true }).collect()
    }
}

fn index_key(user: &Bytes) -> ValueRef {
    ValueRef { key: "index".into(), namespace: "switchboard.recovery".into(), user: user.clone() }
}

impl FileService {
    /// Returns the user's backup index and its version. The version is 0 if there is no index.
    pub(super) async fn load_index(
        &self,
        user: &Bytes,
    ) -> Result<(StoredIndex, u64), FileRequestError> {
        let value = self.records.client.get_value(index_key(user)).await?.unwrap_or_default();
        let damaged = FileRequestError::Invalid("the stored backup index is damaged");
        Ok((StoredIndex::decode(value.data).or(Err(damaged))?, value.version))
    }

    pub(super) async fn read_index(&self, user: &Bytes) -> Result<FileResponse, FileRequestError> {
        let (index, version) = self.load_index(user).await?;
        Ok(FileResponse { data: index.encrypted, version, ..<_>::default() })
    }

    pub(super) async fn write_index(
        &self,
        user: &Bytes,
        request: FileRequest,
    ) -> Result<FileResponse, FileRequestError> {
        let new = StoredIndex { parts: request.parts, encrypted: request.data };
        // The store keeps the index in memory. Bound its size by the number of parts, which count
        // against the quota.
        if new.ids().len() > BACKUP_PARTS_MAX || new.encrypted.len() > new.parts.len() + 1024 {
            return Err(Outcome::QuotaExceeded.into());
        }
        let (old, version) = self.load_index(user).await?;
        if version != request.version {
            return Err(Outcome::Conflict.into());
        }
        let added = new.parts_not_in(&old, user);
        let mut missing = Vec::new();
        for batch in added.chunks(FILE_RECORDS_PER_CALL_MAX) {
            let sizes = self.records.sizes(batch).await?;
            missing
                .extend(batch.iter().zip(sizes).filter(|it| it.1.is_none()).flat_map(|it| it.0.id));
        }
        if !missing.is_empty() {
            return Ok(FileResponse {
                outcome: Outcome::NotFound.into(),
                data: missing.into(),
                version,
            });
        }
        let write = ValueWrite::put(index_key(user), new.encode_to_vec());
        if let Err(error) = self.records.client.write_value(write.expecting_version(version)).await
        {
            let is_replaced = self.load_index(user).await?.1 != version;
            return Err(if is_replaced { Outcome::Conflict.into() } else { error.into() });
        }
        let replaced = old.parts_not_in(&new, user);
        for name in &replaced {
            self.records.delete(name).await?;
        }
        self.discard(&replaced).await?;
        Ok(FileResponse::default())
    }

    pub(super) async fn read_part(&self, name: &FileName) -> Result<Bytes, FileRequestError> {
        if !self.load_index(&name.owner).await?.0.ids().contains(&name.id) {
            return Err(Outcome::NotFound.into());
        }
        self.chunks.read(name, 0).await
    }

    /// Stores a part of a backup. Its record is admitted after the data is durable, so an index can
    /// list only durable parts.
    pub(super) async fn write_part(
        &self,
        name: &FileName,
        data: Bytes,
    ) -> Result<(), FileRequestError> {
        let bytes = data.len() as u64;
        self.records.reserve(name, bytes).await?;
        if self.chunks.list_chunks(name).await?.is_empty() {
            self.note_upload(name).await?;
        }
        self.chunks.write_part(name, data).await?;
        self.records.admit(name, bytes, UNLISTED_PART_LIFE).await
    }
}
