//! Bounds of the commands. The bounds of the API are in `switchboard_api::limits`, and the bounds
//! of load generators are in `switchboard_loadgen::limits`.

use std::time::Duration;

/// Maximum size of a plan file for `shard apply`: enough for tens of thousands of moves.
pub(crate) const PLAN_BYTES_MAX: u64 = 1 << 20;
/// How long a command waits until gateways have closed the connections of a revoked login. The
/// store waits for less time, so its answer arrives before this timeout.
pub(crate) const REVOCATION_TIMEOUT: Duration = Duration::from_secs(15);
/// Longest wait for blocked threads at the end of a command. They cannot be cancelled.
pub(crate) const RUNTIME_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// The replicas that a plan gives each shard.
pub(crate) const REPLICAS_PER_SHARD: usize = 3;
