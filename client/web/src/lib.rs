//! The client core for JavaScript: the protocol, encryption and conversations of one device.
//!
//! ```text
//!  TypeScript                        this crate                  client/core
//!  WebSocket  ── receiveFrame ─────▶ ┌────────────┐ ─▶ DeviceProtocol
//!             ◀─ nextFrame ───────── │ DeviceCore │
//!  database   ◀─ takeChanges ─────── │            │ ─▶ MessengerState
//!  application ◀ commit (events) ─── └────────────┘
//! ```
//! Like `client/core`, this crate does no input or output. `ts/device.ts` calls it, and stores all
//! changes of a call in one transaction before it sends anything that follows from them.

#![forbid(unsafe_code)]
#![warn(missing_docs, rust_2018_idioms)]

mod convert;
mod device_core;
mod envelope;
mod frames;
mod input;
mod qr_code;
mod signals;
mod stored_device;

pub use convert::{decode_message, with_refusal};
pub use device_core::DeviceCore;
pub use envelope::open_envelope;
pub use qr_code::encode_qr_code;
pub use stored_device::StoredDevice;
