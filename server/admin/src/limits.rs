//! Bounds and intervals of operators' calls and of the tasks that keep the cluster in shape.

use std::time::Duration;

pub use switchboard_controller::limits::*;
pub(crate) use switchboard_node::limits::{
    CELL_LINK_CHECK_INTERVAL, FORWARD_TIMEOUT, PEER_CONNECT_TIMEOUT, PEER_DIAL_PAUSE,
    PEER_PING_INTERVAL, PEER_PING_TIMEOUT, READY_CHECK_INTERVAL, RETRY_AFTER,
};

// The number of shards

/// How long one call waits for the split that creates the shard which it names. Callers repeat it.
pub const FIRST_SPLIT_WAIT_MAX: Duration = Duration::from_millis(1_500);
/// An event loop that takes this share of a core is busy.
pub const LOOP_BUSY_SHARE: f64 = 0.8;
/// How often the CPU time of the loops is read.
pub const LOAD_SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// The load of a loop is its mean over this many intervals.
pub const LOAD_SAMPLES: usize = 6;

// Status

/// A node that takes longer to return its status counts as down.
pub const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// The rates and latencies in a status are those of this many seconds.
pub const STATUS_TRAFFIC_SECONDS: usize = 5;
/// The latencies of values in the metrics are those of this many seconds.
pub const METRICS_TRAFFIC_SECONDS: usize = 60;

/// How often the view is collected for the metrics.
pub const METRICS_VIEW_INTERVAL: Duration = Duration::from_secs(5);

// Events

/// How often a node looks for events, asks the others for theirs, and at most writes its file.
pub(crate) const HISTORY_INTERVAL: Duration = Duration::from_secs(1);

// The console

/// Maximum number of actions over HTTP in the overview's list `audit`.
pub const AUDIT_RECORDS_MAX: usize = 32;
/// Maximum number of events in the overview.
pub const SHOWN_EVENTS_MAX: usize = 200;
/// A replica that has yet to apply this many committed entries needs attention. Nodes report at
/// different moments, so a busy replica always seems a few entries behind.
pub const LAG_ATTENTION_ENTRIES: u64 = 1_000;
/// Maximum number of leadership transfers in flight when a node steps down.
pub const TRANSFERS_AT_ONCE_MAX: usize = 64;
/// Number of mailboxes in the list of the deepest.
pub const DEEPEST_MAILBOXES_MAX: usize = 10;
/// Maximum number of concurrent searches for the deepest mailboxes on one node. Further ones wait.
pub const MAILBOX_SEARCHES_MAX: usize = 1;
/// How long the list of the deepest mailboxes is reused, because a search may read every user.
pub const MAILBOX_SEARCH_REUSE: Duration = Duration::from_secs(5);
/// Number of keys on one page of the console's search.
pub const FOUND_KEYS_MAX: usize = 50;
/// The console shows at most this much of a value.
pub const SHOWN_VALUE_BYTES_MAX: usize = 64 << 10;
/// The console shows at most this many fields of a value.
pub const SHOWN_FIELDS_MAX: usize = 200;

// Members

/// How often a node with `peers` asks them whether a cluster can be founded.
pub const FOUNDING_SURVEY_INTERVAL: Duration = Duration::from_millis(100);
/// How often such a node logs what it waits for.
pub const FOUNDING_WARNING_INTERVAL: Duration = Duration::from_secs(5);

/// Pause between two requests to other nodes for a newer membership.
pub const MEMBERSHIP_REFRESH_PAUSE: Duration = Duration::from_secs(1);

// Operators' calls

/// Timeout for asking a group's leader for its log index and applying the entries up to it.
pub const READ_POINT_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause between two attempts to reach a group's leader.
pub const READ_POINT_PAUSE: Duration = Duration::from_millis(50);
/// Maximum number of concurrent backups and verifications on one node. Each reads all data.
pub const BACKUPS_MAX: usize = 1;
/// Size of the chunks in which a backup is streamed.
pub const BACKUP_CHUNK_BYTES: usize = 256 << 10;
/// Maximum number of backup chunks buffered ahead of the client.
pub const BACKUP_CHUNKS_AHEAD_MAX: usize = 4;
/// A backup is aborted if its client reads nothing for this time, because a running export blocks
/// the shard's checkpoints.
pub const BACKUP_STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a running backup renews its note for the gateways. They allow for five minutes.
pub const BACKUP_NOTE_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of concurrent probes on one node. Two would distort each other's results.
pub const PROBES_MAX: usize = 1;
/// Default number of syncs in a probe.
pub const PROBE_SYNCS: u32 = 100;
/// Largest number of syncs in a probe.
pub const PROBE_SYNCS_MAX: u32 = 1_000;
/// How many times a probe calls every other node.
pub const PROBE_CALLS: u32 = 50;
/// Pause before each sync and after each call of a probe, so that it does not slow down requests.
pub const PROBE_PAUSE: Duration = Duration::from_millis(20);
/// Maximum number of attempts to get all replicas' hashes at the same log index.
pub const COMPARE_TRIES_MAX: u32 = 50;
/// Pause between two attempts to compare replicas.
pub const COMPARE_PAUSE: Duration = Duration::from_millis(50);

// Starting and stopping

/// How long a new node with `single` listens for a cluster that knows its address.
pub const FOUNDING_WAIT: Duration = Duration::from_millis(400);
const _: () = assert!(FOUNDING_WAIT.as_millis() > 3 * PEER_DIAL_PAUSE.as_millis());
/// How often a running node checks whether its log has failed.
pub const LOG_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Time for calls in flight to complete during a shutdown.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a stopping node checks whether its data directory can be opened again.
pub const RELEASE_CHECK_INTERVAL: Duration = Duration::from_millis(2);
