//! The system calls that differ between operating systems. `docs/operations/install.md` compares them.
//!
//! Files are synced with [`std::fs::File::sync_data`] everywhere. It calls `fdatasync` on Linux and
//! Android, `FlushFileBuffers` on Windows, and `F_FULLFSYNC` on Apple's systems, where `fsync`
//! leaves the data in the cache of the drive.

mod machine_memory;
pub(crate) mod memory_trim;
pub(crate) mod prefetch;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

pub use machine_memory::{MachineMemory, MemorySample};
#[cfg(target_os = "linux")]
pub use unix::count_queued_socket_bytes;
#[cfg(unix)]
pub(crate) use unix::*;
#[cfg(windows)]
pub(crate) use windows::*;

/// glibc keeps all free pages that lie below a block in use. Other allocators return them by themselves.
pub(crate) const KEEPS_FREED_MEMORY: bool =
    cfg!(all(target_os = "linux", target_env = "gnu", not(miri)));

/// Gives the free pages of the C library's allocator back to the system. No option of the allocator
/// changes.
#[allow(unsafe_code)]
pub(crate) fn release_freed_memory() {
    #[cfg(all(target_os = "linux", target_env = "gnu", not(miri)))]
    {
        // SAFETY: the signature is that of `malloc.h`, and any thread may call the function at any time.
        unsafe extern "C" {
            safe fn malloc_trim(kept_bytes: usize) -> std::ffi::c_int;
        }
        malloc_trim(0);
    }
}
