//! Creates a log in a new directory: first a segment with a header, then the disk id.
//!
//! A disk id therefore proves that there was a log. If a directory has a disk id but no segments,
//! opening fails instead of creating a new log: a node that has lost its votes must not vote again.

use std::path::Path;

use super::super::durable_groups::DurableGroups;
use super::super::error::{FileError, LogOpenError};
use super::super::frame::LogPlace;
use super::super::frame::buffer::FrameBuffer;
use super::super::limits::{BLOCK_BYTES, SCAN_BYTES, SEGMENT_BYTES_MIN};
use super::super::newest_mark::NewestMark;
use super::super::options::LogOptions;
use super::super::segment::{file_name, list_sequences};
use super::super::segment_header;
use super::super::segment_output::SegmentOutput;
use super::super::segment_pool::SegmentPool;
use super::directory::{DISK_ID_NAME, write_disk_id};
use crate::fs::{Files, OpenMode};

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
