//! Step 3: checks the frames of a segment and collects their records.
//!
//! Segments can be checked independently, because each one's end is stored in the next segment's
//! header. The meaning of records depends on earlier segments, so [`replay`](super::replay) applies
//! them later, in order.
//!
//! Several threads check segments, and one of them also replays the checked segments in order.

use std::{collections::BTreeMap, path::Path, thread};

use parking_lot::{Condvar, Mutex};

use super::{
    super::{
        error::{FileError, LogOpenError},
        frame::{
            FRAME_HEADER_BYTES, FrameHeader, FrameKind,
            scanner::{FrameScanner, LogFrameError, NextFrame},
        },
        limits::RECOVERY_AHEAD_MAX,
        record::{GroupChange, RawRecord, RecordError},
    },
    directory::LogDirectory,
    segments::FoundSegment,
    torn_tail::{LogEnd, check_log_end},
};
use crate::log::{GroupId, LogId};

/// The records of a segment. Their CRCs and fields are valid, but they may contradict the records
/// of older segments.
pub(super) struct SegmentRecords {
    pub(super) runs: Vec<RecordRun>,
    /// Offset and payload length of the entries in all runs, in order.
    pub(super) entries: Vec<(u32, u32)>,
    /// Where the segment ends.
    pub(super) end: LogEnd,
}

/// Consecutive entries are collected as one run, so that each entry takes only eight bytes.
pub(super) enum RecordRun {
    /// Consecutive entries of one group, life and term.
    Entries { group: GroupId, life: u32, first: LogId, count: usize },
    /// A record that is not an entry.
    Other { group: GroupId, life: u32, change: GroupChange, offset: u32 },
}

/// Checks the frames of a segment. `next` is the segment after it, `None` for the newest one.
/// `buffer` is scratch space.
fn check_segment(
    directory: &LogDirectory<'_>,
    segment: &FoundSegment,
    next: Option<&FoundSegment>,
    buffer: &mut Vec<u8>,
) -> Result<SegmentRecords, LogOpenError> {
    let file = &segment.file;
    let seed = directory.crc_seed;
    let buffer_memory = std::mem::take(buffer);
    let mut scanner = FrameScanner::new(&*file.handle, file.sequence, seed, buffer_memory)
        .map_err(|e| FileError::new("read", &file.path, e))?;
    let mut records = SegmentRecords {
        runs: Vec::new(),
        entries: Vec::new(),
        end: LogEnd {
            offset: 0,
            last_frame: (0, segment.first_frame),
            last_frame_crc: segment.first_frame_crc,
            is_torn: false,
        },
    };
    match next {
        Some(next) => {
            let end = next.first_frame.durable_until;
            if end.segment != file.sequence {
                let what = "the header of the next segment does not continue this one";
                return Err(directory.corrupt_error(&file.path, 0, what));
            }
            records.read_until(end.offset, directory, &file.path, &mut scanner)?;
        }
        None => records.read_to_log_end(directory, &file.path, &mut scanner)?,
    }
    records.end.offset = scanner.offset();
    records.end.last_frame_crc = scanner.previous_crc().unwrap_or(segment.first_frame_crc);
    *buffer = scanner.into_buffer();
    Ok(records)
}

impl SegmentRecords {
    /// Reads a sealed segment. Everything before `end` was durable, so a missing or invalid frame
    /// is corruption.
    fn read_until(
        &mut self,
        end: u64,
        directory: &LogDirectory<'_>,
        path: &Path,
        scanner: &mut FrameScanner<'_>,
    ) -> Result<(), LogOpenError> {
        while scanner.offset() != end {
            let offset = scanner.offset();
            match scanner.next_frame().map_err(|e| FileError::new("read", path, e))? {
                NextFrame::Valid(header) if scanner.offset() <= end => {
                    self.add_frame(offset, &header, scanner.records()).map_err(|error| {
                        directory.corrupt_error(path, offset, error.to_string())
                    })?;
                }
                NextFrame::Invalid(LogFrameError::Version(found)) => {
                    return Err(directory.newer_version_error(path, found));
                }
                NextFrame::Invalid(error) => {
                    return Err(directory.corrupt_error(path, offset, error.to_string()));
                }
                NextFrame::Valid(_) | NextFrame::Missing => {
                    return Err(directory.corrupt_error(
                        path,
                        offset,
                        "a durable frame is missing",
                    ));
                }
            }
        }
        Ok(())
    }

    /// Reads the newest segment up to the first missing or invalid frame.
    fn read_to_log_end(
        &mut self,
        directory: &LogDirectory<'_>,
        path: &Path,
        scanner: &mut FrameScanner<'_>,
    ) -> Result<(), LogOpenError> {
        loop {
            let offset = scanner.offset();
            match scanner.next_frame().map_err(|e| FileError::new("read", path, e))? {
                NextFrame::Valid(header) => {
                    self.add_frame(offset, &header, scanner.records()).map_err(|error| {
                        directory.corrupt_error(path, offset, error.to_string())
                    })?;
                }
                NextFrame::Invalid(LogFrameError::Version(found)) => {
                    return Err(directory.newer_version_error(path, found));
                }
                found @ (NextFrame::Missing | NextFrame::Invalid(_)) => {
                    self.end.is_torn = check_log_end(directory, path, scanner, found)?;
                    return Ok(());
                }
            }
        }
    }

