//! Runs the Lua scripts of `EVAL`, within limits, and without a trace of one run in the next.

mod budget;
mod conversion;
pub(crate) mod cores;
mod failure;
mod interpreter;
mod libraries;
mod native;
mod pattern;
#[cfg(test)]
mod tests;

use std::time::Instant;

use bytes::Bytes;
use switchboard_allocator::Allocator;

use self::{
    budget::RunLimits,
    cores::SCRIPT_CORES,
    interpreter::{drop_idle_interpreter, with_interpreter},
};
use crate::{RespError, RespReply, limits::BRIEF_SCRIPT_BYTES};

/// The flags that Redis allows in the optional first line of a script, such as
/// `#!lua flags=allow-oom`. Only the first has an effect here.
const SHEBANG_FLAGS: [&str; 5] =
    ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

/// The source of a script, and its SHA-1.
#[derive(Debug)]
pub struct LuaScript {
    source: Box<[u8]>,
    digest: String,
}

/// What a client passes to one run of a script.
#[derive(Clone, Debug, Default)]
pub struct ScriptInput {
    /// The script's `KEYS`.
    pub keys: Vec<Bytes>,
    /// The script's `ARGV`.
    pub arguments: Vec<Bytes>,
    /// True if the client speaks RESP3.
    pub is_resp3: bool,
}

impl LuaScript {
    /// Does not compile the source: see [`Self::check`].
    #[must_use]
    pub fn new(source: &[u8]) -> Self {
        Self { source: source.into(), digest: libraries::sha1_hex(source) }
    }

    /// The name of the script in `EVALSHA`: 40 hexadecimal digits in lower case.
    #[must_use]
    pub fn digest(&self) -> &str {
        &self.digest
    }

    /// The bytes that the client sent.
    #[must_use]
    pub fn source(&self) -> &[u8] {
        &self.source
    }

    /// Whether its first line has the flag `no-writes`. The caller of [`Self::run`] enforces that.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        has_no_writes_flag(&self.source)
    }

    /// Compiles the script. Blocks the thread.
    ///
    /// # Errors
    ///
    /// The source is too large, or is not valid Lua.
    pub fn check(&self) -> Result<(), RespError> {
        with_interpreter(RunLimits::DEFAULT, |interpreter| interpreter.compile(self).map(drop))
    }

    /// Runs the script. Blocks the thread, which needs a stack of 2 MiB.
    ///
    /// `call` gets the words of each `redis.call` and `redis.pcall`, at least one. A script that
    /// fails by itself gives `Ok` with an error reply, and Redis keeps its earlier writes.
    ///
    /// # Errors
    ///
    /// The script does not compile, or it reached a limit. Its writes should be discarded.
    pub fn run(
        &self,
        input: &ScriptInput,
        call: &mut dyn FnMut(Vec<Bytes>) -> RespReply,
    ) -> Result<RespReply, RespError> {
        with_interpreter(RunLimits::DEFAULT, |interpreter| interpreter.run(self, input, call))
    }

    /// True if compiling takes too little time to disturb an event loop.
    pub(crate) fn is_short(&self) -> bool {
        self.source.len() <= BRIEF_SCRIPT_BYTES
    }

    /// Like [`Self::run`], within limits that suit an event loop. `None` stands for any error.
    pub(crate) fn run_briefly(
        &self,
        input: &ScriptInput,
        call: &mut dyn FnMut(Vec<Bytes>) -> RespReply,
    ) -> Option<RespReply> {
        if !self.is_short() {
            return None;
        }
        let began_at = Instant::now();
        let is_hasty = budget::has_wasted_its_share(began_at);
        let limits = if is_hasty { RunLimits::HASTY } else { RunLimits::BRIEF };
        let result = with_interpreter(limits, |interpreter| interpreter.run(self, input, call));
        // A hasty run also gives up on sound scripts. Counting those would keep the loop hasty.
        if result.is_err() && !is_hasty {
            budget::note_wasted_run(began_at.elapsed(), began_at);
        }
        result.ok()
    }
}

/// Runs a step with scripts in turns with the other slow ones. Blocks the thread.
pub(crate) fn run_in_turns<T>(step: impl FnOnce() -> T) -> T {
    let _share = SCRIPT_CORES.take_share();
    let result = step();
    if !SCRIPT_CORES.may_keep_interpreter() {
        drop_idle_interpreter();
    }
    Allocator::trim_thread();
    result
}

/// Returns the Lua code of `source`. The line break stays, so that lines keep their numbers.
fn strip_shebang(source: &[u8]) -> Result<&[u8], RespError> {
    if !source.starts_with(b"#!") {
        return Ok(source);
    }
    let end =
        memchr::memchr(b'\n', source).ok_or(RespError::fixed("ERR Invalid script shebang"))?;
    let line = String::from_utf8_lossy(&source[..end]);
    let refuse = |reason: &str, word: &str| Err(RespError::new(format!("ERR {reason}: {word}")));
    let mut words = line.split_ascii_whitespace();
    if let Some(engine) = words.next().filter(|engine| *engine != "#!lua") {
        return refuse("Unexpected engine in script shebang", engine);
    }
    for option in words {
        let Some(flags) = option.strip_prefix("flags=") else {
            return refuse("Unknown lua shebang option", option);
        };
        if let Some(flag) = flags.split_terminator(',').find(|flag| !SHEBANG_FLAGS.contains(flag)) {
            return refuse("Unexpected flag in script shebang", flag);
        }
    }
    Ok(&source[end..])
}

fn has_no_writes_flag(source: &[u8]) -> bool {
    let mut lines = source.split(|byte| *byte == b'\n');
    let has_flag = |line| memchr::memmem::find(line, SHEBANG_FLAGS[0].as_bytes()).is_some();
    source.starts_with(b"#!") && lines.next().is_some_and(has_flag)
}
