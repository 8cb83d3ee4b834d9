//! The bounds that users meet or that several files share. Any other bound stands beside its use.

use std::time::Duration;

/// Maximum number of encryption sessions that are kept with one other device. Usually there is one.
/// Two devices create two sessions if they write to each other for the first time at the same
/// moment.
pub const SESSIONS_PER_DEVICE_MAX: usize = 5;

/// Maximum number of one-time keys that a device publishes.
pub const ONE_TIME_KEYS_MAX: usize = 100;

/// A device keeps this many of its newest one-time keys. A message for an older one is requested
/// again.
pub const ONE_TIME_KEYS_KEPT_MAX: usize = 3 * ONE_TIME_KEYS_MAX;

/// A device publishes new one-time keys when fewer than this number are left.
pub const ONE_TIME_KEYS_MIN: u32 = 25;

/// A device replaces its fallback key after this time: a week.
pub const FALLBACK_KEY_LIFE_MS: u64 = 7 * 24 * 60 * 60 * 1000;

/// The keys of up to this many removed devices are kept per user, because earlier messages from
/// these devices may still arrive.
pub const FORMER_DEVICES_MAX: usize = 16;

/// Maximum number of messages that are sent again for one request from another device.
pub const RESEND_IDS_MAX: usize = 16;

/// A device stops requesting a message that it could not decrypt after this time: 30 days. The
/// store keeps messages for the same time.
pub const MISSING_MESSAGE_AGE_MAX_MS: u64 = 30 * 24 * 60 * 60 * 1000;

/// After a loss, how long disappearing messages stay hidden while another device of the user has
/// not answered. That device may be switched off.
pub(crate) const OWN_ANSWERS_WAIT_MS: u64 = 5_000;

/// How long messages stay hidden while no further part of the mailbox or of a backup arrives.
pub(crate) const WITHHELD_WAIT_MS: u64 = 5_000;

/// The pauses between the requests for a missing message. After the last one, the gap stays.
pub(crate) const REQUEST_PAUSES_MS: [u64; 7] =
    [HOUR_MS, HOUR_MS, 4 * HOUR_MS, 24 * HOUR_MS, 72 * HOUR_MS, 168 * HOUR_MS, 336 * HOUR_MS];

/// Missing messages of one sender that a device stores, and requests of one user that it keeps.
pub const MISSING_PER_USER_MAX: usize = 4_096;

/// Messages of one sender that wait for a newer release. Further ones count as missing.
pub const UNSUPPORTED_PER_USER_MAX: usize = 256;

/// The cost of the messages of one stranger that are missing or wait for a newer release. A message
/// costs 1, and 1 more for each full KiB. A stranger is a user to whom this user has not written.
pub const STRANGER_UNREADABLE_COST_MAX: usize = 256;

/// The same for all strangers together.
pub const STRANGERS_UNREADABLE_COST_MAX: usize = 2_048;

/// How often a device repeats one message for the devices of its recipient.
pub const REPEATS_PER_MESSAGE_MAX: u32 = 4 * DEVICES_PER_USER_MAX as u32;

/// How often in an hour a device repairs a session with a contact, or searches its database for it.
pub(crate) const REPAIRS_PER_HOUR_MAX: u32 = 2 * DEVICES_PER_USER_MAX as u32;

/// The cost of the repairs in one hour for a user to whom this user has written. A message costs 1,
/// and 1 more for each full KiB. Further repairs wait.
pub const CONTACT_REPAIR_COST_MAX: u32 = 8_192;

/// The same for all other users together.
pub const STRANGERS_REPAIR_COST_MAX: u32 = 1_024;

/// Heads of chains that a device accepts from another user in an hour. Each can cause messages to the
/// user's own devices, which no allowance covers.
pub(crate) const HEADS_PER_HOUR_MAX: u32 = 256;

/// The cost of a key that is claimed for a repair.
pub(crate) const CLAIM_REPAIR_COST: u32 = 4;

/// Repairs for one other user that wait. Further ones fail.
pub(crate) const WAITING_REPAIRS_MAX: usize = 2 * MISSING_PER_USER_MAX;

/// How often in an hour a device publishes keys because others have claimed them. Meanwhile its
/// fallback key serves.
pub const REFILLS_PER_HOUR_MAX: u32 = 8;

/// Signals of one user that a device decrypts in a minute. Each causes at most one answer, so they
/// take at most half of this device's own rate.
pub const SIGNALS_PER_MINUTE_MAX: u32 = 150;

/// The newest messages of a user that are reported if the application names none.
pub const LATEST_REPORTED_MAX: usize = 20;

