//! Version 2 of a body file, whose records are compressed in blocks.
//!
//! ```text
//! header
//! blocks   each: stored length u32, plain length u32, CRC-32 of the stored bytes u32, stored bytes
//! end      12 zero bytes
//! index    for each block and for the end: plain offset u32, offset in the file u32
//! ```
//! A block contains whole records. It is compressed with LZ4 if its stored length is below its
//! plain length. A *plain offset* counts the bytes of all earlier records as if no block were
//! compressed; queued messages refer to their records by it.
//!
//! Records are compressed together, because a single text is too short to compress. The price is
//! that a fetch decompresses a whole block. Damage can also make a whole block unreadable, or the
//! whole file if it hits the end. An embedded `Store` compresses only once a `Directory` has raised
//! the format.

use std::{
    io::{self, Read},
    ops::Range,
};

use bytes::{BufMut, Bytes, BytesMut};

use super::format::{self, Damage, HEADER_BYTES};
use crate::{
    fs::{FileHandle, map::FileMap},
    limits::{BODY_FILE_BYTES_MAX, VALUE_BYTES_MAX},
};

/// A block of a body file with this many bytes receives no further records. Larger blocks compress
/// better, but reading one message decompresses its whole block.
pub(super) const BODY_BLOCK_BYTES: usize = 16 * 1024;
/// After a block that does not compress, this many blocks are not compressed either.
const BODY_BLOCKS_SKIPPED: u32 = 15;

const BLOCK_HEAD_BYTES: usize = 12;
const INDEX_ENTRY_BYTES: usize = 8;
const PLAIN_BYTES_MAX: usize = BODY_BLOCK_BYTES + format::RECORD_HEAD_BYTES + VALUE_BYTES_MAX;
const INDEX_BYTES_MAX: usize =
    (BODY_FILE_BYTES_MAX as usize / BODY_BLOCK_BYTES + 2) * INDEX_ENTRY_BYTES;

pub(super) const WRONG_INDEX: &str = "the index at the end of the file does not match the blocks";
pub(super) const WRONG_BLOCK: &str = "a block of message records is damaged";

/// Where a block begins, or where the last block ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct IndexEntry {
    plain_offset: u32,
    file_offset: u32,
}

impl IndexEntry {
    const FIRST: Self = Self { plain_offset: 0, file_offset: HEADER_BYTES as u32 };

    fn decode(bytes: [u8; INDEX_ENTRY_BYTES]) -> Self {
        let both = u64::from_le_bytes(bytes);
        Self { plain_offset: both as u32, file_offset: (both >> 32) as u32 }
    }

    fn encode(self, out: &mut impl BufMut) {
        out.put_u32_le(self.plain_offset);
        out.put_u32_le(self.file_offset);
    }

    /// The entry that follows a block of these lengths.
    fn after(self, stored_len: usize, plain_len: usize) -> Self {
        Self {
            plain_offset: self.plain_offset.saturating_add(plain_len as u32),
            file_offset: self.file_offset.saturating_add((BLOCK_HEAD_BYTES + stored_len) as u32),
        }
    }
}

/// Turns records into the blocks and the index of one file.
pub(super) struct BlockEncoder {
    /// The records of the next block.
    records: BytesMut,
    index: Vec<u8>,
    next: IndexEntry,
    /// How many further blocks are stored without an attempt to compress them.
    blocks_to_skip: u32,
}

impl BlockEncoder {
    pub(super) fn new() -> Self {
        let records = BytesMut::new();
        let next = IndexEntry::FIRST;
        Self { records, index: Vec::new(), next, blocks_to_skip: 0 }
    }

    /// The plain offset of the next record's head.
    pub(super) fn next_offset(&self) -> u64 {
        u64::from(self.next.plain_offset) + self.records.len() as u64
    }

    /// Adds a record. Appends its block to `out` if the block is full.
    pub(super) fn append(&mut self, record: &[u8], crc: u32, out: &mut BytesMut) {
        format::encode_record(record, crc, &mut self.records);
        if self.records.len() >= BODY_BLOCK_BYTES {
            self.write_block(out);
        }
    }

