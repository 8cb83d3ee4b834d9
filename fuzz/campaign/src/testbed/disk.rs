//! The disk of a store: ext4 on a loop device.

use std::fs::File;
use std::process::Stdio;

use anyhow::{Result, ensure};
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use switchboard_harness::ChildProcess;

use super::host::TestHost;
use super::{run_tool, tool_command};
use crate::limits::{DISK_BYTES, POLL_INTERVAL};

/// The system calls with which a store writes and syncs.
const WRITING_CALLS: &str = "pwrite64,fdatasync,fsync";

/// The disk of a store host.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoreDisk(pub(crate) TestHost);

impl StoreDisk {
    fn mount_point(self) -> String {
        format!("{}.disk", self.0)
    }

    /// The data directory of the store.
    pub(crate) fn data_dir(self) -> String {
        format!("{}/data", self.mount_point())
    }

    /// Gives the host an empty disk.
    pub(crate) fn create(self) -> Result<()> {
        File::create_new(format!("{}.image", self.0))?.set_len(DISK_BYTES)?;
        run_tool(&format!("mkfs.ext4 -q -b 4096 -m 0 -E lazy_journal_init {}.image", self.0))?;
        std::fs::create_dir_all(self.mount_point())?;
        self.mount()
    }

    /// Takes the disk away. No process may use it.
    pub(crate) fn remove(self) -> Result<()> {
        self.unmount()?;
        Ok(std::fs::remove_file(format!("{}.image", self.0))?)
    }

    /// Gives each of two hosts the disk of the other. No process may use them.
    pub(super) fn swap(self, other: Self) -> Result<()> {
        [self, other].into_iter().try_for_each(Self::unmount)?;
        let [own, others] = [self, other].map(|disk| format!("{}.image", disk.0));
        for (from, to) in [(&*own, "swapped.image"), (&others, &own), ("swapped.image", &others)] {
            std::fs::rename(from, to)?;
        }
        [self, other].into_iter().try_for_each(Self::mount)
    }

    fn mount(self) -> Result<()> {
        // With `discard`, the image gives the memory of deleted files back.
        let options = "loop,discard,noinit_itable";
        run_tool(&format!("mount -o {options} {}.image {}", self.0, self.mount_point())).map(drop)
    }

    fn unmount(self) -> Result<()> {
        run_tool(&format!("umount {}", self.mount_point())).map(drop)
    }

    /// Shuts the file system down without writing its cache or its journal. All further reads and
    /// writes fail with EIO.
    pub(crate) fn fail(self) -> Result<()> {
        run_tool(&format!("xfs_io -x -c shutdown {}", self.mount_point())).map(drop)
    }

    /// Mounts a failed disk again, as a machine does when its power is back. Data that was not
    /// synced may be gone. No process may use the disk.
    pub(crate) fn recover(self) -> Result<()> {
        self.unmount()?;
        self.mount()
    }

    /// Fills the disk with another file until only `free_bytes` are left.
    pub(crate) fn fill(self, free_bytes: u64) -> Result<()> {
        let space = statvfs(self.mount_point())?;
        let bytes = (space.f_bavail * space.f_frsize).saturating_sub(free_bytes);
        let filler = File::create(format!("{}/filler", self.mount_point()))?;
        match fallocate(filler, FallocateFlags::empty(), 0, bytes) {
            // The file keeps the blocks that it got, so the disk is full.
            Err(rustix::io::Errno::NOSPC) => Ok(()),
            allocated => Ok(allocated?),
        }
    }

    /// Undoes [`Self::fill`], so that a later loss of power does not bring the file back.
    pub(crate) fn free(self) -> Result<()> {
        std::fs::remove_file(format!("{}/filler", self.mount_point()))?;
        Ok(File::open(self.mount_point())?.sync_all()?)
    }

    /// Delays each write and sync of a process, until the returned process gets SIGTERM. A delayed
    /// write never reaches the disk if the process is killed meanwhile.
    pub(crate) fn delay_writes(pid: u32, delay_ms: u64) -> Result<ChildProcess> {
        Self::delay_calls(pid, WRITING_CALLS, delay_ms)
    }

    /// Like [`Self::delay_writes`], but delays only the syncs of directories. A checkpoint waits
    /// for them, while the log continues in its current segment.
    pub(crate) fn delay_directory_syncs(pid: u32, delay_ms: u64) -> Result<ChildProcess> {
        Self::delay_calls(pid, "fsync", delay_ms)
    }

    fn delay_calls(pid: u32, calls: &str, delay_ms: u64) -> Result<ChildProcess> {
        let mut command = tool_command(&format!(
            "strace -qq -f -o /dev/null -e trace={calls} \
             -e inject={calls}:delay_enter={delay_ms}ms -p {pid}"
        ));
        let mut tracer = ChildProcess::spawn(command.stdin(Stdio::null()).stderr(Stdio::null()))?;
        let attached = format!("TracerPid:\t{}\n", tracer.pid());
        while !std::fs::read_to_string(format!("/proc/{pid}/status"))?.contains(&attached) {
            ensure!(tracer.is_running(), "strace cannot attach to a store");
            std::thread::sleep(POLL_INTERVAL / 10);
        }
        Ok(tracer)
    }
}
