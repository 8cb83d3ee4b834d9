//! Every bound of this crate. The bounds of the protocol are in `switchboard_api::limits`.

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
/// A thread reuses a write buffer of up to this size for all its sockets.
pub(crate) const SPARE_WRITE_BYTES_MAX: usize = 16 * 1024;
/// Payload bytes of a TLS record: the maximum that TLS allows.
pub(crate) const TLS_RECORD_BYTES: usize = 16 * 1024;
/// Bytes that a device may send over QUIC before the gateway has read them.
pub(crate) const QUIC_RECEIVE_WINDOW: u32 = 256 * 1024;
/// Bytes that QUIC buffers until the device confirms them, in addition to
/// [`WRITE_QUEUE_BYTES_MAX`].
pub(crate) const QUIC_SEND_WINDOW: u64 = 128 * 1024;
/// A QUIC connection without any packet for this many keepalive intervals is closed. The gateway's
/// own idle timeout expires earlier.
pub(crate) const QUIC_IDLE_TIMEOUT_IN_KEEPALIVES: u32 = 4;
/// The shortest idle timeout of QUIC. A device that waits for its Welcome does not know the
/// keepalive interval yet.
pub(crate) const QUIC_IDLE_TIMEOUT_MIN: Duration = Duration::from_secs(120);
/// The shortest time between two stateless resets of QUIC. After a crash, every device needs one.
pub(crate) const QUIC_RESET_INTERVAL_MIN: Duration = Duration::from_micros(200);
/// The length of a QUIC connection id. An id must never repeat, because its stateless reset stays
/// valid across restarts.
pub(crate) const QUIC_CONNECTION_ID_BYTES: usize = 16;

// Login.

/// Burst size of the login rate limit. As many logins are accepted at once as the rate allows in
/// this time.
pub(crate) const LOGIN_BURST: Duration = Duration::from_millis(50);
/// A login beyond the rate waits if its turn is expected within this time.
pub(crate) const LOGIN_QUEUE_TIME: Duration = Duration::from_secs(8);
/// It is refused after this time, so that the claim still ends before a device gives up after 15 s.
pub(crate) const LOGIN_WAIT_MAX: Duration = Duration::from_secs(10);
/// Maximum number of logins that wait for their turn.
pub(crate) const LOGINS_WAITING_MAX: usize = 32_768;
/// How often waiting logins are admitted. Those of one interval share a claim request.
pub(crate) const LOGIN_RELEASE_INTERVAL: Duration = Duration::from_millis(20);
/// The longest retry delay for a device that the login rate limit refuses.
pub(crate) const LOGIN_RETRY_AFTER_MAX: Duration = Duration::from_secs(30);
/// The login rate limit that applies until the store has sent its login budget.
pub(crate) const LOGINS_PER_SECOND_DEFAULT: u32 = 2_000;
/// The longest push token that store nodes of release 0.1 accept. With a longer push token, they
/// refuse the whole claim.
pub(crate) const LEGACY_PUSH_TOKEN_BYTES_MAX: usize = 512;
/// The shortest retry delay for a device whose claim the store could not process.
pub(crate) const CLAIM_RETRY_AFTER: Duration = Duration::from_millis(500);

// Login tokens.

