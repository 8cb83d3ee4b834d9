//! The part of a device that is the same on every platform: its protocol, encryption and
//! conversations. This crate does no input or output and reads no clock.
//!
//! ```text
//!                         application
//!                              │ calls, events
//!  runtime      one transaction for each step ──────────── store ── rows of the platform
//!  messenger    conversations, devices of users, keys
//!    │   encryption            │
//!  protocol     outbox, acknowledgements, duplicates
//!  connection   login, renewal, pings, backoff
//!                              │ frames
//!                   socket of the platform
//! ```
//! `switchboard-device` supplies the socket, `switchboard-messenger` the rows, and `client/web`
//! both. The modules that only these clients use are hidden from the documentation, and may change
//! with any release. Their enums are exhaustive, so the compiler names each client that lacks a new
//! variant.
//!
//! Collections are hash tables unless their order matters, because each type of B-tree adds about
//! 6 KB of code to the web package.

#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod api;
#[doc(hidden)]
pub mod connection;
mod content;
mod encryption;
pub mod limits;
pub mod messenger;
pub mod protocol;
#[doc(hidden)]
pub mod runtime;
#[doc(hidden)]
pub mod store;
#[doc(hidden)]
pub mod text_ids;

#[doc(hidden)]
pub use content::picture;
pub use content::{
    Annotations, Attachment, ContentError, ConversationSettings, CustomContent, FileError,
    InvalidDetails, MessageDetails, Reaction,
};
pub use encryption::{
    Content, ContentKind, DeviceIdentity, DeviceList, DeviceListError, HistoryPart, Keyring,
    KnownContact, MessageHeader, OneTimeKey, OpenError, SafetyNumber, SealError, SessionError,
    SignedDeviceList, StoredRecord, StoredStateError, UserKey, UserKeyTransfer, is_envelope,
};
pub use messenger::MessengerState;
