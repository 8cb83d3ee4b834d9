//! Bounds-checked reading and writing of little-endian fields.
//!
//! The bytes may come from a disk or a peer. Invalid bytes cause an error and never a panic. No
//! read allocates more memory than the input has bytes.

use std::ops::Range;

use bytes::{BufMut, Bytes, BytesMut};
use thiserror::Error;

use crate::redacted::redacted_debug;

/// Why bytes could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum DecodeError {
    /// A field reaches past the end.
    #[error("truncated: the field at byte {at} reaches past the end")]
    CutOff {
        /// Offset at which the field begins.
        at: usize,
    },
    /// A format version that this build cannot read.
    #[error("unsupported format version {found} of {what}: this build reads up to version {known}")]
    Version {
        /// What was decoded.
        what: &'static str,
        /// The version in the bytes.
        found: u8,
        /// The newest version that this build reads.
        known: u8,
    },
    /// A tag that this build does not know.
    #[error("unknown {what} {tag} at byte {at}")]
    Tag {
        /// What the tag selects.
        what: &'static str,
        /// The tag in the bytes.
        tag: u8,
        /// Offset of the tag.
        at: usize,
    },
    /// A value outside its valid range.
    #[error("{what} out of range at byte {at}")]
    Range {
        /// The field.
        what: &'static str,
        /// Offset at which the field starts or ends.
        at: usize,
    },
    /// Bytes after the last field.
    #[error("{left} unexpected bytes at byte {at}, after the last field")]
    LeftOver {
        /// Offset of the first unexpected byte.
        at: usize,
        /// Number of bytes.
        left: usize,
    },
}

/// Length of the longest varint.
pub const VARINT_BYTES_MAX: usize = 10;

/// Reads fields one after another. The [`Bytes`] that it returns share memory with the input.
#[derive(Clone)]
pub struct ByteReader {
    bytes: Bytes,
    offset: usize,
}

redacted_debug!(ByteReader { offset } redacted { bytes });

impl ByteReader {
    /// Creates a reader positioned at the start of `bytes`.
    pub fn new(bytes: Bytes) -> Self {
        Self { bytes, offset: 0 }
    }

    /// Offset of the next field.
    pub fn offset(&self) -> usize {
        self.offset
    }

    /// Number of bytes not yet read.
    pub fn remaining(&self) -> usize {
        self.bytes.len().saturating_sub(self.offset)
    }

    /// The bytes that are not read yet. Unlike [`Self::bytes`], it counts no further reference.
    pub(crate) fn into_rest(mut self) -> Bytes {
        bytes::Buf::advance(&mut self.bytes, self.offset);
        self.bytes
    }

    fn advance(&mut self, len: usize) -> Result<Range<usize>, DecodeError> {
        let end = self.offset.checked_add(len).filter(|end| *end <= self.bytes.len());
        let end = end.ok_or(DecodeError::CutOff { at: self.offset })?;
        let range = self.offset..end;
        self.offset = end;
        Ok(range)
    }

