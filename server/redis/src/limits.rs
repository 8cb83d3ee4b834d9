//! The bounds of a Lua script.

use std::time::Duration;

/// The size of a script's source. Compiling cannot be interrupted, and its time can grow with the
/// square of the size.
pub(crate) const MAX_SCRIPT_BYTES: usize = 256 << 10;

/// The steps of one run. A step is an instruction of Lua, or similar work in a library.
pub(crate) const MAX_SCRIPT_STEPS: usize = 100_000_000;

/// The duration of one run, with its commands. It ends scripts whose single steps are slow.
pub(crate) const MAX_SCRIPT_TIME: Duration = Duration::from_secs(5);

/// The memory of an interpreter, with garbage that is not yet collected. It also bounds each thing
/// that is built outside the interpreter: a reply, a command, or an encoded value.
pub(crate) const MAX_SCRIPT_MEMORY_BYTES: usize = 32 << 20;

/// The steps between two checks of the limits. It is small because one instruction can copy or
/// compare megabytes.
pub(crate) const STEPS_PER_CHECK: usize = 100;

/// The bytes that a library copies or searches in one step.
pub(crate) const BYTES_PER_STEP: usize = 16;

/// The nesting of a reply, of JSON, and of MessagePack that is read. It bounds the thread's stack.
pub(crate) const MAX_NESTING: usize = 100;

/// `cmsgpack.pack` writes deeper tables as nil, as in Redis.
pub(crate) const MAX_PACKED_NESTING: usize = 16;

/// The open captures and repetitions in one match of a pattern. It bounds the thread's stack.
pub(crate) const MAX_PATTERN_DEPTH: usize = 200;

/// The captures of a pattern, as in Lua.
pub(crate) const MAX_CAPTURES: usize = 32;

/// The values that a library function returns. Lua's stack for one call holds no more.
pub(crate) const MAX_RESULTS: usize = 8000;

/// The compiled scripts that a thread keeps.
pub(crate) const MAX_COMPILED_SCRIPTS: usize = 64;

/// An interpreter that holds more memory after a run is dropped.
pub(crate) const MAX_IDLE_MEMORY_BYTES: usize = 1 << 20;

const _: () = assert!(MAX_IDLE_MEMORY_BYTES * 16 <= MAX_SCRIPT_MEMORY_BYTES);
