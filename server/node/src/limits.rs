//! Bounds and intervals of a node, apart from the limits of its API (`switchboard_api::limits`).

use std::time::Duration;

use switchboard_api::limits;
pub use switchboard_engine::internal::limits::MEMORY_FULL_PERCENT;
use switchboard_engine::internal::limits::STEP_ENTRY_BYTES_MAX;
pub use switchboard_raft::limits::REPLICAS_PER_SHARD;
use switchboard_raft::limits::SHORT_STEP_BYTES_MAX;

// Calls

/// Maximum number of responses that wait for a client to read them. At the maximum, the client's
/// requests are not read.
pub const STREAM_RESPONSES_MAX: usize = 64;
/// The retry delay suggested with a temporary error.
pub const RETRY_AFTER: Duration = Duration::from_millis(100);
/// Maximum number of concurrent streams on one HTTP/2 connection. Watches can take half of them.
pub const HTTP2_STREAMS_MAX: u32 = 2 * limits::WATCHES_PER_CONNECTION_MAX as u32;
/// Interval of pings on an idle connection.
pub const HTTP2_PING_INTERVAL: Duration = Duration::from_secs(20);
/// Flow-control window of a stream and of a connection.
pub const HTTP2_WINDOW_BYTES: u32 = 4 * 1024 * 1024;

/// The requests and replies of all clients take at most the node's memory divided by this number.
pub(crate) const CLIENT_MEMORY_DIVISOR: u64 = 5;
/// Their limit if the node's memory is unknown.
pub(crate) const CLIENT_BYTES_DEFAULT: u64 = 2 << 30;
/// How long a forwarded read, or a read by HTTP, waits for room in that memory.
pub const BUDGET_WAIT_MAX: Duration = Duration::from_secs(5);

// Starting and stopping

/// A node stops being ready once a shard has had no leader for this long. An election takes less
/// time.
pub const LEADERLESS_MAX: Duration = Duration::from_secs(3);
/// How often a node that starts, or is out of service, checks whether every shard has a leader.
pub const READY_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// How often a leader compares the limits of its shards with its configuration.
pub const RULES_CHECK_INTERVAL: Duration = Duration::from_secs(1);

// Forwarding

/// How long `PUBLISH`, `PUBSUB`, `SCRIPT LOAD` and `INFO` wait for another node.
pub const CLIENT_NEWS_TIMEOUT: Duration = Duration::from_secs(1);
/// The commands and steps whose publications wait for one node. Further ones count as missed.
pub(crate) const PUBLICATIONS_QUEUED_MAX: usize = 65_536;
/// The size of the publications that wait for one node. A larger step passes if it is alone.
pub(crate) const PUBLICATION_QUEUE_BYTES_MAX: usize = 64 << 20;
/// Maximum size of the channels that `PUBSUB` names or lists.
pub const CHANNEL_LIST_BYTES_MAX: usize = limits::RESPONSE_BYTES_MAX;
/// Timeout of a forwarded request.
pub const FORWARD_TIMEOUT: Duration = Duration::from_secs(10);
/// How often other nodes are polled for the shards that they lead.
pub const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often other nodes are polled for the shards that they lead, while a shard moves.
pub const LEADER_POLL_INTERVAL_MOVING: Duration = Duration::from_millis(20);
/// Minimum pause between leader polls that are triggered by misrouted requests.
pub const LEADER_POLL_PAUSE: Duration = Duration::from_millis(10);
/// Timeout for asking a node which shards it leads.
pub const LEADER_POLL_TIMEOUT: Duration = Duration::from_millis(500);
/// How often the shard map is compared with the last one published, while no change is announced.
pub const SHARD_MAP_INTERVAL: Duration = Duration::from_secs(1);

// Holding

/// How long a request is repeated while its shard has no leader.
pub const HOLD_MAX: Duration = Duration::from_secs(10);
/// The pause between two attempts doubles up to this time.
pub const HOLD_PAUSE_MAX: Duration = Duration::from_millis(50);

// Values

/// Bytes of keys and values up to which the writes of several clients share a batch.
pub const VALUE_BATCH_BYTES_MAX: usize = 512 << 10;
/// Values raise an alarm from this part of their configured limit on.
pub(crate) const VALUE_MEMORY_ALARM_PERCENT: u64 = 90;
/// All data of a node raises an alarm from this part of its limit on. A backlog grows fast, and at the
/// limit it stops new sessions too.
pub(crate) const STATE_MEMORY_ALARM_PERCENT: u64 = 75;
/// Maximum total length of the values in one response. The rest of its limit is for keys.
pub const VALUE_RESPONSE_BYTES: usize = limits::RESPONSE_BYTES_MAX / 2;
/// A page of a scan ends with the key that brings its keys above this length.
pub(crate) const VALUE_PAGE_KEY_BYTES: usize = limits::RESPONSE_BYTES_MAX / 4;
/// Maximum number of scans that run at the same time. Each takes a thread.
pub const SCAN_THREADS_MAX: usize = 8;
/// The size of a page unless the request names one.
pub const VALUE_PAGE_DEFAULT: u32 = 100;
/// The Redis port publishes the events of about this many keys after one read of its setting.
pub const VALUE_CHANGES_MAX: usize = 8_192;

