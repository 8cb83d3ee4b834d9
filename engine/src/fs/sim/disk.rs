//! The directory entries, locks and scheduled failures of the simulated disk.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;

use super::{Random, inode::SimInode};
use crate::{fs::OpenMode, redacted::redacted_debug};

pub(super) type Names = BTreeMap<PathBuf, Arc<Mutex<SimInode>>>;

enum NameChange {
    Add(PathBuf, Arc<Mutex<SimInode>>),
    Rename(PathBuf, PathBuf),
    Remove(PathBuf),
}

pub(super) struct SimDisk {
    seed: u64,
    /// Decides which data survives a failure.
    pub(super) random: Random,
    /// The directory entries that processes see, including unsynced ones.
    pub(super) names: Names,
    pub(super) dirs: BTreeSet<PathBuf>,
    pub(super) locks: BTreeSet<PathBuf>,
    /// Counts restarts. Handles and locks of an earlier boot are invalid.
    pub(super) boot: u64,
    pub(super) is_down: bool,
    pub(super) operations: u64,
    pub(super) crash_at: Option<u64>,
    pub(super) fail_sync_at: Option<u64>,
    pub(super) fail_write_at: Option<u64>,
    /// True if the next failure of `fail_sync_at` or `fail_write_at` is a lack of space.
    pub(super) fails_for_space: bool,
    pub(super) capacity: Option<u64>,
    pub(super) lacks_space_once: bool,
    pub(super) refuses_direct_writes: bool,
    pub(super) is_out_of_descriptors: bool,
    pub(super) watcher: Option<OperationWatcher>,
    /// The source of [`fill_random`](crate::fs::Files::fill_random). It returns the same numbers
    /// after each restart.
    pub(super) process_random: Random,
    /// The directory entries on disk, without the changes in `unsynced_names`.
    durable_names: Names,
    /// Unsynced directory changes, oldest first.
    unsynced_names: Vec<NameChange>,
}

