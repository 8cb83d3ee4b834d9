//! The log checks that `scrub` runs on a data directory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::super::error::{FileError, LogOpenError};
use super::super::frame::scanner::{FrameScanner, NextFrame};
use super::super::frame::{FrameHeader, LogPlace, crc_seed};
use super::super::recovery::{LogDirectory, read_disk_id, recover};
use super::super::segment::{file_name, list_sequences};
use super::super::segment_header::{self, SegmentHeader};
use super::scan::{find_disk_id, scan_segment};
use crate::GroupId;
use crate::fs::{Files, OpenMode};

/// Lists the sequence number and name of each segment file, in ascending order.
pub(crate) fn list_segments(
    files: &dyn Files,
    dir: &Path,
) -> Result<Vec<(u64, String)>, FileError> {
    let sequences = list_sequences(files, dir)?;
    Ok(sequences.into_iter().map(|sequence| (sequence, file_name(sequence))).collect())
}

/// Lists the groups that appear in any valid segment header.
pub(crate) fn list_groups(files: &dyn Files, dir: &Path) -> Result<Vec<GroupId>, FileError> {
    let mut groups = BTreeSet::new();
    for (_, header) in read_segment_headers(files, dir)? {
        groups.extend(header.groups.into_keys());
    }
    Ok(groups.into_iter().collect())
}

/// Reads where each sealed segment ends. The next segment's header stores this offset.
pub(crate) fn read_segment_ends(
    files: &dyn Files,
    dir: &Path,
) -> Result<BTreeMap<u64, u64>, FileError> {
    let ends = read_segment_headers(files, dir)?.into_iter().filter_map(|(first_frame, _)| {
        let LogPlace { segment, offset } = first_frame.durable_until;
        (segment.checked_add(1) == Some(first_frame.place.segment)).then_some((segment, offset))
    });
    Ok(ends.collect())
}

fn read_segment_headers(
    files: &dyn Files,
    dir: &Path,
) -> Result<Vec<(FrameHeader, SegmentHeader)>, FileError> {
    let seed = crc_seed(&find_disk_id(files, dir)?.unwrap_or_default());
    let mut headers = Vec::new();
    for sequence in list_sequences(files, dir)? {
        let path = dir.join(file_name(sequence));
        let read_error = |e| FileError::new("read", &path, e);
        let file = files.open(&path, OpenMode::Read).map_err(read_error)?;
        let mut scanner =
            FrameScanner::new(&*file, sequence, seed, Vec::new()).map_err(read_error)?;
        if let NextFrame::Valid(first_frame) = scanner.next_frame().map_err(read_error)?
            && let Ok(header) = segment_header::decode(scanner.records())
        {
            headers.push((first_frame, header));
        }
    }
    Ok(headers)
}

/// Checks a segment, and returns the offset and a description of each fault. A torn frame at the
/// end of the log is not damage. `ends` comes from [`read_segment_ends`].
pub(crate) fn check_segment(
    files: &dyn Files,
    dir: &Path,
    sequence: u64,
    ends: &BTreeMap<u64, u64>,
) -> Result<Vec<(u64, String)>, FileError> {
    let report = scan_segment(files, dir, sequence, find_disk_id(files, dir)?, None)?;
    let end = ends.get(&sequence).copied().unwrap_or(0);
    let mut damage: Vec<(u64, String)> = Vec::new();
    for problem in report.problems {
        if problem.was_durable || problem.offset < end {
            damage.push((problem.offset, problem.what));
        }
    }
    if damage.is_empty() && report.used_bytes < end {
        damage.push((report.used_bytes, "a durable frame is missing".to_owned()));
    }
    Ok(damage)
}

/// Runs recovery without writing, and returns the error that would prevent opening the log, if any.
pub(crate) fn find_open_error(files: &dyn Files, dir: &Path) -> Option<LogOpenError> {
    match read_disk_id(files, dir) {
        Err(error) => Some(error),
        Ok(Some(id)) => {
            recover(&LogDirectory::new(files, dir, id).read_only().with_threads()).err()
        }
        Ok(None) => None,
    }
}
