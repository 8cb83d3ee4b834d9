//! Tests of a shard on a simulated disk: its replies, its durability, and the agreement of
//! replicas.

mod access;
mod bad_input;
mod checkpoints;
mod command_kinds;
mod compression;
mod debug_output;
mod deepest_mailboxes;
mod determinism;
mod device_keys;
mod fields;
mod flushes;
mod golden;
mod ids;
mod marks;
mod memory;
mod random_commands;
mod recorded_runs;
mod restoring;
mod revocations;
mod shard_model;
mod splits;
mod steps;
mod support;
mod tabs;
mod values;
