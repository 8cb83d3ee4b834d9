//! The limits that users meet or that several modules share. The relations between them are checked
//! at compile time. A limit that only one module needs stands in that module.
//!
//! Limits that an operator can change are replicated in the `Rules` of a shard. This file has their
//! defaults and ranges.

use std::time::Duration;

/// Maximum length of a user id.
pub const USER_BYTES_MAX: usize = 64;
/// Exact length of a message id.
pub const MESSAGE_ID_BYTES: usize = 16;
/// Maximum length of a message body.
pub const BODY_BYTES_MAX: usize = 64 * 1024;
/// Maximum length of a push token. Google's registration ids have up to 4,096 bytes. The longest
/// Web Push endpoints, Microsoft's, have up to 1,024 bytes.
pub const PUSH_TOKEN_BYTES_MAX: usize = 4_096;
/// Maximum number of one-time keys that a device can publish.
pub const ONE_TIME_KEYS_MAX: usize = 100;
/// How many one-time keys one user can claim from one device: enough for all of the claimer's
/// devices. Further claims get the fallback key. Changing this number requires a new format.
pub const KEYS_PER_CLAIMER_MAX: usize = 16;
/// Maximum length of a user's signed device list.
pub const DEVICE_LIST_BYTES_MAX: usize = 4 * 1024;
/// Maximum length of a purge's reason text.
pub const REASON_BYTES_MAX: usize = 256;
/// Maximum name length for a gateway or chat process.
pub const NAME_BYTES_MAX: usize = 64;
/// Maximum length of an address, `host:port`.
pub const ADDRESS_BYTES_MAX: usize = 256;

/// Highest generation in a position.
pub const GENERATION_MAX: u8 = 127;
/// Highest log index in a position.
pub const LOG_INDEX_MAX: u64 = (1 << 40) - 1;
/// A restore takes its generation from the date, and each generation lasts this long: 199 days.
pub(crate) const GENERATION_PERIOD_MS: u64 = 1 << 34;
/// The lowest generation that comes from a date, in April 2022. The highest ends in 2087.
pub const DATED_GENERATION_MIN: u8 = 8;
/// A restore skips this many log indexes for each millisecond of its generation. A group that
/// appends fewer entries on average stays below the start of every later restore.
pub(crate) const RESTORE_INDEXES_PER_MS: u64 = 32;
// At least half of all indexes are left after a restore.
const _: () = assert!(GENERATION_PERIOD_MS * RESTORE_INDEXES_PER_MS <= LOG_INDEX_MAX.div_ceil(2));
/// Maximum number of commands in an entry.
pub const ENTRY_COMMANDS_MAX: usize = 65_535;
/// Length of an entry before its first command: version, timestamp and number of commands.
pub const ENTRY_HEAD_BYTES: usize = 1 + 8 + 2;
/// Maximum length of an encoded entry with several commands.
pub const ENTRY_BYTES_MAX: usize = 1024 * 1024;
/// Maximum length of an entry whose only command writes a long value or batch.
pub const LONG_ENTRY_BYTES_MAX: usize = 1_792 * 1024;
/// Maximum length of an entry whose only command has the effects of a large step, from format 11 on.
pub const STEP_ENTRY_BYTES_MAX: usize = 7_424 * 1024;
/// Maximum number of individual seqs in an ack.
pub const ACK_SEQS_MAX: usize = 1_024;

/// Maximum length of a message record without its body: kind, message id and sender.
pub const RECORD_HEAD_BYTES_MAX: usize = 1 + MESSAGE_ID_BYTES + 3 + 1 + USER_BYTES_MAX;
/// Maximum length of a message record.
pub const RECORD_BYTES_MAX: usize = RECORD_HEAD_BYTES_MAX + BODY_BYTES_MAX;
/// Maximum length of an encoded command other than `WriteValue`. An `EnqueueWithDeadline` with the
/// largest body and note has this length.
pub const COMMAND_BYTES_MAX: usize =
    RECORD_BYTES_MAX + 3 + 10 + 3 + 1 + USER_BYTES_MAX + 10 + 3 + NOTE_BYTES_MAX + 10 + 2 + 10 + 1;
