//! The followers of one group that catch up from a snapshot, and the log that is kept for them.
//!
//! ```text
//!  export ─▶ transfer ─▶ install ─▶ entries that were written meanwhile ─▶ caught up
//!  └────── no checkpoint ───────┘   └── no purge of what the follower lacks ──┘
//! ```
//! openraft purges the log without regard to a snapshot in flight. The follower would then need the
//! next snapshot, and so on for as long as clients write. Nothing here is durable: the next leader
//! begins again.
//!
//! The leader stops keeping the log for a follower in these cases:
//! - The follower is away for a minute, or has not caught up in six hours.
//! - The follower has refused the snapshot for lack of room.
//! - The log exceeds `log_bytes_max` by more than six times the snapshot's size.
//! - That excess takes more than half of the disk space that is free before the reserve.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use switchboard_engine::{GroupId, LogId};
use tokio::time::Instant;

use super::snapshot::{FileProgress, SnapshotFile, SnapshotObstacle, SnapshotProblem};
use crate::NodeId;
use crate::limits::{CATCH_UP_ABSENCE_MAX, SNAPSHOT_STALLED_AFTER};

/// The log may exceed its limit by this many times the size of the snapshot. That is enough for a
/// follower that is only just faster than the writes.
const CATCH_UP_LOG_FACTOR: u64 = 6;
/// No log is kept for longer, because deleted data has to leave all files within a day.
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(6 * 60 * 60);

/// What a leader and its follower are doing to close the gap between them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum CatchUpPhase {
    /// The leader begins a snapshot.
    Export,
    /// The leader sends it.
    Transfer,
    /// The follower loads it.
    Install,
    /// The leader sends entries.
    #[default]
    Log,
}

/// How far a follower has come that catches up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CatchUpProgress {
    /// The node of the follower.
    pub node: NodeId,
    /// What happens at the moment.
    pub phase: CatchUpPhase,
    /// The size of the snapshot, as far as it is known; 0 if the follower has needed none.
    pub snapshot_bytes: u64,
    /// How much of that file is sent.
    pub sent_bytes: u64,
    /// The leader's entries that the follower is not known to have.
    pub entries_behind: u64,
}

/// What a leader knows of one follower at a [review](CatchUps::review).
#[derive(Clone, Copy)]
pub(crate) struct FollowerSample {
    pub(crate) matched: Option<LogId>,
    pub(crate) is_reachable: bool,
}

/// The leader's log at a [review](CatchUps::review).
#[derive(Clone, Copy)]
pub(crate) struct LogSample {
    pub(crate) last: Option<LogId>,
    /// How far the group's log exceeds the limit of the node's log.
    pub(crate) excess_bytes: u64,
    /// Whether the disk can spare that space.
    pub(crate) has_room: bool,
}

struct FollowerCatchUp {
    began_at: Instant,
    reachable_at: Instant,
    /// `Install` is not stored. It follows from a transfer that has read the whole file.
    phase: CatchUpPhase,
    progress: Arc<FileProgress>,
    /// The file of a transfer that has not succeeded yet. The next one resumes it.
    unsent: Option<SnapshotFile>,
    matched: Option<LogId>,
    /// The leader's last entry at the last review. A follower that reaches it has caught up.
    goal: Option<LogId>,
    /// False while keeping the log costs too much.
    may_keep_log: bool,
    /// True from a refusal for lack of room until the next attempt.
    is_refused: bool,
    stall: StallWatch,
}

/// Notices that the attempts at a snapshot get no further, whether they hang or fail.
struct StallWatch {
    /// The most that an attempt has sent.
    sent_bytes: u64,
    advanced_at: Instant,
    /// An attempt has failed after its last byte. To send all bytes again is then no progress.
    has_failed_at_end: bool,
    is_stalled: bool,
}

impl StallWatch {
    fn new() -> Self {
        let advanced_at = Instant::now();
        Self { sent_bytes: 0, advanced_at, has_failed_at_end: false, is_stalled: false }
    }

    /// An installation shows no progress, and may take minutes.
    fn observe(&mut self, sent_bytes: u64, is_installing: bool) {
        if !self.has_failed_at_end && (is_installing || sent_bytes > self.sent_bytes) {
            self.advanced_at = Instant::now();
        }
        self.sent_bytes = self.sent_bytes.max(sent_bytes);
        self.is_stalled = self.advanced_at.elapsed() >= SNAPSHOT_STALLED_AFTER;
    }
}

impl FollowerCatchUp {
    fn new() -> Self {
        Self {
            began_at: Instant::now(),
            reachable_at: Instant::now(),
            phase: CatchUpPhase::Export,
            progress: Arc::default(),
            unsent: None,
            matched: None,
            goal: None,
            may_keep_log: true,
            is_refused: false,
            stall: StallWatch::new(),
        }
    }

    fn has_sent_all(&self) -> bool {
        self.phase == CatchUpPhase::Transfer && self.progress.read_bytes() == self.progress.size()
    }

