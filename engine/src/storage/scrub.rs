//! Verifies a whole data directory offline: every segment, frame and record of the log, every
//! checkpoint, id file and body file. It takes no lock and changes nothing.
//!
//! ```text
//! list the files, largest first ──▶ threads verify one file each ──▶ faults, sorted by file
//!                               └─▶ the log as a whole: recovery without writes
//! ```
//! A scrub finds bytes that differ from what was written. It does not check references between
//! files, for example that the body files of a checkpoint exist. Opening the directory checks them.
//! If the process died while it wrote a checkpoint, the unfinished files are reported as damaged
//! until the next start removes them.
//!
//! ```
//! use switchboard_engine::{Options, Store, internal::{fs::RealFiles, scrub}};
//!
//! let dir = tempfile::tempdir()?;
//! drop(Store::open(dir.path(), Options::default())?);
//! let report = scrub::scrub(&RealFiles, dir.path(), 2, &|_| {})?;
//! assert!(report.faults.is_empty());
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

use std::{
    collections::BTreeSet,
    io::{self, BufReader, Read},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

use parking_lot::Mutex;

use super::{
    body_files, checkpoint, id_files,
    sections::{FileKind, SectionError, SectionReader},
};
use crate::{
    fs::{FileCursor, FileHandle, Files, OpenMode},
    limits::FILE_WRITE_BYTES,
    log::{FileError, GroupId, LogOpenError, inspect},
};

/// The result of a scrub.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScrubReport {
    /// Number of files verified.
    pub files: usize,
    /// Their total size in bytes.
    pub bytes: u64,
    /// All damage found, sorted by file and offset.
    pub faults: Vec<ScrubFault>,
}

/// Damage in a file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ScrubFault {
    /// The damaged file.
    pub file: PathBuf,
    /// Offset of the damage in bytes.
    pub offset: u64,
    /// Description of the damage.
    pub what: String,
}

/// A file to verify.
struct FileCheck {
    path: PathBuf,
    bytes: u64,
    format: FileFormat,
}

enum FileFormat {
    /// A segment of the log, with its sequence number.
    Segment(u64),
    Sections(FileKind),
    BodyFile(GroupId),
}

/// The number of bytes that a scrub of a directory reads.
pub fn bytes(files: &dyn Files, dir: &Path) -> Result<u64, FileError> {
    Ok(list_checks(files, dir)?.iter().map(|check| check.bytes).sum())
}

/// Verifies every file with `threads` threads. Calls `on_progress` with the size of each file after
/// it has been verified.
///
/// # Errors
/// [`FileError`] if the directory or a file cannot be read.
pub fn scrub(
    files: &dyn Files,
    dir: &Path,
    threads: usize,
    on_progress: &(dyn Fn(u64) + Sync),
) -> Result<ScrubReport, FileError> {
    let checks = list_checks(files, dir)?;
    let segment_ends = inspect::read_segment_ends(files, dir)?;
    let next_check = AtomicUsize::new(0);
    let result = Mutex::new(Ok(Vec::new()));
    let work = || {
        while let Some(check) = checks.get(next_check.fetch_add(1, Ordering::Relaxed)) {
            let verified = match check.format {
                FileFormat::Segment(sequence) => {
                    inspect::check_segment(files, dir, sequence, &segment_ends)
                }
                FileFormat::Sections(kind) => {
                    verify_stream(files, &check.path, |input| find_section_damage(input, kind))
                        .map(Vec::from_iter)
                }
                FileFormat::BodyFile(group) => {
                    verify_stream(files, &check.path, |input| body_files::find_damage(input, group))
                        .map(Vec::from_iter)
                }
            };
            let fault = |(offset, what)| ScrubFault { file: check.path.clone(), offset, what };
            let mut result = result.lock();
            match (&mut *result, verified) {
                (Ok(faults), Ok(found)) => faults.extend(found.into_iter().map(fault)),
                (result @ Ok(_), Err(error)) => *result = Err(error),
                // Another thread has already stored its error.
                (Err(_), _) => return,
            }
            drop(result);
            on_progress(check.bytes);
        }
    };
    thread::scope(|scope| {
        for _ in 1..threads.max(1) {
            scope.spawn(work);
        }
        work();
    });
    let mut faults = result.into_inner()?;
    faults.extend(find_log_fault(files, dir, &faults)?);
    faults.sort();
    let bytes = checks.iter().map(|check| check.bytes).sum();
    Ok(ScrubReport { files: checks.len(), bytes, faults })
}

