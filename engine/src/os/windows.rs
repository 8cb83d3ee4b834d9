//! System calls of Windows. `unix` documents what each function promises.

#![allow(unsafe_code)]

use std::fs::{self, File};
use std::io;
use std::os::windows::ffi::OsStrExt;
use std::os::windows::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::ptr::null_mut;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use memmap2::MmapMut;
use windows_sys::Win32::Storage::FileSystem::{FILE_FLAG_BACKUP_SEMANTICS, GetDiskFreeSpaceExW};
use windows_sys::Win32::System::Memory::{MEM_RESET, PAGE_READWRITE, VirtualAlloc};

/// The extension of a file that was removed while it was in use. No other program may choose it,
/// because [`sync_dir`] also runs on the parent of a new data directory.
const REMOVED_EXTENSION: &str = "switchboard-removed";

pub(crate) fn start_counting_forks() -> io::Result<()> {
    Ok(())
}

/// Windows has no `fork`.
#[inline]
pub(crate) fn fork_count() -> u32 {
    0
}

/// `ERROR_TOO_MANY_OPEN_FILES`
pub(crate) const NO_DESCRIPTOR: i32 = 4;

pub(crate) fn is_no_descriptor(error: &io::Error) -> bool {
    error.raw_os_error() == Some(NO_DESCRIPTOR)
}

pub(crate) fn overwrites_in_place(_file: &File) -> bool {
    false
}

/// Always fails. Not every drive obeys `FILE_FLAG_WRITE_THROUGH`, so a flush would have to follow.
pub(crate) fn open_direct(_path: &Path) -> io::Result<File> {
    Err(io::ErrorKind::InvalidInput.into())
}

/// One call carries the offset, so threads can share the handle. The call also moves the cursor of
/// the file, which the engine never uses.
pub(crate) fn read_at(file: &File, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
    file.seek_read(bytes, offset)
}

pub(crate) fn write_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<usize> {
    file.seek_write(bytes, offset)
}

/// Windows may refuse to delete a mapped file, and may keep the name of an open one. It renames
/// both. So the file first gets another name, and [`sync_dir`] deletes it later if necessary.
pub(crate) fn remove_file(path: &Path) -> io::Result<()> {
    let removed = path.with_file_name(format!("{:016x}.{REMOVED_EXTENSION}", getrandom::u64()?));
    fs::rename(path, &removed)?;
    let _ = fs::remove_file(removed);
    Ok(())
}

pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == REMOVED_EXTENSION) {
            // If the file is still mapped, the next call tries again.
            let _ = fs::remove_file(path);
        }
    }
    // A directory opens only with this flag, and `FlushFileBuffers` needs the right to write.
    File::options().write(true).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(dir)?.sync_all()
}

pub(crate) fn try_lock(file: &File) -> io::Result<()> {
    Ok(file.try_lock()?)
}

pub(crate) fn try_lock_shared(file: &File) -> io::Result<()> {
    Ok(file.try_lock_shared()?)
}

pub(crate) fn unlock(file: &File) -> io::Result<()> {
    file.unlock()
}

pub(crate) fn space_free(dir: &Path) -> io::Result<u64> {
    // The name of a network share must end with a backslash, which joining adds.
    let name: Vec<u16> = dir.join("").as_os_str().encode_wide().chain([0]).collect();
    let mut free = 0;
    // SAFETY: `name` ends with a zero, `free` is writable, and the other results are optional.
    match unsafe { GetDiskFreeSpaceExW(name.as_ptr(), &raw mut free, null_mut(), null_mut()) } {
        0 => Err(io::Error::last_os_error()),
        _ => Ok(free),
    }
}

/// `Instant` reads `QueryPerformanceCounter`, which also advances while the machine sleeps.
#[expect(clippy::disallowed_methods, reason = "this is the source of the time")]
pub(crate) fn monotonic_time() -> Duration {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed()
}

pub(crate) fn read_pages(_bytes: &[u8]) -> io::Result<()> {
    Ok(())
}

pub(crate) fn are_pages_cached(_bytes: &[u8]) -> bool {
    false
}

pub(crate) fn advise_huge_pages(_map: &MmapMut) {}

/// # Safety
/// The range must lie in the map. Its content may change at any later time, so it must be accessed only
/// through atomic types.
pub(crate) unsafe fn discard_pages(map: &memmap2::MmapRaw, offset: usize, len: usize) {
    // SAFETY: the pages stay mapped, and the caller accepts that their content changes.
    // `MEM_RESET` accepts an anonymous map, because that is a view of the paging file.
    unsafe { VirtualAlloc(map.as_ptr().add(offset).cast(), len, MEM_RESET, PAGE_READWRITE) };
}
