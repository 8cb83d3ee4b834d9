//! `backup verify FILE`

use std::path::PathBuf;

use clap::Args;
use switchboard_output::format::{format_id, format_with_causes};
use switchboard_output::{CommandError, ErrorContext, OutputFormat, object};

use super::{count_messages, describe_groups, new_progress_bar, open_backup};

/// Check the structure, the checksums and the state of every shard in a backup
///
/// Needs no running store. Exit code 1 if anything is damaged or missing; the error gives the
/// position in the file.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard backup verify /backup/monday.sbb
  switchboard backup verify /backup/monday.sbb --output json")]
pub(crate) struct BackupVerifyArgs {
    /// Backup file
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

impl BackupVerifyArgs {
    pub(super) fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let file = self.file.display();
        let bar = new_progress_bar(Some(0)).with_message("verifying");
        let mut input =
            open_backup(&self.file, &bar).context(format_args!("cannot open {file}"))?;
        let verified = switchboard_store::verify(&mut input, |_| {});
        bar.finish_and_clear();
        let (manifest, parts) = verified.map_err(|error| {
            let error = format_with_causes(&error);
            CommandError::new(format!("{file} is not a valid backup: {error}"))
                .with_help("use another backup; no part of this one can be restored")
        })?;
        let (groups, table) = describe_groups(&parts);
        let backup = object! {
            cluster_id: format_id(&manifest.cluster_id),
            shards: manifest.shards,
            created_at_ms: manifest.created_at_ms,
            made_by: manifest.made_by,
            messages: count_messages(&parts),
            groups,
        };
        output.print(&backup, |_| table)
    }
}
