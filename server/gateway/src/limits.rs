//! The bounds that operators meet, that several files share, or that depend on each other. Any
//! other bound stands beside its use. Those of the protocol are in `switchboard_api::limits`.

use std::time::Duration;

use switchboard_api::limits as wire;

// Transport.

/// Maximum size of a device's write queue. When it is full, no further messages are fetched or
/// pushed for the device, and its frames are not read.
pub(crate) const WRITE_QUEUE_BYTES_MAX: usize = 256 * 1024;
/// The value of `TCP_NOTSENT_LOWAT`: how many unsent bytes the kernel buffers for a device. The
/// kernel accepts more once half of them are sent.
pub(crate) const TCP_UNSENT_BYTES_MAX: u32 = 32 * 1024;
/// Buffer size for one read from a socket.
pub(crate) const READ_CHUNK_BYTES: usize = 16 * 1024;
/// Bytes that a device may send over QUIC before the gateway has read them.
pub(crate) const QUIC_RECEIVE_WINDOW: u32 = 256 * 1024;
/// Bytes that QUIC buffers until the device confirms them, in addition to
/// [`WRITE_QUEUE_BYTES_MAX`].
pub(crate) const QUIC_SEND_WINDOW: u64 = 128 * 1024;
/// A QUIC connection without any packet for this many keepalive intervals is closed. The gateway's
/// own idle timeout expires earlier.
pub(crate) const QUIC_IDLE_TIMEOUT_IN_KEEPALIVES: u32 = 4;

// Login.

/// A login beyond the rate waits if its turn is expected within this time.
pub(crate) const LOGIN_QUEUE_TIME: Duration = Duration::from_secs(8);
/// A waiting login is refused after this time, so that the claim still ends before a device gives
/// up after 15 s.
pub(crate) const LOGIN_WAIT_MAX: Duration = Duration::from_secs(10);
/// How often waiting logins are admitted. Those of one interval share a claim request.
pub(crate) const LOGIN_RELEASE_INTERVAL: Duration = Duration::from_millis(20);
/// The login rate limit that applies until the store has sent its login budget.
pub(crate) const LOGINS_PER_SECOND_DEFAULT: u32 = 2_000;

// Login tokens.

/// How much the clocks of the issuer and of the gateway may differ.
pub(crate) const CLOCK_SKEW_MAX: Duration = Duration::from_secs(60);
/// Maximum number of keys from one file or URL.
pub(crate) const AUTH_KEYS_MAX: usize = 64;
/// Minimum length of a shared secret. RFC 7518 requires that an HS256 key is at least as long as
/// the hash.
pub(crate) const AUTH_SECRET_BYTES_MIN: usize = 32;
/// Interval at which keys are fetched from the URLs in `auth_keys`.
pub(crate) const AUTH_KEYS_REFRESH_INTERVAL: Duration = Duration::from_secs(600);
/// Minimum interval between key fetches that are triggered by tokens with an unknown key.
pub(crate) const AUTH_KEYS_REFETCH_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout of a key fetch or a request to `auth_url`, including the time spent queued.
pub(crate) const AUTH_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a response from `auth_url` is cached, in milliseconds.
pub(crate) const AUTH_CACHE_TTL_MS: u64 = 60_000;

// One connection.

