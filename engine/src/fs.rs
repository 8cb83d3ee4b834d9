//! Access to files and directories through the traits [`Files`] and [`FileHandle`]. The traits have
//! two implementations: [`RealFiles`] uses the files of the operating system. [`sim::SimFiles`] is
//! a disk in memory that simulates lost, torn and failed writes.
//!
//! The traits offer only what a durable store needs. The implementations do not buffer data. They
//! repeat interrupted reads and writes, and report every other error. After a failed sync, the
//! caller must treat the data of the file as lost.
//!
//! Callers rely on these invariants:
//! - Written data is durable only after `sync_data` or `write_durable` has returned `Ok`.
//! - A created, renamed or removed name is durable only after `sync_dir` of its directory.
//! - `rename` is atomic: after a crash, either the old or the new name refers to the file.
//! - All handles of a file see the same data, even if some of them bypass the page cache.
//!
//! Callers must not write to a file while a memory map of it is alive.

#[cfg(unix)]
mod held_dir;
pub(crate) mod map;
mod read_only;
pub mod read_pool;
mod real;
pub mod sim;

use std::{
    error::Error,
    io::{self, Read, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;

use crate::{
    budget::{BackgroundBudget, Urgency, disk_piece_bytes, pause_if_due},
    limits::HURRIED_DISK_PIECE_BYTES,
};

pub(crate) use read_only::{ReadOnlyFiles, UnlockedFiles, is_file_reused};
pub use real::RealFiles;

/// Alignment of memory, offset and length for a write through [`OpenMode::WriteDirect`].
pub const DIRECT_ALIGN_BYTES: usize = 4096;

/// How [`Files::open`] opens a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// Opens an existing file for reading.
    Read,
    /// Opens an existing file for reading and writing.
    Write,
    /// Creates a file for reading and writing. Fails if the file exists.
    CreateNew,
    /// Opens an existing file only for [`FileHandle::write_durable`], which then bypasses the page
    /// cache. Fails with [`io::ErrorKind::InvalidInput`] if the file system does not support direct
    /// writes, and on every system but Linux.
    WriteDirect,
}

/// A directory tree of the operating system or of a simulated disk.
pub trait Files: Send + Sync + 'static {
    /// Creates a directory and its missing parents, and makes them durable.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;

    /// Lists the names of the regular files in a directory, sorted.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Opens a file.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn FileHandle>>;

    /// Renames a file. If there is a file at `to`, it is replaced.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Syncs a directory, so that file creations, renames and removals in it become durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Locks a file exclusively until the returned lock is dropped. Creates the file if it is
    /// missing. Fails with [`io::ErrorKind::WouldBlock`] if the file is already locked.
    fn lock(&self, path: &Path) -> io::Result<FileLock>;

    /// Like [`Self::lock`], but only excludes the holder of such a lock, and creates nothing. The
    /// default takes the exclusive lock.
    fn lock_shared(&self, path: &Path) -> io::Result<FileLock> {
        self.lock(path)
    }

    /// Returns how many more bytes an unprivileged process can write under `dir`.
    fn space_free(&self, dir: &Path) -> io::Result<u64>;

    /// Fills `bytes` with random data. On a simulated disk, the seed of the disk determines the
    /// data.
    fn fill_random(&self, bytes: &mut [u8]) -> io::Result<()>;

    /// Creates a directory if it is missing. Returns files and a path that keep referring to this
    /// directory, also if the working directory changes or the directory is renamed. The default is
    /// `None`: `dir` itself is used.
    fn hold_dir(&self, _dir: &Path) -> io::Result<Option<(Arc<dyn Files>, PathBuf)>> {
        Ok(None)
    }

    /// If `dir` is missing, creates it with the empty file `name`. No crash leaves the directory
    /// without the file. The default does nothing, so the caller creates one after the other.
    fn create_marked_dir(&self, _dir: &Path, _name: &str) -> io::Result<()> {
        Ok(())
    }
}

