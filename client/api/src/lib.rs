//! The wire contract of Switchboard: protobuf types, gRPC stubs, validation and sharding.
//!
//! This crate opens no connection. `switchboard-sdk` is a client of the store, and
//! `switchboard-device` is a client of the gateway.

#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod alarm;
pub mod back_end_copy;
pub mod direct_receipt;
pub mod file_storage;
pub mod files;
pub mod frame;
pub mod franking;
pub mod limits;
pub mod locate;
pub mod own_copy;
mod pre_encoded;
#[doc(hidden)]
pub mod reasons;
#[cfg(feature = "grpc")]
#[doc(hidden)]
pub mod rpc;
mod shard;
pub mod signed_list;
pub mod silent_message;
#[doc(hidden)]
pub mod text_id;
pub mod validate;
mod values;

pub use pre_encoded::{LocateStreamResponse, PreEncoded};
pub use shard::{shard_of, shard_of_hash};

/// Generated code of the package `switchboard.v1`.
#[allow(missing_docs, unreachable_pub, clippy::all, rustdoc::all)]
pub mod v1 {
    include!("generated/switchboard.v1.rs");
}

/// Generated code of the device protocol, package `switchboard.device.v1`.
pub mod device {
    /// Version 1.
    #[allow(missing_docs, unreachable_pub, clippy::all, rustdoc::all)]
    pub mod v1 {
        include!("generated/switchboard.device.v1.rs");
    }
}

/// The default sender of messages that a back end sends. No device can log in as this user or send
/// messages to this user. Receipts to this user are dropped.
pub const SYSTEM_USER: &[u8] = b"switchboard:system";

/// The namespace whose notices tell of missed deadlines of messages. No call for values reaches it.
pub const DEADLINE_NAMESPACE: &[u8] = b"switchboard.unacknowledged";

/// A `Claim` with this push token replaces the stored token and disables wake-ups.
pub const NO_PUSH_TOKEN: &str = "\0";

/// The address with which a gateway registers if it uses `GatewayEventService`. No process calls it.
pub const NO_ADDRESS: &str = "none";

/// The encoded `FileDescriptorSet` of both packages, for server reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!("generated/descriptors.bin");