/// Messages to unreachable recipients that wait for an answer, in addition to [`IN_FLIGHT_MAX`].
pub(crate) const PROBES_IN_FLIGHT_MAX: usize = 16;

/// The messages that have waited for a recipient fill the window only this far.
pub(crate) const BACKLOG_IN_FLIGHT_MAX: usize = 8;

/// Received messages that wait for the device lists of unreachable senders: half of the default
/// delivery window. Beyond that, the oldest one becomes a gap, and is requested again.
pub(crate) const PASSED_MESSAGES_MAX: usize = 32;

/// Ids of earlier messages in one answer, and heads of chains in one message.
pub(crate) const IDS_PER_NOTICE_MAX: usize = 256;

/// The newest rows of a conversation among which a late message finds its place.
pub(crate) const SORTED_ROWS_MAX: usize = 2 * MISSING_PER_USER_MAX;
/// The same for a user to whom this user has never written.
pub(crate) const SORTED_ROWS_OF_STRANGER_MAX: usize = SCANNED_MESSAGES_MAX;

/// The longest time for which the store keeps a message. A message that is still not delivered is
/// repeated, and fails after this time again.
pub const DELIVERY_WAIT_MS: u64 = 30 * 24 * HOUR_MS;

pub(crate) const HOUR_MS: u64 = 60 * 60 * 1000;

/// Maximum size of a message's text or data, in bytes. After padding and encryption, this size fits
/// into a message body, even if both users have the maximum number of devices.
pub const MESSAGE_BYTES_MAX: usize = 55 * 1024;

/// Maximum size of one part of a history transfer, in bytes. A part with only one message may be
/// larger.
pub const HISTORY_PART_BYTES: usize = 40 * 1024;
/// Maximum size of one message in the history, in bytes. Together with the contact's device list,
/// such a message fits into a message body after padding and encryption.
pub const HISTORY_MESSAGE_BYTES_MAX: usize = 57 * 1024;

/// The smallest length that an encoded `Content` is padded to.
pub const PADDED_BYTES_MIN: usize = 64;

/// Maximum number of devices in a device list. The store has the same limit for a user.
pub const DEVICES_PER_USER_MAX: usize = 16;

/// Messages on a connection that wait for `Accepted`.
pub const IN_FLIGHT_MAX: usize = 128;

/// Bytes of message bodies that wait for `Accepted`. A single larger message is still sent.
pub const IN_FLIGHT_BYTES_MAX: usize = 1024 * 1024;

/// Messages in the outbox. At the limit, a send fails at once.
pub const OUTBOX_MAX: usize = 1_000_000;

/// Message ids in one `Read` frame.
pub const READ_IDS_MAX: usize = 256;

/// `Read` frames that wait for an answer.
pub const READ_FRAMES_IN_FLIGHT_MAX: usize = 4;

/// Entries of `seqs` in one `Ack` frame.
pub const ACK_SEQS_MAX: usize = 512;

/// Messages and read receipts without an answer are sent again after this time. On a slow link, an
/// answer can take a minute, because it is queued behind messages.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(120);

/// The longest pause that a gateway can request.
pub const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);

/// Signals that wait for the connection. Beyond that, the oldest one is dropped.
pub const UNSENT_SIGNALS_MAX: usize = 64;

/// A signal is ignored if its time differs more than this from the clock of this device. A clock
/// that differs more than this from that of the gateway is reported as wrong.
pub const SIGNAL_CLOCK_SKEW_MAX_MS: u64 = 5 * 60 * 1000;

/// A messenger is called at least once a minute. If its clock has moved more than this between two
/// calls, the device has slept or the clock was set.
pub const CLOCK_STEP_MAX_MS: u64 = 5 * 60 * 1000;

/// How often a device with running timers looks at its clock. The timers of a platform stand still
/// during a sleep, so they cannot wait for the next expiry.
pub(crate) const TIMER_CHECK_INTERVAL_MS: u64 = 1_000;

/// Interval between the typing signals that a device sends while its user types.
pub const TYPING_INTERVAL_MS: u64 = 3_000;

/// A user counts as typing for this time after a signal.
pub const TYPING_LIFE_MS: u64 = 6_000;

/// How often a device asks whether the watched users are present.
pub const PRESENCE_INTERVAL_MS: u64 = 20_000;

/// A user counts as present for this time after a signal.
pub const PRESENCE_LIFE_MS: u64 = 50_000;

/// Maximum number of users whose presence a device watches.
pub const WATCHED_USERS_MAX: usize = 16;

