//! A bare write and sync of 4 KiB: the least that a durable write can cost.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use switchboard_engine::internal::fs::{FileHandle, Files, OpenMode, RealFiles};

const BARE_FILE_BYTES: u64 = 8 << 20;
const BLOCK_BYTES: usize = 4096;

/// Writes and syncs the blocks of a file of constant size.
pub(crate) struct BareWriter {
    file: Arc<dyn FileHandle>,
    /// Large enough to contain an aligned block, which direct I/O requires.
    memory: Vec<u8>,
    next_block: u64,
    pub(crate) latencies: Vec<Duration>,
}

impl BareWriter {
    pub(crate) fn new(dir: &Path, is_direct: bool) -> Result<Self> {
        let files = RealFiles;
        let path = dir.join("bare");
        let file = files.open(&path, OpenMode::CreateNew)?;
        file.write_at(&vec![0; BARE_FILE_BYTES as usize], 0)?;
        file.sync_data()?;
        let file = if is_direct { files.open(&path, OpenMode::WriteDirect)? } else { file };
        let memory = vec![1; 2 * BLOCK_BYTES];
        Ok(Self { file, memory, next_block: 0, latencies: Vec::new() })
    }

    pub(crate) fn write(&mut self, count: u64) -> Result<()> {
        let aligned = self.memory.as_ptr().align_offset(BLOCK_BYTES);
        let block = &self.memory[aligned..][..BLOCK_BYTES];
        for _ in 0..count {
            let started = Instant::now();
            let offset = self.next_block * BLOCK_BYTES as u64 % BARE_FILE_BYTES;
            self.file.write_durable(block, offset)?;
            self.latencies.push(started.elapsed());
            self.next_block += 1;
        }
        Ok(())
    }
}
