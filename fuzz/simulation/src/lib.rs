//! The whole system in one process: store nodes, chats, gateways, programs with the SDK, devices and
//! Redis clients. They run their real code and speak real gRPC. One seed decides every turn of a
//! thread, every packet and every fault. `docs/testing.md` says how to run it.
//!
//! ```text
//!  runner: a process for each seed
//!     └─▶ seed_run ─┬─▶ faults ──┬─▶ world ─▶ cluster: servers, disks ─▶ kernel
//!                   └─▶ stories ─┘     └─▶ timeline: when service is due
//! ```
//! Violations go to the journal of the fault campaign, whose checkers the long stories run.
//!
//! To add a story or a fault, write its function, and add a row to the table in `stories.rs` or
//! `faults.rs`. Prove a story with a planted bug in `tests/simulation_itself.rs`.
//!
//! A run stays repeatable only while the product reads clocks and random numbers through libc, and
//! a node reads its files through `Files`.

#![cfg(all(target_os = "linux", target_arch = "x86_64", target_env = "gnu"))]
#![deny(unsafe_code)]

mod args;
mod cluster;
mod disk;
mod faults;
mod host;
mod kernel;
mod logs;
mod runner;
mod seed_run;
mod stories;
mod timeline;
mod webhook;
mod world;

pub use runner::run;
