//! The compact encodings in which Redis keeps small hashes, sets and sorted sets, each inside one string.

use std::ops::Range;

use bytes::Bytes;

use super::{BAD_FORMAT, TOO_LARGE, reader::DumpReader};
use crate::RespError;

/// The header and the end mark of a ziplist. Those of the other encodings are shorter.
pub(super) const FRAME_BYTES_MAX: usize = 11;

const END_MARK: u8 = 0xff;
/// In a header, this count means that there are too many elements to count.
const UNKNOWN_COUNT: usize = 0xffff;

/// What an element counts beside its length, so that empty ones also reach the limit.
const ELEMENT_OVERHEAD_BYTES: usize = 8;

/// Collects the strings of a hash, a set or a sorted set within a limit of memory.
///
/// The members of a set, or names and their values in turns.
pub(super) struct DumpElements {
    /// All elements in one allocation.
    data: Vec<u8>,
    ends: Vec<usize>,
    bytes_left: usize,
}

impl DumpElements {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { data: Vec::new(), ends: Vec::new(), bytes_left: bytes_max }
    }

    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    pub(super) fn push(&mut self, element: &[u8]) -> Result<(), RespError> {
        let bytes = element.len() + ELEMENT_OVERHEAD_BYTES;
        self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or(TOO_LARGE)?;
        self.data.extend_from_slice(element);
        self.ends.push(self.data.len());
        Ok(())
    }

    pub(super) fn push_number(&mut self, number: i64) -> Result<(), RespError> {
        self.push(number.to_string().as_bytes())
    }

    pub(super) fn into_members(mut self) -> Result<Vec<Bytes>, RespError> {
        self.check_items(1)?;
        let data = Bytes::from(std::mem::take(&mut self.data));
        Ok((0..self.len()).map(|index| data.slice(self.range(index))).collect())
    }

    pub(super) fn into_fields(mut self) -> Result<Vec<(Bytes, Bytes)>, RespError> {
        self.check_items(2)?;
        let data = Bytes::from(std::mem::take(&mut self.data));
        let element = |index| data.slice(self.range(index));
        Ok((0..self.len()).step_by(2).map(|index| (element(index), element(index + 1))).collect())
    }

    fn range(&self, index: usize) -> Range<usize> {
        index.checked_sub(1).map_or(0, |previous| self.ends[previous])..self.ends[index]
    }

    /// Fails unless there are items of `width` elements each, whose first elements all differ.
    fn check_items(&self, width: usize) -> Result<(), RespError> {
        let mut names: Vec<&[u8]> =
            (0..self.len()).step_by(width).map(|index| &self.data[self.range(index)]).collect();
        names.sort_unstable();
        let has_duplicate = names.windows(2).any(|pair| pair[0] == pair[1]);
        if names.is_empty() || has_duplicate || !self.len().is_multiple_of(width) {
            return Err(BAD_FORMAT);
        }
        Ok(())
    }
}

/// A set of numbers that all have the same width.
pub(super) fn read_intset(bytes: &[u8], elements: &mut DumpElements) -> Result<(), RespError> {
    let mut reader = DumpReader::new(bytes);
    let width = reader.little_endian(4)?;
    let count = reader.little_endian(4)?;
    check(matches!(width, 2 | 4 | 8))?;
    for _ in 0..count {
        elements.push_number(reader.signed(width)?)?;
    }
    reader.finish()
}

/// The list of Redis 5 and 6. Each element begins with the size of the one before it.
pub(super) fn read_ziplist(bytes: &[u8], elements: &mut DumpElements) -> Result<(), RespError> {
    let mut reader = DumpReader::new(bytes);
    check(reader.little_endian(4)? == bytes.len())?;
    let _last_offset = reader.take(4)?;
    let count = reader.little_endian(2)?;
    let mut previous_size = 0;
    loop {
        let left_before = reader.bytes_left();
        match reader.byte()? {
            END_MARK => return check_end(&reader, count, elements),
            0xfe => check(reader.little_endian(4)? == previous_size)?,
            size => check(usize::from(size) == previous_size)?,
        }
        match reader.byte()? {
            first @ 0x00..=0x80 => {
                let width = [0, 1, 4][usize::from(first >> 6)];
                let length = reader.big_endian(first & 0x3f, width)?;
                elements.push(reader.take(length)?)?;
            }
            0xfe => elements.push_number(reader.signed(1)?)?,
            0xc0 => elements.push_number(reader.signed(2)?)?,
            0xf0 => elements.push_number(reader.signed(3)?)?,
            0xd0 => elements.push_number(reader.signed(4)?)?,
            0xe0 => elements.push_number(reader.signed(8)?)?,
            first @ 0xf1..=0xfd => elements.push_number((first - 0xf1).into())?,
            _ => return Err(BAD_FORMAT),
        }
        previous_size = left_before - reader.bytes_left();
    }
}

/// The list of Redis 7 and later, and of Valkey. Each element ends with its own size.
pub(super) fn read_listpack(bytes: &[u8], elements: &mut DumpElements) -> Result<(), RespError> {
    let mut reader = DumpReader::new(bytes);
    check(reader.little_endian(4)? == bytes.len())?;
    let count = reader.little_endian(2)?;
    loop {
        let left_before = reader.bytes_left();
        match reader.byte()? {
            first @ 0x00..=0x7f => elements.push_number(first.into())?,
            first @ 0x80..=0xbf => elements.push(reader.take((first & 0x3f).into())?)?,
            first @ 0xc0..=0xdf => {
                // The number has 13 bits, and the shifts extend its sign.
                let number = (i16::from_be_bytes([first, reader.byte()?]) << 3) >> 3;
                elements.push_number(number.into())?;
            }
            first @ 0xe0..=0xef => {
                let length = reader.big_endian(first & 0x0f, 1)?;
                elements.push(reader.take(length)?)?;
            }
            0xf0 => {
                let length = reader.little_endian(4)?;
                elements.push(reader.take(length)?)?;
            }
            0xf1 => elements.push_number(reader.signed(2)?)?,
            0xf2 => elements.push_number(reader.signed(3)?)?,
            0xf3 => elements.push_number(reader.signed(4)?)?,
            0xf4 => elements.push_number(reader.signed(8)?)?,
            END_MARK => return check_end(&reader, count, elements),
            _ => return Err(BAD_FORMAT),
        }
        let size = left_before - reader.bytes_left();
        check_listpack_size(&mut reader, size)?;
    }
}

/// Reads up to five digits of 7 bits. The first may be 0, so the size does not give their number.
fn check_listpack_size(reader: &mut DumpReader<'_>, size: usize) -> Result<(), RespError> {
    let mut declared = 0;
    for position in 0..5 {
        let digit = reader.byte()?;
        check((digit >= 0x80) == (position > 0))?;
        declared = (declared << 7) | u64::from(digit & 0x7f);
        if declared == size as u64 {
            return Ok(());
        }
    }
    Err(BAD_FORMAT)
}

fn check_end(
    reader: &DumpReader<'_>,
    count: usize,
    elements: &DumpElements,
) -> Result<(), RespError> {
    check(count == UNKNOWN_COUNT || count == elements.len())?;
    reader.finish()
}

fn check(is_valid: bool) -> Result<(), RespError> {
    if is_valid { Ok(()) } else { Err(BAD_FORMAT) }
}
