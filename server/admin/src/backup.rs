//! `Backup` and `Verify` read the replicas of this node from beginning to end. The replicas serve
//! requests meanwhile.
//!
//! ```text
//!  for each group:  get the read point from the leader ─▶ wait until this node has applied it
//!                   ─▶ Shard::export on a blocking thread ─▶ chunks ─▶ stream
//! ```
//! Any replica can be backed up. The read point is the leader's applied index, so the backup
//! contains every write that was acknowledged before the backup of the group began. While a group
//! is exported, no checkpoint of it can be made. So a client that reads too slowly is disconnected,
//! and a node serves one backup at a time.

use std::{
    io::{self, Write},
    sync::Arc,
};

use bytes::BytesMut;
use switchboard_api::{
    file_storage::note_backup,
    reasons,
    v1::{self, backup_response::Content},
};
use switchboard_engine::{
    GroupId,
    internal::{Command, META_GROUP, Shard, ShardRange, planted},
};
use switchboard_node::{NodeValues, Replicas, ResponseStream, StreamSender};
use switchboard_raft::Group;
use switchboard_service::Shutdown;
use switchboard_wire as wire;
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    time::Instant,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::{
    cluster::read_points::ReadPoints,
    errors,
    limits::{self, BACKUP_NOTE_INTERVAL},
};

/// Exports and verifies the replicas on this node.
pub(crate) struct Backups {
    replicas: Arc<Replicas>,
    values: Arc<NodeValues>,
    read_points: Arc<ReadPoints>,
    shutdown: Shutdown,
    /// Limits the number of concurrent backups and verifications.
    permits: Arc<Semaphore>,
}

impl Backups {
    pub(crate) fn new(
        replicas: &Arc<Replicas>,
        values: &Arc<NodeValues>,
        read_points: &Arc<ReadPoints>,
        shutdown: &Shutdown,
    ) -> Arc<Self> {
        Arc::new(Self {
            replicas: replicas.clone(),
            values: values.clone(),
            read_points: read_points.clone(),
            shutdown: shutdown.clone(),
            permits: Arc::new(Semaphore::new(limits::BACKUPS_MAX)),
        })
    }

    /// Streams the state of the named groups, or of all groups of the cluster.
    pub(crate) fn backup(
        self: &Arc<Self>,
        groups: Vec<GroupId>,
    ) -> Result<ResponseStream<v1::BackupResponse>, Status> {
        let shards = self.replicas.shard_count();
        self.check_no_split_since(shards)?;
        let groups = if groups.is_empty() { self.all_groups() } else { groups };
        let groups = self.local_groups(groups)?;
        let permit = self.acquire_backup_permit()?;
        let (messages, last_message, stream) = open_backup_stream();
        let this = self.clone();
        self.shutdown.spawn(async move {
            let token = this.shutdown.token();
            let sent = token.run_until_cancelled(this.send_backup(groups, shards, &messages)).await;
            if let Err(error) = sent.unwrap_or_else(|| Err(errors::shutting_down())) {
                last_message.send(Err(error));
            }
            drop(permit);
        });
        Ok(stream)
    }

