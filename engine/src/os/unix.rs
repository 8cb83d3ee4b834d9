//! System calls of Linux, Android, macOS and iOS.

#![allow(unsafe_code)]

use std::fs::{self, File};
use std::io;
use std::mem::MaybeUninit;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use memmap2::{MmapMut, UncheckedAdvice};
use rustix::fs::{FlockOperation, OFlags};
use rustix::io::Errno;

/// Whether to use the calls that only Linux has. `SWITCHBOARD_PORTABLE=1` turns them off, so that
/// tests on Linux reach the code that other systems run.
#[cfg(target_os = "linux")]
fn uses_linux_calls() -> bool {
    static IS_PORTABLE: std::sync::LazyLock<bool> = std::sync::LazyLock::new(|| {
        std::env::var_os("SWITCHBOARD_PORTABLE").is_some_and(|value| value == "1")
    });
    !*IS_PORTABLE
}

/// The memory of the data that was written to a socket and that its peer has not taken yet. It is at
/// least the length of that data.
#[cfg(target_os = "linux")]
pub fn count_queued_socket_bytes(socket: impl std::os::fd::AsFd) -> io::Result<u64> {
    use rustix::ioctl::{Getter, Opcode, ioctl};

    const SIOCOUTQ: Opcode = 0x5411;
    if cfg!(not(any(target_arch = "x86_64", target_arch = "aarch64"))) {
        return Err(io::ErrorKind::Unsupported.into());
    }
    // SAFETY: on these processors, the number is that of `SIOCOUTQ`, which writes one `int`.
    let bytes = unsafe { ioctl(socket, Getter::<SIOCOUTQ, std::ffi::c_int>::new()) }?;
    Ok(u64::try_from(bytes).unwrap_or(0))
}

static FORKS: AtomicU32 = AtomicU32::new(0);

/// Makes [`fork_count`] count from now on.
pub(crate) fn start_counting_forks() -> io::Result<()> {
    type ForkHandler = Option<extern "C" fn()>;
    // SAFETY: the signature is that of POSIX, where each handler may be null.
    unsafe extern "C" {
        fn pthread_atfork(prepare: ForkHandler, parent: ForkHandler, child: ForkHandler) -> i32;
    }
    extern "C" fn count_fork() {
        FORKS.fetch_add(1, Ordering::Relaxed);
    }
    // A `Once` could stay locked in a child. If two threads add the handler, a fork counts twice.
    static IS_COUNTING: AtomicBool = AtomicBool::new(false);
    if !IS_COUNTING.load(Ordering::Acquire) {
        // SAFETY: the declaration is that of POSIX. The handler only changes an atomic number, which
        // is allowed in the child of a process with threads.
        let code = unsafe { pthread_atfork(None, None, Some(count_fork)) };
        if code != 0 {
            return Err(io::Error::from_raw_os_error(code));
        }
        IS_COUNTING.store(true, Ordering::Release);
    }
    Ok(())
}

/// A number that is higher in a forked child than in its parent. Unlike the process id, it costs no
/// system call.
#[inline]
pub(crate) fn fork_count() -> u32 {
    FORKS.load(Ordering::Relaxed)
}

/// The error of a process without a free file descriptor.
pub(crate) const NO_DESCRIPTOR: i32 = Errno::MFILE.raw_os_error();

/// Whether the process or the whole system has no free file descriptor.
pub(crate) fn is_no_descriptor(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// The flags for writes that bypass the page cache and are durable when they return. Fails with
/// [`io::ErrorKind::InvalidInput`] where that is impossible. Apple's `F_NOCACHE` and `O_DSYNC` are
/// no substitute: neither flushes the cache of the drive.
pub(crate) fn direct_flags() -> io::Result<OFlags> {
    #[cfg(target_os = "linux")]
    if uses_linux_calls() {
        return Ok(OFlags::DIRECT | OFlags::DSYNC);
    }
    Err(io::ErrorKind::InvalidInput.into())
}

pub(crate) fn open_direct(path: &Path) -> io::Result<File> {
    let flags = direct_flags()?.bits().cast_signed();
    File::options().read(true).write(true).custom_flags(flags).open(path)
}

/// Whether overwriting a written part of `file` is known to need no free space. btrfs, ZFS and APFS
/// always copy on write, and XFS does so after `cp` has shared the file's blocks with a copy.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub(crate) fn overwrites_in_place(file: &File) -> bool {
    #[cfg(target_os = "linux")]
    if uses_linux_calls() {
        // From `statfs(2)`.
        const EXT4: rustix::fs::FsWord = 0xef53;
        const TMPFS: rustix::fs::FsWord = 0x0102_1994;
        return rustix::fs::fstatfs(file).is_ok_and(|it| matches!(it.f_type, EXT4 | TMPFS));
    }
    false
}

pub(crate) fn read_at(file: &File, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
    file.read_at(bytes, offset)
}

pub(crate) fn write_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<usize> {
    file.write_at(bytes, offset)
}

/// Removes the name of a file. Its handles and maps stay valid.
pub(crate) fn remove_file(path: &Path) -> io::Result<()> {
    fs::remove_file(path)
}

pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Locks a file until it is closed, or fails with [`io::ErrorKind::WouldBlock`]. The standard
/// library's `File::try_lock` makes the same call, but always fails on Android.
pub(crate) fn try_lock(file: &File) -> io::Result<()> {
    Ok(rustix::fs::flock(file, FlockOperation::NonBlockingLockExclusive)?)
}

pub(crate) fn try_lock_shared(file: &File) -> io::Result<()> {
    Ok(rustix::fs::flock(file, FlockOperation::NonBlockingLockShared)?)
}

