//! `backup restore FILE --data DIR`

use std::path::PathBuf;

use clap::Args;
use switchboard_output::format::{format_id, format_with_causes};
use switchboard_output::{CommandError, OutputFormat, object};
use switchboard_store::RestoreOptions;

use super::{count_messages, describe_groups, new_progress_bar, open_backup};

/// Create the data directory of a new cluster's first node from a backup
///
/// Verifies the backup first. The directory must be missing or empty. The new cluster has a higher
/// generation, so that all its positions (epochs and seqs) are above the positions of the old
/// cluster. Gateways and chats register again.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard backup restore /backup/monday.sbb --data ./store-data
  switchboard store --data ./store-data --node-id 1 --single

To restore the same backup again after the first restored cluster was in use:
  switchboard backup restore /backup/monday.sbb --data ./store-data \\
      --generation 2

To restore a cluster of several nodes, run this command on only one of them.")]
pub(crate) struct BackupRestoreArgs {
    /// Backup file
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Data directory to create
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Id of the node that will use the directory
    #[arg(
        long,
        value_name = "N",
        default_value = "1",
        value_parser = clap::value_parser!(u64).range(1..)
    )]
    node_id: u64,
    /// Generation of the new cluster; must be higher than the generation of every cluster that has
    /// used this data [default: the generation of the backup plus 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=127))]
    generation: Option<u8>,
}

impl BackupRestoreArgs {
    pub(super) fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let bar = new_progress_bar(Some(0));
        let options = RestoreOptions {
            data_dir: self.data.clone(),
            node_id: self.node_id,
            generation: self.generation,
        };
        // The file is read twice: to verify it, and to restore it.
        let mut times_opened = 0;
        let open = || {
            times_opened += 1;
            bar.set_message(if times_opened == 1 { "verifying" } else { "restoring" });
            open_backup(&self.file, &bar)
        };
        let restored = switchboard_store::restore(open, &options, |_| {});
        bar.finish_and_clear();
        let restored = restored.map_err(|error| {
            let (file, error) = (self.file.display(), format_with_causes(&error));
            CommandError::new(format!("cannot restore {file}: {error}"))
        })?;
        let (groups, table) = describe_groups(&restored.groups);
        let (data, node_id, generation) =
            (self.data.display().to_string(), self.node_id, restored.generation);
        let next_step = format!(
            "restored with generation {generation}; start the node with `switchboard store --data \
             {data} --node-id {node_id} --single`. A cell then needs `switchboard cell resume`"
        );
        let result = object! {
            data,
            node_id,
            cluster_id: format_id(&restored.cluster_id),
            restored_from_cluster_id: format_id(&restored.manifest.cluster_id),
            generation,
            messages: count_messages(&restored.groups),
            groups,
        };
        output.print(&result, |_| format!("{table}\n{next_step}"))
    }
}
