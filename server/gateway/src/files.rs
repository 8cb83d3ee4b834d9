//! Attachments and backups. Devices encrypt them, and transfer them in chunks.
//!
//! ```text
//!  FileRequest ─┬─ records   values in the owner's shard: which files exist, and their sizes
//!               └─ held ─▶ packs ─▶ chunks    a directory or an S3 bucket ◀── sweep, health
//! ```
//! A file exists while the store has its record, or while a backup index lists it. Records and
//! indexes are values, so erasing a user removes them, and records expire. The sweep then deletes
//! the chunks, once no recent backup of the store refers to them.

mod backups;
mod chunks;
mod deletion;
mod directory;
mod health;
mod held;
mod name;
mod ownership;
mod packs;
mod records;
mod s3;
mod sweep;
#[cfg(test)]
mod tests;

use std::{
    io::{self, ErrorKind},
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use bytes::Bytes;
use switchboard_api::{
    device::v1::{FileRequest, FileResponse, file_request::Operation, file_response::Outcome},
    files::{FILE_BYTES_MAX, FORMAT_FILE_PACKS, SEALED_CHUNK_BYTES, sealed_bytes},
};
use switchboard_sdk::{Client, Lane, PerLane};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use self::{
    chunks::ChunkStore, health::StorageHealth, held::HeldPacks, name::FileName,
    records::FileRecords,
};
use crate::{config::AttachmentsConfig, limits::FILE_REQUESTS_IN_FLIGHT_MAX};

pub(crate) struct FileService {
    records: FileRecords,
    chunks: ChunkStore,
    held: HeldPacks,
    health: StorageHealth,
    /// True once the cluster is known to have the format for packs.
    writes_packs: AtomicBool,
    retention: Duration,
    /// How long a backup of the store keeps its files.
    backup_life: Duration,
    slots: PerLane<Semaphore>,
}

impl FileService {
    pub(crate) fn new(config: &AttachmentsConfig, client: Client) -> io::Result<Self> {
        Ok(Self {
            records: FileRecords {
                client,
                quota_bytes: config.quota_bytes,
                has_admitted: false.into(),
            },
            chunks: ChunkStore::new(config)?,
            held: HeldPacks::default(),
            health: StorageHealth::default(),
            writes_packs: false.into(),
            retention: Duration::from_secs(86_400) * config.retention_days,
            backup_life: Duration::from_secs(86_400) * config.backup_days,
            slots: PerLane::new(|_| Semaphore::new(FILE_REQUESTS_IN_FLIGHT_MAX)),
        })
    }

    /// Files have slots of their own, so that a slow disk delays no request about keys.
    pub(crate) fn acquire_permit(&self, lane: Lane) -> Option<OwnedSemaphorePermit> {
        self.slots.get(lane).try_acquire_owned().ok()
    }

    pub(crate) fn is_busy(&self, lane: Lane) -> bool {
        self.slots.get(lane).available_permits() < FILE_REQUESTS_IN_FLIGHT_MAX / 2
    }

    pub(crate) async fn answer(
        &self,
        user: Bytes,
        request: FileRequest,
    ) -> Result<FileResponse, FileRequestError> {
        let had_files = self.records.has_admitted.load(Ordering::Relaxed);
        let response = self.execute(user, request).await;
        if had_files != self.records.has_admitted.load(Ordering::Relaxed) {
            self.health.check_soon.notify_one();
        }
        response.inspect_err(|error| self.note_failure(error))
    }

    async fn execute(
        &self,
        user: Bytes,
        request: FileRequest,
    ) -> Result<FileResponse, FileRequestError> {
        let operation = Operation::try_from(request.operation)
            .or(Err(FileRequestError::Invalid("unknown operation")))?;
        if request.data.len() > SEALED_CHUNK_BYTES {
            return Err(FileRequestError::Invalid("the chunk is too large"));
        }
        let own = FileName::new(user.clone(), &request.id, request.is_backup);
        let mut response = FileResponse::default();
        match (operation, request.is_backup) {
            (Operation::ReadIndex, _) => return self.read_index(&user).await,
            (Operation::WriteIndex, _) => return self.write_index(&user, request).await,
            (Operation::Read, true) => response.data = self.read_part(&own?).await?,
            (Operation::Write, true) => self.write_part(&own?, request.data).await?,
            (_, true) => {
                return Err(FileRequestError::Invalid("a part can only be read or written"));
            }
            (Operation::Create, false) => response.data = self.create(&own?, request.bytes).await?,
            (Operation::Write, false) => {
                self.write(&own?, request.index, request.data, request.may_hold).await?;
            }
            (Operation::Read, false) => {
                let name = FileName::new(request.owner, &request.id, false)?;
                self.records.size(&name).await?.ok_or(Outcome::NotFound)?;
                // A missing chunk may lie in the storage of another gateway.
                let chunk = self.chunks.read(&name, request.index).await;
                response.data = chunk.inspect_err(|_| self.health.check_soon.notify_one())?;
            }
            (Operation::Delete, false) => {
                let name = own?;
                self.held.forget(&name);
                self.records.delete(&name).await?;
                self.discard(&[name]).await?;
            }
        }
        Ok(response)
    }

    /// Gateways of release 0.3 cannot read packs. An upgrade replaces them before it raises the format.
    async fn may_write_packs(&self) -> Result<bool, FileRequestError> {
        if !self.writes_packs.load(Ordering::Relaxed) {
            let format = self.records.client.shard_map().await?.format_active;
            self.writes_packs.fetch_or(format >= FORMAT_FILE_PACKS, Ordering::Relaxed);
        }
        Ok(self.writes_packs.load(Ordering::Relaxed))
    }

    /// Returns a byte for each chunk, which is 1 if the chunk is durable.
    async fn create(&self, name: &FileName, bytes: u64) -> Result<Bytes, FileRequestError> {
        if !(1..=sealed_bytes(FILE_BYTES_MAX)).contains(&bytes) {
            return Err(FileRequestError::Invalid("a file has at most 2 GiB"));
        }
        match self.records.size(name).await? {
            None => self.records.reserve(name, bytes).await?,
            Some(known) if known == bytes => {}
            Some(_) => return Err(FileRequestError::Invalid("the file exists with another size")),
        }
        let mut durable = vec![0; bytes.div_ceil(SEALED_CHUNK_BYTES as u64) as usize];
        self.store_held_of(name).await?;
        let stored = self.chunks.list_chunks(name).await?;
        if stored.is_empty() {
            self.note_upload(name).await?;
        } else if stored.iter().all(|index| *index < durable.len()) {
            stored.into_iter().for_each(|index| durable[index] = 1);
        } else if !self.discard(std::slice::from_ref(name)).await? {
            // The chunks belong to a larger file with the same id, and no quota counts them.
            return Err(FileRequestError::Invalid("the id belongs to a deleted file"));
        }
        // Resuming an upload restarts the retention period.
        self.records.admit(name, bytes, self.retention).await?;
        Ok(durable.into())
    }

    async fn write(
        &self,
        name: &FileName,
        index: u32,
        data: Bytes,
        may_hold: bool,
    ) -> Result<(), FileRequestError> {
        let bytes = self.records.size(name).await?.ok_or(Outcome::NotFound)?;
        let rest = bytes.saturating_sub(u64::from(index) * SEALED_CHUNK_BYTES as u64);
        if rest == 0 || data.len() as u64 != rest.min(SEALED_CHUNK_BYTES as u64) {
            return Err(FileRequestError::Invalid("the chunk does not fit the size of the file"));
        }
        if may_hold && self.may_write_packs().await? {
            let count = bytes.div_ceil(SEALED_CHUNK_BYTES as u64) as u32;
            return self.hold_chunk(name, index, count, data).await;
        }
        self.chunks.store_chunk(name, index, data).await
    }
}

/// Why a request about a file has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FileRequestError {
    #[error("invalid request about a file: {0}")]
    Invalid(&'static str),
    #[error("{}", .0.as_str_name())]
    Refused(Outcome),
    #[error(transparent)]
    Store(#[from] switchboard_sdk::Error),
    #[error(transparent)]
    Chunks(io::Error),
}

impl FileRequestError {
    /// True if the storage fails until an operator mends it.
    pub(crate) fn is_lasting(&self) -> bool {
        use ErrorKind::{NotADirectory, NotFound, PermissionDenied, ReadOnlyFilesystem};
        let Self::Chunks(error) = self else { return false };
        matches!(error.kind(), PermissionDenied | ReadOnlyFilesystem | NotADirectory | NotFound)
    }
}

impl From<Outcome> for FileRequestError {
    fn from(outcome: Outcome) -> Self {
        Self::Refused(outcome)
    }
}

impl From<io::Error> for FileRequestError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Outcome::StorageFull.into(),
            _ => Self::Chunks(error),
        }
    }
}
