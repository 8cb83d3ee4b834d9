//! Writes frames to the disk by one of two methods. A direct write bypasses the page cache, and
//! writes and syncs in one request. A buffered write goes through the page cache, and a sync
//! follows.
//!
//! A direct write takes half the processor time, because nothing is copied into the page cache. But
//! later reads of the data must access the disk. Which method is faster depends on the disk and the
//! file system. [`WriteMethod::Auto`] therefore measures both when a log is opened, in the unused
//! part of the newest segment.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::error::FileError;
use super::frame::FrameBuffer;
use super::limits::{
    METHOD_CONFIRMATION_FACTOR, METHOD_TRIAL_BYTES, METHOD_TRIAL_MS, METHOD_TRIALS,
};
use super::options::{LogOptions, WriteMethod, WriterMode};
use super::segment::SegmentFile;
use crate::fs::{FileHandle, Files, OpenMode, lacks_descriptors};
use crate::planted;

/// The handle through which the frames of a segment are written.
pub(super) struct SegmentOutput {
    handle: Arc<dyn FileHandle>,
    pub(super) is_direct: bool,
}

impl SegmentOutput {
    fn buffered(segment: &SegmentFile) -> Self {
        Self { handle: segment.handle.clone(), is_direct: false }
    }

    /// Opens the file for direct writes if `wants_direct` is set and the file system supports them.
    /// Otherwise uses the handle of `segment`.
    pub(super) fn open(
        files: &dyn Files,
        segment: &SegmentFile,
        wants_direct: bool,
    ) -> Result<Self, FileError> {
        let buffered = Self::buffered(segment);
        if !wants_direct {
            return Ok(buffered);
        }
        let direct = open_direct(files, &segment.path);
        let direct = direct.map_err(|e| FileError::new("open", &segment.path, e))?;
        Ok(direct.map_or(buffered, |handle| Self { handle, is_direct: true }))
    }

    /// Writes and syncs a frame. Returns how long that took.
    pub(super) fn write(
        &self,
        segment: &SegmentFile,
        frame: &FrameBuffer,
        offset: u64,
    ) -> Result<Duration, FileError> {
        match self.write_by_own_method(segment, frame, offset) {
            Err(fault) if self.is_direct && is_direct_write_refused(&fault.error) => {
                Self::buffered(segment).write_by_own_method(segment, frame, offset)
            }
            written => written,
        }
    }

    fn write_by_own_method(
        &self,
        segment: &SegmentFile,
        frame: &FrameBuffer,
        offset: u64,
    ) -> Result<Duration, FileError> {
        let started = now();
        let written = if planted::SKIPPED_SYNC.is_planted() {
            self.handle.write_at(frame.bytes(), offset)
        } else {
            self.handle.write_durable(frame.bytes(), offset)
        };
        written.map_err(|e| FileError::new("write or sync", &segment.path, e))?;
        Ok(elapsed(started))
    }
}

/// Some file systems open a file for direct writes, but refuse the writes. Nothing is written then,
/// so a buffered write may follow.
pub(super) fn is_direct_write_refused(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidInput
}

/// Returns `None` if the file system has no direct writes, or the process no descriptor to spare.
pub(super) fn open_direct(
    files: &dyn Files,
    path: &Path,
) -> io::Result<Option<Arc<dyn FileHandle>>> {
    match files.open(path, OpenMode::WriteDirect) {
        Err(e) if e.kind() == io::ErrorKind::InvalidInput || lacks_descriptors(&e) => Ok(None),
        opened => opened.map(Some),
    }
}

/// Decides whether the log uses direct writes. `unused_from` is the offset of the first unused byte
/// in the newest segment.
pub(super) fn should_write_directly(
    files: &dyn Files,
    options: &LogOptions,
    newest: &SegmentFile,
    unused_from: u64,
) -> Result<bool, FileError> {
    match (options.method, options.writer) {
        (WriteMethod::Buffered, _) => Ok(false),
        // The result of a simulation must not depend on measured time.
        (WriteMethod::Direct, _) | (WriteMethod::Auto, WriterMode::Stepped) => {
            Ok(SegmentOutput::open(files, newest, true)?.is_direct)
        }
        (WriteMethod::Auto, WriterMode::Thread) => {
            is_direct_writing_better(files, newest, unused_from)
        }
    }
}