/// Maximum length of the note of a message's deadline.
pub const NOTE_BYTES_MAX: usize = 1_024;
/// The longest time within which a sender can ask for an acknowledgement.
pub const DEADLINE_MS_MAX: u64 = TTL_MS_MAX;

/// Default limit for the number of content messages in a mailbox.
pub const MAILBOX_MESSAGES_MAX: u32 = 10_000;
/// Default limit for a mailbox's content messages, in total body bytes.
pub const MAILBOX_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Receipts have separate limits. In formats older than
/// [`FORMAT_FULL_RECEIPT_LIMITS`](crate::format::replayed::FORMAT_FULL_RECEIPT_LIMITS), each receipt limit is the
/// content limit divided by this number.
pub const MAILBOX_RECEIPTS_DIVISOR: u32 = 10;
/// Maximum number of devices of a user, including the primary one.
pub const DEVICES_MAX: u16 = 16;
/// For how much log time a tab can be resumed after its session. Changing it requires a new format.
pub const ENDED_TAB_LIFE_MS: u64 = 60_000;
/// A device that has published keys, but is not in its user's signed list, is removed at a claim of
/// its user after this time without a session.
pub const UNLINKED_DEVICE_IDLE_MS: u64 = 60 * 60 * 1000;
/// How long a device must be without a session before a new device may evict it: 60 days.
pub const DEVICE_IDLE_MS: u64 = 60 * DAY_MS;
/// Maximum time to live of a message, which is also the default: 30 days.
pub const TTL_MS_MAX: u64 = 30 * DAY_MS;
/// For how long after its last session a primary device counts as used, rounded up to a whole day. A
/// device that stays away longer misses messages anyway. Changing this value requires a new format.
pub const PRIMARY_LOGIN_LIFE_MS: u64 = TTL_MS_MAX;
/// How long a repeated message id is recognised, in log time: 10 minutes.
pub const DEDUP_HORIZON_MS: u64 = 10 * 60 * 1000;
/// Maximum number of message ids in a shard's dedup window.
pub const DEDUP_IDS_MAX: u32 = 1_000_000;
/// The dedup window is divided into this many time slices. The window forgets all ids of a slice
/// together.
pub const DEDUP_SLICES: u32 = 8;
/// Message ids per block in the dedup window. Snapshots of the window share its full blocks.
pub const DEDUP_BLOCK_IDS: usize = 4_096;
/// Before the commands of an entry are applied, at most this many forgotten ids are removed from
/// the dedup table.
pub const DEDUP_SWEEP_ENTRY: u64 = 256;
/// Maximum number of forgotten ids that each insertion removes from the dedup table. It is above 1,
/// so that removals outpace insertions.
pub const DEDUP_SWEEP_ID: u64 = 2;
/// Maximum number of id files per group. When a group has this many, its next checkpoint replaces
/// them with one file.
pub const ID_FILES_MAX: usize = 64;
/// Maximum number of message ids per section in an id file.
pub const ID_FILE_SECTION_IDS: usize = 32_768;

/// Longest time from the issue of a login token to its expiry: 30 days.
pub const TOKEN_LIFE_MAX_MS: u64 = 30 * DAY_MS;
/// A revocation leaves the table of its shard after this time, and an erased user is forgotten. The
/// additional hour allows for clock skew. All replicas must do that at the same log time, so
/// changing this value requires a new format.
pub const REVOCATION_LIFE_MS: u64 = TOKEN_LIFE_MAX_MS + 60 * 60 * 1000;
/// Maximum number of revocations in the table of a shard, before format 10. A further revocation is
/// refused. Later formats have no limit.
pub const REVOCATIONS_MAX: usize = 100_000;
/// From format 10 on, each entry removes at most this many expired revocations from the table.
/// Changing this number requires a new format.
pub(crate) const EXPIRED_REVOCATIONS_PER_ENTRY: usize = 256;