    /// Appends the last block, the end and the index to `out`.
    pub(super) fn finish(mut self, out: &mut BytesMut) {
        if !self.records.is_empty() {
            self.write_block(out);
        }
        out.put_bytes(0, BLOCK_HEAD_BYTES);
        out.put_slice(&self.index);
        self.next.encode(out);
    }

    fn write_block(&mut self, out: &mut BytesMut) {
        let compressed = self.try_to_compress();
        let stored = compressed.as_deref().unwrap_or(&self.records);
        out.put_u32_le(stored.len() as u32);
        out.put_u32_le(self.records.len() as u32);
        out.put_u32_le(crc32fast::hash(stored));
        out.put_slice(stored);
        self.next.encode(&mut self.index);
        self.next = self.next.after(stored.len(), self.records.len());
        self.records.clear();
    }

    /// Compresses the records if that saves at least an eighth. Otherwise they are probably
    /// ciphertext, and so are the records of the next blocks.
    fn try_to_compress(&mut self) -> Option<Vec<u8>> {
        if self.blocks_to_skip > 0 {
            self.blocks_to_skip -= 1;
            return None;
        }
        let compressed = lz4_flex::block::compress(&self.records);
        if compressed.len() * 8 > self.records.len() * 7 {
            self.blocks_to_skip = BODY_BLOCKS_SKIPPED;
            return None;
        }
        Some(compressed)
    }
}

/// The offsets of all blocks of a file. The index has no CRC. If it is damaged, a read gets the
/// wrong bytes, and the CRC of the record reveals that.
pub(super) struct BlockIndex(Box<[IndexEntry]>);

/// The block that contains a record.
pub(super) struct BlockLocation {
    /// Where the bytes of the block are in the file, without its head.
    pub(super) stored: Range<usize>,
    pub(super) plain_len: usize,
    /// Where the record begins in the plain bytes of the block.
    pub(super) record_start: usize,
}

impl BlockLocation {
    pub(super) fn is_compressed(&self) -> bool {
        self.stored.len() < self.plain_len
    }
}

impl BlockIndex {
    /// Reads the index at the end of a file. Returns `None` if the file does not end with one.
    pub(super) fn read(map: &FileMap) -> io::Result<Option<Self>> {
        let end = map.len();
        let last = map.read(end.saturating_sub(INDEX_ENTRY_BYTES)..end)?;
        let Some(last) = last.and_then(|bytes| bytes.first_chunk().copied()) else {
            return Ok(None);
        };
        let start = IndexEntry::decode(last).file_offset as usize + BLOCK_HEAD_BYTES;
        let is_plausible =
            |len: usize| len <= INDEX_BYTES_MAX && len.is_multiple_of(INDEX_ENTRY_BYTES);
        if !end.checked_sub(start).is_some_and(is_plausible) {
            return Ok(None);
        }
        Ok(map.read(start..end)?.map(|bytes| {
            Self(bytes.as_chunks().0.iter().copied().map(IndexEntry::decode).collect())
        }))
    }

    /// Finds the block that contains a plain offset.
    pub(super) fn find(&self, plain_offset: u32) -> Option<BlockLocation> {
        let after = self.0.partition_point(|entry| entry.plain_offset <= plain_offset);
        let start = self.0.get(after.checked_sub(1)?)?;
        let end = self.0.get(after)?;
        Some(BlockLocation {
            stored: start.file_offset as usize + BLOCK_HEAD_BYTES..end.file_offset as usize,
            plain_len: end.plain_offset.checked_sub(start.plain_offset)? as usize,
            record_start: plain_offset.checked_sub(start.plain_offset)? as usize,
        })
    }
}

/// The plain length of all blocks of a file that has `size` bytes. Returns `None` unless the end of
/// the index agrees with the head of the last block.
pub(super) fn read_plain_len(file: &dyn FileHandle, size: u64) -> Option<u32> {
    let entry = |from_end: u64| {
        read_array(file, size.checked_sub(from_end * INDEX_ENTRY_BYTES as u64)?)
            .map(IndexEntry::decode)
    };
    let last_block = entry(2)?;
    let end = entry(1)?;
    let len_at = |offset: u64| {
        read_array(file, u64::from(last_block.file_offset) + offset)
            .map(|len| u32::from_le_bytes(len) as usize)
    };
    (last_block.after(len_at(0)?, len_at(4)?) == end).then_some(end.plain_offset)
}

