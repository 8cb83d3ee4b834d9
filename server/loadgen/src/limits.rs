//! Bounds of the load generators. The bounds of the API are in `switchboard_api::limits`.

use std::time::Duration;

/// Maximum size of a conversation file, so that a wrong file fails early.
pub const CORPUS_BYTES_MAX: u64 = 1 << 30;
/// Maximum number of examples that are kept and printed for each kind of fault.
pub const FAULT_EXAMPLES_MAX: usize = 5;
/// Shortest time a replayed user stays online or offline: long enough for a connection to be closed
/// and opened.
pub const PRESENCE_MIN: Duration = Duration::from_millis(300);
/// Maximum number of messages in flight in one conversation. All of them have the same sender.
pub const CONVERSATION_IN_FLIGHT_MAX: usize = 16;
/// Initial and maximum reconnect backoff of a device in a replay. Both are shorter than the
/// defaults of the device library, so that devices find a restarted gateway soon.
pub const RECONNECT_BACKOFF: (Duration, Duration) =
    (Duration::from_millis(50), Duration::from_secs(1));

/// Maximum number of connections that a benchmark opens to each server.
pub const LOAD_CONNECTIONS_MAX: usize = 1_024;
/// Maximum number of calls in flight on each connection of a benchmark.
pub const LOAD_IN_FLIGHT_MAX: usize = 4_096;
/// Maximum number of devices that one benchmark process runs: each needs a file descriptor.
pub const LOAD_DEVICES_MAX: usize = 19_000;
/// Maximum number of benchmark users: the number in a user name has ten digits.
pub const LOAD_USERS_MAX: u64 = 1_000_000_000;
/// Message bodies are cut from this many random bytes.
pub(crate) const BODY_POOL_BYTES: usize = 4 << 20;
const _: () = assert!(BODY_POOL_BYTES >= switchboard_api::limits::BODY_BYTES_MAX);

/// Maximum number of idle connections per worker. Stays below 20,000, a common open-file limit.
pub const IDLE_CONNECTIONS_PER_WORKER_MAX: usize = 18_000;
/// Maximum number of idle connections being opened concurrently, across all workers.
pub const CONCURRENT_LOGINS_MAX: usize = 1_024;

/// Maximum number of devices in a reconnect storm.
pub const STORM_DEVICES_MAX: usize = 1_000_000;
/// Maximum number of gateways killed in a reconnect storm.
pub const STORM_GATEWAYS_MAX: usize = 64;
/// Maximum number of devices per worker in a reconnect storm. Stays far below 20,000, a common
/// open-file limit.
pub const STORM_DEVICES_PER_WORKER_MAX: usize = 10_000;

/// A friend's message counts as lost if it has not arrived this long after the loud phase.
pub(crate) const ABUSE_DRAIN_TIMEOUT: Duration = Duration::from_secs(120);

const _: () = assert!(CONVERSATION_IN_FLIGHT_MAX >= 1);
