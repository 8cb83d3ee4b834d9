//! mimalloc, asked for an alignment only where its blocks lack it.
//!
//! mimalloc's aligned calls pad every size that is not a power of two, and take its slow path. With
//! them, a value of 158 bytes would take 192 bytes instead of 160.

mod recent_blocks;

use std::alloc::{GlobalAlloc, Layout};
use std::ffi::c_long;
use std::hint::black_box;
use std::time::Duration;
use std::{io, thread};

use libmimalloc_sys::{
    mi_collect, mi_free, mi_malloc, mi_malloc_aligned, mi_option_arena_purge_min_size,
    mi_option_arena_purge_mult, mi_option_purge_delay, mi_option_set_default, mi_realloc,
    mi_realloc_aligned, mi_zalloc, mi_zalloc_aligned,
};

use self::recent_blocks::pad;

/// Like `malloc`, mimalloc aligns every block of at least this size to it.
const PLAIN_ALIGN_MAX: usize = 16;

/// For `#[global_allocator]`.
#[derive(Debug)]
pub struct Allocator;

/// mimalloc keeps freed pages for about this long, in case they are needed again.
const PURGE_INTERVAL: Duration = Duration::from_secs(1);
/// The smallest free range that goes back to the system. mimalloc's default is a whole huge page, so
/// one live block would keep 2 MiB resident.
const PURGE_KIB_MIN: c_long = 64;

/// With huge pages, each thread takes megabytes for each size of block that it has used. A machine with
/// up to this much memory cannot afford that, and its data is too small to gain much from them.
const SMALL_MACHINE_BYTES: u64 = 2 << 30;

/// Under large requests, the pages that a process frees within a second can take 100 MiB. A machine
/// with up to this much memory gets them back after [`TINY_MACHINE_PURGE_DELAY_MS`].
const TINY_MACHINE_BYTES: u64 = 512 << 20;
const TINY_MACHINE_PURGE_DELAY_MS: c_long = 100;
/// A thread keeps an empty page of each size for this many collections (`MI_RETIRE_CYCLES`).
const RETIRED_PAGE_COLLECTIONS: usize = 32;

impl Allocator {
    /// Trades speed for memory, if the machine or container of this process is small. Call this before
    /// any thread is started.
    pub fn fit_to_machine(memory_bytes: u64) {
        if memory_bytes <= SMALL_MACHINE_BYTES {
            disable_huge_pages();
        }
        if memory_bytes <= TINY_MACHINE_BYTES {
            // SAFETY: this stores one word, and mimalloc works with its old and its new value.
            unsafe { mi_option_set_default(mi_option_purge_delay, TINY_MACHINE_PURGE_DELAY_MS) };
        }
    }

    /// Leaves the memory that this thread has freed to other threads. Otherwise it keeps megabytes for as
    /// long as it sleeps. Does nothing in a program with another allocator.
    pub fn trim_thread() {
        recent_blocks::free_all();
        // A forced collection would also purge all free pages of the process, which it soon needs again.
        for _ in 0..RETIRED_PAGE_COLLECTIONS {
            collect_free_pages();
        }
    }

    /// Starts a thread that gives freed memory back to the system. By itself, mimalloc does that only
    /// while the process allocates.
    ///
    /// # Errors
    ///
    /// If the system refuses the thread.
    pub fn start_purging() -> io::Result<()> {
        // SAFETY: each call stores one word, and mimalloc works with its old and its new value.
        unsafe {
            // mimalloc multiplies the purge delay by this factor, which is 4 by default.
            mi_option_set_default(mi_option_arena_purge_mult, 1);
            mi_option_set_default(mi_option_arena_purge_min_size, PURGE_KIB_MIN);
        }
        let purge = || loop {
            thread::sleep(PURGE_INTERVAL);
            // mimalloc ignores the call of a thread that has never allocated.
            drop(black_box(Box::new(0_u8)));
            collect_free_pages();
        };
        thread::Builder::new().name("purge-memory".into()).spawn(purge).map(drop)
    }
}