/// Whether a file of `size` bytes still has its original length. Both the index and the chain of
/// block heads give that length. One of them is enough, so a flipped bit is not taken for a cut.
pub(super) fn has_whole_length(file: &dyn FileHandle, size: u64) -> bool {
    let head_bytes = BLOCK_HEAD_BYTES as u64;
    let entry_bytes = INDEX_ENTRY_BYTES as u64;
    let entry_at = |offset| read_array(file, offset).map(IndexEntry::decode);
    let end = size.checked_sub(entry_bytes).and_then(entry_at);
    let first = end.and_then(|end| entry_at(u64::from(end.file_offset) + head_bytes));
    if first == Some(IndexEntry::FIRST) {
        return true;
    }
    let mut offset = HEADER_BYTES as u64;
    let mut index_bytes = 0;
    while let Some(stored_len) = read_array(file, offset).map(u32::from_le_bytes) {
        offset += head_bytes + u64::from(stored_len);
        index_bytes += entry_bytes;
        if stored_len == 0 {
            return offset + index_bytes == size;
        }
    }
    false
}

/// Reads `N` bytes at `offset`. Returns `None` if the file is too short or the read fails.
pub(super) fn read_array<const N: usize>(file: &dyn FileHandle, offset: u64) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    (file.read_at(&mut bytes, offset).ok()? == N).then_some(bytes)
}

/// Returns the plain bytes of a compressed block; `None` if it is damaged.
pub(super) fn decompress(
    stored: &[u8],
    plain_len: usize,
    allocate: fn(usize) -> BytesMut,
) -> Option<Bytes> {
    if plain_len > PLAIN_BYTES_MAX {
        return None;
    }
    let mut plain = allocate(plain_len);
    plain.resize(plain_len, 0);
    let len = lz4_flex::block::decompress_into(stored, &mut plain).ok()?;
    (len == plain_len).then(|| plain.freeze())
}

/// The buffer that the read of a record needs. A large record keeps the buffer of its whole block.
pub(crate) fn measure_read_buffer(record_len: usize) -> usize {
    if record_len < BODY_BLOCK_BYTES {
        return record_len;
    }
    BODY_BLOCK_BYTES + format::RECORD_HEAD_BYTES + record_len
}

/// Verifies all that follows the header. Returns the first fault, if any.
pub(super) fn find_damage(input: &mut dyn Read) -> io::Result<Option<Damage>> {
    let mut next = IndexEntry::FIRST;
    let mut index = Vec::new();
    loop {
        let offset = u64::from(next.file_offset);
        next.encode(&mut index);
        let head = format::read_up_to(input, BLOCK_HEAD_BYTES)?;
        let &[stored_len, plain_len, crc] = head.as_chunks().0 else {
            return Ok(Some((offset, "the head of a block is cut off")));
        };
        if head == [0; BLOCK_HEAD_BYTES] {
            let is_intact = format::read_up_to(input, index.len() + 1)? == index;
            return Ok((!is_intact).then_some((offset, WRONG_INDEX)));
        }
        let [stored_len, plain_len] =
            [stored_len, plain_len].map(|len| u32::from_le_bytes(len) as usize);
        let stored = format::read_up_to(input, stored_len.min(PLAIN_BYTES_MAX))?;
        let plain = match stored {
            _ if crc32fast::hash(&stored).to_le_bytes() != crc => None,
            _ if stored_len < plain_len => {
                decompress(&stored, plain_len, BytesMut::with_capacity).map(Vec::from)
            }
            stored => Some(stored),
        };
        let Some(plain) = plain.filter(|plain| plain.len() == plain_len) else {
            return Ok(Some((offset, WRONG_BLOCK)));
        };
        if let Some((_, reason)) = format::find_damaged_record(&mut &plain[..])? {
            return Ok(Some((offset, reason)));
        }
        next = next.after(stored_len, plain_len);
    }
}
