//! Bounds and intervals of the messenger's services on a node.

use std::time::Duration;

use switchboard_api::limits;
pub(crate) use switchboard_node::limits::{
    FORWARD_TIMEOUT, PEER_CONNECT_TIMEOUT, PEER_PING_INTERVAL, PEER_PING_TIMEOUT,
    STREAM_RESPONSES_MAX, WATCH_CHECK_INTERVAL,
};

// Devices that their own users have removed in the last 30 days

/// A user with this many removals who removes another device needs new tokens on all devices.
pub(crate) const REMOVALS_PER_USER_MAX: usize = 64;
/// While a shard has this many removals, each user can keep only one.
pub(crate) const REMOVALS_SCARCE: usize = 25_000;
/// While a shard has this many removals, only operators can add a revocation.
pub(crate) const REMOVALS_MAX: usize = 2 * REMOVALS_SCARCE;
// Before format 10, operators need the other half of the table.
const _: () = assert!(2 * REMOVALS_MAX <= switchboard_engine::internal::limits::REVOCATIONS_MAX);

// Calls

/// Maximum number of requests in flight on one enqueue stream. At the maximum, the stream is not
/// read. Requests that are held for one shard must leave room for those of others.
pub const STREAM_REQUESTS_MAX: usize = STREAM_ITEMS_MAX;
/// Maximum number of items in flight on one enqueue stream. At the maximum, the stream is not read,
/// which slows the client down instead of refusing items.
pub const STREAM_ITEMS_MAX: usize = 4 * limits::ITEMS_PER_BATCH_MAX;

// Events for the back end

/// Events of one replica that wait for the webhook. Then the oldest are dropped.
pub(crate) const CONNECTION_EVENTS_MAX: usize = 64 * 1024;

// Wake-ups

/// A device whose session has ended is woken only after this time. A phone that only changes its
/// network needs no wake-up.
pub(crate) const RECONNECT_GRACE: Duration = Duration::from_secs(2);
/// Wake-ups of one replica that wait for a chat process. Then the oldest are dropped.
pub(crate) const WAKE_UPS_MAX: usize = 128 * 1024;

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
/// Minimum cluster-wide login rate limit, so that some devices can log in even while the proposal
/// queues are full.
pub const LOGINS_MIN_PER_S: u32 = 500;
/// Maximum number of sessions that a sweep releases in one entry.
pub const SWEEP_SESSIONS_MAX: usize = 128;
/// Pause between two entries of a sweep, so that sweeping does not slow down requests.
pub const SWEEP_PAUSE: Duration = Duration::from_millis(5);
/// How often a node checks the shards that it leads for sessions of ended incarnations.
pub const SWEEP_CHECK_INTERVAL: Duration = Duration::from_secs(1);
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

// Watches of sessions

/// Maximum number of session events retained for watchers that lag or resume after reconnecting.
pub const SESSION_EVENTS_MAX: usize = 64 * 1024;
/// Maximum number of events that a watcher reads from the event log at a time.
pub const WATCH_BATCH_MAX: usize = 256;
/// Pause before a node subscribes again to the session events of a shard.
pub const EVENTS_RETRY_PAUSE: Duration = Duration::from_millis(200);

// Calls to chat processes

/// Messages of `Enqueue` that wait until a chat process is told about them.
pub(crate) const ANNOUNCEMENTS_QUEUED_MAX: usize = 16_384;
/// How long a chat process may take to store a message, before another one is used.
pub const ROUTE_TIMEOUT: Duration = Duration::from_secs(4);

// Journals of gateways

/// A journal reads applied entries at most this often, so that a write wakes up no further task.
pub(crate) const JOURNAL_READ_INTERVAL: Duration = Duration::from_millis(10);

const _: () = assert!(REVOCATION_WAIT_MAX.as_millis() < FORWARD_TIMEOUT.as_millis());
const _: () = assert!(LOGINS_MIN_PER_S <= LOGINS_PER_CORE_PER_S);
const _: () = assert!(LEASE_CHECK_INTERVAL.as_millis() * 4 <= limits::LEASE_MS_MIN as u128);
