//! The library `cjson`.
//!
//! `serde_json` parses. It cannot write what Redis writes: strings that are not UTF-8, and numbers
//! with 14 digits.

use std::cell::Cell;
use std::fmt;

use mlua::{Error, MultiValue, Result, Table, Value};
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

use crate::limits::MAX_NESTING;
use crate::lua::conversion::for_each_entry;
use crate::lua::native::{NativeCall, NativeFunctions, single, type_name};

pub(super) const FUNCTIONS: NativeFunctions = &[
    ("encode", encode),
    ("decode", decode),
    ("encode_keep_buffer", |call| single(Value::Boolean(call.is_true(1)))),
    ("encode_invalid_numbers", encode_invalid_numbers),
    ("encode_max_depth", |call| {
        set_depth(call, &mut call.run.settings.borrow_mut().json_encode_depth)
    }),
    ("decode_max_depth", |call| {
        set_depth(call, &mut call.run.settings.borrow_mut().json_decode_depth)
    }),
];

/// A longer array must be at least half full, as in Redis.
const MAX_SPARSE_LENGTH: i64 = 10;

fn set_depth(call: &NativeCall<'_>, depth: &mut usize) -> Result<MultiValue> {
    *depth = call.integer_or(1, *depth as i64)?.clamp(1, MAX_NESTING as i64) as usize;
    single(Value::Number(*depth as f64))
}

fn encode_invalid_numbers(call: &NativeCall<'_>) -> Result<MultiValue> {
    let is_allowed = &mut call.run.settings.borrow_mut().json_encodes_invalid_numbers;
    match call.value(1) {
        Value::Nil => {}
        Value::Boolean(choice) => *is_allowed = *choice,
        _ => return Err(call.bad_argument(1, "boolean expected")),
    }
    single(Value::Boolean(*is_allowed))
}

fn expect_one_argument(call: &NativeCall<'_>) -> Result<()> {
    if call.arguments.len() == 1 {
        Ok(())
    } else {
        Err(call.bad_argument(1, "expected 1 argument"))
    }
}

fn encode(call: &NativeCall<'_>) -> Result<MultiValue> {
    expect_one_argument(call)?;
    let mut writer = JsonWriter { call, output: Vec::new() };
    writer.value(call.value(1), 1)?;
    single(call.string(&writer.output)?)
}

fn cannot_serialise(kind: &str, reason: &str) -> Error {
    Error::runtime(format!("Cannot serialise {kind}: {reason}"))
}

struct JsonWriter<'a> {
    call: &'a NativeCall<'a>,
    output: Vec<u8>,
}

impl JsonWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.call.run.budget.append(&mut self.output, bytes)
    }

    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        let settings = self.call.run.settings.borrow();
        match value {
            _ if value.is_nil() || value.is_null() => self.write(b"null"),
            Value::Boolean(is_true) => self.write(if *is_true { b"true" } else { b"false" }),
            Value::Number(number)
                if !number.is_finite() && !settings.json_encodes_invalid_numbers =>
            {
                Err(cannot_serialise("number", "must not be NaN or Inf"))
            }
            Value::Integer(_) | Value::Number(_) => {
                let digits = self.call.lua.coerce_string(value.clone())?;
                digits.map_or(Ok(()), |digits| self.write(&digits.as_bytes()))
            }
            Value::String(text) => self.string(&text.as_bytes()),
            Value::Table(_) if depth > settings.json_encode_depth => {
                Err(Error::runtime(format!("Cannot serialise, excessive nesting ({depth})")))
            }
            Value::Table(table) => match self.array_length(table)? {
                0 => self.object(table, depth + 1),
                length => self.array(table, length, depth + 1),
            },
            other => Err(cannot_serialise(type_name(other), "type not supported")),
        }
    }

    fn string(&mut self, text: &[u8]) -> Result<()> {
        self.write(b"\"")?;
        let mut written = 0;
        for (offset, &byte) in text.iter().enumerate() {
            let escape: &[u8] = match byte {
                b'"' | b'\\' | b'/' => &[b'\\', byte],
                0x08 => b"\\b",
                b'\t' => b"\\t",
                b'\n' => b"\\n",
                0x0c => b"\\f",
                b'\r' => b"\\r",
                0..0x20 | 0x7f => &format!("\\u{byte:04x}").into_bytes(),
                _ => continue,
            };
            self.write(&text[written..offset])?;
            self.write(escape)?;
            written = offset + 1;
        }
        self.write(&text[written..])?;
        self.write(b"\"")
    }

    /// 0 if the table is empty, or has a key that is not a positive integer.
    fn array_length(&self, table: &Table) -> Result<i64> {
        let mut length = 0;
        let mut count = 0;
        let mut is_array = true;
        for_each_entry(table, &mut |key, _| {
            match key {
                Value::Integer(index @ 1..) => (length, count) = (length.max(index), count + 1),
                _ => is_array = false,
            }
            self.call.run.budget.charge(1)
        })?;
        if is_array && length > MAX_SPARSE_LENGTH.max(2 * count) {
            return Err(cannot_serialise("table", "excessively sparse array"));
        }
        Ok(if is_array { length } else { 0 })
    }

    fn array(&mut self, table: &Table, length: i64, depth: usize) -> Result<()> {
        for index in 1..=length as usize {
            self.write(if index == 1 { b"[" } else { b"," })?;
            self.value(&table.raw_get(index)?, depth)?;
        }
        self.write(b"]")
    }

    fn object(&mut self, table: &Table, depth: usize) -> Result<()> {
        self.write(b"{")?;
        let mut separator: &[u8] = b"";
        for_each_entry(table, &mut |key, value| {
            let kind = type_name(&key);
            let Some(name) = self.call.lua.coerce_string(key)? else {
                return Err(cannot_serialise(kind, "table key must be a number or string"));
            };
            self.write(separator)?;
            separator = b",";
            self.string(&name.as_bytes())?;
            self.write(b":")?;
            self.value(&value, depth)
        })?;
        self.write(b"}")
    }
}

