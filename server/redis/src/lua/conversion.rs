//! Converts between replies and Lua values, by the rules of Redis.

use bytes::Bytes;
use mlua::{Lua, LuaString, Result, Table, Value};

use super::budget::Budget;
use super::native::NativeCall;
use crate::limits::MAX_NESTING;
use crate::replies::format_double;
use crate::{RespError, RespReply};

/// Stands in for a table that is nested too deeply.
const TOO_DEEP: RespError = RespError::fixed("ERR reached lua stack limit");

/// Returns a table with one field, such as `{ok = "OK"}`.
fn wrap(lua: &Lua, name: &str, value: Value) -> Result<Value> {
    let table = lua.create_table()?;
    table.raw_set(name, value)?;
    Ok(Value::Table(table))
}

pub(super) fn wrap_text(lua: &Lua, name: &str, text: impl AsRef<[u8]>) -> Result<Value> {
    wrap(lua, name, Value::String(lua.create_string(text)?))
}

/// `None` unless the field is a string. Like all reads here, it runs no metamethod.
pub(super) fn text_field(table: &Table, name: &str) -> Result<Option<LuaString>> {
    Ok(table.raw_get::<Value>(name)?.as_string().cloned())
}

/// Writes a number for a command or a reply, with the fewest digits that keep its value.
pub(super) fn format_number(number: f64) -> String {
    let integer = number as i64;
    if integer as f64 == number && integer != i64::MAX {
        integer.to_string()
    } else {
        format!("{number:?}").to_ascii_lowercase()
    }
}

/// Converts the reply of a command, in the protocol that the script chose.
pub(super) fn reply_to_lua(call: &NativeCall<'_>, reply: &RespReply) -> Result<Value> {
    let lua = call.lua;
    let is_resp3 = call.run.settings.borrow().is_resp3;
    call.run.budget.charge(1)?;
    match reply {
        RespReply::Status(word) => wrap_text(lua, "ok", word.as_bytes()),
        RespReply::Error(error) => wrap_text(lua, "err", error.text()),
        RespReply::Integer(integer) => Ok(Value::Number(*integer as f64)),
        RespReply::Bulk(Some(bytes)) => call.string(bytes),
        RespReply::Bulk(None) | RespReply::NullArray if is_resp3 => Ok(Value::Nil),
        RespReply::Bulk(None) | RespReply::NullArray => Ok(Value::Boolean(false)),
        RespReply::Verbatim(text) if is_resp3 => {
            let fields = lua.create_table()?;
            fields.raw_set("format", call.string(b"txt")?)?;
            fields.raw_set("string", call.string(text.as_bytes())?)?;
            wrap(lua, "verbatim_string", Value::Table(fields))
        }
        RespReply::Verbatim(text) => call.string(text.as_bytes()),
        RespReply::Boolean(is_true) if is_resp3 => Ok(Value::Boolean(*is_true)),
        RespReply::Boolean(is_true) => Ok(Value::Number(f64::from(*is_true))),
        RespReply::Double(number) if is_resp3 => wrap(lua, "double", Value::Number(*number)),
        RespReply::Double(number) => call.string(format_double(*number).as_bytes()),
        RespReply::Set(members) if is_resp3 => {
            let table = lua.create_table()?;
            for member in members {
                table.raw_set(reply_to_lua(call, member)?, Value::Boolean(true))?;
            }
            wrap(lua, "set", Value::Table(table))
        }
        RespReply::Map(entries) if is_resp3 => {
            let table = lua.create_table()?;
            for (name, value) in entries {
                table.raw_set(reply_to_lua(call, name)?, reply_to_lua(call, value)?)?;
            }
            wrap(lua, "map", Value::Table(table))
        }
        RespReply::Pairs(pairs) if is_resp3 => {
            let table = lua.create_table_with_capacity(pairs.len(), 0)?;
            for (index, (name, score)) in pairs.iter().enumerate() {
                table.raw_seti(index + 1, list_to_lua(call, &mut [name, score].into_iter())?)?;
            }
            Ok(Value::Table(table))
        }
        RespReply::Map(entries) | RespReply::Pairs(entries) => {
            list_to_lua(call, &mut entries.iter().flat_map(|(name, value)| [name, value]))
        }
        RespReply::Array(items) | RespReply::Set(items) | RespReply::Push(items) => {
            list_to_lua(call, &mut items.iter())
        }
    }
}

fn list_to_lua(
    call: &NativeCall<'_>,
    items: &mut dyn Iterator<Item = &RespReply>,
) -> Result<Value> {
    let table = call.lua.create_table_with_capacity(items.size_hint().0, 0)?;
    for (index, item) in items.enumerate() {
        table.raw_seti(index + 1, reply_to_lua(call, item)?)?;
    }
    Ok(Value::Table(table))
}

