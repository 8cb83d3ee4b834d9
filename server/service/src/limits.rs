//! The bounds of connections and of the gRPC server.

use std::time::Duration;

/// The backlog passed to `listen`. If `net.core.somaxconn` is lower, the kernel uses that value.
pub const LISTEN_BACKLOG: u32 = 4096;

/// Minimum interval between log lines about refused clients. The metrics still count every refusal.
pub const LOG_THROTTLE_INTERVAL: Duration = Duration::from_secs(1);

/// How long a TLS handshake between processes may take.
pub const HANDSHAKE_MAX: Duration = Duration::from_secs(5);

/// Maximum number of clients of a gRPC port.
pub(crate) const GRPC_CONNECTIONS_MAX: usize = 10_000;
/// The connections of a node's gRPC port take at most its memory divided by this number.
pub(crate) const GRPC_MEMORY_DIVISOR: u64 = 8;
/// Maximum number of clients of an HTTP port.
pub(crate) const HTTP_CONNECTIONS_MAX: usize = 2_048;
/// Beyond its limit, a port takes at least this many connections of each reserved role.
pub(crate) const ROLE_RESERVE_MIN: usize = 8;
/// After this time, a connection to a full port that is not admitted yet is cut.
pub(crate) const SPARE_SLOT_TIME_MAX: Duration = HANDSHAKE_MAX;
/// The alarm about a full port lasts this long after the last refusal.
pub(crate) const CONNECTIONS_ALARM_TIME: Duration = Duration::from_secs(60);

/// How often a process checks the expiry date of its certificate. After a renewal, the metric shows
/// the old date for this time at most.
pub const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The same around the end of the certificate, so that a late renewal is still in time.
pub const LAST_EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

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

/// The flow-control window of a gRPC stream and of its connection, unless a server has its own.
pub const HTTP2_WINDOW_BYTES: u32 = 1024 * 1024;

/// How many calls of a gRPC connection may already be cancelled when the server reads them. Each other
/// call makes up for one. Beyond this limit, the connection is closed.
pub const GRPC_CANCELLED_CALLS_MAX: usize = 32_768;

/// How many cancelled requests of HTTP/2 an HTTP port reads at once. Beyond this limit, the connection
/// is closed.
pub const HTTP_CANCELLED_REQUESTS_MAX: usize = 4_096;

/// How many streams the server may reset because of the client's protocol errors, per HTTP/2
/// connection. Beyond this limit, the connection is closed.
pub const HTTP2_INVALID_STREAMS_MAX: usize = 1024;

/// The retry delay that a server suggests while it is out of service.
pub const OUT_OF_SERVICE_RETRY_AFTER: Duration = Duration::from_millis(100);

// The budget of all clients

/// Each share has the budget divided by this number. A connection may take half of a share.
pub(crate) const BUDGET_SHARE_DIVISOR: usize = 5;
/// Shares are counted in units of this size.
pub(crate) const BUDGET_UNIT_BYTES: usize = 1 << 10;
/// A connection can always have this many bytes, and is never closed for them.
pub const BUDGET_FREE_BYTES: usize = 16 << 10;
/// Requests and replies up to this size have a share of their own.
pub(crate) const BUDGET_SMALL_BYTES: usize = 64 << 10;
/// A request is fast until the node has waited this long for its bytes.
pub(crate) const BUDGET_FAST_REQUEST_TIME: Duration = Duration::from_millis(500);
/// Some room is kept for fast requests up to this size.
pub(crate) const BUDGET_SHORT_REQUEST_BYTES: usize = 256 << 10;
/// While others wait for its share, a client has to move this many bytes in [`BUDGET_PACE_TIME`].
pub(crate) const BUDGET_PACE_BYTES_MIN: u64 = 5_000;
pub(crate) const BUDGET_PACE_TIME: Duration = Duration::from_secs(5);
/// How often that is checked.
pub(crate) const BUDGET_WATCH_INTERVAL: Duration = Duration::from_millis(250);
/// The alarm begins when calls have lacked room for this long.
pub(crate) const BUDGET_ALARM_DELAY: Duration = Duration::from_secs(10);
/// The alarm lasts this long after its last cause.
pub(crate) const BUDGET_ALARM_TIME: Duration = Duration::from_secs(60);
/// How long closed connections get to free their buffers, before further ones are closed.
pub(crate) const BUDGET_CLOSE_PAUSE: Duration = Duration::from_millis(10);
/// The retry delay that a server suggests when a call finds no room.
pub(crate) const BUDGET_RETRY_AFTER: Duration = Duration::from_millis(100);
/// The estimated memory of a call without its messages.
pub(crate) const GRPC_CALL_BYTES: usize = 4 << 10;
