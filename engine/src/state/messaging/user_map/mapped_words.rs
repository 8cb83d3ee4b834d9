//! Mapped memory that consists of atomic words only.
//!
//! The memory stays mapped while any reader may hold it, and it is never used as any other type. So
//! it is safe to read a word that has since been reused. The reader gets the old or the new value,
//! and discards it because the version has changed (see `seqlock`).

#![allow(unsafe_code)]

use std::{io, ops::Range, sync::atomic::AtomicU64};

use memmap2::{MmapMut, MmapRaw};

use crate::os;

/// Size and alignment of a huge page.
pub(super) const HUGE_PAGE_BYTES: usize = 2 << 20;

/// A mapped array of words, initially zero. The system allocates a page when it is first written.
#[derive(Debug)]
pub(super) struct MappedWords {
    map: MmapRaw,
    /// Bytes before the first word, for alignment.
    skip: usize,
    len: usize,
}

impl MappedWords {
    /// Maps `len` words on ordinary pages.
    pub(super) fn new(len: usize) -> io::Result<Self> {
        let map = MmapMut::map_anon(len * size_of::<AtomicU64>())?;
        Ok(Self { map: map.into(), skip: 0, len })
    }

    /// Maps `len` words on huge pages if the system provides them. Random reads in many gigabytes
    /// then miss the TLB less often.
    pub(super) fn with_huge_pages(len: usize) -> io::Result<Self> {
        let map = MmapMut::map_anon(len * size_of::<AtomicU64>() + HUGE_PAGE_BYTES)?;
        let skip = map.as_ptr().align_offset(HUGE_PAGE_BYTES);
        os::advise_huge_pages(&map);
        Ok(Self { map: map.into(), skip, len })
    }

    #[inline(always)]
    pub(super) fn words(&self) -> &[AtomicU64] {
        let first = self.map.as_ptr().wrapping_add(self.skip).cast::<AtomicU64>();
        // SAFETY:
        // - Length: the map has room for `skip` bytes and `len` words.
        // - Lifetime: the map belongs to `self`, which the result borrows.
        // - Alignment: the map begins at a page, and `skip` is 0 or reaches the next huge page.
        // - Validity: every bit pattern is a valid word.
        // - Aliasing: the memory is accessed only through shared references to atomic words.
        unsafe { std::slice::from_raw_parts(first, self.len) }
    }

    /// Returns whole pages of words to the system. They can be read and written at any time. Until they
    /// are written, their content is unspecified: some systems take a page only when they need it.
    pub(super) fn discard(&self, words: Range<usize>) {
        let offset = self.skip + words.start * size_of::<AtomicU64>();
        let len = size_of_val(&self.words()[words]);
        // Miri cannot make this system call.
        if !cfg!(miri) {
            // SAFETY: the slice above shows that the range is in the map. All references into the map
            // are to atomic words.
            unsafe { os::discard_pages(&self.map, offset, len) };
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering::Relaxed;

    use super::*;

    #[test]
    fn words_are_zero_before_they_are_written_and_readable_after_discard() {
        for words in [MappedWords::new(1_000), MappedWords::with_huge_pages(1 << 18)] {
            let words = words.expect("memory");
            assert!(words.words().iter().all(|word| word.load(Relaxed) == 0));
            words.words()[999].store(7, Relaxed);
            assert_eq!(words.words()[999].load(Relaxed), 7);
            words.discard(0..1_000);
            assert!(matches!(words.words()[999].load(Relaxed), 0 | 7));
        }
    }
}
