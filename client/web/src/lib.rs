//! The runtime of `client/core` for JavaScript.
//!
//! ```text
//!  ts/connection.ts   WebSocket, timer ──── commands ─────┐
//!  ts/device.ts       calls, events ─────────────────── DeviceCore ── client/core
//!  ts/database.ts     IndexedDB, LevelDB ── Task ─────────┘
//! ```
//! This crate does no input or output and decides nothing: it converts values.

#![forbid(unsafe_code)]
#![warn(missing_docs, rust_2018_idioms)]

mod calls;
mod connection;
mod convert;
mod device_core;
mod envelope;
mod files;
mod qr_code;
mod rows;
mod task;

pub use device_core::DeviceCore;
pub use envelope::open_envelope;
pub use files::hash_chunk;
pub use qr_code::encode_qr_code;
pub use rows::encrypt_plain_rows;
pub use task::Task;
