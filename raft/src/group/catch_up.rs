//! What a leader does for followers that are far behind: it keeps its log, and reports their progress.

use switchboard_engine::log::SpaceLevel;
use switchboard_engine::{HandOverPhase, LogId};

use super::Group;
use crate::NodeId;
use crate::limits::CATCH_UP_REPORTED_ENTRIES_MIN;
use crate::openraft::catch_ups::{CatchUpProgress, FollowerSample, LogSample};
use crate::openraft::snapshot::delete_files;

impl Group {
    /// The followers that catch up, if this replica leads. Those that are down are left out.
    #[must_use]
    pub fn catch_ups(&self) -> Vec<CatchUpProgress> {
        let status = self.status();
        let last = status.last_index.unwrap_or(0);
        let mut followers = Vec::new();
        for &(node, matched) in &status.replication {
            if node == self.node_id || !self.transport.can_reach(node) {
                continue;
            }
            let entries_behind = last.saturating_sub(matched.map_or(0, |at| at.index));
            let lags = matched.is_some() && entries_behind >= CATCH_UP_REPORTED_ENTRIES_MIN;
            let progress = match self.catch_ups.progress_of(node) {
                Some(progress) if entries_behind > 0 => progress,
                _ if lags => CatchUpProgress::default(),
                _ => continue,
            };
            followers.push(CatchUpProgress { node, entries_behind, ..progress });
        }
        followers
    }

    /// Decides for which followers the log is kept further. `log_bytes_max` is the usual limit of the
    /// node's log.
    pub(crate) async fn review_catch_ups(&self, log_bytes_max: u64) {
        if self.catch_ups.is_empty() {
            return;
        }
        let status = self.status();
        let stats = self.log.stats();
        // Beyond its limit, the log takes at most half of the space before the reserve.
        let has_room = match stats.bytes_total.saturating_sub(log_bytes_max) {
            0 => stats.space.level == SpaceLevel::Ample,
            excess_bytes => stats.space.has_room_for(excess_bytes),
        };
        let log = LogSample {
            last: self.log.group_state(self.id).last,
            excess_bytes: status.log_bytes.saturating_sub(log_bytes_max),
            has_room,
        };
        let sample = |node| {
            let (_, matched) = status.replication.iter().find(|(member, _)| *member == node)?;
            Some(FollowerSample { matched: *matched, is_reachable: self.transport.can_reach(node) })
        };
        delete_files(self.catch_ups.review(log, sample)).await;
    }

    /// See [`CatchUps::end_replay`](crate::openraft::catch_ups::CatchUps::end_replay).
    pub(crate) fn end_replay(&self, node: NodeId) -> bool {
        self.catch_ups.end_replay(node)
    }

    /// Whether a checkpoint would be in vain, because not even the last one may be purged.
    pub(crate) fn must_keep_log(&self) -> bool {
        let checkpoint = self.shard.checkpoint_meta().map(|it| it.at);
        self.purge_bound().is_some_and(|bound| bound.is_none() || bound < checkpoint)
    }

    /// The last entry that may be purged. `None` if there is no bound, and `Some(None)` if no entry may.
    pub(super) fn purge_bound(&self) -> Option<Option<LogId>> {
        match self.hand_over_phase() {
            // Copies on any node may still have to read the log up to a seal.
            Some(HandOverPhase::Copying | HandOverPhase::Sealed) => Some(None),
            _ => self.catch_ups.purge_bound(),
        }
    }
}