pub(crate) fn unlock(file: &File) -> io::Result<()> {
    Ok(rustix::fs::flock(file, FlockOperation::Unlock)?)
}

/// Returns how many more bytes an unprivileged process can write under `dir`.
pub(crate) fn space_free(dir: &Path) -> io::Result<u64> {
    // Apple's `statvfs` counts blocks in 32 bits, which is too few for a large disk.
    #[cfg(target_vendor = "apple")]
    let space = rustix::fs::statfs(dir).map(|it| (it.f_blocks, it.f_bavail, u64::from(it.f_bsize)));
    #[cfg(not(target_vendor = "apple"))]
    let space = rustix::fs::statvfs(dir).map(|it| (it.f_blocks, it.f_bavail, it.f_frsize));
    count_free_bytes(space)
}

/// Like [`space_free`], for an open directory.
pub(crate) fn space_free_at(dir: &File) -> io::Result<u64> {
    #[cfg(target_vendor = "apple")]
    let space = rustix::fs::fstatfs(dir).map(|it| (it.f_blocks, it.f_bavail, it.f_bsize.into()));
    #[cfg(not(target_vendor = "apple"))]
    let space = rustix::fs::fstatvfs(dir).map(|it| (it.f_blocks, it.f_bavail, it.f_frsize));
    count_free_bytes(space)
}

fn count_free_bytes(space: Result<(u64, u64, u64), Errno>) -> io::Result<u64> {
    let (blocks, free_blocks, block_bytes) = space?;
    // ramfs and some FUSE file systems report no size at all, which does not mean that they are full.
    Ok(if blocks == 0 { i64::MAX as u64 } else { free_blocks.saturating_mul(block_bytes) })
}

/// Returns a monotonic time that also advances while the machine sleeps.
///
/// The time comes from libc, like that of the standard library. rustix bypasses libc, so a program that
/// replaces libc's clock, such as our simulation, would have two clocks that disagree.
pub(crate) fn monotonic_time() -> Duration {
    #[cfg(any(target_os = "linux", target_os = "android"))]
    let clock = libc::CLOCK_BOOTTIME;
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    let clock = libc::CLOCK_MONOTONIC;
    let mut now = MaybeUninit::<libc::timespec>::zeroed();
    // SAFETY: the call writes one `timespec`. That type has only integers, so the zeros are a valid
    // value if the call fails.
    let now = unsafe {
        libc::clock_gettime(clock, now.as_mut_ptr());
        now.assume_init()
    };
    Duration::new(now.tv_sec as u64, now.tv_nsec as u32)
}

/// Loads the pages behind `bytes`, a slice of a memory map, so that an unreadable sector is an
/// error and not a signal. Only Linux 5.14 and later can do that. Elsewhere this does nothing.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub(crate) fn read_pages(bytes: &[u8]) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    if uses_linux_calls() && !bytes.is_empty() {
        use rustix::mm::{Advice, madvise};

        let before = bytes.as_ptr().addr() % rustix::param::page_size();
        let start = bytes.as_ptr().wrapping_sub(before).cast_mut().cast();
        // SAFETY: this advice changes no memory. It only loads pages of `bytes`, which are mapped.
        let loaded = unsafe { madvise(start, before + bytes.len(), Advice::LinuxPopulateRead) };
        if let Err(Errno::FAULT | Errno::HWPOISON) = loaded {
            return Err(Errno::IO.into());
        }
    }
    Ok(())
}

/// True if the page cache is known to have all pages behind `bytes`, a slice of a memory map. Only
/// Linux tells that.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub(crate) fn are_pages_cached(bytes: &[u8]) -> bool {
    #[cfg(all(target_os = "linux", not(miri)))]
    if uses_linux_calls() {
        // SAFETY: the signature is that of `sys/mman.h`.
        unsafe extern "C" {
            fn mincore(start: *const u8, len: usize, states: *mut u8) -> std::ffi::c_int;
        }
        let page_bytes = rustix::param::page_size();
        let before = bytes.as_ptr().addr() % page_bytes;
        let start = bytes.as_ptr().wrapping_sub(before);
        let len = before + bytes.len();
        let mut states = smallvec::SmallVec::<[u8; 512]>::from_elem(0, len.div_ceil(page_bytes));
        // SAFETY: the call reads no page, and writes one byte for each page into `states`.
        let code = unsafe { mincore(start, len, states.as_mut_ptr()) };
        return code == 0 && states.iter().all(|state| state & 1 == 1);
    }
    false
}

/// Asks for huge pages. Without them reads are slower, but correct.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub(crate) fn advise_huge_pages(map: &MmapMut) {
    #[cfg(target_os = "linux")]
    if uses_linux_calls() {
        let _ = map.advise(memmap2::Advice::HugePage);
    }
}

/// Lets the system take back the pages of an anonymous map. The map stays readable.
///
/// # Safety
/// The range must lie in the map. Its content may change at any later time, so it must be accessed only
/// through atomic types.
pub(crate) unsafe fn discard_pages(map: &memmap2::MmapRaw, offset: usize, len: usize) {
    #[cfg(target_os = "linux")]
    let advice = if uses_linux_calls() { UncheckedAdvice::DontNeed } else { UncheckedAdvice::Free };
    // Apple's `MADV_DONTNEED` keeps the content, so it frees nothing.
    #[cfg(target_vendor = "apple")]
    let advice = UncheckedAdvice::Free;
    #[cfg(not(any(target_os = "linux", target_vendor = "apple")))]
    let advice = UncheckedAdvice::DontNeed;
    // SAFETY: the pages stay mapped, and the caller accepts that their content changes.
    let _ = unsafe { map.unchecked_advise_range(advice, offset, len) };
}