impl SimDisk {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            seed,
            random: Random::new(seed),
            names: Names::new(),
            dirs: BTreeSet::new(),
            locks: BTreeSet::new(),
            boot: 0,
            is_down: false,
            operations: 0,
            crash_at: None,
            fail_sync_at: None,
            fail_write_at: None,
            fails_for_space: false,
            capacity: None,
            lacks_space_once: false,
            refuses_direct_writes: false,
            is_out_of_descriptors: false,
            watcher: None,
            process_random: Random::new(!seed),
            durable_names: Names::new(),
            unsynced_names: Vec::new(),
        }
    }

    pub(super) fn check_is_up(&self) -> io::Result<()> {
        if self.is_down { Err(io::Error::other("the simulated machine is down")) } else { Ok(()) }
    }

    fn check_descriptors(&self) -> io::Result<()> {
        self.check_is_up()?;
        let error = || io::Error::from_raw_os_error(crate::os::NO_DESCRIPTOR);
        if self.is_out_of_descriptors { Err(error()) } else { Ok(()) }
    }

    /// Advances the operation counter. Fails if a crash or an error is scheduled for this
    /// operation.
    pub(super) fn begin_operation(&mut self, operation: &DiskOperation<'_>) -> io::Result<()> {
        self.check_is_up()?;
        self.operations += 1;
        let watcher_crashes = self.watcher.as_mut().is_some_and(|watcher| watcher(operation));
        if watcher_crashes || self.crash_at == Some(self.operations) {
            self.is_down = true;
            return self.check_is_up();
        }
        let fail_at = match operation.kind {
            DiskOperationKind::Write | DiskOperationKind::SetSize => &mut self.fail_write_at,
            DiskOperationKind::Sync | DiskOperationKind::SyncDir => &mut self.fail_sync_at,
            DiskOperationKind::MakeDir
            | DiskOperationKind::Create
            | DiskOperationKind::Rename
            | DiskOperationKind::Remove => return Ok(()),
        };
        if fail_at.is_some_and(|at| at <= self.operations) {
            *fail_at = None;
            if std::mem::take(&mut self.fails_for_space) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            return Err(io::Error::other("simulated input/output error"));
        }
        Ok(())
    }

    /// Applies `change` to `names`, and counts it as an operation. The change is applied even if
    /// the machine crashes during it. Like any unsynced change, it then may or may not survive.
    fn change_names(&mut self, change: NameChange) -> io::Result<()> {
        let started = self.begin_operation(&match &change {
            NameChange::Add(path, _) => DiskOperation::new(DiskOperationKind::Create, path),
            NameChange::Rename(from, to) => {
                let operation = DiskOperation::new(DiskOperationKind::Rename, from);
                DiskOperation { to: Some(to), ..operation }
            }
            NameChange::Remove(path) => DiskOperation::new(DiskOperationKind::Remove, path),
        });
        if started.is_ok() || self.is_down {
            apply_change(&mut self.names, &change);
            self.unsynced_names.push(change);
            self.update_inode_paths();
        }
        started
    }

    fn update_inode_paths(&self) {
        for (path, inode) in &self.names {
            inode.lock().path.clone_from(path);
        }
    }

    pub(super) fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.check_descriptors()?;
        if !self.dirs.contains(dir) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let paths = self.names.keys().filter(|path| path.parent() == Some(dir));
        Ok(paths.filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())).collect())
    }

    pub(super) fn open(&mut self, path: &Path, mode: OpenMode) -> io::Result<Arc<Mutex<SimInode>>> {
        self.check_descriptors()?;
        match (self.names.get(path), mode) {
            (Some(_), OpenMode::CreateNew) => Err(io::ErrorKind::AlreadyExists.into()),
            (Some(inode), _) => Ok(inode.clone()),
            (None, OpenMode::CreateNew) => {
                if !path.parent().is_some_and(|dir| self.dirs.contains(dir)) {
                    return Err(io::ErrorKind::NotFound.into());
                }
                let inode = Arc::new(Mutex::new(SimInode::default()));
                self.change_names(NameChange::Add(path.to_path_buf(), inode.clone()))?;
                Ok(inode)
            }
            (None, _) => Err(io::ErrorKind::NotFound.into()),
        }
    }

    pub(super) fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        self.check_exists(from)?;
        self.change_names(NameChange::Rename(from.to_path_buf(), to.to_path_buf()))
    }

    pub(super) fn remove(&mut self, path: &Path) -> io::Result<()> {
        self.check_exists(path)?;
        self.change_names(NameChange::Remove(path.to_path_buf()))
    }

    fn check_exists(&self, path: &Path) -> io::Result<()> {
        self.check_is_up()?;
        if self.names.contains_key(path) { Ok(()) } else { Err(io::ErrorKind::NotFound.into()) }
    }

    pub(super) fn sync_dir(&mut self, dir: &Path) -> io::Result<()> {
        self.check_descriptors()?;
        self.begin_operation(&DiskOperation::new(DiskOperationKind::SyncDir, dir))?;
        let is_inside = |path: &Path| path.parent() == Some(dir);
        let mut still_unsynced = Vec::new();
        for change in std::mem::take(&mut self.unsynced_names) {
            let is_synced = match &change {
                NameChange::Add(path, _) | NameChange::Remove(path) => is_inside(path),
                NameChange::Rename(from, to) => is_inside(from) || is_inside(to),
            };
            if is_synced {
                apply_change(&mut self.durable_names, &change);
            } else {
                still_unsynced.push(change);
            }
        }
        self.unsynced_names = still_unsynced;
        Ok(())
    }

    pub(super) fn used_bytes(&self) -> u64 {
        self.names.values().map(|inode| inode.lock().cached.len() as u64).sum()
    }

    /// Checks that the disk has room for a file to grow by `growth` bytes. `locked` is the file's
    /// inode, whose mutex the caller holds.
    pub(super) fn check_space(&self, growth: u64, locked: &SimInode) -> io::Result<()> {
        if growth == 0 {
            return Ok(());
        }
        let Some(capacity) = self.capacity else { return Ok(()) };
        let others = self.names.values().filter_map(|inode| inode.try_lock());
        let used: u64 = others.map(|inode| inode.cached.len() as u64).sum();
        if used + locked.cached.len() as u64 + growth > capacity {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    pub(super) fn power_cut(&mut self) {
        let survivors = self.random.below(self.unsynced_names.len() as u64 + 1) as usize;
        for change in std::mem::take(&mut self.unsynced_names).iter().take(survivors) {
            apply_change(&mut self.durable_names, change);
        }
        self.names = self.durable_names.clone();
        for inode in self.names.values() {
            inode.lock().power_cut(&mut self.random);
        }
        self.update_inode_paths();
        self.restart();
    }

    /// Invalidates handles, locks and maps, and cancels planned failures.
    pub(super) fn restart(&mut self) {
        for inode in self.names.values() {
            inode.lock().reset_map_count();
        }
        self.boot += 1;
        self.process_random = Random::new(!self.seed);
        self.watcher = None;
        self.is_down = false;
        self.is_out_of_descriptors = false;
        self.locks.clear();
        self.crash_at = None;
        self.fail_sync_at = None;
        self.fail_write_at = None;
        self.fails_for_space = false;
    }

    pub(super) fn flip(&mut self, path: &Path, offset: u64, mask: u8) {
        let inode = self.names.get(path).expect("the file exists");
        inode.lock().flip(offset, mask);
    }
}

fn apply_change(names: &mut Names, change: &NameChange) {
    match change {
        NameChange::Add(path, inode) => {
            names.insert(path.clone(), inode.clone());
        }
        NameChange::Rename(from, to) => {
            if let Some(inode) = names.remove(from) {
                names.insert(to.clone(), inode);
            }
        }
        NameChange::Remove(path) => {
            names.remove(path);
        }
    }
}

/// A function that is called before each operation. If it returns true, the machine crashes during
/// the operation.
pub type OperationWatcher = Box<dyn FnMut(&DiskOperation<'_>) -> bool + Send>;

/// The kind of a [`DiskOperation`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskOperationKind {
    /// Creates a directory.
    MakeDir,
    /// Creates a file.
    Create,
    /// Renames a file.
    Rename,
    /// Removes a file.
    Remove,
    /// Writes to a file.
    Write,
    /// Truncates or extends a file.
    SetSize,
    /// Syncs a file.
    Sync,
    /// Syncs a directory.
    SyncDir,
}

/// An operation that changes the disk.
#[derive(Clone, Copy)]
pub struct DiskOperation<'a> {
    /// What the operation does.
    pub kind: DiskOperationKind,
    /// The current path of the file or directory.
    pub path: &'a Path,
    /// The new path, for a rename.
    pub to: Option<&'a Path>,
    /// The offset of a write, or the new size.
    pub offset: u64,
    /// The data of a write.
    pub bytes: &'a [u8],
}

redacted_debug!(DiskOperation<'_> { kind, path, to, offset } redacted { bytes });

impl<'a> DiskOperation<'a> {
    pub(super) fn new(kind: DiskOperationKind, path: &'a Path) -> Self {
        Self { kind, path, to: None, offset: 0, bytes: &[] }
    }
}
