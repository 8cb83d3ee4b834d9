//! Step 4: finds the end of the log. Step 6 cuts off a torn frame that a crash has left there.
//!
//! The log ends in the newest segment, at the first place without a valid frame. There are three
//! cases:
//!
//! - *Nothing*, or a frame from an earlier use of the file: the log is complete.
//! - *A torn frame*: a crash interrupted the last write. No callback has reported the records of
//!   this frame as durable, so recovery ignores them. The frame stays in the file, and the log
//!   continues in the next segment.
//! - *Corruption*: a later frame states that data at this place was durable. Opening the log then
//!   fails, because a cut would lose acknowledged records.

use std::path::Path;

use super::super::error::{FileError, LogOpenError};
use super::super::frame::scanner::{FrameScanner, NextFrame};
use super::super::frame::{FrameHeader, HeaderProbe, LogPlace};
use super::directory::LogDirectory;

/// Where the valid frames of a segment end.
#[derive(Clone, Debug)]
pub(super) struct LogEnd {
    pub(super) offset: u64,
    /// Offset and header of the last frame.
    pub(super) last_frame: (u64, FrameHeader),
    pub(super) last_frame_crc: u32,
    /// Whether a torn frame follows.
    pub(super) is_torn: bool,
}

/// Why the log must not be cut at the scanner's offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CutObstacle {
    /// A later frame has a version that this build cannot read, so it is unknown what that frame
    /// confirms.
    NewerVersion(u8),
    /// The frame at `frame_offset` states that everything before `durable_until` was durable.
    Durable { frame_offset: u64, durable_until: LogPlace },
}

/// Checks that the log ends at the scanner's offset, and returns whether a torn frame starts there.
/// `found` is what the scanner found instead of a valid frame.
pub(super) fn check_log_end(
    directory: &LogDirectory<'_>,
    path: &Path,
    scanner: &mut FrameScanner<'_>,
    found: NextFrame,
) -> Result<bool, LogOpenError> {
    if let Err(damage) = check_may_cut(directory, path, scanner, found) {
        // A writer may have added this frame and the later one since the scanner looked.
        let has_grown = directory.may_grow
            && scanner.has_new_frame().map_err(|e| FileError::new("read", path, e))?;
        if !has_grown {
            return Err(damage);
        }
    }
    Ok(matches!(found, NextFrame::Invalid(_)))
}

/// Fails if a later frame confirms that the data at the scanner's offset was durable. `found` is
/// what the scanner found at that offset.
pub(super) fn check_may_cut(
    directory: &LogDirectory<'_>,
    path: &Path,
    scanner: &mut FrameScanner<'_>,
    found: NextFrame,
) -> Result<(), LogOpenError> {
    let obstacle = find_cut_obstacle(scanner).map_err(|e| FileError::new("read", path, e))?;
    match obstacle {
        None => Ok(()),
        Some(CutObstacle::NewerVersion(version)) => {
            Err(directory.newer_version_error(path, version))
        }
        Some(CutObstacle::Durable { frame_offset, durable_until }) => {
            let damage = match found {
                NextFrame::Invalid(error) => error.to_string(),
                _ => "there is no frame".to_owned(),
            };
            let what = format!(
                "{damage}, but the frame at offset {frame_offset} states that everything before \
                 offset {} was durable",
                durable_until.offset
            );
            Err(directory.corrupt_error(path, scanner.offset(), what))
        }
    }
}

/// Searches for a later frame that forbids a cut at the scanner's offset. A frame is written only
/// after the sync of the previous one. If a later frame states that the data at this offset was
/// durable, the damage there is not an interrupted write.
fn find_cut_obstacle(scanner: &mut FrameScanner<'_>) -> std::io::Result<Option<CutObstacle>> {
    let cut = LogPlace { segment: scanner.segment(), offset: scanner.offset() };
    scanner.probe_later_blocks(|frame_offset, probe| match probe {
        HeaderProbe::NewerVersion(version) => Some(CutObstacle::NewerVersion(version)),
        HeaderProbe::Valid(FrameHeader { place, durable_until, .. }, _)
            if place == (LogPlace { segment: cut.segment, offset: frame_offset })
                && durable_until > cut =>
        {
            Some(CutObstacle::Durable { frame_offset, durable_until })
        }
        _ => None,
    })
}
