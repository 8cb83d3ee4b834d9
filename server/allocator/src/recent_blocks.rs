//! The small blocks that a thread has freed last, for its next allocations.
//!
//! mimalloc hands out all other blocks of a page before a freed one. So the short-lived buffers of a
//! request would move through megabytes, and each would miss the processor's caches.

use std::{cell::Cell, ptr::null_mut};

use libmimalloc_sys::mi_free;

/// Sizes are rounded up to a multiple of this, as mimalloc does from this size on.
const SIZE_STEP: usize = 16;
const SIZE_MAX: usize = 1024;
/// Of each size. A thread keeps at most half a megabyte.
const BLOCKS_MAX: u8 = 16;
/// Class 0 has the blocks of up to 8 bytes.
const CLASSES: usize = SIZE_MAX / SIZE_STEP + 1;

/// A stack for each class. The first word of a block points to the next one.
struct RecentBlocks {
    tops: [Cell<*mut u8>; CLASSES],
    counts: [Cell<u8>; CLASSES],
}

thread_local! {
    static RECENT: RecentBlocks = const {
        RecentBlocks {
            tops: [const { Cell::new(null_mut()) }; CLASSES],
            counts: [const { Cell::new(0) }; CLASSES],
        }
    };
}

/// The size to ask mimalloc for, so that the block has room for every size of its class.
#[inline]
pub(crate) fn pad(size: usize) -> usize {
    class_of(size).map_or(size, |class| (class * SIZE_STEP).max(SIZE_STEP / 2))
}

#[inline]
fn class_of(size: usize) -> Option<usize> {
    (size <= SIZE_MAX).then(|| if size <= SIZE_STEP / 2 { 0 } else { size.div_ceil(SIZE_STEP) })
}

impl RecentBlocks {
    #[inline]
    fn pop(&self, class: usize) -> Option<*mut u8> {
        self.counts[class].set(self.counts[class].get().checked_sub(1)?);
        let block = self.tops[class].get();
        // SAFETY: the stack was not empty, and `keep` has written a pointer into each of its blocks.
        self.tops[class].set(unsafe { block.cast::<*mut u8>().read_unaligned() });
        Some(block)
    }

    fn free_all(&self) {
        for class in 0..CLASSES {
            // SAFETY: `keep` got each block from mimalloc, and nobody else has it.
            std::iter::from_fn(|| self.pop(class))
                .for_each(|block| unsafe { mi_free(block.cast()) });
        }
    }
}

/// Takes a block with room for `size` bytes, aligned like one of `mi_malloc`.
#[inline]
pub(crate) fn take(size: usize) -> Option<*mut u8> {
    let class = class_of(size)?;
    RECENT.try_with(|recent| recent.pop(class)).ok()?
}

/// Returns false if the caller has to free the block.
///
/// # Safety
/// `block` is a block of mimalloc for `pad(size)` bytes that is not in use any more.
#[inline]
pub(crate) unsafe fn keep(block: *mut u8, size: usize) -> bool {
    let Some(class) = class_of(size) else { return false };
    let push = |recent: &RecentBlocks| {
        let count = recent.counts[class].get();
        if count < BLOCKS_MAX {
            // SAFETY: the smallest class has room for a pointer.
            unsafe { block.cast::<*mut u8>().write_unaligned(recent.tops[class].replace(block)) };
            recent.counts[class].set(count + 1);
        }
        count < BLOCKS_MAX
    };
    RECENT.try_with(push).unwrap_or(false)
}

impl Drop for RecentBlocks {
    fn drop(&mut self) {
        self.free_all();
    }
}

pub(crate) fn free_all() {
    // This fails only while the thread ends, which frees them too.
    let _ = RECENT.try_with(RecentBlocks::free_all);
}
