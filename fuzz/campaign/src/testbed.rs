//! The system under test: hosts with a network, clocks and disks, and the servers on them.
//!
//! All files are in the working directory of the seed, so their paths have no spaces.

mod clocks;
mod disk;
mod host;
mod logs;
mod network;
mod operator;
mod servers;
mod tool;

pub(super) use clocks::{HostClocks, find_libfaketime};
pub(super) use disk::StoreDisk;
pub(super) use host::{TestCell, TestHost};
pub(super) use network::{DirectedLink, HostNetwork};
pub(super) use operator::ClusterOperator;
pub(super) use servers::{CA_FILE, LOGIN_KEY_FILE, RecoveryFailure, ServerRelease, ServerSet};
pub(super) use tool::run_tool;
