//! Asks the processor for memory that is needed soon. Unlike a load, a prefetch does not wait for the
//! memory, so many cache misses can overlap.

#![allow(unsafe_code)]

const CACHE_LINE_BYTES: usize = 64;

/// Prefetches the cache line of `address`, which need not be valid. Does nothing on processors other
/// than x86-64 and ARM64.
#[inline(always)]
pub(crate) fn prefetch<T>(address: *const T) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: every x86-64 processor has this instruction. It changes nothing and never faults.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(address.cast());
    }
    #[cfg(all(target_arch = "aarch64", not(miri)))]
    // SAFETY: every ARM64 processor has this instruction. It changes nothing and never faults.
    unsafe {
        std::arch::asm!(
            "prfm pldl1keep, [{address}]",
            address = in(reg) address,
            options(nostack, readonly, preserves_flags),
        );
    }
    let _ = address;
}

/// Prefetches the first, the second and the last cache line of `len` bytes. That covers 128 bytes.
#[inline(always)]
pub(crate) fn prefetch_bytes<T>(start: *const T, len: usize) {
    let last = len.saturating_sub(1);
    prefetch(start);
    prefetch(start.wrapping_byte_add(last.min(CACHE_LINE_BYTES)));
    prefetch(start.wrapping_byte_add(last));
}

/// Prefetches the start of `bytes`. The processor follows a longer sequential read by itself.
#[inline]
pub(crate) fn prefetch_slice<T>(bytes: &[T]) {
    const LINES_MAX: usize = 8;
    for offset in (0..size_of_val(bytes)).step_by(CACHE_LINE_BYTES).take(LINES_MAX) {
        prefetch(bytes.as_ptr().wrapping_byte_add(offset));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_addresses_do_not_fault() {
        prefetch_bytes(std::ptr::null::<u8>(), 0);
        prefetch_bytes(std::ptr::without_provenance::<u8>(usize::MAX), 128);
    }
}
