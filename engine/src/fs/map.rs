//! Maps files into memory.
//!
//! The first access to a part of a map reads it from the disk. If the disk cannot read a sector,
//! that access ends the process with SIGBUS. So the pages are first loaded with
//! [`read_pages`], which returns an error instead of raising the signal where the system allows it.
//!
//! No part of a map leaves the engine: readers get copies. A caller can keep bytes after the store is
//! closed, and the next owner of the directory reuses and truncates its files.

use std::borrow::Cow;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use memmap2::{Mmap, MmapMut};

use super::FileHandle;
use crate::fs::read_pool::{copy_to_buffer, take_buffer};
use crate::os::{are_pages_cached, read_pages};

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
            crate::os::prefetch::prefetch_slice(bytes.get(range).unwrap_or_default());
        }
    }

    /// True if [`Self::read`] will not wait for the disk.
    pub(crate) fn is_in_memory(&self, range: Range<usize>) -> bool {
        let Self::Mapped { bytes, parts_read } = self else { return false };
        let Some(wanted) = bytes.get(range.clone()) else { return false };
        let parts_read = parts_read.load(Ordering::Relaxed);
        let mut parts = find_parts(bytes, &range);
        parts.all(|part| parts_read & (1 << part) != 0) && are_pages_cached(wanted)
    }

    /// Copies the bytes in `range`. Returns `None` if `range` extends past the end of the file.
    pub(crate) fn read(&self, range: Range<usize>) -> io::Result<Option<Bytes>> {
        match self.load_parts(&range) {
            Some(loaded) => Ok(Some(copy_to_buffer(loaded))),
            None => self.read_once(range),
        }
    }

    /// Like [`Self::read`], for bytes that the caller does not keep.
    pub(crate) fn borrow(&self, range: Range<usize>) -> io::Result<Option<Cow<'_, [u8]>>> {
        match self.load_parts(&range) {
            Some(loaded) => Ok(Some(Cow::Borrowed(loaded))),
            None => Ok(self.read_once(range)?.map(|copy| Cow::Owned(copy.into()))),
        }
    }

    /// Returns the bytes in `range` once their parts are loaded. A failure does not mean that they
    /// are unreadable, because a damaged sector may lie elsewhere in a part.
    fn load_parts(&self, range: &Range<usize>) -> Option<&[u8]> {
        let Self::Mapped { bytes, parts_read } = self else { return None };
        let wanted = bytes.get(range.clone())?;
        for part in find_parts(bytes, range) {
            let bit = 1 << part;
            if parts_read.load(Ordering::Relaxed) & bit == 0 {
                read_pages(bytes.chunks(measure_part(bytes)).nth(part)?).ok()?;
                parts_read.fetch_or(bit, Ordering::Relaxed);
            }
        }
        Some(wanted)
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
                Ok(Some(copy_to_buffer(wanted)))
            }
            Self::Unmapped { file, .. } => read_exactly(&**file, range.start as u64, range.len()),
        }
    }
}

fn measure_part(file: &[u8]) -> usize {
    file.len().div_ceil(PARTS).max(1)
}

fn find_parts(file: &[u8], range: &Range<usize>) -> Range<usize> {
    let part_bytes = measure_part(file);
    range.start / part_bytes..range.end.div_ceil(part_bytes)
}

/// Reads without a map. Returns `None` if the file is too short.
pub(crate) fn read_exactly(
    file: &dyn FileHandle,
    offset: u64,
    len: usize,
) -> io::Result<Option<Bytes>> {
    let mut copy = take_buffer(len);
    copy.resize(len, 0);
    let read = file.read_at(&mut copy, offset)?;
    Ok((read == len).then(|| copy.freeze()))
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

    /// An anonymous map stands for the file, because its pages exist exactly when they were written.
    #[test]
    fn only_pages_that_exist_and_whose_part_was_loaded_are_in_memory() {
        const MIB: usize = 1 << 20;
        let written = MIB..MIB + 100;
        let untouched = 32 * MIB..32 * MIB + 100;
        let mut pages = MmapMut::map_anon(64 * MIB).unwrap();
        pages[written.clone()].fill(7);
        let can_tell = are_pages_cached(&pages[written.clone()]);
        let bytes = Bytes::from_owner(pages);
        assert!(!FileMap::new(bytes.clone()).is_in_memory(written.clone()));
        let loaded = FileMap::Mapped { bytes, parts_read: AtomicU64::new(u64::MAX) };
        assert_eq!(loaded.is_in_memory(written), can_tell);
        assert!(!loaded.is_in_memory(untouched));
    }

    #[test]
    fn the_map_of_an_empty_file_is_empty() {
        assert!(map_read_only(&tempfile::tempfile().unwrap()).unwrap().is_empty());
    }
}
