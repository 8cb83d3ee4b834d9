//! Step 5: applies the checked records, oldest segment first, and so rebuilds the index.
//!
//! Replay starts with the group states in the oldest segment header. Every later header must match
//! the group states that the replay has reached at that point.

use super::super::durable_groups::{DurableGroups, RecordOrderError};
use super::super::error::LogOpenError;
use super::super::index::LogIndex;
use super::super::segment_header::SegmentHeader;
use super::directory::LogDirectory;
use super::frames::{RecordRun, SegmentRecords};
use super::segments::FoundSegment;
use super::torn_tail::LogEnd;
use crate::log::LogId;

pub(super) struct LogReplay<'a> {
    directory: &'a LogDirectory<'a>,
    index: LogIndex,
    durable_groups: DurableGroups,
    /// The end of the last segment that was applied.
    end: Option<LogEnd>,
}

impl<'a> LogReplay<'a> {
    pub(super) fn new(directory: &'a LogDirectory<'a>, oldest: &SegmentHeader) -> Self {
        let mut index = LogIndex::default();
        let mut durable_groups = DurableGroups::default();
        for (group, state) in &oldest.groups {
            index.insert_group(*group, state.clone());
            durable_groups.insert(*group, state.clone());
        }
        Self { directory, index, durable_groups, end: None }
    }

    /// Applies the records of the next segment.
    pub(super) fn apply(
        &mut self,
        segment: &FoundSegment,
        records: &SegmentRecords,
    ) -> Result<(), LogOpenError> {
        let corrupt = |offset, what| self.directory.corrupt_error(&segment.file.path, offset, what);
        let states = segment.header.groups.iter().map(|(group, state)| (*group, state));
        if !self.durable_groups.states().eq(states) {
            let what = "the group states in the segment header contradict the records before it";
            return Err(corrupt(0, what.to_owned()));
        }
        if let Some(end) = &self.end
            && end.last_frame_crc != segment.first_frame.previous_crc
        {
            return Err(corrupt(0, "the segment does not continue the previous one".to_owned()));
        }
        apply_records(segment.file.sequence, records, &mut self.index, &mut self.durable_groups)
            .map_err(|(offset, error)| corrupt(offset, error.to_string()))?;
        self.end = Some(records.end.clone());
        Ok(())
    }

    pub(super) fn finish(self) -> Result<(LogIndex, DurableGroups, LogEnd), LogOpenError> {
        let end = self.end.ok_or_else(|| self.directory.no_segment_error())?;
        Ok((self.index, self.durable_groups, end))
    }
}

/// Applies records to the index and to the durable groups. The error contains the offset of the
/// record that contradicts the older records.
fn apply_records(
    segment: u64,
    records: &SegmentRecords,
    index: &mut LogIndex,
    durable_groups: &mut DurableGroups,
) -> Result<(), (u64, RecordOrderError)> {
    let mut entries = records.entries.as_slice();
    for run in &records.runs {
        match run {
            RecordRun::Entries { group, life, first, count } => {
                let Some((run, rest)) = entries.split_at_checked(*count) else { return Ok(()) };
                entries = rest;
                let last_index = first.index.saturating_add((*count as u64).saturating_sub(1));
                let last = LogId::new(first.term, last_index);
                let offset = run.first().map_or(0, |(offset, _)| u64::from(*offset));
                durable_groups
                    .apply_entries(*group, *life, first.index, last, segment)
                    .map_err(|error| (offset, error))?;
                index.replay_entries(*group, *first, segment, run);
            }
            RecordRun::Other { group, life, change, offset } => {
                durable_groups
                    .apply(*group, *life, change, segment)
                    .map_err(|error| (u64::from(*offset), error))?;
                index.replay(*group, change, segment, *offset);
            }
        }
    }
    Ok(())
}
