//! Step 2: finds the segment files that belong to the log.
//!
//! ```text
//!  0003   0005   0006   0007   0008
//!  retired └──── the log ────┘  prepared
//! ```
//!
//! - The *newest* segment is the last file with a valid header. One file may follow it: the file
//!   for the next segment, whose header was not written or never became durable.
//! - The log consists of the newest segment and the segments before it, up to the first gap in the
//!   sequence numbers. Files before a gap are retired, because the oldest segments are retired
//!   first.

use super::super::error::{FileError, LogOpenError};
use super::super::frame::FrameHeader;
use super::super::frame::scanner::{FrameScanner, LogFrameError, NextFrame};
use super::super::limits::{BLOCK_BYTES, SEGMENT_BYTES_MIN};
use super::super::newest_mark::NewestMark;
use super::super::segment::{SegmentFile, file_name, list_sequences};
use super::super::segment_header::{self, SegmentHeader};
use super::directory::LogDirectory;
use super::torn_tail::{LogEnd, check_may_cut};
use crate::planted;

/// The segment files of a directory.
pub(super) struct LogSegments {
    /// The segments before the newest one, oldest first.
    pub(super) sealed: Vec<FoundSegment>,
    pub(super) newest: FoundSegment,
    /// The file for the next segment, without a header.
    pub(super) prepared: Option<SegmentFile>,
    /// Sequence numbers of files that hold no needed entries.
    pub(super) retired: Vec<u64>,
}

/// A segment file with a valid header.
pub(super) struct FoundSegment {
    pub(super) file: SegmentFile,
    /// Frame header of the first frame. That frame holds the segment header.
    pub(super) first_frame: FrameHeader,
    pub(super) first_frame_crc: u32,
    pub(super) header: SegmentHeader,
}

impl FoundSegment {
    /// If the file has been truncated, returns its original size according to the segment header.
    pub(super) fn original_bytes(&self) -> Option<u64> {
        let bytes = self.header.segment_bytes;
        (self.file.bytes < bytes).then_some(bytes)
    }
}

enum OpenedFile {
    Segment(FoundSegment),
    /// A file whose header never became durable.
    WithoutHeader(SegmentFile),
}

pub(super) fn find(directory: &LogDirectory<'_>) -> Result<LogSegments, LogOpenError> {
    let mut sequences = list_sequences(directory.files, directory.dir)?;
    let mut buffer = Vec::new();
    let (newest, prepared) = find_newest(directory, &mut sequences, &mut buffer)?;
    let mut sealed = Vec::new();
    let mut expected = newest.file.sequence.checked_sub(1);
    while let Some(sequence) = expected
        && sequences.last() == Some(&sequence)
    {
        sequences.pop();
        sealed.push(open_sealed(directory, sequence, &mut buffer)?);
        expected = sequence.checked_sub(1);
    }
    sealed.reverse();
    Ok(LogSegments { sealed, newest, prepared, retired: sequences })
}

/// Fails if the log may have gone on after `end`, in a file or a part of a file that is missing. No
/// crash removes or shortens a segment.
pub(super) fn check_end_is_whole(
    directory: &LogDirectory<'_>,
    newest: &FoundSegment,
    end: &LogEnd,
    mark: Option<NewestMark>,
) -> Result<(), LogOpenError> {
    if planted::SHORT_LOG_OPENS.is_planted() {
        return Ok(());
    }
    let SegmentFile { sequence, path, bytes, .. } = &newest.file;
    if let Some(mark) = mark
        && mark.sequence > *sequence
    {
        let what = format!("{} names it as the newest segment", mark.file_name());
        return Err(directory.missing_error(&file_name(mark.sequence), what));
    }
    let has_unused_block = !end.is_torn && end.offset.saturating_add(BLOCK_BYTES) <= *bytes;
    let closed_at = match mark {
        Some(mark) if mark.sequence == *sequence => mark.closed_at,
        _ => None,
    };
    let is_end_known = has_unused_block || closed_at == Some(end.offset);
    if !is_end_known && let Some(whole) = newest.original_bytes() {
        let what = format!("the file was truncated, its header says {whole} bytes");
        return Err(directory.corrupt_error(path, *bytes, what));
    }
    // Some programs set the size of a copy before they write it. If they are interrupted, the file
    // ends in zeros.
    if let Some(closed_at) = closed_at
        && closed_at > end.offset
    {
        let what = format!("there is no valid frame, but the log was closed at offset {closed_at}");
        return Err(directory.corrupt_error(path, end.offset, what));
    }
    Ok(())
}