    /// Reads `N` bytes.
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let range = self.advance(N)?;
        let mut out = [0; N];
        out.copy_from_slice(self.bytes.get(range).unwrap_or(&[0; N]));
        Ok(out)
    }

    /// Reads one byte.
    pub fn u8(&mut self) -> Result<u8, DecodeError> {
        Ok(u8::from_le_bytes(self.array()?))
    }

    /// Reads a `u16`.
    pub fn u16(&mut self) -> Result<u16, DecodeError> {
        Ok(u16::from_le_bytes(self.array()?))
    }

    /// Reads a `u32`.
    pub fn u32(&mut self) -> Result<u32, DecodeError> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    /// Reads a `u64`.
    pub fn u64(&mut self) -> Result<u64, DecodeError> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    /// Reads a byte that must be 0 or 1.
    pub fn bool(&mut self, what: &'static str) -> Result<bool, DecodeError> {
        let at = self.offset;
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            tag => Err(DecodeError::Tag { what, tag, at }),
        }
    }

    /// Reads a format version, and fails if it differs from `known`.
    pub fn version(&mut self, what: &'static str, known: u8) -> Result<(), DecodeError> {
        match self.u8()? {
            found if found == known => Ok(()),
            found => Err(DecodeError::Version { what, found, known }),
        }
    }

    /// Reads an item count, encoded as a `u32`. Each item that follows takes at least
    /// `item_bytes_min` bytes.
    ///
    /// Fails if the remaining bytes cannot hold this many items. So it is safe to allocate memory
    /// for all items.
    pub fn count(&mut self, item_bytes_min: usize) -> Result<usize, DecodeError> {
        let at = self.offset;
        let count = u64::from(self.u32()?);
        self.check_count(at, count, item_bytes_min)
    }

    /// Like [`Self::count`], but for a count that is encoded as a varint.
    pub fn varint_count(&mut self, item_bytes_min: usize) -> Result<usize, DecodeError> {
        let at = self.offset;
        let count = self.varint()?;
        self.check_count(at, count, item_bytes_min)
    }

    /// Reads a count, and then that many items of at least `item_bytes_min` each.
    pub fn list<T>(
        &mut self,
        item_bytes_min: usize,
        read: impl Fn(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        (0..self.count(item_bytes_min)?).map(|_| read(self)).collect()
    }

    /// Reads what [`put_strings`] has written.
    pub fn strings(&mut self, what: &'static str, max: usize) -> Result<Vec<String>, DecodeError> {
        self.list(2, |reader| reader.string(what, max))
    }

    /// Reads a flag, and then a value if the flag is set.
    pub fn optional<T>(
        &mut self,
        what: &'static str,
        read: impl FnOnce(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, DecodeError> {
        self.bool(what)?.then(|| read(self)).transpose()
    }

    pub(crate) fn varints<const N: usize>(&mut self) -> Result<[u64; N], DecodeError> {
        let mut values = [0; N];
        for value in &mut values {
            *value = self.varint()?;
        }
        Ok(values)
    }

    fn check_count(
        &self,
        at: usize,
        count: u64,
        item_bytes_min: usize,
    ) -> Result<usize, DecodeError> {
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        if count.saturating_mul(item_bytes_min.max(1)) > self.remaining() {
            return Err(DecodeError::CutOff { at });
        }
        Ok(count)
    }

    /// Reads a varint: groups of 7 bits, the lowest first.
    ///
    /// Only the shortest encoding of a number is valid, so equal numbers have equal bytes.
    pub fn varint(&mut self) -> Result<u64, DecodeError> {
        let at = self.offset;
        let mut value = 0_u64;
        for shift in (0..VARINT_BYTES_MAX as u32).map(|byte| byte * 7) {
            let byte = self.u8()?;
            let bits = u64::from(byte & 0x7F);
            let overflows = (bits << shift) >> shift != bits;
            let is_padding = byte == 0 && shift > 0;
            if overflows || is_padding {
                break;
            }
            value |= bits << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(DecodeError::Range { what: "varint", at })
    }

    /// Reads a varint that must fit a `u16`.
    pub fn varint_u16(&mut self, what: &'static str) -> Result<u16, DecodeError> {
        let value = self.varint()?;
        u16::try_from(value).map_err(|_| DecodeError::Range { what, at: self.offset })
    }

    /// Like [`Self::bytes`], but does not count a reference, which threads would contend for.
    pub(crate) fn slice(&mut self, len: usize) -> Result<&[u8], DecodeError> {
        let range = self.advance(len)?;
        Ok(self.bytes.get(range).unwrap_or_default())
    }

    /// Reads `len` bytes.
    pub fn bytes(&mut self, len: usize) -> Result<Bytes, DecodeError> {
        let range = self.advance(len)?;
        Ok(self.bytes.slice(range))
    }

    /// Reads a byte string with a `u8` length prefix.
    pub fn bytes_with_u8_len(&mut self) -> Result<Bytes, DecodeError> {
        let range = self.range_with_u8_len()?;
        Ok(self.bytes.slice(range))
    }

    /// Skips a byte string with a `u8` length prefix, and returns the string's range in the input.
    pub fn range_with_u8_len(&mut self) -> Result<Range<usize>, DecodeError> {
        let len = self.u8()?;
        self.advance(usize::from(len))
    }

    /// Reads a byte string with a `u16` length prefix. Fails if the length exceeds `max`.
    pub fn bytes_with_u16_len(
        &mut self,
        what: &'static str,
        max: usize,
    ) -> Result<Bytes, DecodeError> {
        let len = usize::from(self.u16()?);
        if len > max {
            return Err(DecodeError::Range { what, at: self.offset });
        }
        self.bytes(len)
    }

    /// Reads a UTF-8 string with a `u16` length prefix. Fails if it is longer than `max` bytes.
    pub fn string(&mut self, what: &'static str, max: usize) -> Result<String, DecodeError> {
        let bytes = self.bytes_with_u16_len(what, max)?;
        let text = std::str::from_utf8(&bytes);
        text.map(str::to_owned).map_err(|_| DecodeError::Range { what, at: self.offset })
    }

    /// Fails if unread bytes remain.
    pub fn expect_end(&self) -> Result<(), DecodeError> {
        match self.remaining() {
            0 => Ok(()),
            left => Err(DecodeError::LeftOver { at: self.offset, left }),
        }
    }
}

/// Appends a varint: groups of 7 bits, the lowest first.
pub fn put_varint(out: &mut BytesMut, mut value: u64) {
    while value >= 0x80 {
        out.put_u8((value & 0x7F) as u8 | 0x80);
        value >>= 7;
    }
    out.put_u8(value as u8);
}

/// Number of bytes that [`put_varint`] appends, 1 to 10.
pub const fn varint_len(value: u64) -> usize {
    let bits = u64::BITS - (value | 1).leading_zeros();
    bits.div_ceil(7) as usize
}

/// Appends the length as a `u8`, then the bytes. The caller has checked that the length fits.
pub fn put_bytes_with_u8_len(out: &mut BytesMut, bytes: &[u8]) {
    debug_assert!(bytes.len() <= usize::from(u8::MAX));
    let len = u8::try_from(bytes.len()).unwrap_or(u8::MAX);
    out.put_u8(len);
    out.put_slice(bytes.get(..usize::from(len)).unwrap_or(bytes));
}

/// Appends the length as a `u16`, then the bytes. The caller has checked that the length fits.
pub fn put_bytes_with_u16_len(out: &mut BytesMut, bytes: &[u8]) {
    debug_assert!(bytes.len() <= usize::from(u16::MAX));
    let len = u16::try_from(bytes.len()).unwrap_or(u16::MAX);
    out.put_u16_le(len);
    out.put_slice(bytes.get(..usize::from(len)).unwrap_or(bytes));
}

/// Appends a count as a `u32`. The caller has checked that it fits.
pub fn put_count(out: &mut BytesMut, count: usize) {
    debug_assert!(u32::try_from(count).is_ok());
    out.put_u32_le(u32::try_from(count).unwrap_or(u32::MAX));
}

/// Appends a count, and each text with a length of 16 bits.
pub fn put_strings(out: &mut BytesMut, texts: &[String]) {
    put_count(out, texts.len());
    for text in texts {
        put_bytes_with_u16_len(out, text.as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn varint_round_trips_with_the_predicted_length(value: u64, shift in 0_u32..64) {
            let value = value >> shift;
            let mut out = BytesMut::new();
            put_varint(&mut out, value);
            prop_assert_eq!(out.len(), varint_len(value));
            let mut reader = ByteReader::new(out.freeze());
            prop_assert_eq!(reader.varint(), Ok(value));
            prop_assert_eq!(reader.remaining(), 0);
        }
    }

    #[test]
    fn varint_accepts_only_the_shortest_encoding() {
        for invalid in [&[0x80, 0][..], &[0xFF, 0], &[0xFF; 10], &[0x80; 11]] {
            assert!(
                ByteReader::new(Bytes::copy_from_slice(invalid)).varint().is_err(),
                "{invalid:?}"
            );
        }
        let mut ten_bytes = [0xFF; 10];
        ten_bytes[9] = 1;
        assert_eq!(ByteReader::new(Bytes::copy_from_slice(&ten_bytes)).varint(), Ok(u64::MAX));
        ten_bytes[9] = 2;
        assert!(ByteReader::new(Bytes::copy_from_slice(&ten_bytes)).varint().is_err());
    }
}