/// An open file, which closes when it is dropped.
pub trait FileHandle: Send + Sync + 'static {
    /// Reads from an offset until `bytes` is full or the file ends. Returns the number of bytes
    /// read.
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes all of `bytes` at an offset, and extends the file if necessary.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Makes the written data and the size of the file durable.
    fn sync_data(&self) -> io::Result<()>;

    /// Writes all of `bytes` at an offset and makes them durable.
    ///
    /// On a handle opened with [`OpenMode::WriteDirect`], this takes a single disk request, and
    /// fails with [`io::ErrorKind::InvalidInput`] if the address of `bytes`, the offset or the
    /// length is not a multiple of [`DIRECT_ALIGN_BYTES`].
    fn write_durable(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_at(bytes, offset)?;
        self.sync_data()
    }

    /// Returns the size of the file in bytes.
    fn size(&self) -> io::Result<u64>;

    /// Truncates the file to `size` bytes, or extends it with zeros.
    fn set_size(&self, size: u64) -> io::Result<()>;

    /// Maps the whole file into memory, read-only. The file stays mapped while any part of the
    /// returned bytes is alive. The bytes change if the file does, so hand out only copies.
    ///
    /// After [`io::ErrorKind::Unsupported`], the engine reads the file with [`Self::read_at`].
    fn map(&self) -> io::Result<Bytes>;

    /// True if the file is known to have no name any more, not even in another directory.
    fn is_removed(&self) -> bool {
        false
    }
}

/// A lock on a file, released when it is dropped or when the process ends.
pub struct FileLock {
    _guard: Box<dyn Send + Sync>,
}

impl FileLock {
    /// Wraps a value that releases the lock when it is dropped.
    pub fn new(guard: impl Send + Sync + 'static) -> Self {
        Self { _guard: Box::new(guard) }
    }
}

impl std::fmt::Debug for FileLock {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("FileLock")
    }
}

/// Whether an error, or one of its causes, is a lack of file descriptors. The failed call has not
/// changed the disk, and can be repeated.
#[must_use]
pub fn lacks_descriptors(error: &(dyn Error + 'static)) -> bool {
    let is_lack = |error: &(dyn Error + 'static)| {
        let shared = error.downcast_ref::<Arc<io::Error>>().map(|it| &**it);
        error.downcast_ref().or(shared).is_some_and(crate::os::is_no_descriptor)
    };
    std::iter::successors(Some(error), |&error| error.source()).any(is_lack)
        && !crate::planted::NO_DESCRIPTOR_IS_FATAL.is_planted()
}

/// Whether a file cannot grow, because the disk is full or a quota is reached.
#[must_use]
pub fn lacks_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Gets the error of a call that can be repeated, and says whether to repeat it. It may wait first.
pub type RetryRule<'a> = &'a dyn Fn(&(dyn Error + 'static)) -> bool;

/// Makes a call until it succeeds, or until `should_retry` gives up.
pub fn retry<T, E: Error + 'static>(
    should_retry: RetryRule<'_>,
    mut call: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    loop {
        match call() {
            Err(error) if should_retry(&error) => {}
            result => return result,
        }
    }
}

/// Replaces a small file atomically: after a crash it has either the new or the old content.
pub fn write_atomic(files: &dyn Files, dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let temporary = dir.join(format!("{name}.tmp"));
    match files.remove(&temporary) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
        _ => {}
    }
    let file = files.open(&temporary, OpenMode::CreateNew)?;
    file.write_at(bytes, 0)?;
    file.sync_data()?;
    files.rename(&temporary, &dir.join(name))?;
    files.sync_dir(dir)
}

/// Reads a whole file. Fails if it has more than `bytes_max` bytes.
pub fn read_whole(files: &dyn Files, path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    let file = files.open(path, OpenMode::Read)?;
    let size = usize::try_from(file.size()?).unwrap_or(usize::MAX);
    if size > bytes_max {
        let message = format!("{} has {size} bytes, the maximum is {bytes_max}", path.display());
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    }
    let mut bytes = vec![0; size];
    let read = file.read_at(&mut bytes, 0)?;
    bytes.truncate(read);
    Ok(bytes)
}

/// Writes the next part of a large file, and syncs it after each piece of the thread's job.
pub fn write_paced(file: &dyn FileHandle, mut bytes: &[u8], mut offset: u64) -> io::Result<()> {
    while !bytes.is_empty() {
        let piece_end = (offset + 1).next_multiple_of(disk_piece_bytes());
        let (part, rest) = bytes.split_at(bytes.len().min((piece_end - offset) as usize));
        file.write_at(part, offset)?;
        offset += part.len() as u64;
        bytes = rest;
        if offset == piece_end {
            file.sync_data()?;
        }
        pause_if_due();
    }
    Ok(())
}

/// Frees the space of a removed file, in pieces of the thread's job. No part of the file may be mapped.
pub fn free_paced(file: &dyn FileHandle) -> io::Result<()> {
    let mut size = if file.is_removed() { file.size()? } else { 0 };
    while size > 0 {
        let piece_bytes = disk_piece_bytes();
        size = (size - 1) / piece_bytes * piece_bytes;
        file.set_size(size)?;
        pause_if_due();
    }
    Ok(())
}

/// Reads or writes a file as a stream, from its start.
pub(crate) struct FileCursor {
    handle: Arc<dyn FileHandle>,
    offset: u64,
}

impl FileCursor {
    pub(crate) fn new(handle: Arc<dyn FileHandle>) -> Self {
        Self { handle, offset: 0 }
    }
}

impl Read for FileCursor {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        pause_if_due();
        let read = self.handle.read_at(bytes, self.offset)?;
        self.offset = self.offset.saturating_add(read as u64);
        Ok(read)
    }
}

