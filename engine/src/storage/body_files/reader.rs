//! Reads message records from a body file of either version.

use std::{
    io::{self, Read},
    ops::Range,
    sync::{Arc, OnceLock},
};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;

use super::{
    blocks::{self, BlockIndex, BlockLocation},
    format::{self, BodyFileVersion, HEADER_BYTES},
};
use crate::{
    budget::BackgroundBudget,
    fs::{
        FileHandle,
        map::FileMap,
        read_pool::{copy_to_buffer, take_buffer},
    },
    log::GroupId,
};

/// Why bytes of a body file cannot be read. The caller adds the file and the offset.
pub(super) enum BodyReadError {
    Io(io::Error),
    Damaged(&'static str),
}

const TOO_SHORT: BodyReadError = BodyReadError::Damaged("the file is too short");

/// A body file in memory. Its bytes stay readable after the file has been removed.
pub(crate) struct MappedBodyFile {
    pub(super) number: u32,
    map: FileMap,
    /// `None` in version 1.
    index: Option<BlockIndex>,
    /// Declared after `map`, so that the file is unmapped before it is truncated.
    removed: OnceLock<RemovedFile>,
}

/// Dropping this value frees the file's space in the background.
struct RemovedFile {
    budget: Arc<BackgroundBudget>,
    handle: Arc<dyn FileHandle>,
}

impl Drop for RemovedFile {
    fn drop(&mut self) {
        self.budget.free_later(self.handle.clone());
    }
}

/// The block that a group has decompressed last, by file number and offset in the file. The
/// messages of a mailbox are neighbours, so they are mostly in the same block.
#[derive(Default)]
pub(super) struct LastBlock(Mutex<Option<((u32, usize), Bytes)>>);

/// The block that one read has just found in memory. Its other records need no further system call.
#[derive(Default)]
pub(crate) struct BlockInMemory {
    file: u32,
    plain: Range<usize>,
}

impl MappedBodyFile {
    pub(super) fn new(number: u32, map: FileMap, group: GroupId) -> Result<Self, BodyReadError> {
        let header = map.read(0..HEADER_BYTES).map_err(BodyReadError::Io)?;
        let index = match header.and_then(|header| BodyFileVersion::of_file(&header, group)) {
            None => return Err(BodyReadError::Damaged(format::WRONG_HEADER)),
            Some(BodyFileVersion::Plain) => None,
            Some(BodyFileVersion::Blocks) => {
                let index = BlockIndex::read(&map).map_err(BodyReadError::Io)?;
                Some(index.ok_or(BodyReadError::Damaged(blocks::WRONG_INDEX))?)
            }
        };
        Ok(Self { number, map, index, removed: OnceLock::new() })
    }

    /// `handle` is this file, whose name has been removed.
    pub(super) fn free_after_last_reader(
        &self,
        budget: &Arc<BackgroundBudget>,
        handle: Arc<dyn FileHandle>,
    ) {
        self.removed.get_or_init(|| RemovedFile { budget: budget.clone(), handle });
    }

    /// Reads the record at `offset`, and verifies its CRC.
    pub(super) fn read_record(
        &self,
        offset: u32,
        len: usize,
        crc: u32,
        last_block: &LastBlock,
    ) -> Result<Bytes, BodyReadError> {
        let range = |start: usize| start..start.saturating_add(len);
        let record = match self.index.as_ref().map(|index| index.find(offset)) {
            None => self.read(range(offset as usize))?,
            Some(None) => return Err(BodyReadError::Damaged(blocks::WRONG_INDEX)),
            Some(Some(block)) if block.is_compressed() => {
                self.read_compressed(&block, range(block.record_start), last_block)?
            }
            Some(Some(block)) => self.read(range(block.stored.start + block.record_start))?,
        };
        if crc32fast::hash(&record) != crc {
            return Err(BodyReadError::Damaged(format::CRC_MISMATCH));
        }
        Ok(record)
    }

    /// True if [`Self::read_record`] will not wait for the disk.
    pub(crate) fn is_in_memory(&self, offset: u32, len: usize, known: &mut BlockInMemory) -> bool {
        let start = offset as usize;
        if known.file == self.number && known.plain.contains(&start) {
            return true;
        }
        let Some(index) = &self.index else {
            return self.map.is_in_memory(start..start.saturating_add(len));
        };
        let Some(block) = index.find(offset) else { return false };
        if !self.map.is_in_memory(block.stored) {
            return false;
        }
        let plain_start = start - block.record_start;
        let plain = plain_start..plain_start + block.plain_len;
        *known = BlockInMemory { file: self.number, plain };
        true
    }

