//! The format of a frame. One write and one sync make all records of a frame durable.
//!
//! ```text
//! offset size
//!      0    4  magic "SBLF"
//!      4    1  version, 1
//!      5    1  kind: 1 records, 2 segment header
//!      6    2  zero
//!      8    8  sequence of the segment
//!     16    8  offset of this frame in the segment
//!     24    8  segment  ┐ a place in the log: everything before it was durable
//!     32    8  offset   ┘ when this frame was written
//!     40    4  bytes of records
//!     44    4  number of records
//!     48    4  CRC of the previous frame (its bytes 60..64). For a segment header, that is the last
//!              frame of the previous segment. In the first segment header it is 0
//!     52    4  CRC-32 of the first 8 bytes (length, CRC) of each record, one after the other
//!     56    4  zero
//!     60    4  CRC-32 of bytes 0..60, seeded with the CRC-32 of the disk id
//!     64       records, then zeros up to a multiple of 4096
//! ```
//!
//! The CRCs bind a frame to its disk, to its segment and offset, to the previous frame and to every
//! byte of its records. The header has a CRC of its own, so that it can be validated even if the
//! rest of the frame is torn. A valid header proves which older frames were durable. The disk id,
//! which clients never see, seeds the CRC. So no client can send a message body that looks like a
//! frame header.

pub(super) mod scanner;

use super::{limits::BLOCK_BYTES, record::read_field};
use crate::fs::DIRECT_ALIGN_BYTES;

/// Size of the frame header in bytes.
pub(super) const FRAME_HEADER_BYTES: usize = 64;
/// The frame version that this build writes. It cannot read newer versions.
pub(super) const FRAME_VERSION: u8 = 1;

const MAGIC: [u8; 4] = *b"SBLF";

/// A place in the log: a segment and an offset in it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogPlace {
    /// Sequence of the segment.
    pub segment: u64,
    /// Offset in bytes.
    pub offset: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum FrameKind {
    Records = 1,
    SegmentHeader = 2,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FrameHeader {
    pub(super) kind: FrameKind,
    /// Where the frame starts.
    pub(super) place: LogPlace,
    /// The whole log before this place was durable when the frame was written.
    pub(super) durable_until: LogPlace,
    pub(super) records_bytes: u32,
    pub(super) record_count: u32,
    pub(super) previous_crc: u32,
    pub(super) records_crc: u32,
}

/// The result of probing an offset for a frame header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HeaderProbe {
    /// A valid header, and its CRC.
    Valid(FrameHeader, u32),
    /// A header with a correct CRC, of a version that this build cannot read.
    NewerVersion(u8),
    /// The magic number and the segment match, but the CRC or the kind is invalid.
    Torn,
    /// The bytes are not a frame header of this segment.
    Absent,
}

impl FrameHeader {
    /// Bytes of the frame with its padding.
    pub(super) fn frame_bytes(&self) -> u64 {
        frame_bytes(u64::from(self.records_bytes))
    }

    /// Encodes the header, and returns its bytes and its CRC.
    pub(super) fn encode(&self, crc_seed: u32) -> ([u8; FRAME_HEADER_BYTES], u32) {
        let mut out = [0; FRAME_HEADER_BYTES];
        let mut put = |at: usize, bytes: &[u8]| out[at..at + bytes.len()].copy_from_slice(bytes);
        put(0, &MAGIC);
        put(4, &[FRAME_VERSION, self.kind as u8]);
        put(8, &self.place.segment.to_le_bytes());
        put(16, &self.place.offset.to_le_bytes());
        put(24, &self.durable_until.segment.to_le_bytes());
        put(32, &self.durable_until.offset.to_le_bytes());
        put(40, &self.records_bytes.to_le_bytes());
        put(44, &self.record_count.to_le_bytes());
        put(48, &self.previous_crc.to_le_bytes());
        put(52, &self.records_crc.to_le_bytes());
        let crc = seeded_crc(crc_seed, &out[..60]);
        out[60..].copy_from_slice(&crc.to_le_bytes());
        (out, crc)
    }

    /// Looks for the header of a frame of `segment` at the start of `bytes`.
    pub(super) fn probe(bytes: &[u8], segment: u64, crc_seed: u32) -> HeaderProbe {
        let Some(header) = bytes.first_chunk::<FRAME_HEADER_BYTES>() else {
            return HeaderProbe::Absent;
        };
        let u32_at = |at: usize| u32::from_le_bytes(read_field(header, at));
        let u64_at = |at: usize| u64::from_le_bytes(read_field(header, at));
        if read_field(header, 0) != MAGIC || u64_at(8) != segment {
            return HeaderProbe::Absent;
        }
        let crc = u32_at(60);
        if seeded_crc(crc_seed, header.get(..60).unwrap_or_default()) != crc {
            return HeaderProbe::Torn;
        }
        let [version, kind] = read_field(header, 4);
        if version > FRAME_VERSION {
            return HeaderProbe::NewerVersion(version);
        }
        let kind = match kind {
            1 => FrameKind::Records,
            2 => FrameKind::SegmentHeader,
            _ => return HeaderProbe::Torn,
        };
        let header = Self {
            kind,
            place: LogPlace { segment: u64_at(8), offset: u64_at(16) },
            durable_until: LogPlace { segment: u64_at(24), offset: u64_at(32) },
            records_bytes: u32_at(40),
            record_count: u32_at(44),
            previous_crc: u32_at(48),
            records_crc: u32_at(52),
        };
        HeaderProbe::Valid(header, crc)
    }
}

/// Bytes of a frame with its header and padding.
pub(super) fn frame_bytes(records_bytes: u64) -> u64 {
    (FRAME_HEADER_BYTES as u64).saturating_add(records_bytes).next_multiple_of(BLOCK_BYTES)
}

