//! Every bound of this crate, with assertions for the relations between them.
//!
//! Each numeric constant has its unit in its name. Bounds that an operator can change have their
//! default here and a field in [`crate::NodeOptions`].

use std::time::Duration;

use switchboard_engine::limits::LONG_ENTRY_BYTES_MAX;
pub use switchboard_engine::limits::{ENTRY_BYTES_MAX, ENTRY_COMMANDS_MAX, SHARDS_MAX};

#[allow(deprecated)]
pub use crate::deprecated::limits::*;

// Older copies of a disk

/// How often a node exchanges disk reports with its peers, and how long it waits for one.
pub(crate) const DISK_REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between two exchanges while a peer has not checked this node's disk yet.
pub(crate) const DISK_REPORT_PAUSE: Duration = Duration::from_millis(100);
/// How often a node stores how far the logs of its peers have come.
pub(crate) const DISK_MARKS_SAVE_INTERVAL: Duration = Duration::from_secs(30);
/// How many of its starts a node remembers. A peer that has missed more of them cannot check it.
pub(crate) const DISK_RUNS_MAX: usize = 64;
/// Largest size of the file `disk-history`, which has 48 bytes for each peer.
pub(crate) const DISK_HISTORY_BYTES_MAX: usize = 1 << 20;

// Health

/// The shortest election timeout (configurable). It is also the lowest value of that option.
pub const ELECTION_TIMEOUT: Duration = Duration::from_millis(250);
/// The highest value of that option. An election then still ends before clients give up.
pub const ELECTION_TIMEOUT_LONGEST: Duration = Duration::from_secs(2);
/// Elections succeed while the write of a vote takes at most this long. The write may wait for a
/// running sync, and then needs its own.
pub(crate) const VOTE_WRITE_MAX: Duration = DISK_STALLED_AFTER.saturating_mul(2);
/// After the write of a vote, a replica pauses elections for this many times as long as the write
/// took. A peer with the same disk may need two syncs for its next write.
pub(crate) const ELECTION_PAUSE_FACTOR: u32 = 3;
/// How long a sync may take before the peers are told that the disk is slow.
pub(crate) const DISK_SLOW_AFTER: Duration = Duration::from_secs(1);
/// How long they are told so afterwards. The alarm of a stall outlasts the stall by as much.
pub(crate) const DISK_SLOW_MEMORY: Duration = Duration::from_secs(5);
/// How long a sync may take before the disk counts as stalled.
pub(crate) const DISK_STALLED_AFTER: Duration = Duration::from_secs(2);
/// The pause between two questions to a peer about its health.
pub(crate) const HEALTH_POLL_INTERVAL: Duration = Duration::from_millis(300);
/// A peer is silent after this time without an answer. A longer election timeout stretches it.
pub(crate) const PEER_SILENCE_MAX: Duration = Duration::from_millis(1_500);
/// A link is cut if a peer that is up stays silent for this much longer.
pub(crate) const LINK_CUT_AFTER: Duration = Duration::from_millis(1_500);
/// How long a node must be well before the balancer gives it a group to lead.
pub(crate) const RECOVERY_TIME: Duration = Duration::from_secs(30);
/// A replica that is staler than this does not stand in for a damaged one.
pub(crate) const BEHIND_AFTER_MS: u64 = 3_000;
/// A leader transfers a group of its own accord only if a majority has answered within this time.
pub(crate) const QUORUM_RECENT_MAX: Duration = Duration::from_secs(1);
/// How often a sick node looks for others to lead its groups.
pub(crate) const RELIEF_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum lag, in entries, of a replica that takes over from a sick leader.
pub(crate) const RELIEF_ENTRIES_BEHIND_MAX: u64 = 64;
/// How often a leader looks for replicas to rebuild.
pub(crate) const REBUILD_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a rebuild could not begin.
pub(crate) const REBUILD_RETRY_PAUSE: Duration = Duration::from_secs(5);
/// The pause before a leader reads a damaged entry again.
pub(crate) const DAMAGED_ENTRY_RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How often replicas compare their hashes, in log time.
pub(crate) const HASH_INTERVAL: Duration = Duration::from_secs(600);
/// The shortest pause between two scrubs.
pub(crate) const SCRUB_INTERVAL: Duration = Duration::from_secs(600);
/// The pause is longer if the scrubs would read more than this on average.
pub(crate) const SCRUB_BYTES_PER_SECOND: u64 = 1 << 20;

