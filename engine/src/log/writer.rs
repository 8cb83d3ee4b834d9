//! The writer: writes queued appends as one frame, syncs the frame once, and completes the appends
//! in order.
//!
//! ```text
//! queue ─take─▶ frame ─write, sync─▶ durable groups, index ─▶ callbacks
//!                 │ segment is full
//!                 └▶ write the header of the next segment, then seal the old one
//! ```
//!
//! A frame is written only after the previous one is synced. So the header of a frame *confirms*
//! that everything before the frame is durable. Recovery relies on this. The last frame stays
//! unconfirmed until another one follows, so the log writes an empty frame after some idle time.
//!
//! A failed write or sync closes the log until it is opened again. Data that a failed sync lost
//! stays lost, even if a second sync succeeds. There is one exception: if the disk is full, a node
//! repeats both the write and the sync.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::MutexGuard;

use super::append_queue::{AppendQueue, NextBatch, QueuedAppend, QueuedRecord};
use super::durable_groups::DurableGroups;
use super::error::FileError;
use super::frame::FrameBuffer;
use super::frame::{FRAME_HEADER_BYTES, FrameBuilder, FrameKind, LogPlace, crc_seed};
use super::limits::{BLOCK_BYTES, FRAME_BYTES_MAX, frame_bytes_max};
use super::newest_mark::NewestMark;
use super::options::WriterMode;
use super::record::GroupChange;
use super::segment::{Segment, SegmentFile};
use super::segment_header;
use super::segment_output::SegmentOutput;
use super::segment_pool::NextSegment;
use super::shared::{LogCounters, LogShared, position};
use crate::planted;

/// The result of [`Log::step`](super::Log::step).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogStep {
    /// A frame was written and synced, or appends without records were completed.
    Wrote,
    /// No append was queued.
    Idle,
    /// Appends are queued, but the next segment is not ready.
    Stalled,
    /// The log is closed.
    Closed,
}

pub(super) struct FrameWriter {
    active: Arc<Segment>,
    /// Offset of the next frame in the active segment.
    end: u64,
    last_frame_crc: u32,
    durable_groups: DurableGroups,
    /// Whether a later frame must still confirm that the last frame is durable.
    has_unconfirmed_frame: bool,
    /// Memory for the next frame.
    buffer: FrameBuffer,
    output: SegmentOutput,
}

impl FrameWriter {
    /// Creates a writer that continues at offset `end` of `active`. `last_frame_crc` is the CRC of
    /// the frame before this offset.
    pub(super) fn new(
        active: Arc<Segment>,
        output: SegmentOutput,
        end: u64,
        last_frame_crc: u32,
        durable_groups: DurableGroups,
    ) -> Self {
        Self {
            active,
            end,
            last_frame_crc,
            durable_groups,
            has_unconfirmed_frame: false,
            buffer: FrameBuffer::default(),
            output,
        }
    }

    /// Sequence number of the active segment.
    pub(super) fn sequence(&self) -> u64 {
        self.active.file.sequence
    }

    /// The mark for a log that is closed now.
    pub(super) fn closing_mark(&self) -> NewestMark {
        NewestMark { sequence: self.sequence(), closed_at: Some(self.end) }
    }

    fn bytes_left(&self) -> u64 {
        self.active.file.bytes.saturating_sub(self.end)
    }

    /// Writes one frame of queued appends.
    pub(super) fn step(&mut self, shared: &LogShared) -> LogStep {
        loop {
            let usual_bytes_max = frame_bytes_max(shared.options.segment_bytes);
            let batch = {
                let mut queue = shared.queue.lock();
                if queue.closed.is_some() {
                    return LogStep::Closed;
                }
                queue.take_batch(usual_bytes_max, self.bytes_left())
            };
            match batch {
                NextBatch::Empty => return LogStep::Idle,
                NextBatch::Appends(appends) => return self.commit(shared, appends),
                NextBatch::NoRoom => match self.start_larger_segment(shared) {
                    Ok(true) => {}
                    Ok(false) => return LogStep::Stalled,
                    Err(error) => {
                        shared.poison(error, Vec::new());
                        return LogStep::Closed;
                    }
                },
            }
        }
    }

    fn commit(&mut self, shared: &LogShared, appends: Vec<QueuedAppend>) -> LogStep {
        let mut written = self.write_appends(shared, &appends);
        if written.is_ok() && appends.iter().any(|append| append.is_flush) {
            written = self.confirm_last_frame(shared);
        }
        if let Err(error) = written {
            shared.poison(error, appends);
            return LogStep::Closed;
        }
        for append in appends {
            append.complete(Ok(()));
        }
        LogStep::Wrote
    }

