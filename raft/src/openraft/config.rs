//! The configuration of openraft, with the reason for each value.
//!
//! The values are correct only in combination, so there is one option: the election timeout. It
//! stretches the others in proportion ([`ElectionTiming`]). Reads never rely on a longer lease than the
//! default one, so nodes with different settings are safe together.
//!
//! Slow disks need no other values: see [`election_pause`](super::election_pause).

use std::sync::Arc;
use std::time::Duration;

use openraft::{Config, ConfigError, SnapshotPolicy};

use crate::limits;

/// Interval of a leader's heartbeats. The lease tolerates three lost heartbeats.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
/// How long a follower may take to answer a heartbeat. This bounds the round trip between nodes.
///
/// openraft requires that this time is shorter than an election timeout.
const HEARTBEAT_ANSWER_MAX: Duration = Duration::from_millis(240);
/// The shortest election timeout.
///
/// The timeout starts when the leader's lease has expired, so a follower asks for votes 650 to 800
/// ms after it last heard from a leader. This wait accounts for nearly all of the failover time.
pub(crate) const ELECTION_TIMEOUT_MIN: Duration = limits::ELECTION_TIMEOUT;
/// The longest election timeout, which is also the length of a leader's lease.
pub(crate) const ELECTION_TIMEOUT_MAX: Duration = Duration::from_millis(400);
/// How long a leader keeps sending heartbeats without hearing from a majority. On a slow and
/// overloaded link, responses may take this long.
pub(crate) const QUORUM_SILENCE_MAX: Duration = Duration::from_millis(1_000);
/// How long a leader pauses its heartbeats after `QUORUM_SILENCE_MAX`. The pause lets the other
/// nodes elect a new leader, which takes one lease plus one election timeout.
pub(crate) const QUORUM_LOSS_PAUSE: Duration = Duration::from_millis(800);
/// How long a restarted voter grants no vote.
///
/// Before the restart, the voter may have promised not to vote while a leader's lease lasts. That
/// promise was kept in memory only.
pub(crate) const VOTE_PAUSE_AFTER_RESTART: Duration = ELECTION_TIMEOUT_MAX;
/// How long a snapshot may make no progress. Its installation shows none, and may take minutes.
pub(crate) const INSTALL_SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);
/// How many commits may wait to be applied. Beyond that, openraft answers no heartbeat and no vote. So
/// this covers a whole [wait for a checkpoint](super::checkpoint_wait), at 25,000 commits a second.
const QUEUED_COMMITS_MAX: u64 = 128 * 1024;
/// How long a leader waits before it retries an unreachable follower. The pause doubles with each
/// failure, up to a second. The syntax is that of openraft's `Config::backoff`.
///
/// The first pauses are short, because a follower is often only a moment late. After a split, each
/// node starts its new replica by itself, and that node's clients wait until the leader reaches it.
const REPLICATION_BACKOFF: &str = "4ms 8ms ...1s";

const _: () = assert!(ELECTION_TIMEOUT_MIN.as_millis() > 2 * HEARTBEAT_INTERVAL.as_millis());
const _: () = assert!(ELECTION_TIMEOUT_MIN.as_millis() > HEARTBEAT_ANSWER_MAX.as_millis());
const _: () = assert!(QUORUM_LOSS_PAUSE.as_millis() >= 2 * ELECTION_TIMEOUT_MAX.as_millis());

/// The timeouts of a node whose shortest election timeout is this.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ElectionTiming(pub(crate) Duration);

impl ElectionTiming {
    fn stretch(self, default: Duration) -> Duration {
        Duration::from_millis(
            to_millis(default) * to_millis(self.0) / to_millis(ELECTION_TIMEOUT_MIN),
        )
    }

    pub(crate) fn quorum_silence_max(self) -> Duration {
        self.stretch(QUORUM_SILENCE_MAX)
    }

    /// After this silence, a leader counts as cut off. A follower's event loop may be blocked by
    /// one sync of a second, and the margin covers the heartbeats before and after that sync.
    pub(crate) fn cut_off_after(self) -> Duration {
        self.quorum_silence_max() + 2 * HEARTBEAT_INTERVAL
    }

    pub(crate) fn quorum_loss_pause(self) -> Duration {
        self.stretch(QUORUM_LOSS_PAUSE)
    }

    pub(crate) fn peer_silence_max(self) -> Duration {
        self.stretch(limits::PEER_SILENCE_MAX)
    }
}

const fn to_millis(duration: Duration) -> u64 {
    // Every duration here is small.
    duration.as_millis() as u64
}

/// The configuration of one group.
pub(crate) fn raft_config(
    cluster_name: String,
    timing: ElectionTiming,
) -> Result<Arc<Config>, ConfigError> {
    let config = Config {
        cluster_name,
        // Heartbeats are sent by `background/heartbeats.rs`. openraft uses this interval only as
        // the timeout of responses.
        enable_heartbeat: false,
        enable_tick: false,
        // See `Group::allow_elections`.
        enable_elect: false,
        heartbeat_interval: to_millis(timing.stretch(HEARTBEAT_ANSWER_MAX)),
        election_timeout_min: to_millis(timing.stretch(ELECTION_TIMEOUT_MIN)),
        election_timeout_max: to_millis(timing.stretch(ELECTION_TIMEOUT_MAX)),
        // Without a pre-vote, a node that returns from a partition would depose a healthy leader by
        // its higher term.
        enable_pre_vote: Some(true),
        // A restarted leader would otherwise be a candidate at once, before its peers have checked
        // its disk and told it their clocks.
        enable_leader_restore: Some(false),
        // A reader checks the lease on its own task, without a message to openraft's core.
        enable_local_lease_read: Some(true),
        backoff: Some(REPLICATION_BACKOFF.to_owned()),
        // The log reader also bounds each message by bytes.
        max_payload_entries: limits::CATCH_UP_PIECE_ENTRIES,
        // The engine's checkpoint is the snapshot. The checkpointer schedules checkpoints by the
        // number of bytes written.
        snapshot_policy: SnapshotPolicy::Never,
        // No automatic purge: the checkpointer chooses the index, because it knows how many bytes
        // are in the log. openraft only counts entries, and an entry may hold one command or
        // 65,535.
        max_in_snapshot_log_to_keep: u64::MAX,
        state_machine_channel_size: Some(QUEUED_COMMITS_MAX),
        install_snapshot_timeout: to_millis(INSTALL_SNAPSHOT_TIMEOUT),
        ..Config::default()
    };
    config.validate().map(Arc::new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn openraft_accepts_the_config() {
        let config =
            raft_config("test".into(), ElectionTiming(ELECTION_TIMEOUT_MIN)).expect("valid");
        raft_config("test".into(), ElectionTiming(limits::ELECTION_TIMEOUT_LONGEST))
            .expect("valid");
        assert_eq!(config.enable_leader_restore, Some(false));
        assert_eq!(config.snapshot_policy, SnapshotPolicy::Never);
        assert_eq!(config.max_payload_entries, 256);
    }
}