    /// Returns false if the catch-up has ended.
    fn review(&mut self, follower: FollowerSample, log: LogSample) -> bool {
        if follower.is_reachable {
            self.reachable_at = Instant::now();
        }
        // A node that is down or has no room is reported for that.
        if follower.is_reachable && !self.is_refused && self.phase != CatchUpPhase::Log {
            let is_installing = self.has_sent_all();
            self.stall.observe(self.progress.read_bytes(), is_installing);
        } else {
            self.stall = StallWatch::new();
        }
        self.matched = follower.matched;
        let goal = std::mem::replace(&mut self.goal, log.last);
        let has_caught_up = goal.is_some() && follower.matched >= goal;
        let excess_max = match self.phase {
            CatchUpPhase::Export => u64::MAX,
            _ => self.progress.size().saturating_mul(CATCH_UP_LOG_FACTOR),
        };
        self.may_keep_log = log.has_room
            && log.excess_bytes <= excess_max
            && self.began_at.elapsed() < CATCH_UP_TIME_MAX;
        !has_caught_up && self.reachable_at.elapsed() < CATCH_UP_ABSENCE_MAX
    }
}

/// The catch-ups of one group, by follower. Each follower's task and the checkpointer share it. The
/// lock is never held during I/O: files that leave it are returned to the caller.
#[derive(Clone, Default)]
pub(crate) struct CatchUps(Arc<Mutex<BTreeMap<NodeId, FollowerCatchUp>>>);

impl CatchUps {
    /// Keeps the log from now on. Returns the file that a failed transfer has left.
    pub(super) fn begin_attempt(&self, node: NodeId) -> Option<SnapshotFile> {
        let mut followers = self.0.lock();
        let catch_up = followers.entry(node).or_insert_with(FollowerCatchUp::new);
        if catch_up.phase == CatchUpPhase::Log {
            catch_up.phase = CatchUpPhase::Export;
        }
        catch_up.is_refused = false;
        catch_up.unsent.clone()
    }

    pub(super) fn note_export(&self, node: NodeId, progress: Arc<FileProgress>) {
        if let Some(catch_up) = self.0.lock().get_mut(&node) {
            catch_up.phase = CatchUpPhase::Export;
            catch_up.progress = progress;
        }
    }

    /// Returns the file of an earlier transfer.
    pub(super) fn note_transfer(&self, node: NodeId, file: &SnapshotFile) -> Option<SnapshotFile> {
        let mut followers = self.0.lock();
        let catch_up = followers.get_mut(&node)?;
        catch_up.phase = CatchUpPhase::Transfer;
        catch_up.progress = file.progress().clone();
        catch_up.unsent.replace(file.clone())
    }

    /// Returns the file of the transfer.
    pub(super) fn note_installed(&self, node: NodeId) -> Option<SnapshotFile> {
        let mut followers = self.0.lock();
        let catch_up = followers.get_mut(&node)?;
        catch_up.phase = CatchUpPhase::Log;
        catch_up.stall = StallWatch::new();
        catch_up.unsent.take()
    }

    pub(super) fn note_failure(&self, node: NodeId) {
        if let Some(catch_up) = self.0.lock().get_mut(&node) {
            catch_up.stall.has_failed_at_end |= catch_up.has_sent_all();
        }
    }

    /// Keeps nothing for a follower without room, which may wait for days. The bounds of time begin
    /// anew. Returns the file of the transfer.
    pub(super) fn note_refusal(&self, node: NodeId) -> Option<SnapshotFile> {
        let refused = FollowerCatchUp { is_refused: true, ..FollowerCatchUp::new() };
        self.0.lock().insert(node, refused)?.unsent
    }

    /// Keeps no more entries for a follower that needs a further snapshot. Returns whether one is being
    /// sent already.
    pub(crate) fn end_replay(&self, node: NodeId) -> bool {
        let mut followers = self.0.lock();
        followers.retain(|follower, it| *follower != node || it.phase != CatchUpPhase::Log);
        followers.contains_key(&node)
    }

