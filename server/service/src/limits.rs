//! The bounds of event loops and of the gRPC server.

use std::time::Duration;

/// How long an event loop runs connections in one turn.
/// A longer time makes larger log entries, and lets each wait longer.
pub(crate) const LOOP_CONNECTION_TIME: Duration = Duration::from_millis(4);

/// Batches of connections in one turn. Tokio ends a batch after 61 connections.
pub(crate) const LOOP_CONNECTION_BATCHES_MAX: u32 = 8;

/// After so many turns of calm connections, a busy one has its turn.
pub(crate) const LOOP_CALM_TURNS_MAX: u32 = 8;

/// Tasks of streams and Raft groups that run in one turn.
pub(crate) const LOOP_TASKS_PER_TURN_MAX: u32 = 256;

/// Of this many such tasks, one is a task that another thread has woken.
pub(crate) const LOOP_INBOX_INTERVAL: u32 = 2;

/// The longest sleep of an idle event loop.
pub(crate) const LOOP_SLEEP_MAX: Duration = Duration::from_secs(1);

/// The backlog passed to `listen`. If `net.core.somaxconn` is lower, the kernel uses that value.
pub const LISTEN_BACKLOG: u32 = 4096;

/// Minimum interval between log lines about refused clients. The metrics still count every refusal.
pub const LOG_THROTTLE_INTERVAL: Duration = Duration::from_secs(1);

/// How long a TLS handshake between processes may take.
pub const HANDSHAKE_MAX: Duration = Duration::from_secs(5);

/// Maximum number of concurrent TLS handshakes per gRPC listener. Further connections wait.
pub const HANDSHAKES_MAX: usize = 1024;

/// How often a process checks the expiry date of its certificate. After a renewal, the metric shows
/// the old date for this time at most.
pub const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// How often the log warns about a certificate that expires soon.
pub const EXPIRY_WARNING_INTERVAL: Duration = Duration::from_secs(60 * 60);
/// A certificate raises an alarm this long before its end, or in the last quarter of a shorter life.
pub const EXPIRY_ALARM_SECONDS: i64 = 30 * 24 * 3600;

/// Maximum number of concurrent streams on one HTTP/2 connection, unless a server has its own
/// limit.
pub const HTTP2_STREAMS_MAX: u32 = 1024;

/// Largest request message of an rpc that has no limit of its own. This is the default of gRPC.
pub const GRPC_REQUEST_BYTES_DEFAULT: usize = 4 * 1024 * 1024;

/// Maximum total size of the headers of one HTTP/2 request.
pub const HTTP2_HEADER_BYTES_MAX: u32 = 16 * 1024;

/// How many streams a client may reset before the server has handled them, per HTTP/2 connection.
/// Beyond this limit, the connection is closed.
pub const HTTP2_RESET_STREAMS_MAX: usize = 64;

/// How many streams the server may reset because of the client's protocol errors, per HTTP/2
/// connection. Beyond this limit, the connection is closed.
pub const HTTP2_INVALID_STREAMS_MAX: usize = 1024;

/// The pause after a listener has failed to accept a connection.
pub(crate) const ACCEPT_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The retry delay that a server suggests while it is out of service.
pub const OUT_OF_SERVICE_RETRY_AFTER: Duration = Duration::from_millis(100);
