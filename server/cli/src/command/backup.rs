//! `backup create|verify|restore|claim-files`

mod create;
mod prepared_folder;
mod restore;

use std::{
    io::{self, Read},
    path::{Path, PathBuf},
    time::Duration,
};

use clap::{Args, Subcommand};
use comfy_table::Table;
use indicatif::ProgressBar;
use serde::Serialize;
use switchboard_api::{file_storage::claim_key, v1::ValueWrite};
use switchboard_engine::{DirectoryKind, ExportError, LogOpenError, Store, StoreOpenError};
use switchboard_output::{
    CommandError, ErrorContext, OutputFormat,
    format::{format_id, format_time, format_with_causes},
    object, progress_style, row, table, wait_with_progress,
};
use switchboard_store::{
    BackupContents, ValueCounts, VerifiedGroup,
    backup_file::{SalvageError, back_up_store, format_group, salvage_backup},
};

use super::block_on;
use crate::command::{
    store_client::StoreArgs,
    store_snapshot::{SnapshotReadError, read_snapshot},
};

/// Size of the buffer between a backup file and the code that reads it.
const BUFFER_BYTES: usize = 1 << 20;

/// Back up a cluster to a file, verify a backup, or restore it into a new cluster
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  switchboard backup create /backup/monday.sbb
  switchboard backup verify /backup/monday.sbb
  switchboard backup restore /backup/monday.sbb --data ./store-data")]
pub(crate) enum BackupCommand {
    Create(create::BackupCreateArgs),
    Verify(BackupVerifyArgs),
    Restore(restore::BackupRestoreArgs),
    ClaimFiles(BackupClaimFilesArgs),
}

impl BackupCommand {
    pub(crate) fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        match self {
            BackupCommand::Create(create) => {
                block_on(wait_with_progress("the backup to be written", create.run(output)))
            }
            BackupCommand::Verify(verify) => verify.run(output),
            BackupCommand::Restore(restore) => restore.run(output),
            BackupCommand::ClaimFiles(claim) => {
                block_on(wait_with_progress("the storage of attachments", claim.run(output)))
            }
        }
    }
}

/// Formats the groups of a backup both as JSON objects and as a table.
fn describe_groups(
    groups: &[VerifiedGroup],
    values: &ValueCounts,
) -> (Vec<impl Serialize + use<>>, Table) {
    let mut table = table(["group", "index", "generation", "users", "messages", "values"]);
    let describe = |VerifiedGroup { part, stats }: &VerifiedGroup| {
        let group = part.group;
        let index = part.at.index;
        let generation = part.generation;
        let users = stats.users;
        let messages = stats.messages;
        let values = values.get(&group).copied().unwrap_or_default();
        table.add_row(row![format_group(group), index, generation, users, messages, values]);
        object! { group, index, generation, users, messages, values }
    };
    (groups.iter().map(describe).collect(), table)
}

fn count_messages(groups: &[VerifiedGroup]) -> u64 {
    groups.iter().map(|group| group.stats.messages).sum()
}

/// A progress bar on standard error; a spinner if the total is unknown.
fn new_progress_bar(total_bytes: Option<u64>) -> ProgressBar {
    let bar = total_bytes.map_or_else(ProgressBar::new_spinner, ProgressBar::new);
    let template = match total_bytes {
        Some(_) => "{msg} {bar:30} {bytes}/{total_bytes} {bytes_per_sec}",
        None => "{msg} {spinner} {bytes} {bytes_per_sec}",
    };
    bar.set_style(progress_style(template));
    bar.enable_steady_tick(Duration::from_millis(200));
    bar
}

/// Opens a backup file. The bar shows how many bytes have been read from the file.
fn open_backup(path: &Path, bar: &ProgressBar) -> io::Result<Box<dyn Read>> {
    let file = std::fs::File::open(path)?;
    bar.set_length(file.metadata()?.len());
    bar.set_position(0);
    Ok(Box::new(io::BufReader::with_capacity(BUFFER_BYTES, bar.wrap_read(file))))
}

/// Check the structure, the checksums and the state of every shard in a backup
///
/// Needs no running store. Exit code 1 if anything is damaged or missing; the error gives the
/// position in the file.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard backup verify /backup/monday.sbb
  switchboard backup verify /backup/monday.sbb --output json")]
