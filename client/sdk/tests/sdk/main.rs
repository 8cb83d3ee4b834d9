//! Tests the SDK through its public API.

mod client;
mod fake_store;
mod one_cluster;
mod presence;
mod threads;
mod unreachable_nodes;