/// How much the clocks of the issuer and of the gateway may differ.
pub(crate) const CLOCK_SKEW_MAX: Duration = Duration::from_secs(60);
/// A token whose `iat` has whole seconds can look revoked although it was issued just after the
/// revocation. For this long after `iat`, the device is told to retry. The time covers the rest of
/// that second, and the token's way to the gateway.
pub(crate) const REVOCATION_DOUBT_MAX_MS: u64 = 5_000;
/// Maximum number of keys from one file or URL.
pub(crate) const AUTH_KEYS_MAX: usize = 64;
/// Maximum number of keys that are tried for one token, if the token does not say which key signed
/// it.
pub(crate) const AUTH_KEYS_TRIED_MAX: usize = 4;
/// Maximum number of tokens queued for signature verification. Further logins wait.
pub(crate) const SIGNATURES_QUEUED_MAX: usize = 1_024;
/// A thread verifies at most this many signatures before it reports the results. That is 1 to 2 ms
/// of work.
pub(crate) const SIGNATURES_PER_BATCH_MAX: usize = 32;
/// Minimum length of a shared secret. RFC 7518 requires that an HS256 key is at least as long as
/// the hash.
pub(crate) const AUTH_SECRET_BYTES_MIN: usize = 32;
/// Maximum size of a response from a URL in `auth_keys`.
pub(crate) const AUTH_KEYS_BYTES_MAX: usize = 256 * 1024;
/// Interval at which keys are fetched from the URLs in `auth_keys`.
pub(crate) const AUTH_KEYS_REFRESH_INTERVAL: Duration = Duration::from_secs(600);
/// Interval at which keys are fetched while a URL has a problem.
pub(crate) const AUTH_KEYS_MISSING_INTERVAL: Duration = Duration::from_secs(10);
/// Minimum interval between key fetches that are triggered by tokens with an unknown key.
pub(crate) const AUTH_KEYS_REFETCH_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout of a key fetch or a request to `auth_url`, including the time spent queued.
pub(crate) const AUTH_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of requests to `auth_url` in flight.
pub(crate) const AUTH_REQUESTS_IN_FLIGHT_MAX: usize = 256;
/// Minimum interval between warnings that tokens cannot be checked.
pub(crate) const AUTH_WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum size of a response from `auth_url`.
pub(crate) const AUTH_ANSWER_BYTES_MAX: usize = 16 * 1024;
/// How long a response from `auth_url` is cached, in milliseconds.
pub(crate) const AUTH_CACHE_TTL_MS: u64 = 60_000;
/// The longest retry time for a device whose token could not be checked.
pub(crate) const AUTH_RETRY_AFTER: Duration = Duration::from_secs(4);
/// Capacity of the cache of valid tokens, which avoids verifying a signature twice.
pub(crate) const TOKENS_CACHED_MAX: usize = 65_536;

// One connection.

/// A user's name of up to this length needs no allocation. A UUID in text has 36 bytes.
pub(crate) const USER_INLINE_BYTES_MAX: usize = 40;
/// Maximum number of frames that the task of a connection handles before it looks for other events.
pub(crate) const FRAMES_PER_TURN_MAX: usize = 64;
/// A connection stays calm with one unit of work in this time. Each
/// KiB that the device sends counts as one more.
pub(crate) const CALM_INTERVAL_MS: u32 = 200;
/// It may also have this many at once.
pub(crate) const CALM_BURST: u32 = 12;
/// Bounds how long a connection stays busy after its last request.
pub(crate) const BUSY_DEBT_MS_MAX: u32 = 2 * CALM_BURST * CALM_INTERVAL_MS;
/// Maximum number of pushes queued for a connection's task. Further pushes are dropped, and the
/// task fetches their messages.
pub(crate) const PUSHES_QUEUED_MAX: usize = 128;
/// Maximum number of empty inboxes of connections that a thread keeps for reuse.
pub(crate) const SPARE_INBOXES_MAX: usize = 64;
/// An inbox is reused only if its lists take at most this much memory.
pub(crate) const SPARE_INBOX_BYTES_MAX: usize = 16 * 1024;
/// While sends take longer than this, the confirmations of a frequent sender wait for its next turn.
pub(crate) const CONGESTED_DELAY_MIN: Duration = Duration::from_millis(20);
/// While sends take this long, its pushes wait too.
pub(crate) const DEFERRED_PUSHES_DELAY_MIN: Duration = Duration::from_millis(250);
/// A stream is congested only with this many unanswered items, and only if they take
/// [`CONGESTED_DELAY_FACTOR`] times as long as a request to the idle stream has.
pub(crate) const CONGESTED_ITEMS_MIN: usize = 128;
pub(crate) const CONGESTED_DELAY_FACTOR: u32 = 3;
/// Confirmations wait for this multiple of the delay beyond [`CONGESTED_DELAY_MIN`].
pub(crate) const DEFERRAL_FACTOR: u32 = 4;
/// The longest deferral. A direct receipt and its answer may each wait this long.
pub(crate) const DEFERRAL_MAX: Duration = Duration::from_millis(400);
/// So many events are worth a turn in any case.
pub(crate) const DEFERRED_EVENTS_MAX: usize = 32;
const _: () = assert!(DEFERRED_EVENTS_MAX < PUSHES_QUEUED_MAX);
const _: () = assert!(4 * DEFERRAL_MAX.as_millis() < DIRECT_RECEIPT_TIMEOUT.as_millis());
/// Idle timeout of a connection, in tenths of the keepalive interval.
pub(crate) const IDLE_TIMEOUT_IN_TENTHS_OF_KEEPALIVE: u32 = 25;
/// A device must read at least this much within `write_stall_ms` while more is queued for it.
pub(crate) const WRITE_PROGRESS_BYTES_MIN: u32 = 4 * 1024;
/// How long a closing connection waits for its last frames to reach the device.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of bytes read and discarded while a connection closes.
pub(crate) const CLOSE_DISCARDED_BYTES_MAX: usize = 1024 * 1024;
/// How long a closed connection waits for the store to apply its last acknowledgements.
pub(crate) const FINAL_ACKS_TIMEOUT: Duration = Duration::from_secs(2);
/// After its session was replaced, a connection stays open this long to get the replacement notice
/// from the device's new gateway.
pub(crate) const FENCED_WAIT: Duration = Duration::from_secs(1);

