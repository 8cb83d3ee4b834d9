//! Collects all groups of a cluster in one backup file.
//!
//! Nodes may fail and replicas may move during a backup. If a node does not deliver all its groups,
//! the missing groups are read from another node. If a node has sent only a part of a group, the
//! backup fails, because this part is already in the file.

mod sources;

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, BufWriter, Write},
    os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream::BoxStream};
use switchboard_api::v1::{
    self, backup_response::Content, cluster_service_client::ClusterServiceClient,
};
use switchboard_engine::{
    ExportError, GroupId, LogId, Store,
    internal::{
        META_GROUP,
        backup::{BackupWriter, Manifest, Part},
        fs::{Files, RealFiles},
    },
};
use tokio::{
    sync::mpsc::{self, Receiver},
    task::spawn_blocking,
};
use tonic::Status;

use crate::{
    admin::Admin,
    limits::{BACKUP_CHUNK_BYTES, BACKUP_CHUNKS_AHEAD_MAX},
};

pub use switchboard_raft::{SalvageError, SalvagedBackup};

pub use self::sources::{BackupSource, BackupSources};

/// A backup fails once this many nodes have failed. A few failures are expected while replicas move.
const BACKUP_FAILED_NODES_MAX: usize = 8;

/// The responses of one node to a `BackupRequest`.
pub type BackupStream = BoxStream<'static, Result<v1::BackupResponse, Status>>;

/// How a backup reaches the nodes: from the command line, or from one of them.
pub trait BackupClient {
    /// Finds out which nodes have which groups.
    fn list_sources(&self) -> impl Future<Output = Result<BackupSources, String>> + Send;

    /// Requests the groups of `source`.
    fn open_stream(
        &self,
        source: &BackupSource,
    ) -> impl Future<Output = Result<BackupStream, Status>> + Send;

    /// Passes on the warning of a node.
    fn warn(&self, warning: &str);

    /// Called after each chunk, with its size, and with the number of its group from 1.
    fn show_progress(&self, _bytes: u64, _group: usize, _groups: usize) {}
}

/// Why no backup was made.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupFileError {
    /// The file exists already, or cannot be written.
    #[error("cannot write {}: {source}", .path.display())]
    File {
        /// The backup file.
        path: PathBuf,
        /// The error of the file system.
        source: io::Error,
    },
    /// The cluster has not delivered all data, for example without a majority. Try again later.
    #[error("backup failed: {reason}")]
    Cluster {
        /// What was missing.
        reason: String,
    },
}

/// Writes every group to a new file. Returns the manifest and the size of the file.
pub async fn create_backup(
    client: &impl BackupClient,
    path: &Path,
) -> Result<(Manifest, u64), BackupFileError> {
    let file_error = |source| BackupFileError::File { path: path.to_owned(), source };
    let target = path.to_owned();
    let created = spawn_blocking(move || PartialFile::create(target)).await;
    let file = created.map_err(io::Error::other).flatten().map_err(file_error)?;
    let (pieces, receiver) = mpsc::channel(BACKUP_CHUNKS_AHEAD_MAX);
    let writer = spawn_blocking(move || file.write(receiver));
    let collected = collect_groups(client, &pieces).await;
    let has_writer_ended = pieces.is_closed();
    drop(pieces);
    match (collected, writer.await.map_err(io::Error::other).flatten()) {
        (Err(_), Err(error)) if has_writer_ended => Err(file_error(error)),
        (Err(reason), _) => Err(BackupFileError::Cluster { reason }),
        (Ok(manifest), written) => Ok((manifest, written.map_err(file_error)?)),
    }
}

/// Like [`create_backup`], but reads the directories of stopped nodes. Blocks the calling thread.
pub fn salvage_backup(
    dirs: &[PathBuf],
    path: &Path,
) -> Result<(SalvagedBackup, u64), SalvageError> {
    let files: Arc<dyn Files> = Arc::new(RealFiles);
    PartialFile::create(path.to_owned())?
        .write_with(|out| switchboard_raft::salvage(&files, dirs, out))
}

/// Writes what [`Store::back_up`] does to a new file, and returns its size. Blocks the calling thread.
pub fn back_up_store(store: &Store, path: &Path) -> Result<u64, ExportError> {
    let ((), bytes) = PartialFile::create(path.to_owned())?.write_with(|out| store.back_up(out))?;
    Ok(bytes)
}

/// A backup does not say which shard a group has, because splits renumber the shards.
#[must_use]
pub fn format_group(group: GroupId) -> String {
    if group == META_GROUP { "meta".to_owned() } else { format!("group {group}") }
}

