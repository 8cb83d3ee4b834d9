//! Bounds and intervals of the HTTP API.

use std::time::Duration;

use switchboard_api::limits;
pub(crate) use switchboard_messaging::limits::{REVOCATION_WAIT_MAX, ROUTE_TIMEOUT};
pub(crate) use switchboard_node::limits::{BUDGET_WAIT_MAX, RETRY_AFTER, VALUE_PAGE_DEFAULT};

/// Maximum size of a request body. The largest message fits, even if JSON escapes each of its
/// bytes.
pub const API_REQUEST_BYTES_MAX: usize = 512 << 10;
/// The same for the largest value.
pub(crate) const API_VALUE_REQUEST_BYTES_MAX: usize = 7 * limits::VALUE_BYTES_MAX;
/// Maximum length of a message id supplied by a back end, in bytes.
pub const REQUEST_ID_BYTES_MAX: usize = switchboard_api::text_id::BYTES_MAX;
/// Maximum number of pairs in one change of access lists. A pair has up to two items.
pub(crate) const API_PAIRS_MAX: usize = limits::ITEMS_PER_BATCH_MAX / 2;
/// The longest pause in a body.
pub const API_BODY_PAUSE_MAX: Duration = Duration::from_secs(20);
/// How long the rest of a body is read after its request was refused, or a shutdown has begun.
pub const API_BODY_REST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the answer to a request may take after the body has arrived.
pub const API_ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
/// The longest wait of a take, which adds to [`API_ANSWER_TIMEOUT`]. Many load balancers cut a
/// request that has been silent for 60 s.
pub(crate) const API_WAIT_MAX: Duration = Duration::from_secs(55);
/// Waiting takes have at most the port's connections divided by this number. The rest is for other
/// requests, such as their acknowledgements.
pub(crate) const WAITING_TAKES_DIVISOR: usize = 2;
/// How long a request for sessions or mailboxes is held while no leader answers. An election
/// takes about a second, and a machine that loses its network is noticed after three seconds.
pub const API_HOLD_MAX: Duration = Duration::from_secs(9);
/// Only this many requests with an invalid API key get a detailed error each second. The rest get
/// an error that says that there were too many wrong keys.
pub const WRONG_KEYS_PER_S: u32 = 10;

const _: () = assert!(
    API_HOLD_MAX.as_millis() + REVOCATION_WAIT_MAX.as_millis() < API_ANSWER_TIMEOUT.as_millis()
);
const _: () = assert!(2 * ROUTE_TIMEOUT.as_millis() < API_ANSWER_TIMEOUT.as_millis());
const _: () = assert!(BUDGET_WAIT_MAX.as_millis() < API_ANSWER_TIMEOUT.as_millis());
