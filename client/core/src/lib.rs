//! The part of a device that is the same on every platform: its protocol, encryption and
//! conversations. This crate does no input or output and reads no clock.
//!
//! ```text
//!                       application                   database
//!                            │                            ▲
//!  messenger    conversations, devices of users, keys ────┘ what to store, before anything is sent
//!    │   encryption          │
//!  protocol     outbox, acknowledgements, duplicates
//!                            │
//!                     frames of the gateway
//! ```
//! `switchboard-device` connects [`protocol`] to a gateway. `switchboard-messenger` adds
//! [`MessengerState`] and a database.

#![forbid(unsafe_code)]

mod encryption;
pub mod limits;
pub mod messenger;
pub mod protocol;

pub use encryption::{
    Content, ContentKind, DeviceIdentity, DeviceList, DeviceListError, HistoryPart, Keyring,
    KnownContact, MessageHeader, OneTimeKey, OpenError, SafetyNumber, SealError, SessionError,
    SignedDeviceList, StoredRecord, StoredStateError, UserKey, UserKeyTransfer, is_envelope,
};
pub use messenger::MessengerState;
