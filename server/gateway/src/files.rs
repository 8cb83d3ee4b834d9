//! Attachments and backups. Devices encrypt them, and transfer them in chunks.
//!
//! ```text
//!  FileRequest ─┬─ records   values in the owner's shard: which files exist, and their sizes
//!               └─ held ─▶ packs ─▶ chunks    a directory or an S3 bucket ◀── deletion
//! ```
//! A file exists while the store has its record, or while a backup index lists it. Records and
//! indexes are values, so erasing a user removes them, and records expire. The sweep then deletes
//! the chunks, once no recent backup of the store refers to them.
//!
//! The backup of a user consists of parts, and an index that names them. One write replaces the
//! index, so a device that dies halfway leaves the previous backup whole.
//!
//! All gateways must [share](sharing) the storage. The alarm `attachments` says that the storage
//! fails, or that a request was refused because it is not shared.

mod chunks;
mod deletion;
mod directory;
mod held;
mod name;
mod packs;
mod records;
mod s3;
mod sharing;
#[cfg(test)]
mod tests;

use std::{
    env,
    io::{self, ErrorKind},
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use switchboard_api::{
    alarm,
    device::v1::{FileRequest, FileResponse, file_request::Operation, file_response::Outcome},
    files::{BACKUP_PARTS_MAX, FILE_BYTES_MAX, SEALED_CHUNK_BYTES, sealed_bytes},
    v1::{ValueRef, ValueWrite},
};
use switchboard_sdk::{Client, Lane, PerLane};
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep, timeout},
};

use self::{
    chunks::ChunkStore, deletion::StorageOwner, held::HeldPacks, name::FileName,
    records::FileRecords, sharing::SignIns,
};
use crate::{
    config::GatewayConfig,
    limits::{FILE_RECORDS_PER_CALL_MAX, STORAGE_CHECK_INTERVAL},
};

/// Requests about files in flight, over all connections. Each holds at most one chunk.
const FILE_REQUESTS_IN_FLIGHT_MAX: usize = 512;

/// The shortest time between two checks of the storage.
const STORAGE_CHECK_PAUSE: Duration = Duration::from_secs(5);

/// A failed request keeps the alarm raised for this long, even if the check passes.
const STORAGE_FAILURE_MEMORY: Duration = Duration::from_secs(30);

/// How long a part of a backup is kept if no index names it.
const UNLISTED_PART_LIFE: Duration = Duration::from_secs(86_400);

pub(crate) struct FileService {
    records: FileRecords,
    chunks: ChunkStore,
    /// False for a default folder that other gateways may lack. Its files can still be read.
    takes_files: bool,
    sign_ins: SignIns,
    held: HeldPacks,
    health: StorageHealth,
    retention: Duration,
    /// How long a backup of the store keeps its files.
    backup_life: Duration,
    slots: PerLane<Semaphore>,
}

