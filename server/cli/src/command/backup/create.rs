//! `backup create FILE`

use std::path::PathBuf;

use clap::Args;
use indicatif::ProgressBar;
use switchboard_api::v1::{
    self, cluster_service_client::ClusterServiceClient,
    history_service_client::HistoryServiceClient,
};
use switchboard_engine::{Clock as _, SystemClock};
use switchboard_output::format::format_id;
use switchboard_output::{CommandError, OutputFormat, object, row};
use switchboard_store::backup_file::{
    BackupClient, BackupSource, BackupSources, BackupStream, create_backup,
};
use tonic::{Code, Status};

use super::{
    new_progress_bar,
    retention::{name_by_time, remove_older_backups},
    salvage::back_up_directories,
};
use crate::command::store_client::{StoreArgs, channel};

/// Back up a running cluster, an embedded store, or what stopped nodes have, to a file
///
/// The backup contains everything that was acknowledged before this command. The data comes from
/// the replicas of the node given by --store, after they have caught up with their leaders. Shards
/// without a replica on this node are read from other nodes. Choose a node that leads few shards.
/// Until the file is complete, its name ends in .partial. Only its owner can read it.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard backup create /backup/monday.sbb
  switchboard backup create /backup/monday.sbb --store 10.0.0.3:7400 \\
      --output json
  switchboard backup create /backup --keep 7
  switchboard backup create /backup/last.sbb --from ./store-data")]
pub(crate) struct BackupCreateArgs {
    /// File to create, which must not exist; with --keep, its directory
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Name the file by the time, and afterwards delete all but the newest N such files of this
    /// cluster; those of other clusters stay, also those from before a restore. The cluster takes
    /// this for a scheduled backup, and warns once the next one is overdue
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    keep: Option<u32>,
    /// Read the data directory of a stopped node, or a node's folder set-aside, instead of a running
    /// cluster; repeat it if no node has all shards. The directory of an embedded store may be in use
    #[arg(long, value_name = "DIR", conflicts_with = "keep")]
    from: Vec<PathBuf>,
    #[command(flatten)]
    store: StoreArgs,
}

impl BackupCreateArgs {
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let path = match self.keep {
            Some(_) => self.file.join(name_by_time(SystemClock.unix_ms())),
            None => self.file.clone(),
        };
        let file = path.display().to_string();
        if path.is_dir() {
            let example = path.join("NAME.sbb");
            return Err(CommandError::new(format!("{file} is a directory"))
                .with_help(format!("name a new file in it, such as {}", example.display())));
        }
        if path.exists() {
            return Err(CommandError::new(format!("{file} already exists"))
                .with_help("choose another name"));
        }
        if !self.from.is_empty() {
            return back_up_directories(&self.from, &path, output);
        }
        // A wrong address or certificate has an exit code and a help of its own.
        self.store.member_channel().await?;
        let bar = new_progress_bar(None).with_message("backing up");
        let client = OperatorBackup { store: self.store, bar };
        let created = create_backup(&client, &path).await;
        client.bar.finish_and_clear();
        let (manifest, bytes) = created.map_err(CommandError::new)?;
        client.record_backup(self.keep.is_some()).await;
        if let Some(keep) = self.keep {
            remove_older_backups(&self.file, &path, manifest.cluster_id, keep as usize)?;
        }
        let cluster_id = format_id(&manifest.cluster_id);
        let shards = manifest.shards;
        let row = row![file, shards, bytes];
        let created = object! { file, cluster_id, shards, bytes };
        output.print_row(&created, ["backup", "shards", "bytes"], row)
    }
}

/// Reaches the nodes with the rights of an operator.
struct OperatorBackup {
    store: StoreArgs,
    bar: ProgressBar,
}

impl OperatorBackup {
    /// Tells the cluster of the complete file. A node of an earlier release keeps no events.
    async fn record_backup(&self, is_scheduled: bool) {
        let Ok((channel, _)) = self.store.member_channel().await else { return };
        let request = v1::RecordBackupRequest { is_scheduled };
        let recorded = HistoryServiceClient::new(channel).record_backup(request).await;
        if let Err(status) = recorded
            && status.code() != Code::Unimplemented
        {
            self.warn(&format!("the cluster has not recorded this backup: {}", status.message()));
        }
    }
}

impl BackupClient for OperatorBackup {
    async fn list_sources(&self) -> Result<BackupSources, String> {
        let connected = self.store.member_channel().await;
        let (channel, address) = connected.map_err(|error| error.message().to_owned())?;
        let mut client = ClusterServiceClient::new(channel);
        let sources = async {
            let chosen = client.status(v1::StatusRequest {}).await?.into_inner().node_id;
            let nodes = client.list_nodes(v1::ListNodesRequest {}).await?.into_inner().nodes;
            let shards = client.list_shards(v1::ListShardsRequest {}).await?.into_inner().shards;
            Ok(BackupSources::new(chosen, address, nodes, shards))
        };
        sources.await.map_err(|status: Status| status.message().to_owned())
    }

    async fn open_stream(&self, source: &BackupSource) -> Result<BackupStream, Status> {
        let connect = async { channel(&source.address, &self.store.credentials()?).await };
        let channel = connect.await.map_err(|error| Status::unavailable(error.message()))?;
        let request = v1::BackupRequest { groups: source.groups.clone() };
        Ok(Box::pin(ClusterServiceClient::new(channel).backup(request).await?.into_inner()))
    }

    fn warn(&self, warning: &str) {
        self.bar.suspend(|| eprintln!("warning: {warning}"));
    }

    fn show_progress(&self, bytes: u64, group: usize, groups: usize) {
        self.bar.inc(bytes);
        self.bar.set_message(format!("backing up group {group} of {groups}"));
    }
}