/// Finds the newest segment and the prepared file after it, and removes both from `sequences`.
fn find_newest(
    directory: &LogDirectory<'_>,
    sequences: &mut Vec<u64>,
    buffer: &mut Vec<u8>,
) -> Result<(FoundSegment, Option<SegmentFile>), LogOpenError> {
    let mut prepared: Option<SegmentFile> = None;
    while let Some(sequence) = sequences.pop() {
        match (open_segment(directory, sequence, buffer)?, &prepared) {
            (OpenedFile::Segment(_), Some(next)) if next.sequence != sequence + 1 => {
                return Err(missing_segment_error(directory, sequence + 1));
            }
            (OpenedFile::Segment(newest), _) => return Ok((newest, prepared)),
            (OpenedFile::WithoutHeader(file), None) => prepared = Some(file),
            (OpenedFile::WithoutHeader(file), Some(_)) => {
                return Err(directory.corrupt_error(&file.path, 0, "the segment has no header"));
            }
        }
    }
    match prepared.filter(|next| next.sequence > 1) {
        Some(next) => Err(missing_segment_error(directory, next.sequence - 1)),
        None => Err(directory.no_segment_error()),
    }
}

fn missing_segment_error(directory: &LogDirectory<'_>, sequence: u64) -> LogOpenError {
    directory.missing_error(&file_name(sequence), "the segment after it was already prepared")
}

fn open_sealed(
    directory: &LogDirectory<'_>,
    sequence: u64,
    buffer: &mut Vec<u8>,
) -> Result<FoundSegment, LogOpenError> {
    match open_segment(directory, sequence, buffer)? {
        OpenedFile::Segment(segment) => match segment.original_bytes() {
            None => Ok(segment),
            Some(bytes) => {
                let what = format!("the file was truncated, its header says {bytes} bytes");
                Err(directory.corrupt_error(&segment.file.path, segment.file.bytes, what))
            }
        },
        OpenedFile::WithoutHeader(file) => {
            Err(directory.corrupt_error(&file.path, 0, "the segment has no header"))
        }
    }
}

/// Opens a file and reads its segment header. `buffer` is scratch space.
fn open_segment(
    directory: &LogDirectory<'_>,
    sequence: u64,
    buffer: &mut Vec<u8>,
) -> Result<OpenedFile, LogOpenError> {
    let file = directory.open_file(sequence)?;
    let path = file.path.clone();
    let read_error = |e| FileError::new("read", &path, e);
    let seed = directory.crc_seed;
    let mut scanner = FrameScanner::new(&*file.handle, sequence, seed, std::mem::take(buffer))
        .map_err(read_error)?;
    let first_frame = match scanner.next_frame().map_err(read_error)? {
        NextFrame::Valid(first_frame) => first_frame,
        NextFrame::Invalid(LogFrameError::Version(found)) => {
            return Err(directory.newer_version_error(&path, found));
        }
        found @ (NextFrame::Missing | NextFrame::Invalid(_)) => {
            check_may_cut(directory, &path, &mut scanner, found)?;
            if file.bytes < SEGMENT_BYTES_MIN {
                let what = "the file was truncated, it is shorter than any segment";
                return Err(directory.corrupt_error(&path, file.bytes, what));
            }
            *buffer = scanner.into_buffer();
            return Ok(OpenedFile::WithoutHeader(file));
        }
    };
    let header = segment_header::decode(scanner.records())
        .map_err(|error| directory.corrupt_error(&path, 0, error.to_string()))?;
    let first_frame_crc = scanner.previous_crc().unwrap_or_default();
    *buffer = scanner.into_buffer();
    if header.disk_id != directory.disk_id {
        return Err(LogOpenError::DiskId { dir: directory.dir.to_path_buf() });
    }
    if header.segment_bytes < file.bytes {
        let what =
            format!("the file is longer than the {} bytes in its header", header.segment_bytes);
        return Err(directory.corrupt_error(&path, header.segment_bytes, what));
    }
    Ok(OpenedFile::Segment(FoundSegment { file, first_frame, first_frame_crc, header }))
}
