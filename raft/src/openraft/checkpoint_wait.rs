//! Lets entries wait while a checkpoint keeps too many copies of what they change.
//!
//! Only the task that applies entries waits, and it holds no lock. The replica still stores entries,
//! votes and answers heartbeats. A wait changes no result, so replicas stay equal.

use std::time::Duration;

use switchboard_engine::{LogId, internal::Shard};
use tokio::time::{Instant, sleep};

const CHECK_INTERVAL: Duration = Duration::from_millis(1);
/// The longest wait of one entry, so that a stalled checkpoint stops no writes.
const ENTRY_WAIT_MAX: Duration = Duration::from_millis(100);
/// The longest wait of all entries for one checkpoint. A follower's commits queue up meanwhile, and
/// `QUEUED_COMMITS_MAX` in [`config`](super::config) must have room for them.
const CHECKPOINT_WAIT_MAX: Duration = Duration::from_secs(5);

/// How long the entries of a group have waited since its newest checkpoint.
#[derive(Default)]
pub(super) struct CheckpointWait {
    newest: Option<LogId>,
    waited: Duration,
}

impl CheckpointWait {
    /// Returns once the checkpoint is no longer outrun, or a bound is reached.
    pub(super) async fn pause(&mut self, shard: &Shard) {
        let newest = shard.checkpoint_meta().map(|checkpoint| checkpoint.at);
        if newest != self.newest {
            *self = Self { newest, waited: Duration::ZERO };
        }
        let wait_max = ENTRY_WAIT_MAX.min(CHECKPOINT_WAIT_MAX.saturating_sub(self.waited));
        let began_at = Instant::now();
        while began_at.elapsed() < wait_max && shard.is_checkpoint_outrun() {
            sleep(CHECK_INTERVAL).await;
        }
        self.waited += began_at.elapsed();
    }
}
