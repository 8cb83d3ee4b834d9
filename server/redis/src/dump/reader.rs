//! The numbers and strings of the RDB format. No declared length causes an allocation.

use std::borrow::Cow;

use super::{BAD_FORMAT, TOO_LARGE};
use crate::RespError;

/// The unread rest of a payload, or of a packed list in it.
pub(super) struct DumpReader<'a>(&'a [u8]);

impl<'a> DumpReader<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    pub(super) fn bytes_left(&self) -> usize {
        self.0.len()
    }

    /// Fails if bytes are left.
    pub(super) fn finish(&self) -> Result<(), RespError> {
        if self.0.is_empty() { Ok(()) } else { Err(BAD_FORMAT) }
    }

    pub(super) fn take(&mut self, length: usize) -> Result<&'a [u8], RespError> {
        self.0.split_off(..length).ok_or(BAD_FORMAT)
    }

    pub(super) fn byte(&mut self) -> Result<u8, RespError> {
        self.0.split_off_first().copied().ok_or(BAD_FORMAT)
    }

    /// Reads `width` bytes as the lower digits of a number that begins with `high`.
    pub(super) fn big_endian(&mut self, high: u8, width: usize) -> Result<usize, RespError> {
        let digits = self.take(width)?.iter();
        let number = digits.fold(u64::from(high), |sum, digit| (sum << 8) | u64::from(*digit));
        usize::try_from(number).map_err(|_| BAD_FORMAT)
    }

    /// Reads an unsigned number of up to 4 bytes.
    pub(super) fn little_endian(&mut self, width: usize) -> Result<usize, RespError> {
        let digits = self.take(width)?.iter().rev();
        Ok(digits.fold(0, |sum, digit| (sum << 8) | usize::from(*digit)))
    }

    /// Reads a little-endian number of 1 to 8 bytes in two's complement.
    pub(super) fn signed(&mut self, width: usize) -> Result<i64, RespError> {
        let mut bytes = [0; 8];
        bytes[8 - width..].copy_from_slice(self.take(width)?);
        Ok(i64::from_le_bytes(bytes) >> (64 - 8 * width))
    }

    pub(super) fn length(&mut self) -> Result<usize, RespError> {
        let first = self.byte()?;
        self.length_after(first)
    }

    fn length_after(&mut self, first: u8) -> Result<usize, RespError> {
        match first {
            0x00..=0x3f => Ok(first.into()),
            0x40..=0x7f => self.big_endian(first & 0x3f, 1),
            0x80 => self.big_endian(0, 4),
            0x81 => self.big_endian(0, 8),
            _ => Err(BAD_FORMAT),
        }
    }

    /// A score of Redis 3: its length and its text, or one of three lengths that stand for a value.
    pub(super) fn text_score(&mut self) -> Result<f64, RespError> {
        match self.byte()? {
            253 => Ok(f64::NAN),
            254 => Ok(f64::INFINITY),
            255 => Ok(f64::NEG_INFINITY),
            length => parse_score(self.take(length.into())?),
        }
    }

    /// Reads a string that is stored as it is, as a number, or compressed.
    pub(super) fn string(&mut self, bytes_max: usize) -> Result<Cow<'a, [u8]>, RespError> {
        let string = match self.byte()? {
            first @ 0xc0..=0xc2 => self.signed(1 << (first & 3))?.to_string().into_bytes().into(),
            0xc3 => {
                let compressed_length = self.length()?;
                let length = self.length()?;
                let compressed = self.take(compressed_length)?;
                if length > bytes_max {
                    return Err(TOO_LARGE);
                }
                decompress_lzf(compressed, length)?.into()
            }
            first => {
                let length = self.length_after(first)?;
                Cow::Borrowed(self.take(length)?)
            }
        };
        if string.len() > bytes_max { Err(TOO_LARGE) } else { Ok(string) }
    }
}

pub(super) fn parse_score(text: &[u8]) -> Result<f64, RespError> {
    str::from_utf8(text).ok().and_then(|text| text.parse().ok()).ok_or(BAD_FORMAT)
}

/// Stops within one instruction, which writes up to 264 bytes, when the output exceeds `length`.
fn decompress_lzf(compressed: &[u8], length: usize) -> Result<Vec<u8>, RespError> {
    let mut reader = DumpReader::new(compressed);
    let mut output = Vec::new();
    while reader.bytes_left() > 0 && output.len() <= length {
        let control = reader.byte()?;
        let count = match usize::from(control >> 5) {
            0 => {
                output.extend_from_slice(reader.take(usize::from(control) + 1)?);
                continue;
            }
            7 => 9 + usize::from(reader.byte()?),
            short => 2 + short,
        };
        let distance = reader.big_endian(control & 0x1f, 1)? + 1;
        let start = output.len().checked_sub(distance).ok_or(BAD_FORMAT)?;
        // The repeated bytes may overlap those that are being written.
        for index in start..start + count {
            output.push(output[index]);
        }
    }
    if output.len() == length { Ok(output) } else { Err(BAD_FORMAT) }
}
