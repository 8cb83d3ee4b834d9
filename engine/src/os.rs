//! The system calls that differ between operating systems. `docs/platforms.md` compares them.
//!
//! Files are synced with [`std::fs::File::sync_data`] everywhere. It calls `fdatasync` on Linux and
//! Android, `FlushFileBuffers` on Windows, and `F_FULLFSYNC` on Apple's systems, where `fsync`
//! leaves the data in the cache of the drive.

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(target_os = "linux")]
pub use unix::count_queued_socket_bytes;
#[cfg(unix)]
pub(crate) use unix::*;
#[cfg(windows)]
pub(crate) use windows::*;