/// For how long a group remembers that a call has taken effect. Callers are promised ten minutes, and
/// log time can run a little fast. Changing this value requires a new format.
pub const MARK_LIFE_MS: u64 = 11 * 60 * 1000;
/// Maximum number of marks of the meta group, and of a shard before format 11. Beyond it the oldest mark
/// goes early. Changing this number requires a new format.
pub const MARKS_MAX: usize = 1 << 20;

// Changing any limit of this group requires a new format.
/// Number of a user's budgets. The engine knows the meaning of only one of them.
pub const BUDGETS: usize = 8;
/// The index of the budget that is charged for each new recipient.
pub const NEW_RECIPIENTS_BUDGET: usize = 3;
/// The longest time in which a budget refills, however much was charged.
pub const DEBT_MS_MAX: u64 = DAY_MS;
/// How many recipients of a user a shard remembers. A further one replaces a random one.
pub const RECIPIENTS_MAX: usize = 16_384;
/// Maximum number of marks or recipients in one `AccessCommand`.
pub const ACCESS_COMMAND_USERS_MAX: usize = 768;
/// Once this many one-time keys of a device are assigned, a stranger gets no second one.
pub const KEYS_FOR_ANYBODY: usize = ONE_TIME_KEYS_MAX / 2;
/// Maximum length of a report.
pub const REPORT_BYTES_MAX: usize = 64 * 1024;
/// How many reports of one user may wait for the back end.
pub const USER_REPORTS_MAX: usize = 256;
/// Maximum total length of the waiting reports of one user.
pub const USER_REPORT_BYTES_MAX: usize = 1024 * 1024;

// Changing any limit of this group requires a new format.
/// Maximum length of a value.
pub const VALUE_BYTES_MAX: usize = 1_536 * 1024;
/// Maximum length of the encoded fields of one value. One write has at most [`VALUE_BYTES_MAX`].
pub const FIELDS_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum length of a value's key.
pub const VALUE_KEY_BYTES_MAX: usize = 8 * 1024;
/// Maximum length of a key before format 7.
pub const SHORT_KEY_BYTES_MAX: usize = 1_024;
/// Maximum length of a namespace.
pub const NAMESPACE_BYTES_MAX: usize = 64;
/// Values up to this length are in memory. Larger ones are read from the log or from body files.
pub const SMALL_VALUE_BYTES_MAX: usize = 4 * 1024;
/// Maximum number of a user's values in one namespace. One command can remove them all.
pub const USER_VALUES_MAX: u64 = 65_536;
/// How long the reply to a write with a request id is remembered: 5 minutes.
pub const VALUE_REPLY_LIFE_MS: u64 = 5 * 60 * 1000;
/// A shard keeps this many bytes of replies to the steps of one node, and drops the oldest.
pub const ORIGIN_REPLIES_BYTES_MAX: usize = 4 * 1024 * 1024;
/// A shard's values are divided into this many buckets.
pub const VALUE_BUCKETS: usize = 1_024;
/// The memory that is counted for a value beyond its encoded length: its places in the indexes, and what
/// the allocator adds.
pub(crate) const VALUE_OVERHEAD_BYTES: usize = 56;
/// What a value takes in memory beside its key and its data, with the head of its record.
pub const VALUE_RECORD_BYTES: usize = VALUE_OVERHEAD_BYTES + 26;
pub(crate) const FORMAT_5_VALUE_OVERHEAD_BYTES: usize = 256;
/// A sorted set counts this much more for the roots of its two trees, and its members twice.
pub const SORTED_SET_OVERHEAD_BYTES: usize = 128;
/// Maximum number of writes in a batch.
pub const BATCH_WRITES_MAX: usize = 1_024;
/// Maximum length of the keys and values of a [`Batch`](crate::Batch) together.
pub const BATCH_BYTES_MAX: usize = VALUE_BYTES_MAX;
/// This many namespaces can keep their expired values.
pub const EXPIRY_RULES_MAX: usize = 256;
/// How long a notice of an expired value waits for its acknowledgement by default: 7 days.
pub const NOTICE_LIFETIME_MS_DEFAULT: u64 = 7 * 24 * 60 * 60 * 1000;
/// The longest lifetime of a notice: 365 days.
pub const NOTICE_LIFETIME_MS_MAX: u64 = 365 * 24 * 60 * 60 * 1000;
/// Maximum number of notices that one command deletes.
pub const ACKED_NOTICES_MAX: usize = 1_000;
/// A namespace refuses new values once its notices have this part of the memory limit.
pub const NOTICE_MEMORY_DIVISOR: u64 = 4;
/// Each entry frees this many expired values, and two more for each of its commands.
pub(crate) const EXPIRED_VALUES_PER_ENTRY: usize = 256;
/// A paced entry frees nothing at its start, but this many expired values before each command.
pub(crate) const EXPIRED_VALUES_PER_PACED_COMMAND: usize = 8;
/// The ticks in one piece of a backlog of expired values, in an embedded store at full load.
pub(crate) const STORE_EXPIRY_TICKS: usize = 4;
/// The ticks in one piece of a backlog on a node. They are more than in an embedded store, because the
/// entries of a node cost more.
pub const NODE_EXPIRY_TICKS: usize = 16;
/// The expired values in one piece of a backlog, without clients.
pub(crate) const HURRIED_EXPIRY_PIECE_VALUES: u64 = 2_048;
/// An embedded store leaves its backlog to writes that come this often, apart from their syncs.
pub(crate) const FREQUENT_WRITE_INTERVAL: Duration = Duration::from_millis(1);