    async fn send_backup(
        &self,
        groups: Vec<Arc<Group>>,
        shards: Option<u32>,
        messages: &StreamSender<v1::BackupResponse>,
    ) -> Result<(), Status> {
        let cluster = self.replicas.read_meta(|meta| meta.cluster());
        let cluster = cluster.ok_or_else(errors::not_initialized)?;
        let all_groups = self.all_groups();
        let manifest = v1::backup_response::Manifest {
            cluster_id: cluster.cluster_id.to_vec().into(),
            shards: cluster.shards,
            created_at_ms: self.replicas.clock().unix_ms(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            cell_groups: if self.replicas.is_cell() { all_groups.clone() } else { Vec::new() },
        };
        let first =
            v1::BackupResponse { content: Some(Content::Manifest(manifest)), ..Default::default() };
        messages.send(Ok(first)).await.map_err(|_| errors::shutting_down())?;
        let mut note = BackupNote::new(&self.replicas, &self.values);
        for group in groups {
            let warning = note.renew().await.unwrap_or_default();
            self.read_points.catch_up_with_leader(&group).await?;
            let id = group.id();
            let shard = group.shard().clone();
            let export = GroupExport::new(id, messages.clone());
            let exported = tokio::task::spawn_blocking(move || export.run(&shard)).await;
            let bytes = exported.map_err(|error| errors::internal(error.to_string()))?.map_err(
                |error| {
                    tracing::warn!(group = id, %error, "group not backed up");
                    errors::backup_failed(id, &error)
                },
            )?;
            // The parts would overlap or leave a gap.
            self.check_no_split_since(shards)?;
            if Some(group.shard().range().shards()) > shards {
                return Err(errors::split_under_way());
            }
            if self.all_groups() != all_groups || group.shard().range() == ShardRange::NONE {
                return Err(errors::cell_busy());
            }
            let end = Content::End(v1::backup_response::PartEnd { bytes });
            let end = v1::BackupResponse { content: Some(end), warning };
            messages.send(Ok(end)).await.map_err(|_| errors::shutting_down())?;
        }
        Ok(())
    }

    fn check_no_split_since(&self, shards: Option<u32>) -> Result<(), Status> {
        if let Some(reason) = self.replicas.explain_inactive_cell() {
            return Err(errors::placement_refused(reasons::CELL_REFUSED, reason.to_owned()));
        }
        let is_unchanged =
            self.replicas.active_split().is_none() && self.replicas.shard_count() == shards;
        if is_unchanged { Ok(()) } else { Err(errors::split_under_way()) }
    }

    /// Reads every message of the named groups, and reports what is unreadable. If the request
    /// names no groups, reads all groups that have a replica on this node.
    pub(crate) fn verify(
        self: &Arc<Self>,
        groups: Vec<GroupId>,
    ) -> Result<ResponseStream<v1::VerifyResponse>, Status> {
        let groups = self.local_groups(groups)?;
        let permit = self.acquire_backup_permit()?;
        let (messages, receiver) = mpsc::channel(limits::BACKUP_CHUNKS_AHEAD_MAX);
        let token = self.shutdown.token();
        self.shutdown.spawn(async move {
            for group in groups {
                let id = group.id();
                let shard = group.shard().clone();
                let verified = tokio::task::spawn_blocking(move || verify_replica(id, &shard));
                let Some(Ok(verified)) = token.run_until_cancelled(verified).await else { break };
                if messages.send(Ok(verified)).await.is_err() {
                    break;
                }
            }
            drop(permit);
        });
        Ok(ReceiverStream::new(receiver))
    }

    fn acquire_backup_permit(&self) -> Result<OwnedSemaphorePermit, Status> {
        let permit = Arc::clone(&self.permits).try_acquire_owned();
        permit.map_err(|_| errors::backup_in_progress())
    }

    /// All groups of the cluster, the meta group last. A backup request that names no groups asks
    /// for all of them.
    fn all_groups(&self) -> Vec<GroupId> {
        self.replicas.read_meta(|meta| {
            meta.shard_groups()
                .filter(|(range, _)| meta.serves(*range))
                .map(|(_, group)| group)
                .chain([META_GROUP])
                .collect()
        })
    }

    /// This node's replicas of the named groups. If `groups` is empty, returns all replicas on this
    /// node, with the meta group last.
    fn local_groups(&self, groups: Vec<GroupId>) -> Result<Vec<Arc<Group>>, Status> {
        if self.replicas.shard_table().is_empty() {
            return Err(errors::not_initialized());
        }
        if !groups.is_empty() {
            return groups.into_iter().map(|id| self.replicas.local_group(id)).collect();
        }
        let mut all = self.replicas.raft().groups();
        all.retain(|group| self.replicas.placed_group(group.id()).is_some());
        all.sort_by_key(|group| (group.id() == META_GROUP, group.id()));
        Ok(all)
    }
}

/// A reserved place in a stream. It lets a failed backup tell its reason to a slow client, without
/// waiting for that client.
type LastMessage<T> = mpsc::OwnedPermit<Result<T, Status>>;

fn open_backup_stream<T>() -> (StreamSender<T>, LastMessage<T>, ResponseStream<T>) {
    let (messages, receiver) = mpsc::channel(limits::BACKUP_CHUNKS_AHEAD_MAX + 1);
    let last_message = messages.clone().try_reserve_owned().expect("the channel is empty");
    (messages, last_message, ReceiverStream::new(receiver))
}

fn verify_replica(group: GroupId, shard: &Shard) -> v1::VerifyResponse {
    let index = shard.applied().map_or(0, |log_id| log_id.index);
    let mut counter = ByteCounter(0);
    let fault = shard.export(&mut counter).err().map_or_else(String::new, |e| e.to_string());
    v1::VerifyResponse { group, index, bytes: counter.0, fault }
}

/// Discards and counts the bytes written to it.
struct ByteCounter(u64);

impl Write for ByteCounter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Exports one group and sends it in chunks. Runs on a blocking thread.
struct GroupExport {
    group: GroupId,
    messages: StreamSender<v1::BackupResponse>,
    runtime: Handle,
    chunk: BytesMut,
    /// Bytes sent.
    bytes: u64,
}

impl GroupExport {
    fn new(group: GroupId, messages: StreamSender<v1::BackupResponse>) -> Self {
        Self { group, messages, runtime: Handle::current(), chunk: BytesMut::new(), bytes: 0 }
    }