    fn read(&self, range: Range<usize>) -> Result<Bytes, BodyReadError> {
        self.map.read(range).map_err(BodyReadError::Io)?.ok_or(TOO_SHORT)
    }

    /// `record` is a range of the block's plain bytes.
    fn read_compressed(
        &self,
        block: &BlockLocation,
        record: Range<usize>,
        last: &LastBlock,
    ) -> Result<Bytes, BodyReadError> {
        if record.end > block.plain_len {
            return Err(BodyReadError::Damaged(blocks::WRONG_BLOCK));
        }
        if record.len() >= blocks::BODY_BLOCK_BYTES {
            return Ok(self.decompress(block, take_buffer)?.slice(record));
        }
        let key = (self.number, block.stored.start);
        let cached = last.0.lock().clone().filter(|(last_key, _)| *last_key == key);
        let plain = match cached {
            Some((_, plain)) => plain,
            None => {
                let plain = self.decompress(block, BytesMut::with_capacity)?;
                *last.0.lock() = Some((key, plain.clone()));
                plain
            }
        };
        // A copy, so that a small record does not keep its whole block in memory.
        plain.get(record).map(copy_to_buffer).ok_or(BodyReadError::Damaged(blocks::WRONG_BLOCK))
    }

    fn decompress(
        &self,
        block: &BlockLocation,
        allocate: fn(usize) -> BytesMut,
    ) -> Result<Bytes, BodyReadError> {
        let stored = self.map.borrow(block.stored.clone()).map_err(BodyReadError::Io)?;
        let plain = blocks::decompress(&stored.ok_or(TOO_SHORT)?, block.plain_len, allocate);
        plain.ok_or(BodyReadError::Damaged(blocks::WRONG_BLOCK))
    }
}

/// The size that a file would have without compression. If damage hides that size, returns the size
/// on disk: a larger one would make every checkpoint try to rewrite the file, and fail.
pub(super) fn read_plain_size(file: &dyn FileHandle, group: GroupId) -> io::Result<u64> {
    let size = file.size()?;
    let header = blocks::read_array::<HEADER_BYTES>(file, 0);
    let plain_len = match header.and_then(|header| BodyFileVersion::of_file(&header, group)) {
        Some(BodyFileVersion::Blocks) => blocks::read_plain_len(file, size),
        _ => None,
    };
    Ok(plain_len.map_or(size, |len| HEADER_BYTES as u64 + u64::from(len)))
}

/// The size of a file that has lost its end. Its records in use reach to the plain offset
/// `used_end`. Other damage fails only the reads that meet it, so it is not looked for.
pub(super) fn find_cut(
    file: &dyn FileHandle,
    group: GroupId,
    used_end: u64,
) -> io::Result<Option<u64>> {
    let size = file.size()?;
    let Some(header) = blocks::read_array::<HEADER_BYTES>(file, 0) else { return Ok(Some(size)) };
    let is_whole = match BodyFileVersion::of_file(&header, group) {
        Some(BodyFileVersion::Blocks) => blocks::has_whole_length(file, size),
        Some(_) => size >= used_end,
        None => header != [0; HEADER_BYTES],
    };
    Ok((!is_whole).then_some(size))
}

/// Verifies a whole body file. Returns the offset and a description of the first fault, if any.
pub(crate) fn find_damage(
    input: &mut dyn Read,
    group: GroupId,
) -> io::Result<Option<(u64, String)>> {
    let header = format::read_up_to(input, HEADER_BYTES)?;
    let damage = match BodyFileVersion::of_file(&header, group) {
        None => Some((0, format::WRONG_HEADER)),
        Some(BodyFileVersion::Plain) => format::find_damaged_record(input)?
            .map(|(offset, reason)| (HEADER_BYTES as u64 + offset, reason)),
        Some(BodyFileVersion::Blocks) => blocks::find_damage(input)?,
    };
    Ok(damage.map(|(offset, reason)| (offset, reason.to_owned())))
}
