//! Varints and byte strings for data that stays in memory. Unlike `codec`, this borrows its input and
//! checks nothing.

/// A buffer that holds the data of a usual user without growing.
pub(crate) fn pack_buffer() -> Vec<u8> {
    Vec::with_capacity(512)
}

/// A position has this length from the 500,000th log entry of a shard to the 67 millionth.
const PADDED_NUMBER_BYTES: usize = 6;

#[inline]
pub(crate) fn put_number(out: &mut Vec<u8>, number: impl Into<u64>) {
    let mut rest = number.into();
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

#[inline]
pub(crate) fn take_number(packed: &mut &[u8]) -> u64 {
    let mut number = 0;
    let mut shift = 0;
    while let Some(byte) = packed.split_off_first() {
        number |= u64::from(byte & 0x7f) << shift;
        if *byte < 0x80 {
            break;
        }
        shift += 7;
    }
    number
}

pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

#[inline]
pub(crate) fn take_bytes<'a>(packed: &mut &'a [u8]) -> &'a [u8] {
    let length = take_number(packed) as usize;
    packed.split_off(..length).unwrap_or_default()
}

/// Like [`put_number`], with a minimum length. The number can then grow without moving its record.
#[inline]
pub(super) fn put_padded_number(out: &mut Vec<u8>, number: u64) {
    let low: [u8; PADDED_NUMBER_BYTES - 1] =
        std::array::from_fn(|at| (number >> (7 * at)) as u8 | 0x80);
    out.extend_from_slice(&low);
    put_number(out, number >> (7 * low.len()));
}

/// Like [`put_bytes`], for the bytes that `pack` makes of `value`. No value gives no bytes.
#[inline]
pub(crate) fn put_field<T>(
    out: &mut Vec<u8>,
    value: Option<&T>,
    pack: impl FnOnce(&mut Vec<u8>, &T),
) {
    // Nearly every length takes one byte, so the content is packed in place.
    let start = out.len();
    out.push(0);
    if let Some(value) = value {
        pack(out, value);
    }
    let len = out.len() - start - 1;
    if len < 0x80 {
        out[start] = len as u8;
    } else {
        let content = out.split_off(start + 1);
        out.truncate(start);
        put_bytes(out, &content);
    }
}

/// Replaces the next number without changing its length. Returns false if `number` was cut off.
#[inline]
pub(super) fn overwrite_number(packed: &mut &mut [u8], number: u64) -> bool {
    let mut rest = number;
    while let Some(byte) = packed.split_off_first_mut() {
        let continues = *byte & 0x80;
        *byte = rest as u8 & 0x7f | continues;
        rest >>= 7;
        if continues == 0 {
            break;
        }
    }
    rest == 0
}

pub(super) fn take_u32(packed: &mut &[u8]) -> u32 {
    let bytes = packed.split_off(..size_of::<u32>()).and_then(<[u8]>::first_chunk);
    bytes.map_or(0, |bytes| u32::from_le_bytes(*bytes))
}