impl FileService {
    pub(crate) fn new(gateway: &GatewayConfig, client: Client) -> io::Result<Self> {
        let config = &gateway.attachments;
        let state_directory = env::var_os("STATE_DIRECTORY").map(PathBuf::from);
        let is_configured = config.directory.is_some() || config.s3_url.is_some();
        let is_local_service = state_directory.is_some()
            && gateway.listen.ip().is_loopback()
            && gateway.advertise.is_none();
        Ok(Self {
            records: FileRecords {
                client,
                quota_bytes: config.quota_bytes,
                has_admitted: false.into(),
            },
            chunks: ChunkStore::new(config, &state_directory.unwrap_or_default())?,
            takes_files: is_configured || is_local_service,
            sign_ins: SignIns::default(),
            held: HeldPacks::default(),
            health: StorageHealth::default(),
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
        if matches!(operation, Operation::Create | Operation::Write) {
            self.check_upload().await?;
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
                response.data = self.read_chunk(&name, request.index).await?;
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

    /// Reads from a file that exists. A missing chunk may lie in the storage of another gateway, and
    /// a device must not take that for an expired file.
    async fn read_chunk(&self, name: &FileName, index: u32) -> Result<Bytes, FileRequestError> {
        let chunk = self.chunks.read(name, index).await;
        if matches!(chunk, Err(FileRequestError::Refused(Outcome::NotFound))) {
            self.check_sharing().await?;
        }
        chunk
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
        if may_hold {
            let count = bytes.div_ceil(SEALED_CHUNK_BYTES as u64) as u32;
            return self.hold_chunk(name, index, count, data).await;
        }
        self.chunks.store_chunk(name, index, data).await
    }

    /// Returns the user's backup index and its version. The version is 0 if there is no index.
    async fn load_index(&self, user: &Bytes) -> Result<(StoredIndex, u64), FileRequestError> {
        let value = self.records.client.get_value(index_key(user)).await?.unwrap_or_default();
        let damaged = FileRequestError::Invalid("the stored backup index is damaged");
        Ok((StoredIndex::decode(value.data).or(Err(damaged))?, value.version))
    }

    async fn read_index(&self, user: &Bytes) -> Result<FileResponse, FileRequestError> {
        let (index, version) = self.load_index(user).await?;
        Ok(FileResponse { data: index.encrypted, version, ..<_>::default() })
    }

    async fn write_index(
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
            for (part, size) in batch.iter().zip(sizes) {
                if size.is_none() {
                    missing.extend(part.id);
                }
            }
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

    async fn read_part(&self, name: &FileName) -> Result<Bytes, FileRequestError> {
        if !self.load_index(&name.owner).await?.0.ids().contains(&name.id) {
            return Err(Outcome::NotFound.into());
        }
        self.read_chunk(name, 0).await
    }

    /// Stores a part of a backup. Its record is admitted after the data is durable, so an index can
    /// list only durable parts.
    async fn write_part(&self, name: &FileName, data: Bytes) -> Result<(), FileRequestError> {
        let bytes = data.len() as u64;
        self.records.reserve(name, bytes).await?;
        if self.chunks.list_chunks(name).await?.is_empty() {
            self.note_upload(name).await?;
        }
        self.chunks.write_part(name, data).await?;
        self.records.admit(name, bytes, UNLISTED_PART_LIFE).await
    }

    fn describe_failure(&self, error: &io::Error) -> String {
        format!("devices cannot send or get files, because {} fails: {error}", self.chunks)
    }

    fn note_failure(&self, error: &FileRequestError) {
        let text = match error {
            FileRequestError::Chunks(cause) => self.describe_failure(cause),
            FileRequestError::NoStorage => error.to_string(),
            FileRequestError::NotShared { .. } => format!("{error}; this one uses {}", self.chunks),
            _ => return,
        };
        if error.is_lasting() {
            *self.health.failure.lock() = Some((Instant::now(), text.clone()));
            self.records.client.alarms().set(alarm::ATTACHMENTS, Some(text));
        }
        self.health.check_soon.notify_one();
    }

    pub(crate) async fn check_regularly(self: Arc<Self>) {
        if self.records.quota_bytes == 0 {
            return;
        }
        loop {
            let is_healthy = self.check().await;
            sleep(STORAGE_CHECK_PAUSE).await;
            if is_healthy {
                _ = timeout(STORAGE_CHECK_INTERVAL, self.health.check_soon.notified()).await;
            }
        }
    }

    /// Raises or clears the alarm. Returns false if it is raised, or if the store has not answered.
    async fn check(&self) -> bool {
        let checked = match self.chunks.check().await {
            Ok(()) => self.mark_used_storage().await,
            Err(error) => Err(FileRequestError::Chunks(error)),
        };
        let text = match checked {
            Ok(()) => {
                let failure = self.health.failure.lock().clone();
                match failure {
                    Some((at, text)) if at.elapsed() < STORAGE_FAILURE_MEMORY => Some(text),
                    _ => None,
                }
            }
            Err(FileRequestError::Chunks(error)) => Some(self.describe_failure(&error)),
            Err(_) => return false,
        };
        let is_healthy = text.is_none();
        self.records.client.alarms().set(alarm::ATTACHMENTS, text);
        is_healthy
    }

    /// Marks the storage as that of this cluster, once this gateway has put a file into it.
    async fn mark_used_storage(&self) -> Result<(), FileRequestError> {
        if self.records.has_admitted.load(Ordering::Relaxed)
            && self.find_owner().await? == StorageOwner::Unknown
        {
            self.mark_unless_restored().await?;
        }
        Ok(())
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
    #[error(
        "the gateway takes no files, because it has no storage that other gateways share: set \
         `attachments.directory` or `attachments.s3_url` on all gateways"
    )]
    NoStorage,
    #[error(
        "the gateway with the id {gateway_id} uses another storage for files: give all gateways \
         the same directory or bucket"
    )]
    NotShared { gateway_id: u32 },
    #[error("another gateway has not yet been seen in the storage of files: try again")]
    SharingUnknown,
}

impl FileRequestError {
    /// True if the storage fails until an operator mends it.
    pub(crate) fn is_lasting(&self) -> bool {
        use ErrorKind::{NotADirectory, NotFound, PermissionDenied, ReadOnlyFilesystem};
        match self {
            Self::Chunks(error) => matches!(
                error.kind(),
                PermissionDenied | ReadOnlyFilesystem | NotADirectory | NotFound
            ),
            Self::NoStorage | Self::NotShared { .. } => true,
            Self::Invalid(_) | Self::Refused(_) | Self::Store(_) | Self::SharingUnknown => false,
        }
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

#[derive(Clone, PartialEq, prost::Message)]
struct StoredIndex {
    #[prost(bytes = "bytes", tag = "1")]
    parts: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    encrypted: Bytes,
}

impl StoredIndex {
    fn ids(&self) -> &[[u8; 16]] {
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

#[derive(Default)]
struct StorageHealth {
    /// The last request of a device that waiting would not mend. The check may miss its cause, such
    /// as the rights of one folder.
    failure: Mutex<Option<(Instant, String)>>,
    /// Starts the next check early.
    check_soon: Notify,
}