fn decode(call: &NativeCall<'_>) -> Result<MultiValue> {
    expect_one_argument(call)?;
    let text = call.bytes(1)?;
    call.run.budget.charge_bytes(text.len())?;
    let lua_error = Cell::new(None);
    let levels = call.run.settings.borrow().json_decode_depth;
    let mut parser = serde_json::Deserializer::from_slice(&text);
    let parsed = JsonReader { call, levels, lua_error: &lua_error }.deserialize(&mut parser);
    match parsed.and_then(|value| parser.end().map(|()| value)) {
        Ok(value) => single(value),
        Err(error) => Err(lua_error
            .take()
            .unwrap_or_else(|| Error::runtime(format!("invalid JSON: {error}")))),
    }
}

/// Builds Lua values while parsing, so that the interpreter's limit of memory applies.
#[derive(Clone, Copy)]
struct JsonReader<'a> {
    call: &'a NativeCall<'a>,
    /// The arrays and objects that may still be opened.
    levels: usize,
    /// Carries an error of Lua past the parser, whose errors are only text.
    lua_error: &'a Cell<Option<Error>>,
}

type ParseResult<T, E> = std::result::Result<T, E>;

impl JsonReader<'_> {
    /// Charges a step, and passes `result` to the parser.
    fn step<T, E: de::Error>(self, result: Result<T>) -> ParseResult<T, E> {
        self.call.run.budget.charge(1).and(result).map_err(|error| {
            self.lua_error.set(Some(error));
            E::custom("interrupted")
        })
    }

    /// Returns a new table, and the reader of its contents.
    fn open<E: de::Error>(self) -> ParseResult<(Table, Self), E> {
        let too_deep = || Error::runtime("Found too many nested data structures");
        let levels = self.step(self.levels.checked_sub(1).ok_or_else(too_deep))?;
        Ok((self.step(self.call.lua.create_table())?, Self { levels, ..self }))
    }
}

impl<'de> DeserializeSeed<'de> for JsonReader<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> ParseResult<Value, D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for JsonReader<'_> {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> ParseResult<Value, E> {
        Ok(Value::NULL)
    }

    fn visit_bool<E>(self, is_true: bool) -> ParseResult<Value, E> {
        Ok(Value::Boolean(is_true))
    }

    fn visit_i64<E>(self, number: i64) -> ParseResult<Value, E> {
        Ok(Value::Number(number as f64))
    }

    fn visit_u64<E>(self, number: u64) -> ParseResult<Value, E> {
        Ok(Value::Number(number as f64))
    }

    fn visit_f64<E>(self, number: f64) -> ParseResult<Value, E> {
        Ok(Value::Number(number))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> ParseResult<Value, E> {
        self.step(self.call.string(text.as_bytes()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> ParseResult<Value, A::Error> {
        let (table, inner) = self.open()?;
        while let Some(item) = items.next_element_seed(inner)? {
            self.step(table.raw_push(item))?;
        }
        Ok(Value::Table(table))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> ParseResult<Value, A::Error> {
        let (table, inner) = self.open()?;
        while let Some((name, value)) = entries.next_entry_seed(inner, inner)? {
            self.step(table.raw_set(name, value))?;
        }
        Ok(Value::Table(table))
    }
}

#[cfg(test)]
mod tests {
    use crate::{LuaScript, RespReply, ScriptInput};

    #[test]
    fn json_numbers_are_read_exactly() {
        let source = b"
            local wrong = 0
            for step = 1, 1000 do
                local text = string.format('%.17g', 1767225600 + step / 997)
                if cjson.decode(text) ~= tonumber(text) then wrong = wrong + 1 end
            end
            return wrong";
        let input = ScriptInput { keys: Vec::new(), arguments: Vec::new(), is_resp3: false };
        let wrong = LuaScript::new(source).run(&input, &mut |_| RespReply::OK);
        assert_eq!(wrong, Ok(RespReply::Integer(0)));
    }
}
