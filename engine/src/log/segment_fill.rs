//! Fills the file of a segment with zeros.
//!
//! Later writes then need no change to the file's size or block allocation. This halves the cost of
//! a sync. Direct writes keep the zeros out of the page cache.

use std::io;

use memmap2::MmapMut;

use super::limits::{FILL_BYTES, PACED_FILL_BYTES};
use super::segment::SegmentFile;
use super::segment_output::open_direct;
use crate::fs::Files;

/// The zeros are durable when this returns. It gives up once `is_stopped` returns true. If
/// `pause_for_commits` returns true, the next part is small, because a commit waits for a whole part.
pub(super) fn fill_with_zeros(
    files: &dyn Files,
    file: &SegmentFile,
    is_stopped: impl Fn() -> bool,
    pause_for_commits: impl Fn() -> bool,
) -> io::Result<()> {
    let chunk = usize::try_from(file.bytes).unwrap_or(FILL_BYTES).min(FILL_BYTES);
    // Pages that are only read take no memory.
    let zeros = MmapMut::map_anon(chunk)?;
    let output = open_direct(files, &file.path)?.unwrap_or_else(|| file.handle.clone());
    let mut offset = 0;
    while offset < file.bytes {
        if is_stopped() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        let mut left = usize::try_from(file.bytes - offset).unwrap_or(chunk).min(chunk);
        if pause_for_commits() {
            left = left.min(PACED_FILL_BYTES);
        }
        output.write_durable(zeros.get(..left).unwrap_or_default(), offset)?;
        offset += left as u64;
    }
    Ok(())
}
