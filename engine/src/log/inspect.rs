//! Inspects the log in a directory offline: every segment, frame and record.
//!
//! The inspection also works if the log cannot be opened. The report then contains the reason and
//! the damaged places. The inspection takes no lock and changes nothing. If the log is in use, the
//! report may mix an older and a newer state.
//!
//! ```
//! use std::sync::Arc;
//! use switchboard_engine::fs::RealFiles;
//! use switchboard_engine::log::{Log, LogOptions, inspect};
//!
//! # let dir = tempfile::tempdir()?;
//! # let options = LogOptions { segment_bytes: 64 * 1024, ..LogOptions::default() };
//! drop(Log::open(Arc::new(RealFiles), dir.path(), options)?);
//! let report = inspect::inspect(&RealFiles, dir.path())?;
//! assert!(report.refused.is_none());
//! assert_eq!(report.segments[0].sequence, 1);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod scan;
mod scrub;

use std::path::Path;

pub(crate) use scrub::{
    check_segment, find_open_error, list_groups, list_segments, read_segment_ends,
};

use self::scan::{find_disk_id, scan_segment};
use super::frame::LogPlace;
use super::recovery::{LogDirectory, read_disk_id, recover};
use super::segment::list_sequences;
use super::{FileError, GroupState};
use crate::fs::Files;
use crate::{GroupId, LogId};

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
