//! Names and deletes the files of `backup create DIR --keep N`. Several clusters may share `DIR`.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use switchboard_engine::backup::BackupReader;
use switchboard_output::format::{format_id, format_time, format_with_causes};
use switchboard_output::{CommandError, ErrorContext as _};

/// A file is named like `switchboard-20270301-140500-123.sbb`.
const DATED_PREFIX: &str = "switchboard-";
const DATED_SUFFIX: &str = ".sbb";

pub(super) fn name_by_time(unix_ms: u64) -> String {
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
pub(super) fn remove_older_backups(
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