/// Measures both methods by writing zeros. Returns true unless buffered writes are clearly faster.
/// If the segment has too little space for the measurement,
/// returns whether the file system supports direct writes.
fn is_direct_writing_better(
    files: &dyn Files,
    newest: &SegmentFile,
    unused_from: u64,
) -> Result<bool, FileError> {
    let direct = SegmentOutput::open(files, newest, true)?;
    let room = newest.bytes.saturating_sub(unused_from);
    if !direct.is_direct || room < (2 * METHOD_TRIALS as u64 + 1) * METHOD_TRIAL_BYTES as u64 {
        return Ok(direct.is_direct);
    }
    let buffered = SegmentOutput::buffered(newest);
    let mut zeros = FrameBuffer::default();
    zeros.clear(METHOD_TRIAL_BYTES);
    zeros.resize(METHOD_TRIAL_BYTES);
    let time_write = |output: &SegmentOutput, place: usize| {
        output.write_by_own_method(
            newest,
            &zeros,
            unused_from + (place * METHOD_TRIAL_BYTES) as u64,
        )
    };
    // The first write after opening has extra costs, so its time is not counted.
    time_write(&buffered, 0)?;
    let started = now();
    let mut direct_times = Vec::new();
    let mut buffered_times = Vec::new();
    while needs_further_trial(&direct_times, &buffered_times, elapsed(started)) {
        let place = 1 + 2 * (direct_times.len() % METHOD_TRIALS);
        match time_write(&direct, place) {
            Ok(time) => direct_times.push(time),
            Err(e) if is_direct_write_refused(&e.error) => return Ok(false),
            Err(e) => return Err(e),
        }
        buffered_times.push(time_write(&buffered, place + 1)?);
    }
    Ok(prefers_direct(&direct_times, &buffered_times))
}

/// On a busy machine, all of a few direct writes may be delayed. So buffered writes have to stay
/// ahead for many more trials.
fn needs_further_trial(direct: &[Duration], buffered: &[Duration], spent: Duration) -> bool {
    let factor = if prefers_direct(direct, buffered) { 1 } else { METHOD_CONFIRMATION_FACTOR };
    let has_time = spent <= Duration::from_millis(METHOD_TRIAL_MS) * factor;
    direct.len() < 2 || (has_time && direct.len() < METHOD_TRIALS * factor as usize)
}

/// Compares the fastest write of each method, because other processes can only make a write slower.
/// A direct write takes half the processor time, so it may take a quarter longer.
fn prefers_direct(direct: &[Duration], buffered: &[Duration]) -> bool {
    let fastest = |times: &[Duration]| times.iter().min().copied().unwrap_or_default();
    fastest(direct) * 4 <= fastest(buffered) * 5
}

#[expect(
    clippy::disallowed_methods,
    reason = "measures the disk; no replicated state depends on it"
)]
fn now() -> Instant {
    Instant::now()
}

#[expect(
    clippy::disallowed_methods,
    reason = "measures the disk; no replicated state depends on it"
)]
fn elapsed(started: Instant) -> Duration {
    started.elapsed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_machine_does_not_change_the_choice_of_the_method() {
        let us = |times: [u64; 5]| times.map(Duration::from_micros);
        let buffered = us([115, 120, 118, 3_000, 125]);
        assert!(prefers_direct(&us([4_000, 80, 2_500, 900, 6_000]), &buffered));
        assert!(!prefers_direct(&us([400, 420, 410, 390, 405]), &buffered));
    }

    #[test]
    fn a_few_delayed_direct_writes_do_not_end_the_trials() {
        let quick = [Duration::from_micros(120); METHOD_TRIALS];
        let delayed = [Duration::from_millis(9); METHOD_TRIALS];
        let spent = Duration::from_millis(METHOD_TRIAL_MS + 1);
        assert!(needs_further_trial(&delayed, &quick, spent));
        assert!(!needs_further_trial(&quick, &quick, Duration::ZERO));
        assert!(!needs_further_trial(&delayed, &quick, spent * METHOD_CONFIRMATION_FACTOR));
    }
}
