//! Logs `tracing` events and panics to standard error, as text or as one JSON object per line.
//!
//! Events of the levels INFO, WARN and ERROR must not contain message bodies, tokens or user ids.

mod event_writer;
mod log_writer;

use std::{
    io::{self, Write as _},
    sync::OnceLock,
};

use serde::{Deserialize, Serialize};
pub use switchboard_service::log_lines::{LogThrottle, is_unprintable, printable, printable_line};
use tracing::Metadata;
use tracing_subscriber::{
    EnvFilter, filter::filter_fn, layer::SubscriberExt as _, util::SubscriberInitExt as _,
};

use self::{event_writer::EventWriter, log_writer::LogWriter};
use crate::{
    config::{Faults, SettingType, ValueKind},
    limits::LOG_FLUSH_MAX,
};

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
        /// A filter in the syntax of `EnvFilter`, for example `info,switchboard_store=debug`.
        pub filter: String = "info".to_owned(),
        /// `text` or `json`.
        pub format: LogFormat,
    }
}

impl LogConfig {
    /// Checks the filter. `key` is the key of this section.
    pub fn validate(&self, key: &str, faults: &mut Faults) {
        if let Err(error) = EnvFilter::try_new(&self.filter) {
            faults.add(&format!("{key}.filter"), &format!("is not a valid log filter: {error}"));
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
