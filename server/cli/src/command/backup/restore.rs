//! `backup restore FILE --data DIR`

use std::{fs::File, path::PathBuf};

use clap::Args;
use switchboard_engine::{Clock as _, META_GROUP, SystemClock};
use switchboard_output::format::{format_id, format_time, format_with_causes};
use switchboard_output::{CommandError, ErrorContext as _, OutputFormat, object};
use switchboard_store::RestoreOptions;

use super::{count_messages, describe_groups, new_progress_bar, open_backup};

/// A backup may seem this much newer than the restore without a warning.
const CLOCK_SKEW_MS_MAX: u64 = 5_000;

/// Create the data directory of a new cluster's first node from a backup
///
/// Verifies the backup first. The directory must be missing or empty. Versions, epochs and seqs
/// continue above those of the old cluster and of all earlier restores. They come from the date, so
/// the clock of this machine must be right. Gateways and chats register again. The new cluster
/// deletes no attachments until `backup claim-files`.
///
/// Also takes the backup of an embedded `Store`, or its directory, which is only read. The node then
/// founds a cluster of one shard: with --single, or by `cluster init` with its address as --store.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard backup restore /backup/monday.sbb --data ./store-data
  switchboard store --data ./store-data --node-id 1 --single
  switchboard backup restore ./sessions --data ./store-data     from a `Store`

To restore a cluster of several nodes, run this command on only one of them.")]
pub(crate) struct BackupRestoreArgs {
    /// Backup file, or the directory of a closed `Store`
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
    /// Generation of the new cluster, if a clock is or was wrong; choose one above that of every
    /// cluster that has used this data [default: from the date]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=127))]
    generation: Option<u8>,
}

impl BackupRestoreArgs {
    pub(super) fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        // The library does not know this path, and would name the data directory instead.
        File::open(&self.file).context(format_args!("cannot open {}", self.file.display()))?;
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
        let mut api_keys = Vec::new();
        let restored = if self.file.is_dir() {
            switchboard_store::restore_store_dir(&self.file, &options)
        } else {
            let on_api_key = |name: &str| api_keys.push(name.to_owned());
            switchboard_store::restore_with_api_keys(open, &options, |_| {}, on_api_key)
        };
        bar.finish_and_clear();
        let (restored, values) = restored.map_err(|error| {
            let (file, error) = (self.file.display(), format_with_causes(&error));
            CommandError::new(format!("cannot restore {file}: {error}"))
        })?;
        let created_at_ms = restored.manifest.created_at_ms;
        if self.generation.is_none() && SystemClock.unix_ms() + CLOCK_SKEW_MS_MAX < created_at_ms {
            eprintln!(
                "warning: the backup is from {}, which is in this machine's future. If its clock is \
                 wrong, correct it and restore again, or versions may be lower than earlier ones",
                format_time(created_at_ms)
            );
        }
        let (groups, table) = describe_groups(&restored.groups, &values);
        let (data, node_id, generation) =
            (self.data.display().to_string(), self.node_id, restored.generation);
        let is_cluster = restored.groups.iter().any(|group| group.part.group == META_GROUP);
        let advice = if is_cluster {
            "The copy of a cell serves nobody yet. Unless this is a trial, end with `switchboard \
             backup claim-files`"
        } else {
            "For several nodes, leave out --single, and run `switchboard cluster init` with this \
             node as --store"
        };
        let next_step = format!(
            "restored with generation {generation}; start the node with `switchboard store --data \
             {data} --node-id {node_id} --single`. {advice}"
        );
        api_keys.sort();
        let of_keys = describe_api_keys(&api_keys, created_at_ms);
        let of_keys = if is_cluster { format!("{of_keys}\n") } else { String::new() };
        let result = object! {
            api_keys,
            data,
            node_id,
            cluster_id: format_id(&restored.cluster_id),
            restored_from_cluster_id: format_id(&restored.manifest.cluster_id),
            generation,
            messages: count_messages(&restored.groups),
            values: values.values().sum::<u64>(),
            groups,
        };
        output.print(&result, |_| format!("{table}\n{of_keys}{next_step}"))
    }
}

fn describe_api_keys(names: &[String], backup_ms: u64) -> String {
    let date = format_time(backup_ms);
    let restored = match names {
        [] => "the backup has no API key".to_owned(),
        _ => format!("these API keys work, even if they were revoked later: {}", names.join(", ")),
    };
    format!("{restored}. API keys that were created after {date} are gone")
}
