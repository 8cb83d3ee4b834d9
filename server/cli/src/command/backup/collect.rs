//! Collects all groups of a cluster in one backup file.
//!
//! Nodes may fail and replicas may move during a backup. If a node does not deliver all its groups,
//! the missing groups are read from another node. If a node has sent only a part of a group, the
//! backup fails, because this part is already in the file.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufWriter};

use indicatif::ProgressBar;
use switchboard_api::v1::{
    self, backup_response::Content, cluster_service_client::ClusterServiceClient,
};
use switchboard_engine::LogId;
use switchboard_engine::backup::{BackupWriter, Manifest, Part};
use switchboard_output::CommandError;
use tonic::Streaming;

use super::format_group;
use super::sources::{BackupSource, BackupSources};
use crate::command::store_client::{StoreArgs, channel};

/// The backup fails once this many nodes have failed. A few failures are expected while replicas
/// move.
const FAILED_NODES_MAX: usize = 8;

/// Asks the node given by `--store` which nodes have which groups.
pub(super) async fn list_sources(store: &StoreArgs) -> Result<BackupSources, CommandError> {
    let (channel, address) = store.member_channel().await?;
    let mut client = ClusterServiceClient::new(channel);
    let responses = async {
        let chosen = client.status(v1::StatusRequest {}).await?.into_inner().node_id;
        let nodes = client.list_nodes(v1::ListNodesRequest {}).await?.into_inner().nodes;
        let shards = client.list_shards(v1::ListShardsRequest {}).await?.into_inner().shards;
        Ok::<_, tonic::Status>((chosen, nodes, shards))
    };
    let responses = responses.await;
    let (chosen, nodes, shards) = responses.map_err(|status| backup_error(status.message()))?;
    Ok(BackupSources::new(chosen, address, nodes, shards))
}

/// Writes every group to `out`.
pub(super) async fn collect_groups(
    store: &StoreArgs,
    mut sources: BackupSources,
    out: &mut BufWriter<File>,
    bar: &ProgressBar,
) -> Result<Manifest, CommandError> {
    let missing = sources.groups();
    let mut backup =
        PartialBackup { out: Some(out), writer: None, groups: missing.clone(), missing, bar };
    let (mut failed_nodes, mut last_error) = (BTreeSet::new(), String::new());
    while !backup.missing.is_empty() {
        let source = sources.next(&backup.missing, &failed_nodes);
        let Some(source) = source.filter(|_| failed_nodes.len() < FAILED_NODES_MAX) else {
            let groups: Vec<String> = backup.missing.iter().copied().map(format_group).collect();
            let groups = groups.join(", ");
            return Err(backup_error(&format!("no node delivers {groups} ({last_error})")));
        };
        match backup.read_from(&source, store).await {
            Ok(()) => {}
            Err(BackupReadError::Fatal(error)) => return Err(error),
            Err(BackupReadError::TryOtherNode(error)) => {
                last_error = format!("node {}: {error}", source.node_id);
                failed_nodes.insert(source.node_id);
                sources = list_sources(store).await?;
            }
        }
    }
    backup.finish()
}

/// Why a node did not deliver all groups.
enum BackupReadError {
    /// All groups in the file are complete, so another node can deliver the missing groups.
    TryOtherNode(String),
    Fatal(CommandError),
}

impl From<io::Error> for BackupReadError {
    fn from(error: io::Error) -> BackupReadError {
        BackupReadError::Fatal(write_error(&error))
    }
}

/// A group whose bytes are being written.
#[derive(Clone, Copy)]
struct IncompleteGroup {
    group: u32,
    bytes: u64,
}

struct PartialBackup<'a> {
    /// The output file; `None` once it has been moved into `writer`.
    out: Option<&'a mut BufWriter<File>>,
    /// `None` until the first node has sent the manifest.
    writer: Option<(Manifest, BackupWriter<'a>)>,
    missing: BTreeSet<u32>,
    /// All groups that the cluster had at the start.
    groups: BTreeSet<u32>,
    bar: &'a ProgressBar,
}