// Proposals

/// Commands in the proposal queue of a shard (configurable). Further proposals are refused.
pub const WAITING_ITEMS_MAX: usize = 8_192;
/// Bytes in the proposal queue of a shard (configurable).
pub const WAITING_BYTES_MAX: usize = 32 << 20;
/// Memory that the queue uses for a command in addition to its variable fields.
pub const COMMAND_OVERHEAD_BYTES: usize = 64;

/// Commands in a shard's queue that may wait for an entry of others. More are worth their own entry.
pub(crate) const DEFERRED_COMMANDS_MAX: usize = 64;
/// The longest time for which they wait.
pub(crate) const DEFERRED_WAIT_MAX: Duration = Duration::from_secs(1);
/// With this many commands, an entry leaves before the previous one is answered. For fewer, a further
/// entry costs more than the overlap gains.
pub(crate) const OVERLAP_COMMANDS_MIN: usize = 32;
/// A load is divided only while commits are quicker than this. Otherwise a link takes most of their time.
pub(crate) const OVERLAP_COMMIT_MAX: Duration = Duration::from_millis(20);
/// A group applies entries with about this many commands before it lets other tasks run.
pub(crate) const APPLY_COMMANDS_PER_TURN: usize = 64;

/// Minimum `retry_after` in an `Overloaded` error.
pub const OVERLOADED_RETRY_MIN: Duration = Duration::from_millis(5);
/// Maximum `retry_after` in an `Overloaded` error.
pub const OVERLOADED_RETRY_MAX: Duration = Duration::from_millis(1_000);

/// A new leader refuses entries until its lease is confirmed. The proposer retries for this long. A
/// leader that has no quorum for this long does not count as a leader.
pub const LEASE_WAIT_MAX: Duration = Duration::from_secs(2);
/// Pause between two retries of an entry that waits for the leader's lease. Followers usually
/// confirm the lease within about this time.
pub const LEASE_RETRY_PAUSE: Duration = Duration::from_millis(2);

/// How long an entry may wait for its commit. After this time, its callers get
/// `ProposeError::OutcomeUnknown`. This happens if the disks of the quorum hang; a leader that is
/// cut off gives up earlier. Callers' own timeouts are longer, so the error reaches them.
pub const COMMIT_WAIT_MAX: Duration = Duration::from_secs(5);
/// The shortest wait for a commit that can count as a stall.
pub(crate) const COMMIT_STALL_MIN: Duration = Duration::from_millis(250);
/// To count as a stall, the wait must also be this many times as long as the last commit took.
/// This keeps a group that is always slow from counting as stalled.
pub(crate) const COMMIT_STALL_FACTOR: u32 = 4;
/// A group that stops waits this long for tasks that still use its disk or wait for a peer.
pub(crate) const GROUP_STOP_WAIT_MAX: Duration = Duration::from_secs(2);
/// While the outcome of the entry in flight is unknown, the writer fails all queued proposals at
/// this interval.
pub const FAIL_QUEUED_INTERVAL: Duration = Duration::from_millis(50);

/// A commit that takes longer counts as slow. The next entries are then smaller, because the disks
/// or the links of a majority are overloaded.
pub const SLOW_COMMIT: Duration = Duration::from_secs(1);
/// The entry size limit shrinks to this minimum after several slow commits. While commits are fast,
/// the limit is `ENTRY_BYTES_MAX`.
pub const ENTRY_BYTES_SLOW: usize = 128 << 10;

// Replication

/// Bytes of entries in one append to a follower.
pub const APPEND_BYTES_MAX: usize = 2 << 20;
/// Bytes of entries that are read from the log at once to be applied.
pub const APPLY_READ_BYTES_MAX: usize = 4 << 20;
/// Maximum number of entries in one append. `APPEND_BYTES_MAX` is reached first, except for tiny
/// entries.
pub const APPEND_ENTRIES_MAX: u64 = 1_024;
/// The entries that a leader sends in one append.
pub(crate) const CATCH_UP_PIECE_ENTRIES: u64 = 256;
/// Appends in flight to one follower, for each group.
pub const APPENDS_IN_FLIGHT_MAX: usize = 4;
/// An append without entries only announces a commit, and is held back for this long. An append
/// with entries that follows within this time replaces it.
pub const COMMIT_NOTICE_WAIT: Duration = Duration::from_millis(2);
/// A follower that gets entries without a pause applies them in groups, at this interval.
pub(crate) const FOLLOWER_APPLY_INTERVAL: Duration = Duration::from_millis(2);
/// A replica that gets entries without a pause looks for a change of its role at this interval.
pub(crate) const ROLE_CHECK_PAUSE: Duration = Duration::from_millis(5);

