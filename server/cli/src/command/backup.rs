//! `backup create|verify|restore|claim-files`

mod claim_files;
mod create;
mod restore;
mod retention;
mod salvage;

use std::{
    io::{self, Read},
    path::{Path, PathBuf},
    time::Duration,
};

use clap::{Args, Subcommand};
use comfy_table::Table;
use indicatif::ProgressBar;
use serde::Serialize;
use switchboard_output::{
    CommandError, ErrorContext, OutputFormat,
    format::{format_id, format_with_causes},
    object, progress_style, row, table,
};
use switchboard_store::{ValueCounts, VerifiedGroup, backup_file::format_group};

use super::block_on;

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
    ClaimFiles(claim_files::BackupClaimFilesArgs),
}

impl BackupCommand {
    pub(crate) fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        match self {
            BackupCommand::Create(create) => block_on(create.run(output)),
            BackupCommand::Verify(verify) => verify.run(output),
            BackupCommand::Restore(restore) => restore.run(output),
            BackupCommand::ClaimFiles(claim) => block_on(claim.run(output)),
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
        let verified = switchboard_store::verify_with_values(&mut input, |_| {});
        bar.finish_and_clear();
        let (manifest, parts, values) = verified.map_err(|error| {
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