/// A connection stays calm with one unit of work in this time. Each
/// KiB that the device sends counts as one more.
pub(crate) const CALM_INTERVAL_MS: u32 = 200;
/// The units of work that a calm connection may have at once.
pub(crate) const CALM_BURST: u32 = 12;
/// Bounds how long a connection stays busy after its last request.
pub(crate) const BUSY_DEBT_MS_MAX: u32 = 2 * CALM_BURST * CALM_INTERVAL_MS;
/// Maximum number of pushes queued for a connection's task. Further pushes are dropped, and the
/// task fetches their messages.
pub(crate) const PUSHES_QUEUED_MAX: usize = 128;
/// While sends take longer than this, the confirmations of a frequent sender wait for its next turn.
pub(crate) const CONGESTED_DELAY_MIN: Duration = Duration::from_millis(20);
/// While sends take this long, the pushes to a frequent sender wait too.
pub(crate) const DEFERRED_PUSHES_DELAY_MIN: Duration = Duration::from_millis(250);
/// A stream is congested only with this many unanswered items, and only if they take
/// [`CONGESTED_DELAY_FACTOR`] times as long as a request to the idle stream has.
pub(crate) const CONGESTED_ITEMS_MIN: usize = 128;
pub(crate) const CONGESTED_DELAY_FACTOR: u32 = 3;
/// Confirmations wait for this multiple of the delay beyond [`CONGESTED_DELAY_MIN`].
pub(crate) const DEFERRAL_FACTOR: u32 = 4;
/// The longest deferral. A direct receipt and its answer may each wait this long.
pub(crate) const DEFERRAL_MAX: Duration = Duration::from_millis(400);
/// A connection with this many waiting events gets a turn, even during a deferral.
pub(crate) const DEFERRED_EVENTS_MAX: usize = 32;
const _: () = assert!(DEFERRED_EVENTS_MAX < PUSHES_QUEUED_MAX);
const _: () = assert!(4 * DEFERRAL_MAX.as_millis() < DIRECT_RECEIPT_TIMEOUT.as_millis());
/// Idle timeout of a connection, in tenths of the keepalive interval.
pub(crate) const IDLE_TIMEOUT_IN_TENTHS_OF_KEEPALIVE: u32 = 25;
/// How long a closing connection waits for its last frames to reach the device.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of bytes read and discarded while a connection closes.
pub(crate) const CLOSE_DISCARDED_BYTES_MAX: usize = 1024 * 1024;

// Delivery.

/// Maximum number of messages in a fetched page. The delivery window may lower this limit.
pub(crate) const PAGE_MESSAGES_MAX: usize = 256;
/// Maximum size of a fetched page.
pub(crate) const PAGE_BYTES_MAX: usize = 256 * 1024;
/// The chunks of a file in one object, 1.9 MiB. This number is part of the storage's format.
pub(crate) const PACK_CHUNKS: u32 = 16;
/// Packs of one user in memory. It also bounds those that are written at once.
pub(crate) const HELD_PACKS_PER_USER_MAX: usize = 8;
/// How often a working storage of files is checked.
pub(crate) const STORAGE_CHECK_INTERVAL: Duration = Duration::from_secs(300);
/// The least quota that a file uses, because its record takes memory at the store.
pub(crate) const FILE_QUOTA_BYTES_MIN: u64 = 256 * 1024;
/// Records of files in one request to the store.
pub(crate) const FILE_RECORDS_PER_CALL_MAX: usize = 1_024;
/// Maximum number of key requests in flight for one user.
pub(crate) const KEY_REQUESTS_PER_USER_MAX: u32 = 32;
/// Maximum number of key requests in flight for one user while over half of all slots are taken.
pub(crate) const KEY_REQUESTS_PER_USER_WHEN_BUSY: u32 = 2;
/// Maximum number of remembered early acks: seqs that the device acknowledged individually before
/// this connection delivered them.
pub(crate) const EARLY_ACK_SEQS_MAX: usize = wire::ACK_SEQS_MAX;
/// Maximum number of acknowledged messages, per connection, that the store has not removed yet. At
/// the limit, delivery pauses.
pub(crate) const MAILBOX_ACKS_PENDING_MAX: usize = 2_048;
/// Acknowledged messages wait to be removed together only until there are this many. They still
/// count towards the limit of the mailbox, which an operator may set as low as 10.
pub(crate) const ACK_BATCH_MESSAGES: usize = 5;
/// An acknowledged message with a larger body does not wait, because an operator may limit a
/// mailbox to 64 KiB.
pub(crate) const ACK_WAITING_BODY_BYTES_MAX: usize = 1_024;
/// Default and maximum of `ack_delay_ms`.
pub(crate) const ACK_DELAY_MS_MAX: u64 = 250;
/// The first pause before an unacknowledged message is sent again. Jitter shortens it by up to
/// half. Transports lose nothing, so a resend helps only a device that has dropped a message. The
/// pause is long enough for a dead connection to be closed, and for a slow link to transfer the
/// message.
pub(crate) const RESEND_MIN: Duration = Duration::from_secs(240);
/// The longest pause before an unacknowledged message is sent again.
pub(crate) const RESEND_MAX: Duration = Duration::from_secs(1_800);
/// The first pause before a request to the store or a chat is repeated.
pub(crate) const RETRY_MIN: Duration = Duration::from_millis(20);
/// The longest pause before a request to the store or a chat is repeated.
pub(crate) const RETRY_MAX: Duration = Duration::from_secs(1);

