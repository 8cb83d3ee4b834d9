//! The operating system's files.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::{FileHandle, FileLock, Files, OpenMode, is_direct_aligned, map};
use crate::os;

/// The operating system's files. On Unix, only the owner can read the files and directories that it
/// creates.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealFiles;

pub(super) struct RealFile {
    file: File,
    /// Whether a write is durable when it returns.
    is_direct: bool,
}

impl RealFile {
    pub(super) fn share(file: File, mode: OpenMode) -> Arc<dyn FileHandle> {
        Arc::new(Self { file, is_direct: mode == OpenMode::WriteDirect })
    }
}

/// Closing a locked file does not always unlock it: a child process has a copy of each descriptor
/// until it starts its program.
struct LockedFile {
    file: File,
    process: u32,
}

impl Drop for LockedFile {
    fn drop(&mut self) {
        // A forked child must not release the lock of its parent.
        if self.process == std::process::id() {
            let _ = os::unlock(&self.file);
        }
    }
}

pub(super) fn lock_file(file: File) -> io::Result<FileLock> {
    os::try_lock(&file)?;
    Ok(FileLock::new(LockedFile { file, process: std::process::id() }))
}

pub(super) fn lock_file_shared(file: File) -> io::Result<FileLock> {
    os::try_lock_shared(&file)?;
    Ok(FileLock::new(LockedFile { file, process: std::process::id() }))
}

/// Options that create a file for its owner only.
fn private_options() -> OpenOptions {
    #[cfg_attr(not(unix), expect(unused_mut))]
    let mut options = OpenOptions::new();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options
}

fn create_private_dir(dir: &Path) -> io::Result<()> {
    #[cfg_attr(not(unix), expect(unused_mut))]
    let mut builder = fs::DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.create(dir)
}

impl Files for RealFiles {
    fn hold_dir(&self, dir: &Path) -> io::Result<Option<(Arc<dyn Files>, PathBuf)>> {
        self.create_dir_all(dir)?;
        let path = std::path::absolute(Path::new(".").join(dir))?;
        #[cfg(unix)]
        let files = super::held_dir::HeldDir::open(&path)?;
        // Windows renames no directory with open files, so the absolute path is enough.
        #[cfg(windows)]
        let files = Self;
        Ok(Some((Arc::new(files), path)))
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        let is_missing = |dir: &&Path| !dir.as_os_str().is_empty() && !dir.is_dir();
        let missing: Vec<&Path> = dir.ancestors().take_while(is_missing).collect();
        for (above, dir) in missing.iter().enumerate().rev() {
            // Other programs may need the parents too.
            match if above == 0 { create_private_dir(dir) } else { fs::create_dir(dir) } {
                Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(e),
                _ => {}
            }
            let parent = dir.parent().filter(|p| !p.as_os_str().is_empty());
            self.sync_dir(parent.unwrap_or(Path::new(".")))?;
        }
        Ok(())
    }