/// A snapshot yields the records that were replaced meanwhile once they have this part of the values'
/// memory.
pub(crate) const REPLACED_VALUES_DIVISOR: u64 = 16;
/// Values are defragmented when their holes have this part of their memory. So at most this many
/// bytes are copied for each freed one.
pub(crate) const HOLES_DIVISOR: u64 = 4;
/// Replaces [`HOLES_DIVISOR`] while the memory is almost full.
pub(crate) const URGENT_HOLES_DIVISOR: u64 = 32;
/// Fewer bytes of holes are left alone.
pub(crate) const HOLE_BYTES_MIN: u64 = 4 << 20;
/// Beyond [`HOLE_BYTES_MIN`], spare blocks take at most this part of the values' memory.
pub(crate) const SPARE_BLOCKS_DIVISOR: u64 = 2;
/// Default limit for all that is stored in memory, if the system does not say how much memory it has.
pub const VALUE_MEMORY_BYTES_MAX: u64 = 4 << 30;
/// The memory that the default limit leaves to the buffers and caches of a busy process.
pub(crate) const MEMORY_RESERVE_BYTES: u64 = 128 << 20;
/// The default limit is this part of the other memory. The rest is for holes, checkpoints, snapshots
/// and connections.
pub const MEMORY_FOR_STATE_PERCENT: u64 = 66;
/// The state stops growing while a process uses more of its memory.
pub const MEMORY_FULL_PERCENT: u64 = 90;
/// A state that takes less than this part of the memory is not the cause of a shortage.
pub const MEMORY_STATE_MIN_DIVISOR: u64 = 8;
/// Read receipts, returning logins, blocks, revocations and erasures may exceed the limit by this part.
pub(crate) const RESERVE_DIVISOR: u64 = 8;
/// Replaces [`RESERVE_DIVISOR`] for a state that is far beyond its limit, or whose process is full.
pub(crate) const SMALL_RESERVE_DIVISOR: u64 = 32;
/// This part of the limit, at the end of the reserve, is only for blocks, revocations and erasures.
pub(crate) const LAST_RESERVE_DIVISOR: u64 = 64;
/// The budget of the marks of calls is this part of the limit.
pub(crate) const MARKS_DIVISOR: u64 = 4;
const _: () = assert!(
    MEMORY_FOR_STATE_PERCENT + MEMORY_FOR_STATE_PERCENT / HOLES_DIVISOR < MEMORY_FULL_PERCENT
);
const _: () = assert!(RESERVE_DIVISOR < SMALL_RESERVE_DIVISOR);
const _: () = assert!(SMALL_RESERVE_DIVISOR < LAST_RESERVE_DIVISOR);
const _: () = assert!(SPARE_BLOCKS_DIVISOR < HOLES_DIVISOR);
/// Maximum number of values that a scan collects at once.
pub const VALUE_PAGE_MAX: usize = 1_024;
/// Clearing a namespace lists and deletes this many values in one step.
pub(crate) const CLEARED_AT_ONCE: usize = 192;
const _: () = assert!(CLEARED_AT_ONCE * VALUE_KEY_BYTES_MAX <= BATCH_BYTES_MAX);
/// A watch ends when its unread changes of one shard take more memory. Each takes 90 bytes and its name.
pub const WATCH_BYTES_MAX: u64 = 64 << 20;
/// A backlog of expired values waits for a watcher with more unread bytes.
pub const WATCH_LAG_BYTES: u64 = WATCH_BYTES_MAX / 4;
/// A change keeps its value in memory while fewer bytes are unread. That saves a copy of its key.
pub(crate) const WATCH_DATA_BYTES: u64 = 64 << 10;
/// Replaces [`WATCH_DATA_BYTES`] for a [`ValueWatch`](crate::ValueWatch), whose reader can use the values.
pub(crate) const VALUE_WATCH_DATA_BYTES: u64 = 72 << 20;
/// How long a backlog of expired values waits after each read of a watcher that is far behind.
pub(crate) const EXPIRY_HOLD: Duration = Duration::from_secs(2);
/// How long the backlog waits in all for a watcher that does not catch up.
pub(crate) const WATCHER_LAG_MAX: Duration = Duration::from_secs(30);
const _: () = assert!(100_000 * (90 + 512) <= WATCH_BYTES_MAX - WATCH_DATA_BYTES);
/// How often a waiting watch of the embedded store looks for expired values.
pub(crate) const WATCH_EXPIRY_INTERVAL: Duration = Duration::from_millis(100);
/// The shortest time for which a rule may keep notices.
pub const NOTICE_LIFETIME_MS_MIN: u64 = 1_000;
/// The notices that a take asks for by default.
pub const TAKE_COUNT_DEFAULT: usize = 100;
/// Maximum number of notices in the answer to a take.
pub const TAKE_COUNT_MAX: usize = 1_000;
const _: () = assert!(TAKE_COUNT_MAX <= VALUE_PAGE_MAX && TAKE_COUNT_MAX <= ACKED_NOTICES_MAX);
/// Maximum length of the names and data in the answer to a take, unless it has only one notice.
pub const TAKE_BYTES_MAX: usize = 1 << 20;
/// The default lease of a taken notice.
pub const TAKE_LEASE_DEFAULT: Duration = Duration::from_secs(30);
/// The longest lease of a taken notice.
pub const TAKE_LEASE_MAX: Duration = Duration::from_hours(12);
/// How long a take waits for a notice by default.
pub const TAKE_WAIT_DEFAULT: Duration = Duration::from_secs(20);
/// The longest wait of a take.
pub const TAKE_WAIT_MAX: Duration = Duration::from_secs(60);
/// How often a waiting take looks for a notice.
pub const TAKE_CHECK_INTERVAL: Duration = Duration::from_millis(25);
/// With this many leases in a namespace, a shard hands out no further notice. A lease takes about 150
/// bytes.
pub const NOTICE_LEASES_MAX: usize = 1 << 20;
/// Size of the log's mapped tail. A power cut never loses more than this.
pub(crate) const MAPPED_TAIL_BYTES: usize = 2 * 1024 * 1024;
/// If a disk has at least this much free space, that figure is cached for [`AMPLE_SPACE_INTERVAL`].
/// Without the cache, synced writes to a fast disk are about 5 % slower.
#[cfg(unix)]
pub(crate) const AMPLE_SPACE_BYTES: u64 = 4 << 30;
#[cfg(unix)]
pub(crate) const AMPLE_SPACE_INTERVAL: Duration = Duration::from_millis(5);