/// The logins of devices without waiting messages use at most this much of the disk's reserve.
pub(crate) const LOGIN_RESERVE_BYTES_MAX: u64 = 64 << 20;

/// How many applied entries a subscriber may fall behind before it misses some.
pub const APPLIED_EVENTS_MAX: usize = 1_024;

/// Buffer size for reading and writing snapshot files.
pub const SNAPSHOT_BUFFER_BYTES: usize = 256 << 10;
/// How far the writer of a streamed snapshot may be ahead of its reader.
pub(crate) const SNAPSHOT_AHEAD_BYTES: u64 = 1 << 20;
/// A streamed export keeps this much of what was read. A broken connection loses less.
pub(crate) const SNAPSHOT_KEPT_BYTES: u64 = 8 << 20;
/// How often the thread of a stream checks, while it waits, whether its shard is closed.
pub(crate) const SNAPSHOT_CANCEL_INTERVAL: Duration = Duration::from_millis(50);
/// The pause before a leader looks again whether it is connected to a follower.
pub(crate) const DISCONNECTED_RETRY_PAUSE: Duration = Duration::from_millis(50);

// Catching up

/// A leader keeps its log and its snapshot file for this long after the connection to the follower
/// is lost. So the transfer can resume.
pub(crate) const CATCH_UP_ABSENCE_MAX: Duration = Duration::from_secs(60);
/// The log may exceed its limit by this many times the size of the snapshot. That is enough for a
/// follower that is only just faster than the writes.
pub(crate) const CATCH_UP_LOG_FACTOR: u64 = 6;
/// No log is kept for longer, because deleted data has to leave all files within a day.
pub(crate) const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(6 * 60 * 60);
/// A follower that needs no snapshot is reported as catching up from this lag on.
pub(crate) const CATCH_UP_REPORTED_ENTRIES_MIN: u64 = 256;

// Log and disk

/// Bytes of log that a group writes before it is checkpointed (configurable).
pub const CHECKPOINT_BYTES: u64 = 64 << 20;
/// A group waits for this much log for each byte of its last checkpoint, if the log has room.
pub(crate) const LOG_BYTES_PER_CHECKPOINT_BYTE: u64 = 8;
/// The log between two checkpoints grows to at most this many times [`CHECKPOINT_BYTES`], unless
/// the checkpoint itself is larger.
pub(crate) const CHECKPOINT_STRETCH_MAX: u64 = 4;
/// When the node's whole log reaches this size, a group with entries in the oldest segment is
/// checkpointed, even if it wrote little (configurable).
pub const LOG_BYTES_MAX: u64 = 1 << 30;
/// An event loop writes an entry itself if its turn ends this soon after the append.
pub(crate) const IDLE_TURN_MAX: Duration = Duration::from_micros(400);
/// After a longer turn, the log's thread writes the entries of that group for this long.
pub(crate) const BUSY_LOOP_PAUSE: Duration = Duration::from_millis(10);
/// Pause before work that found no free file descriptor is repeated.
pub(crate) const DESCRIPTOR_RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Pause before a snapshot that found no room on the disk is installed again. It doubles up to the
/// maximum, because each attempt fills the disk.
pub(crate) const SPACE_RETRY_PAUSE_MIN: Duration = Duration::from_millis(500);
pub(crate) const SPACE_RETRY_PAUSE_MAX: Duration = Duration::from_secs(10);
/// How often the checkpointer looks for a group to checkpoint.
pub const CHECKPOINT_INTERVAL: Duration = Duration::from_millis(500);
/// How long the checkpointer waits for openraft to register a checkpoint as a snapshot, and to
/// purge the log.
pub const CHECKPOINT_NOTE_WAIT_MAX: Duration = Duration::from_secs(10);

