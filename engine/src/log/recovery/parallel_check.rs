//! Step 3 on several threads. All of them check segments, and one of them also replays the checked
//! segments in order.

use std::collections::BTreeMap;
use std::thread;

use parking_lot::{Condvar, Mutex};

use super::super::error::LogOpenError;
use super::super::limits::RECOVERY_AHEAD_MAX;
use super::directory::LogDirectory;
use super::frames::{SegmentRecords, check_segment};
use super::segments::FoundSegment;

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