/// A shard's users are divided into this many buckets. Expiry and sweeps visit the buckets in order
/// on all replicas, so changing this number requires a new format.
pub const USER_BUCKETS: usize = 1_024;
/// Number of commands whose memory is prefetched together, before the first of them is applied.
pub(crate) const PREFETCH_COMMANDS: usize = 16;
/// Number of imports after which a shard's session look-ups stop being lock-free, until the shard
/// is opened again. An import in place counts twice.
pub const IMPORTS_MAX: usize = 64;
/// Log time that the expiry scan takes to visit every user bucket once: 32.768 s.
pub const EXPIRY_ROUND_MS: u64 = USER_BUCKETS as u64 * EXPIRY_SLOT_MS;
/// Log time after which the expiry scan moves on to the next bucket.
pub const EXPIRY_SLOT_MS: u64 = 32;
/// After this many removed sessions, a sweep stops at the end of the current bucket.
pub const SWEEP_SESSIONS_MAX: u32 = 10_000;

/// Maximum number of messages that one fetch returns.
pub const FETCH_MESSAGES_MAX: usize = 1_024;
/// Maximum total body bytes that one fetch returns.
pub const FETCH_BYTES_MAX: usize = 4 * 1024 * 1024;

/// A connection of the directory reads ahead by at most this many messages, and this many bytes of
/// bodies.
pub const DIRECTORY_PAGE_MESSAGES: usize = 256;
/// See [`DIRECTORY_PAGE_MESSAGES`].
pub const DIRECTORY_PAGE_BYTES: usize = 256 * 1024;
/// All connections of one gateway of the directory read ahead by at most this many bytes.
pub(crate) const GATEWAY_FETCHED_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum number of users in a watch of the directory.
pub const WATCHED_USERS_MAX: usize = 1_024;
/// Maximum number of users in all watches of one directory. A user counts once for each watch.
pub const DIRECTORY_WATCHED_USERS_MAX: usize = 4 * 1024 * 1024;
/// For each kind of rule, the senders to whom one user of the directory can give it.
pub const SENDER_RULES_MAX: u32 = 1_000_000;
/// The gateway in the sessions of an embedded store's directory. No cluster has it.
pub const EMBEDDED_GATEWAY_ID: u32 = u32::MAX;