/// Minimum size of a log segment. An entry may fill at most a quarter of a segment.
pub const SEGMENT_BYTES_MIN: u64 = 4 << 20;
/// How often the free space of the disk is measured. The log's reserve must be larger than what the
/// fastest disk can write within this interval.
pub const DISK_SPACE_INTERVAL: Duration = Duration::from_millis(100);

/// How often the node checks for a stopped group or a closed log.
pub const FAILURE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

// Time

/// How often a leader checks whether messages are due to expire. Two ticks of a group are at least
/// this far apart.
pub const TICK_INTERVAL: Duration = Duration::from_secs(1);

pub use switchboard_engine::limits::{
    CLOCK_DRIFT_MAX_PART, CLOCK_JUMP_MAX_MS, LEAP_FOLLOWED_MS_MAX, STAMP_PACE_MIN_MS,
};
/// After a step, the store follows the clock once the clock has kept pace with monotonic time for
/// this long. A clock that was set wrong by mistake may be corrected meanwhile.
pub const CLOCK_STEADY_MIN: Duration = Duration::from_secs(20);
/// After a start, a group waits this long for missing nodes whose clocks may outvote a median that is ahead.
pub(crate) const CLOCK_DISPUTE_WAIT_MAX: Duration = Duration::from_secs(30);

/// How often a node reads the clocks of its peers.
pub const CLOCK_EXCHANGE_INTERVAL: Duration = Duration::from_secs(1);
/// How often a node reads its peers' clocks while it knows fewer than a majority of the clocks.
pub const CLOCK_EXCHANGE_RETRY: Duration = Duration::from_millis(100);
/// Timeout for reading a peer's clock. A reading is wrong by at most half of this time.
pub const CLOCK_ANSWER_WAIT_MAX: Duration = Duration::from_millis(400);
/// A reading older than this is ignored, because the clock may have been set since.
pub const CLOCK_READING_AGE_MAX: Duration = Duration::from_secs(10);

// Members and leaders

/// How long a node waits until it leads the groups in which it is the only voter.
pub const ONLY_VOTER_WAIT_MAX: Duration = Duration::from_secs(30);
/// How long the bootstrap of a cluster waits for its nodes to respond and catch up.
pub const BOOTSTRAP_WAIT_MAX: Duration = Duration::from_secs(60);
/// Pause before the bootstrap retries a change of members, for example because another one was in
/// progress.
pub const MEMBERSHIP_RETRY_PAUSE: Duration = Duration::from_millis(20);
/// The copies that a shard should have, if the cluster has as many nodes.
pub const REPLICAS_PER_SHARD: usize = 3;
/// How long a change of members may wait for a majority to confirm it.
pub const MEMBERSHIP_WAIT_MAX: Duration = Duration::from_secs(10);
/// How long a leader waits for a replica to confirm that it may vote.
pub const NEW_REPLICA_WAIT_MAX: Duration = Duration::from_secs(2);
/// How long a node waits for a leader to confirm that a replica may be dropped.
pub const DROP_REPLICA_WAIT_MAX: Duration = Duration::from_secs(2);
/// The pause between two steps of a hand-over.
pub(crate) const HAND_OVER_STEP_PAUSE: Duration = Duration::from_millis(10);
/// How often a verified copy follows its shard's log before it is reported as ready.
pub(crate) const COPY_CATCH_UP_PASSES: usize = 4;
/// The steps of a trim that a leader proposes before it looks at its other groups.
pub(crate) const TRIM_STEPS_PER_ROUND: usize = 32;
/// How often an idle node looks for a hand-over that an aborted split has left behind.
pub(crate) const HAND_OVER_IDLE_PAUSE: Duration = Duration::from_secs(2);
/// A hand-over goes on without a node that does not tell its progress within this time.
pub(crate) const HAND_OVER_ANSWER_WAIT_MAX: Duration = Duration::from_secs(1);
/// A hand-over goes on without a replica that is further behind its leader.
pub(crate) const HAND_OVER_STALENESS_MS_MAX: u64 = 5_000;
/// The pause after a failed copy of a shard. Meanwhile the shard can purge its log.
pub(crate) const HAND_OVER_RETRY_PAUSE: Duration = Duration::from_secs(10);