    /// An entry that the next transfer to any follower includes, whether it resumes or exports again.
    pub(super) fn find_included_entry(&self, applied: Option<LogId>) -> Option<LogId> {
        let followers = self.0.lock();
        let unsent = followers.values().filter_map(|it| it.unsent.as_ref());
        unsent.map(SnapshotFile::known_last_entry).fold(applied, Ord::min)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Ends the catch-ups of followers that have caught up or are gone, and returns their files.
    /// `sample` returns `None` for a node that this replica does not replicate to.
    pub(crate) fn review(
        &self,
        log: LogSample,
        sample: impl Fn(NodeId) -> Option<FollowerSample>,
    ) -> Vec<SnapshotFile> {
        let mut files = Vec::new();
        self.0.lock().retain(|node, catch_up| {
            let goes_on = sample(*node).is_some_and(|follower| catch_up.review(follower, log));
            if !goes_on {
                files.extend(catch_up.unsent.take());
            }
            goes_on
        });
        files
    }

    /// Takes the files of all failed transfers.
    pub(crate) fn take_unsent_files(&self) -> Vec<SnapshotFile> {
        self.0.lock().values_mut().filter_map(|it| it.unsent.take()).collect()
    }

    /// The last entry that may be purged for the sake of the followers. `None` if no log is kept for
    /// them, and `Some(None)` if all of it is.
    pub(crate) fn purge_bound(&self) -> Option<Option<LogId>> {
        let followers = self.0.lock();
        let kept = followers.values().filter(|it| it.may_keep_log && !it.is_refused);
        kept.map(|it| if it.phase == CatchUpPhase::Log { it.matched } else { None }).min()
    }

    /// The progress of a follower's snapshot, if it has needed one.
    pub(crate) fn progress_of(&self, node: NodeId) -> Option<CatchUpProgress> {
        let followers = self.0.lock();
        let catch_up = followers.get(&node)?;
        let snapshot_bytes = catch_up.progress.size();
        let sent_bytes = catch_up.progress.read_bytes();
        let phase = if catch_up.has_sent_all() { CatchUpPhase::Install } else { catch_up.phase };
        Some(CatchUpProgress { node, phase, snapshot_bytes, sent_bytes, entries_behind: 0 })
    }

    /// The snapshots that were stalled at the last review.
    pub(crate) fn list_stalls(&self, group: GroupId) -> Vec<SnapshotProblem> {
        let describe = |(node, catch_up): (&NodeId, &FollowerCatchUp)| SnapshotProblem {
            group,
            snapshot_bytes: catch_up.progress.size(),
            obstacle: SnapshotObstacle::Stall {
                node: *node,
                sent_bytes: catch_up.stall.sent_bytes,
            },
        };
        self.0.lock().iter().filter(|(_, it)| it.stall.is_stalled).map(describe).collect()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const NODE: NodeId = 2;

    fn at(index: u64) -> Option<LogId> {
        Some(LogId::new(1, index))
    }

    fn log(last: u64) -> LogSample {
        LogSample { last: at(last), excess_bytes: 0, has_room: true }
    }

    fn review(catch_ups: &CatchUps, log: LogSample, matched: u64, is_reachable: bool) {
        catch_ups.review(log, |_| Some(FollowerSample { matched: at(matched), is_reachable }));
    }

    fn begun() -> CatchUps {
        let catch_ups = CatchUps::default();
        catch_ups.begin_attempt(NODE);
        catch_ups
    }

    #[tokio::test(start_paused = true)]
    async fn the_log_is_kept_until_the_follower_has_reached_a_recent_end_of_it() {
        let catch_ups = begun();
        review(&catch_ups, log(100), 5, true);
        assert_eq!(catch_ups.purge_bound(), Some(None));
        catch_ups.note_installed(NODE);
        review(&catch_ups, log(110), 60, true);
        assert_eq!(catch_ups.purge_bound(), Some(at(60)));
        review(&catch_ups, log(120), 110, true);
        assert!(catch_ups.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_short_absence_keeps_the_log_and_a_long_one_does_not() {
        let catch_ups = begun();
        for is_kept in [true, false] {
            advance(CATCH_UP_ABSENCE_MAX / 2).await;
            review(&catch_ups, log(100), 5, false);
            assert_eq!(catch_ups.purge_bound().is_some(), is_kept);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_byte_that_no_attempt_has_sent_counts_as_progress() {
        let mut watch = StallWatch::new();
        let mut is_stalled_after = async |sent_bytes, is_installing, has_failed_at_end| {
            watch.has_failed_at_end = has_failed_at_end;
            advance(SNAPSHOT_STALLED_AFTER).await;
            watch.observe(sent_bytes, is_installing);
            watch.is_stalled
        };
        assert!(!is_stalled_after(50, false, false).await);
        assert!(is_stalled_after(40, false, false).await, "a further attempt");
        assert!(!is_stalled_after(100, true, false).await);
        assert!(!is_stalled_after(100, true, false).await, "a long installation");
        assert!(is_stalled_after(101, true, true).await, "each installation fails");
    }

    #[tokio::test(start_paused = true)]
    async fn no_log_is_kept_beyond_the_bounds_of_space_and_time() {
        let catch_ups = begun();
        review(&catch_ups, LogSample { has_room: false, ..log(100) }, 5, true);
        catch_ups.begin_attempt(NODE);
        assert_eq!(catch_ups.purge_bound(), None, "a further attempt changes nothing");
        review(&catch_ups, log(100), 5, true);
        assert_eq!(catch_ups.purge_bound(), Some(None));

        catch_ups.note_installed(NODE);
        review(&catch_ups, LogSample { excess_bytes: 1, ..log(100) }, 5, true);
        assert_eq!(catch_ups.purge_bound(), None, "the snapshot was smaller than the excess");
        advance(CATCH_UP_TIME_MAX).await;
        review(&catch_ups, log(100), 5, true);
        assert_eq!(catch_ups.purge_bound(), None);
    }
}
