//! `backup create FILE`, and the names and deletion of files for `backup create DIR --keep N`.
//! Several clusters may share `DIR`.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use clap::Args;
use indicatif::ProgressBar;
use switchboard_api::v1::{
    self, cluster_service_client::ClusterServiceClient,
    history_service_client::HistoryServiceClient,
};
use switchboard_engine::{Clock as _, SystemClock, internal::backup::BackupReader};
use switchboard_output::{
    CommandError, ErrorContext as _, OutputFormat,
    format::{format_id, format_time, format_with_causes},
    object, row,
};
use switchboard_store::backup_file::{
    BackupClient, BackupSource, BackupSources, BackupStream, create_backup,
};
use tonic::Status;

use super::{back_up_directories, new_progress_bar};
use crate::command::store_client::{StoreArgs, channel};

/// A file is named like `switchboard-20270301-140500-123.sbb`.
const DATED_PREFIX: &str = "switchboard-";
const DATED_SUFFIX: &str = ".sbb";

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
    /// Tells the cluster of the complete file.
    async fn record_backup(&self, is_scheduled: bool) {
        let Ok((channel, _)) = self.store.member_channel().await else { return };
        let request = v1::RecordBackupRequest { is_scheduled };
        let recorded = HistoryServiceClient::new(channel).record_backup(request).await;
        if let Err(status) = recorded {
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
            Ok(BackupSources::new(chosen, &address, nodes, shards))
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

fn name_by_time(unix_ms: u64) -> String {
    let time = format_time(unix_ms).replace(['-', ':'], "").replace([' ', '.'], "-");
    format!("{DATED_PREFIX}{}{DATED_SUFFIX}", time.trim_end_matches("-UTC"))
}

fn is_dated(name: &str) -> bool {
    let time = name.strip_prefix(DATED_PREFIX).and_then(|it| it.strip_suffix(DATED_SUFFIX));
    let is_time = |time: &str| time.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-');
    name.len() == name_by_time(1).len() && time.is_some_and(is_time)
}

/// Deletes older backups of one cluster, and what its killed runs have left. Warns of each other
/// file with a dated name. Keeps `newest`, even if the clock has gone back.
fn remove_older_backups(
    dir: &Path,
    newest: &Path,
    cluster_id: [u8; 16],
    keep: usize,
) -> Result<(), CommandError> {
    let mut complete = Vec::new();
    let mut abandoned = Vec::new();
    for path in list_sorted(dir).context(format_args!("cannot read {}", dir.display()))? {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let complete_name = name.strip_suffix(".partial");
        let is_partial = complete_name.is_some();
        if !is_dated(complete_name.unwrap_or(&name)) || path == newest {
            continue;
        }
        if is_partial && is_being_written(&path) {
            continue;
        }
        // A run that was killed before its first write has left no id, but no data either.
        if is_partial && path.is_file() && path.metadata().is_ok_and(|file| file.len() == 0) {
            abandoned.push(path);
            continue;
        }
        match check_cluster(&path, cluster_id) {
            Ok(()) if is_partial => abandoned.push(path),
            Ok(()) => complete.push(path),
            Err(reason) => eprintln!("warning: --keep leaves {}: {reason}", path.display()),
        }
    }
    for path in complete.iter().rev().skip(keep - 1).chain(&abandoned) {
        fs::remove_file(path).context(format_args!("cannot remove {}", path.display()))?;
    }
    Ok(())
}

fn list_sorted(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(dir)? {
        paths.push(entry?.path());
    }
    paths.sort();
    Ok(paths)
}

/// Also true if the file system has no locks, because nothing is known then.
fn is_being_written(path: &Path) -> bool {
    path.is_file() && File::open(path).is_ok_and(|file| file.try_lock().is_err())
}

/// Fails with the reason unless the file is a backup of this cluster.
fn check_cluster(path: &Path, cluster_id: [u8; 16]) -> Result<(), String> {
    // Opening a named pipe would block.
    if !path.is_file() {
        return Err("it is not a regular file".to_owned());
    }
    let mut file = File::open(path).map_err(|error| format!("it cannot be opened: {error}"))?;
    let backup = BackupReader::new(&mut file)
        .map_err(|error| format!("its cluster is unknown: {}", format_with_causes(&error)))?;
    let found = backup.manifest().cluster_id;
    if found != cluster_id {
        return Err(format!("it is a backup of another cluster, {}", format_id(&found)));
    }
    Ok(())
}
