//! Gives errors the form that they have in Redis, both for `pcall` and for the client.

use std::fmt;

use mlua::{Error, Lua, MultiValue, Result, Value};

use super::budget::Budget;
use super::conversion::{text_field, wrap_text};
use super::native::{NativeCall, single, type_name};

/// The name of a client's script in messages.
pub(super) const SCRIPT_CHUNK: &str = "@user_script";

/// The name of `sandbox.lua`. Messages that begin with it lose their position.
pub(super) const SANDBOX_CHUNK: &str = "@sandbox";

/// The message of a failed allocation in Lua.
const OUT_OF_MEMORY: &str = "not enough memory";

/// The frames of libraries that can lie between an error and the script that caused it.
const MAX_LIBRARY_FRAMES: usize = 8;

/// The text of an error reply, on its way through Lua.
#[derive(Debug)]
struct ReplyError(String);

impl fmt::Display for ReplyError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for ReplyError {}

/// An error as `redis.call` raises it. `text` begins with the kind of error, such as `ERR`.
pub(super) fn reply_error(text: &str) -> Error {
    Error::external(ReplyError(text.to_owned()))
}

/// An error, by its origin.
pub(super) enum ScriptFailure {
    /// From a command, or a table with the field `err`.
    Reply(String),
    /// From one of our libraries. The message has no position yet.
    Library(String),
    /// From the script, or from Lua itself.
    Script(String),
}

impl ScriptFailure {
    /// A failed allocation exhausts `budget`.
    pub(super) fn from_error(error: &Error, budget: &Budget) -> Self {
        match error {
            Error::CallbackError { cause, .. } => Self::from_error(cause, budget),
            Error::MemoryError(_) => Self::Library(budget.exhaust_memory().to_string()),
            Error::ExternalError(reply) if reply.is::<ReplyError>() => {
                Self::Reply(reply.to_string())
            }
            Error::RuntimeError(message) => Self::Library(message.clone()),
            Error::StackError => Self::Library("stack overflow (too many values)".to_owned()),
            other => Self::Library(other.to_string()),
        }
    }

    /// A failed allocation exhausts `budget`.
    pub(super) fn from_value(value: &Value, budget: &Budget) -> Self {
        match value {
            Value::Error(error) => Self::from_error(error, budget),
            Value::String(message) => Self::from_message(message.to_string_lossy(), budget),
            Value::Table(table) => match text_field(table, "err") {
                Ok(Some(text)) => Self::Reply(text.to_string_lossy()),
                Ok(None) => Self::Script("unknown error".to_owned()),
                Err(error) => Self::from_error(&error, budget),
            },
            other => Self::Script(other.to_string().unwrap_or_else(|_| type_name(other).into())),
        }
    }

    fn from_message(message: String, budget: &Budget) -> Self {
        if message == OUT_OF_MEMORY {
            budget.exhaust_memory();
        }
        let in_sandbox = message
            .strip_prefix(&SANDBOX_CHUNK[1..])
            .and_then(|rest| rest.strip_prefix(':')?.split_once(": "));
        match in_sandbox {
            Some((_line, reason)) => Self::Library(reason.to_owned()),
            None => Self::Script(message),
        }
    }

    /// The text of the error reply, for a failure in `line` of the script.
    pub(super) fn into_text(self, line: Option<usize>) -> String {
        match (self, line) {
            (Self::Reply(text), _) => text,
            (Self::Library(message), Some(line)) => format!("ERR user_script:{line}: {message}"),
            (Self::Library(message) | Self::Script(message), _) => format!("ERR {message}"),
        }
    }
}

/// Takes an error that Lua's own `pcall` caught, and returns what the script may see of it. Fails
/// if a limit is reached. A reply stays a table if the second argument is true, as for `xpcall`.
pub(super) fn expose(call: &NativeCall<'_>) -> Result<MultiValue> {
    let caught = call.value(1);
    let failure = ScriptFailure::from_value(caught, &call.run.budget);
    call.run.budget.check()?;
    single(match failure {
        ScriptFailure::Reply(text) if !call.is_true(2) => call.string(text.as_bytes())?,
        ScriptFailure::Reply(text) if caught.is_error() => wrap_text(call.lua, "err", &text)?,
        ScriptFailure::Library(message) => call.string(message.as_bytes())?,
        ScriptFailure::Reply(_) | ScriptFailure::Script(_) => caught.clone(),
    })
}

/// The error handler of a whole script. It runs before the stack unwinds, so it can find the line.
pub(super) fn record(call: &NativeCall<'_>) -> Result<MultiValue> {
    let line = current_line(call.lua);
    let text = ScriptFailure::from_value(call.value(1), &call.run.budget).into_text(line);
    call.run.failure.set(Some((text, line)));
    Ok(MultiValue::new())
}

/// `None` if a tail call into `sandbox.lua` has replaced the script's only frame.
fn current_line(lua: &Lua) -> Option<usize> {
    (1..=MAX_LIBRARY_FRAMES).find_map(|level| {
        lua.inspect_stack(level, |frame| {
            let is_script = frame.source().source.as_deref() == Some(SCRIPT_CHUNK);
            if is_script { frame.current_line() } else { None }
        })?
    })
}
