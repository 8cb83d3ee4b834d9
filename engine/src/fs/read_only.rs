//! The files of a store that is only read. [`ReadOnlyFiles`] changes no file.
//!
//! [`UnlockedFiles`] also lets another process write the store meanwhile. That writer overwrites old
//! segments and its mapped tail from their first byte on, and truncates the files that it has removed.
//! So each read checks afterwards that the file still has its first bytes. Nothing is mapped, because
//! the map of a truncated file raises a signal.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use parking_lot::Mutex;
use thiserror::Error;

use super::{FileHandle, FileLock, Files, OpenMode};

/// Changes nothing. It skips what opening does to tidy a directory, and refuses all other changes.
pub(crate) struct ReadOnlyFiles(pub(crate) Arc<dyn Files>);

fn refuse<T>() -> io::Result<T> {
    Err(io::Error::new(io::ErrorKind::ReadOnlyFilesystem, "the store was opened read-only"))
}

/// A copy of a store may lack the empty files and directories.
fn or_if_missing<T>(result: io::Result<T>, empty: T) -> io::Result<T> {
    result.or_else(|it| if it.kind() == io::ErrorKind::NotFound { Ok(empty) } else { Err(it) })
}

impl Files for ReadOnlyFiles {
    fn create_dir_all(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        or_if_missing(self.0.list(dir), Vec::new())
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn FileHandle>> {
        if mode == OpenMode::Read { self.0.open(path, mode) } else { refuse() }
    }

    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        refuse()
    }

    fn remove(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<FileLock> {
        or_if_missing(self.0.lock_shared(path), FileLock::new(()))
    }

    /// No write reaches the disk, so none has to be refused for lack of space.
    fn space_free(&self, _: &Path) -> io::Result<u64> {
        Ok(u64::MAX)
    }

    fn fill_random(&self, bytes: &mut [u8]) -> io::Result<()> {
        self.0.fill_random(bytes)
    }
}

/// The header of a segment's first frame, which has the number of the segment.
const HEAD_BYTES: usize = 64;

/// Takes no lock. Each name keeps the content that it had when it was first opened, or reads fail.
pub(crate) struct UnlockedFiles {
    /// They refuse all changes.
    files: Arc<dyn Files>,
    /// The lock is held for one look-up.
    opened: Mutex<BTreeMap<PathBuf, Fingerprint>>,
    has_met_reuse: Arc<AtomicBool>,
}

#[derive(Clone, Copy)]
struct Fingerprint {
    head: [u8; HEAD_BYTES],
    size: u64,
}

struct UnlockedFile {
    file: Arc<dyn FileHandle>,
    fingerprint: Fingerprint,
    has_met_reuse: Arc<AtomicBool>,
}

#[derive(Debug, Error)]
#[error("the writer has reused or removed the file")]
struct ReusedFileError;

/// True if [`UnlockedFiles`] have refused a read, because the file no longer has its content.
pub(crate) fn is_file_reused(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<ReusedFileError>())
}

fn report_reuse(has_met_reuse: &AtomicBool) -> io::Error {
    has_met_reuse.store(true, Ordering::Relaxed);
    io::Error::other(ReusedFileError)
}

fn read_head(file: &dyn FileHandle) -> io::Result<[u8; HEAD_BYTES]> {
    let mut head = [0; HEAD_BYTES];
    file.read_at(&mut head, 0)?;
    Ok(head)
}

impl UnlockedFiles {
    pub(crate) fn new(files: Arc<dyn Files>) -> Self {
        let files = Arc::new(super::ReadOnlyFiles(files));
        Self { files, opened: Mutex::default(), has_met_reuse: Arc::default() }
    }

    /// True once a call has failed with an error for which [`is_file_reused`] holds.
    pub(crate) fn has_met_reuse(&self) -> bool {
        self.has_met_reuse.load(Ordering::Relaxed)
    }
}

impl Files for UnlockedFiles {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn FileHandle>> {
        let known = self.opened.lock().get(path).copied();
        let file = match self.files.open(path, mode) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && known.is_some() => {
                return Err(report_reuse(&self.has_met_reuse));
            }
            file => file?,
        };
        let fingerprint = match known {
            Some(fingerprint) => fingerprint,
            None => Fingerprint { size: file.size()?, head: read_head(&*file)? },
        };
        self.opened.lock().insert(path.to_owned(), fingerprint);
        Ok(Arc::new(UnlockedFile { file, fingerprint, has_met_reuse: self.has_met_reuse.clone() }))
    }

    fn lock(&self, _: &Path) -> io::Result<FileLock> {
        Ok(FileLock::new(()))
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.files.create_dir_all(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.files.list(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.files.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.files.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.files.sync_dir(dir)
    }

    fn space_free(&self, dir: &Path) -> io::Result<u64> {
        self.files.space_free(dir)
    }

    fn fill_random(&self, bytes: &mut [u8]) -> io::Result<()> {
        self.files.fill_random(bytes)
    }
}

impl FileHandle for UnlockedFile {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        let read = self.file.read_at(bytes, offset)?;
        let expected = self.fingerprint.size.saturating_sub(offset).min(bytes.len() as u64);
        if (read as u64) < expected || read_head(&*self.file)? != self.fingerprint.head {
            return Err(report_reuse(&self.has_met_reuse));
        }
        Ok(read)
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.fingerprint.size)
    }

    fn map(&self) -> io::Result<Bytes> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn write_at(&self, _: &[u8], _: u64) -> io::Result<()> {
        refuse()
    }

    fn sync_data(&self) -> io::Result<()> {
        refuse()
    }

    fn set_size(&self, _: u64) -> io::Result<()> {
        refuse()
    }
}
