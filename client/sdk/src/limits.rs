//! The bounds of the SDK.

use std::time::Duration;

use switchboard_api::limits;

/// Items in one queue, waiting or in flight. Further items get OVERLOADED at once.
pub(crate) const QUEUE_ITEMS_MAX: usize = 256 * 1024;
/// The same for a stream of messages. Its callers send ahead, and its batches have no deadline.
pub(crate) const ENQUEUE_STREAM_ITEMS_MAX: usize = 32 * 1024;
/// Bytes of the items in one queue.
pub(crate) const QUEUE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Requests of one stream in flight. At this limit, further items wait in the queue, and are
/// later coalesced into larger requests.
pub(crate) const REQUESTS_IN_FLIGHT_MAX: usize = 64;
/// Maximum size of a request that combines several calls. A single call is never split, even if it
/// exceeds this size.
pub(crate) const COALESCED_BYTES_MAX: usize = 1024 * 1024;
/// Bytes counted for each item in addition to its variable parts.
pub(crate) const ITEM_OVERHEAD_BYTES: usize = 96;

/// Maximum number of seeds: the store addresses that a client is configured with.
pub(crate) const SEEDS_MAX: usize = 64;
/// The timeout of one attempt is the call's deadline divided by this number. After the timeout, the
/// client tries another node.
pub(crate) const ATTEMPTS_PER_DEADLINE: u32 = 5;
/// Minimum timeout of one attempt, however short the deadline is.
pub(crate) const ATTEMPT_MIN: Duration = Duration::from_secs(1);
/// How long a node may hold one attempt while it waits for a leader.
pub(crate) const HOLD_MAX: Duration = Duration::from_millis(900);
/// Retries that a full retry budget allows in a row.
pub(crate) const RETRY_TOKENS_MAX: u32 = 100;
/// Successful calls that earn one retry.
pub(crate) const RETRY_SUCCESSES_PER_TOKEN: u32 = 10;

/// The longest pause before unanswered items are sent again. A shard usually has a
/// new leader after some hundreds of milliseconds.
pub(crate) const RESEND_PAUSE_MAX: Duration = Duration::from_millis(200);

/// How long a node is avoided after a failure, while there are other nodes.
pub(crate) const NODE_AVOIDED_FOR: Duration = Duration::from_millis(1000);
/// Maximum number of events that a session watch buffers for the caller. At this limit, the stream
/// is not read.
pub(crate) const WATCH_EVENTS_MAX: usize = 64;
/// A deregistration delays the shutdown of the process, so it may take at most this long. If it
/// fails, the lease expires later.
pub(crate) const DEREGISTER_MAX: Duration = Duration::from_secs(3);
/// KeepAlive requests in flight.
pub(crate) const KEEP_ALIVES_IN_FLIGHT_MAX: usize = 32;
/// A process raises an alarm if it has tried to register for this long without success.
pub(crate) const REGISTER_QUIET_MAX: Duration = Duration::from_secs(3);
/// How far the clock of a process may differ from the store's without an alarm. Lease renewals are
/// answered in less time than this, so a slow answer is not mistaken for a wrong clock.
pub(crate) const CLOCK_DIFFERENCE_MS_MAX: u64 = 5_000;
/// Interval between checks of the configured store addresses. The first check comes one interval
/// after the start.
pub(crate) const SEED_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// How long a unary batch waits for an earlier one, and so for further items.
pub(crate) const BATCH_WAIT: Duration = Duration::from_millis(2);
/// A unary batch with this many items does not wait.
pub(crate) const UNARY_BATCH_ITEMS_ENOUGH: usize = 512;
/// Unary batches of one queue in flight.
pub(crate) const UNARY_BATCHES_IN_FLIGHT_MAX: usize = 16;
/// A claim that has waited longer before it is sent tells the store its age, so that it replaces no
/// later login.
pub(crate) const CLAIM_DELAY_USUAL_MAX: Duration = Duration::from_millis(500);
/// A claim without an answer is looked for at once, and again after this time.
pub(crate) const LATE_CLAIM_WAIT: Duration = Duration::from_secs(5);
/// Maximum number of such claims that are looked for. The session of a further one, if it has any, ends
/// with the device's next login or message.
pub(crate) const CLAIM_SEARCHES_MAX: usize = 16_384;
/// Maximum number of fetches in flight, over all connections of a lane.
pub(crate) const FETCHES_IN_FLIGHT_MAX: usize = 256;

/// Bytes of the directory's messages that wait behind earlier ones of their conversation. Further
/// sends fail.
pub(crate) const UNSENT_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Sessions that a gateway of the directory looks up at a time, after a gap in its events.
pub(crate) const SESSION_CHECKS_IN_FLIGHT_MAX: usize = 1_024;
/// How often a gateway of the directory reads all mailboxes and sessions, while it gets no events.
pub(crate) const SESSION_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Watches on one connection. Half of a node's limit, because it may still count cancelled ones.
pub(crate) const WATCHES_PER_CONNECTION: usize = limits::WATCHES_PER_CONNECTION_MAX / 2;
/// HTTP/2 flow control window of a watch's stream.
pub(crate) const WATCH_WINDOW_BYTES: u32 = 512 * 1024;
/// Look-ups in flight for the watches of the directory, in each lane.
pub(crate) const WATCH_LOOK_UPS_IN_FLIGHT_MAX: usize = 4_096;
/// The pause before such a look-up is repeated.
pub(crate) const WATCH_LOOK_UP_PAUSE: Duration = Duration::from_millis(250);
/// The pause before watched users are offered again to a node that had no room for them.
pub(crate) const REFUSED_USERS_PAUSE: Duration = Duration::from_secs(5);
/// Ended gateways that a stream of watches remembers. Each is needed only until all nodes know it.
pub(crate) const ENDED_GATEWAYS_MAX: usize = 16_384;
/// How often all watched users are located while the node of their stream is of release 0.6.0 or
/// older. Its streams have no heartbeat, and do not cover other cells.
pub(crate) const OLD_NODE_RECHECK_INTERVAL: Duration = Duration::from_secs(10);

// HTTP/2 allows no larger window.
const _: () = assert!(WATCHES_PER_CONNECTION as u64 * (WATCH_WINDOW_BYTES as u64) < 1 << 31);
const _: () = assert!(HOLD_MAX.as_millis() < ATTEMPT_MIN.as_millis());
// Several calls of the largest size fit into a queue.
const _: () = assert!(ENQUEUE_STREAM_ITEMS_MAX >= 4 * limits::ITEMS_PER_BATCH_MAX);
const _: () = assert!(QUEUE_BYTES_MAX >= 4 * limits::REQUEST_BYTES_MAX);
const _: () = assert!(COALESCED_BYTES_MAX <= limits::REQUEST_BYTES_MAX);
