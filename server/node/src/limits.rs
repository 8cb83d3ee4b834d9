//! Bounds and intervals of a node, apart from the limits of its API (`switchboard_api::limits`).

use std::time::Duration;

use switchboard_api::limits;
pub use switchboard_engine::limits::MEMORY_FULL_PERCENT;
pub use switchboard_raft::limits::REPLICAS_PER_SHARD;

// Calls

/// Maximum number of responses that wait for a client to read them. At the maximum, the client's
/// requests are not read.
pub const STREAM_RESPONSES_MAX: usize = 64;
/// The retry delay suggested with a temporary error.
pub const RETRY_AFTER: Duration = Duration::from_millis(100);
/// How often a request of messages checks whether the shards that it waits for have stalled.
pub(crate) const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(100);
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
/// How long a forwarded read, or a request by HTTP, waits for room in that memory.
pub const BUDGET_WAIT_MAX: Duration = Duration::from_secs(5);

// Starting and stopping

/// A node stops being ready once a shard has had no leader for this long. An election takes less
/// time.
pub const LEADERLESS_MAX: Duration = Duration::from_secs(3);
/// It is at least this many election timeouts.
pub(crate) const LEADERLESS_ELECTION_TIMEOUTS: u32 = 4;
/// How often a node that starts, or is out of service, checks whether every shard has a leader.
pub const READY_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// How often a node that was ready checks whether every shard still has a leader.
pub(crate) const READINESS_INTERVAL: Duration = Duration::from_millis(250);
/// How long a starting node that serves half of the shards waits for the others, before it is
/// ready.
pub(crate) const ALL_SHARDS_WAIT_MAX: Duration = Duration::from_secs(10);
/// A node calls an API key wrong only if its replica of the meta group is at most this stale.
pub(crate) const API_KEYS_STALENESS_MS_MAX: u64 = 1_000;
/// How often a leader compares the limits of its shards with its configuration.
pub const RULES_CHECK_INTERVAL: Duration = Duration::from_secs(1);

// Forwarding

/// How long `PUBLISH`, `PUBSUB`, `SCRIPT LOAD` and `INFO` wait for another node.
pub const CLIENT_NEWS_TIMEOUT: Duration = Duration::from_secs(1);
/// The commands and steps whose publications wait for one node. Further ones count as missed.
pub(crate) const PUBLICATIONS_QUEUED_MAX: usize = 65_536;
/// The size of the publications that wait for one node. A larger step passes if it is alone.
pub(crate) const PUBLICATION_QUEUE_BYTES_MAX: usize = 64 << 20;
/// The size of one call with publications.
pub(crate) const PUBLICATION_BATCH_BYTES: usize = 256 << 10;
/// Maximum number of prefixes that describe the channels of steps. Each new one costs a round trip.
pub(crate) const CHANNEL_PREFIXES_MAX: usize = 16;
/// Maximum length of one of these prefixes.
pub(crate) const CHANNEL_PREFIX_BYTES_MAX: usize = 32;
/// How often a node with a Redis port checks that the leaders, which publish, have kept running.
pub(crate) const PUBLISHER_CHECK_INTERVAL: Duration = Duration::from_millis(250);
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
/// Changes within this time share one new shard map.
pub(crate) const SHARD_MAP_DELAY: Duration = Duration::from_millis(5);

// Holding

/// How long a request is repeated while its shard has no leader.
pub const HOLD_MAX: Duration = Duration::from_secs(10);
/// The pause between two attempts doubles up to this time.
pub const HOLD_PAUSE_MAX: Duration = Duration::from_millis(50);
/// A forwarded request is repeated if its node is silent at two checks in a row, and has a successor.
pub(crate) const SUCCESSOR_CHECK_INTERVAL: Duration = Duration::from_millis(250);

// Values

/// Bytes of keys and values up to which the writes of several clients share a batch.
pub const VALUE_BATCH_BYTES_MAX: usize = 512 << 10;
/// The values of a node raise an alarm from this part of their memory limit on.
pub(crate) const VALUE_MEMORY_ALARM_PERCENT: u64 = 90;
/// So does a write that was refused for lack of memory, for this time.
pub(crate) const VALUE_MEMORY_ALARM_TIME: Duration = Duration::from_secs(60);
/// Maximum total length of the values in one response. The rest of its limit is for keys.
pub const VALUE_RESPONSE_BYTES: usize = limits::RESPONSE_BYTES_MAX / 2;
/// A page of a scan ends with the key that brings its keys above this length.
pub(crate) const VALUE_PAGE_KEY_BYTES: usize = limits::RESPONSE_BYTES_MAX / 4;
/// The steps that a split would harm are remembered for once to twice this time.
pub(crate) const SPLIT_LOSS_PERIOD: Duration = Duration::from_secs(24 * 3_600);
/// The size of a page unless the request names one.
pub const VALUE_PAGE_DEFAULT: u32 = 100;
/// How many shards one scan asks at the same time.
pub(crate) const SCAN_SHARDS_IN_FLIGHT_MAX: usize = 4;
/// The Redis port publishes the events of about this many keys after one read of its setting.
pub const VALUE_CHANGES_MAX: usize = 8_192;

// Watches

