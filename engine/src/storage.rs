//! The files in a data directory, except the files of the log.
//!
//! | files | content | module |
//! |---|---|---|
//! | `checkpoints/GROUP-INDEX.ckpt` | the state of a group at a log index | [`checkpoint`] |
//! | `bodies/GROUP/NUMBER.old` | message bodies, copied out of the log | [`body_files`] |
//! | `ids/GROUP/NUMBER.ids` | message ids, by which duplicates are recognised | [`id_files`] |
//!
//! Checkpoints, id files, exports and backups consist of [`sections`]. [`scrub`] verifies a whole
//! directory offline, including the log. [`backup`] reads and writes the backup of a cluster.
//! [`owner`] tells the directory of an embedded store from that of a node.

pub mod backup;
pub(crate) mod body_files;
pub(crate) mod checkpoint;
pub(crate) mod id_files;
pub mod owner;
pub mod scrub;
pub(crate) mod sections;
pub(crate) mod state_sections;
pub(crate) mod value_sections;

use std::{
    io,
    path::{Path, PathBuf},
    str::FromStr,
    sync::Arc,
};

use crate::{
    budget::BackgroundBudget,
    fs::Files,
    log::{FileError, LogOpenError, missing_disk_id, read_disk_id},
};

/// The first step of opening a data directory. Returns the files and the path for all later steps;
/// see [`Files::hold_dir`].
///
/// # Errors
/// If the directory cannot be created, or has checkpoints but no log. A new log would lack the
/// writes after those checkpoints.
pub fn hold_data_dir(
    files: &Arc<dyn Files>,
    dir: &Path,
) -> Result<(Arc<dyn Files>, PathBuf), LogOpenError> {
    let held = files.hold_dir(dir).map_err(|e| FileError::new("create", dir, e))?;
    let (files, dir) = held.unwrap_or_else(|| (Arc::clone(files), dir.to_owned()));
    let checkpoints = dir.join("checkpoints");
    let names = files.list(&checkpoints).unwrap_or_default();
    match names.iter().find(|name| name.ends_with(checkpoint::SUFFIX)) {
        Some(name) if read_disk_id(&*files, &dir)?.is_none() => {
            Err(missing_disk_id(&dir, &checkpoints.join(name)))
        }
        _ => Ok((files, dir)),
    }
}

/// Lists the files whose name is a number followed by `suffix`. Returns these numbers, ascending.
fn list_numbers<N: FromStr + Ord>(
    files: &dyn Files,
    dir: &Path,
    suffix: &str,
) -> io::Result<Vec<N>> {
    let names = files.list(dir)?;
    let number = |name: &String| name.strip_suffix(suffix)?.parse().ok();
    let mut numbers: Vec<N> = names.iter().filter_map(number).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

/// Durably removes each file for whose name `should_remove` returns true. Does nothing if the
/// directory does not exist.
pub(crate) fn remove_files(
    files: &dyn Files,
    dir: &Path,
    should_remove: impl Fn(&str) -> bool,
) -> io::Result<()> {
    let names = match files.list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        names => names?,
    };
    let mut has_removed = false;
    for name in names.iter().filter(|name| should_remove(name)) {
        files.remove(&dir.join(name))?;
        has_removed = true;
    }
    if has_removed { files.sync_dir(dir) } else { Ok(()) }
}

/// Durably removes files of `dir` that are not mapped. The budget frees the space of large ones.
fn remove_and_free(
    files: &dyn Files,
    dir: &Path,
    paths: &[PathBuf],
    budget: &Arc<BackgroundBudget>,
) -> io::Result<()> {
    let mut held = Vec::new();
    for path in paths {
        held.extend(budget.hold_file(files, path));
        files.remove(path)?;
    }
    if !paths.is_empty() {
        files.sync_dir(dir)?;
    }
    for file in held {
        budget.free_later(file);
    }
    Ok(())
}
