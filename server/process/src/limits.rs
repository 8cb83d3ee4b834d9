//! The limits of this crate.

use std::time::Duration;

pub use switchboard_service::limits::*;

/// An HTTP connection without reads and writes is closed after this time.
pub const HTTP_IDLE_MAX: Duration = Duration::from_secs(60);
/// After this time, it may be closed to make room for a new connection.
pub const HTTP_IDLE_AT_LIMIT_MIN: Duration = Duration::from_secs(1);
/// The timeout of a connection that is between two requests when its server goes out of service.
pub const HTTP_IDLE_AT_OUTAGE_MAX: Duration = Duration::from_millis(250);

/// Maximum number of idle connections per host in the HTTP client's pool.
pub const IDLE_REQUEST_CONNECTIONS_MAX: usize = 16;

/// The soft limit of open files that a process asks for if its hard limit is infinite.
pub(crate) const OPEN_FILES_MAX: u64 = 1 << 20;

/// Maximum number of log lines that wait to be written to standard error. Further lines are dropped
/// and counted.
pub const LOG_LINES_MAX: usize = 4096;

/// How long a process that exits waits until its last log lines are written.
pub const LOG_FLUSH_MAX: Duration = Duration::from_secs(1);

/// How long a graceful shutdown may take after a signal. This is less than the timeout of 30
/// seconds that `docs/operations/install.md` recommends for supervisors.
pub const SHUTDOWN_MAX: Duration = Duration::from_secs(25);

/// How often the samples of histograms are aggregated. Without this, memory grows while no client
/// reads the metrics.
pub const METRICS_UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum number of redirects that one request follows.
pub const REDIRECTS_MAX: usize = 5;
/// The time for connecting to another server. Its addresses share this time, so that one that does
/// not answer leaves time for the next.
pub const REQUEST_CONNECT_TIMEOUT: Duration = Duration::from_secs(8);
/// While a request waits, an HTTP/2 connection that has been silent for this long gets a ping.
/// Otherwise all later requests would use a connection that a firewall has forgotten.
pub const REQUEST_PING_INTERVAL: Duration = Duration::from_secs(3);
/// How long the answer to this ping may take before the connection is closed.
pub const REQUEST_PING_TIMEOUT: Duration = Duration::from_secs(5);

/// By default, one in this many messages is traced.
pub const TRACE_ONE_IN_DEFAULT: u32 = 10_000;
/// The default of `traces.spans_per_second_max`. By default, journald keeps 333 lines a second.
pub const SPANS_PER_SECOND_DEFAULT: u32 = 200;
/// The highest value of `traces.spans_per_second_max`.
pub const SPANS_PER_SECOND_MAX: u32 = 100_000;
/// Maximum number of spans queued for the collector. Further spans are dropped and counted.
pub const SPANS_QUEUED_MAX: usize = 4096;
/// Maximum number of spans in one request to the collector.
pub const EXPORT_SPANS_MAX: usize = 512;
/// How long a span waits for others to share its request. Also the first wait before a retry.
pub const EXPORT_DELAY: Duration = Duration::from_millis(250);
/// How long the collector may take to answer.
pub const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// The size of a response of the collector.
pub const EXPORT_RESPONSE_BYTES_MAX: usize = 64 * 1024;
/// How often a request is sent to the collector before its spans are dropped.
pub const EXPORT_ATTEMPTS_MAX: usize = 4;
/// The wait before a request to the collector is repeated.
pub const EXPORT_RETRY_MAX: Duration = Duration::from_secs(30);
/// How often the log warns about spans that the collector has not accepted.
pub const EXPORT_WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// How long a process that exits waits until its last spans are exported.
pub const EXPORT_FLUSH_MAX: Duration = Duration::from_secs(1);

/// A command or a server that has waited for this long says what it waits for.
pub const WAIT_NOTICE_DELAY: Duration = Duration::from_secs(2);
