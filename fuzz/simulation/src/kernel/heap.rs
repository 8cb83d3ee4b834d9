//! The allocator. Simulated threads get the same addresses in each run of a seed.
//!
//! Addresses change what a program does: they seed some hashers, and `parking_lot` hashes the address
//! of a lock to find its waiting threads. All other memory, such as a line of the log, comes from the system.

#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::ops::Range;
use std::ptr;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use super::mode::is_simulated;

const HEAP_BYTES: usize = 16 << 30;
const HEAP_START: usize = 0x1000_0000_0000;
const HEAP: Range<usize> = HEAP_START..HEAP_START + HEAP_BYTES;
/// A free block holds the address of the next one.
const BLOCK_BYTES_MIN: usize = 16;

#[global_allocator]
static ALLOCATOR: SeededAllocator = SeededAllocator;

// Only the thread with the turn uses these two, and passing the turn orders its accesses. So they need
// no lock, which would take a twentieth of a run's time.

/// The memory from this address on has never been used.
static UNUSED_FROM: AtomicUsize = AtomicUsize::new(HEAP.start);
/// By the logarithm of the size: the block that was freed last, or 0.
static FIRST_FREE: [AtomicUsize; usize::BITS as usize] = [const { AtomicUsize::new(0) }; _];

/// The size of each block is a power of two. A block is never split or joined.
fn block_bytes(layout: Layout) -> usize {
    layout.size().max(layout.align()).max(BLOCK_BYTES_MIN).next_power_of_two()
}

/// Returns null if the heap is full. Each block is aligned to its size.
///
/// # Safety
/// The caller must have the turn.
unsafe fn take_block(bytes: usize) -> *mut u8 {
    let first_free = &FIRST_FREE[bytes.trailing_zeros() as usize];
    let free = ptr::with_exposed_provenance_mut::<usize>(first_free.load(Relaxed));
    if !free.is_null() {
        // SAFETY: the block is free, and `put_back` has written the next address into it.
        first_free.store(unsafe { free.read() }, Relaxed);
        return free.cast();
    }
    let unused_from = UNUSED_FROM.load(Relaxed);
    let start = unused_from.next_multiple_of(bytes);
    if bytes > HEAP.end.saturating_sub(start) {
        return ptr::null_mut();
    }
    if unused_from == HEAP.start {
        map_at(HEAP.start, HEAP_BYTES);
    }
    UNUSED_FROM.store(start + bytes, Relaxed);
    ptr::with_exposed_provenance_mut(start)
}

/// # Safety
/// The caller must have the turn. The block must come from [`take_block`] with the same size, and must
/// not be used again.
unsafe fn put_back(block: *mut u8, bytes: usize) {
    let first_free = &FIRST_FREE[bytes.trailing_zeros() as usize];
    // SAFETY: the block is unused, aligned, and larger than an address.
    unsafe { block.cast::<usize>().write(first_free.load(Relaxed)) };
    first_free.store(block.expose_provenance(), Relaxed);
}

struct SeededAllocator;

// SAFETY: a block is as large and as aligned as its layout asks, and is handed out only once until it
// is freed. Its address tells which of the two allocators it belongs to.
unsafe impl GlobalAlloc for SeededAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if is_simulated() {
            // SAFETY: a simulated thread runs only while it has the turn.
            unsafe { take_block(block_bytes(layout)) }
        } else {
            // SAFETY: the caller keeps the same contract.
            unsafe { System.alloc(layout) }
        }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        if !HEAP.contains(&block.addr()) {
            // SAFETY: the block is from the system, and the caller keeps the same contract.
            return unsafe { System.dealloc(block, layout) };
        }
        // Another thread may lack the turn, so it leaks the block.
        if is_simulated() {
            // SAFETY: `alloc` has taken the block with this layout, and the caller gives it up.
            unsafe { put_back(block, block_bytes(layout)) };
        }
    }
}

/// Maps zeros at an address, for the rest of the process. A page takes memory only once it is used.
pub(super) fn map_at(address: usize, bytes: usize) -> *mut u8 {
    let access = libc::PROT_READ | libc::PROT_WRITE;
    let flags =
        libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE | libc::MAP_FIXED_NOREPLACE;
    // SAFETY: with these flags, the call fails if anything is mapped there already.
    let map =
        unsafe { libc::mmap(ptr::without_provenance_mut(address), bytes, access, flags, -1, 0) };
    if map.expose_provenance() != address {
        eprintln!("cannot map {bytes} bytes at {address:#x}: raise `ulimit -v`");
        std::process::abort();
    }
    map.cast()
}
