//! `switchboard-messenger` as a library for Kotlin, Swift and Python.
//!
//! ```text
//! application ── kotlin/, swift/, python/ ── generated code ── this crate ── Messenger
//!                idioms of each language     by UniFFI
//! ```
//! The names are those of `client/web`. UniFFI copies the comments of exported items into the
//! generated code, so they contain no links to Rust items. `docs/clients.md` has examples.

#![forbid(unsafe_code)]
// UniFFI passes arguments by value.
#![allow(clippy::needless_pass_by_value)]

mod error;
mod event;
mod known_answers;
mod messenger;
mod options;
mod runtime;

pub use error::{MessengerError, TokenCallbackError, TransferError};
pub use event::{
    AccessList, AccessPolicy, Attachment, Conversation, ConversationSettings, CustomContent, Event,
    HistoryPage, Message, MessageState, Reaction, RecoveryStatus, ReportSummary, Upload,
};
pub use known_answers::decrypt_known_answers;
pub use messenger::{FileOptions, Messenger, QueuedFile, TransferProgress};
pub use options::{MessengerOptions, TokenProvider, create_database_key};
pub use runtime::stop_threads;

uniffi::setup_scaffolding!();