/// How often a node checks that the replicas of its watches still follow their leaders.
pub const WATCH_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of streams of the shard map, of process lists, and of the events of gateways.
pub(crate) const CLUSTER_STREAMS_MAX: usize = 4_096;
/// Maximum number of streams that report the progress of moves.
pub(crate) const OPERATOR_STREAMS_MAX: usize = 256;
/// Watches of sessions and values may take this part of the node's memory.
pub(crate) const WATCH_MEMORY_DIVISOR: u64 = 4;
/// The changes of values that wait for their watchers may take this part of it.
pub(crate) const UNREAD_CHANGES_DIVISOR: u64 = 8;
/// The node's memory for these limits, if the system does not tell it.
pub(crate) const ASSUMED_MEMORY_BYTES: u64 = 4 << 30;
/// The estimated memory of a watch's stream, with its tasks and buffers.
pub(crate) const WATCH_STREAM_BYTES: u64 = 32 << 10;
/// The estimated memory that a watch of values needs for each shard.
pub(crate) const WATCHED_SHARD_BYTES: u64 = 2 << 10;

// Memory

/// How often a node measures its own memory.
pub(crate) const MEMORY_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How often a node asks the others for their memory, and how long it waits for them.
pub(crate) const MEMORY_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The pause between these polls while a shard has little room, and has neighbours on other nodes.
pub(crate) const MEMORY_TIGHT_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A shard has little room if it may grow by less than this.
pub(crate) const MEMORY_TIGHT_BYTES: i64 = 128 << 20;
/// While a shard has little room, its share lasts for this time, multiplied by the number of shards.
pub(crate) const MEMORY_TIGHT_SHARE_AGE: Duration = Duration::from_micros(50);
/// This last part of a node's limit is shared out equally among its shards.
pub(crate) const MEMORY_SHARED_OUT_DIVISOR: u64 = 10;
/// A node raises an alarm once it would use more of its memory during a split.
pub(crate) const SPLIT_MEMORY_ALARM_PERCENT: u64 = 70;

const _: () = assert!(SPLIT_MEMORY_ALARM_PERCENT < MEMORY_FULL_PERCENT);

// The console

/// Number of seconds for which a node remembers its rates and latencies.
pub const ACTIVITY_SECONDS: usize = 120;
/// Number of separate counters for the traffic of values, so that event loops seldom share a lock.
pub(crate) const TRAFFIC_STRIPES: usize = 16;

// Connections between nodes

/// Timeout for connecting to another node and opening the stream.
pub const PEER_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause between two attempts to connect. It is short, because requests wait for a node that
/// restarts.
pub const PEER_DIAL_PAUSE: Duration = Duration::from_millis(100);
/// How often a link checks whether the certificate of its node has been renewed.
pub(crate) const LINK_RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a link has failed to move to a connection with the renewed certificate.
pub(crate) const LINK_RENEWAL_RETRY_PAUSE: Duration = Duration::from_secs(2);
/// How long a link holds new calls back for that move, while it waits for earlier answers.
pub(crate) const LINK_PAUSE_MAX: Duration = Duration::from_millis(200);
pub(crate) const LINK_PAUSE_CHECK_INTERVAL: Duration = Duration::from_millis(1);
/// After a node is added, its peers may refuse it until they have learned of it. So many of these
/// refusals in a row, which take 3 s, raise no alarm.
pub(crate) const UNANNOUNCED_REFUSALS_MAX: u64 = 30;
/// A cluster that has not called for this time no longer claims the address of a node.
pub(crate) const ADDRESS_CLAIM_AGE_MAX: Duration = Duration::from_secs(5);
/// The most nodes of other clusters that a node remembers as callers.
pub(crate) const REFUSED_CALLERS_MAX: usize = 64;
/// An alarm leaves out a longer address of such a caller.
pub(crate) const CALLER_ADDRESS_BYTES_MAX: usize = 300;
/// Interval of pings on an idle connection to another node.
pub const PEER_PING_INTERVAL: Duration = Duration::from_secs(1);
/// A connection whose ping is not answered within this time is closed.
pub const PEER_PING_TIMEOUT: Duration = Duration::from_secs(2);
/// Links from this node to each other cell. One is used, and the others stand by.
pub(crate) const CELL_LINKS: usize = 3;
/// How often both ends of a link between cells check whether it is still of use.
pub const CELL_LINK_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Connections for reports and copies that this node keeps open.
pub(crate) const CELL_CHANNELS_MAX: usize = 4_096;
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

// A message may exceed `PEER_MESSAGE_BYTES` by the size of its last call, which is an append or a
// request.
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

/// How long the leader keeps the turn of an update that has had no conflict.
pub(crate) const UPDATE_TURN_FIRST: Duration = Duration::from_millis(100);
/// The longest turn of an update, and the longest wait for one.
pub(crate) const UPDATE_TURN_MAX: Duration = Duration::from_secs(1);

// Events

/// Maximum number of events in the history of a cluster.
pub const EVENTS_MAX: usize = 1_000;
/// An event is merged with an equal one that has last happened within this time.
pub(crate) const EVENT_MERGE_TIME: Duration = Duration::from_secs(60 * 60);
/// The repeats of an event are logged at most this often.
pub(crate) const EVENT_LOG_INTERVAL: Duration = Duration::from_secs(1);
/// Each text of an event is cut to this many characters.
pub(crate) const EVENT_TEXT_CHARS_MAX: usize = 400;
/// Maximum size of the file of events.
pub(crate) const EVENTS_FILE_BYTES_MAX: usize = 16 << 20;
