//! Step 1: the directory of a log, its lock and its disk id.
//!
//! A new directory first gets a segment with a header, and then the disk id. A disk id therefore proves
//! that there was a log. If a directory has a disk id but no segments, opening fails instead of creating
//! a new log: a node that has lost its votes must not vote again.

use std::{io, path::Path};

use super::super::{
    durable_groups::DurableGroups,
    error::{FileError, LogOpenError},
    frame::{FRAME_VERSION, FrameBuffer, LogPlace, crc_seed},
    limits::{BLOCK_BYTES, RECOVERY_THREADS_MAX, SCAN_BYTES, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN},
    newest_mark::NewestMark,
    options::LogOptions,
    segment::{SegmentFile, file_name, list_sequences},
    segment_header,
    segment_output::SegmentOutput,
    segment_pool::SegmentPool,
};
use crate::fs::{FileLock, Files, OpenMode, read_whole, write_atomic};

pub(in crate::log) const LOCK_NAME: &str = "lock";
pub(in crate::log) const DISK_ID_NAME: &str = "disk-id";
const DISK_ID_TITLE: &str = "switchboard disk id v1";
const DISK_ID_BYTES_MAX: usize = 256;

/// Creates a directory if it is missing, and locks it.
pub(crate) fn create_and_lock(files: &dyn Files, dir: &Path) -> Result<FileLock, LogOpenError> {
    files.create_dir_all(dir).map_err(|e| FileError::new("create", dir, e))?;
    files.lock(&dir.join(LOCK_NAME)).map_err(|error| lock_error(dir, error))
}

pub(crate) fn lock_for_reading(files: &dyn Files, dir: &Path) -> Result<FileLock, LogOpenError> {
    match files.lock_shared(&dir.join(LOCK_NAME)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(FileLock::new(())),
        locked => locked.map_err(|error| lock_error(dir, error)),
    }
}

fn lock_error(dir: &Path, error: io::Error) -> LogOpenError {
    match error.kind() {
        io::ErrorKind::WouldBlock => LogOpenError::InUse { dir: dir.to_path_buf() },
        _ => FileError::new("lock", dir, error).into(),
    }
}

pub(super) fn lacks_lock_file(files: &dyn Files, dir: &Path) -> bool {
    files.list(dir).is_ok_and(|names| !names.iter().any(|name| name == LOCK_NAME))
}

pub(crate) fn is_unlocked(files: &dyn Files, dir: &Path) -> bool {
    files.lock(&dir.join(LOCK_NAME)).is_ok()
}

/// Durably removes the log in `dir`. The caller has locked the directory.
pub(crate) fn remove_log(files: &dyn Files, dir: &Path) -> Result<(), LogOpenError> {
    let mut names: Vec<String> = list_sequences(files, dir)?.into_iter().map(file_name).collect();
    names.extend(NewestMark::read(files, dir)?.map(NewestMark::file_name));
    names.extend(read_disk_id(files, dir)?.map(|_| DISK_ID_NAME.to_owned()));
    let removed = names.iter().try_for_each(|name| files.remove(&dir.join(name)));
    let removed = removed.and_then(|()| files.sync_dir(dir));
    Ok(removed.map_err(|e| FileError::new("remove the log in", dir, e))?)
}

/// Reads the disk id of a directory. A new directory has none.
pub(crate) fn read_disk_id(
    files: &dyn Files,
    dir: &Path,
) -> Result<Option<[u8; 16]>, LogOpenError> {
    let path = dir.join(DISK_ID_NAME);
    let bytes = match read_whole(files, &path, DISK_ID_BYTES_MAX) {
        Ok(bytes) => bytes,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(FileError::new("read", path, e).into()),
    };
    parse_disk_id(&bytes).map(Some).ok_or_else(|| LogOpenError::Corrupt {
        dir: dir.to_path_buf(),
        file: path,
        offset: 0,
        what: "it does not contain a disk id".to_owned(),
    })
}

fn parse_disk_id(bytes: &[u8]) -> Option<[u8; 16]> {
    let text = std::str::from_utf8(bytes).ok()?;
    let mut lines = text.lines();
    if lines.next()? != DISK_ID_TITLE {
        return None;
    }
    let hex = lines.next().filter(|hex| hex.len() == 32)?;
    Some(u128::from_str_radix(hex, 16).ok()?.to_be_bytes())
}

pub(in crate::log) fn write_disk_id(
    files: &dyn Files,
    dir: &Path,
    disk_id: [u8; 16],
) -> Result<(), FileError> {
    let text = format!("{DISK_ID_TITLE}\n{:032x}\n", u128::from_be_bytes(disk_id));
    let written = write_atomic(files, dir, DISK_ID_NAME, text.as_bytes());
    written.map_err(|e| FileError::new("write", dir.join(DISK_ID_NAME), e))
}

/// A log directory, with the settings that recovery needs to read it.
pub(crate) struct LogDirectory<'a> {
    pub(super) files: &'a dyn Files,
    pub(super) dir: &'a Path,
    pub(super) disk_id: [u8; 16],
    /// The seed of the CRC of frame headers.
    pub(super) crc_seed: u32,
    mode: OpenMode,
    /// How many threads check segments.
    pub(super) threads: usize,
    /// True if another process may append while the log is read.
    pub(super) may_grow: bool,
}