/// The embedded store writes a checkpoint after this many bytes of log, by default.
pub const STORE_CHECKPOINT_BYTES: u64 = 64 * 1024 * 1024;

/// How often a store checks its files, and decides whether a compaction is due.
pub const UPKEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Time from the opening of a store to its first compaction in the background.
pub const COMPACTION_AFTER_OPEN: Duration = Duration::from_secs(10 * 60);
/// Longest time between two compactions of a store that changes. It is half of the 24 hours within
/// which deleted data leaves all files, so that a slow compaction keeps that promise too.
pub const COMPACTION_INTERVAL: Duration = Duration::from_secs(12 * 60 * 60);
/// While the disk has space, a compaction waits until it was worthwhile for this many
/// [`UPKEEP_INTERVAL`]s in a row. More deletes are likely to follow.
pub const COMPACTION_DELAY_ROUNDS: u32 = 5;

/// Maximum number of shards. The number is always a power of two.
pub const SHARDS_MAX: u32 = 4_096;
/// Cells that belong together. The id of a cell is one byte.
pub const CELLS_MAX: usize = 256;
/// Before format 8, one step of a trim takes buckets until it has visited this many users and values.
pub(crate) const TRIM_RECORDS_MAX: usize = 4_096;
/// Maximum number of nodes.
pub const NODES_MAX: usize = 256;
/// Maximum length of a zone name.
pub const ZONE_BYTES_MAX: usize = 64;
/// Maximum length of the text that explains why a move is stalled.
pub const STALLED_BYTES_MAX: usize = 256;
/// Maximum number of gateway and chat processes, including ended ones.
pub const GATEWAYS_MAX: usize = 16_384;