/// How often two cells exchange reports while nothing changes.
pub(crate) const CELL_REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between two reports, or two attempts, during a move.
pub(crate) const CELL_STEP_PAUSE: Duration = Duration::from_millis(25);
/// A cell without a report after this time is unreachable. It may first wait for a node of its own.
pub(crate) const CELL_REPORT_WAIT_MAX: Duration = Duration::from_secs(3);
/// A change may need two rounds of reports.
pub(crate) const CELL_CHANGE_WAIT_MAX: Duration = Duration::from_secs(7);
/// A node asks the other cells again after this time without contact to its meta group. It is longer
/// than an election, and shorter than an operator needs to replace a cell.
pub(crate) const CELL_OUTAGE_MAX: Duration = Duration::from_secs(10);
/// The pause between two attempts of a node to learn whether its cell may serve.
pub(crate) const CELL_CONFIRMATION_PAUSE: Duration = Duration::from_millis(100);
/// A request also goes to the next node of a cell after this time.
pub(crate) const CELL_NEXT_NODE_AFTER: Duration = Duration::from_millis(500);
/// A move that makes no copies for this long is aborted, because its shard's log cannot be purged.
pub(crate) const CELL_MOVE_STALL_MAX: Duration = Duration::from_secs(60);
/// Time for another cell to export or hash a whole shard.
pub(crate) const CELL_COPY_WAIT_MAX: Duration = Duration::from_secs(1_800);
/// How long a request for entries waits for the first one.
pub(crate) const CELL_ENTRIES_WAIT_MAX: Duration = Duration::from_millis(100);
/// Entries in one answer to another cell.
pub(crate) const CELL_ENTRIES_MAX: usize = 8_192;
/// Nodes through which other cells reach a cell.
pub(crate) const CELL_ADDRESSES_MAX: usize = 16;
pub(crate) const CELL_DEVICE_URLS_MAX: usize = 8;
/// Replicas of a shard in its new cell, if that has as many nodes.
pub(crate) const CELL_ARRIVAL_REPLICAS: usize = 3;
/// Lost shards start empty in steps of this many, so that a request that times out makes progress.
pub(crate) const CELL_LOST_SHARDS_PER_STEP: usize = 16;
/// How soon a node tries again after a replica could not be dropped or created.
pub const PLACEMENT_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How often a leader checks whether a member of its group has lost its disk.
pub const DISK_REPLACEMENT_INTERVAL: Duration = Duration::from_millis(500);

/// How long a step of a transfer of leadership may take before the transfer counts as refused.
pub const TRANSFER_WAIT_MAX: Duration = Duration::from_secs(2);
/// How long a leader waits for its successor while slow disks prolong the election.
pub(crate) const SLOW_TRANSFER_WAIT_MAX: Duration = Duration::from_secs(10);
/// How often a node that stops tries to transfer the leadership of a group.
pub(crate) const TRANSFER_ATTEMPTS_MAX: usize = 4;
/// The pause between two of these attempts.
pub(crate) const TRANSFER_RETRY_PAUSE: Duration = Duration::from_millis(20);
/// No further attempt begins after this time.
pub(crate) const TRANSFER_RETRY_TIME_MAX: Duration = Duration::from_secs(8);
/// How often a leader checks whether a transfer is complete.
pub const TRANSFER_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Before a transfer, the leader waits this long until it has applied its entries.
pub(crate) const TRANSFER_APPLY_WAIT_MAX: Duration = Duration::from_millis(100);
/// How often a node looks for groups whose leadership it should hand to another node.
pub const BALANCE_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum lag, in entries, of a replica to which the balancer transfers leadership. A few entries
/// are always in flight. The group accepts no writes until the replica has caught up. Under load,
/// catching up on 64 entries took half a second.
pub const BALANCE_ENTRIES_BEHIND_MAX: u64 = 4;

const _: () = assert!(ENTRY_BYTES_SLOW < ENTRY_BYTES_MAX);
const _: () = assert!(SLOW_COMMIT.as_millis() < COMMIT_WAIT_MAX.as_millis());
const _: () = assert!(APPEND_BYTES_MAX >= LONG_ENTRY_BYTES_MAX, "an append can hold one entry");
const _: () = assert!(APPLY_READ_BYTES_MAX >= LONG_ENTRY_BYTES_MAX, "a read can hold one entry");
const _: () = assert!(WAITING_BYTES_MAX >= LONG_ENTRY_BYTES_MAX, "the queue can fill an entry");
const _: () = assert!(LOG_BYTES_MAX >= CHECKPOINT_BYTES, "the log can hold one group's entries");
const _: () = assert!(CLOCK_ANSWER_WAIT_MAX.as_millis() as u64 / 2 < CLOCK_JUMP_MAX_MS);
// All clock readings from before a leap have expired by the time log time follows the leap.
const _: () = assert!(CLOCK_STEADY_MIN.as_millis() > CLOCK_READING_AGE_MAX.as_millis());
const _: () = assert!(CLOCK_READING_AGE_MAX.as_millis() > 4 * CLOCK_EXCHANGE_INTERVAL.as_millis());
const _: () = assert!(SEGMENT_BYTES_MIN as usize >= 4 * ENTRY_BYTES_MAX);

