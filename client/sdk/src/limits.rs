//! The bounds of the SDK.

use std::time::Duration;

use switchboard_api::limits;

/// Items in one queue, waiting or in flight. Further items get OVERLOADED at once.
pub(crate) const QUEUE_ITEMS_MAX: usize = 256 * 1024;
/// The same for a stream of messages. Its callers send ahead, and its batches have no deadline.
pub(crate) const ENQUEUE_STREAM_ITEMS_MAX: usize = 32 * 1024;
/// Bytes of the items in one queue.
pub(crate) const QUEUE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum size of a request that combines several calls. A single call is never split, even if it
/// exceeds this size.
pub(crate) const COALESCED_BYTES_MAX: usize = 1024 * 1024;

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

/// Unary batches of one queue in flight.
pub(crate) const UNARY_BATCHES_IN_FLIGHT_MAX: usize = 16;

/// Bytes of the directory's messages that wait behind earlier ones of their conversation. Further
/// sends fail.
pub(crate) const UNSENT_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Watches on one connection. Half of a node's limit, because it may still count cancelled ones.
pub(crate) const WATCHES_PER_CONNECTION: usize = limits::WATCHES_PER_CONNECTION_MAX / 2;
/// HTTP/2 flow control window of a watch's stream.
pub(crate) const WATCH_WINDOW_BYTES: u32 = 512 * 1024;

// The windows of all watches fit into that of their connection, so an unread watch blocks no other.
const _: () = assert!(WATCHES_PER_CONNECTION as u64 * (WATCH_WINDOW_BYTES as u64) < 1 << 31);
const _: () = assert!(HOLD_MAX.as_millis() < ATTEMPT_MIN.as_millis());
// Several calls of the largest size fit into a queue.
const _: () = assert!(ENQUEUE_STREAM_ITEMS_MAX >= 4 * limits::ITEMS_PER_BATCH_MAX);
const _: () = assert!(QUEUE_BYTES_MAX >= 4 * limits::REQUEST_BYTES_MAX);
const _: () = assert!(COALESCED_BYTES_MAX <= limits::REQUEST_BYTES_MAX);