impl PartialBackup<'_> {
    async fn read_from(
        &mut self,
        source: &BackupSource,
        store: &StoreArgs,
    ) -> Result<(), BackupReadError> {
        let mut stream = open_stream(source, store).await.map_err(BackupReadError::TryOtherNode)?;
        let first = stream.message().await.map_err(|status| retryable_error(&status))?;
        let Some(Content::Manifest(manifest)) = first.and_then(|first| first.content) else {
            return Err(invalid_stream_error());
        };
        self.check_manifest(&manifest)?;
        let mut incomplete_group = None;
        loop {
            let message = match (stream.message().await, incomplete_group) {
                (Ok(message), _) => message,
                (Err(status), None) => return Err(retryable_error(&status)),
                (Err(status), Some(_)) => {
                    return Err(BackupReadError::Fatal(backup_error(status.message())));
                }
            };
            if let Some(warning) =
                message.as_ref().map(|it| &it.warning).filter(|it| !it.is_empty())
            {
                self.bar.suspend(|| eprintln!("warning: {warning}"));
            }
            match (message.map(|message| message.content), incomplete_group) {
                (None, None) => return Ok(()),
                (Some(Some(content)), _) => {
                    incomplete_group = self.write(content, incomplete_group)?
                }
                _ => return Err(invalid_stream_error()),
            }
        }
    }

    /// Starts the file with the manifest of the first node. Later nodes must belong to the same
    /// cluster, and its shards must not have been split or moved to another cell meanwhile.
    fn check_manifest(
        &mut self,
        sent: &v1::backup_response::Manifest,
    ) -> Result<(), BackupReadError> {
        let cluster_id = <[u8; 16]>::try_from(&sent.cluster_id[..]);
        let manifest = Manifest {
            cluster_id: cluster_id.map_err(|_| invalid_stream_error())?,
            shards: sent.shards,
            created_at_ms: sent.created_at_ms,
            made_by: format!("switchboard {}", sent.version),
        };
        let has_same_groups = match &sent.cell_groups[..] {
            [] => self.groups.len() as u64 == u64::from(manifest.shards) + 1,
            groups => self.groups == groups.iter().copied().collect(),
        };
        if !has_same_groups {
            return Err(invalid_stream_error());
        }
        match (&self.writer, self.out.take()) {
            (Some((first, _)), _)
                if (first.cluster_id, first.shards) == (manifest.cluster_id, manifest.shards) =>
            {
                Ok(())
            }
            (None, Some(out)) => {
                let writer = BackupWriter::with_groups(out, &manifest, &sent.cell_groups)?;
                self.writer = Some((manifest, writer));
                Ok(())
            }
            _ => Err(invalid_stream_error()),
        }
    }

    /// Writes one response from the backup stream to the file. Returns the group that is now partly
    /// written, if any.
    fn write(
        &mut self,
        content: Content,
        incomplete_group: Option<IncompleteGroup>,
    ) -> Result<Option<IncompleteGroup>, BackupReadError> {
        let (_, writer) = self.writer.as_mut().ok_or_else(invalid_stream_error)?;
        match (content, incomplete_group) {
            (Content::Part(sent), None) if self.missing.contains(&sent.group) => {
                let generation =
                    u8::try_from(sent.generation).map_err(|_| invalid_stream_error())?;
                let at = LogId::new(sent.term, sent.index);
                writer.begin_part(&Part { group: sent.group, at, generation })?;
                Ok(Some(IncompleteGroup { group: sent.group, bytes: 0 }))
            }
            (Content::Chunk(chunk), Some(IncompleteGroup { group, bytes })) => {
                self.bar.inc(chunk.len() as u64);
                writer.write_part(&chunk)?;
                Ok(Some(IncompleteGroup { group, bytes: bytes + chunk.len() as u64 }))
            }
            (Content::End(end), Some(IncompleteGroup { group, bytes })) if end.bytes == bytes => {
                writer.end_part()?;
                self.missing.remove(&group);
                let total = self.groups.len();
                let done = total.saturating_sub(self.missing.len());
                self.bar.set_message(format!("backing up group {done} of {total}"));
                Ok(None)
            }
            _ => Err(invalid_stream_error()),
        }
    }

    fn finish(self) -> Result<Manifest, CommandError> {
        let (manifest, writer) =
            self.writer.ok_or_else(|| backup_error("the cluster has no shards"))?;
        writer.finish().map_err(|error| write_error(&error))?;
        Ok(manifest)
    }
}

async fn open_stream(
    source: &BackupSource,
    store: &StoreArgs,
) -> Result<Streaming<v1::BackupResponse>, String> {
    let connect = async { channel(&source.address, &store.credentials()?).await };
    let channel = connect.await.map_err(|error: CommandError| error.message().to_owned())?;
    let request = v1::BackupRequest { groups: source.groups.clone() };
    let stream = ClusterServiceClient::new(channel).backup(request).await;
    stream.map(tonic::Response::into_inner).map_err(|status| status.message().to_owned())
}

fn retryable_error(status: &tonic::Status) -> BackupReadError {
    BackupReadError::TryOtherNode(status.message().to_owned())
}

fn invalid_stream_error() -> BackupReadError {
    BackupReadError::Fatal(backup_error("a node sent an invalid backup stream"))
}

fn write_error(error: &io::Error) -> CommandError {
    backup_error(&format!("cannot write the file: {error}"))
}

fn backup_error(reason: &str) -> CommandError {
    CommandError::new(format!("backup failed: {reason}"))
}