/// Maximum number of API keys.
pub const API_KEYS_MAX: usize = 1_024;

/// Latest expiry of a message, in the year 6429. A queued message stores its expiry in 47 bits.
pub const EXPIRY_MS_MAX: u64 = (1 << 47) - 1;
/// One day in milliseconds. Body files are grouped by the day on which their messages expire.
pub const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// How far a clock may deviate from monotonic time before that counts as a step.
pub const CLOCK_JUMP_MAX_MS: u64 = 500;
/// A correct clock drifts by at most the elapsed time divided by this number. Oscillators are off
/// by up to 1 in 10,000, and NTP speeds a clock up by at most 1 in 2,000.
pub const CLOCK_DRIFT_MAX_PART: u64 = 1_000;
/// The longest step ahead that counts as passed time. A machine may be paused for a weekend. A
/// larger step more likely means a wrong clock, so it changes only the date.
pub const LEAP_FOLLOWED_MS_MAX: u64 = 7 * DAY_MS;
/// A replica trusts received timestamps as the current time once they have kept pace with monotonic
/// time for this long.
pub const STAMP_PACE_MIN_MS: u64 = 10 * CLOCK_JUMP_MAX_MS;
/// How far the clock of a login service may be ahead of the store's date.
pub(crate) const CLOCK_SKEW_MS_MAX: u64 = 60_000;

/// Maximum length of one section in a checkpoint or export. The largest user fits: 16 devices, each
/// with a million messages and a million receipts of 44 bytes.
pub const SECTION_BYTES_MAX: usize = 2 * 1024 * 1024 * 1024;
/// Data that can be split is written in sections of at most this length.
pub const SECTION_SPLIT_BYTES: usize = 1024 * 1024;
/// Target size of a users section in a checkpoint or export.
pub const USERS_SECTION_BYTES: usize = 1024 * 1024;
/// Target size of a section with values. A small one stays in the processor's cache.
pub(crate) const VALUES_SECTION_BYTES: usize = 120 * 1024;
/// A body file of this size or more, without compression, receives no further records.
pub const BODY_FILE_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Maximum number of threads that load a checkpoint.
pub const LOAD_THREADS_MAX: usize = 8;
/// Maximum number of body files per group.
pub const BODY_FILES_MAX: usize = 100_000;
/// Approximate length of one write to a checkpoint, body file or id file.
pub const FILE_WRITE_BYTES: usize = 1024 * 1024;
/// Body files below this size are small. The next checkpoint merges them if there are more than
/// [`BODY_FILES_SMALL_MAX`].
pub const BODY_FILE_SMALL_BYTES: u64 = 1024 * 1024;
/// Maximum number of small body files. If there are more, the next checkpoint merges them.
pub const BODY_FILES_SMALL_MAX: usize = 64;
/// Bytes of log entries that a replay reads per batch.
pub const REPLAY_READ_BYTES: usize = 4 * 1024 * 1024;