    fn create_marked_dir(&self, dir: &Path, name: &str) -> io::Result<()> {
        let dir = std::path::absolute(Path::new(".").join(dir))?;
        let Some(parent) = dir.parent() else { return Ok(()) };
        let Some(dir_name) = dir.file_name() else { return Ok(()) };
        if dir.symlink_metadata().is_ok() {
            return Ok(());
        }
        let temporary = parent.join(format!(".{}.{name}", dir_name.display()));
        // An interrupted call may have left both.
        let _ = fs::remove_file(temporary.join(name));
        let _ = fs::remove_dir(&temporary);
        let missing_parents = parent.ancestors().take_while(|it| !it.is_dir()).count();
        fs::create_dir_all(parent)?;
        create_private_dir(&temporary)?;
        self.open(&temporary.join(name), OpenMode::CreateNew)?;
        self.sync_dir(&temporary)?;
        fs::rename(&temporary, &dir)?;
        parent.ancestors().take(missing_parents + 1).try_for_each(|it| self.sync_dir(it))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if entry.file_type()?.is_file()
                && let Ok(name) = entry.file_name().into_string()
            {
                names.push(name);
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn FileHandle>> {
        let mut options = private_options();
        options.read(true);
        let file = match mode {
            OpenMode::Read => options.open(path),
            OpenMode::Write => options.write(true).open(path),
            OpenMode::CreateNew => options.write(true).create_new(true).open(path),
            OpenMode::WriteDirect => os::open_direct(path),
        }?;
        Ok(RealFile::share(file, mode))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        os::remove_file(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        os::sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<FileLock> {
        // The lock file is never removed. Otherwise a process could create a new file with the same
        // name and lock it, while another process still holds the lock of the removed file.
        let file =
            private_options().read(true).write(true).create(true).truncate(false).open(path)?;
        lock_file(file)
    }

    fn lock_shared(&self, path: &Path) -> io::Result<FileLock> {
        lock_file_shared(File::open(path)?)
    }

    fn space_free(&self, dir: &Path) -> io::Result<u64> {
        os::space_free(dir)
    }

    fn fill_random(&self, bytes: &mut [u8]) -> io::Result<()> {
        Ok(getrandom::fill(bytes)?)
    }
}

impl FileHandle for RealFile {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut filled = 0;
        while let Some(rest) = bytes.get_mut(filled..).filter(|rest| !rest.is_empty()) {
            match os::read_at(&self.file, rest, offset.saturating_add(filled as u64)) {
                Ok(0) => break,
                Ok(read) => filled += read,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        Ok(filled)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut done = 0;
        while let Some(rest) = bytes.get(done..).filter(|rest| !rest.is_empty()) {
            match os::write_at(&self.file, rest, offset.saturating_add(done as u64)) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => done += written,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn write_durable(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        if !self.is_direct {
            self.write_at(bytes, offset)?;
            return self.file.sync_data();
        }
        if !is_direct_aligned(bytes, offset) {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        self.write_at(bytes, offset)
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn set_size(&self, size: u64) -> io::Result<()> {
        self.file.set_len(size)
    }

    fn map(&self) -> io::Result<Bytes> {
        map::map_read_only(&self.file)
    }

    #[cfg(unix)]
    fn is_removed(&self) -> bool {
        self.file.metadata().is_ok_and(|it| std::os::unix::fs::MetadataExt::nlink(&it) == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::super::DIRECT_ALIGN_BYTES;
    use super::*;

    fn create_file(path: &Path, content: &[u8]) -> Arc<dyn FileHandle> {
        let file = RealFiles.open(path, OpenMode::CreateNew).unwrap();
        file.write_durable(content, 0).unwrap();
        file
    }

    #[test]
    fn a_file_that_is_open_and_mapped_can_be_renamed_and_removed_and_its_name_reused() {
        let dir = tempfile::tempdir().unwrap();
        let first = dir.path().join("first");
        let second = dir.path().join("second");
        let file = create_file(&first, b"old");
        let map = file.map().unwrap();
        RealFiles.rename(&first, &second).unwrap();
        RealFiles.remove(&second).unwrap();
        RealFiles.sync_dir(dir.path()).unwrap();
        assert_eq!(RealFiles.remove(&second).unwrap_err().kind(), io::ErrorKind::NotFound);
        assert_eq!(create_file(&second, b"new").map().unwrap(), b"new"[..]);
        assert_eq!(map, b"old"[..]);

        drop((file, map));
        RealFiles.sync_dir(dir.path()).unwrap();
        assert_eq!(RealFiles.list(dir.path()).unwrap(), ["second"], "the space is free again");
    }

    #[test]
    #[cfg(unix)]
    fn a_removed_file_is_freed_in_parts_unless_a_copy_has_a_hard_link_to_it() {
        let dir = tempfile::tempdir().unwrap();
        let paths = ["file", "link"].map(|name| dir.path().join(name));
        let file = create_file(&paths[0], b"");
        let bytes = 2 * crate::limits::HURRIED_DISK_PIECE_BYTES;
        file.set_size(bytes).unwrap();
        fs::hard_link(&paths[0], &paths[1]).unwrap();
        for (path, size) in paths.iter().zip([bytes, 0]) {
            RealFiles.remove(path).unwrap();
            super::super::free_paced(&*file).unwrap();
            assert_eq!(file.size().unwrap(), size);
        }
    }

    #[test]
    fn threads_that_share_a_handle_read_and_write_at_their_own_offsets() {
        let dir = tempfile::tempdir().unwrap();
        let file = &create_file(&dir.path().join("file"), b"");
        std::thread::scope(|scope| {
            for thread in 0..4_u8 {
                scope.spawn(move || {
                    let offset = u64::from(thread) * 2;
                    let mut read = [0; 2];
                    for round in 0..=u8::MAX {
                        file.write_at(&[thread, round], offset).unwrap();
                        file.read_at(&mut read, offset).unwrap();
                        assert_eq!(read, [thread, round]);
                    }
                });
            }
        });
        assert_eq!(file.read_at(&mut [0; 4], 6).unwrap(), 2, "up to the end");
        assert_eq!(file.read_at(&mut [0; 4], 100).unwrap(), 0, "after the end");
    }

    #[test]
    fn a_lock_excludes_others_until_it_is_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        let lock = RealFiles.lock(&path).unwrap();
        assert_eq!(RealFiles.lock(&path).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        drop(lock);
        RealFiles.lock(&path).unwrap();
    }

    #[test]
    fn a_dropped_lock_is_released_although_a_copy_of_its_descriptor_is_open() {
        let file = tempfile::NamedTempFile::new().unwrap();
        drop(lock_file(file.as_file().try_clone().unwrap()).unwrap());
        RealFiles.lock(file.path()).unwrap();
    }

    #[test]
    fn only_an_existing_directory_has_free_space() {
        let dir = tempfile::tempdir().unwrap();
        assert!(RealFiles.space_free(dir.path()).unwrap() > 0);
        let missing = RealFiles.space_free(&dir.path().join("missing"));
        assert_eq!(missing.unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_file_system_that_reports_no_size_is_not_full() {
        assert!(RealFiles.space_free(Path::new("/proc")).unwrap() > 1 << 40);
    }

    #[test]
    fn direct_writes_are_visible_to_other_handles_and_must_be_aligned() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let file = RealFiles.open(&path, OpenMode::CreateNew).unwrap();
        file.write_at(&[7; 4 * DIRECT_ALIGN_BYTES], 0).unwrap();
        file.sync_data().unwrap();
        let direct = match RealFiles.open(&path, OpenMode::WriteDirect) {
            // Not every file system supports direct writes.
            Err(error) => return assert_eq!(error.kind(), io::ErrorKind::InvalidInput),
            Ok(direct) => direct,
        };
        let memory = vec![9; 2 * DIRECT_ALIGN_BYTES];
        let start = memory.as_ptr().align_offset(DIRECT_ALIGN_BYTES);
        let block = &memory[start..start + DIRECT_ALIGN_BYTES];
        for position in [1, 3, 2] {
            let offset = position * DIRECT_ALIGN_BYTES as u64;
            direct.write_durable(block, offset).unwrap();
            let mut read = vec![0; DIRECT_ALIGN_BYTES];
            file.read_at(&mut read, offset).unwrap();
            assert_eq!(read, block, "the page cache has no old data");
        }
        assert_eq!(file.map().unwrap()[..1], [7]);
        let write_error = |bytes, offset| direct.write_durable(bytes, offset).unwrap_err().kind();
        assert_eq!(write_error(block, 512), io::ErrorKind::InvalidInput);
        assert_eq!(write_error(&block[..512], 0), io::ErrorKind::InvalidInput);
        let unaligned = &memory[start + 1..][..DIRECT_ALIGN_BYTES - 1];
        assert_eq!(write_error(unaligned, 0), io::ErrorKind::InvalidInput);
    }
}
