//! The files of a store that is opened read-only.

use std::{io, path::Path, sync::Arc};

use super::{FileHandle, FileLock, Files, OpenMode};

/// Changes nothing. It skips what opening does to tidy a directory, and refuses all other changes.
pub(crate) struct ReadOnlyFiles(pub(crate) Arc<dyn Files>);

pub(super) fn refuse<T>() -> io::Result<T> {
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
