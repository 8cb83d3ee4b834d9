//! The limits that operators meet, that several files share, or that depend on each other. Any
//! other limit stands beside its use.

use std::time::Duration;

use switchboard_api::limits;

/// Maximum number of unanswered messages and receipts of one Route stream. At the limit the stream
/// is not read, so HTTP/2 flow control makes the gateway wait.
pub(crate) const STREAM_ITEMS_MAX: usize = 8_192;
/// The largest window for a gateway. It is below `STREAM_ITEMS_MAX`, because at that limit the
/// stream is not read, and its direct receipts would wait too.
pub(crate) const STREAM_WINDOW_MAX: usize = STREAM_ITEMS_MAX - 1_024;
/// Maximum total body size of the unanswered messages on one Route stream.
pub(crate) const STREAM_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum number of messages in one batch. All messages of a batch have the same sender and
/// recipient.
pub(crate) const KEY_BATCH_ITEMS_MAX: usize = 256;
/// A batch is full once its message bodies reach this total size.
pub(crate) const KEY_BATCH_BYTES_MAX: usize = 1024 * 1024;
/// Maximum total size of the message bodies in one call to the store.
pub(crate) const CALL_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Maximum number of sender-recipient pairs whose failure the gateway has not read yet. A stream
/// that exceeds this number is closed.
pub(crate) const FAILED_KEYS_MAX: usize = 4 * STREAM_ITEMS_MAX;

/// Lower bound of the concurrency limit, in items in flight to the store. So many share a commit,
/// however slow the disks are.
pub(crate) const STORE_ITEMS_MIN: usize = 256;
/// Upper bound of the concurrency limit. The store client allows more items in flight, so this
/// bound is reached first.
pub(crate) const STORE_ITEMS_MAX: usize = 16 * 1024;
/// Initial value of the concurrency limit.
pub(crate) const STORE_ITEMS_INITIAL: usize = 1_024;
/// Minimum time between two adjustments of the concurrency limit.
pub(crate) const LIMIT_ADJUST_INTERVAL: Duration = Duration::from_millis(50);
/// The default latency target of the store, ms.
pub(crate) const STORE_LATENCY_MS: u64 = 100;

/// The default time that a receipt waits to be merged with other receipts, ms.
pub(crate) const RECEIPT_MERGE_MS: u64 = 5;
/// The longest configurable time that a receipt waits to be merged, ms.
pub(crate) const RECEIPT_MERGE_MS_MAX: u64 = 20;
/// Maximum number of receipts in one call to the store. As soon as this many receipts wait, they
/// are sent.
pub(crate) const RECEIPTS_BATCH_MAX: usize = 512;

/// Maximum number of pushes queued for one gateway. Further pushes are dropped: the gateway finds
/// the messages by reconciliation.
pub(crate) const GATEWAY_PUSHES_MAX: usize = 16 * 1024;
/// Maximum total body size of the pushes queued for one gateway.
pub(crate) const GATEWAY_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum number of pushes in one `DeliverRequest`.
pub(crate) const DELIVER_PUSHES_MAX: usize = 512;
/// A `DeliverRequest` is full once its message bodies reach this total size.
pub(crate) const DELIVER_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of unanswered `DeliverRequest`s of one gateway. At the limit, pushes wait.
pub(crate) const DELIVER_REQUESTS_IN_FLIGHT_MAX: usize = 32;

