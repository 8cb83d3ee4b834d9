//! Bounds and intervals of a node, apart from the limits of its API (`switchboard_api::limits`).

use std::time::Duration;

use switchboard_api::limits;

// Revocations by users

/// A user with this many revocations who removes another device needs new tokens on all devices.
pub(crate) const REVOCATIONS_PER_USER_MAX: usize = 64;
/// While a shard has this many revocations, each user can keep only one.
pub(crate) const REVOCATIONS_SCARCE: usize = switchboard_engine::limits::REVOCATIONS_MAX / 4;
/// While a shard has this many revocations, only operators can add one.
pub(crate) const REVOCATIONS_BY_USERS_MAX: usize = 2 * REVOCATIONS_SCARCE;

// Calls

/// Maximum number of requests in flight on one enqueue stream. At the maximum, the stream is not
/// read.
pub const STREAM_REQUESTS_MAX: usize = 256;
/// Maximum number of items in flight on one enqueue stream. At the maximum, the stream is not read,
/// which slows the client down instead of refusing items.
pub const STREAM_ITEMS_MAX: usize = 4 * limits::ITEMS_PER_BATCH_MAX;
/// Maximum number of responses that wait for a client to read them. At the maximum, the client's
/// requests are not read.
pub const STREAM_RESPONSES_MAX: usize = 64;
/// Maximum number of open watch streams, of all kinds together.
pub const WATCHES_MAX: usize = 4_096;
/// The retry delay suggested with a temporary error.
pub const RETRY_AFTER: Duration = Duration::from_millis(100);
/// Maximum number of concurrent streams on one HTTP/2 connection.
pub const HTTP2_STREAMS_MAX: u32 = 4_096;
/// Interval of pings on an idle connection.
pub const HTTP2_PING_INTERVAL: Duration = Duration::from_secs(20);
/// Flow-control window of a stream and of a connection.
pub const HTTP2_WINDOW_BYTES: u32 = 4 * 1024 * 1024;

// Starting and stopping

/// A node stops being ready once a shard has had no leader for this long. An election takes less
/// time.
pub const LEADERLESS_MAX: Duration = Duration::from_secs(3);
/// How often a leader compares the limits of its shards with its configuration.
pub const RULES_CHECK_INTERVAL: Duration = Duration::from_secs(1);

// Leases and sessions

/// How often leases are checked for expiry.
pub const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of alarms kept per gateway or chat process.
pub const ALARMS_MAX: usize = 16;
/// Maximum length of an alarm's text, in bytes.
pub const ALARM_BYTES_MAX: usize = 512;
/// How long a claim waits for its gateway's registration to be replicated to this node.
pub const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(1);
/// Default cluster-wide login rate limit, per CPU core of the meta group's leader. The full rate
/// applies while the proposal queues are empty. A login costs the store about 30 us of processor
/// time, so most of each core remains for other work.
pub const LOGINS_PER_CORE_PER_S: u32 = 10_000;
/// The default budget of logins shrinks while the median commit takes this much longer than at
/// best.
pub(crate) const LOGIN_QUEUE_DELAY_MAX: Duration = Duration::from_millis(10);
/// Minimum cluster-wide login rate limit, so that some devices can log in even while the proposal
/// queues are full.
pub const LOGINS_MIN_PER_S: u32 = 500;
/// Maximum number of sessions removed by one sweep command. Other commands are applied between two
/// sweep commands.
pub const SWEEP_SESSIONS_MAX: u32 = 128;
/// Pause between two sweep commands, so that sweeping does not slow down requests.
pub const SWEEP_PAUSE: Duration = Duration::from_millis(5);
/// How often a node checks its newly led shards for sessions of ended incarnations.
pub const SWEEP_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How many times a call tries to claim a key. An attempt fails if the device publishes other keys
/// meanwhile.
pub const KEY_CLAIM_ATTEMPTS_MAX: usize = 3;
/// How often a leader looks for sessions whose login was revoked. After a revocation, the leader
/// looks at once. So the interval matters only when a new leader takes over unfinished revocations.
pub const REVOCATION_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout for a notice to a gateway, for example about connections that it has to close.
pub const GATEWAY_NOTICE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of revoked connections in one notice to a gateway.
pub const REVOCATION_NOTICES_MAX: usize = 1_024;
/// How long a gateway has to release a session after closing its revoked connection.
pub const REVOCATION_RELEASE_TIMEOUT: Duration = Duration::from_millis(500);
/// Pause before the store asks a gateway again to close its revoked connections.
pub const REVOCATION_RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long a call waits for the end of revoked sessions.
pub const REVOCATION_WAIT_MAX: Duration = Duration::from_secs(5);
/// How often a call checks whether the revoked sessions have ended.
pub const REVOCATION_WAIT_PAUSE: Duration = Duration::from_millis(5);
/// Maximum number of session events retained for watchers that lag or resume after reconnecting.
pub const SESSION_EVENTS_MAX: usize = 64 * 1024;
/// Maximum number of events that a watcher reads from the event log at a time.
pub const WATCH_BATCH_MAX: usize = 256;
/// Pause before a node subscribes again to the session events of a shard.
pub const EVENTS_RETRY_PAUSE: Duration = Duration::from_millis(200);