/// Returns the fault that would make opening the log fail. Skips a fault that is already in
/// `known_faults`.
fn find_log_fault(
    files: &dyn Files,
    dir: &Path,
    known_faults: &[ScrubFault],
) -> Result<Option<ScrubFault>, FileError> {
    let fault = |file: &Path, offset, what: String| ScrubFault { file: file.into(), offset, what };
    let refusal = match inspect::find_open_error(files, dir) {
        None => return Ok(None),
        Some(LogOpenError::Fault(error)) => return Err(error),
        Some(refusal) => refusal,
    };
    let found = match &refusal {
        LogOpenError::Corrupt { file, offset, what, .. } => fault(file, *offset, what.clone()),
        LogOpenError::Missing { file, .. } | LogOpenError::Version { file, .. } => {
            fault(file, 0, refusal.to_string())
        }
        _ => fault(dir, 0, refusal.to_string()),
    };
    let is_known = known_faults.iter().any(|k| (&k.file, k.offset) == (&found.file, found.offset));
    Ok((!is_known).then_some(found))
}

/// All files to verify, largest first, so that the threads finish at about the same time.
fn list_checks(files: &dyn Files, dir: &Path) -> Result<Vec<FileCheck>, FileError> {
    let mut found: Vec<(PathBuf, FileFormat)> = Vec::new();
    for (sequence, name) in inspect::list_segments(files, dir)? {
        found.push((dir.join(name), FileFormat::Segment(sequence)));
    }
    let mut groups: BTreeSet<GroupId> = inspect::list_groups(files, dir)?.into_iter().collect();
    let checkpoint_dir = dir.join("checkpoints");
    for name in list_names(files, &checkpoint_dir, checkpoint::SUFFIX)? {
        groups.extend(name.split('-').next().and_then(|group| group.parse::<GroupId>().ok()));
        found.push((checkpoint_dir.join(name), FileFormat::Sections(checkpoint::FILE_KIND)));
    }
    for group in groups {
        let body_dir = dir.join("bodies").join(group.to_string());
        for name in list_names(files, &body_dir, body_files::SUFFIX)? {
            found.push((body_dir.join(name), FileFormat::BodyFile(group)));
        }
        let id_dir = dir.join("ids").join(group.to_string());
        for name in list_names(files, &id_dir, id_files::SUFFIX)? {
            found.push((id_dir.join(name), FileFormat::Sections(id_files::FILE_KIND)));
        }
    }
    let mut checks = Vec::with_capacity(found.len());
    for (path, format) in found {
        let bytes =
            open_file(files, &path)?.size().map_err(|e| FileError::new("stat", &path, e))?;
        checks.push(FileCheck { path, bytes, format });
    }
    checks.sort_by_key(|check| std::cmp::Reverse(check.bytes));
    Ok(checks)
}

/// The names in a directory that end with `suffix`. Empty if the directory does not exist.
fn list_names(files: &dyn Files, dir: &Path, suffix: &str) -> Result<Vec<String>, FileError> {
    match files.list(dir) {
        Ok(names) => Ok(names.into_iter().filter(|name| name.ends_with(suffix)).collect()),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(e) => Err(FileError::new("list", dir, e)),
    }
}

fn open_file(files: &dyn Files, path: &Path) -> Result<Arc<dyn FileHandle>, FileError> {
    files.open(path, OpenMode::Read).map_err(|e| FileError::new("open", path, e))
}

/// Reads a file from start to end. Stops at the first fault, because the record or section
/// boundaries after it are unknown.
pub(crate) fn verify_stream(
    files: &dyn Files,
    path: &Path,
    find_damage: impl FnOnce(&mut dyn Read) -> io::Result<Option<(u64, String)>>,
) -> Result<Option<(u64, String)>, FileError> {
    let handle = open_file(files, path)?;
    let mut input = BufReader::with_capacity(FILE_WRITE_BYTES, FileCursor::new(handle.clone()));
    let fault = find_damage(&mut input).map_err(|e| FileError::new("read", path, e))?;
    // A running store shortens a checkpoint that it has removed.
    if fault.is_some() && handle.is_removed() {
        return Ok(None);
    }
    Ok(fault)
}

pub(crate) fn find_section_damage(
    input: &mut dyn Read,
    kind: FileKind,
) -> io::Result<Option<(u64, String)>> {
    let end = SectionReader::new(input, kind).and_then(|mut reader| {
        while reader.next()?.is_some() {}
        Ok(reader.offset())
    });
    let end = match end {
        Ok(end) => end,
        Err(SectionError::Io { source, .. }) => return Err(source),
        Err(SectionError::Damaged { at, reason }) => return Ok(Some((at, reason.to_owned()))),
        Err(error) => return Ok(Some((0, error.to_string()))),
    };
    let trailing = input.read(&mut [0])?;
    Ok((trailing > 0).then(|| (end, "data follows the end section".to_owned())))
}

#[cfg(test)]
mod tests;