/// Maximum number of devices whose push tokens are looked up in one request.
pub(crate) const LOOKUP_DEVICES_MAX: usize = 256;
/// Maximum number of wake-ups that wait for the webhook or for one push service. Further wake-ups
/// are postponed.
pub(crate) const WAKE_UPS_QUEUED_MAX: usize = 4_096;
/// Maximum number of unfinished requests to one push service.
pub(crate) const WEB_PUSHES_IN_FLIGHT_MAX: usize = 64;
/// Maximum number of wake-ups in one request to the webhook.
pub(crate) const WEBHOOK_WAKE_UPS_MAX: usize = 100;
/// Maximum number of events that wait for the webhook. Further events are dropped.
pub(crate) const EVENTS_QUEUED_MAX: usize = 64 * 1024;
/// Maximum number of events in one request to the webhook.
pub(crate) const EVENTS_BATCH_MAX: usize = 1_000;
/// Maximum number of bytes to read from a response to a wake-up. The connection is closed after a
/// longer response.
pub(crate) const RESPONSE_BYTES_MAX: usize = 64 * 1024;
/// The minimum time between two warnings of the same kind about a webhook or a push service.
pub(crate) const REQUEST_WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of bytes that are logged from the body of an error response.
pub(crate) const REFUSAL_REASON_BYTES_MAX: usize = 200;
/// How long a push service keeps a wake-up for a device that is switched off, seconds. This default
/// applies if the store does not say when the messages expire.
pub(crate) const PUSH_TTL_DEFAULT_S: u64 = 24 * 3600;
/// How long a shutdown waits for the last wake-ups, and then again for the last events.
pub(crate) const WAKE_UPS_DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// The push services of Google, Mozilla, Apple and Microsoft, which are allowed by default. Some
/// subscriptions of Chrome have a numbered host such as `jmt17.google.com`.
pub(crate) const WEB_PUSH_HOSTS: [&str; 5] = [
    "fcm.googleapis.com",
    "jmt*.google.com",
    "push.services.mozilla.com",
    "push.apple.com",
    "notify.windows.com",
];
/// The default interval between two wake-ups of a device, ms.
pub(crate) const PUSH_INTERVAL_MS: u64 = 30_000;
/// The default of `push.devices_max`. Each device takes about 100 bytes.
pub(crate) const PUSH_DEVICES: usize = 100_000;
/// The largest value of `push.devices_max`.
pub(crate) const PUSH_DEVICES_MAX: usize = 10_000_000;
/// The default number of attempts for a request to the webhook.
pub(crate) const PUSH_ATTEMPTS: u32 = 6;
/// The default timeout of an attempt, ms.
pub(crate) const PUSH_TIMEOUT_MS: u64 = 10_000;
/// The default pause after the first failed attempt, ms.
pub(crate) const PUSH_BACKOFF_MS: u64 = 500;
/// The default limit for the pause between attempts, ms.
pub(crate) const PUSH_BACKOFF_MAX_MS: u64 = 600_000;

/// How long a shutdown waits until all requests are answered.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(15);

const _: () = assert!(STORE_ITEMS_MIN <= STORE_ITEMS_INITIAL);
const _: () = assert!(STORE_ITEMS_INITIAL <= STORE_ITEMS_MAX);
const _: () = assert!(RECEIPT_MERGE_MS <= RECEIPT_MERGE_MS_MAX);
const _: () = assert!(KEY_BATCH_ITEMS_MAX <= limits::ITEMS_PER_BATCH_MAX);
const _: () = assert!(RECEIPTS_BATCH_MAX <= limits::ITEMS_PER_BATCH_MAX);
// A batch may exceed its limit by the size of its last message.
const _: () = assert!(KEY_BATCH_BYTES_MAX + limits::BODY_BYTES_MAX <= CALL_BYTES_MAX);
const _: () = assert!(
    CALL_BYTES_MAX + limits::ITEMS_PER_BATCH_MAX * limits::ENVELOPE_BYTES_MAX
        <= limits::REQUEST_BYTES_MAX
);
const _: () = assert!(LOOKUP_DEVICES_MAX <= limits::ITEMS_PER_BATCH_MAX);
const _: () = assert!(LOOKUP_DEVICES_MAX <= WAKE_UPS_QUEUED_MAX);
const _: () = assert!(WEB_PUSHES_IN_FLIGHT_MAX <= WAKE_UPS_QUEUED_MAX);
const _: () = assert!(PUSH_DEVICES <= PUSH_DEVICES_MAX);
const _: () = assert!(PUSH_BACKOFF_MS <= PUSH_BACKOFF_MAX_MS);
const _: () = assert!(DELIVER_BYTES_MAX <= GATEWAY_BYTES_MAX);
// The factor 2: a request has up to `DELIVER_PUSHES_MAX` pushes, and also up to that number of
// direct receipts and their answers.
const _: () = assert!(
    DELIVER_BYTES_MAX
        + limits::BODY_BYTES_MAX
        + 2 * DELIVER_PUSHES_MAX * limits::ENVELOPE_BYTES_MAX
        <= limits::REQUEST_BYTES_MAX
);
const _: () = assert!(limits::ROUTE_ITEMS_MAX <= STREAM_ITEMS_MAX);