// Delivery.

/// How long a push that has overtaken its predecessor waits for it, before both are fetched.
pub(crate) const EARLY_PUSH_WAIT_MAX: Duration = Duration::from_millis(100);
/// Maximum number of responses to pushes that share a write. A chat allows four times as many
/// requests in flight.
pub(crate) const DELIVER_RESPONSES_HELD_MAX: usize = 8;
/// How long a response to pushes waits for others.
pub(crate) const DELIVER_RESPONSE_DELAY_MAX: Duration = Duration::from_millis(250);
/// Maximum number of messages in a fetched page. The delivery window may lower this limit.
pub(crate) const PAGE_MESSAGES_MAX: usize = 256;
/// Maximum size of a fetched page.
pub(crate) const PAGE_BYTES_MAX: usize = 256 * 1024;
/// Maximum number of public-key requests in flight, over all connections. Further requests are
/// refused.
pub(crate) const KEY_REQUESTS_IN_FLIGHT_MAX: usize = 1_024;
/// Of those, so many of busy connections are at the store of this cell at a time. The others wait.
pub(crate) const BUSY_KEY_REQUESTS_MAX: usize = 16;
/// Requests about files in flight, over all connections. Each holds at most one chunk.
pub(crate) const FILE_REQUESTS_IN_FLIGHT_MAX: usize = 512;
/// The chunks of a file in one object, 1.9 MiB. This number is part of the storage's format.
pub(crate) const PACK_CHUNKS: u32 = 16;
/// Packs in memory, over all connections. Further chunks are stored one by one.
pub(crate) const HELD_PACKS_MAX: usize = 128;
/// Packs of one user in memory. It also bounds those that are written at once.
pub(crate) const HELD_PACKS_PER_USER_MAX: usize = 8;
/// The chunks of a pack that gets no further one are stored after once or twice this time.
pub(crate) const HELD_PACK_IDLE_MAX: Duration = Duration::from_secs(15);
/// Idle packs that are stored at once.
pub(crate) const IDLE_PACK_WRITES_MAX: usize = 8;
/// How often a working storage of files is checked.
pub(crate) const STORAGE_CHECK_INTERVAL: Duration = Duration::from_secs(300);
/// The shortest time between two checks.
pub(crate) const STORAGE_CHECK_PAUSE: Duration = Duration::from_secs(5);
/// A failed request keeps the alarm raised for this long, even if the check passes.
pub(crate) const STORAGE_FAILURE_MEMORY: Duration = Duration::from_secs(30);
/// How long the store remembers which storage the gateways use.
pub(crate) const STORAGE_WITNESS_LIFE: Duration = STORAGE_CHECK_INTERVAL.saturating_mul(2);
/// The least quota that a file uses, because its record takes memory at the store.
pub(crate) const FILE_QUOTA_BYTES_MIN: u64 = 256 * 1024;
/// How long a part of a backup is kept if no index names it.
pub(crate) const UNLISTED_PART_LIFE: Duration = Duration::from_secs(86_400);
/// How long a reservation of quota lasts if the gateway dies before it admits the file.
pub(crate) const FILE_RESERVATION_LIFE: Duration = Duration::from_secs(300);
/// How long the age of a file is known. An older file counts as part of every backup.
pub(crate) const UPLOAD_NOTE_LIFE: Duration = Duration::from_secs(86_400);
/// A shard is exported at most this long after the store has noted the backup. The store renews its
/// note once a minute.
pub(crate) const BACKUP_NOTE_LAG_MAX: Duration = Duration::from_secs(300);
/// How long a deletion by a device waits for other cells. Then it leaves the chunks to the sweep.
pub(crate) const FILE_DELETION_CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// Records of files in one request to the store.
pub(crate) const FILE_RECORDS_PER_CALL_MAX: usize = 1_024;
pub(crate) const S3_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of a response from S3. The largest responses are pages of listings.
pub(crate) const S3_RESPONSE_BYTES_MAX: usize = 4 << 20;
/// Maximum number of key requests in flight for one user.
pub(crate) const KEY_REQUESTS_PER_USER_MAX: u32 = 32;
/// Maximum number of key requests in flight for one user while over half of all slots are taken.
pub(crate) const KEY_REQUESTS_PER_USER_WHEN_BUSY: u32 = 2;
/// The retry delay for a device when no slot for a key request is free.
pub(crate) const KEY_REQUEST_RETRY_AFTER: Duration = Duration::from_millis(250);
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
/// A round of acks occupies its event loop for about 15 µs an ack. Beyond this size, rounds become shorter.
pub(crate) const ACKS_PER_ROUND: u32 = 16;
/// The shortest round is this many times shorter than the longest.
pub(crate) const ACK_ROUND_SPLITS_MAX: u32 = 32;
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
/// An overload has ended for a connection when it may have this many sends in flight again.
pub(crate) const OVERLOAD_END_SENDS: usize = 16;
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
/// Maximum number of recipients for which the device still has to repeat a refused send.
pub(crate) const REFUSED_RECIPIENTS_MAX: usize = 1_024;
/// Maximum number of durable sends whose ids are remembered in case the device repeats them.
pub(crate) const STORED_IDS_REMEMBERED_MAX: usize = SENDS_PENDING_MAX;
/// Maximum number of read receipt batches that are not durable yet.
pub(crate) const READ_BATCHES_PENDING_MAX: usize = 64;

