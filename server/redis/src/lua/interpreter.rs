//! The Lua state that a thread keeps between runs.

use std::cell::Cell;
use std::collections::HashMap;
use std::rc::Rc;

use bytes::Bytes;
use mlua::chunk::ChunkMode;
use mlua::{
    Error, Function, HookTriggers, Lua, LuaOptions, LuaString, StdLib, Table, Value, VmState,
};
use scoped_tls_hkt::scoped_thread_local;

use super::budget::RunLimits;
use super::conversion::ReplyBuilder;
use super::failure::{self, SANDBOX_CHUNK, SCRIPT_CHUNK, ScriptFailure};
use super::libraries;
use super::native::{NativeCall, RunState, create_function};
use super::strip_shebang;
use super::{LuaScript, ScriptInput};
use crate::limits::{
    MAX_COMPILED_SCRIPTS, MAX_IDLE_MEMORY_BYTES, MAX_SCRIPT_BYTES, STEPS_PER_CHECK,
};
use crate::{RespError, RespReply};

thread_local! {
    /// Empty during a run, so that a panic drops the interpreter.
    static IDLE_INTERPRETER: Cell<Option<Box<Interpreter>>> = const { Cell::new(None) };
}

scoped_thread_local! {
    /// Executes the commands of the running script. A new Lua function for each run would take longer
    /// than a short script.
    static mut EXECUTE: for<'a> &'a mut (dyn FnMut(Vec<Bytes>) -> RespReply + 'a)
}

/// Gives `work` this thread's interpreter, or a new one. A limit that is reached is the result.
pub(super) fn with_interpreter<T>(
    limits: RunLimits,
    work: impl FnOnce(&mut Interpreter) -> Result<T, RespError>,
) -> Result<T, RespError> {
    let cannot_start = |error| RespError::new(format!("ERR cannot start Lua: {error}"));
    let mut interpreter =
        IDLE_INTERPRETER.take().map_or_else(Interpreter::new, Ok).map_err(cannot_start)?;
    interpreter.lua.set_memory_limit(limits.memory_bytes).map_err(cannot_start)?;
    interpreter.run.restart(limits);
    let result = work(&mut interpreter);
    if let Some(error) = interpreter.run.budget.limit_error() {
        return Err(error);
    }
    if interpreter.lua.used_memory() <= MAX_IDLE_MEMORY_BYTES {
        IDLE_INTERPRETER.set(Some(interpreter));
    }
    result
}

pub(super) fn drop_idle_interpreter() {
    IDLE_INTERPRETER.take();
}

pub(super) struct Interpreter {
    /// By digest.
    compiled: HashMap<String, Function>,
    /// The read-only view of `globals` that scripts have as `_G`.
    environment: Table,
    globals: Table,
    /// `KEYS` and `ARGV`.
    input_names: [LuaString; 2],
    /// Lua's own `xpcall`.
    protected_call: Function,
    error_handler: Function,
    run: Rc<RunState>,
    lua: Lua,
}

impl Interpreter {
    fn new() -> mlua::Result<Box<Self>> {
        let lua = Lua::new_with(StdLib::STRING | StdLib::TABLE | StdLib::MATH, LuaOptions::new())?;
        let run = Rc::new(RunState::new(&lua));
        let helpers = libraries::install(&lua, &run)?;
        let sandbox = lua.load(include_str!("sandbox.lua")).set_name(SANDBOX_CHUNK);
        let (environment, globals) = sandbox.call(helpers)?;

        let redis: Table = lua.globals().raw_get("redis")?;
        for (name, raises_errors) in [("call", true), ("pcall", false)] {
            let run = Rc::clone(&run);
            let command = lua.create_function(move |lua, arguments| {
                let native = NativeCall { lua, run: &run, name, arguments };
                EXECUTE.with(|execute| libraries::call_command(&native, execute, raises_errors))
            })?;
            redis.raw_set(name, command)?;
        }

        let hooked_run = Rc::clone(&run);
        let triggers = HookTriggers::new().every_nth_instruction(STEPS_PER_CHECK as u32);
        lua.set_global_hook(triggers, move |_, _| {
            hooked_run.budget.charge(STEPS_PER_CHECK).map(|()| VmState::Continue)
        })?;
        Ok(Box::new(Self {
            compiled: HashMap::new(),
            environment,
            globals,
            input_names: [lua.create_string("KEYS")?, lua.create_string("ARGV")?],
            protected_call: lua.globals().raw_get("xpcall")?,
            error_handler: create_function(&lua, &run, "record", failure::record)?,
            run,
            lua,
        }))
    }

    pub(super) fn compile(&mut self, script: &LuaScript) -> Result<Function, RespError> {
        if let Some(function) = self.compiled.get(&script.digest) {
            return Ok(function.clone());
        }
        let size = script.source.len();
        if size > MAX_SCRIPT_BYTES {
            return Err(RespError::new(format!(
                "ERR script of {size} bytes exceeds the limit of {MAX_SCRIPT_BYTES} bytes"
            )));
        }
        let function = (self.lua.load(strip_shebang(&script.source)?))
            .set_name(SCRIPT_CHUNK)
            // Lua does not verify bytecode.
            .set_mode(ChunkMode::Text)
            .set_environment(self.environment.clone())
            .into_function()
            .map_err(|error| {
                let reason = match error {
                    Error::SyntaxError { message, .. } => message,
                    Error::MemoryError(_) => self.run.budget.exhaust_memory().to_string(),
                    other => other.to_string(),
                };
                RespError::new(format!("ERR Error compiling script (new function): {reason}"))
            })?;
        if self.compiled.len() == MAX_COMPILED_SCRIPTS {
            self.compiled.clear();
        }
        self.compiled.insert(script.digest.clone(), function.clone());
        Ok(function)
    }

    pub(super) fn run(
        &mut self,
        script: &LuaScript,
        input: &ScriptInput,
        call: &mut dyn FnMut(Vec<Bytes>) -> RespReply,
    ) -> Result<RespReply, RespError> {
        let function = self.compile(script)?;
        let budget = &self.run.budget;
        let internal =
            |error| RespError::new(ScriptFailure::from_error(&error, budget).into_text(None));
        let (has_returned, value) = self.execute(&function, input, call).map_err(internal)?;
        if has_returned {
            let is_script_resp3 = self.run.settings.borrow().is_resp3;
            let mut builder = ReplyBuilder::new(budget, is_script_resp3, input.is_resp3);
            return builder.build(&value, 0).map_err(internal);
        }
        // Lua calls no error handler for a failed allocation.
        let unrecorded = || (ScriptFailure::from_value(&value, budget).into_text(None), None);
        let (text, line) = self.run.failure.take().unwrap_or_else(unrecorded);
        let position = line.map(|line| format!(", on {SCRIPT_CHUNK}:{line}")).unwrap_or_default();
        Ok(RespReply::Error(RespError::new(format!("{text} script: {}{position}.", script.digest))))
    }

    /// Returns the results of `xpcall`.
    fn execute(
        &self,
        function: &Function,
        input: &ScriptInput,
        call: &mut dyn FnMut(Vec<Bytes>) -> RespReply,
    ) -> mlua::Result<(bool, Value)> {
        let words = input.keys.iter().chain(&input.arguments);
        self.run.budget.check_size(words.map(|word| size_of_val(word) + word.len()).sum())?;
        // Under a limit, `mlua` makes a protected call for each string and table.
        let limit = self.lua.set_memory_limit(0)?;
        self.set_input(input)?;
        self.lua.set_memory_limit(limit)?;
        EXECUTE.set(call, || self.protected_call.call((function, &self.error_handler)))
    }

    fn set_input(&self, input: &ScriptInput) -> mlua::Result<()> {
        for (name, words) in self.input_names.iter().zip([&input.keys, &input.arguments]) {
            let table = self.lua.create_sequence_from(words.iter().map(LuaString::wrap))?;
            self.globals.raw_set(name, table)?;
        }
        Ok(())
    }
}