// Forwarding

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

// The HTTP API

/// Maximum number of HTTP requests in flight. Further requests are refused.
pub const API_REQUESTS_MAX: usize = 1_024;
/// Maximum size of a request body. The largest message fits, even if JSON escapes each of its
/// bytes.
pub const API_REQUEST_BYTES_MAX: usize = 512 << 10;
/// The same for the largest value.
pub(crate) const API_VALUE_REQUEST_BYTES_MAX: usize = 7 * limits::VALUE_BYTES_MAX;
/// Maximum length of a message id supplied by a back end, in bytes.
pub const REQUEST_ID_BYTES_MAX: usize = 256;
/// For how many UUIDs in the `id` of a message a node remembers the recipient. Each takes about 60
/// bytes.
pub(crate) const UUID_RECIPIENTS_MAX: usize = 200_000;
/// Maximum number of pairs in one change of access lists. A pair has up to two items.
pub(crate) const API_PAIRS_MAX: usize = limits::ITEMS_PER_BATCH_MAX / 2;
/// How many shards one request asks for their reports at the same time.
pub(crate) const REPORT_SHARDS_IN_FLIGHT_MAX: usize = 4;
/// How long a body may take to arrive.
pub const API_BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the answer to a request may take after the body has arrived.
pub const API_ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the revocation or erasure of a user is repeated while no leader answers. An election
/// takes about a second, and a machine that loses its network is noticed after three seconds.
pub const API_REPEAT_MAX: Duration = Duration::from_secs(9);
/// Messages of `Enqueue` that wait until a chat process is told about them.
pub(crate) const ANNOUNCEMENTS_QUEUED_MAX: usize = 16_384;
/// With the most devices and the longest names, this many stay below the size of a request.
pub(crate) const ANNOUNCEMENTS_PER_REQUEST_MAX: usize = 256;
/// How long a chat process may take to store a message, before another one is used.
pub const ROUTE_TIMEOUT: Duration = Duration::from_secs(4);
/// Only this many requests with an invalid API key get a detailed error each second. The rest get
/// an error that says that there were too many wrong keys.
pub const WRONG_KEYS_PER_S: u32 = 10;

// Values

