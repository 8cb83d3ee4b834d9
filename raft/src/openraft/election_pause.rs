//! Gives an election the time that its syncs need.
//!
//! An election has four writes in a row: candidate and voter each store the vote, and then each
//! stores who has won. If one of them outlasts the election timeout, the next election would cancel
//! this one, and none would succeed. openraft's timeout is fixed, but each election by timeout
//! begins with a pre-vote. So a replica lengthens the timeout by neither asking for a pre-vote nor
//! granting one.
//!
//! A replica measures only its own disk. A majority with fast disks elects a leader without the
//! others, and every other majority contains a replica that pauses.
//!
//! A pause only prevents elections, so neither votes nor leases depend on it for their safety.
//!
//! Rejected alternatives:
//! - A longer election timeout. It slows every failover, and openraft's lease grows with it.
//! - Double the timeout after each failed election. That needs several failed elections, each with
//!   its syncs. It also slows the election after a partition.
//! - Answer a vote before its sync. A voter that crashes could vote twice in one term.

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::limits::{TRANSFER_WAIT_MAX, VOTE_WRITE_MAX};

/// After the write of a vote, a replica pauses elections for this many times as long as the write
/// took. A peer with the same disk may need two syncs for its next write.
const ELECTION_PAUSE_FACTOR: u32 = 3;

/// The time in which one replica takes no part in pre-votes.
#[derive(Default)]
pub(crate) struct ElectionPause {
    /// The lock is held for one access.
    reasons: Mutex<PauseReasons>,
}

#[derive(Default)]
struct PauseReasons {
    is_writing_vote: bool,
    /// Until this time, a peer with a similar disk may still write its part of the election.
    peer_writes_until: Option<Instant>,
    /// Until this time, the target of this replica's transfer may still write its vote.
    target_writes_until: Option<Instant>,
}

impl ElectionPause {
    pub(crate) fn is_active(&self) -> bool {
        let reasons = self.reasons.lock();
        reasons.is_writing_vote
            || is_ahead(reasons.peer_writes_until)
            || is_ahead(reasons.target_writes_until)
    }

    /// Runs the write of a vote. `has_winner` is true if the vote names an elected leader.
    pub(super) async fn cover_write<T>(
        &self,
        has_winner: bool,
        write: impl Future<Output = T>,
    ) -> T {
        let started_at = Instant::now();
        self.reasons.lock().is_writing_vote = true;
        let result = write.await;
        let now = Instant::now();
        let pause = (ELECTION_PAUSE_FACTOR * (now - started_at)).min(VOTE_WRITE_MAX);
        let mut reasons = self.reasons.lock();
        reasons.is_writing_vote = false;
        reasons.peer_writes_until = Some(now + pause);
        // The target of a transfer writes once more after it has got this replica's vote.
        let awaits_target = is_ahead(reasons.target_writes_until) && !has_winner;
        reasons.target_writes_until = awaits_target.then(|| now + TRANSFER_WAIT_MAX);
        result
    }

    /// Keeps a leader from competing with its successor, whose disk may be slower than its own.
    pub(super) fn begin_transfer(&self) {
        self.reasons.lock().target_writes_until = Some(Instant::now() + TRANSFER_WAIT_MAX);
    }

    pub(super) fn cancel_transfer(&self) {
        self.reasons.lock().target_writes_until = None;
    }
}

fn is_ahead(time: Option<Instant>) -> bool {
    time.is_some_and(|time| Instant::now() < time)
}
