//! The libraries of scripts that are written in Rust.

mod cjson;
mod cmsgpack;
mod numbers;
mod redis;
mod strings;
mod structs;

use std::rc::Rc;

use mlua::{Lua, Result, Table, Value};

pub(super) use self::redis::{call_command, sha1_hex};
use super::failure;
use super::native::{RunState, add_functions};
use crate::limits::MAX_RESULTS;

/// Adds the libraries to the real globals, from which `sandbox.lua` picks what scripts see. Returns
/// the helpers that only `sandbox.lua` uses.
pub(super) fn install(lua: &Lua, run: &Rc<RunState>) -> Result<Table> {
    let globals = lua.globals();
    for (name, functions) in [
        ("bit", numbers::BIT_FUNCTIONS),
        ("cjson", cjson::FUNCTIONS),
        ("cmsgpack", cmsgpack::FUNCTIONS),
        ("math", numbers::RANDOM_FUNCTIONS),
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
