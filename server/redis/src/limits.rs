//! Bounds and intervals of the Redis port and its scripts.

use std::time::Duration;

use switchboard_api::limits;
pub(crate) use switchboard_node::limits::{
    CLIENT_NEWS_TIMEOUT, HOLD_MAX, RETRY_AFTER, VALUE_BATCH_BYTES_MAX, VALUE_CHANGES_MAX,
};

// The Redis protocol

/// Maximum number of connections. Further ones are refused.
pub(crate) const RESP_CONNECTIONS_MAX: usize = 10_000;
/// The connections also get at most the process's open files divided by this number.
pub(crate) const RESP_FILES_DIVISOR: usize = 2;
/// `SELECT` takes numbers below this one, like Redis by default.
pub(crate) const RESP_DATABASES: i64 = 16;
/// Maximum number of words in a command.
pub const RESP_ARGUMENTS_MAX: usize = 4 << 20;
/// Maximum length of a command, of a transaction and of its replies, and of the reply to `KEYS`.
pub const RESP_COMMAND_BYTES_MAX: usize = 256 << 20;
/// Maximum length of a word: a value with what `DUMP` adds to it.
pub(crate) const RESP_WORD_BYTES_MAX: usize = limits::VALUE_BYTES_MAX + 64;
/// Maximum length of a command that is a line of words.
pub(crate) const RESP_LINE_BYTES_MAX: usize = 64 << 10;
/// A command that is too large is skipped up to this length, so that its client gets to read the
/// error.
pub(crate) const RESP_SKIPPED_BYTES_MAX: usize = 1 << 30;
/// What a client may send before it has logged in.
pub(crate) const RESP_LOGIN_BYTES_MAX: usize = 16 << 10;
/// The usual size of a connection's buffers.
pub(crate) const RESP_BUFFER_BYTES: usize = 16 << 10;
/// Maximum size of the replies that wait for a client which keeps writing without reading.
pub(crate) const RESP_REPLY_BYTES_MAX: usize = 32 << 20;
/// While its replies wait, a connection keeps at most this many bytes of further commands.
pub(crate) const RESP_BACKLOG_BYTES_MAX: usize = 256 << 20;
/// A client whose backlog is full, and that reads nothing for this time, gets an error.
pub(crate) const RESP_BACKLOG_TIMEOUT: Duration = Duration::from_secs(5);
/// A reply of this size to a read of another node needs room in the budget of all clients.
pub(crate) const RESP_LARGE_BYTES: usize = 64 << 10;
/// For how long the commands of a client that has left still run.
pub(crate) const RESP_ORPHAN_TIME_MAX: Duration = Duration::from_secs(10);
/// A subscriber is dropped when more bytes of publications wait for it. They have room for both events
/// of 100,000 keys.
pub(crate) const RESP_PUBLICATION_BYTES_MAX: usize =
    switchboard_engine::internal::limits::WATCH_BYTES_MAX as usize;
/// Maximum number of channels and patterns that a connection subscribes to.
pub(crate) const RESP_SUBSCRIPTIONS_MAX: usize = 65_536;
/// Maximum length of a channel. The channel of a key's events contains the key.
pub(crate) const RESP_CHANNEL_BYTES_MAX: usize = limits::VALUE_KEY_BYTES_MAX + 64;
/// Maximum length of a client's name, and of a pattern that is matched on the event loop.
pub(crate) const RESP_NAME_BYTES_MAX: usize = 1_088;
/// So many keys of any length fit into one request to their leader.
pub(crate) const RESP_KEYS_PER_READ_MAX: usize =
    limits::REQUEST_BYTES_MAX / limits::VALUE_KEY_BYTES_MAX;
