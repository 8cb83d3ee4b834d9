//! Maps files into memory.
//!
//! The first access to a part of a map reads it from the disk. If the disk cannot read a sector,
//! that access ends the process with SIGBUS. So the pages are first loaded with
//! [`read_pages`], which returns an error instead of raising the signal where the system allows it.
//!
//! No part of a map leaves the engine: readers get copies. A caller can keep bytes after the store is
//! closed, and the next owner of the directory reuses and truncates its files.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use memmap2::{Mmap, MmapMut};

use super::FileHandle;
use crate::os::read_pages;

/// Maps `file` read-only for as long as any part of the returned bytes is alive.
///
/// This is sound because callers map only sealed files. They write to such a file again, or
/// truncate it, only when no part of its map is alive. `log::segment` counts references for this
/// purpose, and `tests/log/recycle.rs` tests it.
#[allow(unsafe_code)]
pub(super) fn map_read_only(file: &File) -> io::Result<Bytes> {
    if file.metadata()?.len() == 0 {
        return Ok(Bytes::new());
    }
    // SAFETY: the bytes must not change while the map is alive. This process does not write to a
    // sealed file while a part of its map is alive (see above). The lock of the directory excludes
    // other processes of this program. A foreign program that writes into the data directory can
    // break this rule, as it can damage any store. Most reads check a CRC, so the damage is usually
    // detected.
    let map = unsafe { Mmap::map(file)? };
    Ok(Bytes::from_owner(map))
}

/// Maps a file that the caller has just created in a locked directory, and opens in no other way.
#[allow(unsafe_code)]
pub(crate) fn map_writable(file: &File) -> io::Result<MmapMut> {
    // SAFETY: nothing else changes the file while the map is alive. The lock of the directory excludes
    // other processes of this program, as for `map_read_only`.
    unsafe { MmapMut::map_mut(file) }
}

/// Number of parts into which a [`FileMap`] is divided. Each part is loaded as a whole.
const PARTS: usize = 64;

/// A file that no longer changes, and is read in many small parts.
pub(crate) enum FileMap {
    /// Each part is loaded from disk before its first use, to avoid SIGBUS.
    Mapped {
        bytes: Bytes,
        /// Bitmap of the parts that have been loaded.
        parts_read: AtomicU64,
    },
    /// The file must not be mapped, so each read is a system call.
    Unmapped { file: Arc<dyn FileHandle>, len: usize },
}

impl FileMap {
    pub(crate) fn open(file: &Arc<dyn FileHandle>) -> io::Result<Self> {
        match file.map() {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                let len = usize::try_from(file.size()?).map_err(io::Error::other)?;
                Ok(Self::Unmapped { file: Arc::clone(file), len })
            }
            mapped => mapped.map(Self::new),
        }
    }

    fn new(bytes: Bytes) -> Self {
        Self::Mapped { bytes, parts_read: AtomicU64::new(0) }
    }

    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Mapped { bytes, .. } => bytes.len(),
            Self::Unmapped { len, .. } => *len,
        }
    }

    /// Prefetches what [`Self::read`] will copy, as far as it is in memory.
    pub(crate) fn prefetch(&self, start: usize, len: usize) {
        if let Self::Mapped { bytes, .. } = self {
            let range = start..start.saturating_add(len);
            crate::prefetch::prefetch_slice(bytes.get(range).unwrap_or_default());
        }
    }

    /// Copies the bytes in `range`. Returns `None` if `range` extends past the end of the file.
    pub(crate) fn read(&self, range: Range<usize>) -> io::Result<Option<Bytes>> {
        let Self::Mapped { bytes, parts_read } = self else { return self.read_once(range) };
        let Some(wanted) = bytes.get(range.clone()) else { return Ok(None) };
        let part_bytes = bytes.len().div_ceil(PARTS).max(1);
        for part in range.start / part_bytes..range.end.div_ceil(part_bytes) {
            let start = part * part_bytes;
            let bit = 1 << part;
            if parts_read.load(Ordering::Relaxed) & bit != 0 {
                continue;
            }
            let end = bytes.len().min(start + part_bytes);
            if read_pages(&bytes[start..end]).is_err() {
                // The damaged sector may lie elsewhere in this part.
                return self.read_once(range);
            }
            parts_read.fetch_or(bit, Ordering::Relaxed);
        }
        Ok(Some(Bytes::copy_from_slice(wanted)))
    }

    /// Like [`Self::read`], but loads nothing beyond `range` from the disk.
    pub(crate) fn read_once(&self, range: Range<usize>) -> io::Result<Option<Bytes>> {
        if range.start > range.end || range.end > self.len() {
            return Ok(None);
        }
        match self {
            Self::Mapped { bytes, .. } => {
                let wanted = &bytes[range];
                read_pages(wanted)?;
                Ok(Some(Bytes::copy_from_slice(wanted)))
            }
            Self::Unmapped { file, .. } => {
                let mut copy = vec![0; range.len()];
                let read = file.read_at(&mut copy, range.start as u64)?;
                Ok((read == copy.len()).then(|| copy.into()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn a_map_outlives_the_file_handle() {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(b"some bytes").unwrap();
        let bytes = map_read_only(&file).unwrap();
        drop(file);
        let part = bytes.slice(5..);
        drop(bytes);
        assert_eq!(&part[..], b"bytes");
    }

    /// The pages after the end of a truncated file cannot be read. This test uses them to simulate
    /// a damaged sector.
    #[test]
    #[cfg(target_os = "linux")]
    fn bytes_that_cannot_be_read_are_an_error_and_their_neighbours_are_not() {
        let page = rustix::param::page_size();
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(&vec![7; 4 * PARTS * page]).unwrap();
        let map = FileMap::new(map_read_only(&file).unwrap());
        file.set_len(2 * page as u64).unwrap();
        assert_eq!(map.read(page..page + 5).unwrap().unwrap(), [7; 5][..]);
        for unreadable in [2 * page..2 * page + 1, page..3 * page, 9 * page..10 * page] {
            let error = map.read(unreadable).unwrap_err();
            assert_eq!(error.raw_os_error(), Some(rustix::io::Errno::IO.raw_os_error()));
        }
        assert!(map.read(0..4 * PARTS * page + 1).unwrap().is_none(), "after the end");
    }

    #[test]
    fn the_map_of_an_empty_file_is_empty() {
        assert!(map_read_only(&tempfile::tempfile().unwrap()).unwrap().is_empty());
    }
}
