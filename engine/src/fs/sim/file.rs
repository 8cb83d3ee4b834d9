//! Handles of simulated files.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::super::{FileHandle, OpenMode, is_direct_aligned};
use super::disk::SimDisk;
use super::disk::{DiskOperation, DiskOperationKind};
use super::inode::SimInode;

pub(super) struct SimFile {
    disk: Arc<Mutex<SimDisk>>,
    inode: Arc<Mutex<SimInode>>,
    /// The boot in which the file was opened; the handle is invalid after a crash.
    boot: u64,
    mode: OpenMode,
}

impl SimFile {
    pub(super) fn new(
        disk: Arc<Mutex<SimDisk>>,
        inode: Arc<Mutex<SimInode>>,
        boot: u64,
        mode: OpenMode,
    ) -> Self {
        Self { disk, inode, boot, mode }
    }

    fn check_readable(&self, disk: &SimDisk) -> io::Result<()> {
        disk.check_is_up()?;
        if disk.boot != self.boot {
            return Err(io::Error::other("the file was opened before the crash"));
        }
        Ok(())
    }

    fn check_writable(&self, disk: &SimDisk) -> io::Result<()> {
        self.check_readable(disk)?;
        if self.mode == OpenMode::Read {
            return Err(io::Error::other("the file is open for reading only"));
        }
        Ok(())
    }

    /// Counts a sync operation. If the operation does not fail, applies `sync` to the file.
    fn sync(&self, disk: &mut SimDisk, sync: impl FnOnce(&mut SimInode)) -> io::Result<()> {
        let mut inode = self.inode.lock();
        let path = inode.path.clone();
        let started = disk.begin_operation(&DiskOperation::new(DiskOperationKind::Sync, &path));
        match &started {
            Ok(()) => sync(&mut inode),
            Err(_) if !disk.is_down => inode.fail_sync(&mut disk.random),
            // The machine is down. `power_cut` decides which sectors survive.
            Err(_) => {}
        }
        started
    }
}

impl FileHandle for SimFile {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        let disk = self.disk.lock();
        self.check_readable(&disk)?;
        Ok(self.inode.lock().read(bytes, offset))
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut disk = self.disk.lock();
        self.check_writable(&disk)?;
        if std::mem::take(&mut disk.lacks_space_once) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let mut inode = self.inode.lock();
        let end = offset.saturating_add(bytes.len() as u64);
        disk.check_space(end.saturating_sub(inode.cached.len() as u64), &inode)?;
        let path = inode.path.clone();
        let operation = DiskOperation::new(DiskOperationKind::Write, &path);
        let started = disk.begin_operation(&DiskOperation { offset, bytes, ..operation });
        if started.is_ok() || disk.is_down {
            inode.write(bytes, offset);
        }
        started
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut disk = self.disk.lock();
        self.check_readable(&disk)?;
        self.sync(&mut disk, SimInode::sync)
    }

    /// Counts as a write and a sync, each of which can fail or crash. After a crash, each sector of
    /// the write may or may not have reached the disk.
    fn write_durable(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        if self.mode != OpenMode::WriteDirect {
            self.write_at(bytes, offset)?;
            return self.sync_data();
        }
        if !is_direct_aligned(bytes, offset) {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        self.write_at(bytes, offset)?;
        let mut disk = self.disk.lock();
        self.check_writable(&disk)?;
        self.sync(&mut disk, |inode| inode.sync_range(offset, bytes.len()))
    }

    fn size(&self) -> io::Result<u64> {
        let disk = self.disk.lock();
        self.check_readable(&disk)?;
        Ok(self.inode.lock().cached.len() as u64)
    }

    fn set_size(&self, size: u64) -> io::Result<()> {
        let mut disk = self.disk.lock();
        self.check_writable(&disk)?;
        let mut inode = self.inode.lock();
        disk.check_space(size.saturating_sub(inode.cached.len() as u64), &inode)?;
        let path = inode.path.clone();
        let operation = DiskOperation::new(DiskOperationKind::SetSize, &path);
        disk.begin_operation(&DiskOperation { offset: size, ..operation })?;
        inode.set_size(size);
        Ok(())
    }

    fn map(&self) -> io::Result<Bytes> {
        let disk = self.disk.lock();
        self.check_readable(&disk)?;
        Ok(self.inode.lock().map())
    }
}