/// Converts the result of a script. A small table can stand for a huge reply, if it shares parts.
pub(super) struct ReplyBuilder<'a> {
    budget: &'a Budget,
    /// True if both the script and the client use RESP3.
    has_booleans: bool,
    /// Set by `redis.setresp(3)`: false is then no longer a null.
    is_script_resp3: bool,
    /// The memory of the reply so far.
    size: usize,
}

impl<'a> ReplyBuilder<'a> {
    pub(super) fn new(budget: &'a Budget, is_script_resp3: bool, is_client_resp3: bool) -> Self {
        Self { budget, has_booleans: is_script_resp3 && is_client_resp3, is_script_resp3, size: 0 }
    }

    pub(super) fn build(&mut self, value: &Value, depth: usize) -> Result<RespReply> {
        self.reserve(size_of::<RespReply>())?;
        Ok(match value {
            Value::String(text) => {
                let bytes = text.as_bytes();
                self.reserve(bytes.len())?;
                RespReply::text(Bytes::copy_from_slice(&bytes))
            }
            Value::Integer(integer) => RespReply::Integer(*integer),
            Value::Number(number) => RespReply::Integer(*number as i64),
            Value::Boolean(is_true) if self.has_booleans => RespReply::Boolean(*is_true),
            Value::Boolean(is_true) if *is_true || self.is_script_resp3 => {
                RespReply::Integer(i64::from(*is_true))
            }
            Value::Table(_) if depth == MAX_NESTING => RespReply::Error(TOO_DEEP),
            Value::Table(table) => match self.build_scalar(table)? {
                Some(reply) => reply,
                None => self.build_collection(table, depth + 1)?,
            },
            _ => RespReply::NULL,
        })
    }

    /// Converts a table that stands for one value, such as `{ok = "OK"}`.
    fn build_scalar(&mut self, table: &Table) -> Result<Option<RespReply>> {
        if let Some(text) = text_field(table, "err")? {
            return Ok(Some(RespReply::Error(RespError::new(self.line(&text)?))));
        }
        if let Some(text) = text_field(table, "ok")? {
            return Ok(Some(RespReply::Status(self.line(&text)?.into())));
        }
        match table.raw_get("double")? {
            Value::Integer(integer) => return Ok(Some(RespReply::Double(integer as f64))),
            Value::Number(number) => return Ok(Some(RespReply::Double(number))),
            _ => {}
        }
        if let Some(digits) = text_field(table, "big_number")? {
            return Ok(Some(RespReply::text(self.line(&digits)?)));
        }
        if let Value::Table(fields) = table.raw_get("verbatim_string")?
            && text_field(&fields, "format")?.is_some()
            && let Some(text) = text_field(&fields, "string")?
        {
            return Ok(Some(RespReply::Verbatim(self.text(&text)?)));
        }
        Ok(None)
    }

    fn build_collection(&mut self, table: &Table, depth: usize) -> Result<RespReply> {
        if let Value::Table(map) = table.raw_get("map")? {
            let mut entries = Vec::new();
            for_each_entry(&map, &mut |name, value| {
                entries.push((self.build(&name, depth)?, self.build(&value, depth)?));
                Ok(())
            })?;
            return Ok(RespReply::Map(entries));
        }
        let mut items = Vec::new();
        if let Value::Table(set) = table.raw_get("set")? {
            for_each_entry(&set, &mut |member, _| {
                items.push(self.build(&member, depth)?);
                Ok(())
            })?;
            return Ok(RespReply::Set(items));
        }
        loop {
            match table.raw_get(items.len() + 1)? {
                Value::Nil => return Ok(RespReply::Array(items)),
                item => items.push(self.build(&item, depth)?),
            }
        }
    }

    fn text(&mut self, text: &LuaString) -> Result<String> {
        let text = text.to_string_lossy();
        self.reserve(text.len())?;
        Ok(text)
    }

    /// A line break would end the reply early, and the rest would be read as another one.
    fn line(&mut self, text: &LuaString) -> Result<String> {
        Ok(self.text(text)?.replace(['\r', '\n'], " "))
    }

    fn reserve(&mut self, bytes: usize) -> Result<()> {
        self.size += bytes;
        self.budget.check_size(self.size)?;
        self.budget.charge_bytes(bytes)
    }
}

/// [`Table::for_each`], compiled once for all callers.
pub(super) fn for_each_entry(
    table: &Table,
    visit: &mut dyn FnMut(Value, Value) -> Result<()>,
) -> Result<()> {
    table.for_each(visit)
}