async fn collect_groups(
    client: &impl BackupClient,
    pieces: &mpsc::Sender<BackupPiece>,
) -> Result<Manifest, String> {
    let mut sources = client.list_sources().await?;
    let groups = sources.groups();
    let mut backup =
        PartialBackup { pieces, manifest: None, missing: groups.clone(), groups, incomplete: None };
    let mut failed_nodes = BTreeSet::new();
    let mut last_error = String::new();
    while !backup.missing.is_empty() {
        let may_try = failed_nodes.len() < BACKUP_FAILED_NODES_MAX;
        let source = if may_try { sources.next(&backup.missing, &failed_nodes) } else { None };
        let Some(source) = source else {
            let groups: Vec<String> = backup.missing.iter().copied().map(format_group).collect();
            return Err(format!("no node delivers {} ({last_error})", groups.join(", ")));
        };
        match backup.read_from(&source, client).await {
            Ok(()) => {}
            // All groups in the file are complete, so another node can deliver the missing ones.
            Err(BackupReadError::Node(status)) if backup.incomplete.is_none() => {
                last_error = format!("node {}: {}", source.node_id, status.message());
                failed_nodes.insert(source.node_id);
                sources = client.list_sources().await?;
            }
            Err(error) => return Err(error.to_string()),
        }
    }
    backup.send(BackupPiece::End).await.map_err(|error| error.to_string())?;
    backup.manifest.ok_or_else(|| "the cluster has no shards".to_owned())
}

/// Why a node did not deliver all groups.
#[derive(Debug, thiserror::Error)]
enum BackupReadError {
    #[error("{}", .0.message())]
    Node(#[from] Status),
    #[error("a node sent an invalid backup stream")]
    InvalidStream,
    #[error("the file cannot be written")]
    WriterEnded,
}

/// A group whose bytes are being written.
struct IncompleteGroup {
    group: GroupId,
    bytes: u64,
}

struct PartialBackup<'a> {
    pieces: &'a mpsc::Sender<BackupPiece>,
    /// `None` until the first node has sent its manifest.
    manifest: Option<Manifest>,
    /// All groups that the cluster had at the start.
    groups: BTreeSet<GroupId>,
    missing: BTreeSet<GroupId>,
    incomplete: Option<IncompleteGroup>,
}

impl PartialBackup<'_> {
    async fn read_from(
        &mut self,
        source: &BackupSource,
        client: &impl BackupClient,
    ) -> Result<(), BackupReadError> {
        let mut stream = client.open_stream(source).await?;
        let first = stream.try_next().await?;
        let Some(Content::Manifest(manifest)) = first.and_then(|first| first.content) else {
            return Err(BackupReadError::InvalidStream);
        };
        self.check_manifest(manifest).await?;
        while let Some(message) = stream.try_next().await? {
            if !message.warning.is_empty() {
                client.warn(&message.warning);
            }
            let piece = message.content.and_then(|content| self.accept(content));
            if let Some(BackupPiece::Chunk(chunk)) = &piece {
                let total = self.groups.len();
                client.show_progress(chunk.len() as u64, total - self.missing.len() + 1, total);
            }
            self.send(piece.ok_or(BackupReadError::InvalidStream)?).await?;
        }
        if self.incomplete.is_some() { Err(BackupReadError::InvalidStream) } else { Ok(()) }
    }

    /// Starts the file with the manifest of the first node. Later nodes must belong to the same
    /// cluster, and its shards must not have been split or moved to another cell meanwhile.
    async fn check_manifest(
        &mut self,
        sent: v1::backup_response::Manifest,
    ) -> Result<(), BackupReadError> {
        let cluster_id = <[u8; 16]>::try_from(&sent.cluster_id[..]);
        let manifest = Manifest {
            cluster_id: cluster_id.map_err(|_| BackupReadError::InvalidStream)?,
            shards: sent.shards,
            created_at_ms: sent.created_at_ms,
            made_by: format!("switchboard {}", sent.version),
        };
        let has_same_groups = match &sent.cell_groups[..] {
            [] => self.groups.len() as u64 == u64::from(manifest.shards) + 1,
            groups => self.groups == groups.iter().copied().collect(),
        };
        let first = self.manifest.as_ref().unwrap_or(&manifest);
        if !has_same_groups
            || first.cluster_id != manifest.cluster_id
            || first.shards != manifest.shards
        {
            return Err(BackupReadError::InvalidStream);
        }
        if self.manifest.is_some() {
            return Ok(());
        }
        self.manifest = Some(manifest.clone());
        self.send(BackupPiece::Manifest { manifest, cell_groups: sent.cell_groups }).await
    }

    /// Returns `None` if `content` is out of place.
    fn accept(&mut self, content: Content) -> Option<BackupPiece> {
        match (content, &mut self.incomplete) {
            (Content::Part(sent), None) if self.missing.contains(&sent.group) => {
                let generation = u8::try_from(sent.generation).ok()?;
                let at = LogId::new(sent.term, sent.index);
                self.incomplete = Some(IncompleteGroup { group: sent.group, bytes: 0 });
                Some(BackupPiece::Part(Part { group: sent.group, at, generation }))
            }
            (Content::Chunk(chunk), Some(incomplete)) => {
                incomplete.bytes += chunk.len() as u64;
                Some(BackupPiece::Chunk(chunk))
            }
            (Content::End(end), Some(incomplete)) if end.bytes == incomplete.bytes => {
                self.missing.remove(&incomplete.group);
                self.incomplete = None;
                Some(BackupPiece::PartEnd)
            }
            _ => None,
        }
    }

    async fn send(&self, piece: BackupPiece) -> Result<(), BackupReadError> {
        self.pieces.send(piece).await.map_err(|_| BackupReadError::WriterEnded)
    }
}

