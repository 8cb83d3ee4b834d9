//! Reads the frames of one segment in order, for recovery and inspection.

use std::io;

use super::super::limits::{BLOCK_BYTES, FRAME_BYTES_MAX, SCAN_BYTES};
use super::super::record::{RawRecord, RecordError};
use super::{FRAME_HEADER_BYTES, FrameHeader, FrameKind, HeaderProbe, LogPlace};
use crate::budget::pause_if_due;
use crate::fs::FileHandle;

/// The result of [`FrameScanner::next_frame`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NextFrame {
    /// A valid frame; [`FrameScanner::records`] returns its records.
    Valid(FrameHeader),
    /// No frame of this segment starts here: either the log ends here, or a frame was lost.
    Missing,
    /// A damaged frame, or one that does not belong at this point in the log.
    Invalid(LogFrameError),
}

/// Why a frame is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LogFrameError {
    #[error("frame header has a wrong CRC")]
    HeaderCrc,
    #[error("frame has format version {0}, which this build cannot read")]
    Version(u8),
    #[error("frame was written for another place in the log")]
    Place,
    #[error("frame does not continue the previous one")]
    PreviousCrc,
    #[error("frame is longer than its segment or than the maximum")]
    Length,
    #[error("frame has the wrong kind for its place")]
    Kind,
    #[error("records of the frame do not match its header")]
    Records,
    #[error("frame has an invalid record: {0}")]
    Record(#[from] RecordError),
}

/// A cursor over the frames of a segment file.
pub(crate) struct FrameScanner<'a> {
    file: &'a dyn FileHandle,
    segment: u64,
    crc_seed: u32,
    file_bytes: u64,
    /// Where the next frame should start.
    offset: u64,
    /// The CRC of the previous frame; unknown at the start and after [`FrameScanner::skip_to`].
    previous_crc: Option<u32>,
    /// Buffered file content, starting at file offset `buffer_offset`.
    buffer: Vec<u8>,
    buffer_offset: u64,
    /// Where the records of the last valid frame are in `buffer`.
    records: std::ops::Range<usize>,
}

impl<'a> FrameScanner<'a> {
    /// Creates a scanner at the start of a segment. Reuses the allocation of `buffer`.
    pub(crate) fn new(
        file: &'a dyn FileHandle,
        segment: u64,
        crc_seed: u32,
        mut buffer: Vec<u8>,
    ) -> io::Result<Self> {
        buffer.clear();
        Ok(Self {
            file,
            segment,
            crc_seed,
            file_bytes: file.size()?,
            offset: 0,
            previous_crc: None,
            buffer,
            buffer_offset: 0,
            records: 0..0,
        })
    }

    /// Sequence of the segment.
    pub(crate) fn segment(&self) -> u64 {
        self.segment
    }

    /// Offset at which the next frame should start.
    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    /// CRC of the previous frame.
    pub(crate) fn previous_crc(&self) -> Option<u32> {
        self.previous_crc
    }

    pub(crate) fn into_buffer(self) -> Vec<u8> {
        self.buffer
    }

    /// The records of the last valid frame.
    pub(crate) fn records(&self) -> &[u8] {
        self.buffer.get(self.records.clone()).unwrap_or_default()
    }

    /// Checks the next frame, and moves past it only if it is valid.
    pub(crate) fn next_frame(&mut self) -> io::Result<NextFrame> {
        pause_if_due();
        let offset = self.offset;
        let segment = self.segment;
        let crc_seed = self.crc_seed;
        let header_bytes = self.read_bytes(offset, FRAME_HEADER_BYTES)?;
        let (header, crc) = match FrameHeader::probe(header_bytes, segment, crc_seed) {
            HeaderProbe::Valid(header, crc) => (header, crc),
            HeaderProbe::Absent => return Ok(NextFrame::Missing),
            HeaderProbe::Torn => return Ok(NextFrame::Invalid(LogFrameError::HeaderCrc)),
            HeaderProbe::NewerVersion(version) => {
                return Ok(NextFrame::Invalid(LogFrameError::Version(version)));
            }
        };
        if let Err(error) = self.check_header(&header) {
            return Ok(NextFrame::Invalid(error));
        }
        let len = FRAME_HEADER_BYTES.saturating_add(header.records_bytes as usize);
        let frame = self.read_bytes(offset, len)?;
        let records = frame.get(FRAME_HEADER_BYTES..).unwrap_or_default();
        if let Err(error) = check_records(&header, records) {
            return Ok(NextFrame::Invalid(error));
        }
        let start = usize::try_from(offset - self.buffer_offset).unwrap_or(usize::MAX);
        self.records = start.saturating_add(FRAME_HEADER_BYTES)..start.saturating_add(len);
        self.offset = offset.saturating_add(header.frame_bytes());
        self.previous_crc = Some(crc);
        Ok(NextFrame::Valid(header))
    }

