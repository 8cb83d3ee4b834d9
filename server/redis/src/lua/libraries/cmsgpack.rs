//! The library `cmsgpack`.

use mlua::{Error, MultiValue, Result, Table, Value};
use rmp::Marker;
use rmp::encode::{self, ByteBuf};

use crate::limits::{MAX_NESTING, MAX_PACKED_NESTING};
use crate::lua::budget::Budget;
use crate::lua::conversion::for_each_entry;
use crate::lua::native::{NativeCall, NativeFunctions, push_result, single};

pub(super) const FUNCTIONS: NativeFunctions = &[
    ("pack", pack),
    ("unpack", |call| unpack(call, 0, 0)),
    ("unpack_one", |call| unpack(call, 1, call.integer_or(2, 0)?)),
    ("unpack_limit", |call| unpack(call, call.integer(2)?, call.integer_or(3, 0)?)),
];

fn pack(call: &NativeCall<'_>) -> Result<MultiValue> {
    if call.arguments.is_empty() {
        return Err(call.bad_argument(0, "MessagePack pack needs input."));
    }
    let mut output = ByteBuf::new();
    for value in &call.arguments {
        write_value(&call.run.budget, &mut output, value, 0)?;
    }
    single(call.string(output.as_slice())?)
}

/// Writing to a [`ByteBuf`] cannot fail, so the results of `rmp` are ignored.
fn write_value(budget: &Budget, output: &mut ByteBuf, value: &Value, depth: usize) -> Result<()> {
    budget.charge(1)?;
    match value {
        Value::Boolean(is_true) => _ = encode::write_bool(output, *is_true),
        Value::Integer(integer) => _ = encode::write_sint(output, *integer),
        Value::Number(number) if f64::from(*number as f32) == *number => {
            _ = encode::write_f32(output, *number as f32);
        }
        Value::Number(number) => _ = encode::write_f64(output, *number),
        Value::String(text) => {
            let bytes = text.as_bytes();
            _ = encode::write_str_len(output, bytes.len() as u32);
            budget.append(output.as_mut_vec(), &bytes)?;
        }
        Value::Table(table) if depth < MAX_PACKED_NESTING => {
            write_table(budget, output, table, depth + 1)?;
        }
        _ => _ = encode::write_nil(output),
    }
    budget.check_size(output.as_slice().len())
}

/// A table is an array if its keys are 1 to n.
fn write_table(budget: &Budget, output: &mut ByteBuf, table: &Table, depth: usize) -> Result<()> {
    let mut count = 0;
    let mut last_index = 0;
    for_each_entry(table, &mut |key, _| {
        count += 1;
        last_index = last_index.max(key.as_i64().filter(|index| *index > 0).unwrap_or(i64::MAX));
        budget.charge(1)
    })?;
    if last_index == i64::from(count) {
        _ = encode::write_array_len(output, count);
        return (1..=count as usize)
            .try_for_each(|index| write_value(budget, output, &table.raw_get(index)?, depth));
    }
    _ = encode::write_map_len(output, count);
    for_each_entry(table, &mut |key, value| {
        write_value(budget, output, &key, depth)?;
        write_value(budget, output, &value, depth)
    })
}

/// Returns the next offset, or -1 at the end, and then `limit` values from `offset` on.
/// If both are 0, it returns all values and no offset.
fn unpack(call: &NativeCall<'_>, limit: i64, offset: i64) -> Result<MultiValue> {
    let input = call.bytes(1)?;
    let length = input.len();
    if limit < 0 || offset < 0 {
        return Err(Error::runtime(format!(
            "Invalid request to unpack with offset of {offset} and limit of {limit}."
        )));
    }
    let rest = input.get(offset as usize..).ok_or_else(|| {
        Error::runtime(format!("Start offset {offset} greater than input length {length}."))
    })?;
    let reads_all = limit == 0 && offset == 0;
    let mut reader = PackReader { call, rest };
    let mut results = MultiValue::new();
    while !reader.rest.is_empty() && (reads_all || (results.len() as i64) < limit) {
        push_result(&mut results, reader.value(0)?)?;
    }
    if !reads_all {
        let next = if reader.rest.is_empty() { -1 } else { (length - reader.rest.len()) as i64 };
        results.push_front(Value::Integer(next));
    }
    Ok(results)
}

/// Allocates nothing ahead for a length that the input claims.
struct PackReader<'a> {
    call: &'a NativeCall<'a>,
    rest: &'a [u8],
}

impl<'a> PackReader<'a> {
    fn take(&mut self, length: u64) -> Result<&'a [u8]> {
        let taken = self.rest.split_off(..length as usize);
        taken.ok_or_else(|| Error::runtime("Missing bytes in input."))
    }

    fn unsigned(&mut self, size: u64) -> Result<u64> {
        Ok(self.take(size)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    fn value(&mut self, depth: usize) -> Result<Value> {
        self.call.run.budget.charge(1)?;
        let marker = Marker::from_u8(self.unsigned(1)? as u8);
        // The number after the marker, or inside it: a length, or the bits of a value.
        let operand = match marker {
            Marker::FixStr(length) | Marker::FixArray(length) | Marker::FixMap(length) => {
                u64::from(length)
            }
            Marker::U8 | Marker::I8 | Marker::Str8 => self.unsigned(1)?,
            Marker::U16 | Marker::I16 | Marker::Str16 | Marker::Array16 | Marker::Map16 => {
                self.unsigned(2)?
            }
            Marker::U32 | Marker::I32 | Marker::F32 => self.unsigned(4)?,
            Marker::Str32 | Marker::Array32 | Marker::Map32 => self.unsigned(4)?,
            Marker::U64 | Marker::I64 | Marker::F64 => self.unsigned(8)?,
            _ => 0,
        };
        Ok(match marker {
            Marker::Null => Value::Nil,
            Marker::True | Marker::False => Value::Boolean(marker == Marker::True),
            Marker::FixPos(number) => Value::Number(number.into()),
            Marker::FixNeg(number) => Value::Number(number.into()),
            Marker::U8 | Marker::U16 | Marker::U32 | Marker::U64 => Value::Number(operand as f64),
            Marker::I8 => Value::Number((operand as i8).into()),
            Marker::I16 => Value::Number((operand as i16).into()),
            Marker::I32 => Value::Number((operand as i32).into()),
            Marker::I64 => Value::Number(operand as i64 as f64),
            Marker::F32 => Value::Number(f32::from_bits(operand as u32).into()),
            Marker::F64 => Value::Number(f64::from_bits(operand)),
            Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => {
                self.call.string(self.take(operand)?)?
            }
            Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => {
                self.table(operand, false, depth + 1)?
            }
            Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => {
                self.table(operand, true, depth + 1)?
            }
            _ => return Err(Error::runtime("Bad data format in input.")),
        })
    }

    fn table(&mut self, length: u64, has_keys: bool, depth: usize) -> Result<Value> {
        if depth > MAX_NESTING {
            return Err(Error::runtime("Found too many nested data structures"));
        }
        let table = self.call.lua.create_table()?;
        for index in 1..=length {
            let key = if has_keys { self.value(depth)? } else { Value::Number(index as f64) };
            if key.is_nil() || key.as_number().is_some_and(f64::is_nan) {
                return Err(Error::runtime("table index is nil or NaN"));
            }
            table.raw_set(key, self.value(depth)?)?;
        }
        Ok(Value::Table(table))
    }
}