/// A node backs up its own cluster. It calls other nodes only for shards that it cannot export.
impl BackupClient for Admin {
    async fn list_sources(&self) -> Result<BackupSources, String> {
        let own = self.replicas.raft().node_info();
        let nodes = self.statuses.list_nodes().await.nodes;
        let shards = self.statuses.list_shards().await.shards;
        Ok(BackupSources::new(own.node_id, &own.address, nodes, shards))
    }

    async fn open_stream(&self, source: &BackupSource) -> Result<BackupStream, tonic::Status> {
        let groups = source.groups.clone();
        if source.node_id == self.replicas.node_id() {
            return Ok(self.backups.backup(groups)?.boxed());
        }
        let channel = self.members.open_channel(source.node_id, &source.address).await?;
        let stream =
            ClusterServiceClient::new(channel).backup(v1::BackupRequest { groups }).await?;
        Ok(stream.into_inner().boxed())
    }

    fn warn(&self, warning: &str) {
        tracing::warn!("{warning}");
    }
}

/// The next piece of the file.
enum BackupPiece {
    Manifest { manifest: Manifest, cell_groups: Vec<GroupId> },
    Part(Part),
    Chunk(Bytes),
    PartEnd,
    End,
}

/// A backup under its temporary name. Dropping an incomplete one deletes it.
struct PartialFile {
    file: File,
    temporary: PathBuf,
    target: PathBuf,
}

impl PartialFile {
    fn create(target: PathBuf) -> io::Result<Self> {
        if target.exists() {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, "the file already exists"));
        }
        let temporary = target.with_added_extension("partial");
        // A backup has the secrets of all sessions.
        let mut options = File::options();
        options.write(true).create(true).truncate(false).mode(0o600);
        let file = options.open(&temporary)?;
        // Not every file system has locks, so only a lock that is held is an error.
        if matches!(file.try_lock(), Err(fs::TryLockError::WouldBlock)) {
            return Err(io::Error::other("another backup is writing this file"));
        }
        // The file may be left from an earlier release. Not every file system has permissions.
        let _ = file.set_permissions(fs::Permissions::from_mode(0o600));
        file.set_len(0)?;
        Ok(Self { file, temporary, target })
    }

    /// Returns the size of the file. Fails if `pieces` closes before the end.
    fn write(self, pieces: Receiver<BackupPiece>) -> io::Result<u64> {
        self.write_with(|out| write_pieces(out, pieces)).map(|((), bytes)| bytes)
    }

    /// Returns the result of `fill`, and the size of the file.
    fn write_with<T, E: From<io::Error>>(
        self,
        fill: impl FnOnce(&mut dyn Write) -> Result<T, E>,
    ) -> Result<(T, u64), E> {
        let mut out = BufWriter::with_capacity(BACKUP_CHUNK_BYTES, &self.file);
        let filled = fill(&mut out)?;
        out.flush()?;
        self.file.sync_all()?;
        fs::rename(&self.temporary, &self.target)?;
        let parent = self.target.parent().filter(|parent| !parent.as_os_str().is_empty());
        RealFiles.sync_dir(parent.unwrap_or(Path::new(".")))?;
        Ok((filled, self.file.metadata()?.len()))
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.temporary);
    }
}

/// Writes a backup file on a thread that may block. The file gets its name when it is complete.
fn write_pieces(out: &mut dyn Write, mut pieces: Receiver<BackupPiece>) -> io::Result<()> {
    let incomplete = || io::Error::other("the backup is incomplete");
    let Some(BackupPiece::Manifest { manifest, cell_groups }) = pieces.blocking_recv() else {
        return Err(incomplete());
    };
    let mut writer = BackupWriter::with_groups(out, &manifest, &cell_groups)?;
    loop {
        match pieces.blocking_recv() {
            Some(BackupPiece::Part(part)) => writer.begin_part(&part)?,
            Some(BackupPiece::Chunk(chunk)) => writer.write_part(&chunk)?,
            Some(BackupPiece::PartEnd) => writer.end_part()?,
            Some(BackupPiece::End) => break,
            Some(BackupPiece::Manifest { .. }) | None => return Err(incomplete()),
        }
    }
    writer.finish()?;
    Ok(())
}