// Sends and receipts of one connection.

/// Maximum number of unanswered sends per connection.
pub(crate) const SENDS_PENDING_MAX: usize = 512;
/// Maximum total size of the unanswered sends of a connection.
pub(crate) const SEND_BYTES_PENDING_MAX: usize = 2 * 1024 * 1024;
/// How long the gateway itself retries a failed send before it tells the device to repeat it.
pub(crate) const SEND_RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// The shortest retry time for a send that was refused because the store is overloaded.
pub(crate) const SEND_RETRY_AFTER: Duration = Duration::from_secs(1);
/// The longest retry time for a send that was refused because the store is overloaded. The retry time
/// grows with the duration of the overload.
pub(crate) const SEND_RETRY_AFTER_MAX: Duration = Duration::from_secs(6);
/// When a send is refused, later sends to the same recipient are refused too. This is their
/// shortest retry time.
pub(crate) const LATER_SEND_RETRY_AFTER: Duration = Duration::from_millis(200);
/// How long a device has to repeat a refused send, counted from the end of the retry delay. After
/// this time, any other send to the same recipient closes the connection.
pub(crate) const REPEAT_GRACE: Duration = Duration::from_secs(30);
/// Maximum number of durable sends whose ids are remembered in case the device repeats them.
pub(crate) const STORED_IDS_REMEMBERED_MAX: usize = SENDS_PENDING_MAX;

// Direct receipts. A receipt that exceeds a bound is stored in the sender's mailbox instead.

/// How long a direct receipt waits for the acknowledgement of the sender's device.
pub(crate) const DIRECT_RECEIPT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of unanswered direct receipts for one sender. Their messages stay in the mailbox,
/// and so do up to [`ACK_BATCH_MESSAGES`] others. The sum is below 10, the smallest limit of a
/// mailbox.
pub(crate) const DIRECT_RECEIPTS_PER_SENDER_MAX: usize = 4;

/// Maximum number of mailboxes in one request of the reconciliation.
pub(crate) const RECONCILE_BATCH_MAX: usize = 512;

// Route streams to chats.

/// From this many waiting batches on, a Route stream drops those of connections that have ended. The
/// others are bounded by the queues of their connections.
pub(crate) const ROUTE_ABANDONED_MAX: usize = 16_384;
/// The window of a Route stream until its first response has named one.
pub(crate) const ROUTE_FIRST_WINDOW: usize = 1_024;
/// Maximum number of sends and receipts of busy connections that are in flight on one `Route` stream. Each
/// KiB of a body counts as one more.
pub(crate) const BACKLOG_IN_FLIGHT_MAX: usize = 1_024;
/// While other sends wait too, one in so many items in flight is of a busy connection.
pub(crate) const BACKLOG_SHARE: usize = 8;
/// Maximum number of items in one Route request.
pub(crate) const ROUTE_ITEMS_MAX: usize = 512;
/// Maximum total body size of a Route request that combines several batches.
pub(crate) const ROUTE_BYTES_MAX: usize = 1024 * 1024;

// Sessions: notices, reconciliation, drain.

