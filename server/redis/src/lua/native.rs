//! What the Rust functions that Lua calls share: their arguments, and the state of the run.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use mlua::{BorrowedBytes, Error, Function, Lua, MultiValue, Result, Table, Value};
use rand::rngs::SmallRng;

use super::budget::{Budget, RunLimits};
use crate::limits::{MAX_NESTING, MAX_RESULTS};

/// Everything that a script can change and that outlives its own tables. Reset before each run.
pub(super) struct RunState {
    pub(super) budget: Budget,
    pub(super) settings: RefCell<RunSettings>,
    /// The text of the error that ended the script, and its line.
    pub(super) failure: Cell<Option<(String, Option<usize>)>>,
}

/// What a script sets through its libraries.
pub(super) struct RunSettings {
    /// True after `redis.setresp(3)`.
    pub(super) is_resp3: bool,
    /// Seeded at its first use.
    pub(super) random: Option<SmallRng>,
    pub(super) json_encode_depth: usize,
    pub(super) json_decode_depth: usize,
    pub(super) json_encodes_invalid_numbers: bool,
}

impl RunSettings {
    const DEFAULT: Self = Self {
        is_resp3: false,
        random: None,
        json_encode_depth: MAX_NESTING,
        json_decode_depth: MAX_NESTING,
        json_encodes_invalid_numbers: false,
    };
}

impl RunState {
    pub(super) fn new(lua: &Lua) -> Self {
        Self {
            budget: Budget::new(RunLimits::DEFAULT, lua.weak()),
            settings: RefCell::new(RunSettings::DEFAULT),
            failure: Cell::new(None),
        }
    }

    pub(super) fn restart(&self, limits: RunLimits) {
        self.budget.restart(limits);
        self.settings.replace(RunSettings::DEFAULT);
        self.failure.set(None);
    }
}

/// A Rust function for Lua. It never calls Lua code, so it cannot be nested on the stack.
pub(super) type NativeFunction = fn(&NativeCall<'_>) -> Result<MultiValue>;

/// Functions with their names in Lua.
pub(super) type NativeFunctions = &'static [(&'static str, NativeFunction)];

/// One call of a [`NativeFunction`]. Arguments count from 1, as in Lua's messages.
pub(super) struct NativeCall<'a> {
    pub(super) lua: &'a Lua,
    pub(super) run: &'a RunState,
    pub(super) name: &'static str,
    pub(super) arguments: MultiValue,
}

/// `mlua` turns a panic into an error of Lua, which would pass for the script's own failure.
impl Drop for NativeCall<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.run.budget.abort();
        }
    }
}

impl NativeCall<'_> {
    /// A missing argument is nil.
    pub(super) fn value(&self, position: usize) -> &Value {
        self.arguments.get(position - 1).unwrap_or(&Value::Nil)
    }

    /// Accepts a number too, as Lua does.
    pub(super) fn bytes(&self, position: usize) -> Result<BorrowedBytes> {
        let text = match self.value(position) {
            Value::String(text) => return Ok(text.as_bytes()),
            other => self.lua.coerce_string(other.clone())?,
        };
        text.map(|text| text.as_bytes()).ok_or_else(|| self.wrong_type(position, "string"))
    }

    /// Accepts a string of digits too, as Lua does.
    pub(super) fn number(&self, position: usize) -> Result<f64> {
        let number = self.lua.coerce_number(self.value(position).clone())?;
        number.ok_or_else(|| self.wrong_type(position, "number"))
    }

    /// Drops a fraction.
    pub(super) fn integer(&self, position: usize) -> Result<i64> {
        Ok(self.number(position)? as i64)
    }

    pub(super) fn integer_or(&self, position: usize, default: i64) -> Result<i64> {
        if self.value(position).is_nil() { Ok(default) } else { self.integer(position) }
    }

    pub(super) fn is_true(&self, position: usize) -> bool {
        !matches!(self.value(position), Value::Nil | Value::Boolean(false))
    }

    pub(super) fn bad_argument(&self, position: usize, reason: &str) -> Error {
        Error::runtime(format!("bad argument #{position} to '{}' ({reason})", self.name))
    }

    fn wrong_type(&self, position: usize, expected: &str) -> Error {
        let found = self.arguments.get(position - 1).map_or("no value", type_name);
        self.bad_argument(position, &format!("{expected} expected, got {found}"))
    }

    /// Creates a Lua string, and charges for the copy.
    pub(super) fn string(&self, bytes: &[u8]) -> Result<Value> {
        self.run.budget.charge_bytes(bytes.len())?;
        self.lua.create_string(bytes).map(Value::String)
    }
}

/// The name that Lua's `type` gives. `mlua` tells more types apart.
pub(super) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) => "userdata",
        other => other.type_name(),
    }
}

/// The results of a function that returns one value.
pub(super) fn single(value: Value) -> Result<MultiValue> {
    Ok(MultiValue::from_vec(vec![value]))
}

/// Adds a result to those of a function whose input decides how many there are.
pub(super) fn push_result(results: &mut MultiValue, value: Value) -> Result<()> {
    if results.len() >= MAX_RESULTS {
        return Err(Error::runtime("too many results to unpack"));
    }
    results.push_back(value);
    Ok(())
}

pub(super) fn create_function(
    lua: &Lua,
    run: &Rc<RunState>,
    name: &'static str,
    function: NativeFunction,
) -> Result<Function> {
    let run = Rc::clone(run);
    lua.create_function(move |lua, arguments| {
        function(&NativeCall { lua, run: &run, name, arguments })
    })
}

pub(super) fn add_functions(
    lua: &Lua,
    run: &Rc<RunState>,
    table: &Table,
    functions: NativeFunctions,
) -> Result<()> {
    for &(name, function) in functions {
        table.raw_set(name, create_function(lua, run, name, function)?)?;
    }
    Ok(())
}