// Direct receipts. A receipt that exceeds a bound is stored in the sender's mailbox instead.

/// How long a direct receipt waits for the acknowledgement of the sender's device.
pub(crate) const DIRECT_RECEIPT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of unanswered direct receipts that a connection has sent.
pub(crate) const DIRECT_RECEIPTS_SENT_MAX: usize = 64;
/// Maximum number of them for one sender. Their messages stay in the mailbox, and so do up to
/// [`ACK_BATCH_MESSAGES`] others. The sum is below 10, the smallest limit of a mailbox.
pub(crate) const DIRECT_RECEIPTS_PER_SENDER_MAX: usize = 4;
/// Maximum number of direct receipts that a device has not acknowledged.
pub(crate) const DIRECT_RECEIPTS_RECEIVED_MAX: usize = 128;
/// Maximum number of direct receipts and answers queued for one Route stream.
pub(crate) const RELAYED_QUEUED_MAX: usize = 16_384;
/// How long the answer to a direct receipt waits for a request that leaves anyway.
pub(crate) const RECEIPT_ANSWER_WAIT_MAX: Duration = Duration::from_millis(4);

/// Maximum number of mailboxes in one request of the reconciliation.
pub(crate) const RECONCILE_BATCH_MAX: usize = 512;

// Route streams to chats.

