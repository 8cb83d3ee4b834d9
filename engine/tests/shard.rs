//! Tests of a shard on a simulated disk: its replies, its durability, and the agreement of
//! replicas.

#[path = "shard/access.rs"]
mod access;
#[path = "shard/bad_input.rs"]
mod bad_input;
#[path = "shard/checkpoints.rs"]
mod checkpoints;
#[path = "shard/command_kinds.rs"]
mod command_kinds;
#[path = "shard/compression.rs"]
mod compression;
#[path = "shard/deepest_mailboxes.rs"]
mod deepest_mailboxes;
#[path = "shard/determinism.rs"]
mod determinism;
#[path = "shard/device_keys.rs"]
mod device_keys;
#[path = "shard/golden.rs"]
mod golden;
#[path = "shard/ids.rs"]
mod ids;
#[path = "shard/random_commands.rs"]
mod random_commands;
#[path = "shard/restoring.rs"]
mod restoring;
#[path = "shard/revocations.rs"]
mod revocations;
#[path = "shard/shard_model.rs"]
mod shard_model;
#[path = "shard/splits.rs"]
mod splits;
#[path = "shard/support.rs"]
mod support;
#[path = "shard/values.rs"]
mod values;
