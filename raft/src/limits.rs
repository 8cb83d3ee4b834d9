//! The bounds that users meet or that files share, with assertions for the relations between them.
//!
//! Each numeric constant has its unit in its name. Bounds that an operator can change have their
//! default here and a field in [`crate::NodeOptions`].

use std::time::Duration;

pub use switchboard_engine::internal::limits::{ENTRY_BYTES_MAX, ENTRY_COMMANDS_MAX, SHARDS_MAX};
use switchboard_engine::internal::limits::{LONG_ENTRY_BYTES_MAX, STEP_ENTRY_BYTES_MAX};

// Health

/// The shortest election timeout (configurable). It is also the lowest value of that option.
pub const ELECTION_TIMEOUT: Duration = Duration::from_millis(250);
/// The highest value of that option. An election then still ends before clients give up.
pub const ELECTION_TIMEOUT_LONGEST: Duration = Duration::from_secs(2);
/// Elections succeed while the write of a vote takes at most this long. The write may wait for a
/// running sync, and then needs its own.
pub(crate) const VOTE_WRITE_MAX: Duration = DISK_STALLED_AFTER.saturating_mul(2);
/// How long a sync may take before the disk counts as stalled.
pub(crate) const DISK_STALLED_AFTER: Duration = Duration::from_secs(2);
/// A peer is silent after this time without an answer. A longer election timeout stretches it.
pub(crate) const PEER_SILENCE_MAX: Duration = Duration::from_millis(1_500);
/// How often a leader looks for replicas to rebuild.
pub(crate) const REBUILD_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a rebuild could not begin.
pub(crate) const REBUILD_RETRY_PAUSE: Duration = Duration::from_secs(5);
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
/// With this many commands, an entry leaves before the previous one is answered. For fewer, a further
/// entry costs more than the overlap gains.
pub(crate) const OVERLAP_COMMANDS_MIN: usize = 32;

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
/// A large step gets time for this rate. Two followers that share a link of 10 Mbit/s are faster.
const LARGE_STEP_BYTES_PER_SECOND: u64 = 512 << 10;

/// How much longer than other entries a step of this size may take to reach the other nodes.
#[must_use]
pub const fn extra_transfer_time(bytes: usize) -> Duration {
    let extra_bytes = bytes.saturating_sub(LONG_ENTRY_BYTES_MAX) as u64;
    Duration::from_millis(extra_bytes.saturating_mul(1_000) / LARGE_STEP_BYTES_PER_SECOND)
}

/// The shortest wait for a commit that can count as a stall.
pub(crate) const COMMIT_STALL_MIN: Duration = Duration::from_millis(250);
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

/// Bytes of entries in one append to a follower. A longer entry is sent alone.
pub const APPEND_BYTES_MAX: usize = 2 << 20;
/// Bytes of entries that are read from the log at once to be applied. A longer entry is read alone.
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

/// How many applied entries a subscriber may fall behind before it misses some.
pub const APPLIED_EVENTS_MAX: usize = 1_024;

/// Buffer size for reading and writing snapshot files.
pub const SNAPSHOT_BUFFER_BYTES: usize = 256 << 10;
/// How far the writer of a streamed snapshot may be ahead of its reader.
pub(crate) const SNAPSHOT_AHEAD_BYTES: u64 = 1 << 20;
/// How often the thread of a stream checks, while it waits, whether its shard is closed.
pub(crate) const SNAPSHOT_CANCEL_INTERVAL: Duration = Duration::from_millis(50);

// Catching up

/// A leader keeps its log and its snapshot file for this long after the connection to the follower
/// is lost. So the transfer can resume.
pub const CATCH_UP_ABSENCE_MAX: Duration = Duration::from_secs(60);
/// The pause before a leader offers a snapshot again to a node that had no room for it.
pub(crate) const SNAPSHOT_REFUSAL_PAUSE: Duration = Duration::from_secs(5);
/// A snapshot that gets no further for this long is reported as stalled.
pub(crate) const SNAPSHOT_STALLED_AFTER: Duration = Duration::from_secs(60);

// Log and disk

/// Bytes of log that a group writes before it is checkpointed (configurable).
pub const CHECKPOINT_BYTES: u64 = 64 << 20;
/// When the node's whole log reaches this size, a group with entries in the oldest segment is
/// checkpointed, even if it wrote little (configurable).
pub const LOG_BYTES_MAX: u64 = 1 << 30;
/// How often the checkpointer looks for a group to checkpoint.
pub const CHECKPOINT_INTERVAL: Duration = Duration::from_millis(500);
/// How long the checkpointer waits for openraft to register a checkpoint as a snapshot, and to
/// purge the log.
pub const CHECKPOINT_NOTE_WAIT_MAX: Duration = Duration::from_secs(10);

/// Minimum size of a log segment. The log refuses full entries with smaller ones.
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

