//! How stale a read of a replica may be.

use std::time::Duration;

use openraft::{Instant, RaftMetrics, ServerState};
use switchboard_engine::LogId;

use crate::openraft::config::ELECTION_TIMEOUT_MAX;
use crate::openraft::types::TypeConfig;

/// How stale a read of a replica may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Staleness {
    /// The last entry that the read sees.
    pub applied: Option<LogId>,
    /// Upper bound in milliseconds, or `None` if the replica does not know one.
    pub ms: Option<u64>,
}

impl Staleness {
    /// Returns zero staleness: the read sees everything that was committed when it began.
    pub(crate) fn fresh(applied: Option<LogId>) -> Self {
        Self { applied, ms: Some(0) }
    }

    /// The staleness of a leader is 0 within its lease, and afterwards the time since its last
    /// contact with a majority. A leader that is the only voter needs no lease, because no other
    /// node can commit. The staleness of a follower is `follower_age`.
    pub(crate) fn of_replica(
        metrics: &RaftMetrics<TypeConfig>,
        applied: Option<LogId>,
        follower_age: Option<Duration>,
    ) -> Self {
        let quorum_age = metrics.last_quorum_acked.as_ref().map(|acked| acked.elapsed());
        let is_only_voter = metrics.membership_config.voter_ids().eq([metrics.id]);
        let ms = match (metrics.state, quorum_age) {
            (ServerState::Leader, _) if is_only_voter => Some(0),
            (ServerState::Leader, Some(age)) if age <= ELECTION_TIMEOUT_MAX => Some(0),
            (ServerState::Leader, Some(age)) => u64::try_from(age.as_millis()).ok(),
            _ => follower_age.and_then(|age| u64::try_from(age.as_millis()).ok()),
        };
        Self { applied, ms }
    }
}
