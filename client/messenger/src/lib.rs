//! A device that encrypts its messages and keeps them in a local database.
//!
//! ```text
//! application ── Messenger ─┬─ worker ─┬─ Runtime    of `switchboard-core`: decides everything
//!                           │          ├─ Database   its rows
//!                           │          └─ Device     its connection to a gateway
//!                           └─ Database, for reading
//! ```
//! Messages can be written without a network, and are sent when there is one. One transaction
//! stores a received message, its id, and the keys that its decryption has changed. Only then is
//! the message acknowledged, so a device can be killed at any time.
//!
//! Several processes can open the database of one device, such as an application and its extension
//! for notifications. The gateway serves only the one that connected last.

#![forbid(unsafe_code)]

mod database;
mod error;
mod messenger;
mod update;
mod worker;

pub use database::{
    ConversationSummary, Database, DatabaseError, DatabaseKey, HistoryPage, Timeline, decompose,
};
pub use error::{ConversationError, MessengerError};
pub use messenger::{FileOptions, Messenger};
pub use switchboard_core::messenger::{
    AccessChange, AccessList, AccessPolicy, LinkCodeError, LocalMessage, MessageBody, MessageKey,
    MessageState, MessengerEvent, RecoveryError, RecoveryStatus, RemoveDeviceError, ReportSummary,
    Upload, WatchPresenceError, WriteError,
};
pub use switchboard_core::{
    Annotations, Attachment, ContentError, ConversationSettings, CustomContent, FileError,
    InvalidDetails, MessageDetails, Reaction, SafetyNumber,
    limits::MESSAGE_BYTES_MAX,
    store::{Mark, MarkKind},
};
pub use switchboard_device::DeviceOptions;
pub use update::{QueuedFile, Update};
