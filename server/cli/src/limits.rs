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
/// How long a command that has met a silent or cut-off node waits for the answers of the others.
pub(crate) const NODE_PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a command polls the progress of moves.
pub(crate) const MOVES_POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Such a command gives up if no node answers for this long.
pub(crate) const MOVES_NO_ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
/// It also gives up if nothing moves for this long, while the controller names an obstacle.
pub(crate) const MOVES_BLOCKED_TIMEOUT: Duration = Duration::from_secs(30);
/// A move counts as undone if its replica has not moved, and the move is missing from more than
/// this many polls in a row. One poll is not enough, because nodes learn at different times that a
/// move has ended and where the replica is.
pub(crate) const MOVES_UNLISTED_POLLS_MAX: u32 = 4;
/// How long `shard rebalance` waits for the cluster to spread its leaders after the last move.
pub(crate) const LEADER_BALANCE_TIMEOUT: Duration = Duration::from_secs(90);

/// How long `value import` waits for a connection to the store, or for a reply.
pub(crate) const IMPORT_TIMEOUT: Duration = Duration::from_secs(30);

/// How long `directory --data` waits for another process to close the store, and how often it tries.
pub(crate) const DATA_LOCK_TIMEOUT: Duration = Duration::from_secs(5);
pub(crate) const DATA_LOCK_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How often `directory` checks that its parent process lives.
pub(crate) const PARENT_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How often a command opens the snapshot of an embedded store, while its writer keeps reusing the files.
pub(crate) const OUTDATED_SNAPSHOTS_MAX: u32 = 10;
