//! Decides when the shards of a data directory are compacted (`docs/design/shard.md#storage`).
//!
//! A *compaction* renews the log, and calls [`Shard::compact`] for each shard. Afterwards no file has
//! data that was deleted before. Checkpoints alone follow the growth of the log, so they free
//! nothing in a store that is idle or refuses writes.
//!
//! | a compaction is due | if |
//! |---|---|
//! | for space | at least half of the data is dead; the log counts only while it is idle and not needed |
//! | for writes | the disk is almost full, and a small part of the data is dead |
//! | for a snapshot | the dead data and the log take the room that a refused snapshot lacks |
//! | for erasure | [`COMPACTION_INTERVAL`] has passed |
//! | for repair | a segment of the log is damaged |
//!
//! Rejected alternatives:
//! - Overwrite a value where it lies. That breaks the CRCs of frames, and the rule that a synced
//!   block is never written again.
//! - Encrypt with a key for each user, and delete that key. That costs a cipher on every read and
//!   write, and the deleted key would still have to be erased from its own file.

use std::{sync::Arc, time::Duration};

use super::Shard;
use crate::{
    limits::{COMPACTION_AFTER_OPEN, COMPACTION_DELAY_ROUNDS, COMPACTION_INTERVAL},
    log::{Log, SpaceLevel},
    time::Clock,
};

/// The pause after a compaction is this many times as long as the compaction.
const COMPACTION_PAUSE_FACTOR: u64 = 10;
/// Longest pause after a compaction, in rounds.
const COMPACTION_PAUSE_ROUNDS_MAX: u64 = 3_600;
/// The pause after a compaction doubles with each failure in a row, up to this many rounds.
const COMPACTION_RETRY_ROUNDS_MAX: u64 = 600;

/// Dead data below `checkpoint_bytes` divided by this number is left alone while there is space.
const DEAD_BYTES_DIVISOR: u64 = 8;
/// On an almost full disk, one dead byte for this many live ones is enough.
const LOW_SPACE_LIVE_PER_DEAD: u64 = 32;

/// The schedule of one data directory. Its owner calls [`Self::is_due`] once in each
/// [`UPKEEP_INTERVAL`](crate::limits::UPKEEP_INTERVAL), a *round*, except during a compaction.
#[derive(Debug)]
pub struct CompactionSchedule {
    clock: Arc<dyn Clock>,
    dead_bytes_min: u64,
    /// See [`Self::set_lacking_bytes`].
    lacking_bytes: Option<u64>,
    is_log_needed: bool,
    /// The monotonic time of the next compaction for erasure.
    deadline: Duration,
    /// The monotonic time of the last round.
    round_at: Duration,
    /// The sum of the shards' applied indexes in the last round.
    applied: u64,
    /// The value of `applied` when the last complete compaction began.
    compacted: Option<u64>,
    worthwhile_rounds: u32,
    pause_rounds: u64,
    /// The pause after the last failure; 0 after a success.
    retry_rounds: u64,
}

impl CompactionSchedule {
    /// The schedule of a directory that has just been opened.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>, checkpoint_bytes: u64) -> Self {
        let now = clock.monotonic();
        Self {
            clock,
            dead_bytes_min: checkpoint_bytes / DEAD_BYTES_DIVISOR,
            lacking_bytes: None,
            is_log_needed: false,
            deadline: now.saturating_add(COMPACTION_AFTER_OPEN),
            round_at: now,
            applied: 0,
            compacted: None,
            worthwhile_rounds: 0,
            pause_rounds: 0,
            retry_rounds: 0,
        }
    }

    /// Says how much more disk space a snapshot needs, if one was refused.
    pub fn set_lacking_bytes(&mut self, bytes: Option<u64>) {
        self.lacking_bytes = bytes;
    }

    /// Says whether another replica waits for entries. The log then is no dead data while there is space.
    pub fn set_log_needed(&mut self, is_needed: bool) {
        self.is_log_needed = is_needed;
    }

    /// Whether to compact now. If so, call [`Self::finish`] afterwards.
    pub fn is_due(&mut self, log: &Log, shards: &[Arc<Shard>]) -> bool {
        self.round_at = self.clock.monotonic();
        let applied = shards.iter().filter_map(|shard| shard.applied()).map(|at| at.index);
        let applied = applied.fold(0, u64::wrapping_add);
        let is_idle = std::mem::replace(&mut self.applied, applied) == applied;
        if self.pause_rounds > 0 {
            self.pause_rounds -= 1;
            return false;
        }
        if log.damage().is_some() {
            return true;
        }
        if self.compacted == Some(applied) {
            self.deadline = self.round_at.saturating_add(COMPACTION_INTERVAL);
            return false;
        }
        let space = log.space();
        let live: u64 = shards.iter().map(|shard| shard.live_bytes()).sum();
        let dead: u64 = shards.iter().map(|shard| shard.dead_bytes()).sum();
        let makes_room = self.lacking_bytes.is_some_and(|it| dead + log.surplus_bytes() >= it);
        let counts_log = (is_idle && !self.is_log_needed) || space.level != SpaceLevel::Ample;
        let dead = dead + if counts_log { log.surplus_bytes() } else { 0 };
        let is_worthwhile = makes_room || dead > live.max(self.dead_bytes_min);
        self.worthwhile_rounds = if is_worthwhile { self.worthwhile_rounds + 1 } else { 0 };
        self.round_at >= self.deadline
            || match space.level {
                SpaceLevel::Ample => self.worthwhile_rounds >= COMPACTION_DELAY_ROUNDS,
                SpaceLevel::Reserve => {
                    dead > (live / LOW_SPACE_LIVE_PER_DEAD).min(self.dead_bytes_min)
                }
                SpaceLevel::Full => true,
            }
    }

    /// Notes the end of a compaction. An incomplete one is repeated after a pause.
    pub fn finish(&mut self, is_complete: bool) {
        if is_complete {
            self.compacted = Some(self.applied);
            self.retry_rounds = 0;
            self.deadline = self.round_at.saturating_add(COMPACTION_INTERVAL);
        } else {
            self.retry_rounds = (2 * self.retry_rounds).clamp(1, COMPACTION_RETRY_ROUNDS_MAX);
        }
        // The clock also counts a sleep of the machine, so the pause needs a bound.
        let seconds = self.clock.monotonic().saturating_sub(self.round_at).as_secs();
        let pause = seconds.saturating_mul(COMPACTION_PAUSE_FACTOR);
        self.pause_rounds = pause.min(COMPACTION_PAUSE_ROUNDS_MAX) + self.retry_rounds;
        self.worthwhile_rounds = 0;
    }
}