/// A background job looks for clients after working this long.
pub(crate) const BACKGROUND_PIECE: Duration = Duration::from_micros(200);
/// At full load, a pause is this many times as long as the piece before it.
pub(crate) const BACKGROUND_PAUSE_FACTOR: u32 = 3;
/// The longest pause for one piece. A longer piece has mostly waited.
pub(crate) const BACKGROUND_PAUSE_MAX: Duration = Duration::from_millis(4);
/// A job may pause at least until the log has grown by this much.
pub(crate) const BACKGROUND_LOG_BYTES_MIN: u64 = 256 * 1024 * 1024;
/// The load of the clients is measured over at least this time.
pub(crate) const LOAD_PERIOD: Duration = Duration::from_millis(100);
/// With this many microseconds the load of a period is full, and clients stop counting.
pub(crate) const COUNTED_CLIENT_US_MAX: u64 = 1_000_000;
/// At full load, a job syncs or frees this many bytes at once, for each microsecond that a sync of the log
/// takes. The log waits for all that the disk has been given, so a fast disk needs smaller pieces.
pub(crate) const DISK_PIECE_BYTES_PER_US: u64 = 128;
pub(crate) const DISK_PIECE_BYTES_MIN: u64 = 64 * 1024;
pub(crate) const DISK_PIECE_BYTES_MAX: u64 = 256 * 1024;
pub(crate) const HURRIED_DISK_PIECE_BYTES: u64 = 2 * 1024 * 1024;

const _: () = {
    assert!(VALUE_BYTES_MAX + COMMAND_BYTES_MAX < LONG_ENTRY_BYTES_MAX);
    assert!(2 * ENTRY_BYTES_MAX <= MAPPED_TAIL_BYTES);
    // Besides its key and its value, a write has a user, a namespace and at most 64 other bytes.
    let write_bytes = USER_BYTES_MAX + NAMESPACE_BYTES_MAX + 64;
    assert!(BATCH_BYTES_MAX + (BATCH_WRITES_MAX + 1) * write_bytes < LONG_ENTRY_BYTES_MAX);
    // Body files have both, and are checked against the larger limit.
    assert!(RECORD_BYTES_MAX <= VALUE_BYTES_MAX);
    assert!(COMMAND_BYTES_MAX + ENTRY_HEAD_BYTES <= ENTRY_BYTES_MAX);
    assert!(ACCESS_COMMAND_USERS_MAX * (USER_BYTES_MAX + 3) + 256 <= COMMAND_BYTES_MAX);
    assert!(REPORT_BYTES_MAX + USER_BYTES_MAX + 32 <= COMMAND_BYTES_MAX);
    assert!(ENTRY_COMMANDS_MAX <= u16::MAX as usize);
    assert!(ACK_SEQS_MAX * 10 + 256 <= COMMAND_BYTES_MAX);
    assert!(PUSH_TOKEN_BYTES_MAX + 256 <= COMMAND_BYTES_MAX);
    // A queued message has 32 bits each for its ttl and its offset in an entry.
    assert!(TTL_MS_MAX <= u32::MAX as u64);
    assert!(LONG_ENTRY_BYTES_MAX <= STEP_ENTRY_BYTES_MAX);
    assert!(STEP_ENTRY_BYTES_MAX <= u32::MAX as usize);
    // A record has 24 bits for the length.
    assert!(FIELDS_BYTES_MAX < 1 << 24 && 2 * FIELDS_BYTES_MAX <= SECTION_BYTES_MAX);
    assert!(TTL_MS_MAX < DEVICE_IDLE_MS);
    assert!(USER_BUCKETS.is_power_of_two() && EXPIRY_SLOT_MS.is_power_of_two());
    assert!(BODY_BYTES_MAX <= FETCH_BYTES_MAX);
    assert!(SHARDS_MAX.is_power_of_two());
    assert!(DEDUP_IDS_MAX >= DEDUP_SLICES);
    assert!(DEDUP_SWEEP_ID > 1);
    assert!(REVOCATIONS_MAX * (8 + 8 + 2 + 1 + USER_BYTES_MAX) <= SECTION_BYTES_MAX);
    assert!(ID_FILE_SECTION_IDS * 32 <= SECTION_SPLIT_BYTES);
    assert!(2 * DEVICES_MAX as usize * 1_000_000 * 44 < SECTION_BYTES_MAX);
    assert!(SECTION_BYTES_MAX <= u32::MAX as usize);
};