    /// Returns the number of bytes sent.
    fn run(mut self, shard: &Shard) -> io::Result<u64> {
        shard.export(&mut self).map_err(io::Error::other)?;
        self.send_chunk()?;
        Ok(self.bytes)
    }

    /// Sends the buffered bytes as a chunk. Before the first chunk, sends the log id from the
    /// export's header.
    fn send_chunk(&mut self) -> io::Result<()> {
        if self.chunk.is_empty() {
            return Ok(());
        }
        let chunk = self.chunk.split().freeze();
        if self.bytes == 0 {
            let header = Shard::read_export_header(&mut &chunk[..]).map_err(io::Error::other)?;
            let log_id = header.at.unwrap_or_default();
            let group = self.group;
            let generation = u32::from(header.generation);
            let part = v1::backup_response::Part {
                group,
                term: log_id.term,
                index: log_id.index,
                generation,
            };
            self.send(Content::Part(part))?;
        }
        self.bytes += chunk.len() as u64;
        self.send(Content::Chunk(chunk))
    }

    fn send(&self, content: Content) -> io::Result<()> {
        let message = v1::BackupResponse { content: Some(content), ..Default::default() };
        let sent = async {
            tokio::time::timeout(limits::BACKUP_STALL_TIMEOUT, self.messages.send(Ok(message)))
                .await
        };
        match self.runtime.block_on(sent) {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(io::Error::other("the client has disconnected")),
            Err(_) => {
                let waited = limits::BACKUP_STALL_TIMEOUT;
                let message = format!("the client has read nothing for {waited:?}");
                Err(io::Error::new(io::ErrorKind::TimedOut, message))
            }
        }
    }
}

impl Write for GroupExport {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let room = limits::BACKUP_CHUNK_BYTES.saturating_sub(self.chunk.len());
        let taken = bytes.len().min(room);
        self.chunk.extend_from_slice(&bytes[..taken]);
        if self.chunk.len() >= limits::BACKUP_CHUNK_BYTES {
            self.send_chunk()?;
        }
        Ok(taken)
    }

    /// Does nothing: [`Self::run`] sends the last chunk.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Tells the gateways of one running backup, so that they keep the files that it refers to.
struct BackupNote {
    replicas: Arc<Replicas>,
    values: Arc<NodeValues>,
    attempted_at: Option<Instant>,
}

impl BackupNote {
    fn new(replicas: &Arc<Replicas>, values: &Arc<NodeValues>) -> Self {
        Self { replicas: replicas.clone(), values: values.clone(), attempted_at: None }
    }

    /// Writes the note unless it is fresh. Call it before each export. A failure gives a warning and
    /// does not end the backup, because a store with a full disk needs its backup most.
    async fn renew(&mut self) -> Option<String> {
        let is_fresh = self.attempted_at.is_some_and(|at| at.elapsed() < BACKUP_NOTE_INTERVAL);
        if is_fresh || !self.may_have_files() || planted::BACKUP_NOT_NOTED.is_planted() {
            return None;
        }
        self.attempted_at = Some(Instant::now());
        let note = wire::decode_write(note_backup())?;
        let reason = match self.values.commit(Command::WriteValue(note)).await {
            Ok(_) => return None,
            Err(error) => error.to_string(),
        };
        tracing::warn!(reason, "backup not noted for the gateways");
        Some(format!(
            "gateways may delete files that this backup refers to, because the store cannot tell \
             them of it ({reason}): back up again when the store accepts writes"
        ))
    }

    fn may_have_files(&self) -> bool {
        self.replicas.read_meta(|meta| {
            meta.gateways().next().is_some()
                || meta.other_gateways().any(|(_, cell)| cell.last_incarnation != 0)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_that_reads_slowly_learns_why_its_backup_has_failed() {
        let (messages, last_message, stream) = open_backup_stream();
        while messages.try_send(Ok("a chunk")).is_ok() {}
        last_message.send(Err(errors::split_under_way()));

        let mut receiver = stream.into_inner();
        for _ in 0..limits::BACKUP_CHUNKS_AHEAD_MAX {
            assert_eq!(receiver.try_recv().unwrap().unwrap(), "a chunk");
        }
        let error = receiver.try_recv().unwrap().unwrap_err();
        assert_eq!(error.message(), errors::split_under_way().message());
    }
}