fn collect_free_pages() {
    // SAFETY: `mi_collect` has no preconditions, and is thread-safe.
    unsafe { mi_collect(false) };
}

#[cfg(target_os = "linux")]
fn disable_huge_pages() {
    use std::ffi::{c_int, c_ulong};

    const PR_SET_THP_DISABLE: c_int = 41;
    const ON: c_ulong = 1;
    const UNUSED: c_ulong = 0;
    // SAFETY: the signature is that of `sys/prctl.h`.
    unsafe extern "C" {
        fn prctl(option: c_int, ...) -> c_int;
    }
    // SAFETY: this option takes only numbers. If it is refused, the process just takes more memory.
    unsafe { prctl(PR_SET_THP_DISABLE, ON, UNUSED, UNUSED, UNUSED) };
}

#[cfg(not(target_os = "linux"))]
fn disable_huge_pages() {}

#[inline]
fn is_plain(size: usize, align: usize) -> bool {
    align <= PLAIN_ALIGN_MAX && align <= size
}

// A debug build optimizes this crate, but not the binary. Inlined methods would then be unoptimized.
//
// SAFETY: each call returns null, or a block with the size and the alignment that were asked for.
unsafe impl GlobalAlloc for Allocator {
    #[cfg_attr(not(debug_assertions), inline)]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let size = layout.size();
        let align = layout.align();
        if is_plain(size, align)
            && let Some(block) = recent_blocks::take(size)
        {
            return block;
        }
        // SAFETY: both take any size, and the alignment is a power of two.
        unsafe {
            if is_plain(size, align) {
                mi_malloc(pad(size))
            } else {
                mi_malloc_aligned(size, align)
            }
        }
        .cast()
    }

    #[cfg_attr(not(debug_assertions), inline)]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        let size = layout.size();
        let align = layout.align();
        // SAFETY: as in `alloc`.
        unsafe {
            if is_plain(size, align) {
                mi_zalloc(pad(size))
            } else {
                mi_zalloc_aligned(size, align)
            }
        }
        .cast()
    }

    #[cfg_attr(not(debug_assertions), inline)]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller has the block from this allocator, with this alignment.
        unsafe {
            match is_plain(size, layout.align()) {
                true => mi_realloc(block.cast(), pad(size)).cast(),
                false => mi_realloc_aligned(block.cast(), size, layout.align()).cast(),
            }
        }
    }

    #[cfg_attr(not(debug_assertions), inline)]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller has the block from this allocator, for this size.
        unsafe {
            if !is_plain(layout.size(), layout.align())
                || !recent_blocks::keep(block, layout.size())
            {
                mi_free(block.cast());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_freed_block_is_the_next_one_and_live_blocks_never_overlap() {
        let layout = |size| Layout::from_size_align(size, 1).unwrap();
        // A thread of its own, so that its kept blocks are freed at its end.
        let check = move || {
            for size in 1..1_100 {
                // SAFETY: no size is 0, and each block is given back once, with its layout.
                unsafe {
                    let blocks = Vec::from_iter((0..40).map(|_| Allocator.alloc(layout(size))));
                    blocks.iter().zip(0..).for_each(|(it, byte)| it.write_bytes(byte, size));
                    for (block, byte) in blocks.into_iter().zip(0..) {
                        assert!(
                            std::slice::from_raw_parts(block, size).iter().all(|it| *it == byte)
                        );
                        Allocator.dealloc(block, layout(size));
                    }
                }
            }
            // SAFETY: as above.
            unsafe {
                let block = Allocator.alloc(layout(100));
                Allocator.dealloc(block, layout(100));
                assert_eq!(Allocator.alloc(layout(112)), block);
                Allocator.dealloc(block, layout(112));
            }
        };
        std::thread::spawn(check).join().unwrap();
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn only_a_small_machine_turns_huge_pages_off_and_only_a_tiny_one_purges_early() {
        // SAFETY: `mi_option_get` only reads an option, and checks that it exists.
        let read_purge_delay = || unsafe { libmimalloc_sys::mi_option_get(mi_option_purge_delay) };
        let read_setting = || {
            let status = std::fs::read_to_string("/proc/self/status").unwrap();
            status.lines().find_map(|line| Some(line.strip_prefix("THP_enabled:")?.trim() == "1"))
        };
        let before = read_setting();
        Allocator::fit_to_machine(SMALL_MACHINE_BYTES + 1);
        assert_eq!(read_setting(), before);
        Allocator::fit_to_machine(SMALL_MACHINE_BYTES);
        assert_ne!(read_setting(), Some(true));

        assert_eq!(read_purge_delay() as u128, PURGE_INTERVAL.as_millis());
        Allocator::fit_to_machine(TINY_MACHINE_BYTES);
        assert_eq!(read_purge_delay(), TINY_MACHINE_PURGE_DELAY_MS);
    }

    #[test]
    fn the_purge_delay_is_not_multiplied() {
        Allocator::start_purging().unwrap();
        // SAFETY: `mi_option_get` only reads an option, and checks that it exists.
        assert_eq!(unsafe { libmimalloc_sys::mi_option_get(mi_option_arena_purge_mult) }, 1);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn free_memory_between_live_blocks_goes_back_to_the_system() {
        const BLOCK_KIB: usize = 640;
        const BLOCKS: usize = 200;
        let read_resident_kib = || {
            let status = std::fs::read_to_string("/proc/self/status").unwrap();
            let line = status.lines().find(|line| line.starts_with("RssAnon:")).unwrap();
            line.split_whitespace().nth(1).unwrap().parse::<usize>().unwrap()
        };
        let layout = Layout::from_size_align(BLOCK_KIB << 10, 1).unwrap();
        // SAFETY: each block is freed once, with the layout of its allocation.
        let free = |block: &*mut u8| unsafe { Allocator.dealloc(*block, layout) };
        Allocator::start_purging().unwrap();
        // SAFETY: the layout's size is not 0.
        let blocks = Vec::from_iter((0..BLOCKS).map(|_| unsafe { Allocator.alloc(layout) }));
        // SAFETY: each block was allocated with `layout.size()` bytes.
        blocks.iter().for_each(|block| unsafe { block.write_bytes(1, layout.size()) });
        let full_kib = read_resident_kib();

        blocks.iter().step_by(2).for_each(free);
        let freed_kib = BLOCKS / 2 * BLOCK_KIB;
        let began = std::time::Instant::now();
        while read_resident_kib() > full_kib - freed_kib / 2 {
            assert!(began.elapsed() < 60 * PURGE_INTERVAL, "the process keeps its free memory");
            thread::sleep(PURGE_INTERVAL / 10);
        }
        blocks.iter().skip(1).step_by(2).for_each(free);
    }

    #[test]
    fn blocks_of_every_size_are_aligned_also_after_they_have_grown() {
        for (size, align) in
            (1..600).flat_map(|size| [1, 8, 16, 32, 128].map(|align| (size, align)))
        {
            let layout = Layout::from_size_align(size, align).unwrap();
            // SAFETY: no size is 0, and each block is given back once, with its layout.
            unsafe {
                let plain = Allocator.alloc(layout);
                let zeroed = Allocator.alloc_zeroed(layout);
                let grown = Allocator.realloc(zeroed, layout, 3 * size);
                assert!(
                    [plain, zeroed, grown].iter().all(|it| it.addr() % align == 0),
                    "{layout:?}"
                );
                assert_eq!(grown.add(size - 1).read(), 0);
                Allocator.dealloc(plain, layout);
                Allocator.dealloc(grown, Layout::from_size_align(3 * size, align).unwrap());
            }
        }
    }
}
