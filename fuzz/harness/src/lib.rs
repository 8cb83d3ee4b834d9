//! Runs real Switchboard processes for tests, benchmarks and the fault campaign.
//!
//! ```text
//!  TestBinary ──starts──▶ TestProcess ──▶ SwitchboardProcess ──▶ ChildProcess
//!  which binary, and      waits, signals,  reads the announced     ends with its owner
//!  in what environment    restarts         addresses
//! ```
//! The last two types and the [`checker`] of deliveries are in `switchboard-loadgen`, because
//! `switchboard bench` needs them too.

#![forbid(unsafe_code)]

mod binary;
mod cluster;
mod failover;
mod inbox;
mod process;

pub use binary::{TestBinary, run_command};
pub use cluster::{cluster_init_args, dev_args, free_address, free_addresses, store_addresses};
pub use failover::{Failover, measure_failovers};
pub use inbox::{InboxMessage, check_inbox};
pub use process::{ErrorOutput, TIMEOUT, TestProcess, http_get, wait_until};
pub use switchboard_loadgen::checker;
pub use switchboard_loadgen::process::{ChildProcess, Signal};

/// True if `SWITCHBOARD_TESTS=full` asks for the large form of each test.
#[must_use]
pub fn is_full_run() -> bool {
    std::env::var_os("SWITCHBOARD_TESTS").is_some_and(|value| value == "full")
}
