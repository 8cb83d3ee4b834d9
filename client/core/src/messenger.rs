//! The encrypted conversations of one device. Does no I/O and reads no clock.
//!
//! ```text
//! application: send, show, link, remove ─▶ ┌────────────────┐ ─▶ changes: stored first
//! gateway: received, accepted, keys     ─▶ │ MessengerState │ ─▶ actions: then carried out
//! database: records at the start        ─▶ └────────────────┘ ─▶ events: then shown
//! ```
//! [`MessengerState`] consists of parts. Each part owns its fields and takes the other parts that
//! it needs as arguments. A module uses only the modules below it in this table.
//!
//! | module | contents |
//! |---|---|
//! | `state` | `MessengerState`: the calls, and the order in which the parts act on each |
//! | `backup` | keeps the backup up to date, and restores it |
//! | `linking` | passes the user's key and the history to a new device |
//! | `receiving` | holds, decrypts and stores received messages; disappearing messages |
//! | `repair` | notices lost messages, requests them, and answers such requests |
//! | `sending` | the outbox, undelivered messages, read notices, signals, uploads and reports |
//! | `account_settings` | read receipts and the names of devices |
//! | `account` | the keys of this device, and the list of its user's devices |
//! | `contacts` | the devices and keys of each user, and the work that a user may cause |
//! | `access` | who may write to this user |
//! | `io` | the time, the state of the connection, and the output of the current call |
//! | `clock` | how much time has passed, whatever the clock of the device says |
//! | `output`, `local_message` | what the caller has to do, and the messages that it stores |
//!
//! Invariants:
//! - The messages to a user are encrypted and sent in the order of writing.
//! - A message is acknowledged only after its content and the new keys are stored in one
//!   transaction.

mod access;
mod account;
mod account_settings;
mod backup;
mod clock;
mod contacts;
mod io;
mod linking;
mod local_message;
mod output;
mod receiving;
mod repair;
mod sending;
mod state;

pub use self::{
    access::{AccessChange, AccessList, AccessPolicy},
    account::{LinkCodeError, RemoveDeviceError, device_in_link_code},
    backup::{RecoveryError, RecoveryStatus},
    local_message::{LocalMessage, MessageBody, MessageKey, MessageState},
    output::{Action, Change, EncryptedMessage, MessengerEvent, MessengerOutput},
    receiving::{HeldMessages, ReceivedMessage, ReceivedReceipt},
    sending::{ReportSummary, Upload, WatchPresenceError, WriteError},
    state::MessengerState,
};
pub(crate) use self::{
    backup::PartRows,
    local_message::{SendAttempt, StampedMessage},
    output::{DeviceAddress, RowTask, RowWork},
    repair::add_progress,
};
