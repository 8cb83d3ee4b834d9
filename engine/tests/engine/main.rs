//! Tests of the engine through its public API.

mod backup;
mod commands;
mod crash;
mod log;
mod public_api;
mod shard;
mod store;
