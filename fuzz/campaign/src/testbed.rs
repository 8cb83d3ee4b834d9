//! The system under test: hosts with a network, clocks and disks, and the servers on them.
//!
//! All files are in the working directory of the seed, so their paths have no spaces.

mod balancer;
mod clocks;
mod disk;
mod host;
mod logs;
mod network;
mod operator;
mod own_gateway;
mod redis_cli;
mod servers;
mod side_cluster;

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use switchboard_harness::{TestBinary, run_command};

pub(super) use balancer::GrpcBalancer;
pub(super) use clocks::{HostClocks, find_libfaketime};
pub(super) use disk::StoreDisk;
pub(super) use host::{TestCell, TestHost};
pub(super) use network::{DirectedLink, HostNetwork};
pub(super) use operator::{ClusterOperator, check_nodes};
pub(super) use own_gateway::{OWN_GATEWAY_ADDRESS, OWN_GATEWAY_NAME, supervise_own_gateway};
pub(super) use redis_cli::{RedisCli, start_load_balancer};
pub(super) use servers::{CA_FILE, LOGIN_KEY_FILE, RecoveryFailure, SECRET_FILE, ServerSet};
pub(super) use side_cluster::{SIDE_DISK, SideCluster};

use crate::limits::RECOVERY_TIMEOUT;

/// The binary at `path`. The settings in the caller's environment do not reach it.
pub(super) fn isolated_binary(path: &Path) -> TestBinary {
    TestBinary::new(path).retain_variables(|name| name == "PATH").with_timeout(RECOVERY_TIMEOUT)
}

/// Splits a command line at white space. No shell reads it.
fn tool_command(line: &str) -> Command {
    let mut words = line.split_whitespace();
    let mut command = Command::new(words.next().unwrap_or_default());
    command.args(words);
    command
}

/// Runs a command line to its end, and returns its standard output.
pub(super) fn run_tool(line: &str) -> Result<String> {
    run_command(&mut tool_command(line))
}
