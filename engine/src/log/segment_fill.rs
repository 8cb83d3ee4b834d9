//! Fills the file of a segment with zeros.
//!
//! Later writes then need no change to the file's size or block allocation. This halves the cost of
//! a sync. Direct writes keep the zeros out of the page cache.
//!
//! The zeros share the disk with commits. So while the log is in use, they are written in small
//! parts, and only a little faster than the active segment fills.

use std::io;

use memmap2::MmapMut;

use super::limits::{FILL_BYTES, PACED_FILL_BYTES, PACED_FILL_LAG_PERCENT_MAX};
use super::segment::SegmentFile;
use super::segment_output::{is_direct_write_refused, open_direct};
use crate::fs::Files;

/// How fast a new segment is filled with zeros.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FillPace {
    /// A small part, after a pause.
    Slow,
    /// A small part, without a pause.
    Steady,
    /// A large part. A commit may have to wait for all of it.
    Full,
}

impl FillPace {
    /// The pace at which the next segment is ready before the active one is full.
    pub(super) fn for_progress(filled_percent: u64, active_percent: u64) -> Self {
        let due_percent = active_percent * 3 / 2;
        match due_percent.saturating_sub(filled_percent) {
            0 => Self::Slow,
            1..=PACED_FILL_LAG_PERCENT_MAX => Self::Steady,
            _ => Self::Full,
        }
    }
}

/// The zeros are durable when this returns. It gives up once `is_stopped` returns true.
/// `take_turn` gets the percentage that is filled, and makes the pause before the next part.
pub(super) fn fill_with_zeros(
    files: &dyn Files,
    file: &SegmentFile,
    is_stopped: impl Fn() -> bool,
    take_turn: impl Fn(u64) -> FillPace,
) -> io::Result<()> {
    let chunk = usize::try_from(file.bytes).unwrap_or(FILL_BYTES).min(FILL_BYTES);
    // Pages that are only read take no memory.
    let zeros = MmapMut::map_anon(chunk)?;
    let mut direct = open_direct(files, &file.path)?;
    let mut offset = 0;
    while offset < file.bytes {
        if is_stopped() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        let mut left = usize::try_from(file.bytes - offset).unwrap_or(chunk).min(chunk);
        if take_turn(offset * 100 / file.bytes) != FillPace::Full {
            left = left.min(PACED_FILL_BYTES);
        }
        let output = direct.as_ref().unwrap_or(&file.handle);
        match output.write_durable(zeros.get(..left).unwrap_or_default(), offset) {
            Ok(()) => offset += left as u64,
            Err(error) if direct.is_some() && is_direct_write_refused(&error) => direct = None,
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_zeros_hurry_only_when_they_fall_behind_the_active_segment() {
        use FillPace::{Full, Slow, Steady};
        let paces = [0, 20, 30, 60].map(|active| FillPace::for_progress(30, active));
        assert_eq!(paces, [Slow, Slow, Steady, Full]);
        assert_eq!(FillPace::for_progress(99, 90), Full);
    }
}
