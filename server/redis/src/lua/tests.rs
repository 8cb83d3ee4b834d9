mod cores;
mod isolation;
mod libraries;
mod limits;
mod patterns;
mod replies;

use std::time::Duration;

use bytes::Bytes;

use super::budget::RunLimits;
use super::interpreter::with_interpreter;
use super::{LuaScript, ScriptInput};
use crate::{RespError, RespReply};

/// Small enough to reach quickly. No test depends on the speed of the machine.
const SMALL_LIMITS: RunLimits =
    RunLimits { steps: 1_000_000, time: Duration::MAX, memory_bytes: 2 << 20 };

/// Stands for the store: `fail` is refused, and any other command returns its words.
fn echo(words: Vec<Bytes>) -> RespReply {
    if words[0] == "fail" {
        return RespReply::Error(RespError::WRONG_TYPE);
    }
    RespReply::Array(words.into_iter().map(RespReply::text).collect())
}

fn run_within(limits: RunLimits, source: &str) -> Result<RespReply, RespError> {
    let script = LuaScript::new(source.as_bytes());
    with_interpreter(limits, |lua| lua.run(&script, &ScriptInput::default(), &mut echo))
}

#[track_caller]
fn run(source: &str) -> RespReply {
    let result = run_within(RunLimits { time: Duration::MAX, ..RunLimits::DEFAULT }, source);
    result.unwrap_or_else(|error| panic!("{source}: {error:?}"))
}

fn text(text: &str) -> RespReply {
    RespReply::text(text.to_owned())
}

/// Checks that each Lua expression has these values, which are joined by spaces.
#[track_caller]
fn assert_values(cases: &[(&str, &str)]) {
    for (expression, expected) in cases {
        let source = format!(
            "local function hex(s)
               return (s:gsub('.', function(c) return ('%02x'):format(c:byte()) end))
             end
             local function join(...)
               local words = {{}}
               for i = 1, select('#', ...) do words[i] = tostring((select(i, ...))) end
               return table.concat(words, ' ')
             end
             return join({expression})"
        );
        assert_eq!(run(&source), text(expected), "{expression}");
    }
}

/// Checks that each script fails by itself, with an error that contains this text.
#[track_caller]
fn assert_failures(cases: &[(&str, &str)]) {
    for (source, expected) in cases {
        let reply = run(source);
        let has_failed = matches!(&reply, RespReply::Error(e) if e.text().contains(expected));
        assert!(has_failed, "{source}: {reply:?}");
    }
}
