//! `backup create FILE --from DIR`

use std::path::{Path, PathBuf};

use switchboard_engine::log::LogOpenError;
use switchboard_output::format::{format_id, format_time};
use switchboard_output::{CommandError, ErrorContext as _, OutputFormat, object, row};
use switchboard_store::backup_file::{SalvageError, salvage_backup};

pub(super) fn back_up_directories(
    dirs: &[PathBuf],
    path: &Path,
    output: OutputFormat,
) -> Result<(), CommandError> {
    for dir in dirs {
        std::fs::read_dir(dir).context(format_args!("cannot read {}", dir.display()))?;
    }
    let file = path.display().to_string();
    let (backup, bytes) =
        salvage_backup(dirs, path).map_err(|error| explain_error(error, &file))?;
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

fn explain_error(error: SalvageError, file: &str) -> CommandError {
    match error {
        SalvageError::Log(LogOpenError::InUse { dir }) => {
            CommandError::new(format!("a node is running on {}", dir.display()))
                .with_help("stop it first, or back up its cluster without --from")
        }
        SalvageError::Write(error) => CommandError::new(format!("cannot write {file}: {error}")),
        error => CommandError::new(error),
    }
}
