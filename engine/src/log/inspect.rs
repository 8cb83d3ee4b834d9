//! Inspects the log in a directory offline: every segment, frame and record.
//!
//! The inspection also works if the log cannot be opened. The report then contains the reason and
//! the damaged places. The inspection takes no lock and changes nothing. If the log is in use, the
//! report may mix an older and a newer state.
//!
//! ```
//! use std::sync::Arc;
//! use switchboard_engine::internal::fs::RealFiles;
//! use switchboard_engine::{LogOptions, internal::log::{Log, inspect}};
//!
//! # let dir = tempfile::tempdir()?;
//! # let options = LogOptions { segment_bytes: 64 * 1024, ..LogOptions::default() };
//! drop(Log::open(Arc::new(RealFiles), dir.path(), options)?);
//! let report = inspect::inspect(&RealFiles, dir.path())?;
//! assert!(report.refused.is_none());
//! assert_eq!(report.segments[0].sequence, 1);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! This module also has the checks of the log that `scrub` runs on a data directory.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use super::{
    FileError, GroupState,
    error::LogOpenError,
    frame::{
        FRAME_HEADER_BYTES, FrameHeader, FrameKind, HeaderProbe, LogPlace, crc_seed,
        scanner::{FrameScanner, NextFrame},
    },
    limits::RECORD_HEADER_BYTES,
    record::{RawRecord, RecordKind, read_field},
    recovery::{LogDirectory, read_disk_id, recover},
    segment::{file_name, list_sequences},
    segment_header::{self, SegmentHeader},
};
use crate::{
    fs::{Files, OpenMode},
    log::{GroupId, LogId},
};

/// The content of a log directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogReport {
    /// The disk id, from its file or from a segment.
    pub disk_id: Option<[u8; 16]>,
    /// All segment files, by ascending sequence.
    pub segments: Vec<SegmentReport>,
    /// The state of each group; empty if the log cannot be opened.
    pub groups: Vec<(GroupId, GroupState)>,
    /// Why the log cannot be opened. `None` if it can be opened.
    pub refused: Option<String>,
}

/// The content of a segment file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentReport {
    /// Sequence number of the segment.
    pub sequence: u64,
    /// Name of the file.
    pub file: String,
    /// Size of the file in bytes.
    pub bytes: u64,
    /// Whether the file starts with a segment header. A file without a header is being prepared, or
    /// is damaged.
    pub has_header: bool,
    /// Valid frames, including the segment header.
    pub frames: u64,
    /// Number of records in the valid frames, not counting the segment header.
    pub records: u64,
    /// Offset at which the last valid frame ends.
    pub used_bytes: u64,
    /// Everything before this place was durable, according to the frames of this segment.
    pub durable: LogPlace,
    /// The damage found. In the newest segment, this may be just a frame that a crash has torn.
    pub problems: Vec<Problem>,
}

/// A damaged place in a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Offset in bytes.
    pub offset: u64,
    /// What is wrong there.
    pub what: String,
    /// Whether a later frame confirms that the damaged data had been synced.
    pub was_durable: bool,
}

/// A valid frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FrameReport {
    /// Where the frame starts.
    pub place: LogPlace,
    /// Whether the frame is the segment header.
    pub is_header: bool,
    /// Size in bytes, with padding.
    pub bytes: u64,
    /// The frame states that everything before this place was durable.
    pub durable: LogPlace,
    /// The records in the frame.
    pub records: Vec<RecordReport>,
}

/// A record of a frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordReport {
    /// Offset in the segment.
    pub offset: u64,
    /// `entry`, `vote`, `committed`, `truncate`, `purge`, `checkpoint` or `drop`; in a segment
    /// header `origin` or `group-state`.
    pub kind: &'static str,
    /// The group.
    pub group: GroupId,
    /// The group's `GroupState::life` when the record was appended.
    pub life: u32,
    /// The log id in the record, if its kind has one.
    pub log_id: Option<LogId>,
    /// Bytes of the payload.
    pub payload_bytes: u32,
}

/// Inspects the whole log.
pub fn inspect(files: &dyn Files, dir: &Path) -> Result<LogReport, FileError> {
    let disk_id = find_disk_id(files, dir)?;
    let mut segments = Vec::new();
    for sequence in list_sequences(files, dir)? {
        segments.push(scan_segment(files, dir, sequence, disk_id, None)?);
    }
    let mut report = LogReport { disk_id, segments, groups: Vec::new(), refused: None };
    if let Err(error) = read_disk_id(files, dir) {
        report.refused = Some(error.to_string());
    } else if let Some(disk_id) = disk_id {
        match recover(&LogDirectory::new(files, dir, disk_id).read_only()) {
            Ok(log) => {
                let groups = log.index.groups().map(|(id, group)| (id, group.state.clone()));
                report.groups = groups.collect();
            }
            Err(error) => report.refused = Some(error.to_string()),
        }
    }
    Ok(report)
}

