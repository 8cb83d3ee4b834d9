//! Estimates the memory that freed records have left between the others.
//!
//! An allocator keeps blocks of one size class in pages of their own. A freed block serves only its
//! class until its whole page is free. So when the sizes of values shift, few old values hold many
//! pages.

/// Each doubling of the length has two to the power of this many classes.
const CLASS_BITS: u32 = 3;
const CLASSES: usize = (usize::BITS << CLASS_BITS) as usize;

/// The bytes that were freed and not allocated again.
pub(super) struct MemoryHoles {
    by_class: Box<[u64; CLASSES]>,
    total_bytes: u64,
}

impl Default for MemoryHoles {
    fn default() -> Self {
        Self { by_class: Box::new([0; CLASSES]), total_bytes: 0 }
    }
}

impl MemoryHoles {
    pub(super) fn note_free(&mut self, len: usize) {
        self.by_class[class_of(len)] += len as u64;
        self.total_bytes += len as u64;
    }

    pub(super) fn note_allocation(&mut self, len: usize) {
        let holes = &mut self.by_class[class_of(len)];
        let filled_bytes = (len as u64).min(*holes);
        *holes -= filled_bytes;
        self.total_bytes -= filled_bytes;
    }

    pub(super) fn total_bytes(&self) -> u64 {
        self.total_bytes
    }
}

fn class_of(len: usize) -> usize {
    let shift = len.max(1).ilog2().saturating_sub(CLASS_BITS);
    ((shift as usize) << CLASS_BITS) + (len >> shift)
}