// The executor of steps

/// Maximum length of the reads and writes of one step in the log: the longest value, and some more.
pub const STEP_BYTES_MAX: usize = 1_600 << 10;
/// Maximum length of the reply to one step. A message between nodes has to carry it.
pub const STEP_REPLY_BYTES_MAX: usize = 12 << 20;
/// The replies to neighbouring steps share a buffer of this size.
pub(crate) const REPLY_BUFFER_BYTES: usize = 8 << 10;
/// An answer with this many bytes takes no further reply.
pub(crate) const STEP_ANSWER_BYTES: usize = 1 << 20;
/// Nor does one that has taken this long, so that a pipeline of long scripts meets no timeout.
pub(crate) const STEP_ANSWER_TIME: Duration = Duration::from_secs(1);
/// Maximum number of requests that wait in an executor. As many may wait before it.
pub(crate) const STEP_REQUESTS_MAX: usize = 16_384;
/// A request that has conflicts with other writers runs again for this long.
pub(crate) const STEP_RETRY_MAX: Duration = Duration::from_secs(5);
/// With less free memory, each step counts exactly what it needs.
pub(crate) const STEP_MEMORY_MARGIN: u64 = 16 << 20;
/// Maximum number of steps of one shard that run on threads of their own.
pub(crate) const SLOW_STEPS_MAX: usize = 32;
/// An executor lets other tasks run after this time.
pub(crate) const EXECUTOR_TURN: Duration = Duration::from_millis(1);
/// Maximum length of the effects of a round with several steps.
pub(crate) const ROUND_BYTES_MAX: usize = 512 << 10;
/// A round with this many bytes of stored replies is full. It logs as many for the reads before it.
pub(crate) const ROUND_STORED_REPLY_BYTES_MAX: usize = 48 << 10;
/// A round that holds this many bytes of replies is full.
pub(crate) const ROUND_REPLY_BYTES_MAX: usize = 32 << 20;
/// Pending steps keep log time back by at most this time, so that no value expires under them.
pub(crate) const TIME_HOLD_MS_MAX: u64 = 3_000;
/// Within `TIME_HOLD_MS_MAX`, log time lags by at most the duration of the last commit plus this.
pub(crate) const TIME_HOLD_MARGIN_MS: u64 = 250;
/// `TIME` goes on rising while log time is behind it by at most this time. Beyond that, it goes back.
pub(crate) const MICRO_CLOCK_LEAD_MS_MAX: u64 = 10_000;
/// A longer reply to a write is not kept for a repeat.
pub(crate) const STORED_REPLY_BYTES_MAX: usize = 64 << 10;
/// Of a longer reply to a read, a busy shard keeps only the hash.
pub(crate) const STORED_REPLY_SHORT_BYTES: usize = 96;
/// A run of stored replies ends at this length, and a round with more of them counts as busy.
pub(crate) const REPLY_RUN_BYTES: usize = 3 << 10;
/// What a run of stored replies counts beyond its bytes, in memory and in the log.
pub(crate) const REPLY_RUN_OVERHEAD_BYTES: usize = 80;
/// With more origins, an executor loads their stored replies again when it needs them.
pub(crate) const STORED_REPLY_ORIGINS_MAX: usize = 1_024;

const _: () = assert!(MICRO_CLOCK_LEAD_MS_MAX > TIME_HOLD_MS_MAX + 2 * CLOCK_JUMP_MAX_MS);
const _: () = assert!(
    STEP_BYTES_MAX + 2 * ROUND_STORED_REPLY_BYTES_MAX + STORED_REPLY_BYTES_MAX
        < LONG_ENTRY_BYTES_MAX
);
