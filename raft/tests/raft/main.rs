//! Tests of replication through the crate's public API.

mod sim;
mod single_node;