// Kept expiries

/// How often a node asks the leaders for the notices of a namespace, while a take waits.
pub(crate) const TAKE_SURVEY_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum number of takes that wait at a node. Each keeps its request in the memory of clients.
pub const WAITING_TAKES_MAX: usize = 1_024;
/// Notices raise an alarm from this age on.
pub(crate) const NOTICE_ALARM_AGE: Duration = Duration::from_mins(15);
/// They also raise it from this part of their lifetime, or of their memory limit.
pub(crate) const NOTICE_ALARM_PERCENT: u32 = 25;

// Watches

/// How often a node checks that the replicas of its watches still follow their leaders.
pub const WATCH_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of streams of the shard map, of process lists, and of the events of gateways.
pub(crate) const CLUSTER_STREAMS_MAX: usize = 4_096;
/// Maximum number of streams that report the progress of moves.
pub(crate) const OPERATOR_STREAMS_MAX: usize = 256;
/// Watches of sessions and values may take this part of the node's memory.
pub(crate) const WATCH_MEMORY_DIVISOR: u64 = 4;

// Memory

/// A node raises an alarm once it would use more of its memory during a split.
pub(crate) const SPLIT_MEMORY_ALARM_PERCENT: u64 = 70;

const _: () = assert!(SPLIT_MEMORY_ALARM_PERCENT < MEMORY_FULL_PERCENT);

// The console

/// Number of seconds for which a node remembers its rates and latencies.
pub const ACTIVITY_SECONDS: usize = 120;

// The load

/// A report has at most this many keys, users, clients and slow calls.
pub(crate) const LOAD_ROWS_MAX: usize = 10;
/// A call is slow from this duration on. It is the default of Redis.
pub const SLOW_CALL_TIME: Duration = Duration::from_millis(10);
/// Maximum number of slow calls that a node keeps.
pub const SLOW_CALLS_MAX: usize = 128;

// Connections between nodes

/// Timeout for connecting to another node and opening the stream.
pub const PEER_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause between two attempts to connect. It is short, because requests wait for a node that
/// restarts.
pub const PEER_DIAL_PAUSE: Duration = Duration::from_millis(100);
/// Interval of pings on an idle connection to another node.
pub const PEER_PING_INTERVAL: Duration = Duration::from_secs(1);
/// A connection whose ping is not answered within this time is closed.
pub const PEER_PING_TIMEOUT: Duration = Duration::from_secs(2);
/// How often both ends of a link between cells check whether it is still of use.
pub const CELL_LINK_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of unanswered calls on one link. At the maximum, a further call fails at once.
pub const LINK_CALLS_MAX: usize = 8_192;
/// Maximum total size of the calls queued for sending on one link.
pub const LINK_BYTES_MAX: usize = 64 << 20;
/// Target size of a message between nodes: calls are batched until the message reaches this size.
pub const PEER_MESSAGE_BYTES: usize = 1 << 20;
/// Size of the chunks in which a snapshot is sent.
pub const SNAPSHOT_CHUNK_BYTES: usize = 256 << 10;
/// Maximum number of snapshot chunks buffered by the sender or the receiver.
pub const SNAPSHOT_CHUNKS_AHEAD_MAX: usize = 4;
/// How fast a snapshot is sent. The rate is limited, because the log and its replication need the
/// same disk and network.
pub const SNAPSHOT_BYTES_PER_S: u64 = 64 << 20;

// A message may exceed `PEER_MESSAGE_BYTES` by the size of its last call, which is an append, a step
// with the sources of its scripts, or a request.
const _: () = assert!(
    PEER_MESSAGE_BYTES + STEP_ENTRY_BYTES_MAX + SHORT_STEP_BYTES_MAX
        < limits::GRPC_MESSAGE_BYTES_MAX
);
const _: () =
    assert!(PEER_MESSAGE_BYTES + 2 * limits::REQUEST_BYTES_MAX < limits::GRPC_MESSAGE_BYTES_MAX);
const _: () = assert!(BUDGET_WAIT_MAX.as_millis() < FORWARD_TIMEOUT.as_millis());
const _: () = assert!(LEADER_POLL_PAUSE.as_millis() < LEADER_POLL_INTERVAL.as_millis());
const _: () = assert!(LINK_BYTES_MAX >= 2 * limits::REQUEST_BYTES_MAX);
const _: () = assert!(limits::REQUEST_BYTES_MAX < limits::GRPC_MESSAGE_BYTES_MAX);
const _: () = assert!(HTTP2_WINDOW_BYTES as usize >= limits::REQUEST_BYTES_MAX);
const _: () = assert!(limits::VALUE_BYTES_MAX <= VALUE_RESPONSE_BYTES);
const _: () =
    assert!(limits::FIELDS_BYTES_MAX + limits::RESPONSE_BYTES_MAX < limits::GRPC_MESSAGE_BYTES_MAX);

// Events

/// Maximum number of events in the history of a cluster.
pub const EVENTS_MAX: usize = 1_000;
/// An event is merged with an equal one that has last happened within this time.
pub(crate) const EVENT_MERGE_TIME: Duration = Duration::from_secs(60 * 60);
