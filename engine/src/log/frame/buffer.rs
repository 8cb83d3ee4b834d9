//! Memory for one frame, aligned for direct writes. To do this without `unsafe`, the buffer
//! allocates a little more memory than needed, and the frame starts at the first aligned address.

use crate::fs::DIRECT_ALIGN_BYTES;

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