/// From this many waiting batches on, a Route stream drops those of connections that have ended. The
/// others are bounded by the queues of their connections.
pub(crate) const ROUTE_ABANDONED_MAX: usize = 16_384;
/// The size of the buffers for the names and ids that a Route stream copies.
pub(crate) const ROUTE_NAMES_BYTES: usize = 4 * 1024;
/// The window of a Route stream until its first response has named one.
pub(crate) const ROUTE_FIRST_WINDOW: usize = 1_024;
/// Maximum number of sends and receipts of busy connections that are in flight on one `Route` stream. Each
/// KiB of a body counts as one more.
pub(crate) const BACKLOG_IN_FLIGHT_MAX: usize = 1_024;
/// That bound is lifted after so many items without a send of another connection.
pub(crate) const BACKLOG_ALONE_AFTER: u64 = 16_384;
/// While other sends wait too, one in so many items in flight is of a busy connection.
pub(crate) const BACKLOG_SHARE: usize = 8;
/// Maximum number of items in one Route request.
pub(crate) const ROUTE_ITEMS_MAX: usize = 512;
/// Maximum total body size of a Route request that combines several batches.
pub(crate) const ROUTE_BYTES_MAX: usize = 1024 * 1024;
/// A Route stream with items in flight is closed after this time without a response.
pub(crate) const ROUTE_STALL_MAX: Duration = Duration::from_secs(15);
/// Timeout for connecting to a chat process or to another gateway.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval and timeout of the HTTP/2 keepalive pings sent to gRPC clients.
pub(crate) const CALLER_KEEP_ALIVE: Duration = Duration::from_secs(5);
/// Interval of the HTTP/2 keepalive pings sent to gRPC servers.
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of a keepalive ping to a gRPC server. It is short, because sends wait for a dead chat
/// until its failure is detected.
pub(crate) const PROBE_WAIT_MAX: Duration = Duration::from_secs(2);

/// A gateway that has had no stream to a chat for this time raises an alarm.
pub(crate) const NO_CHAT_ALARM_DELAY: Duration = Duration::from_secs(5);

// Sessions: notices, reconciliation, drain.

/// Maximum number of queued notices about replaced sessions. Further notices are dropped, because
/// fencing works without them.
pub(crate) const NOTICES_QUEUED_MAX: usize = 8_192;
/// Maximum number of reports of one kind that wait to be sent to a chat process. Further reports
/// are dropped.
pub(crate) const REPORTS_QUEUED_MAX: usize = 65_536;

/// Minimum time between two reports that one user waits for the first keys of another.
pub(crate) const KEY_WAIT_REPORT_INTERVAL_MS: u64 = 60 * 60 * 1000;

/// The range from which a new device gets a random number. Random numbers make it unlikely that a
/// new device inherits the number, and the revocation, of a removed one. Lower numbers are left to
/// applications.
pub(crate) const NEW_DEVICE_NUMBERS: std::ops::RangeInclusive<u32> = 1_000..=9_999;
/// Maximum number of replacement notices in one request.
pub(crate) const NOTICES_BATCH_MAX: usize = 1_024;
/// Timeout of one request with notices or signals.
pub(crate) const NOTICE_TIMEOUT: Duration = Duration::from_secs(2);
/// The HTTP/2 window of a Deliver stream. With a smaller window, a busy chat process drops pushes,
/// and fetching their messages costs far more.
pub(crate) const DELIVER_WINDOW_BYTES: u32 = 4 * 1024 * 1024;
/// Maximum number of responses queued on one Deliver stream.
pub(crate) const DELIVER_RESPONSES_QUEUED_MAX: usize = 16;
/// Delay of the first reconciliation after a chat process's stream has ended.
pub(crate) const RECONCILE_FIRST_DELAY: Duration = Duration::from_millis(100);
/// The time from the first reconciliation to the second.
pub(crate) const RECONCILE_SECOND_DELAY: Duration = Duration::from_secs(1);
/// The shortest period over which the reconnects of redirected devices are spread.
pub(crate) const RECONNECT_SPREAD_MIN: Duration = Duration::from_millis(500);
/// The assumed login capacity of the other gateways, per second. Used when many devices are
/// redirected.
pub(crate) const RECONNECTS_PER_SECOND: u64 = 2_000;
/// Default number of devices that a drain redirects per second.
pub(crate) const DRAIN_RATE_DEFAULT: u32 = 1_000;
/// Maximum number of devices that a drain redirects per second.
pub(crate) const DRAIN_RATE_MAX: u32 = 100_000;
/// How often a drain redirects devices and reports its progress.
pub(crate) const DRAIN_INTERVAL: Duration = Duration::from_millis(100);
/// Devices that a drain redirects together connect again within this time, in milliseconds.
pub(crate) const DRAIN_SPREAD_MS: u64 = 200;
/// Connected devices that are sent to another cell in each [`DRAIN_INTERVAL`]. This is slower than
/// a drain, because all gateways of a cell do it at the same time.
pub(crate) const HOME_REDIRECTS_PER_INTERVAL: usize = 20;
/// The delay before devices are redirected after a move, so that the gateways of the other cell
/// learn of the move first.
pub(crate) const HOME_REDIRECT_DELAY: Duration = Duration::from_secs(2);
/// How long a shutdown waits for the connections to close. It then waits up to the same time again
/// for the requests in flight.
pub(crate) const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(8);

