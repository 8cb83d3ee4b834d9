//! The library `struct`, with the sizes and byte order of a little-endian machine of 64 bits.

use mlua::{Error, MultiValue, Result, Value};

use crate::lua::native::{NativeCall, NativeFunctions, push_result, single};

pub(super) const FUNCTIONS: NativeFunctions = &[("pack", pack), ("unpack", unpack), ("size", size)];

const MAX_INTEGER_BYTES: usize = 32;

#[derive(Clone, Copy, PartialEq)]
enum FieldKind {
    Signed,
    Unsigned,
    Float,
    Double,
    Padding,
    /// A string of the field's size. With size 0, the data decides.
    Characters,
    /// A string that ends with a zero byte.
    Terminated,
}

struct Field {
    kind: FieldKind,
    size: usize,
    /// The bytes that align the field.
    gap: usize,
}

/// Reads a format, such as `>Hc0`.
struct Format<'a> {
    call: &'a NativeCall<'a>,
    rest: &'a [u8],
    is_big_endian: bool,
    max_alignment: usize,
}

impl<'a> Format<'a> {
    fn new(call: &'a NativeCall<'a>, text: &'a [u8]) -> Self {
        Self { call, rest: text, is_big_endian: false, max_alignment: 1 }
    }

    /// `offset` is the end of the previous field.
    fn next_field(&mut self, offset: usize) -> Result<Option<Field>> {
        while let Some(&option) = self.rest.split_off_first() {
            self.call.run.budget.charge(1)?;
            let integer =
                if option.is_ascii_lowercase() { FieldKind::Signed } else { FieldKind::Unsigned };
            let (kind, size) = match option {
                b'b' | b'B' => (integer, 1),
                b'h' | b'H' => (integer, 2),
                b'l' | b'L' | b'T' => (integer, 8),
                b'i' | b'I' => (integer, self.integer_size()?),
                b'f' => (FieldKind::Float, 4),
                b'd' => (FieldKind::Double, 8),
                b'x' => (FieldKind::Padding, 1),
                b'c' => (FieldKind::Characters, self.number_or(1)?),
                b's' => (FieldKind::Terminated, 0),
                _ => {
                    self.apply_setting(option)?;
                    continue;
                }
            };
            let alignment =
                if kind == FieldKind::Characters { 1 } else { size.clamp(1, self.max_alignment) };
            let gap = offset.next_multiple_of(alignment) - offset;
            return Ok(Some(Field { kind, size, gap }));
        }
        Ok(None)
    }

    fn apply_setting(&mut self, option: u8) -> Result<()> {
        match option {
            b' ' => {}
            b'>' | b'<' => self.is_big_endian = option == b'>',
            b'!' => {
                let alignment = self.number_or(8)?;
                if !alignment.is_power_of_two() {
                    return Err(Error::runtime(format!(
                        "alignment {alignment} is not a power of 2"
                    )));
                }
                self.max_alignment = alignment;
            }
            _ => {
                let reason = format!("invalid format option '{}'", char::from(option));
                return Err(self.call.bad_argument(1, &reason));
            }
        }
        Ok(())
    }

    fn integer_size(&mut self) -> Result<usize> {
        match self.number_or(4)? {
            size @ ..=MAX_INTEGER_BYTES => Ok(size),
            size => Err(Error::runtime(format!(
                "integral size {size} is larger than limit of {MAX_INTEGER_BYTES}"
            ))),
        }
    }

    fn number_or(&mut self, default: usize) -> Result<usize> {
        let count = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let digits;
        (digits, self.rest) = self.rest.split_at(count);
        if digits.is_empty() {
            return Ok(default);
        }
        let number = String::from_utf8_lossy(digits).parse::<i32>();
        number.map(|number| number as usize).map_err(|_| Error::runtime("integral size overflow"))
    }

    /// Bytes beyond the eighth are zero.
    fn encode(&self, bits: u64, size: usize) -> Vec<u8> {
        let mut bytes = bits.to_le_bytes().to_vec();
        bytes.resize(size, 0);
        if self.is_big_endian {
            bytes.reverse();
        }
        bytes
    }