/// Calls `visit` for each valid frame, in order. `sequence` selects one segment, `None` selects
/// all. Damaged frames are skipped, and listed in the reports of their segments.
pub fn frames(
    files: &dyn Files,
    dir: &Path,
    sequence: Option<u64>,
    visit: &mut dyn FnMut(FrameReport),
) -> Result<Vec<SegmentReport>, FileError> {
    let disk_id = find_disk_id(files, dir)?;
    let mut sequences = list_sequences(files, dir)?;
    sequences.retain(|found| sequence.is_none_or(|requested| requested == *found));
    let scan = |sequence| scan_segment(files, dir, sequence, disk_id, Some(visit));
    sequences.into_iter().map(scan).collect()
}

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

/// Reads the disk id from the disk id file, or else from the first valid segment header.
fn find_disk_id(files: &dyn Files, dir: &Path) -> Result<Option<[u8; 16]>, FileError> {
    if let Ok(Some(id)) = read_disk_id(files, dir) {
        return Ok(Some(id));
    }
    let sequences = list_sequences(files, dir)?;
    Ok(sequences.into_iter().find_map(|sequence| disk_id_in_segment(files, dir, sequence)))
}

/// Reads the disk id in a segment header. The disk id seeds the CRC of the header, so a correct CRC
/// proves that the disk id is correct too.
fn disk_id_in_segment(files: &dyn Files, dir: &Path, sequence: u64) -> Option<[u8; 16]> {
    let file = files.open(&dir.join(file_name(sequence)), OpenMode::Read).ok()?;
    let mut bytes = [0; FRAME_HEADER_BYTES + RECORD_HEADER_BYTES + 16];
    file.read_at(&mut bytes, 0).ok()?;
    let disk_id = read_field(&bytes, FRAME_HEADER_BYTES + RECORD_HEADER_BYTES);
    let probe = FrameHeader::probe(&bytes, sequence, crc_seed(&disk_id));
    matches!(probe, HeaderProbe::Valid(..)).then_some(disk_id)
}

fn scan_segment(
    files: &dyn Files,
    dir: &Path,
    sequence: u64,
    disk_id: Option<[u8; 16]>,
    mut visit: Option<&mut dyn FnMut(FrameReport)>,
) -> Result<SegmentReport, FileError> {
    let name = file_name(sequence);
    let path = dir.join(&name);
    let read_error = |e| FileError::new("read", &path, e);
    let file = files.open(&path, OpenMode::Read).map_err(read_error)?;
    let seed = crc_seed(&disk_id.unwrap_or_default());
    let mut scanner = FrameScanner::new(&*file, sequence, seed, Vec::new()).map_err(read_error)?;
    let mut report = SegmentReport {
        sequence,
        file: name,
        bytes: file.size().map_err(read_error)?,
        has_header: false,
        frames: 0,
        records: 0,
        used_bytes: 0,
        durable: LogPlace::default(),
        problems: Vec::new(),
    };
    loop {
        let offset = scanner.offset();
        let found = scanner.next_frame().map_err(read_error)?;
        if let NextFrame::Valid(header) = found {
            report.add_frame(&header, scanner.offset());
            if let Some(visit) = &mut visit {
                visit(build_frame_report(&header, scanner.records()));
            }
            continue;
        }
        let next = scanner.find_later_header().map_err(read_error)?;
        let damage = match found {
            NextFrame::Invalid(error) => Some(error.to_string()),
            // Without a later frame, this is the end of the segment.
            _ => next.map(|_| "there is no frame".to_owned()),
        };
        if let Some(what) = damage {
            let place = LogPlace { segment: sequence, offset };
            let was_durable = next.is_some_and(|(_, header)| header.durable_until > place);
            report.problems.push(Problem { offset, what, was_durable });
        }
        match next {
            Some((next_offset, _)) => scanner.skip_to(next_offset),
            None => return Ok(report),
        }
    }
}

impl SegmentReport {
    fn add_frame(&mut self, header: &FrameHeader, end: u64) {
        self.frames += 1;
        match header.kind {
            FrameKind::SegmentHeader => self.has_header = true,
            FrameKind::Records => self.records += u64::from(header.record_count),
        }
        self.used_bytes = end;
        self.durable = self.durable.max(header.durable_until);
    }
}

fn build_frame_report(header: &FrameHeader, mut records: &[u8]) -> FrameReport {
    let mut reports = Vec::new();
    let mut offset = header.place.offset.saturating_add(FRAME_HEADER_BYTES as u64);
    // The scanner has checked the records, so the loop ends only after the last one.
    while let Ok((record, rest)) = RawRecord::split_first_unchecked(records) {
        records = rest;
        reports.push(build_record_report(offset, &record));
        offset = offset.saturating_add(record.encoded_len());
    }
    FrameReport {
        place: header.place,
        is_header: header.kind == FrameKind::SegmentHeader,
        bytes: header.frame_bytes(),
        durable: header.durable_until,
        records: reports,
    }
}

fn build_record_report(offset: u64, record: &RawRecord<'_>) -> RecordReport {
    let header = record.header;
    let kind = RecordKind::from_byte(header.kind);
    let has_log_id = match kind {
        Some(RecordKind::Vote | RecordKind::Drop | RecordKind::Origin | RecordKind::GroupState) => {
            false
        }
        Some(RecordKind::Truncate) => header.detail != 0,
        _ => true,
    };
    RecordReport {
        offset,
        kind: kind.map_or("unknown", RecordKind::name),
        group: header.group,
        life: header.life,
        log_id: has_log_id.then_some(header.id),
        payload_bytes: header.payload_bytes,
    }
}
