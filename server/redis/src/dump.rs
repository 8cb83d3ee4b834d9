//! The payloads of `DUMP` and `RESTORE`: one value in the format of Redis's RDB files.
//!
//! | bytes | content |
//! |---|---|
//! | 1 | the type and its encoding |
//! | any | the value |
//! | 2 | the RDB version, little-endian |
//! | 8 | the CRC-64 (Jones) of all that precedes it, little-endian |

mod packed;
mod reader;
#[cfg(test)]
mod tests;

use bytes::{BufMut as _, Bytes};
use switchboard_engine::SortedSet;

use self::{
    packed::DumpElements,
    reader::{DumpReader, parse_score},
};
use crate::RespError;

/// The version of Redis 5. A server refuses versions above its own.
const RDB_VERSION: u16 = 9;

const STRING: u8 = 0;
const SET: u8 = 2;
const SORTED_SET_TEXT: u8 = 3;
const HASH: u8 = 4;
const SORTED_SET: u8 = 5;
const SET_INTSET: u8 = 11;
const SORTED_SET_ZIPLIST: u8 = 12;
const HASH_ZIPLIST: u8 = 13;
const HASH_LISTPACK: u8 = 16;
const SORTED_SET_LISTPACK: u8 = 17;
const SET_LISTPACK: u8 = 20;

const WRONG_CHECKSUM: RespError =
    RespError::fixed("ERR DUMP payload version or checksum are wrong");
const BAD_FORMAT: RespError = RespError::fixed("ERR Bad data format");
const TOO_LARGE: RespError = RespError::fixed("ERR the value in the DUMP payload is too large");

/// A value of one of the types that the store offers.
#[derive(Clone, Debug, PartialEq)]
pub enum DumpedValue {
    /// Any bytes.
    String(Bytes),
    /// The names and values of at least one field. The names differ.
    Hash(Vec<(Bytes, Bytes)>),
    /// At least one member. The members differ.
    Set(Vec<Bytes>),
    /// At least one member, each with its score. The members differ, and no score is NaN.
    SortedSet(Vec<(Bytes, f64)>),
}

impl DumpedValue {
    /// Makes a payload that Valkey and every Redis since version 5 restore.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut payload = Vec::new();
        match self {
            Self::String(data) => {
                payload.push(STRING);
                put_string(&mut payload, data);
            }
            Self::Hash(fields) => {
                payload.push(HASH);
                put_length(&mut payload, fields.len());
                for (name, value) in fields {
                    put_string(&mut payload, name);
                    put_string(&mut payload, value);
                }
            }
            Self::Set(members) => {
                payload.push(SET);
                put_length(&mut payload, members.len());
                for member in members {
                    put_string(&mut payload, member);
                }
            }
            Self::SortedSet(members) => {
                payload.push(SORTED_SET);
                put_length(&mut payload, members.len());
                for (member, score) in members {
                    put_string(&mut payload, member);
                    payload.put_f64_le(*score);
                }
            }
        }
        Self::add_trailer(payload)
    }

    /// Appends the version and the checksum to a type and its value.
    #[must_use]
    pub fn add_trailer(mut payload: Vec<u8>) -> Bytes {
        payload.put_u16_le(RDB_VERSION);
        payload.put_u64_le(crc64(&payload));
        payload.into()
    }

    /// Reads a payload of Redis or Valkey. Every RDB version is accepted, because both give a new
    /// encoding a new type number.
    ///
    /// `bytes_max` limits the size of the value. Each name, value, member and score counts 8 bytes
    /// more than its length. A score has 8 bytes.
    ///
    /// # Errors
    /// If the payload is damaged, has another type, or has a larger value.
    pub fn decode(payload: &[u8], bytes_max: usize) -> Result<Self, RespError> {
        let (checked, checksum) = payload.split_last_chunk().ok_or(WRONG_CHECKSUM)?;
        let (body, _version) = checked.split_last_chunk::<2>().ok_or(WRONG_CHECKSUM)?;
        if crc64(checked) != u64::from_le_bytes(*checksum) {
            return Err(WRONG_CHECKSUM);
        }
        let mut reader = DumpReader::new(body);
        let value = match reader.byte()? {
            STRING => Self::String(reader.string(bytes_max)?.into_owned().into()),
            encoding @ (HASH | HASH_ZIPLIST | HASH_LISTPACK) => {
                Self::Hash(read_elements(&mut reader, encoding, bytes_max)?.into_fields()?)
            }
            encoding @ (SET | SET_INTSET | SET_LISTPACK) => {
                Self::Set(read_elements(&mut reader, encoding, bytes_max)?.into_members()?)
            }
            encoding
            @ (SORTED_SET | SORTED_SET_TEXT | SORTED_SET_ZIPLIST | SORTED_SET_LISTPACK) => {
                Self::SortedSet(read_sorted_set(&mut reader, encoding, bytes_max)?)
            }
            other => return Err(refuse_type(other)),
        };
        reader.finish()?;
        Ok(value)
    }
}