    fn decode(&self, bytes: &[u8]) -> u64 {
        let shift_in = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
        if self.is_big_endian {
            bytes.iter().fold(0, shift_in)
        } else {
            bytes.iter().rfold(0, shift_in)
        }
    }
}

fn pack(call: &NativeCall<'_>) -> Result<MultiValue> {
    let text = call.bytes(1)?;
    let budget = &call.run.budget;
    let mut format = Format::new(call, &text);
    let mut output = Vec::new();
    let mut position = 1;
    while let Some(Field { kind, size, gap }) = format.next_field(output.len())? {
        output.resize(output.len() + gap, 0);
        position += usize::from(kind != FieldKind::Padding);
        let bytes = match kind {
            FieldKind::Padding => vec![0],
            FieldKind::Signed | FieldKind::Unsigned => {
                let number = call.number(position)?;
                format.encode(if number < 0.0 { number as i64 as u64 } else { number as u64 }, size)
            }
            FieldKind::Float => format.encode((call.number(position)? as f32).to_bits().into(), 4),
            FieldKind::Double => format.encode(call.number(position)?.to_bits(), 8),
            FieldKind::Terminated => [&call.bytes(position)?[..], b"\0"].concat(),
            FieldKind::Characters if size == 0 => call.bytes(position)?.to_vec(),
            FieldKind::Characters => {
                let too_short = || call.bad_argument(position, "string too short");
                call.bytes(position)?.get(..size).ok_or_else(too_short)?.to_vec()
            }
        };
        budget.append(&mut output, &bytes)?;
    }
    single(call.string(&output)?)
}

/// Returns the values, and then the position after them.
fn unpack(call: &NativeCall<'_>) -> Result<MultiValue> {
    let text = call.bytes(1)?;
    let data = call.bytes(2)?;
    let too_short = || call.bad_argument(2, "data string too short");
    let mut offset = match call.integer_or(3, 1)? {
        ..1 => return Err(call.bad_argument(3, "offset must be 1 or greater")),
        position => position as usize - 1,
    };
    let mut format = Format::new(call, &text);
    let mut results = MultiValue::new();
    while let Some(Field { kind, size, gap }) = format.next_field(offset)? {
        let rest = data.get(offset + gap..).ok_or_else(too_short)?;
        let size = match kind {
            FieldKind::Characters if size == 0 => {
                let previous = call.lua.coerce_number(results.pop_back().unwrap_or_default())?;
                previous.ok_or_else(|| Error::runtime("format 'c0' needs a previous size"))?
                    as usize
            }
            FieldKind::Terminated => {
                let end = memchr::memchr(0, rest);
                end.ok_or_else(|| Error::runtime("unfinished string in data"))? + 1
            }
            _ => size,
        };
        let bytes = rest.get(..size).ok_or_else(too_short)?;
        offset += gap + size;
        let value = match kind {
            FieldKind::Padding => continue,
            FieldKind::Unsigned => Value::Number(format.decode(bytes) as f64),
            FieldKind::Signed => {
                let unused_bits = 64 - 8 * size.clamp(1, 8);
                Value::Number(((format.decode(bytes) << unused_bits) as i64 >> unused_bits) as f64)
            }
            FieldKind::Float => Value::Number(f32::from_bits(format.decode(bytes) as u32).into()),
            FieldKind::Double => Value::Number(f64::from_bits(format.decode(bytes))),
            FieldKind::Characters => call.string(bytes)?,
            FieldKind::Terminated => call.string(&bytes[..size - 1])?,
        };
        push_result(&mut results, value)?;
    }
    results.push_back(Value::Number((offset + 1) as f64));
    Ok(results)
}

fn size(call: &NativeCall<'_>) -> Result<MultiValue> {
    let text = call.bytes(1)?;
    let mut format = Format::new(call, &text);
    let mut total = 0;
    while let Some(Field { kind, size, gap }) = format.next_field(total)? {
        match (kind, size) {
            (FieldKind::Terminated, _) => {
                return Err(call.bad_argument(1, "option 's' has no fixed size"));
            }
            (FieldKind::Characters, 0) => {
                return Err(call.bad_argument(1, "option 'c0' has no fixed size"));
            }
            _ => total += gap + size,
        }
    }
    single(Value::Number(total as f64))
}
