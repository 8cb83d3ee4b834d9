//! The operating system's files below an open directory.
//!
//! Each call goes through the directory's descriptor. So it reaches the same directory after the
//! process has changed its working directory or its root, and after the directory or a link to it
//! was renamed. Syncing the directory and measuring its space need no further descriptor.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags};
use rustix::io::Errno;

use super::real::{RealFile, lock_file, lock_file_shared};
use super::{FileHandle, FileLock, Files, OpenMode, RealFiles};
use crate::limits::{AMPLE_SPACE_BYTES, AMPLE_SPACE_INTERVAL};
use crate::os;

pub(super) struct HeldDir {
    /// The name by which callers refer to the directory.
    path: PathBuf,
    dir: File,
    /// The cached free space in bytes, and the monotonic time at which that figure expires.
    ample_space: Mutex<(u64, Duration)>,
}

impl HeldDir {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        Ok(Self { path: path.to_owned(), dir: File::open(path)?, ample_space: Mutex::default() })
    }

    /// Makes a path relative to the directory. A path outside of it stays absolute, and the system
    /// then ignores the descriptor.
    fn relative<'a>(&self, path: &'a Path) -> &'a Path {
        let inside = path.strip_prefix(&self.path).unwrap_or(path);
        if inside.as_os_str().is_empty() { Path::new(".") } else { inside }
    }

    fn open_file(&self, path: &Path, flags: OFlags) -> io::Result<File> {
        let flags = flags | OFlags::CLOEXEC;
        let mode = Mode::from_raw_mode(0o600);
        let open = || rustix::fs::openat(&self.dir, self.relative(path), flags, mode);
        Ok(rustix::io::retry_on_intr(open)?.into())
    }

    fn with_dir<T>(&self, dir: &Path, call: fn(&File) -> io::Result<T>) -> io::Result<T> {
        if dir == self.path { call(&self.dir) } else { call(&self.open_file(dir, OFlags::RDONLY)?) }
    }
}

impl Files for HeldDir {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        if dir == self.path {
            return Ok(());
        }
        let Some(parent) = dir.parent() else { return Ok(()) };
        self.create_dir_all(parent)?;
        match rustix::fs::mkdirat(&self.dir, self.relative(dir), Mode::from_raw_mode(0o700)) {
            Ok(()) => self.sync_dir(parent),
            Err(Errno::EXIST) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in Dir::new(self.open_file(dir, OFlags::RDONLY | OFlags::DIRECTORY)?)? {
            let entry = entry?;
            let Ok(name) = entry.file_name().to_str() else { continue };
            let mut kind = entry.file_type();
            // Not every file system has the type in its directory entries.
            if kind == FileType::Unknown {
                let path = self.relative(dir).join(name);
                match rustix::fs::statat(&self.dir, path, AtFlags::SYMLINK_NOFOLLOW) {
                    Err(Errno::NOENT) => {}
                    stat => kind = FileType::from_raw_mode(stat?.st_mode),
                }
            }
            if kind == FileType::RegularFile {
                names.push(name.to_owned());
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn FileHandle>> {
        let flags = match mode {
            OpenMode::Read => OFlags::RDONLY,
            OpenMode::Write => OFlags::RDWR,
            OpenMode::CreateNew => OFlags::RDWR | OFlags::CREATE | OFlags::EXCL,
            OpenMode::WriteDirect => OFlags::RDWR | os::direct_flags()?,
        };
        Ok(RealFile::share(self.open_file(path, flags)?, mode))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        Ok(rustix::fs::renameat(&self.dir, self.relative(from), &self.dir, self.relative(to))?)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        Ok(rustix::fs::unlinkat(&self.dir, self.relative(path), AtFlags::empty())?)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.with_dir(dir, File::sync_all)
    }

    fn lock(&self, path: &Path) -> io::Result<FileLock> {
        lock_file(self.open_file(path, OFlags::RDWR | OFlags::CREATE)?)
    }

    fn lock_shared(&self, path: &Path) -> io::Result<FileLock> {
        lock_file_shared(self.open_file(path, OFlags::RDONLY)?)
    }

    fn space_free(&self, dir: &Path) -> io::Result<u64> {
        if dir != self.path {
            return self.with_dir(dir, os::space_free_at);
        }
        let now = os::monotonic_time();
        let (last_bytes, valid_until) = *self.ample_space.lock();
        if now < valid_until {
            return Ok(last_bytes);
        }
        let bytes = os::space_free_at(&self.dir)?;
        if bytes >= AMPLE_SPACE_BYTES {
            *self.ample_space.lock() = (bytes, now + AMPLE_SPACE_INTERVAL);
        }
        Ok(bytes)
    }

    fn fill_random(&self, bytes: &mut [u8]) -> io::Result<()> {
        RealFiles.fill_random(bytes)
    }
}
