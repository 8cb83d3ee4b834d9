//! The libraries of scripts that are written in Rust. This file has `bit`, and the random numbers
//! of `math`.

mod cjson;
mod cmsgpack;
mod redis;
mod strings;
mod structs;

use std::rc::Rc;

use mlua::{Error, Lua, MultiValue, Result, Table, Value};
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::{
    failure,
    native::{RunState, add_functions},
};
use crate::{
    limits::MAX_RESULTS,
    lua::native::{NativeCall, NativeFunctions, single},
};

pub(super) use self::redis::{call_command, sha1_hex};

const BIT_FUNCTIONS: NativeFunctions = &[
    ("tobit", |call| signed(bits(call, 1)?)),
    ("tohex", tohex),
    ("bnot", |call| signed(!bits(call, 1)?)),
    ("bswap", |call| signed(bits(call, 1)?.swap_bytes())),
    ("band", |call| fold(call, |left, right| left & right)),
    ("bor", |call| fold(call, |left, right| left | right)),
    ("bxor", |call| fold(call, |left, right| left ^ right)),
    ("lshift", |call| shift(call, u32::wrapping_shl)),
    ("rshift", |call| shift(call, u32::wrapping_shr)),
    ("arshift", |call| shift(call, |bits, count| (bits as i32).wrapping_shr(count) as u32)),
    ("rol", |call| shift(call, u32::rotate_left)),
    ("ror", |call| shift(call, u32::rotate_right)),
];

/// Lua's own functions share one generator with the whole process.
const RANDOM_FUNCTIONS: NativeFunctions = &[("random", random), ("randomseed", randomseed)];

/// Adds the libraries to the real globals, from which `sandbox.lua` picks what scripts see. Returns
/// the helpers that only `sandbox.lua` uses.
pub(super) fn install(lua: &Lua, run: &Rc<RunState>) -> Result<Table> {
    let globals = lua.globals();
    for (name, functions) in [
        ("bit", BIT_FUNCTIONS),
        ("cjson", cjson::FUNCTIONS),
        ("cmsgpack", cmsgpack::FUNCTIONS),
        ("math", RANDOM_FUNCTIONS),
        ("redis", redis::FUNCTIONS),
        ("string", strings::FUNCTIONS),
        ("struct", structs::FUNCTIONS),
    ] {
        let library = match globals.raw_get(name)? {
            Value::Table(standard) => standard,
            _ => lua.create_table()?,
        };
        add_functions(lua, run, &library, functions)?;
        globals.raw_set(name, library)?;
    }
    globals.raw_get::<Table>("cjson")?.raw_set("null", Value::NULL)?;
    redis::add_constants(&globals.raw_get("redis")?)?;

    let helpers = lua.create_table()?;
    add_functions(lua, run, &helpers, strings::HELPERS)?;
    add_functions(lua, run, &helpers, &[("expose", failure::expose)])?;
    helpers.raw_set("max_results", Value::Number(MAX_RESULTS as f64))?;
    Ok(helpers)
}

/// The lowest 32 bits of the nearest integer.
fn bits(call: &NativeCall<'_>, position: usize) -> Result<u32> {
    Ok(call.number(position)?.round_ties_even() as i64 as u32)
}

fn signed(bits: u32) -> Result<MultiValue> {
    single(Value::Number(f64::from(bits as i32)))
}

fn fold(call: &NativeCall<'_>, combine: fn(u32, u32) -> u32) -> Result<MultiValue> {
    let mut result = bits(call, 1)?;
    for position in 2..=call.arguments.len() {
        result = combine(result, bits(call, position)?);
    }
    signed(result)
}

fn shift(call: &NativeCall<'_>, apply: fn(u32, u32) -> u32) -> Result<MultiValue> {
    signed(apply(bits(call, 1)?, bits(call, 2)?))
}

/// A negative count of digits asks for capital letters.
fn tohex(call: &NativeCall<'_>) -> Result<MultiValue> {
    let value = bits(call, 1)?;
    let count = if call.value(2).is_nil() { 8 } else { bits(call, 2)? as i32 };
    let digits = if count < 0 { format!("{value:08X}") } else { format!("{value:08x}") };
    single(call.string(&digits.as_bytes()[8 - count.unsigned_abs().min(8) as usize..])?)
}

fn random(call: &NativeCall<'_>) -> Result<MultiValue> {
    let mut settings = call.run.settings.borrow_mut();
    let generator = settings.random.get_or_insert_with(|| SmallRng::seed_from_u64(rand::random()));
    let range = match call.arguments.len() {
        0 => return single(Value::Number(generator.random())),
        1 => 1..=call.integer(1)?,
        2 => call.integer(1)?..=call.integer(2)?,
        _ => return Err(Error::runtime("wrong number of arguments")),
    };
    if range.is_empty() {
        return Err(call.bad_argument(call.arguments.len(), "interval is empty"));
    }
    single(Value::Number(generator.random_range(range) as f64))
}

fn randomseed(call: &NativeCall<'_>) -> Result<MultiValue> {
    let generator = SmallRng::seed_from_u64(call.integer(1)? as u64);
    call.run.settings.borrow_mut().random = Some(generator);
    Ok(MultiValue::new())
}