fn read_elements(
    reader: &mut DumpReader<'_>,
    encoding: u8,
    bytes_max: usize,
) -> Result<DumpElements, RespError> {
    let mut elements = DumpElements::new(bytes_max);
    // The framing of a packed element is less than twice the overhead that the element counts.
    let packed_bytes_max = bytes_max.saturating_mul(2).saturating_add(packed::FRAME_BYTES_MAX);
    match encoding {
        SET_INTSET => packed::read_intset(&reader.string(packed_bytes_max)?, &mut elements)?,
        HASH_ZIPLIST | SORTED_SET_ZIPLIST => {
            packed::read_ziplist(&reader.string(packed_bytes_max)?, &mut elements)?
        }
        HASH_LISTPACK | SET_LISTPACK | SORTED_SET_LISTPACK => {
            packed::read_listpack(&reader.string(packed_bytes_max)?, &mut elements)?;
        }
        _ => {
            let strings_per_item = if encoding == HASH { 2 } else { 1 };
            for _ in 0..reader.length()?.saturating_mul(strings_per_item) {
                elements.push(&reader.string(bytes_max)?)?;
            }
        }
    }
    Ok(elements)
}

fn read_sorted_set(
    reader: &mut DumpReader<'_>,
    encoding: u8,
    bytes_max: usize,
) -> Result<Vec<(Bytes, f64)>, RespError> {
    let mut elements = DumpElements::new(bytes_max);
    if matches!(encoding, SORTED_SET | SORTED_SET_TEXT) {
        for _ in 0..reader.length()? {
            elements.push(&reader.string(bytes_max)?)?;
            match encoding {
                SORTED_SET => elements.push(reader.take(size_of::<f64>())?)?,
                _ => elements.push(&reader.text_score()?.to_le_bytes())?,
            }
        }
    } else {
        for (member, score) in read_elements(reader, encoding, bytes_max)?.into_fields()? {
            elements.push(&member)?;
            elements.push(&parse_score(&score)?.to_le_bytes())?;
        }
    }
    let decode = |(member, score): (Bytes, Bytes)| {
        Ok((member, SortedSet::decode_score(&score).ok_or(BAD_FORMAT)?))
    };
    elements.into_fields()?.into_iter().map(decode).collect()
}

fn refuse_type(encoding: u8) -> RespError {
    let name = match encoding {
        1 | 10 | 14 | 18 => "a list",
        6 | 7 => "the type of a module",
        15 | 19 | 21 | 26 | 27 => "a stream",
        22..=25 => "a hash whose fields have lifetimes",
        _ => return BAD_FORMAT,
    };
    RespError::new(format!("ERR the DUMP payload has {name}, which Switchboard does not offer"))
}

fn put_length(payload: &mut Vec<u8>, length: usize) {
    match length as u64 {
        length @ ..0x40 => payload.put_u8(length as u8),
        length @ ..0x4000 => payload.put_u16(0x4000 | length as u16),
        length @ ..=0xffff_ffff => payload.put_uint((0x80 << 32) | length, 5),
        length => {
            payload.put_u8(0x81);
            payload.put_u64(length);
        }
    }
}

fn put_string(payload: &mut Vec<u8>, data: &[u8]) {
    put_length(payload, data.len());
    payload.put_slice(data);
}

fn crc64(bytes: &[u8]) -> u64 {
    const REFLECTED_POLYNOMIAL: u64 = 0x95ac_9329_ac4b_c9b5;
    static TABLE: [u64; 256] = {
        let mut table = [0; 256];
        let mut index = 0;
        while index < table.len() {
            let mut crc = index as u64;
            let mut bit = 0;
            while bit < 8 {
                crc = (crc >> 1) ^ ((crc & 1) * REFLECTED_POLYNOMIAL);
                bit += 1;
            }
            table[index] = crc;
            index += 1;
        }
        table
    };
    bytes.iter().fold(0, |crc, byte| TABLE[usize::from(crc as u8 ^ byte)] ^ (crc >> 8))
}
