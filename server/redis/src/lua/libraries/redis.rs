//! The library `redis`, also named `server`.

use bytes::Bytes;
use mlua::{MultiValue, Result, Table, Value};
use sha1::{Digest, Sha1};

use crate::lua::conversion::{format_number, reply_to_lua, wrap_text};
use crate::lua::failure::reply_error;
use crate::lua::native::{NativeCall, NativeFunctions, single};
use crate::{RespError, RespReply};

/// The interpreter adds `call` and `pcall`.
pub(super) const FUNCTIONS: NativeFunctions = &[
    ("error_reply", error_reply),
    ("log", log),
    ("replicate_commands", |_| single(Value::Boolean(true))),
    ("set_repl", set_repl),
    ("setresp", setresp),
    ("sha1hex", sha1hex),
    ("status_reply", status_reply),
];

const NO_COMMAND: RespError =
    RespError::fixed("ERR Please specify at least one argument for this redis lib call");
const NOT_A_WORD: RespError = RespError::fixed("ERR Command arguments must be strings or integers");
const NOT_ONE_STRING: &str = "ERR wrong number or type of arguments";

pub(super) fn add_constants(redis: &Table) -> Result<()> {
    for (name, value) in [
        ("LOG_DEBUG", 0),
        ("LOG_VERBOSE", 1),
        ("LOG_NOTICE", 2),
        ("LOG_WARNING", 3),
        ("REPL_NONE", 0),
        ("REPL_AOF", 1),
        ("REPL_SLAVE", 2),
        ("REPL_REPLICA", 2),
        ("REPL_ALL", 3),
        ("REDIS_VERSION_NUM", 0x07_02_00),
    ] {
        redis.raw_set(name, Value::Integer(value))?;
    }
    redis.raw_set("REDIS_VERSION", "7.2.0")
}

/// `redis.call` if `raises_errors` is true, else `redis.pcall`.
pub(in crate::lua) fn call_command(
    call: &NativeCall<'_>,
    execute: &mut dyn FnMut(Vec<Bytes>) -> RespReply,
    raises_errors: bool,
) -> Result<Value> {
    let reply = match command_words(call)? {
        None => RespReply::Error(NOT_A_WORD),
        Some(words) if words.is_empty() => RespReply::Error(NO_COMMAND),
        Some(words) => execute(words),
    };
    call.run.budget.check()?;
    match reply {
        RespReply::Error(error) if raises_errors => Err(reply_error(error.text())),
        reply => reply_to_lua(call, &reply),
    }
}

/// `None` if an argument is neither a string nor a number.
fn command_words(call: &NativeCall<'_>) -> Result<Option<Vec<Bytes>>> {
    let mut words = Vec::with_capacity(call.arguments.len());
    let mut size = 0;
    for argument in &call.arguments {
        let word = match argument {
            Value::String(text) => Bytes::copy_from_slice(&text.as_bytes()),
            Value::Integer(integer) => format_number(*integer as f64).into(),
            Value::Number(number) => format_number(*number).into(),
            _ => return Ok(None),
        };
        size += word.len();
        call.run.budget.check_size(size)?;
        // The caller may keep the words until the run ends. A step for each byte bounds their sum.
        call.run.budget.charge(size_of::<Bytes>() + word.len())?;
        words.push(word);
    }
    Ok(Some(words))
}

pub(in crate::lua) fn sha1_hex(bytes: &[u8]) -> String {
    let digits = Sha1::digest(bytes).into_iter().flat_map(|byte| [byte >> 4, byte & 0xf]);
    digits.map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)])).collect()
}

fn sha1hex(call: &NativeCall<'_>) -> Result<MultiValue> {
    if call.arguments.len() != 1 {
        return Err(reply_error("ERR wrong number of arguments"));
    }
    // As in Redis, a value that is not a string counts as an empty one.
    let text = call.lua.coerce_string(call.value(1).clone())?.map(|text| text.as_bytes());
    let bytes = text.as_deref().unwrap_or_default();
    call.run.budget.charge_bytes(bytes.len())?;
    single(call.string(sha1_hex(bytes).as_bytes())?)
}

fn has_one_string(call: &NativeCall<'_>) -> bool {
    call.arguments.len() == 1 && call.value(1).is_string()
}

/// A text of one word names no kind of error, so it gets `ERR`.
fn error_reply(call: &NativeCall<'_>) -> Result<MultiValue> {
    if !has_one_string(call) {
        return single(wrap_text(call.lua, "err", NOT_ONE_STRING)?);
    }
    let text = call.bytes(1)?;
    let text = text.strip_prefix(b"-").unwrap_or(&text);
    let kind: &[u8] = if text.contains(&b' ') { b"" } else { b"ERR " };
    single(wrap_text(call.lua, "err", [kind, text].concat().trim_ascii_end())?)
}

fn status_reply(call: &NativeCall<'_>) -> Result<MultiValue> {
    single(if has_one_string(call) {
        wrap_text(call.lua, "ok", &*call.bytes(1)?)?
    } else {
        wrap_text(call.lua, "err", NOT_ONE_STRING)?
    })
}

fn setresp(call: &NativeCall<'_>) -> Result<MultiValue> {
    if call.arguments.len() != 1 {
        return Err(reply_error("ERR redis.setresp() requires one argument."));
    }
    let Ok(version @ (2 | 3)) = call.integer(1) else {
        return Err(reply_error("ERR RESP version must be 2 or 3."));
    };
    call.run.settings.borrow_mut().is_resp3 = version == 3;
    Ok(MultiValue::new())
}

/// Writes nothing: a client must not be able to fill the node's log.
fn log(call: &NativeCall<'_>) -> Result<MultiValue> {
    if call.arguments.len() < 2 {
        return Err(reply_error("ERR redis.log() requires two arguments or more."));
    }
    match call.integer(1) {
        Ok(0..=3) => Ok(MultiValue::new()),
        Ok(_) => Err(reply_error("ERR Invalid debug level.")),
        Err(_) => Err(reply_error("ERR First argument must be a number (log level).")),
    }
}

/// Has no effect: every write is replicated.
fn set_repl(call: &NativeCall<'_>) -> Result<MultiValue> {
    match call.integer(1) {
        Ok(0..=3) => Ok(MultiValue::new()),
        _ => Err(reply_error(
            "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        )),
    }
}