// Other cells. Each also has its own set of the queues and slots above.

/// The pause between two probes of a cell.
pub(crate) const CELL_PROBE_INTERVAL: Duration = Duration::from_millis(500);
pub(crate) const CELL_PROBE_TIMEOUT: Duration = Duration::from_millis(1_500);
/// A probe asks about up to this many users, so that one failed shard does not cut a cell off.
pub(crate) const CELL_PROBE_USERS: usize = 8;
/// How long a probe waits before it also asks about the next user.
pub(crate) const CELL_PROBE_STEP: Duration = Duration::from_millis(125);
/// Maximum number of made-up names that a probe hashes to find users of the cell.
pub(crate) const CELL_PROBE_CANDIDATES_MAX: usize = 16_384;
/// A cell is cut off when its probes have failed for this time.
pub(crate) const CELL_CUT_OFF_AFTER: Duration = Duration::from_secs(2);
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
/// The session of a redirected device is released after this time.
pub(crate) const REDIRECTED_RELEASE_DELAY: Duration = Duration::from_secs(5);
/// How long a shutdown waits for the release of a device that has to be woken up.
pub(crate) const RELEASE_AT_SHUTDOWN_MAX: Duration = Duration::from_secs(1);

// Signals. A signal that exceeds a bound is dropped.

/// Maximum number of signals that wait for the look-up of their recipients, over all connections.
pub(crate) const SIGNALS_QUEUED_MAX: usize = 8_192;
/// Maximum number of signals queued for each other gateway.
pub(crate) const SIGNALS_PER_GATEWAY_MAX: usize = 2_048;
/// Maximum number of signals in one request to the store or to another gateway.
pub(crate) const SIGNALS_BATCH_MAX: usize = 1_024;
/// Timeout of the look-up of recipients.
pub(crate) const SIGNAL_LOCATE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of signals queued for a connection's task.
pub(crate) const SIGNALS_PER_CONNECTION_MAX: usize = 64;
/// A device gets no signals while this many bytes are queued for it.
pub(crate) const SIGNAL_WRITE_QUEUE_BYTES_MAX: usize = 32 * 1024;

/// Open spans of one connection. Further steps of traced messages get no span.
pub(crate) const OPEN_SPANS_MAX: usize = 64;

// Budgets and rates of users

/// Number of locks for the accounts of users.
pub(crate) const ACCOUNT_STRIPES: usize = 64;
/// An account without large debts is forgotten after this time without use.
pub(crate) const ACCOUNT_IDLE_MAX: Duration = Duration::from_secs(30);
/// The store learns what users have spent at least this often.
pub(crate) const CHARGE_INTERVAL: Duration = Duration::from_secs(2);
/// A step of a round of charges ends with the stripe in which it reaches this many.
pub(crate) const CHARGES_PER_STEP: usize = 48;
/// A user whose uncharged spending reaches this share of a budget, as refill time, is charged
/// before the next round.
pub(crate) const UNCHARGED_NS_MAX: u64 = switchboard_api::limits::BUDGET_REFILL_NS / 32;
/// The shortest time between two batches of charges.
pub(crate) const URGENT_CHARGE_INTERVAL: Duration = Duration::from_millis(50);
/// How long a shutdown waits for the last charges.
pub(crate) const LAST_CHARGES_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of recipients in one batch of charges.
pub(crate) const CHARGE_BATCH_RECIPIENTS_MAX: usize = 8_192;
/// Maximum number of a user's recipients that wait for a charge. A further recipient is not
/// reported, so the store treats it as a stranger until the next message.
pub(crate) const UNCHARGED_RECIPIENTS_MAX: usize = 4_096;
/// How many recipients an account remembers, so that it does not name them in each charge.
pub(crate) const RECENT_RECIPIENTS_MAX: usize = 448;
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
/// Number of login counters. Users whose hashes share a counter may get an account sooner, but
/// their rate is not lowered.
pub(crate) const LOGIN_COUNTERS: usize = 65_536;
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