/// The range from which a new device gets a random number. Random numbers make it unlikely that a
/// new device inherits the number, and the revocation, of a removed one. Lower numbers are left to
/// applications.
pub(crate) const NEW_DEVICE_NUMBERS: std::ops::RangeInclusive<u32> = 1_000..=9_999;
/// Maximum number of replacement notices in one request.
pub(crate) const NOTICES_BATCH_MAX: usize = 1_024;
/// Default number of devices that a drain redirects per second.
pub(crate) const DRAIN_RATE_DEFAULT: u32 = 1_000;
/// Maximum number of devices that a drain redirects per second.
pub(crate) const DRAIN_RATE_MAX: u32 = 100_000;
/// How often a drain redirects devices and reports its progress.
pub(crate) const DRAIN_INTERVAL: Duration = Duration::from_millis(100);
/// Connected devices that are sent to another cell in each [`DRAIN_INTERVAL`]. This is slower than
/// a drain, because all gateways of a cell do it at the same time.
pub(crate) const HOME_REDIRECTS_PER_INTERVAL: usize = 20;
/// How long a shutdown waits for the connections to close. It then waits up to the same time again
/// for the requests in flight.
pub(crate) const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(8);

// Other cells. Each also has its own set of the queues and slots.

/// The retry delay of devices and connections for a cell that is cut off.
pub(crate) const CUT_OFF_RETRY_AFTER: Duration = Duration::from_secs(1);
/// Batches of receipts that one connection has sent to another cell, and that are not durable yet.
pub(crate) const CELL_RECEIPT_BATCHES_MAX: usize = 256;
/// Maximum number of messages that are exempt from [`MAILBOX_ACKS_PENDING_MAX`] because their
/// receipts wait for another cell. A mailbox holds fewer by default.
pub(crate) const CELL_RECEIPTS_WAITING_MAX: usize = 65_536;
/// How long a failed claim is retried, in case its shard elects a leader or moves to another cell.
pub(crate) const CLAIM_WAIT_MAX: Duration = Duration::from_millis(1_500);
/// The pause between retries of a claim during [`CLAIM_WAIT_MAX`].
pub(crate) const CLAIM_RETRY_PAUSE: Duration = Duration::from_millis(100);

// Signals. A signal that exceeds a bound is dropped.

/// Maximum number of signals in one request to the store or to another gateway.
pub(crate) const SIGNALS_BATCH_MAX: usize = 1_024;
/// A device gets no signals while this many bytes are queued for it.
pub(crate) const SIGNAL_WRITE_QUEUE_BYTES_MAX: usize = 32 * 1024;

// Budgets and rates of users

/// Number of locks for the accounts of users.
pub(crate) const ACCOUNT_STRIPES: usize = 64;
/// An account without large debts is forgotten after this time without use.
pub(crate) const ACCOUNT_IDLE_MAX: Duration = Duration::from_secs(30);
/// The store learns what users have spent at least this often.
pub(crate) const CHARGE_INTERVAL: Duration = Duration::from_secs(2);
/// A user whose uncharged spending reaches this share of a budget, as refill time, is charged
/// before the next round.
pub(crate) const UNCHARGED_NS_MAX: u64 = switchboard_api::limits::BUDGET_REFILL_NS / 32;
/// The longest retry delay for a spent budget. It is short because the back end may raise the
/// budget meanwhile.
pub(crate) const BUDGET_PAUSE_MAX: Duration = Duration::from_secs(60);
/// Removing a device costs as much as changing this many entries of the access list.
pub(crate) const DEVICE_REMOVAL_CHANGES: usize = 50;
/// The least that an upload of keys takes from its budget, because each upload is a log write.
pub(crate) const KEY_UPLOAD_BYTES_MIN: usize = 4_096;
/// The number of logins that a user can make in each [`CHARGE_INTERVAL`] without getting an
/// account.
pub(crate) const LOGINS_UNCHECKED: u8 = 4;
/// The sustained rate that every user gets, in small messages. It matches the default budget.
pub(crate) const WORK_PER_SECOND: u32 = 10;
/// A user who exceeds [`WORK_PER_SECOND`] by this much work is heavy. One device's burst of sends
/// stays below it.
pub(crate) const WORK_BURST: u32 = 600;
/// The work per second and core that all heavy users share.
pub(crate) const HEAVY_WORK_PER_CORE: u32 = 500;
/// The number of bytes that count as one unit of work, which is one small message.
pub(crate) const WORK_UNIT_BYTES: u32 = 4_096;
/// The work of a login, or of a request that needs a call and a write of its own.
pub(crate) const LOG_WRITE_WORK: u32 = 16;
/// The work of a file chunk, including its bytes. It is low because chunks pass through no log and
/// no mailbox.
pub(crate) const CHUNK_WORK: u32 = 2;
/// Maximum work that a closing connection is charged for its unacknowledged messages.
pub(crate) const CLOSE_WORK_MAX: u32 = WORK_BURST;
/// A connection reports its work to the account in steps of this size.
pub(crate) const WORK_STEP: u32 = 32;