/// How long a request is repeated while its shard has no leader, or is overloaded.
pub(crate) const VALUE_HOLD_MAX: Duration = Duration::from_secs(10);
/// The pause between two attempts doubles up to this time.
pub(crate) const VALUE_RETRY_PAUSE_MAX: Duration = Duration::from_millis(50);
/// Bytes of keys and values up to which the writes of several clients share a batch.
pub(crate) const VALUE_BATCH_BYTES_MAX: usize = 512 << 10;
/// The values of a shard raise an alarm from this part of their memory limit on.
pub(crate) const VALUE_MEMORY_ALARM_PERCENT: u64 = 90;
/// So does a write that was refused for lack of memory, for this time.
pub(crate) const VALUE_MEMORY_ALARM_TIME: Duration = Duration::from_secs(60);
/// Maximum total length of the values in one response. The rest of its limit is for keys.
pub(crate) const VALUE_RESPONSE_BYTES: usize = limits::RESPONSE_BYTES_MAX / 2;
/// The size of a page unless the request names one.
pub(crate) const VALUE_PAGE_DEFAULT: u32 = 100;
/// How many shards one scan asks at the same time.
pub(crate) const SCAN_SHARDS_IN_FLIGHT_MAX: usize = 4;
/// A watch ends if this many changes of one shard wait for its client.
pub(crate) const VALUE_CHANGES_MAX: usize = 8_192;
/// Changed connections that a journal keeps for one gateway, and that one response names.
pub(crate) const CHANGED_CONNECTIONS_MAX: usize = 128 * 1024;
/// Gateways in the journal of one shard.
pub(crate) const JOURNAL_GATEWAYS_MAX: usize = 8_192;
/// A journal forgets a gateway that has not asked for this time.
pub(crate) const JOURNAL_IDLE_MAX: Duration = Duration::from_secs(60);
/// A journal reads applied entries at most this often, so that a write wakes up no further task.
pub(crate) const JOURNAL_READ_INTERVAL: Duration = Duration::from_millis(10);
/// How often a watch checks that its replicas still follow their leaders.
pub(crate) const WATCH_CHECK_INTERVAL: Duration = Duration::from_secs(1);

// The Redis protocol

/// Further connections are refused. They also get at most half of the process's open files.
pub(crate) const RESP_CONNECTIONS_MAX: usize = 10_000;
/// `SELECT` takes numbers below this one, like Redis by default.
pub(crate) const RESP_DATABASES: i64 = 16;
/// Maximum number of words in a command.
pub const RESP_ARGUMENTS_MAX: usize = 4 << 20;
/// Maximum length of a command, of a transaction and of its replies, and of the reply to `KEYS`.
pub const RESP_COMMAND_BYTES_MAX: usize = 256 << 20;
/// Maximum length of a word: a value with what `DUMP` adds to it.
pub(crate) const RESP_WORD_BYTES_MAX: usize = limits::VALUE_BYTES_MAX + 64;
/// Maximum length of a command that is a line of words.
pub(crate) const RESP_LINE_BYTES_MAX: usize = 64 << 10;
/// A command that is too large is skipped up to this length, so that its client gets to read the
/// error.
pub(crate) const RESP_SKIPPED_BYTES_MAX: usize = 1 << 30;
/// What a client may send before it has logged in.
pub(crate) const RESP_LOGIN_BYTES_MAX: usize = 16 << 10;
/// The usual size of a connection's buffers.
pub(crate) const RESP_BUFFER_BYTES: usize = 16 << 10;
/// A connection executes what it has read after at most this many bytes.
pub(crate) const RESP_READ_BYTES_MAX: usize = 64 << 10;
/// A connection executes nothing while this many bytes of replies wait for its client. As many bytes of
/// publications may wait behind them; then the subscriber is dropped.
pub(crate) const RESP_REPLY_BYTES_MAX: usize = 32 << 20;
/// Meanwhile it keeps this many bytes of further commands.
pub(crate) const RESP_BACKLOG_BYTES_MAX: usize = 256 << 20;
/// A client that fills both, and reads nothing for this time, gets an error.
pub(crate) const RESP_BACKLOG_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of channels and patterns that a connection subscribes to.
pub(crate) const RESP_SUBSCRIPTIONS_MAX: usize = 65_536;
/// Maximum length of a channel or a pattern. The channel of a key's events contains the key.
pub(crate) const RESP_CHANNEL_BYTES_MAX: usize = limits::VALUE_KEY_BYTES_MAX + 64;
/// How long `PUBLISH`, `SCRIPT LOAD` and `INFO` wait for another node.
pub(crate) const RESP_OTHER_NODE_TIMEOUT: Duration = Duration::from_secs(1);
/// Scripts that run at the same time. Each takes a thread.
pub(crate) const RESP_RUNNING_SCRIPTS_MAX: usize = 32;
/// Above this total length, a node forgets the scripts that were not used for longest.
pub(crate) const RESP_SCRIPT_BYTES_MAX: usize = 64 << 20;
/// Commands on longer values run on a separate thread.
pub(crate) const RESP_INLINE_VALUE_BYTES_MAX: usize = 16 << 10;
/// A transaction lets other tasks run after this time.
pub(crate) const RESP_TRANSACTION_SLICE: Duration = Duration::from_millis(1);
/// After this many transactions of a key without a gap, a node pauses, so that those of other nodes succeed too.
pub(crate) const RESP_TURNS_IN_A_ROW_MAX: u32 = 16;
/// The longest such pause.
pub(crate) const RESP_TURN_PAUSE_MAX: Duration = Duration::from_millis(200);
/// The time for a TLS handshake, and then for the login.
pub(crate) const RESP_LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// A client that neither finishes its command nor reads a reply is closed after once to twice this
/// time.
pub(crate) const RESP_STALL_TIMEOUT: Duration = Duration::from_secs(15);
/// After this idle time, the system asks whether the client's machine is still there.
pub(crate) const RESP_KEEP_ALIVE: Duration = Duration::from_secs(120);
/// How often the files of the certificate are checked for changes.
pub(crate) const RESP_CERTIFICATE_CHECK_INTERVAL: Duration = Duration::from_secs(10);

