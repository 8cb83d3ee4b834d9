//! `backup create FILE --from DIR`

use std::path::{Path, PathBuf};

use switchboard_engine::log::LogOpenError;
use switchboard_engine::{DirectoryKind, ExportError, Store, StoreOpenError};
use switchboard_output::format::{format_id, format_time};
use switchboard_output::{CommandError, ErrorContext as _, OutputFormat, object, row};
use switchboard_store::backup_file::{SalvageError, back_up_store, salvage_backup};

use crate::command::store_snapshot::{SnapshotReadError, read_snapshot};

pub(super) fn back_up_directories(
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