/// The longest reaction. Emoji of several people have up to 35 bytes.
pub const REACTION_BYTES_MAX: usize = 64;
/// The longest media type of a file, and the longest kind of an application.
pub const NAME_BYTES_MAX: usize = 255;
/// The longest name of a device.
pub const DEVICE_NAME_BYTES_MAX: usize = 64;
/// Settings of the account that a device keeps. Beyond that, it forgets the oldest name.
pub(crate) const ACCOUNT_SETTINGS_MAX: usize = 16 * DEVICES_PER_USER_MAX;
/// The largest preview of an attachment.
pub const THUMBNAIL_BYTES_MAX: usize = 32 * 1024;

/// A message that is not stored is dropped after this time.
pub const TRANSIENT_LIFE_MS: u64 = 60_000;
/// Chunks in flight on a fast connection. On a slow one there is one. Two devices together stay
/// within the requests that a gateway allows their user.
pub const CHUNKS_IN_FLIGHT_MAX: usize = 16;
/// The levels of boxes in the description of a video's tracks.
pub(crate) const VIDEO_DEPTH_MAX: usize = 8;
/// The boxes at the top level of a video. Each costs a read.
pub(crate) const VIDEO_BOXES_MAX: usize = 100_000;
/// How often one update tries to replace the index.
pub(crate) const BACKUP_ATTEMPTS_MAX: u32 = 2 * DEVICES_PER_USER_MAX as u32;
/// The entries of one part of a backup. The rest of a chunk is for its header and encryption.
pub(crate) const BACKUP_PART_BYTES_MAX: usize = switchboard_api::files::CHUNK_BYTES - 1024;

/// Events of the connection and calls of the application that share one transaction.
pub const INPUTS_PER_TRANSACTION_MAX: usize = 64;

/// Messages that a search or a migration loads at once.
pub(crate) const SCANNED_MESSAGES_MAX: usize = 250;

/// How often a device retries the work that is waiting for the keys of other users.
pub(crate) const TICK_INTERVAL_MS: u64 = 30_000;

/// The timeout for each step of a login: getting the login token, connecting, and waiting for the
/// `Welcome` of the gateway.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);

/// The first pause between attempts to connect.
pub const BACKOFF_MIN: Duration = Duration::from_millis(50);

/// The longest pause between attempts to connect.
pub const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// The shortest pause after a failed renewal of a login token.
pub const TOKEN_RETRY_MIN: Duration = Duration::from_secs(5);

/// The keepalive interval, if the gateway does not name one.
pub const KEEPALIVE_DEFAULT: Duration = Duration::from_secs(30);

const _: () = {
    assert!(TICK_INTERVAL_MS < CLOCK_STEP_MAX_MS);
    assert!(OWN_ANSWERS_WAIT_MS <= WITHHELD_WAIT_MS);
    assert!(TYPING_INTERVAL_MS < TYPING_LIFE_MS);
    // One lost signal does not make a user appear absent.
    assert!(2 * PRESENCE_INTERVAL_MS < PRESENCE_LIFE_MS);
    // A device can ask all watched users at once, and answer them.
    assert!(2 * WATCHED_USERS_MAX < switchboard_api::limits::SIGNALS_BURST as usize);
    // The text, and up to 1 KiB for the other fields of the message.
    assert!(MESSAGE_BYTES_MAX + 1024 <= HISTORY_MESSAGE_BYTES_MAX);
    assert!(IN_FLIGHT_MAX <= OUTBOX_MAX);
    assert!(HISTORY_MESSAGE_BYTES_MAX + 8 <= BACKUP_PART_BYTES_MAX / 2);
    // By default, a gateway accepts a burst of 500 messages. All messages in flight must fit into
    // it.
    assert!(IN_FLIGHT_MAX <= 500);
};

/// A received signal is dropped while this many events wait for the application. The delivery
/// window does not cover signals, so without this bound they could fill the memory.
pub const EVENTS_BEFORE_SIGNAL_MAX: usize = 128;

/// How many encrypted messages may be unaccepted, counted from the oldest one in flight. Applies only
/// if the user has several devices. A receiving device keeps the keys of at most 40 overtaken
/// messages (a limit of vodozemac). This bound uses 20 of them, and leaves 20 for messages that were
/// in flight before a restart.
pub const ENCRYPTED_AHEAD_MAX: u64 = 20;

/// The part of [`ENCRYPTED_AHEAD_MAX`] that is left to conversations with no message in flight.
pub(crate) const ENCRYPTED_AHEAD_RESERVE: u64 = 4;