/// Scripts that a node compiles or runs on drafts at the same time. Each takes a thread.
pub(crate) const RESP_RUNNING_SCRIPTS_MAX: usize = 32;
/// The total length of a node's loaded scripts, and separately of those of `EVAL`. Above it, a load
/// is refused, and `EVAL` forgets the scripts that were not used for longest.
pub(crate) const RESP_SCRIPT_BYTES_MAX: usize = 64 << 20;
/// On a small node, that length is at most the memory of clients divided by this number.
pub(crate) const RESP_SCRIPT_MEMORY_DIVISOR: usize = 4;
/// A connection is not read while this many of its commands wait for their replies.
pub(crate) const RESP_QUEUE_ENTRIES_MAX: usize = 4_096;
/// A connection is not read while its waiting commands have this many bytes.
pub(crate) const RESP_QUEUE_BYTES_MAX: usize = 4 << 20;
/// A connection that is in use keeps room for this many commands.
pub(crate) const RESP_QUEUE_ENTRIES_KEPT: usize = 64;
/// Maximum size of a request with several steps.
pub(crate) const RESP_REQUEST_BYTES_MAX: usize = 256 << 10;
/// No executor takes a step that reads more. All that it has read stays in memory until its end.
pub(crate) const RESP_STEP_READ_BYTES_MAX: usize = 64 << 20;
/// No executor takes a step with more keys, unless the step is as short as those of format 10. Each
/// key takes several hundred bytes of memory until the commit, and a replica applies all without a pause.
pub(crate) const RESP_STEP_KEYS_MAX: usize = 65_536;
/// Maximum number of keys that a connection watches.
pub(crate) const RESP_WATCHED_KEYS_MAX: usize = 16_384;
/// Subscriptions and watched keys take at most the memory of clients divided by this number.
pub(crate) const RESP_NAME_MEMORY_DIVISOR: usize = 2;
/// The time for a TLS handshake, and then for the login.
pub(crate) const RESP_LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// A client that moves no byte of its command or its replies is closed after once to twice this time.
pub(crate) const RESP_STALL_TIMEOUT: Duration = Duration::from_secs(15);
/// After this idle time, the system asks whether the client's machine is still there.
pub(crate) const RESP_KEEP_ALIVE: Duration = Duration::from_secs(120);

// Refusals

/// The counts keep this many names of unknown commands, and as many first words of errors.
pub(crate) const MADE_UP_NAMES_MAX: usize = 128;
/// A longer name is not kept.
pub(crate) const MADE_UP_NAME_BYTES_MAX: usize = 32;
/// The log names each command and cause at most once in this time.
pub(crate) const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(600);

// Passwords

/// Maximum number of passwords: the old and the new one of a rotation.
pub(crate) const RESP_PASSWORDS_MAX: usize = 2;
/// An address can try this many wrong passwords at once.
pub(crate) const GUESSES_WITHOUT_WAIT: u32 = 10;
/// After those, an address can try one password in this time.
pub(crate) const GUESS_INTERVAL: Duration = Duration::from_millis(200);
/// A login that would have to wait longer is refused.
pub(crate) const GUESS_WAIT_MAX: Duration = Duration::from_secs(4);

const _: () = assert!(GUESS_WAIT_MAX.as_millis() < RESP_LOGIN_TIMEOUT.as_millis());

// Lua scripts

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

/// A script first runs on the event loop, within these four limits. Beyond them, it starts again on a
/// thread of its own.
pub(crate) const BRIEF_SCRIPT_BYTES: usize = 32 << 10;
pub(crate) const BRIEF_SCRIPT_STEPS: usize = 100_000;
pub(crate) const BRIEF_SCRIPT_TIME: Duration = Duration::from_millis(20);
pub(crate) const BRIEF_SCRIPT_MEMORY_BYTES: usize = 4 << 20;
/// A loop spends this long on scripts that turn out to be slow, and then one part in
/// [`WASTED_LOOP_FACTOR`] of its time. Beyond that, it gives up after [`HASTY_SCRIPT_STEPS`].
pub(crate) const WASTED_LOOP_TIME_MAX: Duration = Duration::from_millis(20);
pub(crate) const WASTED_LOOP_FACTOR: u32 = 10;
pub(crate) const HASTY_SCRIPT_STEPS: usize = 2_000;

/// The steps between two checks of the limits. It is small because one instruction can copy or
/// compare megabytes.
pub(crate) const STEPS_PER_CHECK: usize = 100;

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
