//! The disk of a node: the engine's simulated one, with syncs that take time and can hang.

use std::io::Result;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::Duration;

use bytes::Bytes;
use switchboard_engine::internal::fs::sim::SimFiles;
use switchboard_engine::internal::fs::{FileHandle, FileLock, Files, OpenMode};

const SYNC_MICROS: Range<u64> = 200..2_200;
/// How often a sync that hangs checks whether it may go on.
const HANG_CHECK_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone)]
pub(crate) struct NodeDisk {
    pub(crate) files: SimFiles,
    is_hanging: Arc<AtomicBool>,
}

impl NodeDisk {
    pub(crate) fn new() -> Self {
        Self { files: SimFiles::new(rand::random()), is_hanging: Arc::default() }
    }

    pub(crate) fn set_hanging(&self, is_hanging: bool) {
        self.is_hanging.store(is_hanging, Ordering::Relaxed);
    }

    fn wait_for_sync(&self) {
        while self.is_hanging.load(Ordering::Relaxed) {
            sleep(HANG_CHECK_INTERVAL);
        }
        sleep(Duration::from_micros(rand::random_range(SYNC_MICROS)));
    }
}

impl Files for NodeDisk {
    fn create_dir_all(&self, dir: &Path) -> Result<()> {
        self.files.create_dir_all(dir)
    }

    fn list(&self, dir: &Path) -> Result<Vec<String>> {
        self.files.list(dir)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> Result<Arc<dyn FileHandle>> {
        Ok(Arc::new(NodeFile { file: self.files.open(path, mode)?, disk: self.clone() }))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        self.files.rename(from, to)
    }

    fn remove(&self, path: &Path) -> Result<()> {
        self.files.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> Result<()> {
        self.wait_for_sync();
        self.files.sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> Result<FileLock> {
        self.files.lock(path)
    }

    fn space_free(&self, dir: &Path) -> Result<u64> {
        self.files.space_free(dir)
    }

    fn fill_random(&self, bytes: &mut [u8]) -> Result<()> {
        self.files.fill_random(bytes)
    }
}

struct NodeFile {
    file: Arc<dyn FileHandle>,
    disk: NodeDisk,
}

impl FileHandle for NodeFile {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> Result<usize> {
        self.file.read_at(bytes, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> Result<()> {
        self.file.write_at(bytes, offset)
    }

    fn sync_data(&self) -> Result<()> {
        self.disk.wait_for_sync();
        self.file.sync_data()
    }

    /// The bytes are written first, so that a power cut during the sync can tear them.
    fn write_durable(&self, bytes: &[u8], offset: u64) -> Result<()> {
        self.file.write_at(bytes, offset)?;
        self.disk.wait_for_sync();
        self.file.write_durable(bytes, offset)
    }

    fn size(&self) -> Result<u64> {
        self.file.size()
    }

    fn set_size(&self, size: u64) -> Result<()> {
        self.file.set_size(size)
    }

    fn map(&self) -> Result<Bytes> {
        self.file.map()
    }

    fn is_removed(&self) -> bool {
        self.file.is_removed()
    }
}
