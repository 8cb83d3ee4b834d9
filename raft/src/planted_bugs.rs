//! Bugs that tests plant in this crate. Each bug is of a kind that was found in other systems.

pub use switchboard_engine::internal::planted::PlantedBug;

/// Entries are reported as durable before they are written.
pub const ANSWER_BEFORE_SYNC: PlantedBug = PlantedBug("answer-before-sync");
/// Entries are applied with the clock of the node that applies them.
pub const APPLY_BY_WALL_CLOCK: PlantedBug = PlantedBug("apply-by-wall-clock");
/// A vote for a candidate is stored in memory only. A vote for an elected leader is still durable.
pub const LOST_VOTE: PlantedBug = PlantedBug("lost-vote");
/// The log is purged before the checkpoint that replaces it is durable.
pub const PURGE_BEFORE_CHECKPOINT: PlantedBug = PlantedBug("purge-before-checkpoint");
/// Reads are served without a check of leadership.
pub const STALE_READ: PlantedBug = PlantedBug("stale-read");
/// Entry timestamps follow the leader's own clock instead of the median of all clocks.
pub const OWN_CLOCK: PlantedBug = PlantedBug("own-clock");
/// An empty replica votes before it has caught up, although its node may have lost its disk.
pub const LOST_DISK_VOTES: PlantedBug = PlantedBug("lost-disk-votes");
/// A node on an older copy of its disk votes as if it had forgotten nothing.
pub const OLD_DISK_VOTES: PlantedBug = PlantedBug("old-disk-votes");
/// A node accepts entries although its disk is full.
pub const FULL_DISK_ACCEPTS: PlantedBug = PlantedBug("full-disk-accepts");
/// Voters change at once, without joint consensus.
pub const SKIPPED_JOINT_STEP: PlantedBug = PlantedBug("skipped-joint-step");
/// An append without entries overtakes entries that were sent before it.
pub const OVERTAKING_APPEND: PlantedBug = PlantedBug("overtaking-append");
/// A successor leaves out the entries that its predecessor applies after their states were compared.
pub const STALE_SUCCESSOR: PlantedBug = PlantedBug("stale-successor");
/// A shard answers reads about users whom it has handed over.
pub const READ_AFTER_SEAL: PlantedBug = PlantedBug("read-after-seal");
/// A cell drops a shard as soon as it has decided the new owner.
pub const DROP_BEFORE_TAKEOVER: PlantedBug = PlantedBug("drop-before-takeover");
/// A cell that has been down serves without asking the others.
pub const RETURN_WITHOUT_ASKING: PlantedBug = PlantedBug("return-without-asking");
/// The empty shard that replaces a lost one gives out the lost one's positions again.
pub const LOST_SHARD_REPEATS: PlantedBug = PlantedBug("lost-shard-repeats");
/// A restored cell keeps the shards that have left it since its backup.
pub const RESUME_WITH_OLD_MAP: PlantedBug = PlantedBug("resume-with-old-map");
/// A cell lets itself be removed while it has shards.
pub const LEAVE_WITH_SHARDS: PlantedBug = PlantedBug("leave-with-shards");
/// The executor replies to a step before its commit.
pub const REPLY_BEFORE_COMMIT: PlantedBug = PlantedBug("reply-before-commit");
/// The executor keeps its pending effects when their commit has failed.
pub const EFFECT_OUTLIVES_TERM: PlantedBug = PlantedBug("effect-outlives-term");
/// The executor runs a repeated step again.
pub const STEP_RUNS_TWICE: PlantedBug = PlantedBug("step-runs-twice");
/// A disk that hangs counts as well.
pub const STALL_GOES_UNSEEN: PlantedBug = PlantedBug("stall-goes-unseen");
/// A node does not notice that its link to a running node is cut.
pub const CUT_LINK_GOES_UNSEEN: PlantedBug = PlantedBug("cut-link-goes-unseen");
/// A sick leader hands nothing over.
pub const SICK_LEADER_STAYS: PlantedBug = PlantedBug("sick-leader-stays");
/// A replica with a damaged file goes on as if it were whole.
pub const DAMAGED_REPLICA_SERVES: PlantedBug = PlantedBug("damaged-replica-serves");
/// A replica goes on although the majority has another hash.
pub const WRONG_HASH_SERVES: PlantedBug = PlantedBug("wrong-hash-serves");
/// A replica obeys an order to truncate entries that it has applied.
pub const COMMITTED_ENTRIES_GO: PlantedBug = PlantedBug("committed-entries-go");
