//! A disk in memory that simulates crashes and failures, for tests of this crate and of other
//! crates.
//!
//! One seed determines the results of these simulated failures:
//! - *Power cut* at any operation: choose the operation by its number ([`SimFiles::crash_at`]) or
//!   with a function ([`SimFiles::watch`]), then call [`SimFiles::power_cut`]. For each 512-byte
//!   sector with unsynced writes, one version survives at random: the durable content, or any
//!   content that was written later. So writes are lost, torn and reordered. Unsynced directory
//!   changes survive in order up to a random point, as on a journaling file system.
//! - *Kill* of the process ([`SimFiles::kill`]): the page cache survives, locks and handles do not.
//! - *Failed sync* ([`SimFiles::fail_sync_at`]): only one sync returns the error. After that, the
//!   data counts as written, although a part of it never reached the disk. Linux does the same.
//! - *Failed write* ([`SimFiles::fail_write_at`]), *full disk* ([`SimFiles::set_capacity`]) and
//!   *flipped bits* ([`SimFiles::flip`]).
//! - *No file descriptors* ([`SimFiles::set_out_of_descriptors`]).
//!
//! A write to a memory-mapped file panics.
//!
//! Like `docs/file-format.md`, the simulation assumes that a sector is written completely or not at
//! all.

mod disk;
mod file;
mod inode;

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;

use self::{disk::SimDisk, file::SimFile};
use super::{FileHandle, FileLock, Files, OpenMode};

pub use disk::{DiskOperation, DiskOperationKind, OperationWatcher};

/// Size of a sector. A sector is written completely or not at all.
pub const SECTOR_BYTES: usize = 512;

/// A simulated disk. Clones share it, and it survives crashes of the process that uses it.
///
/// ```
/// use std::path::Path;
/// use switchboard_engine::internal::fs::{Files, OpenMode, sim::SimFiles};
///
/// let disk = SimFiles::new(7);
/// disk.create_dir_all(Path::new("/data"))?;
/// let file = disk.open(Path::new("/data/a"), OpenMode::CreateNew)?;
/// file.write_at(b"kept", 0)?;
/// file.sync_data()?;
/// disk.sync_dir(Path::new("/data"))?;
/// disk.power_cut();
/// assert!(file.size().is_err(), "a handle does not survive the power cut");
/// assert_eq!(disk.content(Path::new("/data/a")).as_deref(), Some(&b"kept"[..]));
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Clone)]
pub struct SimFiles {
    disk: Arc<Mutex<SimDisk>>,
}

impl SimFiles {
    /// Creates an empty disk. `seed` determines the results of its failures, and its random data.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self { disk: Arc::new(Mutex::new(SimDisk::new(seed))) }
    }

    /// Returns how many operations have changed the disk: writes, syncs and directory changes.
    #[must_use]
    pub fn operations(&self) -> u64 {
        self.disk.lock().operations
    }

    /// Crashes the machine during the operation with this number, starting at 1. All operations
    /// then fail until [`SimFiles::power_cut`] or [`SimFiles::kill`].
    pub fn crash_at(&self, operation: u64) {
        self.disk.lock().crash_at = Some(operation);
    }

    /// Calls `watcher` before each operation that changes the disk, until the next crash. If
    /// `watcher` returns true, the machine crashes during that operation. `watcher` must not use
    /// the disk.
    pub fn watch(&self, watcher: impl FnMut(&DiskOperation<'_>) -> bool + Send + 'static) {
        self.disk.lock().watcher = Some(Box::new(watcher));
    }

    /// Fails the first sync at or after the operation with this number.
    pub fn fail_sync_at(&self, operation: u64) {
        self.disk.lock().fail_sync_at = Some(operation);
    }

    /// Like [`SimFiles::fail_sync_at`], for lack of space. NFS and thin volumes report it only then.
    pub fn lack_space_at_sync(&self, operation: u64) {
        let mut disk = self.disk.lock();
        disk.fail_sync_at = Some(operation);
        disk.fails_for_space = true;
    }

    /// Fails the first write at or after the operation with this number.
    pub fn fail_write_at(&self, operation: u64) {
        self.disk.lock().fail_write_at = Some(operation);
    }

    /// Fails the next write for lack of space, even if it only overwrites, as btrfs can.
    pub fn lack_space_once(&self) {
        self.disk.lock().lacks_space_once = true;
    }

    /// Limits the total size of all files. `None` removes the limit.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.disk.lock().capacity = bytes;
    }

    /// While this is set, each call that needs a new file descriptor fails. A crash resets it.
    pub fn set_out_of_descriptors(&self, is_out: bool) {
        self.disk.lock().is_out_of_descriptors = is_out;
    }

    /// Makes [`OpenMode::WriteDirect`] fail, as it does on every system but Linux.
    pub fn refuse_direct_writes(&self) {
        self.disk.lock().refuses_direct_writes = true;
    }

    /// Returns the total size of all files in bytes.
    #[must_use]
    pub fn used(&self) -> u64 {
        self.disk.lock().used_bytes()
    }

    /// Whether the machine has crashed and has not been restarted.
    #[must_use]
    pub fn is_down(&self) -> bool {
        self.disk.lock().is_down
    }

    /// Cuts the power and restarts the machine. A random subset of the unsynced data survives.
    /// Existing handles and locks become invalid.
    pub fn power_cut(&self) {
        self.disk.lock().power_cut();
    }

    /// Kills the process that uses the disk. Its handles and locks are invalid. Written data stays
    /// visible, but a later power cut can still lose what was not synced.
    pub fn kill(&self) {
        self.disk.lock().restart();
    }

    /// Flips the bits of `mask` in one byte of a file, both in the page cache and on the disk.
    ///
    /// # Panics
    /// If the file has no such byte.
    pub fn flip(&self, path: &Path, offset: u64, mask: u8) {
        self.disk.lock().flip(path, offset, mask);
    }

    /// Returns the content of a file as a process reads it.
    #[must_use]
    pub fn content(&self, path: &Path) -> Option<Vec<u8>> {
        let disk = self.disk.lock();
        disk.names.get(path).map(|inode| inode.lock().cached.clone())
    }

    /// Returns the paths of all files, sorted.
    #[must_use]
    pub fn paths(&self) -> Vec<PathBuf> {
        self.disk.lock().names.keys().cloned().collect()
    }
}