const _: () = {
    // A page with one message fits into the empty queue of a connection.
    assert!(WRITE_QUEUE_BYTES_MAX >= wire::DEVICE_FRAME_BYTES_MAX);
    assert!(wire::BODY_BYTES_MAX < wire::DEVICE_FRAME_BYTES_MAX);
    // QUIC can receive the largest frame.
    assert!(QUIC_RECEIVE_WINDOW as usize > wire::DEVICE_FRAME_BYTES_MAX);
    // QUIC does not close the connection of a silent device before the gateway does.
    assert!(10 * QUIC_IDLE_TIMEOUT_IN_KEEPALIVES > IDLE_TIMEOUT_IN_TENTHS_OF_KEEPALIVE);
    assert!(PAGE_MESSAGES_MAX <= wire::FETCH_MESSAGES_MAX as usize);
    assert!(PAGE_BYTES_MAX <= wire::FETCH_BYTES_MAX as usize);
    // A device can acknowledge a whole window while the store still removes the previous one.
    assert!(MAILBOX_ACKS_PENDING_MAX >= 2 * wire::WINDOW_MAX as usize);
    assert!(CELL_RECEIPTS_WAITING_MAX as u64 >= wire::MAILBOX_MESSAGES_MAX);
    // Messages that wait for their ack never pause the delivery.
    assert!(ACK_BATCH_MESSAGES <= wire::WINDOW_MAX as usize);
    // All sends of the largest burst that the rate limit allows can be pending.
    assert!(SENDS_PENDING_MAX >= wire::SENDS_BURST as usize);
    assert!(ROUTE_ITEMS_MAX <= wire::ROUTE_ITEMS_MAX);
    // All pending sends of a connection may form one batch, which is one request.
    assert!(SENDS_PENDING_MAX <= ROUTE_ITEMS_MAX && ROUTE_BYTES_MAX <= SEND_BYTES_PENDING_MAX);
    // The factor 2: a request has up to `ROUTE_ITEMS_MAX` items, and also up to that number of
    // direct receipts and their answers.
    assert!(
        SEND_BYTES_PENDING_MAX + 2 * ROUTE_ITEMS_MAX * wire::ENVELOPE_BYTES_MAX
            <= wire::REQUEST_BYTES_MAX
    );
    assert!(RECONCILE_BATCH_MAX <= wire::ITEMS_PER_BATCH_MAX);
    assert!(NOTICES_BATCH_MAX <= wire::ITEMS_PER_BATCH_MAX);
    assert!(SIGNALS_BATCH_MAX <= wire::ITEMS_PER_BATCH_MAX);
    // Signals leave room for the largest message.
    assert!(SIGNAL_WRITE_QUEUE_BYTES_MAX + wire::DEVICE_FRAME_BYTES_MAX < WRITE_QUEUE_BYTES_MAX);
};