pub(crate) struct BackupVerifyArgs {
    /// Backup of a cluster or of an embedded `Store`
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

impl BackupVerifyArgs {
    fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let file = self.file.display();
        if self.file.is_dir() {
            return Err(CommandError::new(format!("{file} is a directory, not a backup file"))
                .with_help("`switchboard log scrub` verifies the directory of a store"));
        }
        let bar = new_progress_bar(Some(0)).with_message("verifying");
        let mut input =
            open_backup(&self.file, &bar).context(format_args!("cannot open {file}"))?;
        let verified = BackupContents::read(&mut input, |_| {});
        bar.finish_and_clear();
        let BackupContents { manifest, groups: parts, values, .. } = verified.map_err(|error| {
            let error = format_with_causes(&error);
            CommandError::new(format!("{file} is not a valid backup: {error}")).with_help(
                "if a later release has made this backup, verify it with that release. Otherwise \
                 use another one, because no part of it can be restored",
            )
        })?;
        let (groups, table) = describe_groups(&parts, &values);
        let backup = object! {
            cluster_id: format_id(&manifest.cluster_id),
            shards: manifest.shards,
            created_at_ms: manifest.created_at_ms,
            made_by: manifest.made_by,
            messages: count_messages(&parts),
            values: values.values().sum::<u64>(),
            groups,
        };
        output.print(&backup, |_| table)
    }
}

/// Give the storage of attachments to a restored cluster
///
/// Until then, the gateways of a restored cluster read and write files but delete none. At their
/// next sweep they mark the storage as their own, and any other cluster stops deleting. Files that
/// this cluster does not know are deleted after `attachments.backup_days`.
///
/// Never run this for a trial: the copy would delete the files of the real cluster.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard backup claim-files --store 10.0.0.1:7400")]
pub(crate) struct BackupClaimFilesArgs {
    #[command(flatten)]
    store: StoreArgs,
}

impl BackupClaimFilesArgs {
    async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        self.store.connect().await?.write_value(ValueWrite::put(claim_key(), "")).await?;
        output.print(
            &object! { claimed: true },
            |_| "the gateways of this cluster take the storage of attachments at their next sweep",
        )
    }
}

fn back_up_directories(
    dirs: &[PathBuf],
    path: &Path,
    output: OutputFormat,
) -> Result<(), CommandError> {
    for dir in dirs {
        std::fs::read_dir(dir).context(format_args!("cannot read {}", dir.display()))?;
    }
    let file = path.display().to_string();
    // A snapshot comes first, because it takes no lock that could keep an embedded store from starting.
    let mut snapshot_error = None;
    if let [dir] = dirs {
        match read_snapshot(dir, |store| write_store_backup(store, path)) {
            Ok(bytes) => return print_store_backup(&file, bytes, output),
            Err(SnapshotReadError::Open(error)) => snapshot_error = Some(error),
            Err(error) => return Err(error.into()),
        }
    }
    let salvaged = salvage_backup(dirs, path);
    let (backup, bytes) = salvaged.map_err(|error| explain_error(error, snapshot_error, &file))?;
    let times = backup.last_writes_ms.values().copied();
    let last_write_ms = times.clone().max().unwrap_or(0);
    let newest = format_time(last_write_ms);
    let end = match times.min().filter(|oldest| *oldest < last_write_ms) {
        Some(oldest) => format!("{newest}, in one shard only up to {}", format_time(oldest)),
        None => newest.clone(),
    };
    eprintln!(
        "warning: the backup has writes up to {end}. The last ones are uncertain: it may have \
         writes that were never acknowledged, and lacks those that reached only other nodes"
    );
    let cluster_id = format_id(&backup.manifest.cluster_id);
    let shards = backup.manifest.shards;
    let row = row![file, shards, bytes, newest];
    let last_write_ms_by_shard = backup.last_writes_ms;
    let created =
        object! { file, cluster_id, shards, bytes, last_write_ms, last_write_ms_by_shard };
    output.print_row(&created, ["backup", "shards", "bytes", "last write"], row)
}

fn write_store_backup(store: &Store, path: &Path) -> Result<u64, SnapshotReadError> {
    back_up_store(store, path).map_err(|error| match error {
        ExportError::Message(error) => SnapshotReadError::Fetch(error),
        error => {
            SnapshotReadError::Other(CommandError::new(format!("{}: {error}", path.display())))
        }
    })
}

fn print_store_backup(file: &str, bytes: u64, output: OutputFormat) -> Result<(), CommandError> {
    let shards = 1;
    let row = row![file, shards, bytes];
    output.print_row(&object! { file, shards, bytes }, ["backup", "shards", "bytes"], row)
}

/// `snapshot_error` says why the only directory could not be read as an embedded store.
fn explain_error(
    error: SalvageError,
    snapshot_error: Option<StoreOpenError>,
    file: &str,
) -> CommandError {
    let may_be_store = match &error {
        SalvageError::Log(LogOpenError::InUse { .. }) => true,
        SalvageError::WrongDirectory(wrong) => wrong.found == DirectoryKind::Store,
        _ => false,
    };
    if may_be_store
        && let Some(cause) = snapshot_error
        && cause.wrong_directory().is_none()
    {
        return CommandError::new(cause);
    }
    match error {
        SalvageError::Log(LogOpenError::InUse { dir }) => {
            CommandError::new(format!("a node is running on {}", dir.display()))
                .with_help("stop it first, or back up its cluster without --from")
        }
        SalvageError::Write(error) => CommandError::new(format!("cannot write {file}: {error}")),
        error => CommandError::new(error),
    }
}
