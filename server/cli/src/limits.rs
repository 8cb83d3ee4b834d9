//! Bounds of the commands. The bounds of the API are in `switchboard_api::limits`, and the bounds
//! of load generators are in `switchboard_loadgen::limits`.

use std::time::Duration;

use switchboard_api::limits::{FIELDS_BYTES_MAX, ITEMS_PER_BATCH_MAX};

/// Maximum size of a plan file for `shard apply`: enough for tens of thousands of moves.
pub(crate) const PLAN_BYTES_MAX: u64 = 1 << 20;
/// How long a command waits until gateways have closed the connections of a revoked login. The
/// store waits for less time, so its answer arrives before this timeout.
pub(crate) const REVOCATION_TIMEOUT: Duration = Duration::from_secs(15);
/// Longest wait for blocked threads at the end of a command. They cannot be cancelled.
pub(crate) const RUNTIME_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a command that has met a cut-off node waits for the answers of the other nodes.
pub(crate) const MAJORITY_SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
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

/// How long a command waits for a connection to Redis, or for a reply.
pub(crate) const REDIS_TIMEOUT: Duration = Duration::from_secs(30);
/// How long `value import` waits for a connection to the store, or for a reply.
pub(crate) const IMPORT_TIMEOUT: Duration = Duration::from_secs(30);
/// Keys that an import reads and writes together.
pub(crate) const IMPORT_BATCH_KEYS_MAX: usize = 512;
/// A batch of an import ends with the key that brings its keys to this length.
pub(crate) const IMPORT_BATCH_KEY_BYTES: usize = 512 << 10;
/// A batch of an import ends with the value that reaches this total size.
pub(crate) const IMPORT_BATCH_BYTES: usize = 8 << 20;
/// An import skips larger replies of Redis.
pub(crate) const IMPORT_REPLY_BYTES_MAX: u64 = 2 * FIELDS_BYTES_MAX as u64;
/// How often an import plans a key that changes in the store meanwhile.
pub(crate) const IMPORT_ATTEMPTS_MAX: usize = 4;
/// Failed keys in the JSON result of an import. Standard error names all.
pub(crate) const IMPORT_FAILURES_LISTED_MAX: usize = 1_000;
/// Maximum lifetime of the note about an imported key.
pub(crate) const IMPORT_NOTE_TTL_MS_MAX: u64 = 7 * 24 * 60 * 60 * 1000;
/// How long a note may outlive its copy, because it is written later.
pub(crate) const IMPORT_NOTE_LAG_MS_MAX: u64 = 10_000;
/// An import takes lifetimes for equal if they differ by at most this.
pub(crate) const IMPORT_TTL_TOLERANCE_MS: u64 = 1_000;

const _: () = assert!(IMPORT_BATCH_KEYS_MAX <= ITEMS_PER_BATCH_MAX);