impl std::fmt::Debug for SimFiles {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SimFiles")
    }
}

impl Files for SimFiles {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut disk = self.disk.lock();
        disk.begin_operation(&DiskOperation::new(DiskOperationKind::MakeDir, dir))?;
        disk.dirs.extend(dir.ancestors().map(Path::to_path_buf));
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.disk.lock().list(dir)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn FileHandle>> {
        let mut disk = self.disk.lock();
        let inode = disk.open(path, mode)?;
        if mode == OpenMode::WriteDirect && disk.refuses_direct_writes {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        Ok(Arc::new(SimFile::new(self.disk.clone(), inode, disk.boot, mode)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.lock().rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.lock().remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.lock().sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<FileLock> {
        let mut disk = self.disk.lock();
        disk.check_is_up()?;
        if disk.locks.contains(path) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        if !disk.names.contains_key(path) {
            disk.open(path, OpenMode::CreateNew)?;
        }
        disk.locks.insert(path.to_path_buf());
        let boot = disk.boot;
        Ok(FileLock::new(SimLock { disk: self.disk.clone(), path: path.to_path_buf(), boot }))
    }

    fn space_free(&self, _dir: &Path) -> io::Result<u64> {
        let disk = self.disk.lock();
        disk.check_is_up()?;
        Ok(disk
            .capacity
            .map_or(u64::MAX / 2, |capacity| capacity.saturating_sub(disk.used_bytes())))
    }

    fn fill_random(&self, bytes: &mut [u8]) -> io::Result<()> {
        let mut disk = self.disk.lock();
        bytes.fill_with(|| disk.process_random.next().to_le_bytes()[0]);
        Ok(())
    }
}

struct SimLock {
    disk: Arc<Mutex<SimDisk>>,
    path: PathBuf,
    /// The boot in which the lock was taken. After a crash the lock is invalid.
    boot: u64,
}

impl Drop for SimLock {
    fn drop(&mut self) {
        let mut disk = self.disk.lock();
        if disk.boot == self.boot {
            disk.locks.remove(&self.path);
        }
    }
}

/// A generator of pseudo-random numbers that gives the same sequence on every machine.
///
/// SplitMix64 (Steele, Lea, Flood: *Fast Splittable Pseudorandom Number Generators*, 2014). Good
/// enough for simulations, unsafe for secrets.
#[derive(Clone, Debug)]
pub struct Random(u64);

impl Random {
    /// Creates a generator whose output is determined by `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns the next 64 bits.
    #[expect(clippy::should_implement_trait, reason = "an endless sequence needs no iterator")]
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a number below `bound`, or 0 if `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        if bound == 0 { 0 } else { self.next() % bound }
    }

    /// Returns true with a probability of 1 in `times`.
    pub fn one_in(&mut self, times: u64) -> bool {
        self.below(times) == 0
    }
}

#[cfg(test)]
mod tests;
