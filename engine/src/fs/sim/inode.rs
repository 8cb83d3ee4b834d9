//! A file of the simulated disk: its content in the page cache and on the disk.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use super::Random;
use super::SECTOR_BYTES;

type Sector = [u8; SECTOR_BYTES];
/// `None` stands for zeros. Most writes fill a new segment with zeros, and need no copy.
type SectorVersion = Option<Box<Sector>>;

const ZERO_SECTOR: Sector = [0; SECTOR_BYTES];

#[derive(Default)]
pub(super) struct SimInode {
    /// The current path of the file, or the last path of a removed file.
    pub(super) path: PathBuf,
    /// The content in the page cache, which processes read.
    pub(super) cached: Vec<u8>,
    /// The content on the disk.
    durable: Vec<u8>,
    /// For each sector, all versions that were written since the last sync, oldest first.
    unsynced: BTreeMap<usize, Vec<SectorVersion>>,
    /// The smallest size to which the file was truncated since the last sync.
    truncated_to: Option<usize>,
    /// Number of maps that are alive.
    maps: Arc<AtomicUsize>,
}

struct SimMap {
    content: Vec<u8>,
    maps: Arc<AtomicUsize>,
}

impl AsRef<[u8]> for SimMap {
    fn as_ref(&self) -> &[u8] {
        &self.content
    }
}

impl Drop for SimMap {
    fn drop(&mut self) {
        self.maps.fetch_sub(1, Ordering::AcqRel);
    }
}

impl SimInode {
    pub(super) fn read(&self, bytes: &mut [u8], offset: u64) -> usize {
        let start = usize::try_from(offset).unwrap_or(usize::MAX).min(self.cached.len());
        let count = bytes.len().min(self.cached.len() - start);
        bytes[..count].copy_from_slice(&self.cached[start..start + count]);
        count
    }

    pub(super) fn write(&mut self, bytes: &[u8], offset: u64) {
        self.assert_unmapped();
        let start = usize::try_from(offset).expect("a simulated file fits in memory");
        let end = start + bytes.len();
        if self.cached.len() < end {
            self.cached.resize(end, 0);
        }
        self.cached[start..end].copy_from_slice(bytes);
        self.mark_unsynced(start, end);
    }

    pub(super) fn set_size(&mut self, size: u64) {
        self.assert_unmapped();
        let size = usize::try_from(size).expect("a simulated file fits in memory");
        let old_size = self.cached.len();
        self.cached.resize(size, 0);
        if size < old_size {
            let smallest = self.truncated_to.map_or(size, |smallest| smallest.min(size));
            self.truncated_to = Some(smallest);
            self.unsynced.retain(|sector, _| sector * SECTOR_BYTES < size);
        } else {
            self.mark_unsynced(old_size, size);
        }
    }

    fn mark_unsynced(&mut self, start: usize, end: usize) {
        for sector in start / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES) {
            let content = read_sector(&self.cached, sector);
            let version = (content != ZERO_SECTOR).then(|| Box::new(content));
            self.unsynced.entry(sector).or_default().push(version);
        }
    }

    pub(super) fn sync(&mut self) {
        if let Some(size) = self.truncated_to.take() {
            self.durable.truncate(size);
        }
        self.durable.resize(self.cached.len(), 0);
        for sector in std::mem::take(&mut self.unsynced).into_keys() {
            let start = sector * SECTOR_BYTES;
            let end = (start + SECTOR_BYTES).min(self.cached.len());
            if start < end {
                self.durable[start..end].copy_from_slice(&self.cached[start..end]);
            }
        }
    }

    /// Syncs only the range of a direct write.
    pub(super) fn sync_range(&mut self, offset: u64, len: usize) {
        let start = usize::try_from(offset).expect("a simulated file fits in memory");
        let end = (start + len).min(self.cached.len());
        if self.durable.len() < end {
            self.durable.resize(end, 0);
        }
        if start < end {
            self.durable[start..end].copy_from_slice(&self.cached[start..end]);
        }
        self.unsynced.retain(|sector, _| !(start..end).contains(&(sector * SECTOR_BYTES)));
    }

    /// Simulates a failed sync: only some sectors become durable. Later syncs do not retry the
    /// rest.
    pub(super) fn fail_sync(&mut self, random: &mut Random) {
        self.make_some_durable(random);
    }

    /// Simulates a power cut: durable data survives, and so do some unsynced sectors.
    pub(super) fn power_cut(&mut self, random: &mut Random) {
        self.make_some_durable(random);
        self.cached = self.durable.clone();
        self.reset_map_count();
    }

    /// Forgets all memory maps, because their process has ended.
    pub(super) fn reset_map_count(&mut self) {
        self.maps = Arc::default();
    }

    /// Makes a random version of each unsynced sector durable.
    fn make_some_durable(&mut self, random: &mut Random) {
        if let Some(size) = self.truncated_to.take()
            && random.one_in(2)
        {
            self.durable.truncate(size);
        }
        // Some runs lose all unsynced sectors, and others lose none. These extremes expose bugs
        // that losing a random subset would miss.
        let survival = random.below(4);
        let size = self.cached.len().max(self.durable.len());
        for (sector, versions) in std::mem::take(&mut self.unsynced) {
            let version = match survival {
                0 => 0,
                1 => versions.len() as u64,
                _ => random.below(versions.len() as u64 + 1),
            };
            // Version 0 is the durable content.
            let Some(content) = (version as usize).checked_sub(1).and_then(|n| versions.get(n))
            else {
                continue;
            };
            let content = content.as_deref().unwrap_or(&ZERO_SECTOR);
            let start = sector * SECTOR_BYTES;
            let end = (start + SECTOR_BYTES).min(size);
            if self.durable.len() < end {
                self.durable.resize(end, 0);
            }
            self.durable[start..end].copy_from_slice(&content[..end - start]);
        }
    }

    pub(super) fn flip(&mut self, offset: u64, mask: u8) {
        let offset = usize::try_from(offset).expect("a simulated file fits in memory");
        self.cached[offset] ^= mask;
        if let Some(byte) = self.durable.get_mut(offset) {
            *byte ^= mask;
        }
    }

    pub(super) fn map(&self) -> Bytes {
        self.maps.fetch_add(1, Ordering::AcqRel);
        Bytes::from_owner(SimMap { content: self.cached.clone(), maps: self.maps.clone() })
    }

    fn assert_unmapped(&self) {
        let maps = self.maps.load(Ordering::Acquire);
        assert_eq!(maps, 0, "a file was written while {maps} maps of it were alive");
    }
}

fn read_sector(content: &[u8], sector: usize) -> Sector {
    let mut bytes = ZERO_SECTOR;
    let start = (sector * SECTOR_BYTES).min(content.len());
    let end = (start + SECTOR_BYTES).min(content.len());
    bytes[..end - start].copy_from_slice(&content[start..end]);
    bytes
}
