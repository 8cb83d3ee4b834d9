//! The kit for tests, benchmarks and the fault campaign.
//!
//! | to get | use |
//! |---|---|
//! | servers as real processes | [`TestBinary`], [`ProcessCluster`] |
//! | an operator's commands | [`Operator`] |
//! | a Redis client | [`RespClient`]; without a runtime [`BlockingRespClient`] or [`ask_redis`] |
//! | a store, a chat and a gateway in the test's process | `shared/in_process.rs` |
//! | a device | `shared/test_device.rs` |
//! | a panic in a server's task | `shared/panicking_metric.rs` |
//!
//! A test binary includes the files of `shared` with `#[path]`. So this crate depends on no server,
//! and the tests of one server do not wait for the others to compile.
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
mod operator;
mod process;
mod redis;
mod wait;

pub use binary::{TestBinary, run_command};
pub use cluster::{
    ANY_PORT, ProcessCluster, address_of, cluster_init_args, dev_args, free_address,
    free_addresses, store_addresses,
};
pub use failover::{Failover, measure_failovers};
pub use inbox::{InboxMessage, check_inbox};
pub use operator::{CommandLine, Operator, parse_json};
pub use process::{ErrorOutput, TestProcess, http_get};
pub use redis::{BlockingRespClient, RedisPort, RespClient, ask_redis, try_redis};
pub use switchboard_loadgen::checker;
pub use switchboard_loadgen::process::{ChildProcess, Signal};
pub use wait::{TIMEOUT, wait_until, with_timeout};

/// True if `SWITCHBOARD_TESTS=full` asks for the large form of each test.
#[must_use]
pub fn is_full_run() -> bool {
    std::env::var_os("SWITCHBOARD_TESTS").is_some_and(|value| value == "full")
}