/// Derives the CRC seed for frame headers from the disk id.
pub(super) fn crc_seed(disk_id: &[u8; 16]) -> u32 {
    crc32fast::hash(disk_id)
}

fn seeded_crc(seed: u32, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(seed);
    hasher.update(bytes);
    hasher.finalize()
}

/// Encodes records into a frame.
pub(super) struct FrameBuilder<'a> {
    buffer: &'a mut FrameBuffer,
    record_count: u32,
    records_crc: crc32fast::Hasher,
}

impl<'a> FrameBuilder<'a> {
    /// Clears the buffer for a frame; `records_bytes` is an estimate of the memory to reserve.
    pub(super) fn new(buffer: &'a mut FrameBuffer, records_bytes: u64) -> Self {
        buffer.clear(usize::try_from(frame_bytes(records_bytes)).unwrap_or(usize::MAX));
        buffer.resize(FRAME_HEADER_BYTES);
        Self { buffer, record_count: 0, records_crc: crc32fast::Hasher::new() }
    }

    /// Adds a record and returns its offset in the frame.
    pub(super) fn push(&mut self, header: &[u8], payload: &[u8]) -> usize {
        let offset = self.buffer.len();
        self.records_crc.update(header.get(..8).unwrap_or(header));
        self.buffer.extend(header);
        self.buffer.extend(payload);
        self.record_count += 1;
        offset
    }

    /// Completes the frame in the buffer with its header and padding, and returns its CRC.
    pub(super) fn finish(
        self,
        kind: FrameKind,
        place: LogPlace,
        durable_until: LogPlace,
        previous_crc: u32,
        crc_seed: u32,
    ) -> u32 {
        let records_bytes = self.buffer.len() - FRAME_HEADER_BYTES;
        let header = FrameHeader {
            kind,
            place,
            durable_until,
            // `frame_bytes_max` keeps a frame far below 4 GiB.
            records_bytes: u32::try_from(records_bytes).unwrap_or(u32::MAX),
            record_count: self.record_count,
            previous_crc,
            records_crc: self.records_crc.finalize(),
        };
        let (encoded, crc) = header.encode(crc_seed);
        if let Some(start) = self.buffer.bytes_mut().first_chunk_mut() {
            *start = encoded;
        }
        self.buffer.resize(self.buffer.len().next_multiple_of(BLOCK_BYTES as usize));
        self.buffer.align();
        crc
    }
}

/// Memory for one frame, aligned for direct writes. To do this without `unsafe`, the buffer
/// allocates a little more memory than needed, and the frame starts at the first aligned address.
#[derive(Default)]
pub(crate) struct FrameBuffer {
    memory: Vec<u8>,
    /// Where the frame starts in `memory`.
    start: usize,
}

impl FrameBuffer {
    /// Empties the buffer and reserves capacity, so that the frame can grow to `bytes` without a
    /// reallocation.
    pub(crate) fn clear(&mut self, bytes: usize) {
        self.memory.clear();
        self.memory.reserve(bytes.saturating_add(DIRECT_ALIGN_BYTES));
        self.start = self.find_aligned_start();
        self.memory.resize(self.start, 0);
    }

    fn find_aligned_start(&self) -> usize {
        // `align_offset` may fail with `usize::MAX`. The frame is then unaligned, and a direct
        // write of the frame returns an error.
        self.memory.as_ptr().align_offset(DIRECT_ALIGN_BYTES) % DIRECT_ALIGN_BYTES
    }

    pub(crate) fn extend(&mut self, bytes: &[u8]) {
        self.memory.extend_from_slice(bytes);
    }

    /// Truncates the frame, or extends it with zeros.
    pub(crate) fn resize(&mut self, len: usize) {
        self.memory.resize(self.start.saturating_add(len), 0);
    }

    /// Restores the alignment of the frame, in case a reallocation has moved it.
    pub(crate) fn align(&mut self) {
        if self.find_aligned_start() == self.start {
            return;
        }
        let len = self.len();
        self.memory.reserve_exact(DIRECT_ALIGN_BYTES);
        let old_start = self.start;
        let new_start = self.find_aligned_start();
        self.memory.resize(old_start.max(new_start).saturating_add(len), 0);
        self.memory.copy_within(old_start..old_start + len, new_start);
        self.memory.truncate(new_start + len);
        self.start = new_start;
    }

    pub(crate) fn len(&self) -> usize {
        self.memory.len() - self.start
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        self.memory.get(self.start..).unwrap_or_default()
    }

    pub(crate) fn bytes_mut(&mut self) -> &mut [u8] {
        self.memory.get_mut(self.start..).unwrap_or_default()
    }

    /// Frees the memory if it is larger than `bytes`.
    pub(crate) fn free_if_larger_than(&mut self, bytes: usize) {
        if self.memory.capacity() > bytes {
            *self = Self::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::is_direct_aligned;

    #[test]
    fn a_frame_stays_aligned_when_it_outgrows_the_reserved_memory() {
        let mut buffer = FrameBuffer::default();
        for (reserved, len) in [(64, 64_usize), (64, 100_000), (5_000, 300), (0, 3_000_000)] {
            buffer.clear(reserved);
            for position in 0..len {
                buffer.extend(&[(position % 251) as u8]);
            }
            buffer.resize(len.next_multiple_of(4096));
            buffer.align();
            assert!(is_direct_aligned(buffer.bytes(), 0));
            let mut content = buffer.bytes()[..len].iter().enumerate();
            assert!(content.all(|(position, byte)| *byte == (position % 251) as u8));
        }
        buffer.free_if_larger_than(1_000_000);
        assert_eq!(buffer.len(), 0);
    }
}
