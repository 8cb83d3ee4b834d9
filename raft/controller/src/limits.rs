//! Bounds and intervals of the controller.

use std::time::Duration;

pub use switchboard_raft::limits::REPLICAS_PER_SHARD;

// Nodes

/// The pause between two polls of all nodes.
pub(crate) const NODE_POLL_PAUSE: Duration = Duration::from_secs(1);
/// By default, a node is lost once it has been silent for this long. That outlasts a reboot.
pub const REPLACE_AFTER: Duration = Duration::from_secs(15 * 60);
/// With a shorter time, one missed poll would replace a node.
pub const REPLACE_AFTER_MIN: Duration = NODE_POLL_PAUSE;
/// A shorter fault of a node undoes no move, and ends no rebalance.
pub const BRIEF_FAULT_MAX: Duration = Duration::from_secs(10);
/// Maximum number of voters in the meta group. The other nodes are learners.
pub const META_VOTERS_MAX: usize = 5;

// Plans

/// A shard with less memory counts as this large. So an empty cluster has a room too.
pub(crate) const COUNTED_SHARD_BYTES_MIN: u64 = 1 << 20;
/// Once a node uses more than this share of a limit, a rebalance relieves the fullest nodes.
pub(crate) const NEAR_FULLNESS: f64 = 1.0 / 2.0;
/// Up to this share of its limits, a node gets replicas by its size alone. The gap to
/// [`NEAR_FULLNESS`] keeps one plan from undoing the last while the data grows and shrinks.
pub(crate) const FAR_FULLNESS: f64 = 1.0 / 3.0;
const _: () = assert!(FAR_FULLNESS < NEAR_FULLNESS);

// Moves

/// How often the controller decides, and checks each move.
pub const MOVE_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum number of concurrent moves in the whole cluster. Each move reads a shard on one node and
/// writes it on another.
pub const MOVES_AT_ONCE_MAX: usize = 4;
/// A learner may become a voter once it lags by at most this many entries. That is roughly the
/// number of entries in flight.
pub const CATCH_UP_ENTRIES_MAX: u64 = 64;
/// During a move, a replica may take over leadership if it lags by at most this many entries.
pub const HAND_OVER_ENTRIES_MAX: u64 = switchboard_raft::limits::BALANCE_ENTRIES_BEHIND_MAX;
/// A move without progress for this time is reported as stalled.
pub const MOVE_STALLED_AFTER: Duration = Duration::from_secs(10);
/// A move that is blocked for a known reason is reported as stalled after this time.
pub const MOVE_BLOCKED_AFTER: Duration = Duration::from_secs(2);

// Texts

/// Maximum number of nodes or shards that one sentence lists. The rest is counted.
pub const LISTED_IDS_MAX: usize = 8;