pub use switchboard_engine::internal::limits::{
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

/// How often two cells exchange reports while nothing changes.
pub(crate) const CELL_REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node waits for a change of cells. A change may need two rounds of reports.
pub(crate) const CELL_CHANGE_WAIT_MAX: Duration = Duration::from_secs(7);
/// The pause between two reports, or two attempts, during a move.
pub(crate) const CELL_STEP_PAUSE: Duration = Duration::from_millis(25);
/// A cell without a report after this time is unreachable. It may first wait for a node of its own.
pub(crate) const CELL_REPORT_WAIT_MAX: Duration = Duration::from_secs(3);
/// The pause between two attempts of a node to learn whether its cell may serve.
pub(crate) const CELL_CONFIRMATION_PAUSE: Duration = Duration::from_millis(100);
/// Nodes through which other cells reach a cell.
pub(crate) const CELL_ADDRESSES_MAX: usize = 16;
pub(crate) const CELL_DEVICE_URLS_MAX: usize = 8;
/// Replicas of a shard in its new cell, if that has as many nodes.
pub(crate) const CELL_ARRIVAL_REPLICAS: usize = 3;
/// How soon a node tries again after a replica could not be dropped or created.
pub const PLACEMENT_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How often a leader checks whether a member of its group has lost its disk.
pub const DISK_REPLACEMENT_INTERVAL: Duration = Duration::from_millis(500);

/// How long a step of a transfer of leadership may take before the transfer counts as refused.
pub const TRANSFER_WAIT_MAX: Duration = Duration::from_secs(2);
/// How often a leader checks whether a transfer is complete.
pub const TRANSFER_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How often a node looks for groups whose leadership it should hand to another node.
pub const BALANCE_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum lag, in entries, of a replica to which the balancer transfers leadership. A few entries
/// are always in flight. The group accepts no writes until the replica has caught up. Under load,
/// catching up on 64 entries took half a second.
pub const BALANCE_ENTRIES_BEHIND_MAX: u64 = 4;

const _: () = assert!(ENTRY_BYTES_SLOW < ENTRY_BYTES_MAX);
const _: () = assert!(SLOW_COMMIT.as_millis() < COMMIT_WAIT_MAX.as_millis());
const _: () = assert!(WAITING_BYTES_MAX >= STEP_ENTRY_BYTES_MAX, "the queue can fill an entry");
const _: () = assert!(LOG_BYTES_MAX >= CHECKPOINT_BYTES, "the log can hold one group's entries");
const _: () = assert!(CLOCK_ANSWER_WAIT_MAX.as_millis() as u64 / 2 < CLOCK_JUMP_MAX_MS);
// All clock readings from before a leap have expired by the time log time follows the leap.
const _: () = assert!(CLOCK_STEADY_MIN.as_millis() > CLOCK_READING_AGE_MAX.as_millis());
const _: () = assert!(CLOCK_READING_AGE_MAX.as_millis() > 4 * CLOCK_EXCHANGE_INTERVAL.as_millis());
const _: () = assert!(SEGMENT_BYTES_MIN as usize >= 4 * ENTRY_BYTES_MAX);

// The executor of steps

/// Maximum length of the reads and writes of one step in the log.
pub const STEP_BYTES_MAX: usize = 7 << 20;
/// The same before format 11: the longest value, and some more. A
/// [`StepBatch`](crate::executor::StepBatch) has to keep to this limit itself.
pub const SHORT_STEP_BYTES_MAX: usize = 1_600 << 10;
/// Maximum length of the reply to one step. A message between nodes has to carry it.
pub const STEP_REPLY_BYTES_MAX: usize = 12 << 20;
/// An answer that has taken this long takes no further reply, so that a pipeline of long scripts
/// meets no timeout.
pub(crate) const STEP_ANSWER_TIME: Duration = Duration::from_secs(1);
/// Maximum number of requests that wait in an executor. As many may wait before it.
pub(crate) const STEP_REQUESTS_MAX: usize = 16_384;
/// Maximum number of scripts of one shard that run on threads of their own.
pub(crate) const SLOW_STEPS_MAX: usize = 32;
/// The same for other steps. They end soon, so more threads would only take more memory.
pub(crate) const LARGE_STEPS_MAX: usize = 8;
/// An executor lets other tasks run after this time.
pub(crate) const EXECUTOR_TURN: Duration = Duration::from_millis(1);
/// A round with this many bytes of stored replies is full. It logs as many for the reads before it.
pub(crate) const ROUND_STORED_REPLY_BYTES_MAX: usize = 48 << 10;
/// Pending steps keep log time back by at most this time, so that no value expires under them.
pub(crate) const TIME_HOLD_MS_MAX: u64 = 3_000;
/// `TIME` goes on rising while log time is behind it by at most this time. Beyond that, it goes back.
pub(crate) const MICRO_CLOCK_LEAD_MS_MAX: u64 = 10_000;
/// A longer reply to a write is not kept for a repeat.
pub(crate) const STORED_REPLY_BYTES_MAX: usize = 64 << 10;
/// A run of stored replies ends at this length, and a round with more of them counts as busy.
pub(crate) const REPLY_RUN_BYTES: usize = 3 << 10;

const _: () = assert!(MICRO_CLOCK_LEAD_MS_MAX > TIME_HOLD_MS_MAX + 2 * CLOCK_JUMP_MAX_MS);
const _: () = {
    let stored_reply_bytes = 2 * ROUND_STORED_REPLY_BYTES_MAX + STORED_REPLY_BYTES_MAX;
    assert!(STEP_BYTES_MAX + stored_reply_bytes < STEP_ENTRY_BYTES_MAX);
    assert!(SHORT_STEP_BYTES_MAX + stored_reply_bytes < LONG_ENTRY_BYTES_MAX);
};