// The console

/// Number of seconds for which a node remembers its rates and latencies.
pub const ACTIVITY_SECONDS: usize = 120;

// Connections between nodes

/// Timeout for connecting to another node and opening the stream.
pub const PEER_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause between two attempts to connect. It is short, because requests wait for a node that
/// restarts.
pub const PEER_DIAL_PAUSE: Duration = Duration::from_millis(100);
/// After a node is added, its peers may refuse it until they have learned of it. So many of these
/// refusals in a row, which take 3 s, raise no alarm.
pub(crate) const UNANNOUNCED_REFUSALS_MAX: u64 = 30;
/// A cluster that has not called for this time no longer claims the address of a node.
pub(crate) const ADDRESS_CLAIM_AGE_MAX: Duration = Duration::from_secs(5);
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
const _: () = assert!(REVOCATION_WAIT_MAX.as_millis() < FORWARD_TIMEOUT.as_millis());
const _: () = assert!(LEADER_POLL_PAUSE.as_millis() < LEADER_POLL_INTERVAL.as_millis());
const _: () = assert!(LOGINS_MIN_PER_S <= LOGINS_PER_CORE_PER_S);
const _: () = assert!(
    API_REPEAT_MAX.as_millis() + REVOCATION_WAIT_MAX.as_millis() < API_ANSWER_TIMEOUT.as_millis()
);
const _: () = assert!(2 * ROUTE_TIMEOUT.as_millis() < API_ANSWER_TIMEOUT.as_millis());
const _: () = assert!(LINK_BYTES_MAX >= 2 * limits::REQUEST_BYTES_MAX);
const _: () = assert!(limits::REQUEST_BYTES_MAX < limits::GRPC_MESSAGE_BYTES_MAX);
const _: () = assert!(HTTP2_WINDOW_BYTES as usize >= limits::REQUEST_BYTES_MAX);
const _: () = assert!(LEASE_CHECK_INTERVAL.as_millis() * 4 <= limits::LEASE_MS_MIN as u128);