impl Write for FileCursor {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        write_paced(&*self.handle, bytes, self.offset)?;
        self.offset = self.offset.saturating_add(bytes.len() as u64);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Whether a handle opened with [`OpenMode::WriteDirect`] accepts a write of `bytes` at `offset`.
#[must_use]
pub fn is_direct_aligned(bytes: &[u8], offset: u64) -> bool {
    let align = DIRECT_ALIGN_BYTES;
    bytes.as_ptr().addr().is_multiple_of(align)
        && bytes.len().is_multiple_of(align)
        && offset.is_multiple_of(align as u64)
}

/// An open file. Its space stays in use after its name is removed.
type HeldFile = Arc<dyn FileHandle>;

/// The space of removed files is freed in pieces. A disk that discards a GiB at once stalls the log
/// for 100 ms or more.
impl BackgroundBudget {
    /// Opens a file that is about to be removed, if it should be [freed later](Self::free_later).
    pub fn hold_file(&self, files: &dyn Files, path: &Path) -> Option<HeldFile> {
        if !self.should_yield(Urgency::Low) {
            return None;
        }
        files.open(path, OpenMode::Write).ok().filter(|file| self.frees_in_pieces(file))
    }

    /// False for a small file, and while its space is needed at once.
    pub(crate) fn frees_in_pieces(&self, file: &HeldFile) -> bool {
        self.should_yield(Urgency::Low)
            && file.size().is_ok_and(|size| size > HURRIED_DISK_PIECE_BYTES)
    }

    /// Truncates a removed file on another thread. No part of the file may be mapped.
    ///
    /// Sync the directory first, if a start reads the file. Otherwise a crash could undo the removal and
    /// leave a truncated file.
    pub fn free_later(self: &Arc<Self>, file: HeldFile) {
        // If the chore is dropped, the file is closed, which frees it at once.
        self.queue_chore(Box::new(move |budget| {
            let _job = budget.begin_job(Urgency::Low, file.size().unwrap_or(0));
            // After an error, closing the file frees the rest.
            let _ = free_paced(&*file);
        }));
    }
}
