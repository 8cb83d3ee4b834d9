//! Logs `tracing` events and panics to standard error, as text or as one JSON object per line.
//!
//! Events of the levels INFO, WARN and ERROR must not contain message bodies, tokens or user ids.

mod log_filter;
mod log_writer;

use std::{
    io::{self, Write},
    sync::OnceLock,
};

use serde::{Deserialize, Serialize};
use tracing::Metadata;
use tracing_subscriber::{
    EnvFilter, filter::filter_fn, layer::SubscriberExt as _, util::SubscriberInitExt as _,
};

use self::log_writer::LogWriter;
use crate::{
    config::{Faults, SettingType, ValueKind},
    limits::LOG_FLUSH_MAX,
};

pub use switchboard_service::log_lines::{LogThrottle, is_unprintable, printable, printable_line};

/// The writer of the process; set by [`init`].
static WRITER: OnceLock<LogWriter> = OnceLock::new();

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Human-readable text.
    #[default]
    Text,
    /// For programs: one JSON object per line.
    Json,
}

impl SettingType for LogFormat {
    const KIND: ValueKind = ValueKind::Text;
}

crate::settings! {
    /// The section `[log]` of each configuration.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    pub struct LogConfig {
        /// A level: `off`, `error`, `warn`, `info`, `debug` or `trace`. Levels for single targets can
        /// follow, in the syntax of `EnvFilter`: `info,switchboard_store=debug`.
        pub filter: String = "info".to_owned(),
        /// `text` or `json`.
        pub format: LogFormat,
    }
}

impl LogConfig {
    /// Checks the filter. `key` is the key of this section.
    pub fn validate(&self, key: &str, faults: &mut Faults) {
        if let Err(problem) = log_filter::check(&self.filter) {
            faults.add(&format!("{key}.filter"), &problem);
        }
    }
}

/// Starts logging. Returns false if the process already has a subscriber, which is kept.
///
/// # Errors
/// When the thread that writes the log cannot be started.
pub fn init(config: &LogConfig) -> io::Result<bool> {
    let writer = match WRITER.get() {
        Some(writer) => writer,
        None => {
            let started = LogWriter::start(io::stderr())?;
            WRITER.get_or_init(|| started)
        }
    };
    // `validate` reports an invalid filter. Here, the default filter is used instead.
    let filter = EnvFilter::try_new(&config.filter).unwrap_or_else(|_| EnvFilter::new("info"));
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        // By default, the subscriber prints its own errors to standard error, and panics if the
        // pipe is closed.
        .log_internal_errors(false);
    let installed = match config.format {
        LogFormat::Text => {
            use std::io::IsTerminal as _;
            let builder = builder.with_writer(|| EventWriter(writer.clone()));
            let builder = builder.with_ansi(std::io::stderr().is_terminal());
            builder.finish().with(filter_fn(has_no_secrets)).try_init().is_ok()
        }
        LogFormat::Json => {
            let builder = builder.with_writer(|| writer.clone());
            let builder = builder.json().flatten_event(true);
            builder.finish().with(filter_fn(has_no_secrets)).try_init().is_ok()
        }
    };
    if installed {
        // The default hook writes to standard error directly, which may block.
        std::panic::set_hook(Box::new(|panic| {
            let backtrace = std::backtrace::Backtrace::capture();
            tracing::error!(%backtrace, "{panic}");
        }));
    }
    Ok(installed)
}

/// Returns false for event sources that must never be logged, whatever the filter says.
/// `tungstenite` logs whole WebSocket frames, which contain login tokens and messages.
fn has_no_secrets(source: &Metadata<'_>) -> bool {
    !source.target().starts_with("tungstenite")
}

/// Prints a human-readable line to standard error, after all earlier log lines. Control characters
/// are replaced.
pub fn print(text: &str) {
    let text = printable(text);
    // A server continues if the pipe is closed.
    let _ = match WRITER.get() {
        Some(writer) => writer.clone().write_all(format!("{text}\n").as_bytes()),
        None => writeln!(io::stderr(), "{text}"),
    };
}

/// Waits until all log lines are written, for at most [`LOG_FLUSH_MAX`].
pub fn flush() {
    if let Some(writer) = WRITER.get() {
        let _ = writer.flush(LOG_FLUSH_MAX);
    }
}

/// The indentation of all lines of an event except the first.
const INDENT: &str = "    ";
/// The character that starts every ANSI escape sequence. The subscriber emits only sequences that
/// set colours.
const ESCAPE: char = '\u{1b}';

/// Writes events to a log. Each write is one event.
///
/// An event may contain names that users have chosen. Without the indentation, a user could forge a
/// log event by putting a line break into a name.
struct EventWriter<W>(W);

impl<W: Write> Write for EventWriter<W> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        self.0.write_all(indent_event(&String::from_utf8_lossy(event)).as_bytes())?;
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Indents all lines of an event but the first, and replaces control characters.
fn indent_event(event: &str) -> String {
    let event = event.strip_suffix('\n').unwrap_or(event);
    if event.bytes().fold(true, |is_plain, byte| is_plain & (b' '..=b'~').contains(&byte)) {
        return [event, "\n"].concat();
    }
    let mut marked = String::with_capacity(event.len() + 1);
    for (at, character) in event.char_indices() {
        match character {
            '\n' => marked.extend(["\n", INDENT]),
            ESCAPE if sets_colour(&event[at + 1..]) => marked.push(ESCAPE),
            _ if is_unprintable(character) => marked.push('\u{fffd}'),
            _ => marked.push(character),
        }
    }
    marked + "\n"
}

/// Whether an escape character followed by `text` begins an ANSI colour sequence.
fn sets_colour(text: &str) -> bool {
    let parameters = text.strip_prefix('[').unwrap_or_default();
    let command = parameters.trim_start_matches(|c: char| c.is_ascii_digit() || c == ';');
    command.starts_with('m')
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::*;

    #[derive(Clone, Default)]
    struct TestLog(Arc<Mutex<Vec<u8>>>);

    impl Write for TestLog {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_line_break_in_a_name_does_not_begin_an_event() {
        let log = TestLog::default();
        let writer = log.clone();
        let subscriber = tracing_subscriber::fmt()
            .with_ansi(false)
            .with_writer(move || EventWriter(writer.clone()))
            .finish();
        let name = "x\n2026-01-01T00:00:00Z ERROR store: disk lost\r\n\u{1b}[2Jforged";
        tracing::subscriber::with_default(subscriber, || {
            tracing::info!(%name, "chat {name} connected");
            tracing::info!("next");
        });
        let text = String::from_utf8(log.0.lock().clone()).expect("text");
        let events: Vec<&str> = text.lines().filter(|line| !line.starts_with(INDENT)).collect();
        assert_eq!(events.len(), 2, "{text}");
        assert!(events[1].ends_with("next"), "{text}");
        assert!(!text.contains(['\r', ESCAPE]), "{text}");
    }

    #[test]
    fn only_colours_reach_the_terminal() {
        let event = "\u{1b}[2m12:00\u{1b}[0m \u{1b}[1;31mERROR\u{1b}[0m \u{1b}[2Jx\u{1b}";
        let expected = event.replace("\u{1b}[2J", "\u{fffd}[2J").replace("x\u{1b}", "x\u{fffd}");
        assert_eq!(indent_event(event), expected + "\n");
    }
}
