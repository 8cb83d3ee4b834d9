//! Bounds and intervals of the store, apart from the limits of its API (`switchboard_api::limits`).

use std::time::Duration;

pub use switchboard_admin::limits::*;
pub use switchboard_node::limits::*;

// Starting and stopping

/// How often a starting node checks whether every shard has a leader.
pub const READY_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// How often a node that was ready checks whether every shard still has a leader.
pub const READINESS_INTERVAL: Duration = Duration::from_millis(250);
/// How long a starting node that serves half of the shards waits for the others, before it is
/// ready.
pub(crate) const ALL_SHARDS_WAIT_MAX: Duration = Duration::from_secs(10);
/// How long a new node with `single` listens for a cluster that knows its address.
pub(crate) const FOUNDING_WAIT: Duration = Duration::from_millis(400);
/// How often a node with `single` checks whether another cluster has called it.
pub(crate) const CLAIM_CHECK_INTERVAL: Duration = Duration::from_millis(100);
const _: () = assert!(FOUNDING_WAIT.as_millis() > 3 * PEER_DIAL_PAUSE.as_millis());
/// How often a running node checks whether its log has failed.
pub const LOG_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Time for calls in flight to complete during a shutdown.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a stopping node checks whether its data directory can be opened again.
pub const RELEASE_CHECK_INTERVAL: Duration = Duration::from_millis(2);