    /// Writes the records of the appends, and updates the durable groups and the index.
    fn write_appends(
        &mut self,
        shared: &LogShared,
        appends: &[QueuedAppend],
    ) -> Result<(), FileError> {
        if appends.iter().all(|append| append.records.is_empty()) {
            return Ok(());
        }
        let records = self.write_frame(shared, appends)?;
        self.has_unconfirmed_frame = true;
        self.apply_to_durable_groups(&records);
        self.set_entry_locations_in_index(shared, &records);
        self.update_queue(shared).frames_written += 1;
        if shared.options.writer == WriterMode::Thread {
            shared.segment_pool.note_frame(self.end * 100 / self.active.file.bytes);
        }
        if records.iter().any(|(record, _)| record.change.removes_entries()) {
            self.retire_segments(shared);
        }
        Ok(())
    }

    /// Writes and syncs a frame. Returns each record with its offset in the segment.
    fn write_frame<'a>(
        &mut self,
        shared: &LogShared,
        appends: &'a [QueuedAppend],
    ) -> Result<Vec<(&'a QueuedRecord, u32)>, FileError> {
        let record_count = appends.iter().map(|append| append.records.len()).sum();
        let mut records = Vec::with_capacity(record_count);
        let mut buffer = std::mem::take(&mut self.buffer);
        let records_bytes = appends.iter().map(QueuedAppend::encoded_len).sum();
        let mut frame = FrameBuilder::new(&mut buffer, records_bytes);
        for record in appends.iter().flat_map(|append| &append.records) {
            let offset = self.end + frame.push(&record.header, &record.payload) as u64;
            records.push((record, u32::try_from(offset).unwrap_or(u32::MAX)));
        }
        let place = LogPlace { segment: self.sequence(), offset: self.end };
        // Everything before this frame is synced.
        let durable_until = place;
        let kind = FrameKind::Records;
        let seed = crc_seed(&shared.disk_id);
        let crc = frame.finish(kind, place, durable_until, self.last_frame_crc, seed);
        let written =
            shared.write_when_possible(|| self.output.write(&self.active.file, &buffer, self.end));
        self.end += buffer.len() as u64;
        shared.budget.note_logged(buffer.len() as u64);
        self.reuse_buffer(buffer);
        shared.counters.note_write(written?);
        shared.budget.note_sync_time(shared.counters.recent_write_us.load(Ordering::Relaxed));
        if !planted::WRONG_CHAIN.is_planted() {
            self.last_frame_crc = crc;
        }
        let end = position(self.sequence(), self.end);
        shared.counters.durable_position.store(end, Ordering::Relaxed);
        LogCounters::add(&shared.counters.frames, 1);
        LogCounters::add(&shared.counters.records, records.len() as u64);
        LogCounters::add(&shared.counters.frame_bytes, self.end - place.offset);
        Ok(records)
    }

    fn apply_to_durable_groups(&mut self, records: &[(&QueuedRecord, u32)]) {
        let segment = self.sequence();
        for run in records.chunk_by(|(before, _), (after, _)| before.is_followed_by(after)) {
            let Some((first, _)) = run.first() else { continue };
            let Some((last, _)) = run.last() else { continue };
            let group = first.group;
            let life = first.life;
            let applied = match (&first.change, &last.change) {
                (GroupChange::Entry { id: first, .. }, GroupChange::Entry { id: last, .. }) => {
                    self.durable_groups.apply_entries(group, life, first.index, *last, segment)
                }
                (change, _) => self.durable_groups.apply(group, life, change, segment),
            };
            debug_assert!(applied.is_ok(), "append checked the order of the records: {applied:?}");
        }
    }

    fn set_entry_locations_in_index(&self, shared: &LogShared, records: &[(&QueuedRecord, u32)]) {
        let segment = self.sequence();
        let mut index = shared.index.write();
        for run in records.chunk_by(|(before, _), (after, _)| before.is_followed_by(after)) {
            let Some((first, _)) = run.first() else { continue };
            if let GroupChange::Entry { id, .. } = first.change {
                let offsets = run.iter().map(|(_, offset)| *offset);
                index.set_entry_locations(
                    first.group,
                    id.index,
                    first.entry_number,
                    segment,
                    offsets,
                );
            }
        }
        let keeps_recent = shared.keeps_recent.load(Ordering::Relaxed);
        let affordable_bytes = shared.affordable_recent_bytes.load(Ordering::Relaxed);
        let bytes_max = shared.options.recent_bytes_max.min(affordable_bytes);
        index.evict(if keeps_recent { bytes_max } else { 0 });
    }

    /// Publishes `active_bytes_left` and `has_unconfirmed_frame` in the shared queue, and returns
    /// the queue still locked.
    fn update_queue<'a>(&self, shared: &'a LogShared) -> MutexGuard<'a, AppendQueue> {
        let mut queue = shared.queue.lock();
        queue.active_bytes_left = self.bytes_left();
        queue.active_bytes = self.active.file.bytes.min(shared.options.segment_bytes);
        queue.has_unconfirmed_frame = self.has_unconfirmed_frame;
        queue
    }

    /// Moves the segments that hold no needed entries to the pool.
    pub(super) fn retire_segments(&self, shared: &LogShared) {
        let active = self.sequence();
        let mut index = shared.index.write();
        let oldest_needed = if planted::EARLY_RECYCLE.is_planted() {
            index.oldest_segment().map(|(segment, _)| segment)
        } else {
            self.durable_groups.oldest_segment()
        };
        let oldest_needed = oldest_needed.map_or(active, |segment| segment.min(active));
        let needed = index.segments.split_off(&oldest_needed);
        let retired = std::mem::replace(&mut index.segments, needed);
        drop(index);
        shared.segment_pool.retire(retired.into_values().map(|segment| segment.file.clone()));
        shared.run_pool_if_stepped();
        shared.update_segment_status();
    }

    /// Confirms the last frame by writing another frame, which also contains the lazy records.
    /// Writes nothing if the last frame is confirmed and there are no lazy records.
    pub(super) fn confirm_last_frame(&mut self, shared: &LogShared) -> Result<(), FileError> {
        // Clear the flag first, so that the confirmation is not retried when this segment is full
        // and the next segment is not ready.
        let has_unconfirmed_frame = std::mem::take(&mut self.has_unconfirmed_frame);
        shared.queue.lock().has_unconfirmed_frame = false;
        if self.bytes_left() < BLOCK_BYTES {
            if has_unconfirmed_frame {
                // The header of the next segment confirms the frame.
                self.start_next_segment(shared)?;
            }
            return Ok(());
        }
        let bytes_max = frame_bytes_max(shared.options.segment_bytes).min(self.bytes_left());
        let records_bytes_max = bytes_max.saturating_sub(FRAME_HEADER_BYTES as u64);
        let lazy_records = shared.queue.lock().take_lazy(records_bytes_max);
        if let Some(append) = lazy_records {
            self.write_appends(shared, &[append])?;
            // Lazy records need no confirmation: no caller relies on them.
            self.has_unconfirmed_frame = false;
            drop(self.update_queue(shared));
        } else if has_unconfirmed_frame {
            self.write_confirmation(shared)?;
        }
        Ok(())
    }

    /// Writes an empty frame, which confirms all frames before it, if the segment has room for one.
    pub(super) fn write_confirmation(&mut self, shared: &LogShared) -> Result<(), FileError> {
        if self.bytes_left() >= BLOCK_BYTES {
            self.write_frame(shared, &[])?;
        }
        drop(self.update_queue(shared));
        Ok(())
    }

    /// Like [`Self::start_next_segment`]. A log that fills a segment gets larger ones.
    fn start_larger_segment(&mut self, shared: &LogShared) -> Result<bool, FileError> {
        shared.segment_pool.set_next_bytes(self.active.file.bytes.saturating_mul(4));
        self.start_next_segment(shared)
    }

    /// Switches to the next segment from the pool. Returns false if that segment is not ready.
    pub(super) fn start_next_segment(&mut self, shared: &LogShared) -> Result<bool, FileError> {
        shared.run_pool_if_stepped();
        match shared.segment_pool.take_next() {
            NextSegment::Ready(file) => {
                self.start_segment(shared, file)?;
                self.retire_segments(shared);
                self.make_room_for_long_frame(shared);
                shared.request_segment(self.sequence().saturating_add(1));
                Ok(true)
            }
            NextSegment::Pending => {
                shared.update_segment_status();
                Ok(false)
            }
            NextSegment::Failed(error) => Err(error),
        }
    }

    /// If the next frame is too long even for the segment that has just begun, the following segment
    /// is made for it. Half of that segment is left for its header and for later frames.
    fn make_room_for_long_frame(&self, shared: &LogShared) {
        let frame_bytes = shared.queue.lock().first_frame_bytes();
        let bytes_min = if frame_bytes > self.bytes_left() { 2 * frame_bytes } else { 0 };
        shared.segment_pool.set_next_bytes_min(bytes_min);
    }

    /// Writes the header of a new segment, which states where the active segment ends. Then seals
    /// the active segment and continues in the new one.
    pub(super) fn start_segment(
        &mut self,
        shared: &LogShared,
        file: SegmentFile,
    ) -> Result<(), FileError> {
        let output = SegmentOutput::open(&*shared.files, &file, shared.writes_direct)?;
        let mut buffer = std::mem::take(&mut self.buffer);
        self.last_frame_crc = shared.write_when_possible(|| {
            segment_header::write(
                &file,
                &output,
                &shared.disk_id,
                self.durable_groups.states(),
                LogPlace { segment: self.sequence(), offset: self.end },
                self.last_frame_crc,
                &mut buffer,
            )
        })?;
        self.output = output;
        self.end = buffer.len() as u64;
        self.reuse_buffer(buffer);
        self.active.seal();
        self.active = Segment::new(file, false);
        self.has_unconfirmed_frame = false;
        shared.index.write().segments.insert(self.sequence(), self.active.clone());
        drop(self.update_queue(shared));
        LogCounters::add(&shared.counters.segments_opened, 1);
        Ok(())
    }

    /// Keeps the buffer for the next frame, but frees its memory if it exceeds twice the maximum
    /// frame size.
    fn reuse_buffer(&mut self, mut buffer: FrameBuffer) {
        buffer.free_if_larger_than(2 * FRAME_BYTES_MAX as usize);
        self.buffer = buffer;
    }
}