    /// Reads the file again, and returns whether the next frame is valid now. The scanner stays before it.
    pub(crate) fn has_new_frame(&mut self) -> io::Result<bool> {
        let mut again = Self::new(self.file, self.segment, self.crc_seed, Vec::new())?;
        again.offset = self.offset;
        again.previous_crc = self.previous_crc;
        Ok(matches!(again.next_frame()?, NextFrame::Valid(_)))
    }

    fn check_header(&self, header: &FrameHeader) -> Result<(), LogFrameError> {
        if header.place != (LogPlace { segment: self.segment, offset: self.offset }) {
            return Err(LogFrameError::Place);
        }
        if self.previous_crc.is_some_and(|crc| crc != header.previous_crc) {
            return Err(LogFrameError::PreviousCrc);
        }
        if (header.kind == FrameKind::SegmentHeader) != (self.offset == 0) {
            return Err(LogFrameError::Kind);
        }
        let frame_bytes = header.frame_bytes();
        // With many groups, a segment header may exceed `FRAME_BYTES_MAX`.
        if self.offset.saturating_add(frame_bytes) > self.file_bytes
            || frame_bytes > FRAME_BYTES_MAX.max(self.file_bytes / 4)
        {
            return Err(LogFrameError::Length);
        }
        Ok(())
    }

    /// Returns the first valid frame header after the current offset, and the offset of that
    /// header.
    pub(crate) fn find_later_header(&mut self) -> io::Result<Option<(u64, FrameHeader)>> {
        let segment = self.segment;
        self.probe_later_blocks(|offset, probe| match probe {
            HeaderProbe::Valid(header, _) if header.place == (LogPlace { segment, offset }) => {
                Some((offset, header))
            }
            _ => None,
        })
    }

    /// Probes each block boundary after the current offset for a frame header, until `select`
    /// returns `Some`.
    pub(crate) fn probe_later_blocks<T>(
        &mut self,
        select: impl Fn(u64, HeaderProbe) -> Option<T>,
    ) -> io::Result<Option<T>> {
        let segment = self.segment;
        let crc_seed = self.crc_seed;
        let mut offset = self.offset.saturating_add(BLOCK_BYTES);
        while offset < self.file_bytes {
            let bytes = self.read_bytes(offset, FRAME_HEADER_BYTES)?;
            if let Some(selected) = select(offset, FrameHeader::probe(bytes, segment, crc_seed)) {
                return Ok(Some(selected));
            }
            offset = offset.saturating_add(BLOCK_BYTES);
        }
        Ok(None)
    }

    /// Moves the scanner to `offset`. The CRC chain is not checked for the frame at that offset.
    pub(crate) fn skip_to(&mut self, offset: u64) {
        self.offset = offset;
        self.previous_crc = None;
    }

    /// Reads `len` bytes at `offset`, or fewer if the file ends first.
    fn read_bytes(&mut self, offset: u64, len: usize) -> io::Result<&[u8]> {
        let end = offset.saturating_add(len as u64).min(self.file_bytes);
        let buffer_end = self.buffer_offset.saturating_add(self.buffer.len() as u64);
        if offset < self.buffer_offset || end > buffer_end {
            let left = self.file_bytes.saturating_sub(offset);
            let left = usize::try_from(left).unwrap_or(usize::MAX);
            self.buffer.resize(len.max(SCAN_BYTES).min(left), 0);
            let read = self.file.read_at(&mut self.buffer, offset)?;
            self.buffer.truncate(read);
            self.buffer_offset = offset;
        }
        let start = usize::try_from(offset - self.buffer_offset).unwrap_or(usize::MAX);
        let end = start.saturating_add(len).min(self.buffer.len());
        Ok(self.buffer.get(start..end).unwrap_or_default())
    }
}

fn check_records(header: &FrameHeader, mut records: &[u8]) -> Result<(), LogFrameError> {
    if records.len() as u64 != u64::from(header.records_bytes) {
        return Err(LogFrameError::Length);
    }
    let mut crc = crc32fast::Hasher::new();
    let mut count = 0_u32;
    while !records.is_empty() {
        crc.update(records.get(..8).unwrap_or_default());
        let (_, rest) = RawRecord::split_first(records)?;
        records = rest;
        count = count.wrapping_add(1);
    }
    if count != header.record_count || crc.finalize() != header.records_crc {
        return Err(LogFrameError::Records);
    }
    Ok(())
}