    /// Adds the records of a valid frame.
    fn add_frame(
        &mut self,
        frame_offset: u64,
        header: &FrameHeader,
        mut records: &[u8],
    ) -> Result<(), RecordError> {
        self.end.last_frame = (frame_offset, *header);
        if header.kind == FrameKind::SegmentHeader {
            return Ok(());
        }
        let mut offset = frame_offset.saturating_add(FRAME_HEADER_BYTES as u64);
        while !records.is_empty() {
            let (record, rest) = RawRecord::split_first_unchecked(records)?;
            records = rest;
            // `SEGMENT_BYTES_MAX` keeps every offset within 32 bits.
            let record_offset = u32::try_from(offset).unwrap_or(u32::MAX);
            offset += record.encoded_len();
            let group = record.header.group;
            let life = record.header.life;
            match record.decode_change()? {
                GroupChange::Entry { id, payload_bytes, .. } => {
                    self.entries.push((record_offset, payload_bytes));
                    self.add_entry_to_run(group, life, id);
                }
                change => {
                    self.runs.push(RecordRun::Other { group, life, change, offset: record_offset });
                }
            }
        }
        Ok(())
    }

    fn add_entry_to_run(&mut self, group: GroupId, life: u32, id: LogId) {
        if let Some(RecordRun::Entries { group: run_group, life: run_life, first, count }) =
            self.runs.last_mut()
            && (*run_group, *run_life, first.term) == (group, life, id.term)
            && first.index.checked_add(*count as u64) == Some(id.index)
        {
            *count += 1;
            return;
        }
        self.runs.push(RecordRun::Entries { group, life, first: id, count: 1 });
    }
}

/// Checks all segments, and calls `replay` for each of them, oldest first.
pub(super) fn check_in_order(
    directory: &LogDirectory<'_>,
    segments: &[&FoundSegment],
    replay: &mut dyn FnMut(&FoundSegment, &SegmentRecords) -> Result<(), LogOpenError>,
) -> Result<(), LogOpenError> {
    let threads = directory.threads.min(segments.len()).max(1);
    let check = ParallelCheck {
        directory,
        segments,
        ahead_max: threads + RECOVERY_AHEAD_MAX,
        progress: Mutex::default(),
        changed: Condvar::new(),
    };
    thread::scope(|scope| {
        for _ in 1..threads {
            scope.spawn(|| check.run_thread());
        }
        let result = check.replay_in_order(replay);
        check.progress.lock().is_stopped = true;
        check.changed.notify_all();
        result
    })
}

struct ParallelCheck<'a> {
    directory: &'a LogDirectory<'a>,
    /// Oldest first.
    segments: &'a [&'a FoundSegment],
    /// How many checked segments may wait for their replay.
    ahead_max: usize,
    progress: Mutex<CheckProgress>,
    changed: Condvar,
}

#[derive(Default)]
struct CheckProgress {
    /// Number of segments whose check has started.
    started: usize,
    replayed: usize,
    /// Checked segments that wait for their replay, by position in `segments`.
    checked: BTreeMap<usize, Result<SegmentRecords, LogOpenError>>,
    is_stopped: bool,
}

impl ParallelCheck<'_> {
    /// Worker loop: checks segments until none is left to start, or until the replay fails.
    fn run_thread(&self) {
        let mut buffer = Vec::new();
        let mut progress = self.progress.lock();
        while !progress.is_stopped && progress.started < self.segments.len() {
            let Some(position) = self.start_next(&mut progress) else {
                self.changed.wait(&mut progress);
                continue;
            };
            drop(progress);
            self.check(position, &mut buffer);
            progress = self.progress.lock();
        }
    }

    fn replay_in_order(
        &self,
        replay: &mut dyn FnMut(&FoundSegment, &SegmentRecords) -> Result<(), LogOpenError>,
    ) -> Result<(), LogOpenError> {
        let mut buffer = Vec::new();
        for (position, segment) in self.segments.iter().enumerate() {
            let records = self.wait_for(position, &mut buffer)?;
            replay(segment, &records)?;
            self.progress.lock().replayed += 1;
            self.changed.notify_all();
        }
        Ok(())
    }

    /// Waits until a segment has been checked, and returns its records. Checks other segments while
    /// it waits.
    fn wait_for(
        &self,
        position: usize,
        buffer: &mut Vec<u8>,
    ) -> Result<SegmentRecords, LogOpenError> {
        let mut progress = self.progress.lock();
        loop {
            if let Some(checked) = progress.checked.remove(&position) {
                return checked;
            }
            let Some(next) = self.start_next(&mut progress) else {
                self.changed.wait(&mut progress);
                continue;
            };
            drop(progress);
            self.check(next, buffer);
            progress = self.progress.lock();
        }
    }

    /// Returns the position of the next segment to check. Returns `None` if no segment is left, or
    /// if too many segments already wait for the replay.
    fn start_next(&self, progress: &mut CheckProgress) -> Option<usize> {
        let position = progress.started;
        let may_start = position < self.segments.len()
            && position < progress.replayed + self.ahead_max
            && !progress.is_stopped;
        progress.started += usize::from(may_start);
        may_start.then_some(position)
    }

    fn check(&self, position: usize, buffer: &mut Vec<u8>) {
        let Some(segment) = self.segments.get(position) else { return };
        let next = self.segments.get(position + 1).copied();
        let checked = check_segment(self.directory, segment, next, buffer);
        self.progress.lock().checked.insert(position, checked);
        self.changed.notify_all();
    }
}