impl<'a> LogDirectory<'a> {
    pub(crate) fn new(files: &'a dyn Files, dir: &'a Path, disk_id: [u8; 16]) -> Self {
        let crc_seed = crc_seed(&disk_id);
        let mode = OpenMode::Write;
        Self { files, dir, disk_id, crc_seed, mode, threads: 1, may_grow: false }
    }

    /// Enables parallel checking of segments, with one thread per CPU, up to
    /// [`RECOVERY_THREADS_MAX`].
    pub(crate) fn with_threads(self) -> Self {
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        Self { threads: threads.min(RECOVERY_THREADS_MAX), ..self }
    }

    pub(crate) fn read_only(self) -> Self {
        Self { mode: OpenMode::Read, ..self }
    }

    /// Opens the file of a segment.
    pub(super) fn open_file(&self, sequence: u64) -> Result<SegmentFile, LogOpenError> {
        let path = self.dir.join(file_name(sequence));
        let opened = self.files.open(&path, self.mode);
        let handle = opened.map_err(|e| FileError::new("open", &path, e))?;
        let bytes = handle.size().map_err(|e| FileError::new("stat", &path, e))?;
        if bytes > SEGMENT_BYTES_MAX {
            return Err(self.corrupt_error(
                &path,
                SEGMENT_BYTES_MAX,
                "it is longer than any segment",
            ));
        }
        Ok(SegmentFile::new(self.dir, sequence, handle, bytes))
    }

    pub(super) fn corrupt_error(
        &self,
        file: &Path,
        offset: u64,
        what: impl Into<String>,
    ) -> LogOpenError {
        let dir = self.dir.to_path_buf();
        let file = file.to_path_buf();
        LogOpenError::Corrupt { dir, file, offset, what: what.into() }
    }

    /// The error for a missing file that the log needs. `name` may be a pattern such as `*.log`.
    pub(super) fn missing_error(&self, name: &str, what: impl Into<String>) -> LogOpenError {
        let dir = self.dir.to_path_buf();
        let file = self.dir.join(name);
        LogOpenError::Missing { dir, file, what: what.into() }
    }

    pub(super) fn no_segment_error(&self) -> LogOpenError {
        let mark = NewestMark::read(self.files, self.dir).ok().flatten();
        let name = mark.map_or_else(|| "*.log".to_owned(), |mark| file_name(mark.sequence));
        self.missing_error(&name, "the directory has a disk id, but no segment with a header")
    }

    pub(super) fn newer_version_error(&self, file: &Path, found: u8) -> LogOpenError {
        LogOpenError::Version { file: file.to_path_buf(), found, known: FRAME_VERSION }
    }
}

/// Creates the log and returns its disk id.
pub(super) fn create(
    files: &dyn Files,
    dir: &Path,
    options: &LogOptions,
    segment_pool: &SegmentPool,
) -> Result<[u8; 16], LogOpenError> {
    if let Some(mark) = NewestMark::read(files, dir)? {
        return Err(missing_disk_id(dir, &dir.join(mark.file_name())));
    }
    remove_unfinished(files, dir)?;
    let disk_id = match options.disk_id {
        Some(id) => id,
        None => {
            let mut id = [0; 16];
            let filled = files.fill_random(&mut id);
            filled.map_err(|e| FileError::new("generate a disk id for", dir, e))?;
            id
        }
    };
    let first = segment_pool.prepare(1, 0)?;
    segment_header::write(
        &first,
        &SegmentOutput::open(files, &first, false)?,
        &disk_id,
        DurableGroups::default().states(),
        LogPlace::default(),
        0,
        &mut FrameBuffer::default(),
    )?;
    write_disk_id(files, dir, disk_id)?;
    Ok(disk_id)
}

/// Removes the first segment of an earlier, interrupted creation. This segment contains at most a
/// header. If there are frames after the header, or other segments, the log was in use and its disk
/// id was lost. The creation then fails and removes nothing.
fn remove_unfinished(files: &dyn Files, dir: &Path) -> Result<(), LogOpenError> {
    let sequences = list_sequences(files, dir)?;
    let Some(last) = sequences.last() else { return Ok(()) };
    let path = dir.join(file_name(*last));
    if sequences != [1] || may_have_data(files, &path)? {
        return Err(missing_disk_id(dir, &path));
    }
    files.remove(&path).map_err(|e| FileError::new("remove", &path, e))?;
    Ok(())
}

pub(crate) fn missing_disk_id(dir: &Path, evidence: &Path) -> LogOpenError {
    let what = format!("{} belongs to an existing log", evidence.display());
    LogOpenError::Missing { dir: dir.to_path_buf(), file: dir.join(DISK_ID_NAME), what }
}

/// True if the file has frames after its header, or has a size that no new segment has. Scans the
/// whole file, because a damaged block may read as zeros and look like the end.
fn may_have_data(files: &dyn Files, path: &Path) -> Result<bool, FileError> {
    let read_error = |e| FileError::new("read", path, e);
    let file = files.open(path, OpenMode::Read).map_err(read_error)?;
    if (1..SEGMENT_BYTES_MIN).contains(&file.size().map_err(read_error)?) {
        return Ok(true);
    }
    let mut chunk = vec![0; SCAN_BYTES];
    let mut offset = BLOCK_BYTES;
    loop {
        let read = file.read_at(&mut chunk, offset).map_err(read_error)?;
        if chunk.iter().take(read).any(|byte| *byte != 0) {
            return Ok(true);
        }
        if read == 0 {
            return Ok(false);
        }
        offset += read as u64;
    }
}
